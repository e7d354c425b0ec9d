/* SPDX-License-Identifier: Apache-2.0 */
/* A machine and its copy race for one volume with the same credential, while they reboot, move and
 * are cut off, and while daemons fail (docs/internals/machines.md). They are client hosts with one
 * token, or remote clients with one certificate. Their devices never give up. The checks:
 * - No write of an earlier boot is chosen after one of a later boot. With a certificate, a write is
 *   chosen only while its address has the lock.
 * - A machine that the holder has just heard keeps the volume.
 * - A machine that has run alone since its boot is never refused, and can write after the faults.
 */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/proto/writer_lock.h"
#include "base/util/crc32c.h"
#include "base/util/must.h"
#include "tests/sim/checks/checks.h"
#include "tests/sim/checks/model.h"
#include "tests/sim/managed/managed.h"
#include "tests/sim/workload/client_host.h"
#include "tests/sim/workload/nbd_client.h"

#define MACHINES 2u
#define LIVES_MAX 48u
#define HANDSHAKE_MAX_NS (45 * NS_PER_S) /* A front end gives up earlier. */
#define HEARD_NS (5 * NS_PER_S) /* Well below the silence after which a machine is replaced. */
#define WAIT_MAX_NS (120 * NS_PER_S)

/* A machine from its boot to its loss of power. */
struct life {
    struct twins *twins;
    uint32_t id;
    char address[16];
    struct client_host host;     /* With a token. */
    struct sim_reactor *process; /* It runs the device. */
    char server[ADDRESS_MAX_BYTES];
    struct nbd_client nbd;
    struct nbd_io io;
    struct timer timer;
    uint8_t data[BLOCK_SIZE];
    uint64_t sent_ns, heard_ns; /* When it sent its last write, and its last answered one. */
    unsigned rank;              /* Its place among the owners, or 0. */
    bool was_admitted, has_met_copy, has_reply;
};

struct twin_write {
    struct twin_write *next;
    struct life *life;
    uint32_t crc;
    unsigned answered_rank; /* The highest rank that had an answered write when it was sent. */
};

struct twins {
    struct managed *sim;
    struct fault_rng rng;
    uint64_t volume, token;
    const char *name;
    bool uses_certificate, is_single, is_idle;
    char export[EXPORT_NAME_MAX_BYTES];
    struct life life[LIVES_MAX], *running[MACHINES], *owner;
    unsigned n_lives, n_addresses, n_owners, answered_rank;
    bool is_released;                      /* The last owner has given the lock up. */
    unsigned last_rank[LAYOUT_GROUPS_MAX]; /* That of the last chosen write of each group. */
    struct twin_write *writes;
    uint64_t n_writes;
};

#define fail_life(l, text) \
    managed_fail((l)->twins->sim, "copies: boot %u at %s: %s", (l)->id, (l)->address, text)

/* ---- the chosen log ---- */

static struct life *owner_in(struct twins *t, const struct label *label)
{
    struct host_token host = {0};
    label_next_attachment(label, &host);

    for (struct life *l = t->life; l < t->life + t->n_lives; l++) {
        char element[64];
        snprintf(element, sizeof element, CLIENT_PLAIN "%s/32", l->address);
        if (t->uses_certificate ? writer_place_of(element) == label_machines(label)->lock_place
                                : l->id == host.boot)
            return l;
    }
    return NULL;
}

static void follow_label(struct twins *t, const struct label *label)
{
    struct life *old = t->owner, *new = owner_in(t, label);
    struct writer_lock lock = label_writer_lock(label);
    bool was_released = t->is_released;
    t->is_released = t->uses_certificate && !writer_lock_is_held(&lock);
    t->owner = new;
    if (!new || new == old)
        return;

    if (old && !was_released && old->heard_ns && sim_now(t->sim->world) < old->heard_ns + HEARD_NS)
        fail_life(old, "it is replaced, although it has just written");

    /* A boot that has never learned of its turn has no cache, and may get another turn. */
    if (!new->was_admitted || t->uses_certificate)
        new->rank = ++t->n_owners;
}

