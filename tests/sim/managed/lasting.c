/* SPDX-License-Identifier: Apache-2.0 */
/* Faults that never end. The cluster must replace each affected voter for which a simple search
 * finds another disk. That search reads the simulated daemons, and uses no code of the manager. */
#include <inttypes.h>

#include "base/util/uuid.h"
#include "tests/sim/checks/image.h"
#include "tests/sim/managed/managed.h"

#define FOREVER_NS (NS_PER_S * 86400)
#define HEALING_NS (900 * NS_PER_S)
#define ROUNDS 2u
/* The limit in docs/reference/space.md for a group with redundancy. */
#define HEALING_PERCENT 90u
#define SLACK_BYTES SIM_MIB /* For maps, and for the space that is set aside for writes. */
/* A full store needs this much before it takes writes again. */
#define WRITE_ROOM_BYTES (2ull * CHARGE_MAX_BLOCKS * BLOCK_SIZE)
#define RESTLESS_SLOTS 200u /* Filling a volume takes half as many entries. */

static const struct {
    const char *text;
    const char *state; /* The disk must get this state, unless it is NULL. */
    unsigned percent;
    const char *code; /* The status must have this problem, unless it is NULL. */
} kinds[] = {
    [LASTING_HANG] = {"hangs", "hung", 16, "disk_hung"},
    [LASTING_WRITE_HANG] = {"hangs on writes", "hung", 16, "disk_hung"},
    [LASTING_CRAWL] = {"crawls", "slow", 20, "disk_slow"},
    [LASTING_CRASHES] = {"crashes repeatedly", "unreliable", 7, "disk_unreliable"},
    [LASTING_FLAPS] = {"loses its network repeatedly", "unreliable", 4, "disk_unreliable"},
    [LASTING_AWAY] = {"is away", "gone", 15},
    [LASTING_CUT] = {"is on a host that is cut from another one", NULL, 22},
    [LASTING_FULL] = {"gets no more space", NULL, 0},
};

static bool is_disk(const struct daemon *d)
{
    return d->machine && daemon_is_in_cluster(d);
}

/* Returns true if the group's data survives the loss of only one voter. */
static bool has_single_redundancy(const struct membership *m)
{
    return membership_count_copies(m) == 2 || label_is_coded(&m->label);
}

/* ---- damage beside a lasting fault ---- */

struct damage_search {
    const struct sim_shard *shard;
    const struct root *header;
    uint64_t key;
    bool is_in_group, is_found;
};

static void note_unreadable(void *user, const struct image_item *item)
{
    struct damage_search *w = user;
    if (item->level == IMAGE_HEADS) {
        const struct group_page *g = image_meta_page(w->shard, w->header, item->row->group_page);
        w->is_in_group = !g || g->group == w->key;
    }
    w->is_found |= w->is_in_group && pointer_has_page(item->pointer) &&
                   !image_is_readable(w->shard, item->pointer);
}

static bool has_unreadable_block(const struct machine *n, const struct group *g)
{
    struct damage_search w = {machine_shard_of(n, g->id), .key = peek_key(n, g->id)};
    w.header = image_header(sim_dir_find(w.shard->dir, "meta"));
    if (w.header)
        image_walk(w.shard, w.header, note_unreadable, &w);
    return w.is_found;
}

/* Finds the volumes of which `d` has the only intact copy of some block. */
static void note_last_copies(const struct daemon *d)
{
    struct managed *s = d->sim;
    const struct machine *damaged = faults_damaged_node(s->trial.faults);
    for (const struct group *g = s->groups; g && damaged && damaged->ready; g = g->next) {
        const struct membership *m = &g->membership;
        unsigned n_affected = 0;
        for (const struct uuid *id = m->voter; id < m->voter + m->n_voters; id++)
            n_affected += !member_is_witness(id) && (uuid_same_disk(id, &d->node.identity) ||
                                                     uuid_same_disk(id, &damaged->identity));
        if (n_affected == 2 && has_single_redundancy(m) && has_unreadable_block(damaged, g))
            checker_volume_of(s, g->lead)->lacks_intact_copy = true;
    }
}

