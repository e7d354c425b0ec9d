/* SPDX-License-Identifier: Apache-2.0 */
/* See host_report.h. A host is not trusted, so only the known fields are copied. */
#include "manager/health/common/host_report.h"

#include <stdio.h>
#include <stdlib.h>

#include "base/rpc/findings.h"
#include "base/util/must.h"
#include "base/util/text.h"

/* A later version may report further states. */
static const char *known_state(const char *state)
{
    static const char *const states[] = {"connected",    "idle",       "waiting",
                                         "disconnected", "unattended", "swap",
                                         "fenced",       "unsafe",     "not_kept"};
    for (size_t i = 0; i < ARRAY_LEN(states); i++)
        if (strcmp(state, states[i]) == 0)
            return states[i];
    return "unknown";
}

/* The text is shown on an operator's terminal. */
static void copy_printable(char to[FINDING_TEXT_BYTES], const json_t *from, const char *key)
{
    snprintf(to, FINDING_TEXT_BYTES, "%s", json_text(from, key));
    for (char *c = to; *c; c++)
        if (*c < ' ' || *c > '~')
            *c = '?';
}

static json_t *copy_printable_map(json_t *map)
{
    json_t *kept = json_object(), *value;
    const char *name;
    json_object_foreach(map, name, value) {
        char text[FINDING_TEXT_BYTES];
        copy_printable(text, map, name);
        if (text[0] && json_object_size(kept) < FINDING_PORTS_MAX)
            json_put_text(kept, name, text);
    }
    return kept;
}

static int compare_volumes(const void *a, const void *b)
{
    const struct reported_attachment *x = a, *y = b;
    return (x->volume > y->volume) - (x->volume < y->volume);
}

static void decode(struct host_report *r, json_t *body)
{
    json_t *volumes = json_object_get(body, "volumes"), *attachment;
    const char *id;
    r->attachment = must_calloc(json_object_size(volumes), sizeof *r->attachment);
    json_object_foreach(volumes, id, attachment)
        r->attachment[r->n_attachments++] = (struct reported_attachment){
            .volume = strtoull(id, NULL, 10),
            .token = strtoull(json_text(attachment, "token"), NULL, 16),
            .state = known_state(json_text(attachment, "state"))};
    qsort(r->attachment, r->n_attachments, sizeof *r->attachment, compare_volumes);

    json_t *findings = json_object_get(body, "findings");
    r->has_findings = findings != NULL;
    copy_printable(r->version, body, "version");
    copy_printable(r->book, findings, FINDING_BOOK);
    copy_printable(r->state, findings, FINDING_STATE);
    copy_printable(r->renewal, findings, FINDING_RENEWAL);
    copy_printable(r->key, findings, FINDING_KEY);
    copy_printable(r->values, findings, FINDING_VALUES);
    r->ports = copy_printable_map(json_object_get(findings, FINDING_PORTS));
    r->unmounted = copy_printable_map(json_object_get(findings, FINDING_UNMOUNTED));
    r->failed = copy_printable_map(json_object_get(findings, FINDING_FAILED));
    r->cloned = copy_printable_map(json_object_get(findings, FINDING_CLONED));
}

static void release(struct host_report *r)
{
    free(r->attachment);
    json_decref(r->ports);
    json_decref(r->unmounted);
    json_decref(r->failed);
    json_decref(r->cloned);
}

const struct host_report *host_reports_find(const struct host_reports *all, const char *host)
{
    static const struct host_report none;
    return json_object_get(all->index, host) ? &all->at[json_count(all->index, host)] : &none;
}

struct host_report *host_reports_put(struct host_reports *all, const char *host, json_t *body,
                                     uint64_t received_ns)
{
    if (json_object_get(all->index, host)) {
        release(&all->at[json_count(all->index, host)]);
    } else {
        all->index = all->index ? all->index : json_object();
        json_put_count(all->index, host, all->n++);
        all->at = must_realloc(all->at, all->n * sizeof *all->at);
    }

    struct host_report *r = &all->at[json_count(all->index, host)];
    *r = (struct host_report){.received_ns = received_ns};
    TEXT_SET(r->host, host);
    decode(r, body);
    return r;
}

void host_reports_clear(struct host_reports *all)
{
    for (size_t i = 0; i < all->n; i++)
        release(&all->at[i]);
    free(all->at);
    json_decref(all->index);
    *all = (struct host_reports){0};
}

const struct reported_attachment *host_report_attachment(const struct host_report *r,
                                                         uint64_t volume)
{
    struct reported_attachment key = {.volume = volume};
    return r->n_attachments
               ? bsearch(&key, r->attachment, r->n_attachments, sizeof key, compare_volumes)
               : NULL;
}
