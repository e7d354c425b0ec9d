/* SPDX-License-Identifier: Apache-2.0 */
/* The scenes of chained writes (docs/internals/chained-writes.md): what they gain, and what a fault
 * of the passing voter costs. */
#include "base/util/crc32c.h"
#include "base/wire/codec.h"
#include "nbdserver/volume/volume_internal.h"
#include "tests/sim/load/load.h"

#define ENTRY_BYTES (256 * KIB)
#define MBIT_PER_S UINT64_C(125000)
#define WRONG_BYTE 0xbd /* A wrong block consists of it. */

enum chain_fault {
    STOPPED,
    KILLED,
    POWERLESS,
    SLOW_PROCESS,
    SLOW_FROM_HOLDER,
    SLOW_TO_LAST,
    HUNG_DISK,
    ISOLATED,
    CUT_FROM_HOLDER,
    CUT_FROM_LAST,
    DAMAGES_BLOCKS,
    FORGES_BLOCKS, /* The checksums in its messages match the wrong blocks. */
    N_FAULTS
};

static const char *const fault_names[N_FAULTS] = {"is stopped",
                                                  "is killed",
                                                  "loses power",
                                                  "becomes slow",
                                                  "gets a slow link from the holder",
                                                  "gets a slow link to the last voter",
                                                  "gets a hung disk",
                                                  "is cut off",
                                                  "is cut off from the holder",
                                                  "is cut off from the last voter",
                                                  "damages blocks",
                                                  "forges blocks"};

/* The fault occurs when the nth message of this type is sent in the chain. */
static const struct chain_step {
    enum msg_type type;
    unsigned nth;
} steps[] = {{MSG_CHAINED, 1}, {MSG_PULL, 1},    {MSG_PULLED, 1},  {MSG_CHAINED, 40},
             {MSG_PULL, 40},   {MSG_ACCEPT, 40}, {MSG_PULLED, 40}, {MSG_ACCEPTED, 40}};

/* The network's filter has no argument for this state. */
static struct {
    struct load *load;
    uint64_t direct_entry_ns; /* The time in which the holder's link carries all copies of one. */
    struct chain_step step;
    unsigned n_seen; /* The messages of the step's type so far. */
    enum chain_fault fault;
    struct load_disk *passing, *last; /* NULL before the fault. */
    uint32_t wrong_flow;              /* The next bytes of this flow are the blocks of a PULLED. */
    uint8_t wrong_block[BLOCK_SIZE];
} scene;

static struct volume *open_volume(void)
{
    return load_find_open(scene.load->volume);
}

/* ---- the cluster ---- */

/* Each host has a link of this speed. The first `n_voters` disks have the volume. */
static struct load_volume *start(struct load *l, unsigned n_voters, bool has_local_copy,
                                 uint64_t mbit)
{
    memset(&scene, 0, sizeof scene);
    scene.load = l;
    scene.direct_entry_ns =
        (n_voters - has_local_copy) * ENTRY_BYTES * NS_PER_S / (mbit * MBIT_PER_S);
    sim_config(l->world)->port.bytes_per_s = mbit * MBIT_PER_S;
    l->n_disks = n_voters + 1;
    l->wal_bytes = 64 * MIB;
    load_start(l);
    if (has_local_copy) {
        struct node moved = l->frontend[0].node;
        TEXT_SET(moved.host, l->disk[0].node.host);
        book_publish(l->book, &moved);
    }

    load_print(l, "%u copies, %u of them local, at %u Mbit/s", n_voters, has_local_copy,
               (unsigned)mbit);
    struct load_volume *v = load_add_volume(l, 0, (1u << n_voters) - 1);
    load_connect_from(v);
    return v;
}

static uint64_t count_written_bytes(const struct load_volume *v)
{
    return v->tally.requests * v->pattern.bytes;
}

/* Local connections pass no link. */
static uint64_t count_sent_bytes(struct load *l)
{
    uint64_t bytes = 0;
    for (unsigned i = 0; i < l->n_disks; i++)
        bytes += sim_link(l->world, l->frontend[0].node.host, l->disk[i].node.host)->carried_bytes;
    return bytes;
}

/* ---- the scene `chain` ---- */

static void on_pulled(void *user, const struct rpc_result *r)
{
    *(int *)user = !r->error && r->reply->type == MSG_PULLED;
}