static bool is_needed_for_repair(struct managed *s)
{
    for (const struct user_volume *v = s->volume; v < s->volume + s->n_volumes; v++)
        if (v->lacks_intact_copy)
            return operator_sees_problem(s, "code", "blocks_missing") ||
                   operator_sees_problem(s, "code", "former_replica_kept");
    return false;
}

/* ---- the faults ---- */

static void delay_dir(struct sim_dir *dir, uint64_t read_ns, uint64_t write_ns)
{
    for (struct sim_disk *d = NULL; (d = sim_dir_next(dir, d));) {
        struct sim_disk_timing *t = sim_disk_timing(d);
        t->write_ns = t->flush_ns = (struct sim_range){write_ns, write_ns + write_ns / 2};
        t->read_ns = (struct sim_range){read_ns, read_ns + read_ns / 2};
    }
}

static void set_links(struct daemon *d, bool up)
{
    for_each_daemon(other, d->sim) {
        if (other->index != d->index && !other->destroyed)
            (up ? sim_heal : sim_cut)(d->sim->world, d->host, other->host);
    }
}

static void reconnect(void *user)
{
    set_links(user, true);
}

static void fail_again(void *user)
{
    struct daemon *d = user;
    struct managed *s = d->sim;
    uint64_t now = sim_now(s->world);
    /* Earlier damage to the WAL may keep the daemon from ever starting again. */
    if (EXEMPT(damaged_disk, d->lasting == LASTING_CRASHES && d->machine->refused))
        d->lasting = LASTING_AWAY;
    if (d->lasting == LASTING_CRASHES) {
        daemon_crash(d, SIM_KILL, fault_draw_log(&s->rng, NS_PER_MS, 8 * NS_PER_S));
    } else if (d->lasting == LASTING_FLAPS) {
        set_links(d, false);
        sim_at(s->world, now + pick(s, 12, 16) * NS_PER_S, reconnect, d);
    } else {
        return;
    }
    sim_at(s->world, now + pick(s, 30, 35) * NS_PER_S, fail_again, d);
}

static void afflict(struct daemon *d, enum lasting kind)
{
    struct managed *s = d->sim;
    uint64_t ns = kind == LASTING_CRAWL ? pick(s, 250, 2000) * NS_PER_MS : FOREVER_NS;
    d->lasting = kind;
    if (kind != LASTING_FULL)
        note_last_copies(d);
    fault_count(s->trial.faults, FAULT_LASTING);
    managed_tell(s, "from now on, %s %s", d->host, kinds[kind].text);
    for (unsigned i = 0; i < cluster_n_shards(s->cluster); i++) {
        struct sim_dir *dir = d->machine->shard_at[i].dir;
        if (kind <= LASTING_CRAWL)
            delay_dir(dir, kind == LASTING_WRITE_HANG ? NS_PER_MS : ns, ns);
        else if (kind == LASTING_FULL)
            sim_dir_set_capacity(dir, sim_dir_used(dir));
    }
    if (kind == LASTING_AWAY)
        daemon_crash(d, SIM_POWER, FOREVER_NS);
    fail_again(d);
}

static void cut_hosts(struct managed *s, unsigned a, unsigned b)
{
    for_each_daemon(x, s)
        for_each_daemon(y, s)
            if (x->host_number == a && y->host_number == b && !x->destroyed && !y->destroyed)
                sim_cut(s->world, x->host, y->host);
    for_each_daemon(d, s)
        if (is_disk(d) && !d->lasting && (d->host_number == a || d->host_number == b))
            afflict(d, LASTING_CUT);
}

static struct daemon *draw_sound_disk(struct managed *s)
{
    struct daemon *d;
    do
        d = daemon_draw(s, ROLE_REPLICA);
    while (d->lasting || !daemon_is_in_cluster(d));
    return d;
}

/* ---- the search ---- */

static struct store *store_of(const struct daemon *d, const struct group *g)
{
    return d && d->machine->ready ? peek_store(machine_shard_of(d->machine, g->id)) : NULL;
}

