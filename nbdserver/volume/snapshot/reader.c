/* SPDX-License-Identifier: Apache-2.0 */
/*
 * See reader.h. A reader and the readers of its bases form a chain of *layers*. A read asks one
 * layer after the other for the blocks that are still missing.
 *
 * Invariants:
 * - Only a verified answer fills blocks. A member that lacks the snapshot never yields zeroes.
 * - A read has at most one attempt at each member. An attempt may outlive its read, so that a
 *   member that hangs is seen to be silent.
 * - A read that is not done always has its timer set.
 */
#include "nbdserver/volume/snapshot/reader.h"

#include <errno.h>
#include <stdlib.h>

#include "base/rpc/lookup.h"
#include "base/io/error.h"
#include "base/util/log.h"
#include "base/util/mark.h"
#include "nbdserver/volume/snapshot/answer.h"

#define ATTEMPT_TIMEOUT_NS (5 * NS_PER_S)
/* A member that has requests and answers none for this long is not waited for. The time is longer
 * while all members are slow, because a second attempt would then only add to the load. */
#define SILENT_NS (50 * NS_PER_MS)
#define SILENT_GAPS 4u
#define AVOID_NS NS_PER_S /* After a failure, other members are preferred for this long. */
#define RETRY_MIN_NS (2 * NS_PER_MS)
#define RETRY_DOUBLINGS_MAX 6u
#define LOOKUP_INTERVAL_NS (500 * NS_PER_MS)

struct voter {
    uint32_t n_attempts;
    uint64_t silent_since_ns; /* Valid while it has attempts. */
    uint64_t avoid_until_ns;
    uint64_t gap_ns, measured_ns; /* The longest recent silence before an answer with blocks. */
    bool is_unknown;              /* Its disk has last answered that it has no such member. */
};

struct attempt {
    struct list link, of_read;
    struct snapshot_reader *reader;
    struct snapshot_read *read; /* NULL if no read waits for it. */
    unsigned voter;
};

struct snapshot_reader {
    struct snapshot_reader_options options;
    struct clone_base snapshot;
    struct layout layout;
    struct membership membership;
    struct voter voter[MEMBERS_MAX];
    struct list reads, attempts;
    unsigned depth;  /* The number of layers above this one. */
    bool knows_base; /* If it does, and `base` is NULL, there is none. */
    struct snapshot_reader *base;
    struct lookup lookup;
    uint64_t next_lookup_ns;
    bool asks_disks;     /* The next lookup skips the managers, which may be out of date. */
    bool volume_is_gone; /* According to the last lookup. */
    struct error_filter log_filter;
};

static uint64_t now_of(const struct snapshot_reader *r)
{
    return io_now(r->options.reactor);
}

static void read_wait(struct snapshot_read *read, uint64_t delay_ns)
{
    timer_set(read->layer->options.reactor, &read->timer, now_of(read->layer) + delay_ns);
}

static void complain(struct snapshot_reader *r, const char *text)
{
    if (error_filter_admits(&r->log_filter, now_of(r), text))
        log_warning("snapshot %s of volume %s (id %llu): %s",
                    snapshot_id_text(&r->snapshot.snapshot.id).s, r->membership.label.name,
                    (unsigned long long)r->snapshot.group, text);
}

/* ---- members ---- */

static void attempt_free(struct attempt *a)
{
    a->reader->voter[a->voter].n_attempts--;
    list_remove(&a->link);
    list_remove(&a->of_read);
    free(a);
}

static void cancel_attempts(struct snapshot_reader *r)
{
    list_for_each_safe(l, &r->attempts) {
        struct attempt *a = container_of(l, struct attempt, link);
        rpc_cancel(r->options.rpc, a);
        attempt_free(a);
    }
}

void snapshot_reader_hint(struct snapshot_reader *r, const struct membership *hint)
{
    if (r->membership.n_voters > 0 && !membership_is_later(hint, &r->membership))
        return;
    bool has_moved = memcmp(hint->voter, r->membership.voter, sizeof hint->voter) != 0;
    MARK_IF(has_moved && r->membership.n_voters > 0, "reader: the members have moved");
    r->membership = *hint;
    if (!has_moved)
        return;
    cancel_attempts(r);
    memset(r->voter, 0, sizeof r->voter);
    list_for_each(l, &r->reads) {
        struct snapshot_read *read = container_of(l, struct snapshot_read, link);
        read->tried = read->bad = 0;
        read_wait(read, 0);
    }
}

/* A volume whose disks are merely away is not gone. */
static bool shows_deletion(const struct snapshot_reader *r, const struct lookup *l)
{
    unsigned n_unknown = 0;
    for (unsigned i = 0; i < r->membership.n_voters; i++)
        n_unknown += r->voter[i].is_unknown;
    bool left_its_disks = r->membership.n_voters == 0
                              ? l->n_disks_answered == l->n_disks
                              : membership_has_quorum(&r->membership, n_unknown);
    return r->membership.label.state == LABEL_DELETED ||
           (l->n_claims == 0 && left_its_disks &&
            (l->manager_answered || l->n_disks_answered == l->n_disks));
}

