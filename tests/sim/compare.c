/* SPDX-License-Identifier: Apache-2.0 */
/* The functions of cluster.h that compare the replicas with each other. */
#include <errno.h>
#include <stdio.h>

#include "base/util/crc32c.h"
#include "replica/resync/behind.h"
#include "tests/sim/peek.h"

#define COMPARE_TRIES 20u

/* EXEMPT(damaged_disk) */
static bool takes_part(const struct machine *n)
{
    return n->ready && !n->refused && cluster_votes(&n->cluster->members, n) &&
           replica_find_group(n->replica, SIM_GROUP);
}

bool cluster_is_in_sync(struct cluster *c)
{
    uint64_t applied = 0;
    unsigned level = 0;
    for (unsigned i = 0; i < c->n_nodes; i++) {
        struct machine *n = &c->node[i];
        if (n->absent)
            continue;
        if ((!n->ready && !n->refused) || (n->ready && n->replica->storage_lost))
            return false;
        if (n->replaced && n->ready && replica_find_group(n->replica, SIM_GROUP))
            cluster_fail(
                c, "%s is a new disk and takes part in a group that it was never made a member of",
                n->host);
        if (!takes_part(n))
            continue;
        struct replica_group *g = replica_find_group(n->replica, SIM_GROUP);
        uint64_t a = store_applied(n->replica->store, SIM_GROUP);
        if (g->acceptor.needs_resync || a != g->acceptor.commit ||
            paxos_log_last(&g->acceptor.log).slot != a || (level > 0 && a != applied))
            return false;
        applied = a;
        level++;
    }
    return level >= membership_quorum_size(c->members.n_voters);
}

void cluster_describe(struct cluster *c, char *to, size_t cap)
{
    size_t n = 0;
    for (unsigned i = 0; i < c->n_nodes && n < cap; i++) {
        struct machine *nd = &c->node[i];
        struct replica_group *g = nd->ready ? replica_find_group(nd->replica, SIM_GROUP) : NULL;
        if (nd->absent)
            continue;
        if (!g) {
            n += (size_t)snprintf(to + n, cap - n, "[%s %s] ", nd->host,
                                  nd->refused ? "refuses its disk"
                                  : nd->ready ? "is a new disk"
                                              : "is down");
            continue;
        }
        n += (size_t)snprintf(
            to + n, cap - n, "[%s%s floor %llu applied %llu commit %llu last %llu%s catch-up %d] ",
            nd->host, cluster_votes(&c->members, nd) ? "" : " (no voter)",
            (unsigned long long)g->acceptor.log.base.slot,
            (unsigned long long)store_applied(nd->replica->store, SIM_GROUP),
            (unsigned long long)g->acceptor.commit,
            (unsigned long long)paxos_log_last(&g->acceptor.log).slot,
            g->acceptor.needs_resync ? " needs resync" : "", (int)behind_state(g)->catchup);
    }
}

struct range_read {
    struct store_read read;
    bool done;
};

static void on_blocks(struct store_read *r)
{
    container_of(r, struct range_read, read)->done = true;
}

static bool range_is_read(void *user)
{
    return ((struct range_read *)user)->done;
}

/* A read of damaged blocks must get them repaired within a minute. */
static const char *read_range(struct machine *n, const struct store_read *what,
                              struct range_read *im)
{
    struct cluster *c = n->cluster;
    static char text[160];
    for (unsigned tries = 0; tries < 60; tries++) {
        *im = (struct range_read){.read = *what};
        im->read.fn = on_blocks;
        store_read(peek_store(machine_shard_of(n, what->group)), &im->read);
        if (!sim_run_until(c->world, range_is_read, im, 60 * NS_PER_S))
            return "a store did not answer a read within a minute";
        if (im->read.err != -EBADMSG)
            break;
        buf_unref(im->read.buf);
        im->read.buf = NULL;
        sim_run_for(c->world, NS_PER_S);
        if (c->broken || !n->ready)
            return "a replica ended while it was read";
    }
    if (!im->read.err)
        return NULL;
    snprintf(text, sizeof text, "%s could not read blocks %llu + %u: %s", n->host,
             (unsigned long long)what->block, what->nblocks, strerror(-im->read.err));
    return text;
}