static bool voter_works(struct managed *s, const struct group *g, unsigned voter)
{
    const struct uuid *id = &g->membership.voter[voter];
    const struct daemon *d = daemon_of_member(s, id);
    if (!store_of(d, g) || kinds[d->lasting].state)
        return false;
    const struct acceptor *a = peek_acceptor(d->machine, g->id);
    /* The catalog's room is reserved. */
    return a && uuid_equal(&a->identity, id) && !a->needs_resync &&
           a->committed.slot >= g->membership.slot &&
           paxos_log_last(&a->log).slot >= g->demanded_slot &&
           (g == checker_catalog(s) || !store_is_full(store_of(d, g)));
}

static uint64_t bytes_on(const struct daemon *d, const struct group *g)
{
    return store_used_bytes(store_of(d, g), peek_key(d->machine, g->id)) +
           store_snapshot_bytes(store_of(d, g), peek_key(d->machine, g->id));
}

static uint64_t bytes_of(struct managed *s, const struct group *g)
{
    uint64_t most = 0;
    for_each_daemon(d, s)
        if (is_disk(d) && store_of(d, g) && peek_member(d->machine, g->id))
            most = max_u64(most, bytes_on(d, g));
    return most;
}

struct room {
    uint64_t used_bytes, capacity_bytes;
};

static struct room room_in(const struct store *store)
{
    struct store_stats st;
    store_get_stats(store, &st);
    return (struct room){st.provisioned_bytes - st.free_bytes + st.reserved_bytes,
                         st.capacity_bytes - st.held_back_bytes};
}

static bool is_deleted(const struct group *g)
{
    return g->lead->membership.label.flags & LABEL_HIDDEN;
}

/* A voter that is merely full or cut off still has its data. */
static bool lacks_redundancy(struct managed *s, const struct group *g, unsigned voter)
{
    const struct daemon *own = daemon_of_member(s, &g->membership.voter[voter]);
    return g->membership.n_voters == 3 && (!own || kinds[own->lasting].state);
}

/* Returns the trash that is left when the disk has caught up with all groups except `healing`, and
 * has room for writes. */
static uint64_t spare_trash_bytes(const struct daemon *d, const struct group *healing)
{
    uint64_t lacking = store_is_full(store_of(d, healing)) ? WRITE_ROOM_BYTES : 0;
    for (const struct group *g = d->sim->groups; g; g = g->next)
        for (unsigned i = 0; g != healing && !is_deleted(g) && i < g->membership.n_voters; i++)
            if (daemon_of_member(d->sim, &g->membership.voter[i]) == d &&
                !member_is_witness(&g->membership.voter[i]) && peek_member(d->machine, g->id))
                lacking += bytes_of(d->sim, g) - bytes_on(d, g);
    return minus_u64(trash_bytes_on(d), lacking);
}

/* The checker's own sum. A learner's data is part of what has to fit. */
static bool data_fits(const struct daemon *d, const struct group *g, unsigned voter)
{
    const struct store *store = store_of(d, g);
    struct room r = room_in(store);
    bool is_witness = member_is_witness(&g->membership.voter[voter]);
    uint64_t freed = is_deleted(g) ? 0 : spare_trash_bytes(d, g);
    if (peek_member(d->machine, g->id))
        freed += store_used_bytes(store, peek_key(d->machine, g->id));
    if (store_is_full(store) && freed == 0)
        return false;
    unsigned percent = lacks_redundancy(d->sim, g, voter) ? 100 : HEALING_PERCENT;
    return r.used_bytes + (is_witness ? 0 : bytes_of(d->sim, g)) + SLACK_BYTES <
           r.capacity_bytes / 100 * percent + freed;
}

/* EXEMPT(no_place) */
static bool can_take(struct daemon *d, const struct group *g, unsigned voter)
{
    const struct user_volume *volume = checker_volume_of(d->sim, g->lead);
    bool needs_data_disk =
        !member_is_witness(&g->membership.voter[voter]) && g != checker_catalog(d->sim);
    if (d->lasting || !store_of(d, g) || (needs_data_disk && witness_only(d)))
        return false;
    for (unsigned i = 0; i < g->membership.n_voters; i++) {
        const struct daemon *other = daemon_of_member(d->sim, &g->membership.voter[i]);
        if (i == voter || !other)
            continue;
        /* V6: a learner gives no damaged block up before the witness has answered. */
        bool is_only_source =
            needs_data_disk && has_single_redundancy(&g->membership) &&
            (!member_is_witness(&g->membership.voter[i]) || (volume && volume->lacks_intact_copy));
        if (other->host_number == d->host_number || (is_only_source && other == d->cut_from))
            return false;
    }
    return data_fits(d, g, voter);
}