static void check_write(struct twins *t, const struct model *g, uint32_t crc)
{
    const struct twin_write *w = t->writes;
    while (w && w->crc != crc)
        w = w->next;
    if (!w)
        return;

    /* A further group may choose a write after the lead group has named the next owner (W7). */
    struct life *l = w->life;
    if (g->index == 0 && (l != t->owner || t->is_released))
        fail_life(l, "a write is chosen although the label names another machine");
    if (l->rank < t->last_rank[g->index] || (!t->uses_certificate && l->rank < w->answered_rank))
        fail_life(l, "a write is chosen after one of a later boot");
    t->last_rank[g->index] = l->rank;
}

static void on_chosen(void *user, const struct model *g, const uint8_t *entry)
{
    struct twins *t = user;
    struct entry_format f;
    uint32_t crc;
    memcpy(&f, entry, sizeof f);
    if (label_volume(&g->membership.label, g->group) != t->volume)
        return;

    if (f.kind == ENTRY_MEMBER && g->index == 0)
        follow_label(t, &g->membership.label);
    if (f.kind == ENTRY_WRITE) {
        memcpy(&crc, entry + sizeof f, sizeof crc);
        check_write(t, g, crc);
    }
}

/* ---- the devices ---- */

static void dial(struct life *l)
{
    struct twins *t = l->twins;
    const struct daemon *frontend;
    do
        frontend = &t->sim->daemon[fault_draw(&t->rng, 0, t->sim->n_daemons - 1)];
    while (frontend->node.role != ROLE_FRONTEND);

    l->sent_ns = sim_now(t->sim->world);
    TEXT_SET(l->server, t->uses_certificate ? frontend->node.client_address : l->host.address);
    nbd_client_connect(&l->nbd, &(struct nbd_client_options){.address = l->server,
                                                             .export_name = t->export,
                                                             .may_be_read_only = true});
}

/* Each write has contents of its own, and begins a stripe. */
static void send_write(struct life *l)
{
    struct twins *t = l->twins;
    uint64_t n_chunks = t->uses_certificate ? 1 : l->nbd.size_bytes / BLOCK_SIZE / CHUNK_BLOCKS;
    uint64_t block = fault_draw(&t->rng, 0, n_chunks - 1) * CHUNK_BLOCKS + BULK_FIRST_BLOCK;
    t->n_writes++;
    memcpy(memset(l->data, 0xcc, BLOCK_SIZE), &t->n_writes, sizeof t->n_writes);

    struct twin_write *w = must_calloc(1, sizeof *w);
    *w = (struct twin_write){t->writes, l, crc32c(l->data, BLOCK_SIZE), t->answered_rank};
    t->writes = w;

    l->sent_ns = sim_now(t->sim->world);
    l->io = (struct nbd_io){
        .type = NBD_CMD_WRITE, .offset = block * BLOCK_SIZE, .length = BLOCK_SIZE, .data = l->data};
    nbd_client_submit(&l->nbd, &l->io);
}

static void on_timer(struct timer *timer)
{
    struct life *l = container_of(timer, struct life, timer);
    struct twins *t = l->twins;
    bool is_ready = l->nbd.state == NBD_CLIENT_READY && l->nbd.n_pending == 0;
    bool is_refused = (l->nbd.flags & NBD_FLAG_READ_ONLY) || l->io.error == NBD_EPERM;

    /* A server that loses power during a handshake sends no reset. A real client times out. */
    bool is_stuck =
        l->nbd.state != NBD_CLIENT_READY && sim_now(t->sim->world) > l->sent_ns + HANDSHAKE_MAX_NS;

    if (l->nbd.state == NBD_CLIENT_DOWN)
        dial(l);
    else if (is_stuck || (is_ready && is_refused))
        nbd_client_abort(&l->nbd);
    else if (is_ready && !t->is_idle)
        send_write(l);

    uint64_t pause_ms = fault_draw(&t->rng, 50, 1500);
    timer_set(l->nbd.reactor, timer, io_now(l->nbd.reactor) + pause_ms * NS_PER_MS);
}

static void on_ready(struct nbd_client *nbd)
{
    struct life *l = nbd->user;
    l->was_admitted = true;
    l->io.error = 0;
    if ((nbd->flags & NBD_FLAG_READ_ONLY) && !l->has_met_copy)
        fail_life(l, "it has merely rebooted or moved, but may only read");
}

static void on_refused(struct nbd_client *nbd, uint32_t type)
{
    struct life *l = nbd->user;
    bool is_for_copy = strstr(nbd->refusal, "another machine") || strstr(nbd->refusal, "lock");
    if (type == NBD_REP_ERR_POLICY && is_for_copy && !l->has_met_copy)
        fail_life(l, "it has merely rebooted or moved, but is locked out");
}

