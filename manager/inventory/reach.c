/* SPDX-License-Identifier: Apache-2.0 */
/* See reach.h. A status lists only the daemons that are not steadily reached, so it is valid only
 * for a reader with the same address book. */
#include "manager/inventory/reach.h"

#include "base/util/uuid.h"

#define LISTED_MAX 2048u /* The status must fit into one message. */
/* A holder's reports name a dead disk as stalled well within this time. */
#define HOLDER_NOTICE_NS (3 * REPORT_STALL_NS)
#define CLOCK_TOLERANCE_S 3600

void reach_describe(const struct inventory *inv, uint64_t now_ns, json_t *status)
{
    const struct inventory_nodes *roles[] = {&inv->disks, &inv->frontends, &inv->managers};
    json_t *unreached = json_array(), *unsteady = json_array();

    for (size_t r = 0; r < ARRAY_LEN(roles); r++) {
        for (uint32_t i = 0; i < roles[r]->n; i++) {
            const struct inventory_node *n = roles[r]->at[i];
            bool steady = reach_is_steady(n, now_ns);
            char id[37];
            if (!inventory_is_removed(n) && !(steady && n->up))
                json_array_append_new(steady ? unreached : unsteady,
                                      json_string(uuid_format(&n->node.identity, id)));
        }
    }

    if (json_array_size(unreached) + json_array_size(unsteady) <= LISTED_MAX)
        json_object_update_new(status, json_pack("{sI sO sO}", "book", (json_int_t)inv->book_digest,
                                                 "unreached", unreached, "unsteady", unsteady));

    json_decref(unreached);
    json_decref(unsteady);
}

/* A daemon that counts as up may not have answered for long, if this process was paused. */
bool reach_is_steady(const struct inventory_node *n, uint64_t now_ns)
{
    return n->polled && now_ns - n->changed_ns >= REACH_STEADY_NS &&
           (!n->up || now_ns - n->heard_ns < REACH_STEADY_NS);
}

/* The lists in a manager's status are valid only if it has the same address book. */
static bool has_usable_status(const struct inventory *inv, const struct inventory_node *manager)
{
    return manager && manager->status.json &&
           (uint64_t)manager->status.book_digest == inv->book_digest;
}

static bool lists(const struct uuid *list, size_t count, const struct inventory_node *n)
{
    for (size_t i = 0; i < count; i++)
        if (uuid_equal(&list[i], &n->node.identity))
            return true;
    return false;
}

/* Returns true if a manager steadily reaches the daemon, or a holder still hears it. */
static bool is_known_to_run(const struct inventory *inv, const struct inventory_node *n,
                            uint64_t now_ns)
{
    for (uint32_t i = 0; i < inv->managers.n; i++) {
        const struct daemon_status *s = &inv->managers.at[i]->status;
        if (has_usable_status(inv, inv->managers.at[i]) &&
            !lists(s->unreached, s->n_unreached, n) && !lists(s->unsteady, s->n_unsteady, n))
            return true;
    }

    /* A holder's report counts only if the holder has had the time to notice that the disk has
     * died. */
    return n->holder_heard_ns > n->heard_ns + HOLDER_NOTICE_NS &&
           now_ns - n->holder_heard_ns < REPORT_FRESH_NS;
}

bool reach_is_broken(const struct inventory *inv, const struct inventory_node *manager,
                     const struct inventory_node *n, uint64_t now_ns)
{
    return has_usable_status(inv, manager) &&
           lists(manager->status.unreached, manager->status.n_unreached, n) &&
           is_known_to_run(inv, n, now_ns);
}

bool reach_is_cut_off(const struct inventory *inv, const struct inventory_node *n, uint64_t now_ns)
{
    for (uint32_t i = 0; !n->up && i < inv->managers.n; i++)
        if (reach_is_broken(inv, inv->managers.at[i], n, now_ns))
            return true;
    return false;
}

static bool has_clock(const struct inventory_node *manager)
{
    return manager && manager->up && manager->status.wall_clock_s;
}

/* Returns the manager's wall clock at the time 0 of io_now(). Unlike the clock itself, this can be
 * compared between statuses that arrived at different times. */
static uint64_t clock_origin_s(const struct inventory_node *manager)
{
    return manager->status.wall_clock_s - manager->status_ns / NS_PER_S;
}

bool reach_has_wrong_clock(const struct inventory *inv, const struct inventory_node *manager)
{
    unsigned n = 0, n_earlier = 0, n_later = 0;
    if (!has_clock(manager))
        return false;

    for (uint32_t i = 0; i < inv->managers.n; i++) {
        if (!has_clock(inv->managers.at[i]))
            continue;

        int64_t ahead_s = (int64_t)(clock_origin_s(manager) - clock_origin_s(inv->managers.at[i]));
        n++;
        n_earlier += ahead_s > CLOCK_TOLERANCE_S;
        n_later += ahead_s < -CLOCK_TOLERANCE_S;
    }

    return 2 * n_earlier >= n || 2 * n_later > n;
}

/* The order is strict, so managers that are equally cut off never give way to each other. */
const struct inventory_node *reach_find_better(const struct inventory *inv,
                                               const struct uuid *manager)
{
    const struct inventory_node *own = inventory_find_node(inv, manager);
    bool has_wrong_clock = reach_has_wrong_clock(inv, own);

    for (uint32_t i = 0; i < inv->managers.n; i++) {
        const struct inventory_node *other = inv->managers.at[i];
        bool reaches_more =
            has_usable_status(inv, own) && has_usable_status(inv, other) &&
            other->status.n_unreached + other->status.n_unsteady < own->status.n_unreached;

        if (other != own && other->status.can_lead && !reach_has_wrong_clock(inv, other) &&
            (has_wrong_clock || reaches_more))
            return other;
    }
    return NULL;
}
