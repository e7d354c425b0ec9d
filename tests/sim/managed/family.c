/* SPDX-License-Identifier: Apache-2.0 */
/* A user who works with a family of volumes: snapshots, clones of them, deferred deletions, flatten
 * and rollback. The ordinary clients leave these volumes alone.
 *
 * Each write has a value of its own. The model keeps the set of values that each block of a volume
 * or a snapshot may have. A request with an unknown outcome adds to the sets, and an answered one
 * replaces them. The user waits for each answer, while the faults go on. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/proto/nbd.h"
#include "base/util/must.h"
#include "manager/routes/router.h"
#include "tests/sim/managed/managed.h"
#include "tests/sim/workload/nbd_client.h"

#define BLOCKS 6u
#define VALUES_MAX 64u /* Value 0 is a block of zeroes. */
#define SHOTS_MAX 32u
#define FAMILY_LIVE_MAX 4u
#define ANSWER_NS (9 * NS_PER_S)
#define IO_NS (4 * NS_PER_S)

struct image {
    uint64_t may[BLOCKS]; /* A bit for each value. */
};

struct relative {
    struct image now;
    struct image late; /* What requests with an unknown outcome may still write. */
};

struct shot {
    struct user_volume *volume;
    struct image image;
    bool taken;     /* Otherwise it may be taken at any later time, or never. */
    bool discarded; /* Its deletion was requested and not refused. */
};

struct family {
    struct managed *sim;
    struct relative relative[VOLUMES_MAX];
    struct shot shot[SHOTS_MAX];
    unsigned n_shots, n_values;

    struct nbd_client nbd;
    struct nbd_io io;
    char address[ADDRESS_MAX_BYTES], export_name[160];
    bool ended, replied;
    uint8_t data[BLOCKS][BLOCK_SIZE];
};

/* clients_verify() reads the first WRITES_MAX blocks. In a wide volume, two groups share the image.
 */
static unsigned first_block(const struct family *f)
{
    return f->sim->is_wide ? CHUNK_BLOCKS - BLOCKS / 2 : WRITES_MAX;
}

static struct relative *relative_of(struct family *f, const struct user_volume *v)
{
    return &f->relative[v - f->sim->volume];
}

static void image_add(struct image *to, const struct image *from)
{
    for (unsigned i = 0; i < BLOCKS; i++)
        to->may[i] |= from->may[i];
}

static void volume_changed(struct family *f, const struct user_volume *v)
{
    struct relative *r = relative_of(f, v);
    image_add(&r->now, &r->late);
    for (struct shot *shot = f->shot; shot < f->shot + f->n_shots; shot++)
        if (shot->volume == v && !shot->taken)
            image_add(&shot->image, &r->now);
}

/* ---- I/O: each request has a connection of its own ---- */

static void on_replied(struct nbd_client *nbd, struct nbd_io *io)
{
    struct family *f = nbd->user;
    f->replied = f->ended = true;
}

static void on_down(struct nbd_client *nbd, int err, uint32_t unanswered)
{
    ((struct family *)nbd->user)->ended = true;
}

static void on_wrong(struct nbd_client *nbd, const char *what)
{
    struct family *f = nbd->user;
    managed_fail(f->sim, "export %s: %s", f->export_name, what);
}

/* Returns true if f->io has succeeded. */
static bool transfer(struct family *f, const struct user_volume *v, const struct shot *shot,
                     uint64_t limit_ns)
{
    struct managed *s = f->sim;
    char suffix[16] = "";
    if (shot)
        snprintf(suffix, sizeof suffix, "@s%u", (unsigned)(shot - f->shot));
    snprintf(f->export_name, sizeof f->export_name, "%s%s+id=%" PRIu64,
             v->group->membership.label.name, suffix, v->group->id);
    TEXT_SET(f->address, daemon_draw(s, ROLE_FRONTEND)->node.client_address);
    f->ended = f->replied = false;
    if (f->nbd.state != NBD_CLIENT_DOWN)
        return false;
    nbd_client_connect(&f->nbd, &(struct nbd_client_options){.address = f->address,
                                                             .export_name = f->export_name,
                                                             .read_only = shot,
                                                             .first_request = &f->io});
    managed_wait(s, &f->ended, limit_ns);
    nbd_client_abort(&f->nbd);
    managed_wait(s, NULL, 2 * NS_PER_MS);
    managed_tell(s, "request %u to %s: %s", f->io.type, f->export_name,
                 f->replied ? strerror((int)f->io.error) : "no reply");
    bool is_full = f->io.error == NBD_ENOSPC && f->io.type != NBD_CMD_READ &&
                   EXEMPT(full_disk, s->trial.may_be_full);
    /* EXEMPT(user_deletion) */
    if (f->replied && f->io.error && !is_full && f->io.error != NBD_ESHUTDOWN &&
        v->n_deletes == 0 && !(shot && shot->discarded))
        managed_fail(s, "export %s: %s", f->export_name, strerror((int)f->io.error));
    return f->replied && !f->io.error;
}

