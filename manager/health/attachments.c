/* SPDX-License-Identifier: Apache-2.0 */
/* The attachments of volumes, and their problems (docs/internals/attach.md#reports).
 *
 * Three sources name them: the label, the front ends' lists of writers, and the hosts' reports. The
 * last two count only for a token that the label accepts. */
#include "manager/health/health_internal.h"

#include <stdlib.h>

#include "base/api/attachment_id.h"
#include "base/proto/client_list.h"
#include "base/proto/permit.h"
#include "base/util/must.h"
#include "base/util/text.h"

#define SILENT_NS (60 * NS_PER_S) /* A host reports four times in this period. */

static const struct trouble {
    const char *state;
    enum health_level level;
    const char *message, *advice;
} stuck_states[] = {
    {"disconnected", HEALTH_ERROR,
     "an attachment on this host is not connected to its front end, so its requests wait or fail",
     "Run `qbd cluster start` on that host, and then `qbd doctor`."},
    {"waiting", HEALTH_ERROR, "the requests of an attachment on this host wait",
     "Fix the other problems first. If there are none, run `qbd doctor` on that host."},
    {"unattended", HEALTH_WARNING,
     "no service keeps a device on this host connected, so it will hang when the front end "
     "restarts",
     "Run `qbd cluster start` on that host. On a Kubernetes node, start the node plugin."},
    {"not_kept", HEALTH_WARNING,
     "the device service does not keep a device of nbd-client on this host, so it will fail when "
     "the front end restarts",
     "Run `qbd cluster start` on that host. If the problem stays, connect the device again without "
     "`-C` and `-nonetlink`. " SEE_ATTACHMENTS " there to find it."},
};

static bool is_silent_since(const struct health_input *in, uint64_t ns)
{
    return in->now_ns > ns + SILENT_NS;
}

/* Returns true for a storage host. The managers do not poll the front end of a client host. */
static bool has_polled_frontend(const struct health_input *in, const char *host)
{
    const struct inventory_nodes *all = &in->inventory->frontends;
    for (uint32_t i = 0; i < all->n; i++)
        if (!inventory_is_removed(all->at[i]) && strcmp(all->at[i]->node.host, host) == 0)
            return true;
    return false;
}

static bool sends_no_reports(const struct health_input *in, const char *host)
{
    uint64_t heard_ns = host_reports_find(&in->host_reports, host)->received_ns;
    return is_silent_since(in, max_u64(heard_ns, in->leading_since_ns));
}

/* The silence of a client host that has never reported an attachment means nothing. A program may
 * have attached the volume through the API, under any name. */
static bool attached_host_is_down(const struct health_input *in, const char *host)
{
    if (has_polled_frontend(in, host))
        return health_host_is_down(in, host);
    return health_host_record(in, host).has_reported && sends_no_reports(in, host);
}

bool health_owner_is_down(const struct health_input *in, const struct label *label)
{
    for (struct host_token t = {0}; label->attached_to[0] && label_next_attachment(label, &t);)
        if (attached_host_is_down(in, t.host))
            return true;
    return false;
}

static struct attachment_state *find_state(const struct attachment_states *all, const char *host)
{
    for (size_t i = 0; i < all->n; i++)
        if (strcmp(all->at[i].host, host) == 0)
            return &all->at[i];
    return NULL;
}

static void set_state(struct attachment_states *all, const char *host, const char *state,
                      bool can_be_fenced)
{
    struct attachment_state *a = find_state(all, host);
    if (!a) {
        all->at = must_realloc(all->at, (all->n + 1) * sizeof *all->at);
        a = &all->at[all->n++];
    }

    *a = (struct attachment_state){.state = state, .can_be_fenced = can_be_fenced};
    TEXT_SET(a->host, host);
}

/* Records the state that a front end or a host has reported, if the label accepts its token. The
 * state "fenced" needs no valid token, but replaces no other state. */
static void take_state(struct attachment_states *all, const struct label *label, const char *host,
                       uint64_t token, const char *state)
{
    if (label_accepts_token(label, token))
        set_state(all, host, state, label_find_token(label, token, NULL));
    else if (strcmp(state, "fenced") == 0 && !find_state(all, host))
        set_state(all, host, state, true);
}

/* Returns true if the host's report about this volume counts. A client host may lie, and can
 * compute the other tokens of a volume from a token that it has had. */
static bool may_report(const struct health_input *in, const struct label *label, const char *host)
{
    return label_find_attachment(label, host, NULL) || label_admits_name(label, host) ||
           has_polled_frontend(in, host);
}

static bool has_foreign_token(const struct label *label, const char *host, uint64_t token)
{
    struct host_token owner;
    return label_find_token(label, token, &owner) && strcmp(owner.host, host) != 0;
}

static void take_host_reports(const struct health_input *in, const struct inventory_group *g,
                              json_t *writers, struct attachment_states *all)
{
    const struct label *label = &g->membership.label;
    for (size_t i = 0; i < in->host_reports.n; i++) {
        const struct host_report *report = &in->host_reports.at[i];
        const struct reported_attachment *a = host_report_attachment(report, g->id);
        const char *host = report->host;
        if (!a || !may_report(in, label, host) || has_foreign_token(label, host, a->token))
            continue;

        /* The front ends were polled a moment ago. If they list a writer, "idle" is outdated. */
        bool is_outdated = is_silent_since(in, report->received_ns) ||
                           (json_object_get(writers, host) && strcmp(a->state, "idle") == 0);
        if (!is_outdated)
            take_state(all, label, host, a->token, a->state);
    }
}