static void on_replied(struct nbd_client *nbd, struct nbd_io *io)
{
    struct life *l = nbd->user;
    if (io->error == NBD_EPERM && !l->has_met_copy)
        fail_life(l, "it has merely rebooted or moved, but a write is refused");
    if (io->error)
        return;

    l->has_reply = true;
    l->heard_ns = l->sent_ns;
    l->twins->answered_rank = (unsigned)max_u64(l->twins->answered_rank, l->rank);
}

static void on_down(struct nbd_client *nbd, int err, uint32_t unanswered)
{
}

static void on_wrong(struct nbd_client *nbd, const char *what)
{
    fail_life((struct life *)nbd->user, what);
}

/* ---- the machines ---- */

static void start_device(struct life *l)
{
    static const struct nbd_client_handler handler = {.ready = on_ready,
                                                      .refused = on_refused,
                                                      .replied = on_replied,
                                                      .down = on_down,
                                                      .wrong = on_wrong};
    l->process = sim_reactor_new(l->twins->sim->world, l->address, 4 << 20);
    nbd_client_init(&l->nbd, sim_reactor_io(l->process), &handler, l);
    l->timer = (struct timer){.fn = on_timer};
    timer_set(l->nbd.reactor, &l->timer, io_now(l->nbd.reactor));
}

static void draw_address(struct life *l)
{
    snprintf(l->address, sizeof l->address, "10.1.0.%u", ++l->twins->n_addresses % 256);
}

static void power_off(struct twins *t, unsigned machine)
{
    struct life *l = t->running[machine];
    if (!l)
        return;
    managed_tell(t->sim, "boot %u at %s loses power", l->id, l->address);
    sim_reactor_crash(l->process, SIM_POWER);
    t->running[machine] = NULL;
}

/* A client with a certificate always gets a new address, because the checks tell it by that. */
static struct life *reboot(struct twins *t, unsigned machine)
{
    struct managed *s = t->sim;
    const struct life *old = t->running[machine];
    struct life *other = t->running[1 - machine], *l = &t->life[t->n_lives++];
    power_off(t, machine);
    managed_wait(s, NULL, pick(s, 1, 3000) * NS_PER_MS);

    *l = (struct life){.twins = t, .id = t->n_lives, .has_met_copy = other != NULL};
    if (other)
        other->has_met_copy = true;
    if (old && !t->uses_certificate && chance(s, 2))
        TEXT_SET(l->address, old->address);
    else
        draw_address(l);
    managed_tell(s, "machine %u starts as boot %u at %s", machine, l->id, l->address);

    if (!t->uses_certificate) {
        struct export_name name = {
            .group = t->volume, .has_token = true, .token = t->token, .device = true};
        TEXT_SET(name.volume, t->name);
        client_host_boot(&l->host, s->world, daemon_leader(s)->book, l->address, l->id);
        client_host_attach(&l->host, &name);
    }
    start_device(l);
    return t->running[machine] = l;
}

/* The connections from the old address fall silent. The boot and its standing stay. */
static void move(struct life *l)
{
    sim_reactor_crash(l->process, SIM_POWER);
    draw_address(l);
    managed_tell(l->twins->sim, "boot %u moves to %s", l->id, l->address);
    client_host_restart_at(&l->host, l->address);
    start_device(l);
}

static void set_links(struct life *l, bool is_cut)
{
    struct managed *s = l->twins->sim;
    managed_tell(s, "%s is %s", l->address, is_cut ? "cut off" : "reachable");
    for_each_daemon(d, s)
        if (d->node.role == ROLE_FRONTEND)
            (is_cut ? sim_cut : sim_heal)(s->world, l->address, d->host);
}

static void delay_bytes(struct life *l)
{
    struct managed *s = l->twins->sim;
    uint64_t delay_ns = pick(s, 1, 15000) * NS_PER_MS;
    managed_tell(s, "the bytes from %s are delayed", l->address);
    for_each_daemon(d, s)
        if (d->node.role == ROLE_FRONTEND)
            sim_hold(s->world, l->address, d->host, delay_ns);
}

