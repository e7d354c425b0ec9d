/* SPDX-License-Identifier: Apache-2.0 */
/* Two machines without attachments race to write one volume, while daemons fail and an operator
 * ends locks and rolls the volume back (docs/internals/writer-lock.md). The checks follow the
 * chosen log:
 * - A write is chosen only while its machine has the lock.
 * - A connection that was open during the other's lock, a fence or a rollback never writes.
 * - A machine is never refused for its own lock.
 * - A lock ends only if its machine has left on purpose, or the operator has ended it.
 * - After the faults, the machines can write one after the other without a pause. */
#include <inttypes.h>
#include <stdio.h>

#include "base/proto/nbd.h"
#include "base/proto/writer_lock.h"
#include "base/util/crc32c.h"
#include "base/util/must.h"
#include "tests/sim/checks/checks.h"
#include "tests/sim/checks/model.h"
#include "tests/sim/managed/managed.h"
#include "tests/sim/workload/nbd_client.h"

#define MACHINES 2u
#define CONNECTIONS 2u /* Of one machine. */

static const char *const addresses[MACHINES] = {"192.0.2.21", "192.0.2.22"};

/* One connection, from its beginning. It stays after the end, because its writes may be late. */
struct visit {
    struct racer *machine;
    uint64_t began_ns;
    bool is_open, has_written;
    bool may_be_refused; /* Since it began: a lock of the other, a broken lock or a bar. */
    bool is_outdated;    /* One of the first two has happened since its handshake. */
    bool was_barred;     /* A label has barred its machine since it began. */
};

struct sent_write {
    struct sent_write *next;
    struct visit *visit;
    uint32_t crc;
    uint64_t tick; /* The model's, when the write was sent. */
    bool was_outdated;
};

struct slot {
    struct racer *machine;
    struct nbd_client nbd;
    struct timer timer;
    struct visit *visit;
    char address[ADDRESS_MAX_BYTES];
    struct nbd_io io;
    uint8_t data[BLOCK_SIZE];
    bool has_verdict, has_reply;
};

struct racer {
    struct race *race;
    const char *address;
    bool is_single;         /* It uses +single, and so has one connection at a time. */
    unsigned n_departures;  /* The connections whose end may release its lock (L5). */
    unsigned n_releases;    /* The locks that have ended without the operator. */
    uint64_t unlocked_tick; /* When its last lock ended. */
    struct slot slot[CONNECTIONS];
};

struct race {
    struct managed *sim;
    struct fault_rng rng;
    struct user_volume *volume;
    struct racer machine[MACHINES];
    struct label label; /* The last one that was chosen. */
    struct sent_write *writes;
    uint64_t n_writes;
    /* For each group: the machine of the last chosen write, and its tick. */
    struct last_write {
        const struct racer *machine;
        uint64_t tick;
    } last[LAYOUT_GROUPS_MAX];
    bool is_stopped;
    bool is_deciding; /* A machine has just done something that may change the lock. */
};

#define for_each_slot(c, m) for (struct slot *c = (m)->slot; c < (m)->slot + CONNECTIONS; c++)
#define for_each_machine(m, r) \
    for (struct racer *m = (r)->machine; m < (r)->machine + MACHINES; m++)
#define fail_machine(m, text) managed_fail((m)->race->sim, "lock: %s: %s", (m)->address, text)

static struct racer *owner_of(struct race *r, const struct label *label)
{
    for_each_machine(m, r)
        if (strcmp(label_writer_lock(label).writer.name, m->address) == 0)
            return m;
    return NULL;
}

static bool is_locked_out(struct racer *m)
{
    const struct racer *owner = owner_of(m->race, &m->race->label);
    return owner && owner != m;
}

static bool is_barred(const struct racer *m)
{
    struct writer_lock lock = label_writer_lock(&m->race->label);
    char element[64];
    snprintf(element, sizeof element, "plain:%s/32", m->address);
    struct writer writer = writer_of_element(element);
    return writer_lock_bars(&lock, &writer);
}

