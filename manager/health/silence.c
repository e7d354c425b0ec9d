/* SPDX-License-Identifier: Apache-2.0 */
/* Explains why a daemon does not answer: a path is broken, its host is down, or only the daemon is.
 * The advice says what will become of the replicas. */
#include "manager/health/health_internal.h"

#include <errno.h>

#include "base/proto/erasure.h"
#include "manager/health/host_checks.h"

/* ---- healing ---- */

struct obstacle_text health_obstacle_text(enum fit fit)
{
    static const struct obstacle_text texts[] = {
        [FIT_SAME_HOST] = {"every host with a usable disk already has a replica of the volume",
                           "Add a disk on a host that has no working replica of the volume."},
        [FIT_OTHER_CLASS] =
            {"no other host has a usable disk of the volume's class",
             "Add a disk of that class on a host that has no working replica of the volume."},
        [FIT_SAME_RACK] = {"its rack would then have a majority of the replicas",
                           "Add a disk in a rack that has no replica of the volume."},
        [FIT_DRAINING] = {"it is drained", DO_CANCEL_A_DRAIN ", or add another disk."},
        [FIT_DOWN] = {"it is down", "Bring that disk back, or add another one."},
        [FIT_SUSPECT] = {"it is slow or unreliable",
                         "Add another disk on its host or on a new one."},
        [FIT_MAINTENANCE] = {"its host is under maintenance",
                             DO_END_A_MAINTENANCE " after the work."},
        [FIT_NO_ROOM] = {"it has too little room, and its other replicas fit nowhere else",
                         "Free space there, or add a disk on its host or on a new one."},
    };
    return texts[fit < FIT_SAME_HOST || fit > FIT_NO_ROOM ? FIT_SAME_HOST : fit];
}

/* Returns "" or a sentence that follows the remedy. */
static const char *advice_for_class(struct plan_obstacle o)
{
    static const char *const texts[] = {
        [PLAN_CLASS_NONE] = "",
        [PLAN_CLASS_INNOCENT] = "",
        [PLAN_CLASS_STOPS_HEALING] =
            (" Or " DO_HEAL_ON_ANY_CLASS
             ", so that only the lost replica uses another class until its own has room."),
        [PLAN_CLASS_STOPS_DRAIN] = " Or " DO_CHANGE_CLASS " to move the whole volume.",
        [PLAN_CLASS_AWAITS_COPY] =
            (" A replica that is on another class meanwhile then moves by itself. If you have "
             "changed the class of its disk, change it back, or give the other disks and the "
             "volume the new class too."),
        [PLAN_CLASS_IS_GONE] = ""};
    return texts[o.class_part];
}

const char *health_obstacle_cause(struct plan_obstacle o)
{
    return o.class_part == PLAN_CLASS_IS_GONE ? "no working disk has the volume's class"
                                              : health_obstacle_text(o.fit).cause;
}

struct advice health_obstacle_remedy(struct plan_obstacle o)
{
    if (o.class_part == PLAN_CLASS_IS_GONE)
        return advice_format(
            "If the class was renamed, " DO_CHANGE_CLASS
            ", and give the new name. Otherwise add disks of the volume's class (" SEE_ITS_VOLUME
            ").");
    if (o.class_part == PLAN_CLASS_AWAITS_COPY && o.fit < FIT_SAME_RACK)
        return advice_format(
            "Add a disk of the volume's class on a host that has no replica on that class.%s",
            advice_for_class(o));

    bool names_class = o.class_part == PLAN_CLASS_NONE || o.fit == FIT_OTHER_CLASS;
    return advice_format("%s%s%s", health_obstacle_text(o.fit).remedy,
                         names_class ? "" : " A new disk must have the volume's class.",
                         advice_for_class(o));
}

const char *health_pause_text(enum plan_pause heal_pause)
{
    return heal_pause == PLAN_PAUSE_RACK_AWAY ? "a whole rack is unreachable"
                                              : "many disks are unreachable at once";
}