static bool has_voter_that_lacks_blocks(struct managed *s, const struct group *g)
{
    const struct membership *m = &g->membership;
    for (const struct uuid *id = m->voter; id < m->voter + m->n_voters; id++) {
        const struct daemon *d = daemon_of_member(s, id);
        if (d && store_of(d, g) && store_lacks_blocks(store_of(d, g), member_key(g->id, id)))
            return true;
    }
    return false;
}

/* Healing also replaces a disk whose outage ends later. */
bool lasting_awaits_former_member(struct managed *s, const struct user_volume *v)
{
    for (const struct group *g = s->groups; g; g = g->next)
        if (g->lead == v->group && has_single_redundancy(&g->membership) &&
            checker_keeps_former_member(g) && has_voter_that_lacks_blocks(s, g))
            return faults_damaged_node(s->trial.faults) != NULL;
    return false;
}

bool lasting_needs_purge(const struct daemon *d)
{
    struct managed *s = d->sim;
    for (const struct group *g = s->groups; g; g = g->next) {
        if (!store_of(d, g) || is_deleted(g) || peek_member(d->machine, g->id))
            continue;
        struct room r = room_in(store_of(d, g));
        uint64_t needed = r.used_bytes + bytes_of(s, g);
        if ((needed + SLACK_BYTES < r.capacity_bytes && !store_is_full(store_of(d, g))) ||
            needed > r.capacity_bytes + trash_bytes_on(d))
            continue;
        for (unsigned i = 0; i < g->membership.n_voters; i++)
            if (!voter_works(s, g, i))
                return true;
    }
    return false;
}

/* Counts the voters that do not work. Sets *ret_placeable to a group that could replace one. */
static unsigned count_bad_voters(struct managed *s, const struct group **ret_placeable)
{
    unsigned n = 0;
    *ret_placeable = NULL;
    for (const struct group *g = s->groups; g; g = g->next) {
        for (unsigned i = 0; checker_must_survive(s, g) && i < g->membership.n_voters; i++) {
            if (voter_works(s, g, i))
                continue;
            n++;
            for_each_daemon(d, s)
                if (is_disk(d) && can_take(d, g, i))
                    *ret_placeable = g;
        }
    }
    return n;
}

/* ---- the demands ---- */

static bool has_state(struct daemon *d, const char *state)
{
    json_t *disks = operator_ask(d->sim, NULL, "GET /v1/disks"), *disk;
    char id[37];
    size_t i;
    json_array_foreach(disks, i, disk)
        if (strcmp(json_text_or(disk, "id", ""), uuid_format(&d->node.identity, id)) == 0)
            return strcmp(json_text_or(disk, "state", ""), state) == 0;
    return false;
}

/* Each demand returns NULL, or says what is still wrong. */
static void await(struct daemon *d, const char *(*demand)(struct daemon *d))
{
    struct managed *s = d->sim;
    uint64_t began = sim_now(s->world);
    for (const char *wrong; !s->cluster->broken && (wrong = demand(d));) {
        uint64_t waited_ns = sim_now(s->world) - began;
        managed_tell(s, "the cluster is checked: %s", wrong);
        if (waited_ns > HEALING_NS)
            managed_fail(s, "lasting fault: %s %s, and %s", d->host,
                         d->lasting ? kinds[d->lasting].text : "is repaired", wrong);
        managed_wait(s, NULL, NS_PER_S + min_u64(waited_ns / 4, 10 * NS_PER_S));
    }
}

/* A restored disk may run beside its replacement. The one that is away then counts as lost. */
static bool has_namesake(const struct daemon *d)
{
    for_each_daemon(other, d->sim)
        if (other != d && strcmp(other->node.name, d->node.name) == 0)
            return true;
    return false;
}

