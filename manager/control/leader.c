/* SPDX-License-Identifier: Apache-2.0 */
/* Leadership (M1, M2). Every manager opens the catalog's volume, and the one that holds it leads.
 *
 * A term has exactly one session of that volume. When the session ends, the manager forgets the
 * catalog and all work in progress, and opens the volume anew. */
#include <inttypes.h>
#include <stdlib.h>

#include "manager/control/rules.h"
#include "manager/control/control.h"
#include "manager/inventory/reach.h"
#include "nbdserver/volume/volume.h"

#define CATALOG_RETAIN_BYTES (4u << 20)
/* The leader gives way later than the standbys, so that one that is also cut off does not
 * follow. */
#define GIVE_WAY_DELAY_NS (3 * NS_PER_S)

static void wake(struct manager *m)
{
    manager_wake(m, &m->timer, manager_now(m));
}

const char *leader_name(const struct manager *m)
{
    if (manager_leads(m))
        return m->self.name;

    const char *holder = m->term.volume && !m->term.ending ? volume_holder(m->term.volume) : NULL;
    if (m->giving_way.to)
        holder = m->giving_way.to->status.leader;

    /* The lease of this manager's previous process may still be running. */
    return holder && strcmp(holder, m->self.name) != 0 ? holder : NULL;
}

/* ---- the end of a term ---- */

static void on_volume_closed(void *user)
{
    struct manager *m = user;
    m->term.closed = true;
    wake(m);
}

static void stop_leading(struct manager *m)
{
    m->term.leading = false;
    collector_cancel(m->collector, m);
    reconcile_forget_all(m);
    timer_cancel(m->reactor, &m->plan_timer);
}

void leader_resign(struct manager *m)
{
    struct term *term = &m->term;
    if (!term->volume || term->ending)
        return;

    if (term->leading)
        log_info("this manager no longer leads the cluster");
    term->ending = term->fenced = true;
    m->on_term_end(m);
    stop_leading(m);

    if (term->catalog)
        catalog_close(term->catalog);
    volume_close(term->volume, on_volume_closed, m);
}

static void free_term(struct manager *m)
{
    assert(!m->term.leading && groups_count(m) == 0);
    if (m->term.volume)
        volume_free(m->term.volume);
    catalog_free(m->term.catalog);
    free(m->term.disks);
    json_decref(m->term.founders);

    m->term = (struct term){0};
}

void leader_free(struct manager *m)
{
    stop_leading(m);
    free_term(m);
    timer_cancel(m->reactor, &m->timer);
}

/* ---- the start of a term ---- */

static bool is_stale(void *user, const struct inventory_member *member)
{
    bool stale = rule_row_may_be_outdated(user, member);
    MARK_IF(stale, "manager: a new leader forgets a row of a silent disk");
    return stale;
}

static void on_disks_polled(void *user)
{
    struct manager *m = user;
    collector_forget_silent(m->collector, is_stale, m);

    assert(m->term.catalog && !m->term.leading);
    m->term.leading = true;
    m->term.started_ns = manager_now(m);
    managed_load_all(m);

    log_info("this manager leads the cluster, with catalog generation %" PRIu64,
             m->term.generation);
    m->on_term_begin(m);
    moves_wake(m);
    wake(m);
}

static void on_catalog_loaded(void *user, uint32_t n_invalid)
{
    struct manager *m = user;
    if (n_invalid)
        log_warning("%u records of the catalog are unreadable; check `qbd cluster get` and "
                    "`qbd host list` for lost settings",
                    n_invalid);
    nodes_load(m);
    collector_refresh(m->collector, COLLECT_ROWS, on_disks_polled, m);
}

static void on_fenced(void *user, struct volume *v)
{
    struct manager *m = user;
    m->term.fenced = true;
    wake(m);
}

static void on_catalog_failed(void *user, int err)
{
    struct manager *m = user;
    if (!m->term.fenced)
        log_warning("cannot use the catalog (%s); opening it again", error_text(err));
    m->term.fenced = true;
}

static void on_volume_state(void *user, struct volume *v)
{
    wake(user);
}

static void open_catalog(struct manager *m, const struct inventory_group *g)
{
    assert(!m->term.volume && !m->term.catalog);
    struct volume_options options = {.book = m->book,
                                     .group = g->id,
                                     .hint = &g->membership,
                                     .frontend_name = m->self.name,
                                     .retain_bytes = CATALOG_RETAIN_BYTES,
                                     .pool = m->connections};
    struct volume_callbacks cb = {.on_state = on_volume_state, .on_fenced = on_fenced, .user = m};
    int err = volume_open(m->reactor, &options, &cb, &m->term.volume);
    if (err < 0 && error_filter_admits(&m->errors, manager_now(m), error_text(err)))
        log_error("cannot open the catalog: %s", error_text(err));

    m->term.group = g->id;
    m->term.generation = g->membership.label.generation;
    m->term.recoveries = g->membership.label.recoveries;

    /* A catalog that was rebuilt or recovered may lack records. Earlier reports of silent disks
     * must then be kept (M14). */
    if ((m->term.generation > 1 || m->term.recoveries) &&
        (m->last_catalog.group != g->id || m->last_catalog.recoveries != m->term.recoveries))
        m->last_catalog.complete_since_ns = manager_now(m);
    m->last_catalog.group = g->id;
    m->last_catalog.recoveries = m->term.recoveries;
}