/* Says why the replicas of a disk on `host` cannot be replaced, and what would help. */
static struct advice describe_obstacle(const struct health_input *in, struct plan_obstacle o,
                                       const char *host)
{
    const struct node *disk =
        o.fit >= FIT_SAME_RACK ? &in->inventory->disks.at[o.disk]->node : NULL;

    if (disk && (o.fit != FIT_DOWN || strcmp(disk->host, host) != 0))
        return advice_format("they need %s, but %s. %s", disk->name,
                             health_obstacle_text(o.fit).cause, health_obstacle_remedy(o).s);

    if (o.class_part == PLAN_CLASS_IS_GONE)
        return advice_format("%s. %s", health_obstacle_cause(o), health_obstacle_remedy(o).s);

    const char *of_class = o.class_part == PLAN_CLASS_NONE ? "" : " of their class";
    const char *cause = o.class_part == PLAN_CLASS_STOPS_HEALING
                            ? health_obstacle_text(FIT_OTHER_CLASS).cause
                            : "no other host can take them";

    if (health_host_is_down(in, host))
        return advice_format("%s. Bring the host back, or add a host with a disk%s.%s", cause,
                             of_class, advice_for_class(o));
    return advice_format("%s. " DO_ADD_DISK_ON ", or add a host.%s%s", cause, host,
                         *of_class ? " The disk must be of their class." : "", advice_for_class(o));
}

static struct advice describe_unplaced(const struct health_input *in, struct plan_outlook o,
                                       const char *host)
{
    return advice_format("%s replicas cannot be replaced, because %s",
                         o.n_placeable > 0 ? "Some of its" : "Its",
                         o.n_unplaced > 0 ? describe_obstacle(in, o.obstacle, host).s
                                          : "their volumes have no majority.");
}

/* Returns sentences that say when healing begins, and which replicas it cannot replace. */
static struct advice describe_healing(const struct health_input *in, struct plan_outlook o,
                                      const char *host, uint64_t wait_ns)
{
    struct advice start = {""};
    if (o.n_placeable > 0 && in->heal_pause != PLAN_PAUSE_NONE)
        start = advice_format(" Automatic healing is paused, because %s.",
                              health_pause_text(in->heal_pause));
    else if (o.n_placeable > 0 && wait_ns > 0)
        start = advice_format(" Healing begins in %s.", units_duration(wait_ns).s);
    else if (o.n_placeable > 0)
        start = advice_format(" Healing has begun.");

    if (o.n_unplaced + o.n_without_majority == 0)
        return start;
    return advice_format("%s %s", start.s, describe_unplaced(in, o, host).s);
}

static struct plan_outlook outlook_of(const struct health_input *in,
                                      const struct inventory_node *disk)
{
    return in->outlooks ? in->outlooks[disk->index] : (struct plan_outlook){0};
}

static bool is_blocked(struct plan_outlook o)
{
    return o.n_unplaced + o.n_without_majority > 0;
}

static uint64_t time_to_healing_ns(const struct health_input *in, const struct inventory_node *disk)
{
    uint64_t since_ns = max_u64(inventory_silent_since_ns(disk), in->leading_since_ns);
    return in->heal_after_ns - min_u64(in->heal_after_ns, in->now_ns - since_ns);
}

static struct advice advice_for_maintenance(const struct health_input *in, const char *host)
{
    /* A pod takes and ends its turn by itself, so only the pod can need a person. */
    if (in->in_pods && in->restarting && strcmp(in->restarting, host) == 0)
        return advice_format("Its pod is restarting. %s",
                             health_advice_for_daemons(in, host, "").s);

    return advice_format("The host is under maintenance, so its replicas are not replaced. "
                         "Afterward, " DO_END_MAINTENANCE ".",
                         host);
}

struct advice health_advice_for_daemons(const struct health_input *in, const char *host,
                                        const char *native)
{
    if (!in->in_pods)
        return advice_format("%s", native);
    return advice_format("Check the node %s, and read the logs of qbd's pods there. `kubectl get "
                         "pods -A -o wide -l app.kubernetes.io/name=qbd-csi` lists them.",
                         host);
}

/* ---- paths ---- */

struct advice health_path_name(const char *host, const char *other_host)
{
    bool in_order = strcmp(host, other_host) < 0;
    return advice_format("%s and %s", in_order ? host : other_host, in_order ? other_host : host);
}

