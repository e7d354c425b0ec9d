/* SPDX-License-Identifier: Apache-2.0 */
/* Finds the nodes that no longer renew their Leases.
 *
 * No time stamp of another machine is trusted. A node is silent only for as long as this thread has
 * seen the same Lease without an interruption. The thread does nothing else, so that a slow move
 * does not interrupt it. */
#include "base/log/log.h"
#include "base/util/thread.h"
#include "tools/csi/controller/failover_internal.h"

#define LEASES_PATH "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases"

/* These times are numbers of heartbeats. Nodes that fail together have sent their last heartbeats
 * at different times, so all of them must count as missing before the first one is a suspect. */
#define MISSING_BEATS 2u
#define SUSPECT_BEATS 3u
#define INTERRUPTION_BEATS 2u /* The longest time between two replies. */
#define RECOVERY_BEATS 12u    /* Nodes return from an outage one by one. */
/* After a longer interruption than this, the nodes may have been cut off too. */
#define API_OUTAGE_BEATS 6u

static struct {
    struct kube kube;
    uint64_t heartbeat_ms;
    json_t *nodes;   /* For each node, the last "renewTime", and when it was first "seen_ms". */
    json_t *deleted; /* The same for the expected nodes that have no Lease. */
    uint64_t recovered_at_ms;
    bool are_most_missing;

    pthread_mutex_t lock; /* A thread holds it to change the fields below. */
    json_t *expected;
    uint64_t replied_ms;
    json_t *suspects;
} watch = {.lock = PTHREAD_MUTEX_INITIALIZER};

static uint64_t beats_ms(unsigned beats)
{
    return beats * watch.heartbeat_ms;
}

/* A cloud deletes the Node of a dead machine within seconds, and its Lease with it. This process
 * may never have seen that Lease, because the previous controller ran on that machine. */
static void record_deleted_nodes(json_t *present, uint64_t now_ms)
{
    pthread_mutex_lock(&watch.lock);
    json_auto_t *expected = json_deep_copy(watch.expected);
    pthread_mutex_unlock(&watch.lock);

    json_t *deleted = json_object(), *unused;
    const char *name;
    json_object_foreach(expected, name, unused) {
        if (json_object_get(present, name))
            continue;

        json_t *known = json_object_get(watch.nodes, name);
        if (!known)
            known = json_object_get(watch.deleted, name);

        uint64_t seen_ms = known ? json_count(known, "seen_ms") : now_ms;
        json_object_set_new(deleted, name, json_pack("{sI}", "seen_ms", (json_int_t)seen_ms));
    }

    json_decref(watch.deleted);
    watch.deleted = deleted;
}

static void record_leases(json_t *leases, uint64_t now_ms)
{
    json_t *nodes = json_object(), *lease;
    size_t i;
    json_array_foreach(leases, i, lease) {
        const char *name = kube_text(lease, "metadata.name");
        const char *renewed = kube_text(lease, "spec.renewTime");
        json_t *known = json_object_get(watch.nodes, name);

        /* An unchanged Lease keeps the time at which it was first seen. */
        if (known && json_text_is(known, "renewTime", renewed))
            json_object_set(nodes, name, known);
        else
            json_object_set_new(
                nodes, name,
                json_pack("{ss sI}", "renewTime", renewed, "seen_ms", (json_int_t)now_ms));
    }

    record_deleted_nodes(nodes, now_ms);
    json_decref(watch.nodes);
    watch.nodes = nodes;
}

/* Returns the nodes that were silent for so long at `at_ms`, with the milliseconds beyond that. */
static json_t *silent_nodes(json_t *nodes, uint64_t at_ms, unsigned beats)
{
    json_t *silent = json_object(), *node;
    const char *name;
    json_object_foreach(nodes, name, node) {
        uint64_t since_ms = json_count(node, "seen_ms") + beats_ms(beats);
        if (at_ms >= since_ms)
            json_put_count(silent, name, at_ms - since_ms);
    }
    return silent;
}