/* The manager cannot know beforehand that a disk does not reach the only source of a resync. */
static bool obstacle_is_reported(struct managed *s)
{
    for_each_daemon(d, s)
        if (EXEMPT(no_place, d->cut_from && (s->has_witnesses || s->has_code) &&
                                 operator_sees_problem(s, "code", "resync_stalled")))
            return true;
    return operator_sees_problem(s, "code", "no_placement") ||
           operator_sees_problem(s, "advice", "cannot be replaced, because");
}

static const char *is_healed(struct daemon *d)
{
    const char *state = kinds[d->lasting].state;
    const struct group *placeable;
    if (state && !has_state(d, state) &&
        !EXEMPT(restored_disk, has_namesake(d) && has_state(d, "lost")))
        return "its state does not say so";
    if (kinds[d->lasting].code && !operator_sees_problem(d->sim, "code", kinds[d->lasting].code))
        return "the status has no problem for it";
    unsigned n_bad = count_bad_voters(d->sim, &placeable);
    if (placeable) {
        managed_tell(d->sim, "%s could heal", placeable->membership.label.name);
        return "a volume stays degraded although a disk could take its replica";
    }
    if (state && n_bad > 0 && !obstacle_is_reported(d->sim))
        return "the status does not say why a volume stays degraded";
    return NULL;
}

static const char *is_removed(struct daemon *d)
{
    struct managed *s = d->sim;
    const char *verb = s->options->seed & 16 ? "lost" : "drain";
    char id[37];
    uuid_format(&d->node.identity, id);
    if (EXEMPT(intact_copy_away, is_needed_for_repair(s)))
        return NULL;
    if (!json_is_true(
            json_object_get(operator_ask(s, NULL, "POST /v1/disks/%s/%s", id, verb), "done")))
        return "the command that empties it does not end";
    if (!operator_remove_disk(s, id))
        return "it cannot be removed";
    return operator_sees_problem(s, "subject", d->node.name) ? "its problem outlasts its removal"
                                                             : NULL;
}

static const char *is_still_unreliable(struct daemon *d)
{
    return has_state(d, "unreliable") ? NULL : "a new leader has forgotten its past";
}

static const char *is_trusted_again(struct daemon *d)
{
    char id[37];
    uuid_format(&d->node.identity, id);
    operator_ask(d->sim, NULL, "DELETE /v1/disks/%s/drain", has_namesake(d) ? id : d->node.name);

    bool has_problem = EXEMPT(intact_copy_away, is_needed_for_repair(d->sim))
                           ? has_state(d, "unreliable")
                           : operator_sees_problem(d->sim, "subject", d->node.name);
    return has_problem ? "its problem stays" : is_healed(d);
}

/* ---- the rounds ---- */

/* Volumes are created and leaders change while the fault is found and healed. */
static void work_meanwhile(struct managed *s)
{
    if (chance(s, 4))
        return;
    clients_resume(s);
    for (uint64_t n = pick(s, 1, 3); n > 0; n--) {
        managed_wait(s, NULL, pick(s, 0, 6000) * NS_PER_MS);
        if (chance(s, 4))
            daemon_crash(daemon_leader(s), SIM_KILL, pick(s, 1, 4000) * NS_PER_MS);
        else
            operator_create_now(s, 0);
    }
    clients_stop(s);
}

/* The search passes over a disk that has not started yet. */
static void add_disk_beside(const struct daemon *d)
{
    const struct daemon *added = daemon_add_disk(d->sim, d->host_number);
    if (added)
        managed_wait(d->sim, &added->machine->ready, HEALING_NS);
}

static void create_without(struct daemon *d)
{
    struct managed *s = d->sim;
    if (s->n_volumes == VOLUMES_MAX || s->cluster->broken)
        return;
    const struct user_volume *v = operator_create_now(s, 0);
    if (v->lacked_hosts)
        managed_fail(s, "lasting fault: %s %s, and no volume can be created", d->host,
                     kinds[d->lasting].text);
    else if (v->group && d->machine->ready && peek_member(d->machine, v->group->id))
        managed_fail(s, "lasting fault: %s %s, and gets a new volume", d->host,
                     kinds[d->lasting].text);
}

/* Returns true if no voter is left on a bad disk, so that all volumes survive a further fault.
 * EXEMPT(one_loss_at_a_time) */