const char *cluster_read(struct machine *n, const struct store_read *what,
                         const struct store_read **ret)
{
    static struct range_read im;
    const char *wrong = read_range(n, what, &im);
    *ret = &im.read;
    if (im.done)
        buf_unref(im.read.buf);
    return wrong;
}

static bool differs(const struct store_read *a, const struct store_read *b, uint32_t i,
                    uint32_t *crc_a, uint32_t *crc_b)
{
    *crc_a = a->zero[i / 64] >> (i % 64) & 1 ? CRC32C_ZERO_BLOCK : a->crc[i];
    *crc_b = b->zero[i / 64] >> (i % 64) & 1 ? CRC32C_ZERO_BLOCK : b->crc[i];
    return *crc_a != *crc_b;
}

static const char *compare_parity(const struct store_read *const read[ERASURE_MEMBERS])
{
    for (uint32_t k = 0; k < read[0]->nblocks; k++) {
        uint32_t sum = 0;
        for (unsigned i = 0; i < ERASURE_MEMBERS; i++)
            sum ^= read[i]->zero[k / 64] >> (k % 64) & 1 ? CRC32C_ZERO_BLOCK : read[i]->crc[k];
        if (sum != CRC32C_ZERO_BLOCK)
            return "a stripe does not match its parity";
    }
    return NULL;
}

/* Compares one range of all replicas with the first. Sets *ret_moved if a session began meanwhile,
 * so that they were read at different slots. */
static const char *compare_range(struct cluster *c, uint64_t block, uint32_t n, bool *ret_moved)
{
    static char text[160];
    static struct range_read im[SIM_NODES];
    const char *wrong = NULL;
    const struct store_read *read[SIM_NODES];
    unsigned n_read = 0;
    int first = -1;
    for (unsigned i = 0; i < c->n_nodes && !wrong; i++) {
        if (!takes_part(&c->node[i]) || member_is_witness(&c->node[i].member))
            continue;
        wrong = read_range(&c->node[i],
                           &(struct store_read){.group = SIM_GROUP, .block = block, .nblocks = n},
                           &im[i]);
        if (wrong)
            break;
        read[n_read++] = &im[i].read;
        if (first < 0) {
            first = (int)i;
            continue;
        }
        const struct store_read *a = &im[first].read, *b = &im[i].read;
        uint32_t crc_a, crc_b;
        *ret_moved |= a->applied != b->applied;
        if (c->sizes.is_coded && n_read == ERASURE_MEMBERS && !*ret_moved)
            wrong = compare_parity(read);
        for (uint32_t k = 0; k < n && !c->sizes.is_coded && !wrong && !*ret_moved; k++)
            if (differs(a, b, k, &crc_a, &crc_b)) {
                snprintf(text, sizeof text,
                         "block %llu: replica %d has %08x at slot %llu, replica %u has %08x at "
                         "slot %llu",
                         (unsigned long long)(block + k), first + 1, crc_a,
                         (unsigned long long)a->applied, i + 1, crc_b,
                         (unsigned long long)b->applied);
                wrong = text;
            }
    }
    for (unsigned i = 0; i < c->n_nodes; i++) {
        if (im[i].done)
            buf_unref(im[i].read.buf);
        im[i].done = false;
    }
    return wrong;
}

static bool stays_level(void *user)
{
    return cluster_is_in_sync(user);
}

const char *cluster_compare_replicas(struct cluster *c)
{
    uint64_t n_blocks = c->sizes.volume_bytes / sizes_unit_bytes(&c->sizes);
    const char *wrong = NULL;
    unsigned tries = 0;
    for (uint64_t block = c->sizes.unused_bytes / sizes_unit_bytes(&c->sizes);
         block < n_blocks && !wrong;) {
        bool moved = false;
        wrong = compare_range(c, block,
                              n_blocks - block < ENTRY_MAX_BLOCKS ? (uint32_t)(n_blocks - block)
                                                                  : ENTRY_MAX_BLOCKS,
                              &moved);
        if (!moved)
            block += ENTRY_MAX_BLOCKS;
        else if (++tries == COMPARE_TRIES ||
                 !sim_run_until(c->world, stays_level, c, 60 * NS_PER_S))
            wrong = "they do not stay at one slot although no client writes";
    }
    return wrong;
}