static void on_found(struct lookup *l)
{
    struct snapshot_reader *r = container_of(l, struct snapshot_reader, lookup);
    if (l->n_claims > 0)
        snapshot_reader_hint(r, &l->claim[0].found.membership);
    r->volume_is_gone = shows_deletion(r, l);
    r->asks_disks = !l->skips_managers && !list_empty(&r->reads) &&
                    container_of(r->reads.next, struct snapshot_read, link)->n_rounds > 1;
    lookup_end(l);
}

void snapshot_reader_look_again(struct snapshot_reader *r)
{
    if (r->lookup.reactor || now_of(r) < r->next_lookup_ns)
        return;
    r->next_lookup_ns = now_of(r) + LOOKUP_INTERVAL_NS;
    r->lookup = (struct lookup){.reactor = r->options.reactor,
                                .rpc = r->options.rpc,
                                .book = r->options.book,
                                .request.group = r->snapshot.group,
                                .skips_managers = r->asks_disks,
                                .done = on_found};
    lookup_start(&r->lookup);
}

static uint64_t silence_limit_ns(const struct snapshot_reader *r, uint64_t now)
{
    uint64_t gap_ns = UINT64_MAX;
    for (const struct voter *v = r->voter; v < r->voter + r->membership.n_voters; v++)
        if (v->measured_ns != 0 && now - v->measured_ns < ATTEMPT_TIMEOUT_NS)
            gap_ns = min_u64(gap_ns, v->gap_ns);
    return gap_ns == UINT64_MAX ? SILENT_NS : max_u64(SILENT_NS, SILENT_GAPS * gap_ns);
}

static uint64_t silence_ns(const struct voter *v, uint64_t now)
{
    return v->n_attempts > 0 ? now - v->silent_since_ns : 0;
}

static void note_answer(struct voter *v, bool has_blocks, uint64_t now)
{
    if (has_blocks) {
        v->gap_ns = max_u64(now - v->silent_since_ns, v->gap_ns - v->gap_ns / 8);
        v->measured_ns = now;
    }
    v->silent_since_ns = now;
}

/*
 * Returns the voter to ask next, or MEMBERS_MAX. Each MiB begins with another voter, so that the
 * voters share the load and cache different data. A voter that is late itself would not help a read
 * that already waits for another.
 */
static unsigned choose_voter(const struct snapshot_read *read)
{
    const struct snapshot_reader *r = read->layer;
    unsigned n = r->membership.n_voters, fallback = MEMBERS_MAX;
    uint32_t taken = read->tried;
    uint64_t now = now_of(r), limit_ns = silence_limit_ns(r, now);
    list_for_each(l, &read->attempts)
        taken |= 1u << container_of(l, struct attempt, of_read)->voter;
    for (unsigned k = 0; k < n; k++) {
        unsigned i = (unsigned)((read->range.block / CHUNK_BLOCKS + k) % n);
        uint64_t silent_ns = silence_ns(&r->voter[i], now);
        if (taken >> i & 1 || (silent_ns >= limit_ns / 2 && !list_empty(&read->attempts)))
            continue;
        if (silent_ns < limit_ns && now >= r->voter[i].avoid_until_ns)
            return i;
        if (fallback == MEMBERS_MAX)
            fallback = i;
    }
    return fallback;
}

/* ---- asking ---- */

static void on_answer(void *user, const struct rpc_result *result);

static void send_attempt(struct snapshot_read *read, unsigned voter)
{
    struct snapshot_reader *r = read->layer;
    struct attempt *a = calloc_must(1, sizeof *a);
    *a = (struct attempt){.reader = r, .read = read, .voter = voter};
    list_push_back(&r->attempts, &a->link);
    list_push_back(&read->attempts, &a->of_read);
    if (r->voter[voter].n_attempts++ == 0)
        r->voter[voter].silent_since_ns = now_of(r);
    read->tried |= 1u << voter;

    struct msg m = {.type = read->ask, .group = r->layout.root};
    if (read->ask == MSG_TABLE) {
        m.u.table.at = r->snapshot.snapshot.at;
    } else {
        struct group_range to = layout_map(&r->layout, read->range);
        m.group = to.group;
        m.u.read.block = to.block;
        m.u.read.nblocks = to.nblocks;
        m.u.read.most = read->contents.most;
        m.u.read.snapshot = r->snapshot.snapshot;
        m.u.read.born_after = read->changed_after;
        m.u.read.born_through =
            read->changed_after ? max_u64(read->changed_after, m.u.read.snapshot.at.slot) : 0;
    }
    rpc_call(r->options.rpc, &r->membership.voter[voter], &m, ATTEMPT_TIMEOUT_NS, on_answer, a);
}