/* Returns true if the second disk gives the newest entry to a daemon that claims to be `asker`. */
static bool is_given_entry(struct load *l, const struct load_disk *asker)
{
    const struct proposer *p = open_volume()->lead->proposer;
    struct msg pull = {
        .type = MSG_PULL, .group = l->volume->group, .u.fetch.at = {p->chosen, p->ballot}};
    int result = -1;
    struct rpc *rpc = rpc_new(l->clients, l->book, &asker->node, sim_tls(l->world));
    rpc_call(rpc, &l->disk[1].node.identity, &pull, NS_PER_S, on_pulled, &result);
    (void)LOAD_AWAIT(l, result >= 0, WAIT_MAX_NS);
    rpc_free(rpc);
    return result == 1;
}

static void expect_gain(struct load_volume *v, unsigned n_sent_copies, uint64_t mbit)
{
    struct load *l = v->load;
    load_wait(l, 1500 * NS_PER_MS);
    uint64_t sent_before = count_sent_bytes(l), seconds = 2;
    load_reset_tallies(l);
    load_wait(l, seconds * NS_PER_S);

    uint64_t written = max_u64(count_written_bytes(v), 1);
    unsigned sent_percent = (unsigned)(100 * (count_sent_bytes(l) - sent_before) / written);
    unsigned link_percent =
        (unsigned)(100 * n_sent_copies * written / seconds / (mbit * MBIT_PER_S));
    bool is_good = sent_percent <= 100 * n_sent_copies + 20 &&
                   link_percent >= (v->pattern.depth > 1 ? 85 : 70);
    (is_good ? load_print : load_fail)(l,
                                       "at depth %u, the holder sends %u %% of the written bytes, "
                                       "and the needed %u00 %% fill %u %% of its link",
                                       v->pattern.depth, sent_percent, n_sent_copies, link_percent);
}

static void expect_no_chain(struct load_volume *v, const char *when)
{
    load_wait(v->load, 2 * NS_PER_S);
    uint64_t bytes = v->load->result->failed ? 0 : open_volume()->env.chained_bytes;
    (bytes == 0 && v->tally.requests > 0 ? load_print : load_fail)(
        v->load, "%s, %u of %u MiB are chained", when, (unsigned)(bytes / MIB),
        (unsigned)(count_written_bytes(v) / MIB));
}

void load_play_chain(struct load *l)
{
    static const struct {
        unsigned n_voters, depth, mbit;
        bool has_local_copy, is_coded;
        enum sim_drive_kind drive;
        const char *why_not; /* NULL if writes must be chained. */
    } variants[] = {
        {3, 8, 1000, true, false, SIM_SATA_SSD, NULL},
        {3, 1, 1000, true, false, SIM_NVME, NULL},
        {3, 32, 400, true, false, SIM_SATA_SSD, NULL},
        {3, 8, 400, false, false, SIM_NVME, NULL},
        {5, 8, 400, true, false, SIM_NVME, NULL},
        {3, 8, 25000, true, false, SIM_HARD_DISK, "while the disks are the limit"},
        {2, 8, 200, false, false, SIM_NVME, "with two copies"},
        {3, 8, 200, true, true, SIM_NVME, "in a coded volume"},
    };
    __auto_type x = variants[l->variant % ARRAY_LEN(variants)];
    sim_config(l->world)->drive = sim_drive_draw(l->world, x.drive);
    l->is_coded = x.is_coded;
    struct load_volume *v = start(l, x.n_voters, x.has_local_copy, x.mbit);
    load_run_pattern(v, (struct load_pattern){.bytes = MIB, .depth = x.depth});
    if (x.why_not) {
        expect_no_chain(v, x.why_not);
        return;
    }

    expect_gain(v, x.n_voters - x.has_local_copy - 1, x.mbit);
    load_drain(l);
    if (!l->result->failed && !is_given_entry(l, &l->disk[2]))
        load_fail(l, "a voter does not get an entry");
    if (!l->result->failed && is_given_entry(l, &l->disk[x.n_voters]))
        load_fail(l, "a disk without a part in the volume gets an entry");
}

/* ---- the scene `chain-shared` ---- */

/* Returns the chosen bytes that the slowest voter of any volume has not received. */
static uint64_t find_largest_lag(struct load *l)
{
    uint64_t most = 0;
    for_each_volume(v, l) {
        const struct group_session *g = load_find_open(v)->lead;
        const struct proposer *p = g->proposer;
        for (unsigned k = 0; k < p->committed.n_voters; k++) {
            uint64_t received = p->replica[members_find_link(g, &p->committed.voter[k])].received;
            most = max_u64(most, minus_u64(p->chosen, received) * ENTRY_BYTES);
        }
    }
    return most;
}

/* Several volumes of one holder stream. Each start changes the speed that the others have measured,
 * and each chain changes the load on the holder's connections. The chains may end, but no voter may
 * fall far behind. */