static void write_blocks(struct family *f, const struct user_volume *v)
{
    struct relative *r = relative_of(f, v);
    unsigned first = (unsigned)pick(f->sim, 0, BLOCKS - 1);
    unsigned n = (unsigned)pick(f->sim, 1, BLOCKS - first);
    unsigned value = f->n_values + 1 == VALUES_MAX || chance(f->sim, 6) ? 0 : ++f->n_values;
    memset(f->data, (int)value, sizeof f->data);
    /* A trim ignores partial stripes. */
    uint16_t erase =
        label_is_coded(&v->group->membership.label) ? NBD_CMD_WRITE_ZEROES : NBD_CMD_TRIM;
    f->io = (struct nbd_io){.type = value ? NBD_CMD_WRITE : erase,
                            .offset = (uint64_t)(first_block(f) + first) * BLOCK_SIZE,
                            .length = n * BLOCK_SIZE,
                            .data = f->data[0]};
    uint64_t n_sent = f->nbd.serial;
    bool written = transfer(f, v, NULL, IO_NS);
    f->sim->result->writes += written;
    for (unsigned i = first; f->nbd.serial > n_sent && i < first + n; i++)
        if (written)
            r->now.may[i] = UINT64_C(1) << value;
        else
            r->late.may[i] |= UINT64_C(1) << value;
    volume_changed(f, v);
}

/* A snapshot must show the same values from then on. */
static bool read_blocks(struct family *f, const struct user_volume *v, struct shot *shot,
                        uint64_t limit_ns)
{
    struct image *image = shot ? &shot->image : &relative_of(f, v)->now;
    f->io = (struct nbd_io){.type = NBD_CMD_READ,
                            .offset = (uint64_t)first_block(f) * BLOCK_SIZE,
                            .length = sizeof f->data,
                            .data = f->data[0]};
    if (!transfer(f, v, shot, limit_ns))
        return false;
    f->sim->result->reads++;
    for (unsigned i = 0; i < BLOCKS; i++) {
        unsigned value = f->data[i][0];
        if (value >= VALUES_MAX || !(image->may[i] >> value & 1) ||
            memcmp(f->data[i], f->data[i] + 1, BLOCK_SIZE - 1) != 0)
            managed_fail(f->sim, "export %s, block %u: value %u is not in the set %#" PRIx64,
                         f->export_name, first_block(f) + i, value, image->may[i]);
        else if (shot)
            image->may[i] = UINT64_C(1) << value;
    }
    if (shot)
        shot->taken = true;
    return true;
}

/* ---- requests to the manager ---- */

enum outcome { DONE, REFUSED, UNKNOWN };

static enum outcome await(struct managed *s, const struct operator_call *call)
{
    managed_wait(s, call->done, ANSWER_NS);
    unsigned status = *call->done ? call->response->status : 504;
    return status / 100 == 2 ? DONE : status == 504 ? UNKNOWN : REFUSED;
}

static bool is_usable(const struct user_volume *v)
{
    return v->in_family && v->group && v->group->membership.label.state == LABEL_LIVE &&
           !(v->group->membership.label.flags & LABEL_HIDDEN);
}