bool health_check_paths(const struct health_input *in, const struct inventory_node *n,
                        const char *from_host, struct problems *p)
{
    uint64_t before = p->n_added;
    for (uint32_t i = 0; i < in->inventory->managers.n; i++) {
        const struct inventory_node *manager = in->inventory->managers.at[i];
        const char *a = manager->node.host, *b = n->node.host;
        if ((from_host && strcmp(a, from_host) != 0) ||
            !reach_is_broken(in->inventory, manager, n, in->now_ns))
            continue;
        if (health_blame_certificate(in, a, b, p))
            continue;

        problems_add(p, HEALTH_WARNING, "path_broken", health_path_name(a, b).s,
                     advice_format("Repair the network or the firewall between them. `qbd doctor` "
                                   "on %s tests each path.",
                                   a)
                         .s,
                     "the path between these hosts is broken: %s cannot reach %s at %s, although "
                     "other daemons can",
                     manager->node.name, n->node.name, n->node.address);
    }
    return p->n_added > before;
}

/* ---- hosts ---- */

bool health_host_is_down(const struct health_input *in, const char *host)
{
    const struct inventory *inv = in->inventory;
    const struct inventory_nodes *roles[] = {&inv->frontends, &inv->managers, &inv->disks};
    bool has_disk = false, has_other = false;

    for (size_t r = 0; r < ARRAY_LEN(roles); r++) {
        for (uint32_t i = 0; i < roles[r]->n; i++) {
            const struct inventory_node *n = roles[r]->at[i];
            if (strcmp(n->node.host, host) != 0)
                continue;

            if (n->up || n->error == -EBUSY || reach_is_cut_off(inv, n, in->now_ns))
                return false;
            has_disk |= n->node.role == ROLE_REPLICA;
            has_other |= n->node.role != ROLE_REPLICA && !inventory_is_removed(n);
        }
    }

    /* The silence of a single daemon says nothing about its host, and neither does that of the
     * daemons of `qbd local`. */
    return has_disk && has_other;
}

/* Returns the advice for a host that is down. It sums up the outlooks of the host's disks. */
static struct advice advice_for_host(const struct health_input *in, const char *host)
{
    const struct inventory_node *disk = NULL;
    struct plan_outlook sum = {0};
    struct advice rebuild = {""};
    for (uint32_t i = 0; i < in->inventory->disks.n; i++) {
        const struct inventory_node *n = in->inventory->disks.at[i];
        if (inventory_is_removed(n) || strcmp(n->node.host, host) != 0)
            continue;

        struct plan_outlook o = outlook_of(in, n);
        sum.n_placeable += o.n_placeable;
        sum.n_unplaced += o.n_unplaced;
        sum.n_without_majority += o.n_without_majority;
        sum.obstacle = o.obstacle.fit > sum.obstacle.fit ? o.obstacle : sum.obstacle;

        if (!disk_marks(in, n).lost)
            rebuild = advice_format(DO_REBUILD_DISK "%s and ", n->node.name,
                                    rebuild.s[0] ? ", do the same for its other disks," : "");
        disk = n;
    }

    if (disk && disk_marks(in, disk).maintenance)
        return advice_for_maintenance(in, host);
    return advice_format(
        "%s%s If the host is lost, %s%s" DO_REMOVE_HOST ".",
        health_advice_for_daemons(in, host, "Check its power, its network and its daemons.").s,
        describe_healing(in, sum, host, disk ? time_to_healing_ns(in, disk) : 0).s,
        is_blocked(sum) ? "then " : "", rebuild.s, host);
}

/* ---- daemons ---- */

const char *health_drive_fault(const struct health_input *in, const struct inventory_node *disk)
{
    const char *unmounted = host_checks_unmounted_drive(in, disk);
    return unmounted ? unmounted : host_checks_failed_drive(in, disk);
}

const char *health_silence_cause(const struct health_input *in, const struct inventory_node *n)
{
    const char *drive = health_drive_fault(in, n);
    return drive ? drive : n->why.text;
}

struct advice health_advice_to_check(const struct node *daemon)
{
    const char *program = daemon->role == ROLE_FRONTEND  ? "qbd-nbdserver"
                          : daemon->role == ROLE_MANAGER ? "qbd-manager"
                                                         : "qbd-replica";
    return advice_format("Check %s on %s, and the network.", program, daemon->host);
}

