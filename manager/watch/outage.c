/* SPDX-License-Identifier: Apache-2.0 */
/* Records the outages that happen while no manager leads, and so cannot be written to the catalog.
 *
 * Each manager then watches the cluster, and keeps an account of the outage in its status. The next
 * leader turns one account into an event. If no manager has survived, only the time at which a
 * leader last renewed its record in the catalog shows the gap. */
#include <inttypes.h>
#include <stdlib.h>

#include "base/util/must.h"
#include "manager/catalog/watch_record.h"
#include "manager/history/conditions.h"
#include "manager/inventory/reach.h"
#include "manager/watch/watch.h"

#define ACCOUNT_KEPT_NS (20 * NS_PER_S) /* After a manager has begun to lead. */
#define PAUSE_NS (10 * NS_PER_S)        /* A longer time between two ticks is not watched. */
#define RENEW_S 60u
#define GAP_S (RENEW_S + 30u)

struct outage_watch {
    struct manager *manager;
    json_t *account;        /* since_s, until_s, volumes, disks and witness. It may be NULL. */
    uint64_t since_s;       /* When the present outage was first seen, or 0. */
    uint64_t awake_since_s; /* This manager would have seen any outage after this time. */
    uint64_t ticked_ns, checked_ns, leaderless_ns;
    bool is_checking;
    bool is_over; /* A manager has led since the account was written. */
};

struct outage_watch *outage_watch_new(struct manager *m)
{
    struct outage_watch *w = must_calloc(1, sizeof *w);
    w->manager = m;
    return w;
}

void outage_watch_free(struct outage_watch *w)
{
    json_decref(w->account);
    free(w);
}

void outage_describe(const struct outage_watch *w, json_t *status)
{
    if (w->account)
        json_object_set(status, "outage", w->account);
    if (manager_leads(w->manager))
        json_put_count(status, "leading_ms",
                       (manager_now(w->manager) - w->leaderless_ns) / NS_PER_MS);
}

/* ---- without a leader ---- */

static bool has_leader(const struct manager *m)
{
    for (uint32_t i = 0; i < m->inventory->managers.n; i++)
        if (m->inventory->managers.at[i]->status.leads)
            return true;
    return manager_leads(m);
}

uint64_t outage_since_s(const struct outage_watch *w)
{
    return w->account && !w->is_over && !has_leader(w->manager) ? w->since_s : 0;
}

static json_t *name_silent_disks(const struct inventory *inv)
{
    char text[EVENT_MESSAGE_BYTES / 2] = "none";
    size_t used = 0;
    for (uint32_t i = 0; i < inv->disks.n && used < sizeof text; i++)
        if (!inv->disks.at[i]->up && !inventory_is_removed(inv->disks.at[i]))
            used += (size_t)snprintf(text + used, sizeof text - used, "%s%s", used ? ", " : "",
                                     inv->disks.at[i]->node.name);
    return json_sprintf("%s%s", text, used < sizeof text ? "" : "...");
}

static void extend_account(struct outage_watch *w, uint64_t n_volumes, uint64_t now_s)
{
    /* Outages with no leader between them share one account. */
    if (!w->account || w->is_over) {
        json_decref(w->account);
        w->account = json_pack("{sI ss}", "since_s", (json_int_t)w->since_s, "witness",
                               w->manager->self.name);
    }

    w->is_over = false;
    json_put_count(w->account, "until_s", now_s);

    /* The account keeps the worst moment of the outage. */
    if (n_volumes <= json_count(w->account, "volumes"))
        return;
    json_put_count(w->account, "volumes", n_volumes);
    json_object_set_new(w->account, "disks", name_silent_disks(w->manager->inventory));
}

/* An outage counts only if two checks in a row see it. */
static void check_cluster(void *user)
{
    struct outage_watch *w = user;
    struct manager *m = w->manager;
    struct overview v;
    overview_take(m, &v);
    json_t *status = health_status(&v.in);
    uint64_t n = json_count(json_object_get(status, "volumes"), "unavailable");

    if (n == 0 || has_leader(m))
        w->since_s = 0;
    else if (w->since_s == 0)
        w->since_s = v.in.wall_clock_s;
    else
        extend_account(w, n, v.in.wall_clock_s);

    json_decref(status);
    overview_free(&v);
    w->is_checking = false;
    w->checked_ns = manager_now(m);
}

/* ---- the leader ---- */