static void act(struct twins *t)
{
    struct managed *s = t->sim;
    unsigned machine = (unsigned)pick(s, 0, MACHINES - 1);
    struct life *l = t->running[machine];
    uint64_t choice = pick(s, 0, 11);

    if (!l && chance(s, 2))
        l = t->running[machine = 1 - machine];
    t->is_idle = chance(s, 4);

    if (!l || choice < 2) {
        reboot(t, machine);
    } else if (choice < 4) {
        power_off(t, machine);
    } else if (choice < 7) {
        set_links(l, true);
        if (chance(s, 2))
            reboot(t, 1 - machine);
        managed_wait(s, NULL, pick(s, 1, 20) * NS_PER_S);
        set_links(l, false);
    } else if (choice < 8) {
        delay_bytes(l);
        if (chance(s, 2))
            reboot(t, machine);
    } else if (choice < 9 && !t->uses_certificate) {
        move(l);
    } else if (choice < 10 && !t->uses_certificate) {
        managed_tell(s, "the front end at %s restarts", l->address);
        sim_reactor_crash(l->host.process, SIM_KILL);
        managed_wait(s, NULL, pick(s, 1, 3000) * NS_PER_MS);
        client_host_restart_at(&l->host, l->address);
    } else {
        managed_disturb(s);
    }
    managed_wait(s, NULL, pick(s, 0, 15000) * NS_PER_MS);
}

static void expect_write(struct life *l)
{
    l->has_reply = false;
    managed_wait(l->twins->sim, &l->has_reply, WAIT_MAX_NS);
    if (!l->has_reply)
        fail_life(l, "it runs alone in a healthy cluster, but cannot write");
}

static void check_end(struct twins *t)
{
    struct managed *s = t->sim;
    unsigned machine = t->running[0] ? 0 : 1;
    s->trial.faults_over = true;
    daemons_end_outages(s);
    power_off(t, 1 - machine);
    t->is_idle = false;

    if (t->running[machine] && !t->running[machine]->has_met_copy)
        expect_write(t->running[machine]);

    /* A reboot needs no manager. */
    for_each_daemon(d, s)
        if (d->node.role == ROLE_MANAGER)
            daemon_crash(d, SIM_KILL, 2 * WAIT_MAX_NS);
    expect_write(reboot(t, machine));
    power_off(t, machine);
}

/* ---- the start ---- */

static const struct tls_identity *identify(const char *from, const char *address)
{
    static const struct tls_identity client = {.name = "app", .unit = "nbd"},
                                     frontend = {.name = "storage", .unit = "storage"};
    if (!strstr(address, ":10809"))
        return NULL;
    return strncmp(from, "10.1.", strlen("10.1.")) == 0 ? &client : &frontend;
}

/* Returns false if a damaged disk makes the request fail. */
static bool prepare_volume(struct twins *t)
{
    struct managed *s = t->sim;
    if (t->uses_certificate) {
        sim_set_identities(s->world, identify);
        snprintf(t->export, sizeof t->export, "%s%s", t->name, t->is_single ? "+single" : "");
        return operator_ask(s, json_pack("{sb}", "multi_writer", false),
                            "PATCH /v1/volumes/%" PRIu64, t->volume);
    }

    json_t *reply = operator_ask(s, json_pack("{ss sb}", "host", "app", "shared", chance(s, 3)),
                                 "POST /v1/volumes/%" PRIu64 "/attachment", t->volume);
    t->token = strtoull(json_text_or(reply, "token", ""), NULL, 16);
    TEXT_SET(t->export, "+device");
    return reply;
}

void copies_play(struct managed *s)
{
    struct user_volume *v = operator_create_now(s, (s->is_wide ? 5 : 2) * CHUNK_BLOCKS);
    if (!v || !v->group)
        return;

    struct twins *t = must_calloc(1, sizeof *t);
    t->sim = s;
    t->rng.state = pick(s, 0, UINT32_MAX);
    t->volume = v->group->id;
    t->name = v->group->membership.label.name;
    t->uses_certificate = chance(s, 3);
    t->is_single = chance(s, 2);
    if (!prepare_volume(t))
        return;

    checks_models(s->trial.checks)->on_chosen = on_chosen;
    checks_models(s->trial.checks)->user = t;
    expect_write(reboot(t, 0));

    s->trial.faults_over = false;
    for (uint64_t n = pick(s, 6, 14); n > 0 && !s->cluster->broken; n--)
        act(t);
    check_end(t);
}