static bool play_bad_disk(struct daemon *d, enum lasting kind)
{
    struct managed *s = d->sim;
    const struct group *placeable;
    afflict(d, kind);
    work_meanwhile(s);
    await(d, is_healed);
    create_without(d);
    if (strcmp(kinds[d->lasting].state, "unreliable") == 0 && chance(s, 2)) {
        d->lasting = LASTING_NONE;
        daemon_crash(daemon_leader(s), SIM_KILL, NS_PER_S);
        await(d, is_still_unreliable);
        await(d, is_trusted_again);
        return false;
    }
    if (count_bad_voters(s, &placeable) > 0 && chance(s, 2))
        add_disk_beside(d);
    await(d, is_healed);
    if (count_bad_voters(s, &placeable) > 0)
        return false;
    MARK("lasting: all replicas have left a bad disk");
    if (chance(s, 2))
        await(d, is_removed);
    /* The first loss is not over while half of a stripe's last pair is on the bad disk. */
    for (const struct user_volume *v = s->volume; v < s->volume + s->n_volumes; v++)
        if (v->lacks_intact_copy && label_is_coded(&v->group->membership.label))
            return false;
    return true;
}

/* A voter that its holder cannot reach looks sound, but it lacks the latest writes. */
static void demand_committed_slots(struct managed *s)
{
    for (struct group *g = s->groups; g; g = g->next) {
        for (unsigned i = 0; i < g->membership.n_voters; i++) {
            const struct daemon *d = daemon_of_member(s, &g->membership.voter[i]);
            const struct acceptor *a = store_of(d, g) ? peek_acceptor(d->machine, g->id) : NULL;
            g->demanded_slot = max_u64(g->demanded_slot, a ? a->commit : 0);
        }
    }
}

static bool has_manager_elsewhere(struct managed *s, unsigned host_a, unsigned host_b)
{
    for_each_daemon(d, s)
        if (d->node.role == ROLE_MANAGER && !d->destroyed && d->host_number != host_a &&
            d->host_number != host_b)
            return true;
    return false;
}

static void play_partition(struct daemon *d)
{
    struct managed *s = d->sim;
    unsigned other = daemon_leader(s)->host_number;
    while (other == d->host_number || chance(s, 3))
        other = draw_sound_disk(s)->host_number;
    cut_hosts(s, d->host_number, other);
    work_meanwhile(s);
    /* TCP keepalive would end the connections of a standby that is cut off. */
    for_each_daemon(a, s)
        for_each_daemon(b, s)
            if (a != b && a->node.role == ROLE_FRONTEND && b->node.role == ROLE_FRONTEND)
                sim_break(s->world, a->host, b->host);
    managed_wait(s, NULL, 15 * NS_PER_S);
    demand_committed_slots(s);
    await(d, is_healed);
    if (has_manager_elsewhere(s, d->host_number, other))
        return;
    /* The final reads use any front end, which has to reach a majority. */
    for (const struct group *g = s->groups; g; g = g->next)
        if (EXEMPT(degraded_creation, checker_must_survive(s, g) &&
                                          checker_count_existing(s, g) < g->membership.n_voters))
            faults_net_stop(s->trial.faults);
}

static const char *has_space_again(struct daemon *d)
{
    struct managed *s = d->sim;
    struct user_volume *v = &s->volume[s->n_volumes - 1];
    bool is_written = clients_fill(s, v, FILLED_BLOCKS);
    unsigned n_working = 0;
    MARK_IF(!is_written, "lasting: a volume has outgrown its disks");
    const struct membership *m = &v->group->membership;
    bool lacks_copy = false; /* T9, E7: no other voter stands in for a full one. */
    for (unsigned i = 0; i < m->n_voters; i++) {
        bool works = voter_works(s, v->group, i);
        n_working += works;
        lacks_copy |= !works && (membership_count_witnesses(m) || label_is_coded(&m->label)) &&
                      !member_is_witness(&m->voter[i]);
    }
    return !is_written && n_working >= 2 && !lacks_copy ? "writes fail although there is space"
                                                        : is_healed(d);
}