static void take_snapshot(struct family *f, struct user_volume *v)
{
    if (f->n_shots == SHOTS_MAX)
        return;
    struct shot *shot = &f->shot[f->n_shots];
    json_t *body = json_pack("{so}", "name", json_sprintf("s%u", f->n_shots++));
    *shot = (struct shot){.volume = v, .image = relative_of(f, v)->now};
    struct operator_call call =
        operator_send(f->sim, body, "POST /v1/volumes/%" PRIu64 "/snapshots", v->group->id);
    enum outcome outcome = await(f->sim, &call);
    shot->taken = outcome == DONE;
    if (outcome == REFUSED)
        *shot = (struct shot){0}; /* family_check_end() makes sure that it is not listed. */
}

static void delete_snapshot(struct family *f, struct shot *shot)
{
    bool was_discarded = shot->discarded;
    shot->discarded = true;
    struct operator_call call = operator_send(
        f->sim, NULL, "DELETE /v1/volumes/%" PRIu64 "/snapshots/s%u%s", shot->volume->group->id,
        (unsigned)(shot - f->shot), chance(f->sim, 2) ? "?deferred" : "");
    if (await(f->sim, &call) == REFUSED)
        shot->discarded = was_discarded;
}

static void crash_managers(struct managed *s)
{
    for_each_daemon(d, s)
        if (d->node.role == ROLE_MANAGER)
            daemon_crash(d, SIM_KILL, pick(s, 1, 3000) * NS_PER_MS);
}

/* Takes the disk of one voter away for longer than a change of the leader needs. */
static void crash_voter(struct managed *s, const struct group *g, unsigned voter)
{
    struct daemon *d = daemon_of_member(s, &g->membership.voter[voter]);
    if (d)
        daemon_crash(d, SIM_KILL, pick(s, 4000, 12000) * NS_PER_MS);
}

/* Sometimes a disk misses the deletion, and the next leader has never heard that disk. */
static void delete_relative(struct family *f, struct user_volume *v)
{
    bool is_missed = chance(f->sim, 4);
    if (is_missed)
        crash_voter(f->sim, v->group, 0);
    v->n_deletes++;
    bool now = !chance(f->sim, 3);
    v->trashed |= !now;
    struct operator_call call =
        operator_send(f->sim, NULL, "DELETE /v1/volumes/%" PRIu64 "?%s%s", v->group->id,
                      now ? "now" : "", chance(f->sim, 3) ? "" : "&deferred");
    v->n_deletes -= await(f->sim, &call) == REFUSED;
    if (!now && call.response->status == 200 && chance(f->sim, 2)) {
        managed_wait(f->sim, NULL, pick(f->sim, 0, 3000) * NS_PER_MS);
        v->n_deletes -= operator_ask(f->sim, NULL, "POST /v1/volumes/%" PRIu64 "/undelete",
                                     v->group->id) != NULL;
    }
    if (is_missed)
        crash_managers(f->sim);
}

/* The managers die right after the PIN, and a disk is destroyed. If another disk has missed its
 * CREATE, the clone can then neither become live nor commit its deletion. */
static void abandon_clone(struct managed *s, const struct user_volume *v)
{
    daemon_crash(daemon_draw(s, ROLE_REPLICA), SIM_KILL, pick(s, 100, 2000) * NS_PER_MS);
    managed_wait(s, &v->pin_ordered, IO_NS);
    if (!v->pin_ordered)
        return;
    MARK("family: a clone loses the managers after its PIN");
    crash_managers(s);
    if (!chance(s, 3))
        managed_destroy_disk(s, daemon_draw(s, ROLE_REPLICA));
}

/* The catalog is lost while most disks of a clone are away. The origin loses only one disk. */
static void hide_clone_from_catalog(struct managed *s, const struct group *clone,
                                    const struct membership *origin)
{
    unsigned n_shared = 0;
    for (unsigned i = 0; i < clone->membership.n_voters; i++) {
        bool shared = false;
        for (unsigned k = 0; k < origin->n_voters; k++)
            shared |= uuid_same_disk(&clone->membership.voter[i], &origin->voter[k]);
        if (!shared || n_shared++ == 0)
            crash_voter(s, clone, i);
    }
    managed_rebuild_catalog(s);
}