/* ---- the chosen log ---- */

static void outdate(struct racer *m)
{
    for_each_slot(c, m) {
        if (!c->visit)
            continue;
        c->visit->may_be_refused = true;
        c->visit->is_outdated |= c->visit->is_open;
    }
}

static void follow_label(struct race *r, const struct label *label, uint64_t tick)
{
    struct racer *old = owner_of(r, &r->label), *new = owner_of(r, label);
    bool is_broken = old && !new &&label_writer_lock(label).writer.id == 0;
    bool has_new_token = r->label.token != 0 && label->token != r->label.token;

    if (old && new &&old != new)
        fail_machine(old, "its lock has passed to the other machine without ending");
    if (old && label->rewrite == LABEL_REWRITE_ROLLBACK)
        fail_machine(old, "the volume is rolled back while it has the lock");
    if (old && !new && !is_broken && ++old->n_releases > old->n_departures)
        fail_machine(old, "its lock has ended, although it has not left");

    MARK_IF(is_broken, "writers: the operator has broken a lock");
    MARK_IF(has_new_token, "writers: a rollback begins between two writers");
    if (old && !new)
        old->unlocked_tick = tick;

    r->label = *label;
    for_each_machine(m, r) {
        if (is_locked_out(m) || is_broken || has_new_token)
            outdate(m);

        /* A forced detach bars its writer even if that has just released the lock. */
        for_each_slot(c, m)
            if (c->visit && is_barred(m))
                c->visit->was_barred = c->visit->may_be_refused = true;
    }
}

/* A further group may choose an entry after the lead group has ended the lock, but it keeps the
 * order of the machines (W7). */
static bool is_late_entry(const struct race *r, const struct model *g, const struct sent_write *w)
{
    const struct racer *m = w->visit->machine;
    const struct last_write *last = &r->last[g->index];
    bool is_overtaken = last->machine != m && last->tick > m->unlocked_tick;
    return g->index > 0 && !w->was_outdated && w->tick < m->unlocked_tick && !is_overtaken;
}

static void check_write(struct race *r, const struct model *g, uint32_t crc)
{
    const struct sent_write *w = r->writes;
    while (w && w->crc != crc)
        w = w->next;
    if (!w || is_late_entry(r, g, w))
        return;

    struct racer *m = w->visit->machine;
    if (owner_of(r, &r->label) != m)
        fail_machine(m, "a write has landed without its lock");
    else if (w->visit->is_outdated)
        fail_machine(m, "a connection has written although it was open during the other's lock");
    r->last[g->index] = (struct last_write){m, g->all->tick};
}

static void on_chosen(void *user, const struct model *g, const uint8_t *entry)
{
    struct race *r = user;
    struct entry_format f;
    memcpy(&f, entry, sizeof f);
    if (label_volume(&g->membership.label, g->group) != r->volume->group->id)
        return;

    if (f.kind == ENTRY_MEMBER && g->index == 0)
        follow_label(r, &g->membership.label, g->all->tick);

    /* A rollback writes old contents again. */
    if (f.kind != ENTRY_WRITE || r->label.rewrite == LABEL_REWRITE_ROLLBACK)
        return;

    uint32_t crc;
    memcpy(&crc, entry + sizeof f, sizeof crc);
    check_write(r, g, crc);
}

/* ---- the machines ---- */

static void think(struct slot *c)
{
    struct fault_rng *rng = &c->machine->race->rng;
    uint64_t ns =
        fault_draw_log(rng, NS_PER_MS / 10, fault_chance(rng, 4) ? 6 * NS_PER_S : NS_PER_S);
    timer_set(c->nbd.reactor, &c->timer, io_now(c->nbd.reactor) + ns);
}