static void report_outage(size_t n_missing, uint64_t now_ms)
{
    struct why message, key;
    why_set(&key, "%ju", (uintmax_t)now_ms);
    why_set(&message,
            "%zu of %zu nodes send no heartbeats, so no pod is moved until half of the nodes are "
            "back. Check the network, and delete the Node objects of machines that are gone.",
            n_missing, json_object_size(watch.nodes));

    json_t *driver = json_pack("{ss ss ss}", "apiVersion", "storage.k8s.io/v1", "kind", "CSIDriver",
                               "name", CSI_DRIVER_NAME);
    event_report(&watch.kube, driver,
                 (struct event){"Warning", "FailoverPaused", message.text, key.text});
}

/* If most nodes are silent, the cause is probably a common one, such as the network. No pod is then
 * moved until the nodes have had time to return. */
static void check_for_outage(uint64_t at_ms)
{
    json_auto_t *missing = silent_nodes(watch.nodes, at_ms, MISSING_BEATS);
    bool are_most_missing = 2 * json_object_size(missing) > json_object_size(watch.nodes);

    if (are_most_missing)
        watch.recovered_at_ms = at_ms + beats_ms(RECOVERY_BEATS);
    if (are_most_missing && !watch.are_most_missing)
        report_outage(json_object_size(missing), at_ms);
    watch.are_most_missing = are_most_missing;
}

static json_t *find_suspects(uint64_t at_ms)
{
    if (at_ms < watch.recovered_at_ms)
        return NULL;

    json_t *suspects = silent_nodes(watch.nodes, at_ms, SUSPECT_BEATS);
    json_object_update_new(suspects, silent_nodes(watch.deleted, at_ms, SUSPECT_BEATS));
    return suspects;
}

static void publish(json_t *suspects, uint64_t replied_ms)
{
    pthread_mutex_lock(&watch.lock);
    json_decref(watch.suspects);
    watch.suspects = suspects;
    watch.replied_ms = replied_ms;
    pthread_mutex_unlock(&watch.lock);
}

/* Reads all Leases once, and publishes the suspects that follow from them. */
static int observe(struct why *why)
{
    uint64_t asked_ms = clock_now_ms();
    json_auto_t *list = kube_call(&watch.kube, "GET", NULL, why, LEASES_PATH);
    uint64_t now_ms = clock_now_ms(), gap_ms = now_ms - watch.replied_ms;

    /* The nodes may have had no way to renew their Leases. */
    if (!list || gap_ms > beats_ms(INTERRUPTION_BEATS)) {
        json_object_clear(watch.nodes);
        json_object_clear(watch.deleted);
    }
    if (!list) {
        publish(NULL, watch.replied_ms);
        return -1;
    }
    if (gap_ms > beats_ms(API_OUTAGE_BEATS))
        watch.recovered_at_ms = now_ms + beats_ms(RECOVERY_BEATS);

    /* The reply shows the state at some time after the request, so silence is never overrated. */
    record_leases(json_object_get(list, "items"), now_ms);
    check_for_outage(asked_ms);
    publish(find_suspects(asked_ms), now_ms);
    return 0;
}

static void *run(void *unused)
{
    for (bool has_failed = false;; clock_sleep_ms((unsigned)watch.heartbeat_ms / 2)) {
        struct why why;
        bool fails = observe(&why) < 0;

        if (fails && !has_failed)
            log_warning("cannot read the heartbeats of the nodes, so no pod is moved: %s",
                        why.text);
        if (!fails && has_failed)
            log_info("the heartbeats of the nodes can be read again");
        has_failed = fails;
    }
    return NULL;
}

int heartbeats_start(unsigned heartbeat_ms, struct why *why)
{
    watch.heartbeat_ms = heartbeat_ms;
    watch.replied_ms = clock_now_ms();
    if (kube_open(&watch.kube, why) < 0)
        return -1;

    int err = thread_start(run, NULL);
    return err ? why_set(why, "cannot start a thread: %s", strerror(-err)) : 0;
}

void heartbeats_expect(json_t *nodes)
{
    pthread_mutex_lock(&watch.lock);
    json_decref(watch.expected);
    watch.expected = nodes;
    pthread_mutex_unlock(&watch.lock);
}

json_t *heartbeats_suspects(void)
{
    pthread_mutex_lock(&watch.lock);
    bool is_recent = clock_now_ms() - watch.replied_ms <= beats_ms(INTERRUPTION_BEATS);
    json_t *suspects = is_recent && watch.suspects ? json_deep_copy(watch.suspects) : json_object();
    pthread_mutex_unlock(&watch.lock);
    return suspects;
}