void load_play_chain_shared(struct load *l)
{
    static const unsigned speeds_mbit[] = {80, 400, 1000}, counts[] = {2, 3, 6};
    unsigned mbit = speeds_mbit[l->variant % ARRAY_LEN(speeds_mbit)];
    unsigned n_volumes = counts[l->variant / ARRAY_LEN(speeds_mbit) % ARRAY_LEN(counts)];
    uint64_t mib_ns = MIB * NS_PER_S / (mbit * MBIT_PER_S);

    sim_config(l->world)->drive = sim_drive_draw(l->world, SIM_NVME);
    start(l, 3, true, mbit);
    while (l->n_volumes < n_volumes)
        load_connect_from(load_add_volume(l, 0, DISKS(0, 1, 2)));

    for_each_volume(v, l) {
        load_run_pattern(v, (struct load_pattern){.bytes = MIB, .depth = load_draw(l, 1, 8)});
        load_wait(l, load_draw(l, 0, 24) * mib_ns);
    }

    uint64_t sent_before = count_sent_bytes(l), end_ns = sim_now(l->world) + 300 * mib_ns;
    uint64_t lag = 0;
    load_reset_tallies(l);
    while (sim_now(l->world) < end_ns && load_step(l, sim_now(l->world) + NS_PER_MS))
        lag = max_u64(lag, find_largest_lag(l));
    if (l->result->failed)
        return;

    uint64_t written = 1, n_breaks = 0;
    for_each_volume(v, l) {
        written += count_written_bytes(v);
        n_breaks += load_find_open(v)->env.n_chain_breaks;
    }

    unsigned sent_percent = (unsigned)(100 * (count_sent_bytes(l) - sent_before) / written);
    bool is_good = sent_percent <= 210 && lag <= 16 * MIB;
    (is_good ? load_print : load_fail)(
        l, "%u volumes: the holder sends %u %% of the written bytes; %u breaks; lag %u MiB",
        n_volumes, sent_percent, (unsigned)n_breaks, (unsigned)(lag / MIB));
}

/* ---- the scene `chain-faults` ---- */

static struct load_disk *disk_of_link(uint32_t link)
{
    struct load_disk *d = scene.load->disk;
    while (!uuid_same_disk(&d->node.identity, &open_volume()->lead->link[link].member))
        d++;
    return d;
}

/* A voter that is four times as slow as the direct way is never silent for long. */
static void apply_fault(void *user)
{
    struct load *l = scene.load;
    struct load_disk *d = scene.passing;
    const char *holder = l->frontend[0].node.host, *passing = d->node.host,
               *last = scene.last->node.host;
    uint32_t direct_ns_per_kib = (uint32_t)(scene.direct_entry_ns * KIB / ENTRY_BYTES);
    load_print(l, "%s %s", passing, fault_names[scene.fault]);

    switch (scene.fault) {
    case STOPPED:
        sim_pause(d->process);
        break;
    case KILLED:
    case POWERLESS:
        sim_reactor_crash(d->process, scene.fault == KILLED ? SIM_KILL : SIM_POWER);
        d->process = NULL;
        break;
    case SLOW_PROCESS: /* It pays for receiving and for sending. */
        sim_cpu(d->process)->mib_ns = 2 * KIB * direct_ns_per_kib;
        break;
    case SLOW_FROM_HOLDER:
        sim_link(l->world, holder, passing)->ns_per_kib = 4 * direct_ns_per_kib;
        break;
    case SLOW_TO_LAST: /* This is faster than the direct way, but slower than the writes. */
        sim_link(l->world, passing, last)->ns_per_kib = direct_ns_per_kib * 9 / 10;
        break;
    case HUNG_DISK:
        sim_dir_drive(d->dirs.top)->request_ns = NS_PER_S;
        break;
    case ISOLATED:
    case CUT_FROM_HOLDER:
    case CUT_FROM_LAST:
        if (scene.fault != CUT_FROM_LAST)
            sim_cut(l->world, passing, holder);
        if (scene.fault != CUT_FROM_HOLDER)
            sim_cut(l->world, passing, last);
        break;
    default: /* See pass_wrong_blocks(). */
        break;
    }
}

static const struct wire_header *header_of(const struct segment *s)
{
    const struct wire_header *h = (const void *)s->ptr;
    return !s->buf && s->len >= sizeof *h && h->magic == WIRE_MAGIC ? h : NULL;
}