static void dial(struct slot *c)
{
    struct race *r = c->machine->race;
    const struct daemon *frontend;
    do
        frontend = &r->sim->daemon[fault_draw(&r->rng, 0, r->sim->n_daemons - 1)];
    while (frontend->node.role != ROLE_FRONTEND);
    TEXT_SET(c->address, frontend->node.client_address);

    c->has_verdict = false;
    c->visit = must_calloc(1, sizeof *c->visit);
    *c->visit = (struct visit){.machine = c->machine,
                               .began_ns = io_now(c->nbd.reactor),
                               .may_be_refused = is_locked_out(c->machine),
                               .was_barred = is_barred(c->machine)};
    nbd_client_connect(&c->nbd, &(struct nbd_client_options){
                                    .address = c->address,
                                    .export_name = c->machine->is_single ? "race+single" : "race",
                                    .may_be_read_only = true});
}

/* Each write has contents of its own, and begins a stripe. */
static void send_write(struct slot *c)
{
    struct race *r = c->machine->race;
    uint64_t chunk = fault_draw(&r->rng, 0, c->nbd.size_bytes / BLOCK_SIZE / CHUNK_BLOCKS - 1);
    uint64_t block = (r->sim->is_wide ? chunk * CHUNK_BLOCKS : 0) + BULK_FIRST_BLOCK +
                     STRIPE_BLOCKS * fault_draw(&r->rng, 0, 7);
    r->n_writes++;
    memcpy(memset(c->data, 0xee, BLOCK_SIZE), &r->n_writes, sizeof r->n_writes);

    struct sent_write *w = must_calloc(1, sizeof *w);
    *w = (struct sent_write){.next = r->writes,
                             .visit = c->visit,
                             .crc = crc32c(c->data, BLOCK_SIZE),
                             .tick = checks_models(r->sim->trial.checks)->tick,
                             .was_outdated = c->visit->is_outdated};
    r->writes = w;
    MARK_IF(w->was_outdated, "writers: an outdated connection tries to write");

    r->is_deciding |= !c->visit->has_written;
    c->visit->has_written = true;
    c->has_reply = false;
    c->io = (struct nbd_io){
        .type = NBD_CMD_WRITE, .offset = block * BLOCK_SIZE, .length = BLOCK_SIZE, .data = c->data};
    nbd_client_submit(&c->nbd, &c->io);
}

static void hang_up(struct slot *c, bool sends_disc)
{
    struct racer *m = c->machine;
    bool is_old = io_now(c->nbd.reactor) - c->visit->began_ns >= 20 * NS_PER_S;
    m->n_departures += m->is_single ? sends_disc : c->visit->has_written || is_old;
    m->race->is_deciding = true;
    if (sends_disc)
        nbd_client_disconnect(&c->nbd);
    else
        nbd_client_abort(&c->nbd);
}

static void on_timer(struct timer *t)
{
    struct slot *c = container_of(t, struct slot, timer);
    struct race *r = c->machine->race;
    if (r->is_stopped)
        return;

    bool is_ready = c->nbd.state == NBD_CLIENT_READY && !c->nbd.disc_sent;
    bool is_reader = c->nbd.flags & NBD_FLAG_READ_ONLY;
    if (c->nbd.state == NBD_CLIENT_DOWN)
        dial(c);
    else if (is_ready && (is_reader || fault_chance(&r->rng, 4)))
        hang_up(c, !fault_chance(&r->rng, 4));
    else if (is_ready && c->nbd.n_pending == 0 && !fault_chance(&r->rng, 3))
        send_write(c);
    think(c);
}

static void on_ready(struct nbd_client *nbd)
{
    struct slot *c = nbd->user;
    c->has_verdict = c->visit->is_open = true;
    c->visit->is_outdated = is_locked_out(c->machine);
    c->machine->race->sim->result->attached++;
    if ((nbd->flags & NBD_FLAG_READ_ONLY) && !c->visit->may_be_refused)
        fail_machine(c->machine, "it may only read, although the other has not had the lock");
}

static void on_refused(struct nbd_client *nbd, uint32_t type)
{
    struct slot *c = nbd->user;
    bool is_final = type == NBD_REP_ERR_POLICY && strstr(nbd->refusal, "has the writer's lock");
    if (is_final && (!c->visit->may_be_refused || strstr(nbd->refusal, c->machine->address)))
        fail_machine(c->machine, "it is refused for its own lock");
}