/* With a `base`, it is a clone. Sometimes the base is deleted at the same time. */
static void create_relative(struct family *f, struct shot *base)
{
    struct managed *s = f->sim;
    unsigned n_live = 0, index = s->n_volumes;
    for (unsigned i = 0; i < s->n_volumes; i++)
        n_live += is_usable(&s->volume[i]);
    if (index == VOLUMES_MAX || n_live >= FAMILY_LIVE_MAX)
        return;
    struct user_volume *v = &s->volume[s->n_volumes++];
    v->in_family = true;
    uint64_t chunks = base ? base->volume->group->membership.size_blocks / CHUNK_BLOCKS : 1;
    chunks += s->is_wide ? pick(s, !base, 2) : 0;
    /* A later volume has a higher index, so a clone is larger than its base. */
    json_t *body = json_pack("{so sI}", "name", json_sprintf("kin%u", index), "size_bytes",
                             (json_int_t)(chunks * CHUNK_BLOCKS + index) * BLOCK_SIZE);
    for (unsigned i = 0; i < BLOCKS; i++)
        relative_of(f, v)->now.may[i] = base ? base->image.may[i] : 1;
    if (base)
        json_object_set_new(body, "from",
                            json_pack("{so so}", "volume_id",
                                      json_sprintf("%" PRIu64, base->volume->group->id), "snapshot",
                                      json_sprintf("s%u", (unsigned)(base - f->shot))));
    struct operator_call call =
        operator_send(s, operator_complete_body(s, v, body), "POST /v1/volumes");
    if (base && chance(s, 4)) {
        managed_wait(s, NULL, fault_draw_log(&s->rng, 10000, 50 * NS_PER_MS));
        if (chance(s, 3))
            delete_relative(f, base->volume);
        else
            delete_snapshot(f, base);
    } else if (base && chance(s, 5)) {
        abandon_clone(s, v);
    }
    enum outcome outcome = await(s, &call);
    v->refused = outcome == REFUSED;
    if (outcome != UNKNOWN && (outcome == DONE) != (v->group != NULL))
        managed_fail(s, "the answer to the creation of kin%u contradicts its label", index);
    else if (outcome == DONE && base && chance(s, 12))
        hide_clone_from_catalog(s, v->group, &base->volume->group->membership);
}

/* The rewrite must survive its holder, even while no manager runs. */
static void interrupt_rewrite(struct managed *s, const struct user_volume *v)
{
    if (chance(s, 2))
        return;
    MARK_IF(v->group->membership.label.rewrite,
            "family: a rewrite loses its holder and the managers");
    for_each_daemon(d, s)
        if (d->node.role != ROLE_REPLICA)
            daemon_crash(d, SIM_KILL,
                         (d->node.role == ROLE_MANAGER ? 5000 : pick(s, 1, 500)) * NS_PER_MS);
}

/* The holder checks the space after the manager has answered. If the rollback does not fit, it ends
 * without a change. */
static bool rollback_may_lack_room(const struct membership *m)
{
    uint64_t room_bytes = m->label.rollback_room_bytes;
    return EXEMPT(full_disk, room_bytes != 0 && room_bytes < m->size_blocks * BLOCK_SIZE);
}

static void roll_back(struct family *f, const struct shot *shot)
{
    struct user_volume *v = shot->volume;
    struct relative *r = relative_of(f, v);
    json_t *body = json_pack("{so}", "snapshot", json_sprintf("s%u", (unsigned)(shot - f->shot)));
    struct operator_call call =
        operator_send(f->sim, body, "POST /v1/volumes/%" PRIu64 "/rollback", v->group->id);
    enum outcome outcome = await(f->sim, &call);
    if (outcome == DONE && rollback_may_lack_room(&v->group->membership))
        image_add(&r->now, &shot->image);
    else if (outcome == DONE)
        r->now = shot->image;
    else if (outcome == UNKNOWN)
        image_add(&r->late, &shot->image);
    volume_changed(f, v);
    if (outcome == DONE) {
        interrupt_rewrite(f->sim, v);
        read_blocks(f, v, NULL, IO_NS);
    }
}

static void flatten(struct family *f, struct user_volume *v)
{
    struct operator_call call =
        operator_send(f->sim, NULL, "POST /v1/volumes/%" PRIu64 "/flatten", v->group->id);
    if (await(f->sim, &call) != DONE)
        return;
    if (chance(f->sim, 4))
        operator_send(f->sim, NULL, "DELETE /v1/volumes/%" PRIu64 "/flatten", v->group->id);
    else
        interrupt_rewrite(f->sim, v);
    write_blocks(f, v);
}