static struct advice advice_for_disk(const struct health_input *in,
                                     const struct inventory_node *disk)
{
    const char *host = disk->node.host, *name = disk->node.name;
    if (disk_marks(in, disk).maintenance)
        return advice_for_maintenance(in, host);

    struct advice check =
        host_checks_unmounted_drive(in, disk)
            ? advice_format("Connect the drive, and run `qbd cluster start` on %s.", host)
        : host_checks_failed_drive(in, disk)
            ? advice_format("Read the kernel log on %s. If you can repair the drive or its file "
                            "system, run `qbd cluster start` there afterward.",
                            host)
            : health_advice_to_check(&disk->node);

    /* If healing is blocked, the sentence before names the remedy, and the rebuild must follow it.
     */
    struct plan_outlook o = outlook_of(in, disk);
    return advice_format("%s%s If the disk is lost, %s " DO_REBUILD_DISK ".",
                         health_advice_for_daemons(in, host, check.s).s,
                         describe_healing(in, o, host, time_to_healing_ns(in, disk)).s,
                         is_blocked(o) ? "then" : "replace it and", name);
}

struct advice health_advice_for_lost_disk(const struct health_input *in,
                                          const struct inventory_node *disk)
{
    struct plan_outlook o = outlook_of(in, disk);
    struct advice rebuild = advice_format(DO_FINISH_REBUILD, disk->node.name);

    if (is_blocked(o))
        return advice_format("%s Then %s.", describe_unplaced(in, o, disk->node.host).s, rebuild.s);
    return advice_format("%s.", rebuild.s);
}

/* Adds the problem of a host whose daemons run, but wait for the other hosts before they serve. */
static void add_closed_host(const struct inventory_node *n, struct problems *p)
{
    struct advice advice = advice_format("Start the hosts that do not answer, and switch removed "
                                         "hosts off. If most hosts stay down, " DO_START_MINORITY
                                         " on %s. If they were replaced, " DO_RECONNECT " there.",
                                         n->node.host);
    problems_add(p, HEALTH_WARNING, "host_closed", n->node.host, advice.s, "%s", n->why.text);
}

static struct advice advice_for_daemon(const struct health_input *in, const struct node *daemon)
{
    return health_advice_for_daemons(in, daemon->host, health_advice_to_check(daemon).s);
}

void health_check_silence(const struct health_input *in, const struct inventory_node *n,
                          struct problems *p)
{
    const char *name = n->node.name, *host = n->node.host;
    const char *why = health_silence_cause(in, n);
    struct unit_text silence = units_duration(in->now_ns - n->heard_ns);
    struct advice state = n->n_shards > 0 ? advice_format("has been unreachable for %s", silence.s)
                                          : advice_format("is unreachable");

    if (health_check_paths(in, n, NULL, p) || n->up)
        return;

    if (n->error == -EBUSY)
        add_closed_host(n, p);
    else if (health_host_is_down(in, host))
        problems_add(p, HEALTH_WARNING, "host_down", host, advice_for_host(in, host).s,
                     "this host %s: %s", state.s, why);
    else if (n->node.role == ROLE_FRONTEND)
        problems_add(p, HEALTH_WARNING, "frontend_silent", name, advice_for_daemon(in, &n->node).s,
                     "this front end %s: %s", state.s, why);
    else if (n->node.role == ROLE_MANAGER)
        problems_add(p, HEALTH_WARNING, "manager_down", name, advice_for_daemon(in, &n->node).s,
                     "this manager %s: %s", state.s, why);
    else if (disk_marks(in, n).gone)
        problems_add(p, HEALTH_WARNING, "disk_gone", name, advice_for_disk(in, n).s,
                     "this disk has been gone for %s, and is not removed yet: %s", silence.s, why);
    else
        problems_add(p, HEALTH_WARNING, "disk_down", name, advice_for_disk(in, n).s,
                     "this disk %s: %s", state.s, why);
}

/* An operator who declares a disk lost no longer waits for it, and needs the advice for a loss. */
static bool may_return(const struct health_input *in, const struct inventory_node *disk)
{
    return disk && !disk->up && !inventory_is_removed(disk) && !disk_marks(in, disk).lost;
}