static void on_replied(struct nbd_client *nbd, struct nbd_io *io)
{
    struct slot *c = nbd->user;
    struct managed *s = c->machine->race->sim;
    c->has_reply = true;
    s->result->writes += !io->error;

    bool is_explained = io->error == NBD_ESHUTDOWN ||
                        (io->error == NBD_ENOSPC && EXEMPT(full_disk, s->trial.may_be_full));
    if (io->error == NBD_EPERM && !c->visit->may_be_refused)
        fail_machine(c->machine, "a write is refused for its own lock");
    else if (io->error == NBD_EPERM && c->machine->is_single && !c->visit->was_barred)
        fail_machine(c->machine, "a write is refused, but it could be repeated after a reconnect");
    else if (io->error && io->error != NBD_EPERM && !is_explained)
        fail_machine(c->machine, strerror((int)io->error));
}

static void on_down(struct nbd_client *nbd, int err, uint32_t unanswered)
{
    struct slot *c = nbd->user;
    c->has_verdict = c->has_reply = true;
    c->io.error = unanswered ? NBD_ESHUTDOWN : c->io.error;
    c->visit->is_open = false;
}

static void on_wrong(struct nbd_client *nbd, const char *what)
{
    fail_machine(((struct slot *)nbd->user)->machine, what);
}

static void start_machine(struct race *r, struct racer *m)
{
    static const struct nbd_client_handler handler = {.ready = on_ready,
                                                      .refused = on_refused,
                                                      .replied = on_replied,
                                                      .down = on_down,
                                                      .wrong = on_wrong};
    m->race = r;
    m->address = addresses[m - r->machine];
    m->is_single = fault_chance(&r->rng, 3);

    struct reactor *reactor = sim_reactor_io(sim_reactor_new(r->sim->world, m->address, 4 << 20));
    for_each_slot(c, m) {
        c->machine = m;
        c->timer.fn = on_timer;
        nbd_client_init(&c->nbd, reactor, &handler, c);
        if (c == m->slot || (!m->is_single && fault_chance(&r->rng, 2)))
            think(c);
    }
}

static void stop_machine(struct racer *m)
{
    for_each_slot(c, m) {
        if (c->nbd.state == NBD_CLIENT_READY)
            hang_up(c, false);
        else
            nbd_client_abort(&c->nbd);
    }
}

/* ---- the operator ---- */

static json_t *allow_both(void)
{
    json_t *elements = json_array();
    for (unsigned i = 0; i < MACHINES; i++)
        json_array_append_new(elements, json_sprintf("plain:%s/32", addresses[i]));
    return json_pack("{so}", "add_clients", elements);
}

static void operate(struct managed *s, uint64_t id)
{
    uint64_t choice = pick(s, 0, 3);
    if (choice == 0)
        operator_send(s, NULL, "DELETE /v1/volumes/%" PRIu64 "/attachment?force", id);
    if (choice == 1)
        operator_send(s, json_pack("{ss}", "snapshot", "s"),
                      "POST /v1/volumes/%" PRIu64 "/rollback", id);
    if (choice >= 2)
        operator_send(s, allow_both(), "PATCH /v1/volumes/%" PRIu64, id);
}

/* The machine's connections to one front end, or that front end's relay connections, are delayed or
 * reset. */
static void disturb_path(struct race *r)
{
    struct managed *s = r->sim;
    const char *to = daemon_draw(s, ROLE_FRONTEND)->host;
    const char *from =
        chance(s, 2) ? addresses[pick(s, 0, MACHINES - 1)] : daemon_draw(s, ROLE_FRONTEND)->host;
    if (strcmp(from, to) == 0)
        return;

    managed_tell(s, "the connections from %s to %s are disturbed", from, to);
    if (chance(s, 2)) {
        uint64_t delay_ns = pick(s, 1, 4000) * NS_PER_MS;
        sim_hold(s->world, from, to, delay_ns);
        s->delays_end_ns = max_u64(s->delays_end_ns, sim_now(s->world) + delay_ns);
    } else {
        sim_reset(s->world, from, to);
    }
}

