/* SPDX-License-Identifier: Apache-2.0 */
/* The loop that chooses the nodes whose pods may have to move. */
#include "base/log/log.h"
#include "base/util/thread.h"
#include "tools/csi/controller/failover_internal.h"

#define SCAN_BEATS 3u         /* The interval at which all VolumeAttachments are read. */
#define REVISIT_MAX_BEATS 30u /* The longest interval between two visits of a dead node. */

static struct {
    struct managers *managers;
    struct kube kube;
    unsigned heartbeat_ms;
    json_t *due_ms; /* The time of the next visit of each suspect. */
} loop;

/* An unfinished move may be that of an earlier process, and its node may have returned. */
static void scan_attachments(void)
{
    struct why why;
    json_auto_t *attachments = attachments_list(&loop.kube, &why);
    if (!attachments) {
        log_warning("cannot look for unfinished moves of pods: %s", why.text);
        return;
    }

    json_auto_t *moving_nodes = json_object();
    json_t *nodes = json_object(), *item;
    size_t i;
    json_array_foreach(attachments, i, item) {
        const char *node = kube_text(item, "spec.nodeName");
        json_put_flag(nodes, node, true);
        if (attachment_is_moving(item))
            json_put_flag(moving_nodes, node, true);
    }
    heartbeats_expect(nodes);

    const char *node;
    json_object_foreach(moving_nodes, node, item)
        move_pods(loop.managers, &loop.kube, node, true);
}

/* A list of pods is expensive for the API server, so an old failure gets fewer visits. */
static void visit_suspects(void)
{
    json_auto_t *suspects = heartbeats_suspects();
    json_t *due_ms = json_object(), *age_ms;
    const char *node;
    json_object_foreach(suspects, node, age_ms) {
        uint64_t at_ms = json_count(loop.due_ms, node);
        if (at_ms <= clock_now_ms()) {
            move_pods(loop.managers, &loop.kube, node, false);
            at_ms = clock_now_ms() + min_u64((uint64_t)json_integer_value(age_ms) / 8,
                                             (uint64_t)REVISIT_MAX_BEATS * loop.heartbeat_ms);
        }
        json_put_count(due_ms, node, at_ms);
    }

    json_decref(loop.due_ms);
    loop.due_ms = due_ms;
}

static void *run(void *unused)
{
    for (uint64_t scan_at_ms = 0;; clock_sleep_ms(loop.heartbeat_ms / 4)) {
        if (scan_at_ms <= clock_now_ms()) {
            scan_attachments();
            scan_at_ms = clock_now_ms() + (uint64_t)SCAN_BEATS * loop.heartbeat_ms;
        }
        visit_suspects();
    }
    return NULL;
}

int failover_start(struct managers *managers, unsigned heartbeat_ms, struct why *why)
{
    loop.managers = managers;
    loop.heartbeat_ms = heartbeat_ms;
    if (kube_open(&loop.kube, why) < 0)
        return why_append(why, "--pod-failover works only in Kubernetes");
    if (heartbeats_start(heartbeat_ms, why) < 0)
        return -1;

    int err = thread_start(run, NULL);
    return err ? why_set(why, "cannot start a thread: %s", strerror(-err)) : 0;
}