static void await_step(const struct wire_header *h)
{
    const struct session_chain *chain = &open_volume()->lead->chain;
    if (chain->state != CHAIN_ON || h->type != scene.step.type || ++scene.n_seen < scene.step.nth)
        return;
    scene.passing = disk_of_link(chain->passing);
    scene.last = disk_of_link(chain->last);
    load_print(scene.load, "the fault follows %s number %u", wire_type_name(h->type), scene.n_seen);

    /* The fault hits before the message leaves, or while it is on its way. */
    struct sim_world *w = scene.load->world;
    uint64_t delay_ns =
        sim_chance(w, 2) ? 0 : sim_draw(w, (struct sim_range){0, scene.direct_entry_ns});
    sim_at(w, sim_now(w) + delay_ns, apply_fault, NULL);
}

/* Replaces the first block of each PULLED. Returns false if it has not sent the segment. */
static bool pass_wrong_blocks(uint32_t flow, const struct segment *s)
{
    struct sim_world *w = scene.load->world;
    if (flow == scene.wrong_flow) {
        scene.wrong_flow = 0;
        sim_flow_send(w, flow, &(struct segment){NULL, scene.wrong_block, BLOCK_SIZE});
        sim_flow_send(
            w, flow,
            &(struct segment){s->buf, (const uint8_t *)s->ptr + BLOCK_SIZE, s->len - BLOCK_SIZE});
        return true;
    }
    if (!header_of(s) || header_of(s)->type != MSG_PULLED)
        return false;
    scene.wrong_flow = flow;
    if (scene.fault != FORGES_BLOCKS)
        return false;

    struct {
        struct wire_header header;
        struct entry_format entry;
        uint32_t crc[ENTRY_MAX_BLOCKS];
    } frame;
    memcpy(&frame, s->ptr, s->len);
    frame.crc[0] = crc32c(scene.wrong_block, BLOCK_SIZE);
    frame.header.body_crc = crc32c(&frame.entry, frame.header.body_len);
    frame.header.header_crc = wire_header_crc(&frame.header);
    sim_flow_send(w, flow, &(struct segment){NULL, (const uint8_t *)&frame, s->len});
    return true;
}

static void filter(const char *from, const char *to, uint32_t flow, const struct segment *segs,
                   unsigned n)
{
    for (const struct segment *s = segs; s < segs + n; s++) {
        if (!scene.passing && header_of(s))
            await_step(header_of(s));
        bool lies = scene.passing && scene.fault >= DAMAGES_BLOCKS &&
                    strcmp(from, scene.passing->node.host) == 0;
        if (!lies || !pass_wrong_blocks(flow, s))
            sim_flow_send(scene.load->world, flow, s);
    }
}

static void check_written(void *user, struct sim_disk *d, uint64_t off, const uint8_t *data,
                          uint64_t len, unsigned flags)
{
    for (uint64_t at = 0; at + BLOCK_SIZE <= len; at += BLOCK_SIZE)
        if (memcmp(data + at, scene.wrong_block, BLOCK_SIZE) == 0)
            load_fail(user, "a voter stores a wrong block from the passing voter");
}

struct aftermath {
    unsigned n_pauses;
    uint64_t longest_gap_ns; /* Between two replies to the client. */
    uint64_t most_lag_slots; /* Of the last voter. */
};

static struct aftermath observe(struct load_volume *v, uint64_t ns, uint64_t usual_gap_ns)
{
    struct load *l = v->load;
    const struct group_session *g = open_volume()->lead;
    const struct proposer_replica *last =
        &g->proposer->replica[members_find_link(g, &scene.last->node.identity)];
    struct aftermath a = {0};
    uint64_t end_ns = sim_now(l->world) + ns, n_replies = 0, replied_ns = sim_now(l->world);

    load_reset_tallies(l);
    while (sim_now(l->world) < end_ns && load_step(l, sim_now(l->world) + NS_PER_MS)) {
        uint64_t gap_ns = sim_now(l->world) - replied_ns;
        a.longest_gap_ns = max_u64(a.longest_gap_ns, gap_ns);
        a.most_lag_slots =
            max_u64(a.most_lag_slots, minus_u64(g->proposer->chosen, last->received));
        if (v->tally.requests == n_replies)
            continue;
        a.n_pauses += gap_ns > usual_gap_ns;
        n_replies = v->tally.requests;
        replied_ns = sim_now(l->world);
    }
    return a;
}