/* ---- the choice of an action ---- */

static struct shot *draw_shot(struct family *f)
{
    for (unsigned tries = 0; tries < f->n_shots; tries++) {
        struct shot *shot = &f->shot[pick(f->sim, 0, f->n_shots - 1)];
        if (shot->taken && !shot->discarded && is_usable(shot->volume))
            return shot;
    }
    return NULL;
}

static struct user_volume *draw_relative(struct managed *s)
{
    unsigned start = (unsigned)pick(s, 0, VOLUMES_MAX * s->n_volumes);
    for (unsigned i = 0; i < s->n_volumes; i++)
        if (is_usable(&s->volume[(start + i) % s->n_volumes]))
            return &s->volume[(start + i) % s->n_volumes];
    return NULL;
}

static void act_once(struct family *f)
{
    struct managed *s = f->sim;
    struct user_volume *v = draw_relative(s);
    struct shot *shot = draw_shot(f);
    uint64_t choice = pick(s, shot ? 0 : 9, 19);
    if (!v)
        create_relative(f, NULL);
    else if (choice < 4)
        create_relative(f, shot);
    else if (choice < 6)
        roll_back(f, shot);
    else if (choice < 7)
        delete_snapshot(f, shot);
    else if (choice < 9)
        read_blocks(f, shot->volume, shot, IO_NS);
    else if (choice < 12)
        take_snapshot(f, v);
    else if (choice < 16)
        write_blocks(f, v);
    else if (choice < 18 && v->group->membership.label.base.group)
        flatten(f, v);
    else if (choice < 19 || !shot)
        read_blocks(f, v, NULL, IO_NS);
    else
        delete_relative(f, v);
}

void family_act(struct managed *s)
{
    for (uint64_t n = pick(s, 1, 5); n > 0 && !s->cluster->broken; n--)
        act_once(s->family);
}

void family_start(struct managed *s)
{
    static const struct nbd_client_handler handler = {
        .replied = on_replied, .down = on_down, .wrong = on_wrong};
    s->family = must_calloc(1, sizeof *s->family);
    s->family->sim = s;
    nbd_client_init(&s->family->nbd, sim_reactor_io(sim_reactor_new(s->world, "family", 16 << 20)),
                    &handler, s->family);
}

/* ---- the end ---- */

/* EXEMPT(waiting_and_retrying) */
static void must_read(struct family *f, const struct user_volume *v, struct shot *shot)
{
    for (unsigned tries = 0; tries < 2; tries++) {
        if (f->sim->result->failed || read_blocks(f, v, shot, 20 * NS_PER_S))
            return;
        managed_wait(f->sim, NULL, FENCE_NOTICE_NS);
    }
    managed_fail(f->sim, "the status is ok, but %s cannot be read: %s", f->export_name,
                 f->nbd.refusal);
}

static void check_listing(struct family *f, json_t *listed)
{
    struct managed *s = f->sim;
    const char *name = json_text_or(listed, "name", "");
    if (*name && !f->shot[strtoul(name + 1, NULL, 10)].volume)
        managed_fail(s, "the snapshot %s exists, although its creation was refused", name);
    if (strcmp(json_text_or(listed, "state", ""), "hidden") == 0 &&
        json_array_size(json_object_get(listed, "clones")) == 0)
        managed_fail(s, "a hidden snapshot of %s has outlasted its clones",
                     json_text_or(listed, "volume", ""));
}

void family_check_end(struct managed *s)
{
    struct family *f = s->family;
    json_t *all = operator_ask(s, NULL, "GET /v1/snapshots?space"), *listed;
    size_t i;
    json_array_foreach(all, i, listed)
        check_listing(f, listed);
    for (struct user_volume *v = s->volume; v < s->volume + s->n_volumes; v++)
        if (is_usable(v) && v->n_deletes == 0)
            must_read(f, v, NULL);
    for (struct shot *shot = f->shot; shot < f->shot + f->n_shots; shot++)
        if (shot->taken && !shot->discarded && shot->volume->n_deletes == 0)
            must_read(f, shot->volume, shot);
}