struct attachment_states health_attachments(const struct health_input *in,
                                            const struct inventory_group *g)
{
    const struct label *label = &g->membership.label;
    struct attachment_states all = {0};
    if (label_is(label, IS_RESTORING))
        return all;

    /* Each source overrides the earlier ones: the label, the front ends, and the hosts' reports. */
    for (struct host_token t = {0}; label_next_attachment(label, &t);)
        set_state(&all, t.host, "unknown", true);

    json_auto_t *writers = health_volume_writers(in, g->id);
    json_t *token;
    const char *host;
    json_object_foreach(writers, host, token)
        take_state(&all, label, host, strtoull(json_text(writers, host), NULL, 16), "connected");
    take_host_reports(in, g, writers, &all);

    for (size_t i = 0; i < all.n; i++) {
        struct attachment_state *a = &all.at[i];
        bool is_fenced = strcmp(a->state, "fenced") == 0;
        if (!is_fenced && !json_object_get(writers, a->host) && attached_host_is_down(in, a->host))
            a->state = "host_down";
    }
    return all;
}

json_t *health_describe_attachments(const struct health_input *in, const struct inventory_group *g)
{
    struct attachment_states all = health_attachments(in, g);
    json_t *array = json_array();

    for (size_t i = 0; i < all.n; i++) {
        json_t *o = json_object();
        json_put_text(o, "host", all.at[i].host);
        json_put_text(o, "state", all.at[i].state);
        json_put_flag(o, "can_be_fenced", all.at[i].can_be_fenced);

        struct host_token own;
        if (label_find_attachment(&g->membership.label, all.at[i].host, &own))
            json_put_text(o, "attachment_id", attachment_id_of_token(own.token).text);
        json_array_append_new(array, o);
    }

    free(all.at);
    return array;
}

static void check_attachment(const struct health_input *in, const struct label *label,
                             const char *host, const char *state, struct problems *p)
{
    if (strcmp(state, "host_down") == 0 && in->in_pods)
        problems_add(p, HEALTH_WARNING, "attached_host_down", host,
                     advice_format("%s If the node is dead, `kubectl describe pod` says why a pod "
                                   "has not moved.",
                                   health_advice_for_daemons(in, host, "").s)
                         .s,
                     "this host is down or cut off, and still has volumes attached");
    else if (strcmp(state, "host_down") == 0)
        problems_add(
            p, HEALTH_WARNING, "attached_host_down", host,
            advice_format(
                "Start %s, or check its network%s. To use a volume on another host, " DO_TAKE_OVER
                " there, which fences all other hosts. To fence only this host, " DO_FENCE_A_VOLUME
                ".",
                host, has_polled_frontend(in, host) ? "" : " and its service qbd-renew", host)
                .s,
            "this host is down or cut off, and still has volumes attached");

    if (strcmp(state, "swap") == 0)
        problems_add(p, HEALTH_ERROR, "swap_on_volume", host,
                     "Run `swapoff` for that swap space on the host, and use a local disk instead.",
                     "this host swaps to a volume, so it can hang when its memory is short");

    if (strcmp(state, "unsafe") == 0)
        problems_add(p, HEALTH_ERROR, "unsafe_scheduler", host,
                     "Run `echo none | tee /sys/block/nbd*/queue/scheduler` on that host. Then "
                     "make /sys writable for its device service, or use Linux 6.14 or newer.",
                     "a device on this host has an I/O scheduler, with which its kernel can return "
                     "wrong data");

    if (strcmp(state, "fenced") == 0 && label_find_attachment(label, host, NULL))
        problems_add(p, HEALTH_WARNING, "attachment_stuck", host,
                     in->in_pods ? "Delete the pods that use the volume on that node."
                                 : "Detach the volume on that host, and attach it again.",
                     "a device on this host was disconnected for good, and returns I/O errors");

    /* The front end of a storage host reports its waiting requests itself, with their cause. */
    if (strcmp(state, "waiting") == 0 && has_polled_frontend(in, host))
        return;

    for (const struct trouble *t = stuck_states; t < stuck_states + ARRAY_LEN(stuck_states); t++)
        if (strcmp(state, t->state) == 0)
            problems_add(p, t->level, "attachment_stuck", host,
                         health_advice_for_daemons(in, host, t->advice).s, "%s", t->message);
}

static void check_copies(const struct health_input *in, const struct inventory_group *g,
                         struct problems *p)
{
    struct credential_conflict c;
    if (!health_find_conflict(in->inventory, g->id, &c))
        return;

    problems_add(p, HEALTH_WARNING, "credential_copied", c.credential,
                 advice_format(
                     "Stop the machine that is the copy, or %s. The problem ends ten minutes after "
                     "the last refusal.",
                     c.is_host ? "let it join the cluster under its own name"
                               : "give it its own certificate")
                     .s,
                 "two machines use this %s: the one at %s may not write, because %s%s does",
                 c.is_host ? "host's attachment" : "client's credential", c.refused,
                 *c.owner ? "the one at " : "another one", c.owner);
}

void health_check_attachments(const struct health_input *in, const struct inventory_group *g,
                              struct problems *p)
{
    check_copies(in, g, p);

    struct attachment_states all = health_attachments(in, g);
    for (size_t i = 0; i < all.n; i++)
        check_attachment(in, &g->membership.label, all.at[i].host, all.at[i].state, p);
    free(all.at);
}
