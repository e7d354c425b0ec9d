/* SPDX-License-Identifier: Apache-2.0 */
/* The scenes in which a voter returns while a stream fills the links or the drives (F24 and F25 in
 * docs/internals/load.md). */
#include "nbdserver/volume/volume_internal.h"
#include "tests/sim/load/load.h"

#define MBIT_PER_S UINT64_C(125000)
#define RETAIN_BYTES (8 * MIB)
#define MISSED_MIB 32u

static const struct proposer_replica *last_voter_of(const struct load_volume *v)
{
    const struct group_session *g = load_find_open(v)->lead;
    return &g->proposer->replica[members_find_link(g, &v->load->disk[2].node.identity)];
}

static bool is_current(const struct load_volume *v)
{
    const struct proposer_replica *r = last_voter_of(v);
    uint64_t lag_slots = minus_u64(load_find_open(v)->lead->proposer->chosen, r->acked);
    return r->stream == STREAM_OPEN && lag_slots * 256 * KIB <= RETAIN_BYTES / 4;
}

static double mib_per_s(const struct load_volume *v)
{
    uint64_t ns = max_u64(sim_now(v->load->world) - v->load->tallies_began_ns, 1);
    return (double)v->tally.requests * 1e9 / (double)ns;
}

/* The first disk is on the holder's host, so a catch-up from it shares the stream's link. */
static struct load_volume *start_stream(struct load *l, uint64_t mbit, uint64_t drive_mib_per_s)
{
    struct sim_config *c = sim_config(l->world);
    c->drive = sim_drive_draw(l->world, SIM_NVME);
    c->drive.bytes_per_s = drive_mib_per_s * MIB;
    c->port.bytes_per_s = mbit * MBIT_PER_S;
    l->retain_bytes = RETAIN_BYTES;
    l->wal_bytes = 512 * MIB;
    load_start(l);

    struct node moved = l->frontend[0].node;
    TEXT_SET(moved.host, l->disk[0].node.host);
    book_publish(l->book, &moved);

    struct load_volume *v = load_add_volume(l, 0, DISKS(0, 1, 2));
    load_connect_from(v);
    load_run_pattern(v, (struct load_pattern){.bytes = MIB, .depth = 4});
    load_wait(l, NS_PER_S);
    return v;
}

/* Returns the stream's rate in MiB/s while the voter was away. */
static double restart_last_voter(struct load_volume *v, uint64_t drive_bytes_per_s)
{
    struct load *l = v->load;
    load_kill_disk(&l->disk[2]);
    load_reset_tallies(l);
    (void)LOAD_AWAIT(l, v->tally.requests >= MISSED_MIB, WAIT_MAX_NS);
    double usual = mib_per_s(v);

    /* The start reads the whole WAL, and the voter must not miss much more meanwhile. */
    sim_dir_drive(l->disk[2].dirs.top)->bytes_per_s = 2000 * MIB;
    load_start_disk(&l->disk[2]);
    load_await_pending(l);
    sim_dir_drive(l->disk[2].dirs.top)->bytes_per_s = drive_bytes_per_s;
    load_reset_tallies(l);
    return usual;
}

void load_play_returning(struct load *l)
{
    static const struct {
        unsigned mbit, drive_mib_per_s, own_drive_mib_per_s;
    } variants[] = {{80, 2000, 2000}, {200, 2000, 2000}, {10000, 16, 16}, {10000, 24, 12}};
    __auto_type x = variants[l->variant % ARRAY_LEN(variants)];
    struct load_volume *v = start_stream(l, x.mbit, x.drive_mib_per_s);

    /* A second restart must not wait for the end of the rest that follows the first one. */
    unsigned n_restarts = x.own_drive_mib_per_s == x.drive_mib_per_s ? 2 : 1;
    for (unsigned i = 0; i < n_restarts; i++) {
        double usual = restart_last_voter(v, x.own_drive_mib_per_s * MIB);
        uint64_t limit_ns = 15 * NS_PER_S + (uint64_t)(4e9 * MISSED_MIB / usual);
        if (!LOAD_AWAIT(l, is_current(v), limit_ns))
            load_fail(l, "the voter is still behind after %.0f s", (double)limit_ns / 1e9);

        (mib_per_s(v) >= usual / 6 ? load_print : load_fail)(
            l, "the voter is current after %.1f s, and the stream had %.1f of %.1f MiB/s",
            (double)(sim_now(l->world) - l->tallies_began_ns) / 1e9, mib_per_s(v), usual);
        load_wait(l, NS_PER_S / 10);
    }
}

/* The voter's drive is far too slow, or its process hangs while the writes yield to it. */
void load_play_hopeless(struct load *l)
{
    bool hangs = l->variant % 2;
    struct load_volume *v = start_stream(l, 10000, 16);
    double usual = restart_last_voter(v, hangs ? 8 * MIB : 3 * MIB / 2);

    const struct write_pace *pace = &load_find_open(v)->lead->proposer->pace;
    if (!LOAD_AWAIT(l, pace->bytes_per_s != 0, 20 * NS_PER_S))
        load_fail(l, "the writes never yield to the voter");
    if (hangs)
        sim_pause(l->disk[2].process);

    load_reset_tallies(l);
    load_wait(l, 30 * NS_PER_S);
    (mib_per_s(v) >= usual / 2 ? load_print : load_fail)(
        l, "beside a hopeless voter, the stream has %.1f of %.1f MiB/s", mib_per_s(v), usual);
    load_kill_disk(&l->disk[2]);
}