/* The bounds are those of docs/internals/chained-writes.md#cost-of-a-fault. */
static void check_cost(struct load_volume *v)
{
    struct load *l = v->load;
    uint64_t ns = 2500 * NS_PER_MS,
             request_ns = v->pattern.bytes / ENTRY_BYTES * scene.direct_entry_ns;
    struct aftermath a = observe(v, ns, 2 * request_ns + 50 * NS_PER_MS);
    uint64_t bound_ns = 100 * NS_PER_MS + 8 * scene.direct_entry_ns + request_ns;
    unsigned percent = (unsigned)(100 * v->tally.requests * request_ns / ns);
    unsigned n_breaks = (unsigned)open_volume()->env.n_chain_breaks;
    unsigned lag_mib = (unsigned)(a.most_lag_slots * ENTRY_BYTES / MIB);

    load_print(
        l,
        "%u pauses; longest gap %.0f of %.0f ms; %u %% of the direct rate; %u breaks; lag %u MiB",
        a.n_pauses, (double)a.longest_gap_ns / 1e6, (double)bound_ns / 1e6, percent, n_breaks,
        lag_mib);
    if (a.longest_gap_ns > bound_ns || a.n_pauses > 1)
        load_fail(l, "writes pause %u times, for up to %.0f ms; one pause of %.0f ms is allowed",
                  a.n_pauses, (double)a.longest_gap_ns / 1e6, (double)bound_ns / 1e6);
    if (percent < 75)
        load_fail(l, "writes have %u %% of the rate of the direct way", percent);
    if (n_breaks > 5)
        load_fail(l, "the chain breaks %u times", n_breaks);
    if (lag_mib > 16)
        load_fail(l, "the last voter falls behind by %u MiB", lag_mib);
}

void load_play_chain_faults(struct load *l)
{
    static const struct load_pattern patterns[] = {{.bytes = MIB, .depth = 1},
                                                   {.bytes = ENTRY_BYTES, .depth = 8},
                                                   {.bytes = MIB, .depth = 8},
                                                   {.bytes = MIB, .depth = 32}};
    sim_config(l->world)->drive = sim_drive_draw(l->world, load_draw(l, SIM_SATA_SSD, SIM_NVME));
    unsigned n_voters = load_draw(l, 0, 7) == 0 ? 5 : 3;
    bool has_local_copy = load_draw(l, 0, 3) > 0;
    struct load_volume *v = start(l, n_voters, has_local_copy, load_draw(l, 150, 600));

    scene.fault = l->variant % N_FAULTS;
    scene.step = steps[l->variant / N_FAULTS % ARRAY_LEN(steps)];
    memset(scene.wrong_block, WRONG_BYTE, BLOCK_SIZE);
    sim_config(l->world)->filter = filter;
    sim_set_tap(l->world, &(struct sim_tap){.written = check_written, .user = l});
    load_run_pattern(v, patterns[load_draw(l, 0, ARRAY_LEN(patterns) - 1)]);
    if (!LOAD_AWAIT(l, scene.passing != NULL, 10 * NS_PER_S)) {
        load_fail(l, "no write is chained");
        return;
    }
    check_cost(v);

    /* The final reads must find all writes without the passing voter. */
    if (scene.passing->process)
        load_kill_disk(scene.passing);
}

/* ---- the scene `chain-slow` ---- */

/* The voters' links are a little slower than the holder's, so the last voter falls behind. The
 * holder must repeat that lag when the passing voter fails. */
void load_play_chain_slow(struct load *l)
{
    unsigned mbit = load_draw(l, 28, 60);
    sim_config(l->world)->drive = sim_drive_draw(l->world, SIM_NVME);
    sim_config(l->world)->chunk_max = 16 * KIB;
    struct load_volume *v = start(l, 3, true, mbit);
    for (unsigned i = 1; i < 3; i++)
        sim_port(l->world, l->disk[i].node.host, SIM_OUT)->bytes_per_s = mbit * MBIT_PER_S * 3 / 4;

    const struct session_chain *chain = &open_volume()->lead->chain;
    uint32_t depth = l->variant / 2 % 2 ? 64 : 8;
    load_run_pattern(v, (struct load_pattern){.bytes = ENTRY_BYTES, .depth = depth});
    if (!LOAD_AWAIT(l, chain->state == CHAIN_ON && chain->bytes >= 24 * MIB, WAIT_MAX_NS)) {
        load_fail(l, "no chain lasts");
        return;
    }

    scene.passing = disk_of_link(chain->passing);
    scene.last = disk_of_link(chain->last);
    scene.fault = l->variant % 2 ? KILLED : POWERLESS;
    apply_fault(NULL);

    uint64_t gap_ns = observe(v, 4 * NS_PER_S, 0).longest_gap_ns;
    (gap_ns <= 650 * NS_PER_MS ? load_print : load_fail)(l, "writes pause for %.0f ms",
                                                         (double)gap_ns / 1e6);
}