/* A volume outgrows some of its disks, and further disks are added. */
static void play_full_disks(struct managed *s)
{
    const struct user_volume *v = operator_create_now(s, FILLED_BLOCKS);
    struct daemon *full[3];
    unsigned n = (unsigned)pick(s, 1, ARRAY_LEN(full));
    if (!v || !v->group)
        return;
    for (unsigned i = 0; i < n; i++) {
        full[i] = daemon_of_member(s, &v->group->membership.voter[i]);
        afflict(full[i], LASTING_FULL);
    }
    for (unsigned i = 0; i < n; i++) {
        await(full[i], has_space_again);
        add_disk_beside(full[i]);
    }
    await(full[0], has_space_again);
    uint64_t slot = v->group->membership.slot;
    managed_wait(s, NULL, 10 * NS_PER_S);
    if (v->group->membership.slot > slot + RESTLESS_SLOTS)
        managed_fail(s, "lasting fault: a volume is moved to full disks again and again");
}

/* The trash holds too little to relieve a full disk, or enough. */
static void play_full_disks_with_trash(struct managed *s)
{
    struct user_volume *v = operator_create_now(s, FILLED_BLOCKS);
    if (!v || !v->group)
        return;
    clients_fill(s, v, chance(s, 2) ? 32 : FILLED_BLOCKS / 4);
    operator_ask(s, json_pack("{ss}", "keep-trash", "1d"), "PATCH /v1/settings");
    managed_wait(s, NULL, 6 * NS_PER_S); /* A checkpoint counts its blocks. */
    v->trashed = true;
    operator_ask(s, NULL, "DELETE /v1/volumes/%" PRIu64, v->group->id);
    play_full_disks(s);
    operator_ask(s, json_object(), "POST /v1/volumes/%" PRIu64 "/undelete", v->group->id);
}

/* ---- a disk is lost while all disks are nearly full ---- */

#define TIGHT_VOLUMES 12u
#define TIGHT_STEP_BLOCKS 512u

/* Returns the fill of the fullest disk that has a voter of the volume and works. */
static unsigned fill_percent_under(struct managed *s, const struct user_volume *v)
{
    const struct membership *m = &v->group->membership;
    uint64_t most = 0;
    for (const struct uuid *id = m->voter; id < m->voter + m->n_voters; id++) {
        const struct store *store = store_of(daemon_of_member(s, id), v->group);
        if (store)
            most = max_u64(most, 100 * room_in(store).used_bytes / room_in(store).capacity_bytes);
    }
    return (unsigned)most;
}

/* Writes from the start of each volume, until it has so many blocks or one of its disks has this
 * fill. The pause lets the volume close, because each open one takes space. */
static void write_until(struct managed *s, struct user_volume **volumes, unsigned percent)
{
    for (struct user_volume **v = volumes; *v && !s->cluster->broken; v++) {
        unsigned n_blocks = (*v)->n_filled ? (*v)->n_filled : FILLED_BLOCKS;
        (*v)->n_filled = 0;
        while ((*v)->n_filled < n_blocks && fill_percent_under(s, *v) < percent &&
               clients_fill(s, *v, (*v)->n_filled + TIGHT_STEP_BLOCKS))
            managed_wait(s, NULL, 6 * NS_PER_S);
        managed_wait(s, NULL, 15 * NS_PER_S);
        managed_tell(s, "%s has %u blocks, and its fullest disk is at %u %%",
                     (*v)->group->membership.label.name, (*v)->n_filled, fill_percent_under(s, *v));
    }
}

static void set_maintenance(struct daemon *d, bool on)
{
    operator_ask(d->sim, json_pack("{sb sb}", "maintenance", on, "force", true),
                 "PATCH /v1/hosts/%s", d->node.host);
}

/* The three other disks have room for the data of all four. */
static const char *is_rebuilt(struct daemon *d)
{
    json_t *progress = operator_ask(d->sim, NULL, "POST /v1/disks/%s/lost", d->node.name);
    if (!json_is_true(json_object_get(progress, "done")))
        return "its replicas are not rebuilt, although their data fits";
    for (const struct group *g = d->sim->groups; g; g = g->next)
        if (checker_must_survive(d->sim, g) && g->membership.n_voters < 3)
            managed_fail(d->sim, "a rebuild ends while a volume lacks a voter");
    return NULL;
}