static bool create_volume(struct race *r)
{
    struct managed *s = r->sim;
    struct user_volume *v = r->volume = &s->volume[s->n_volumes++];
    uint64_t n_blocks = (s->is_wide ? 5 : 1) * CHUNK_BLOCKS + (uint64_t)(v - s->volume);
    json_t *body =
        json_pack("{ss sI si}", "name", "race", "size_bytes", (json_int_t)(n_blocks * BLOCK_SIZE),
                  "replicas", s->has_witnesses ? 2 : 3);
    v->in_family = true;
    json_object_del(operator_complete_body(s, v, body), "multi_writer");

    return operator_ask(s, body, "POST /v1/volumes") &&
           operator_ask(s, json_pack("{ss}", "name", "s"), "POST /v1/volumes/%" PRIu64 "/snapshots",
                        v->group->id);
}

void writers_play(struct managed *s)
{
    struct race *r = s->race = must_calloc(1, sizeof *r);
    r->sim = s;
    r->rng.state = sim_rand(s->world);

    /* A fault of a disk can make a creation fail. */
    for (unsigned n_failures = 0; !create_volume(r); n_failures++) {
        if (r->volume->group || n_failures == 3) {
            managed_fail(s, "the volume of the writers cannot be created");
            return;
        }
        managed_wait(s, NULL, 10 * NS_PER_S);
    }

    checks_models(s->trial.checks)->on_chosen = on_chosen;
    checks_models(s->trial.checks)->user = r;
    for_each_machine(m, r)
        start_machine(r, m);

    for (uint64_t n = pick(s, 20, 60); n > 0 && !s->cluster->broken; n--) {
        /* Half of the steps meet a lock that is being taken or released. */
        r->is_deciding = false;
        managed_wait(s, chance(s, 2) ? &r->is_deciding : NULL, pick(s, 1, 2000) * NS_PER_MS);
        managed_wait(s, NULL, pick(s, 0, 3000) * 1000);

        uint64_t choice = pick(s, 0, 9);
        if (choice < 5)
            operate(s, r->volume->group->id);
        else if (choice < 7)
            disturb_path(r);
        else if (choice < 9)
            managed_disturb(s);
        else
            managed_fault(s);
    }

    r->is_stopped = true;
    for_each_machine(m, r)
        stop_machine(m);
}

/* ---- the end ---- */

static bool write_once(struct slot *c)
{
    struct managed *s = c->machine->race->sim;
    dial(c);
    managed_wait(s, &c->has_verdict, 60 * NS_PER_S);
    if (c->nbd.state != NBD_CLIENT_READY || (c->nbd.flags & NBD_FLAG_READ_ONLY))
        return false;

    send_write(c);
    managed_wait(s, &c->has_reply, 60 * NS_PER_S);
    if (!c->has_reply || c->io.error)
        return false;

    hang_up(c, true);
    return true;
}

void writers_check_end(struct managed *s)
{
    struct race *r = s->race;
    uint64_t id = r->volume->group->id;
    for (unsigned i = 0; i < 60 && r->label.rewrite != LABEL_REWRITE_NONE; i++)
        managed_wait(s, NULL, NS_PER_S);

    bool is_free = operator_ask(s, NULL, "DELETE /v1/volumes/%" PRIu64 "/attachment?force", id) &&
                   operator_ask(s, allow_both(), "PATCH /v1/volumes/%" PRIu64, id);
    if (!is_free) {
        managed_fail(s, "lock: the operator cannot end it in a healthy cluster");
        return;
    }

    for_each_machine(m, r)
        if (!s->cluster->broken && !write_once(m->slot))
            fail_machine(m, "it cannot write after the other has left");
}