static void add_event(struct manager *m, struct event e, uint64_t since_s, uint64_t until_s)
{
    json_t *since = record_show_time(since_s), *until = record_show_time(until_s);
    struct why text;
    if (json_is_string(since) && json_is_string(until)) {
        why_set(&text, "from about %s to %s, %s", json_string_value(since),
                json_string_value(until), e.message);
        e.message = text.text;
        events_add(m->reactor, m->term.catalog, &e);
    }
    json_decref(since);
    json_decref(until);
}

/* A manager that was itself cut off reports an outage that never was. The leader therefore uses
 * another's account only for a time that it has not watched. */
static const json_t *choose_account(const struct outage_watch *w)
{
    const struct inventory_nodes *managers = &w->manager->inventory->managers;
    for (uint32_t i = 0; i < managers->n; i++) {
        const json_t *account = json_object_get(managers->at[i]->status.json, "outage");
        if (account && json_count(account, "since_s") < w->awake_since_s)
            return account;
    }
    return w->account;
}

static bool store_led(struct manager *m, uint64_t at_s)
{
    struct watch_record stored = watch_record_get(m->term.catalog);
    stored.led_s = at_s;
    return watch_record_save(m->term.catalog, &stored) == 0;
}

static bool store_outage(struct manager *m, uint64_t at_s)
{
    struct watch_record stored = watch_record_get(m->term.catalog);
    stored.outage_s = at_s;
    return watch_record_save(m->term.catalog, &stored) == 0;
}

/* Renews the leader's time in the catalog, and adds the events for a gap and for an outage. */
static void record(struct outage_watch *w, uint64_t now_s)
{
    struct manager *m = w->manager;
    struct watch_record stored = watch_record_get(m->term.catalog);
    const json_t *account =
        manager_now(m) - w->leaderless_ns < ACCOUNT_KEPT_NS ? choose_account(w) : NULL;
    uint64_t led_s = stored.led_s, told_s = stored.outage_s;
    uint64_t since_s = json_count(account, "since_s"), until_s = json_count(account, "until_s");
    uint64_t n = json_count(account, "volumes");
    struct why text;

    /* A stored time may be in the future, if a clock was wrong. */
    bool is_renewal_due = now_s < led_s || now_s >= led_s + RENEW_S;
    if (is_renewal_due && store_led(m, now_s) && now_s > led_s + GAP_S)
        add_event(m,
                  (struct event){.severity = "warning",
                                 .code = "log_gap",
                                 .message = "no manager led the cluster, so events may be missing"},
                  led_s, now_s);

    /* Each outage gets only one event, even if several managers have an account of it. */
    bool has_event = since_s <= told_s && told_s <= until_s + GAP_S;
    if (!account || has_event || !store_outage(m, until_s))
        return;

    why_set(&text,
            "%" PRIu64 " %s unavailable and no manager led; disks that did not answer %s: %s", n,
            n == 1 ? "volume was" : "volumes were", json_text(account, "witness"),
            json_text(account, "disks"));
    add_event(m, (struct event){.severity = "error", .code = "outage", .message = text.text},
              since_s, until_s);
}

/* If a leader was at work while this manager saw none, this manager was cut off. */
static bool was_cut_off(const struct outage_watch *w, uint64_t now_ns)
{
    const struct inventory_nodes *managers = &w->manager->inventory->managers;
    for (uint32_t i = 0; i < managers->n; i++)
        if (json_count(managers->at[i]->status.json, "leading_ms") * NS_PER_MS >
            now_ns - w->leaderless_ns + REACH_STEADY_NS)
            return true;
    return false;
}

void outage_watch_tick(struct outage_watch *w)
{
    struct manager *m = w->manager;
    uint64_t now_ns = manager_now(m), now_s = record_now_s(m->reactor);

    /* After its start or a pause, this manager may have missed an outage. */
    if (!w->awake_since_s || now_ns - w->ticked_ns > PAUSE_NS) {
        w->awake_since_s = now_s;
        w->leaderless_ns = now_ns;
    }
    w->ticked_ns = now_ns;

    if (!has_leader(m)) {
        w->leaderless_ns = now_ns;
        if (w->is_checking || now_ns < w->checked_ns + CONDITION_DELAY_NS)
            return;
        w->is_checking = true;
        collector_refresh(m->collector, COLLECT_PROBLEMS, check_cluster, w);
        return;
    }

    w->since_s = 0;
    w->is_over = true;
    if (manager_leads(m))
        record(w, now_s);

    /* The account stays for a while, so that the new leader can read it. */
    if (now_ns - w->leaderless_ns >= ACCOUNT_KEPT_NS || was_cut_off(w, now_ns)) {
        json_decref(w->account);
        w->account = NULL;
    }
}