/* Deletes three volumes of the fullest disk, and returns another disk. If that one is lost, a
 * volume that does not use the fullest disk can heal only with the space of the trash. */
static struct daemon *fill_trash(struct managed *s, struct user_volume **volumes)
{
    const struct group *any = volumes[0]->group;
    struct daemon *fullest = draw_sound_disk(s), *other;
    for_each_daemon(d, s)
        if (is_disk(d) && store_of(d, any) &&
            room_in(store_of(d, any)).used_bytes > room_in(store_of(fullest, any)).used_bytes)
            fullest = d;
    for (unsigned n = 0; *volumes && n < 3; volumes++) {
        if (!peek_member(fullest->machine, (*volumes)->group->id))
            continue;
        (*volumes)->trashed = true;
        operator_ask(s, NULL, "DELETE /v1/volumes/%" PRIu64, (*volumes)->group->id);
        n++;
    }
    while ((other = draw_sound_disk(s)) == fullest)
        ;
    return other;
}

static void play_tight_disks(struct managed *s)
{
    struct user_volume *volumes[TIGHT_VOLUMES + 1] = {0};
    bool overwrites = s->tight == TIGHT_TEMPORARY_FRAGMENTS;
    operator_ask(s, json_pack("{ss ss}", "keep-trash", "1d", "rebalance", "off"),
                 "PATCH /v1/settings");
    /* Each open volume takes space. A full disk would purge the trash before healing asks for it.
     */
    bool has_trash = s->tight == TIGHT_TRASH;
    for (unsigned i = 0; i < (overwrites ? 8 : has_trash ? 5 : TIGHT_VOLUMES); i++)
        if (!(volumes[i] = operator_create_now(s, FILLED_BLOCKS)) || !volumes[i]->group)
            managed_fail(s, "a volume cannot be created on empty disks");
    if (s->cluster->broken)
        return;
    write_until(s, volumes, overwrites ? 100 : 90);

    struct daemon *d = has_trash ? fill_trash(s, volumes) : draw_sound_disk(s);
    set_maintenance(d, overwrites);
    afflict(d, LASTING_AWAY);
    if (overwrites) {
        /* In every second run, no replica may fit before temporary fragments are released. */
        bool fills_up = s->options->seed / 72 % 2;
        write_until(s, volumes, fills_up ? 100 : 84);
        set_maintenance(d, false);
        if (fills_up) {
            await(d, is_rebuilt);
            return;
        }
    } else if (s->tight == TIGHT_EQUAL_DISK) {
        add_disk_beside(d);
    }
    await(d, is_healed);
    for (struct user_volume **v = volumes; *v; v++)
        if ((*v)->trashed)
            operator_ask(s, json_object(), "POST /v1/volumes/%" PRIu64 "/undelete",
                         (*v)->group->id);
}

void lasting_play(struct managed *s)
{
    if (s->tight) {
        play_tight_disks(s);
        return;
    }
    if (s->fills_disks) {
        (chance(s, 4) ? play_full_disks : play_full_disks_with_trash)(s);
        return;
    }
    struct machine *damaged = (s->has_witnesses || s->has_code) && chance(s, 2)
                                  ? faults_victim(s->trial.faults, &s->rng)
                                  : NULL;
    if (damaged)
        faults_rot_data(s->trial.faults, damaged, &s->rng, 16);
    for (unsigned round = 0; round < ROUNDS && !s->cluster->broken; round++) {
        struct daemon *d = draw_sound_disk(s);
        enum lasting kind = LASTING_HANG;
        for (uint64_t x = pick(s, 0, 99); x >= kinds[kind].percent; kind++)
            x -= kinds[kind].percent;
        if (kind == LASTING_CUT) {
            play_partition(d);
            return;
        }
        /* A new replica may then reach only one of its sources. */
        struct daemon *a = draw_sound_disk(s), *b = draw_sound_disk(s);
        if (round == 0 && a != b && chance(s, 4)) {
            managed_tell(s, "from now on, %s is cut from %s", a->host, b->host);
            sim_cut(s->world, a->host, b->host);
            a->cut_from = b;
            b->cut_from = a;
            round++;
        }
        if (!play_bad_disk(d, kind) || chance(s, 2))
            return;
    }
}