/* Asks one more voter. After the last one, it begins a new round later. */
static void read_ask(struct snapshot_read *read)
{
    unsigned voter = choose_voter(read);
    if (voter < MEMBERS_MAX) {
        send_attempt(read, voter);
        read_wait(read, SILENT_NS);
        return;
    }
    MARK("reader: all voters were tried");
    read->tried = read->bad = 0; /* They may repair a damaged block meanwhile. */
    read_wait(read, RETRY_MIN_NS << min_u64(read->n_rounds++, RETRY_DOUBLINGS_MAX));
    snapshot_reader_look_again(read->layer);
}

static void read_detach(struct snapshot_read *read)
{
    for (struct list *l; (l = list_pop_front(&read->attempts));)
        container_of(l, struct attempt, of_read)->read = NULL;
}

void snapshot_read_cancel(struct snapshot_read *read)
{
    if (!read->layer)
        return;
    read_detach(read);
    list_remove(&read->link);
    timer_cancel(read->layer->options.reactor, &read->timer);
    read->layer = NULL;
}

static void read_end(struct snapshot_read *read, int error)
{
    snapshot_read_cancel(read);
    read->done(read, error);
}

static void enter_layer(struct snapshot_read *read, struct snapshot_reader *layer)
{
    list_remove(&read->link);
    list_push_back(&layer->reads, &read->link);
    read->layer = layer;
    read->next = 0;
    read->end = min_u64(read->end, layer->snapshot.size_blocks);
    read->by_block = false;
}

/* Returns the type of the next request and sets its range, or returns 0 if the read is complete. */
static uint16_t plan_request(struct snapshot_read *read)
{
    for (;; enter_layer(read, read->layer->base)) {
        read->range = contents_missing(&read->contents, read->next, read->end);
        if (read->by_block && read->range.nblocks > 0)
            read->range.nblocks = 1;
        if (read->range.nblocks > 0)
            return read->contents.ask;
        if (contents_missing(&read->contents, 0, read->end).nblocks == 0)
            return 0;
        if (!read->layer->knows_base)
            return MSG_TABLE;
        if (!read->layer->base)
            return 0;
        MARK_IF(read->layer->depth > 0, "reader: a read goes through several bases");
    }
}

/* Sends the next request. Returns false if the read is complete. */
static bool read_go_on(struct snapshot_read *read)
{
    read_detach(read);
    read->tried = read->bad = read->n_rounds = 0;
    read->began_ns = now_of(read->layer);
    read->ask = plan_request(read);
    if (read->ask != 0)
        read_ask(read);
    return read->ask != 0;
}

static void read_gone(struct snapshot_read *read)
{
    MARK("reader: the snapshot is gone");
    complain(read->layer, "it was deleted, so it cannot be read");
    read_end(read, ENOENT);
}

static bool expects_answer(const struct snapshot_read *read, uint64_t now)
{
    list_for_each(l, &read->attempts)
        if (silence_ns(&read->layer->voter[container_of(l, struct attempt, of_read)->voter], now) <
            silence_limit_ns(read->layer, now))
            return true;
    return false;
}

static void on_timer(struct timer *t)
{
    struct snapshot_read *read = container_of(t, struct snapshot_read, timer);
    struct snapshot_reader *r = read->layer;
    uint64_t now = now_of(r);
    uint64_t limit_ns = read->fail_after_ns ? read->fail_after_ns : r->options.fail_after_ns;
    if (read->ask == 0) {
        read_end(read, 0);
    } else if (read->n_rounds > 0 && r->volume_is_gone) {
        read_gone(read);
    } else if (read->n_rounds > 0 && limit_ns != 0 && now - read->began_ns >= limit_ns) {
        complain(r, "no replica has answered a read within --fail-after; see qbd status");
        read_end(read, EIO);
    } else if (expects_answer(read, now)) {
        read_wait(read, SILENT_NS);
    } else {
        MARK_IF(!list_empty(&read->attempts), "reader: a silent member is passed over");
        read_ask(read);
    }
}

void snapshot_read_start(struct snapshot_reader *r, struct snapshot_read *read)
{
    list_init(&read->link);
    list_init(&read->attempts);
    read->timer.fn = on_timer;
    read->end = UINT64_MAX;
    enter_layer(read, r);
    if (!read_go_on(read))
        read_wait(read, 0);
}

/* ---- answers ---- */

/*
 * A clone with snapshots cannot be flattened. So the label of any member that has the snapshot
 * names the base that the snapshot needs. An earlier label may name a base that is gone.
 */