void health_blame_silence(const struct health_input *in, const struct membership *m,
                          const char *code, const char *way_out, struct problems *p)
{
    const struct inventory *inv = in->inventory;
    const struct inventory_node *found = NULL;
    for (uint32_t i = 0; i < (m ? m->n_voters : inv->disks.n); i++) {
        const struct inventory_node *disk =
            m ? inventory_find_node(inv, &m->voter[i]) : inv->disks.at[i];

        /* The inventory keeps the rows of a silent disk, so a listed disk has no missing group. */
        if (!m && inventory_listed_ns(disk) != 0)
            continue;

        /* A disk whose host waits for the others explains the most. */
        if (may_return(in, disk) && (!found || (disk->error == -EBUSY && found->error != -EBUSY)))
            found = disk;
    }

    if (found)
        problems_blame_silence(p, code, "", &found->node, way_out);
}

void health_narrow_blame(const struct health_input *in, const struct membership *m,
                         const char *code, struct problems *p)
{
    const char *host = problems_blamed_host(p, code, "");
    const struct node *found = NULL;
    for (unsigned i = 0; i < m->n_voters; i++) {
        const struct inventory_node *disk = inventory_find_node(in->inventory, &m->voter[i]);
        if (may_return(in, disk) && strcmp(disk->node.host, host) == 0)
            found = &disk->node;
    }

    problems_narrow_blame(p, code, "", found);
}

bool health_host_explains_pause(const struct health_input *in)
{
    const char *host = NULL;
    for (uint32_t i = 0; i < in->inventory->disks.n; i++) {
        const struct inventory_node *n = in->inventory->disks.at[i];
        if (n->up || inventory_is_removed(n))
            continue;
        if (host && strcmp(host, n->node.host) != 0)
            return false;
        host = n->node.host;
    }
    return host && health_host_is_down(in, host);
}

/* Returns true if `p` has a problem of the disk or its host whose advice names this obstacle. */
static bool names_obstacle(const struct health_input *in, const struct inventory_node *disk,
                           enum fit fit, bool heals_early, const struct problems *p)
{
    const char *name = disk->node.name;
    struct plan_outlook o = outlook_of(in, disk);
    struct health_disk marks = disk_marks(in, disk);
    bool is_due = (heals_early || marks.gone) && !marks.maintenance;

    if (o.n_unplaced == 0)
        return false;

    if (is_due && health_host_is_down(in, disk->node.host))
        return true;

    /* The outlook has the obstacle of only one of the disk's replicas. */
    if (health_obstacle_text(fit).cause != health_obstacle_text(o.obstacle.fit).cause)
        return false;

    if (problems_have(p, "disk_lost", name))
        return true;
    if (disk_failure(disk) && problems_have(p, "replica_failed", name))
        return true;
    return is_due && (problems_have(p, "disk_gone", name) || problems_have(p, "disk_down", name));
}

static bool has_voter_on(const struct inventory *inv, const struct membership *m, const char *host)
{
    for (unsigned i = 0; i < m->n_voters; i++) {
        const struct inventory_node *disk = inventory_find_node(inv, &m->voter[i]);
        if (disk && strcmp(disk->node.host, host) == 0)
            return true;
    }
    return false;
}

const struct inventory_node *health_vacated_disk(const struct health_input *in,
                                                 const struct membership *m)
{
    if (!label_is_coded(&m->label) || m->n_voters >= ERASURE_MEMBERS)
        return NULL;

    /* The membership no longer names the disk, but it was on a host without another voter. */
    for (uint32_t i = 0; i < in->inventory->disks.n; i++) {
        const struct inventory_node *disk = in->inventory->disks.at[i];
        enum disk_state state = health_judge(in, disk).state;
        bool is_lost = state == DISK_LOST || state == DISK_FAILED || state == DISK_GONE;
        if (is_lost && !has_voter_on(in->inventory, m, disk->node.host))
            return disk;
    }
    return NULL;
}

bool health_explains_obstacle(const struct health_input *in, const struct inventory_group *g,
                              enum fit fit, const struct problems *p)
{
    /* If the witness has no space left, the planner does not wait until the disk is gone (T7). That
     * may be so in any group with a witness. */
    bool heals_early = membership_count_witnesses(&g->membership) > 0;
    for (unsigned i = 0; i < g->membership.n_voters; i++) {
        const struct inventory_node *n =
            inventory_find_node(in->inventory, &g->membership.voter[i]);
        if (n && names_obstacle(in, n, fit, heals_early, p))
            return true;
    }

    const struct inventory_node *vacated = health_vacated_disk(in, &g->membership);
    return vacated && names_obstacle(in, vacated, fit, heals_early, p);
}