/* M2: returns the newest catalog, or NULL if the address book knows of a still newer one. */
static const struct inventory_group *current_catalog(const struct manager *m)
{
    const struct inventory_group *g = inventory_find_catalog(m->inventory);
    struct cluster_settings shared = book_settings(m->book);
    bool usable = g && g->membership.label.generation >= shared.generation &&
                  g->membership.label.level <= LEVEL_MAX && shared.level <= LEVEL_MAX;
    return usable ? g : NULL;
}

/* The probes of a report are large, so a manager behind a wrong MTU is not eligible. */
bool leader_is_eligible(const struct manager *m)
{
    return m->term.volume && !m->term.ending && volume_reaches_majority(m->term.volume);
}

/* M1: notes whether another manager is better suited to lead. This one then does not compete. */
static void consider_giving_way(struct manager *m)
{
    const struct inventory_node *better = reach_find_better(m->inventory, &m->self.identity);
    if (!better)
        m->giving_way.equal_ns = manager_now(m);
    else if (m->term.leading && manager_now(m) - m->giving_way.equal_ns < GIVE_WAY_DELAY_NS)
        better = NULL;
    else if (m->term.leading)
        log_warning(
            "this manager gives way to %s, which reaches more daemons or has a better clock",
            better->node.name);
    m->giving_way.to = better;
}

/* `g` is the catalog for which this manager should compete now, or NULL. */
static bool term_is_over(const struct manager *m, const struct inventory_group *g)
{
    const struct term *term = &m->term;
    if (term->fenced || !g || g->id != term->group ||
        g->membership.label.recoveries > term->recoveries)
        return true;

    /* A leader that has lost its lease waits for a while, unless another manager holds the
     * catalog. */
    return term->catalog && !volume_has_lease(term->volume) &&
           (volume_holder(term->volume) || manager_now(m) - term->leased_ns > m->timing.command_ns);
}

/* Takes the next step of a term: it opens the catalog's volume, loads the records once it has the
 * lease, or resigns. */
static void follow_catalog(struct manager *m)
{
    struct term *term = &m->term;
    bool removed = book_is_removed(m->book, &m->self.identity);
    consider_giving_way(m);

    /* A removed manager still finishes its requests, one of which may be its own removal. */
    bool competes = !m->giving_way.to && !(removed && list_empty(&m->operations));
    const struct inventory_group *g = competes ? current_catalog(m) : NULL;

    if (term->closed)
        free_term(m);
    if (!term->volume) {
        if (g && !m->on_closed)
            open_catalog(m, g);
        return;
    }

    if (term_is_over(m, g)) {
        leader_resign(m);
        return;
    }

    struct export *export = volume_export(term->volume);
    volume_hint(term->volume, &g->membership);
    if (!export->attached || !volume_has_lease(term->volume))
        return;
    term->leased_ns = manager_now(m);

    if (!term->catalog) {
        struct catalog_callbacks cb = {on_catalog_loaded, on_catalog_failed, m};
        term->catalog = catalog_open(m->reactor, export, &cb);
    }
}

static void on_timer(struct timer *timer)
{
    struct manager *m = container_of(timer, struct manager, timer);
    struct term *term = &m->term;
    follow_catalog(m);

    if (manager_now(m) >= m->ticked_ns + m->timing.poll_ns) {
        m->ticked_ns = manager_now(m);
        term->n_opens = 0;
        if (term->volume && !term->ending)
            volume_report(term->volume,
                          &(struct volume_clients){.export = volume_export(term->volume)});
        m->on_tick(m);
    }
    manager_wake(m, timer, m->ticked_ns + m->timing.poll_ns);

    if (!manager_leads(m))
        return;
    settings_publish(m);
    disk_watch_tick(m);
    late_tick(m);
    founders_prune(m);

    if (term->nodes_changed)
        managed_wake_all(m);
    term->nodes_changed = false;
}

static void on_inventory_change(void *user, uint64_t group)
{
    struct manager *m = user;

    /* The group is 0 if a node has changed. */
    if (m->term.leading && group)
        group_notice(m, group);

    m->term.nodes_changed |= group == 0;
    if (!m->term.leading || group == 0)
        wake(m);
    moves_wake(m);
}

void leader_start(struct manager *m)
{
    m->reconcile = reconcile_group;
    m->timer.fn = on_timer;
    m->plan_timer.fn = moves_on_timer;
    m->inventory->on_change = on_inventory_change;
    m->inventory->user = m;
    wake(m);
}