static uint32_t take_base(struct snapshot_reader *r, const struct msg *m)
{
    const struct table_reply *reply = m->u.table_reply;
    const struct snapshot_ref *ref = &r->snapshot.snapshot;
    if (m->type != MSG_TABLE_REPLY || reply->status != SOURCE_OK ||
        reply->membership.slot < ref->at.slot)
        return DATA_BEHIND;
    const struct snapshot_row *row = table_find_id(table_reply_table(reply), &ref->id);
    if (!row || !snapshot_has_data(row))
        return DATA_GONE;
    const struct clone_base *base = &reply->membership.label.base;
    if (base->group != 0 && r->depth == CLONE_DEPTH_MAX) {
        complain(r, "its chain of bases is too long to be read");
        return DATA_BAD;
    }
    if (base->group != 0 && !r->base) {
        r->base = snapshot_reader_open(&r->options, base, NULL);
        r->base->depth = r->depth + 1;
    }
    r->knows_base = true;
    return DATA_OK;
}

/* Adds a successful answer to the read's contents. Returns the answer's enum data_status. */
static uint32_t take_contents(struct snapshot_read *read, const struct msg *m, struct buf *payload)
{
    struct snapshot_reader *r = read->layer;
    struct block_range range = read->range;
    struct group_range asked = layout_map(&r->layout, range);
    uint32_t status = answer_status(m);
    if (status != DATA_OK && status != DATA_CACHED)
        return status;
    if (answer_check(m, read->ask, asked.block, asked.nblocks, read->contents.most)) {
        complain(r, "a replica's answer does not match the request; asking another replica");
        return DATA_BEHIND;
    }
    if (read->ask == MSG_READ && data_verify(m, payload) >= 0) {
        MARK("reader: block does not match its checksum");
        complain(r, "a block does not match its checksum; reading it from another replica");
        return DATA_BAD;
    }
    if (read->ask == MSG_READ)
        contents_fill_data(&read->contents, r->options.reactor->arena, range.block, m, payload);
    else if (read->ask == MSG_BLOCK_STATUS)
        contents_fill_status(&read->contents, range, m);
    read->next = range.block + range.nblocks;
    return DATA_OK;
}

static void read_bad(struct snapshot_read *read, unsigned voter)
{
    read->bad |= 1u << voter;
    if (read->bad != (1u << read->layer->membership.n_voters) - 1) {
        read_ask(read);
    } else if (read->ask == MSG_READ && read->range.nblocks > 1) {
        /* Each block may be intact on a different replica. */
        MARK("reader: read goes block by block");
        read->by_block = true;
        read_go_on(read);
    } else {
        MARK("reader: block damaged on every replica");
        complain(read->layer, "a block is damaged on every replica, so a read fails");
        read_end(read, EIO);
    }
}

static void on_answer(void *user, const struct rpc_result *result)
{
    struct attempt *a = user;
    struct snapshot_reader *r = a->reader;
    struct snapshot_read *read = a->read;
    const struct msg *m = result->reply;
    unsigned i = a->voter;
    attempt_free(a);
    uint32_t status = DATA_BEHIND;
    if (!result->error) {
        note_answer(&r->voter[i], result->payload != NULL, now_of(r));
        r->voter[i].is_unknown = m->type == MSG_NACK && m->u.holder.unknown;
        status = !read                    ? DATA_OK
                 : read->ask == MSG_TABLE ? take_base(r, m)
                                          : take_contents(read, m, result->payload);
    }
    if (status == DATA_BEHIND)
        r->voter[i].avoid_until_ns = now_of(r) + AVOID_NS;
    if (r->voter[i].is_unknown)
        snapshot_reader_look_again(r);
    if (!read)
        return;
    if (status == DATA_GONE)
        read_gone(read);
    else if (status == DATA_BAD)
        read_bad(read, i);
    else if (status != DATA_OK)
        read_ask(read);
    else if (!read_go_on(read))
        read_end(read, 0);
}

/* ---- the reader ---- */

struct snapshot_reader *snapshot_reader_open(const struct snapshot_reader_options *o,
                                             const struct clone_base *snapshot,
                                             const struct membership *hint)
{
    struct snapshot_reader *r = calloc_must(1, sizeof *r);
    r->options = *o;
    r->snapshot = *snapshot;
    r->layout = (struct layout){.root = snapshot->group};
    list_init(&r->reads);
    list_init(&r->attempts);
    if (hint)
        r->membership = *hint;
    return r;
}

void snapshot_reader_close(struct snapshot_reader *r)
{
    while (r) {
        struct snapshot_reader *base = r->base;
        assert(list_empty(&r->reads));
        cancel_attempts(r);
        lookup_end(&r->lookup);
        free(r);
        r = base;
    }
}

const struct membership *snapshot_reader_membership(const struct snapshot_reader *r)
{
    return &r->membership;
}
