/* SPDX-License-Identifier: Apache-2.0 */
/* See reduction.h. */
#include "tools/qbd/manage/reduction.h"

#include <stdarg.h>
#include <stdio.h>
#include <unistd.h>

#include "base/api/protection.h"
#include "base/proto/client_list.h"
#include "base/util/text.h"

/* The reductions may change between two requests, for example while volumes are being created. */
#define ATTEMPTS_MAX 20u
#define QUESTION_BYTES (WHY_MAX - 100) /* The rest of an error says what to do. */

static bool names_all_volumes(const struct invocation *in, const json_t *reduction)
{
    json_auto_t *named = client_list_split(in->argument[0] ? in->argument[0] : "");
    const json_t *volumes = json_object_get(reduction, "volumes");
    for (size_t i = 0; i < json_array_size(volumes); i++)
        if (!json_has_text(named, json_string_value(json_array_get(volumes, i))))
            return false;
    return true;
}

/* If the reduction follows from something that the command line leaves out, this returns the end of
 * a sentence that says so. Otherwise it returns NULL. */
static const char *find_omission(const struct invocation *in, const struct reduction_options *o,
                                 const json_t *reduction)
{
    const char *kind = json_text(reduction, "kind");
    if (o->names_nothing)
        return "";
    if (strcmp(kind, "backups_ended") == 0)
        return ", because --backup is missing";
    if (strcmp(kind, "encryption_ended") == 0)
        return ", because --key-file is missing";
    if (strcmp(kind, "fewer_backups") == 0 && !in->option[VERB_KEEP_BACKUPS])
        return ", because --keep-backups is missing";
    if (strcmp(kind, "schedule_ended") == 0 && !names_all_volumes(in, reduction))
        return ", although the command does not name each of them";
    if (strcmp(kind, "writer_fenced") == 0)
        return ", because the new list of clients does not admit them";
    return NULL;
}

static void warn(const struct invocation *in, const json_t *reductions)
{
    for (size_t i = 0; i < json_array_size(reductions); i++)
        fprintf(stderr, "%s: warning: this %s\n", in->name,
                json_text(json_array_get(reductions, i), "message"));
}

static bool can_ask(const struct invocation *in)
{
    return !in->option[VERB_YES] && isatty(STDIN_FILENO);
}

static int ask(struct invocation *in, const struct reduction_options *o, const json_t *reductions)
{
    if (!o->loss && json_array_size(reductions) == 0)
        return 0;

    for (size_t i = 0; i < json_array_size(reductions); i++) {
        const json_t *reduction = json_array_get(reductions, i);
        const char *omission = find_omission(in, o, reduction);
        fprintf(stderr, "This %s%s.\n", json_text(reduction, "message"), omission ? omission : "");
    }
    return command_confirm(o->loss ? o->loss : "reduces the protection of your data", &in->why);
}

/* Without a terminal, a loss or an unintended reduction needs --yes. The one line of the error must
 * have all reasons for that. */
static int require_yes(struct invocation *in, const struct reduction_options *o,
                       const json_t *reductions)
{
    char text[QUESTION_BYTES];
    TEXT_SET(text, o->loss ? o->loss : "");

    for (size_t i = 0; i < json_array_size(reductions); i++) {
        const json_t *reduction = json_array_get(reductions, i);
        const char *omission = o->loss ? "" : find_omission(in, o, reduction);
        size_t used = strlen(text);
        if (omission)
            snprintf(text + used, sizeof text - used, "%s%s%s", used ? "; it " : "",
                     json_text(reduction, "message"), omission);
    }

    return *text ? verb_confirm(in, "%s", text) : 0;
}

static int confirm(struct invocation *in, const struct reduction_options *o,
                   const json_t *reductions)
{
    return can_ask(in) ? ask(in, o, reductions) : require_yes(in, o, reductions);
}

struct attempt {
    const struct reduction_options *options;
    const char *method, *path;
    json_t *body;
    json_t *error; /* It receives the error of each reply. */
};

static json_t *send_attempt(struct invocation *in, const struct attempt *a, const char *accept)
{
    char query[64];
    snprintf(query, sizeof query, "%caccept=%.32s", strchr(a->path, '?') ? '&' : '?', accept);

    /* The handle is reset when it is opened. */
    if (!in->cluster.book && cluster_open(&in->cluster, &in->where, &in->why) < 0)
        return NULL;
    in->cluster.api.error = a->error;
    json_t *reply = verb_call_if(in, a->options->basis, a->method, json_incref(a->body), "%s%s",
                                 a->path, query);
    in->cluster.api.error = NULL;
    return reply;
}

json_t *reduction_call(struct invocation *in, const struct reduction_options *options,
                       const char *method, json_t *body, const char *path, ...)
{
    char text[API_PATH_BYTES];
    va_list ap;
    va_start(ap, path);
    vsnprintf(text, sizeof text, path, ap);
    va_end(ap);

    const struct reduction_options *o = options ? options : &(struct reduction_options){0};
    json_auto_t *error = json_object(), *reductions = NULL;
    const struct attempt a = {o, method, text, body, error};
    json_array_append_new(in->replies, body);

    /* If the request's `accept` does not match its reductions, the manager refuses it, and sends
     * them with the value that accepts them. It refuses "unconfirmed" in any case, so that the
     * command's own question always comes first. */
    json_t *reply = send_attempt(in, &a, o->loss ? "unconfirmed" : PROTECTION_NO_REDUCTIONS);
    for (unsigned n = 0; !reply && n < ATTEMPTS_MAX; n++) {
        if (strcmp(in->cluster.api.code, "not_accepted") != 0)
            break;

        json_decref(reductions);
        reductions = json_incref(json_object_get(error, "reductions"));
        if (confirm(in, o, reductions) < 0)
            return NULL;
        reply = send_attempt(in, &a, json_text(error, "accept"));
    }

    /* Without a question, the user learns of the reductions from a warning. */
    if (!can_ask(in) && (reply || verb_outcome_is_unknown(in)))
        warn(in, reductions);
    return reply;
}
