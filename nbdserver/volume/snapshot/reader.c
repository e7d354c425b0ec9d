/* SPDX-License-Identifier: Apache-2.0 */
/*
 * See reader.h. A reader and the readers of its bases form a chain of *layers*. A read asks one
 * layer after the other for the blocks that are still missing.
 *
 * Invariants:
 * - Only a verified answer fills blocks. A member that lacks the snapshot never yields zeroes.
 * - A read that is not done has a request in the engine of its source, or has its timer set.
 */
#include "nbdserver/volume/snapshot/reader.h"

#include <errno.h>
#include <stdlib.h>

#include "base/rpc/lookup.h"
#include "base/proto/snapshot_recovery.h"
#include "base/io/error.h"
#include "base/log/log.h"
#include "base/util/mark.h"
#include "base/util/must.h"
#include "nbdserver/volume/read/coded.h"
#include "nbdserver/volume/read/answer.h"

#define ATTEMPT_TIMEOUT_NS (5 * NS_PER_S)
/* A member that has requests and answers none for this long is not waited for. The time is longer
 * while all members are slow, because a second attempt would then only add to the load. */
#define SILENT_NS (50 * NS_PER_MS)
#define SILENT_GAPS 4u
#define AVOID_NS NS_PER_S /* After a failure, other members are preferred for this long. */
/* After this many passes over the voters of a further group, the lead group is asked whether the
 * snapshot still exists. */
#define LEAD_CHECK_PASSES 16u
/* The check discards the attempts in flight, so with those its interval exceeds their timeout. */
#define LEAD_CHECK_SLOW_PASSES (ATTEMPT_TIMEOUT_NS / READ_RETRY_MAX_NS + LEAD_CHECK_PASSES)
#define LOOKUP_INTERVAL_NS (500 * NS_PER_MS)

struct voter {
    uint64_t silent_since_ns; /* Valid while it has attempts. */
    uint64_t avoid_until_ns;
    uint64_t gap_ns, measured_ns; /* The longest recent silence before an answer with blocks. */
    bool is_unknown;              /* Its disk has last answered that it has no such member. */
    bool is_local;                /* Its last answer came from this host. */
};

struct attempt {
    struct read_attempt in_engine;
    struct source *source;
};

/* One group of a layer. */
struct source {
    struct snapshot_reader *reader;
    uint32_t index;
    uint64_t group;
    struct membership membership;
    struct snapshot_ref ref;   /* In the log of this group. A further group needs its table. */
    struct group_table *table; /* A table that has the snapshot, or NULL. */
    struct voter voter[MEMBERS_MAX];
    struct read_engine engine; /* It numbers the replicas as `membership` numbers the voters. */
    struct lookup lookup;
    uint64_t next_lookup_ns;
    bool asks_disks; /* The next lookup skips the managers, which may be out of date. */
};

struct snapshot_reader {
    struct snapshot_reader_options options;
    struct clone_base snapshot;
    struct layout layout; /* All zero until a label of the lead group covers the snapshot. */
    struct source lead, **further; /* The further groups are made at their first use. */
    struct list reads;
    struct spread spread;
    unsigned depth; /* The number of layers above this one. */
    /* These fields are known when the lead group has its table. */
    struct snapshot_reader *base;
    uint64_t change_number;
    bool volume_is_gone; /* According to the last lookup. */
    struct error_filter log_filter;
};

static const struct read_transport rpc_transport;
static void read_ask(struct snapshot_read *read);

static uint64_t now_of(const struct snapshot_reader *r)
{
    return io_now(r->options.reactor);
}

static void recheck_soon(struct snapshot_read *read)
{
    timer_set(read->layer->options.reactor, &read->timer, now_of(read->layer));
}

static void log_problem(struct snapshot_reader *r, const char *text)
{
    if (error_filter_admits(&r->log_filter, now_of(r), text))
        log_warning("snapshot %s of volume %s (id %llu): %s",
                    snapshot_id_text(&r->snapshot.snapshot.id).s, r->lead.membership.label.name,
                    (unsigned long long)r->snapshot.group, text);
}

/* ---- members ---- */

static void cancel_attempts(struct source *s)
{
    for (uint32_t i = 0; i < MEMBERS_MAX; i++) {
        list_for_each_safe(l, &s->engine.replica[i].outstanding) {
            struct attempt *a = container_of(l, struct attempt, in_engine.link);
            rpc_cancel(s->reader->options.rpc, a);
            read_engine_drop(&s->engine, &a->in_engine);
            free(a);
        }
        read_engine_forget(&s->engine, i);
    }
}

/* Spans only get added, so any label that covers the snapshot gives the same addresses. */
static void take_layout(struct snapshot_reader *r, const struct label *lead)
{
    struct layout layout = layout_of(r->lead.group, lead);
    if (r->further || layout.n_blocks < r->snapshot.size_blocks)
        return;
    r->layout = layout;
    r->further = must_calloc(layout.n_groups, sizeof(struct source *));
}

/* Takes a membership of the source's group, unless a later one is known. */
static void source_hint(struct source *s, const struct membership *hint)
{
    if (s->membership.n_voters > 0 && !membership_is_later(hint, &s->membership))
        return;

    bool has_moved = memcmp(hint->voter, s->membership.voter, sizeof hint->voter) != 0;
    MARK_IF(has_moved && s->membership.n_voters > 0, "reader: the members have moved");
    s->membership = *hint;

    /* Only the first span is the same under every count of recoveries. */
    if (s->index == 0 && hint->label.span[1].first_group == 0)
        take_layout(s->reader, &hint->label);

    if (!has_moved)
        return;

    /* The engine knows the voters by their index, so all its requests must begin again. */
    cancel_attempts(s);
    memset(s->voter, 0, sizeof s->voter);
    list_for_each(l, &s->reader->reads) {
        struct snapshot_read *read = container_of(l, struct snapshot_read, link);
        if (read->source == s && read->part.active)
            read_ask(read);
    }
}

void snapshot_reader_hint(struct snapshot_reader *r, const struct membership *hint)
{
    source_hint(&r->lead, hint);
}

static void source_init(struct source *s, struct snapshot_reader *r, uint32_t index, uint64_t group)
{
    *s = (struct source){.reader = r, .index = index, .group = group};
    read_engine_init(&s->engine, r->options.reactor, group, &rpc_transport, &r->spread);
    for (uint32_t i = 0; i < MEMBERS_MAX; i++)
        s->engine.replica[i].member = &s->membership.voter[i];
}

static struct source *source_at(struct snapshot_reader *r, uint32_t index)
{
    if (index == 0)
        return &r->lead;
    if (!r->further[index]) {
        r->further[index] = must_realloc(NULL, sizeof(struct source));
        source_init(r->further[index], r, index, layout_group(&r->layout, index));
    }
    return r->further[index];
}

static void source_close(struct source *s)
{
    cancel_attempts(s);
    timer_cancel(s->engine.reactor, &s->engine.timer);
    lookup_end(&s->lookup);
    free(s->table);
}

/* Returns true if the lookup shows that the volume was deleted. A volume whose disks are merely
 * away is not gone. */
static bool shows_deletion(const struct source *s, const struct lookup *l)
{
    if (s->membership.label.state == LABEL_DELETED)
        return true;

    unsigned n_unknown = 0;
    for (unsigned i = 0; i < s->membership.n_voters; i++)
        n_unknown += s->voter[i].is_unknown;

    bool all_disks_answered = l->n_disks_answered == l->n_disks;
    bool left_its_disks = s->membership.n_voters == 0
                              ? all_disks_answered
                              : membership_has_quorum(&s->membership, n_unknown);
    return l->n_candidates == 0 && left_its_disks && (l->manager_answered || all_disks_answered);
}

static void on_found(struct lookup *l)
{
    struct source *s = container_of(l, struct source, lookup);
    struct snapshot_reader *r = s->reader;
    if (l->n_candidates > 0)
        source_hint(s, &l->candidate[0].found.membership);

    if (s->index == 0)
        r->volume_is_gone = shows_deletion(s, l);

    /* A manager may be out of date. While a read fails, every second lookup asks the disks. */
    s->asks_disks = !l->skips_managers && !list_empty(&r->reads) &&
                    container_of(r->reads.next, struct snapshot_read, link)->n_passes > 1;
    lookup_end(l);
}

static void source_look_again(struct source *s)
{
    struct snapshot_reader *r = s->reader;
    if (s->lookup.reactor || now_of(r) < s->next_lookup_ns)
        return;

    s->next_lookup_ns = now_of(r) + LOOKUP_INTERVAL_NS;
    s->lookup = (struct lookup){.reactor = r->options.reactor,
                                .rpc = r->options.rpc,
                                .book = r->options.book,
                                .request.group = s->group,
                                .skips_managers = s->asks_disks,
                                .done = on_found};
    lookup_start(&s->lookup);
}

void snapshot_reader_look_again(struct snapshot_reader *r)
{
    source_look_again(&r->lead);
}

/* ---- asking ---- */

static void on_part(struct group_read *part, int error);

/* Finds the slot of the source's log that corresponds to read->changed_after. Returns false if the
 * group has lost that snapshot, and cannot tell what has changed. */
static bool find_older_slot(const struct snapshot_read *read, uint64_t *ret)
{
    const struct snapshot_reader *r = read->layer;
    const struct source *s = read->source;
    *ret = s->index == 0 ? read->changed_after : s->ref.at.slot;

    /* W16: all blocks count as changed since a snapshot that a recovered lead group has adopted. */
    const struct snapshot_row *older = table_find_slot(r->lead.table, read->changed_after);
    if (snapshot_recovery_has_adopted(older))
        return false;
    if (s->index == 0 || read->changed_after >= r->lead.ref.at.slot)
        return true;

    /* W12: a further group has its own slot for the older snapshot. If it lacks that snapshot, slot
     * 0 is right only if the group lay beyond the size of the volume at that time. */
    const struct snapshot_row *own = older ? table_find_id(s->table, &older->ref.id) : NULL;
    *ret = own ? own->ref.at.slot : 0;
    return own || (older &&
                   stripe_set_blocks_before(&read->status.set, s->index, older->size_blocks) == 0);
}

/* Gives the planned request to the engine of its source, in place of an earlier request. */
static void read_ask(struct snapshot_read *read)
{
    const struct contents *c = &read->contents;
    struct read_query q = {.ask = read->ask, .most = c->most, .needed = read->needed};
    if (read->ask != MSG_TABLE) {
        q.block = read->to.block;
        q.nblocks = read->to.nblocks;
    }

    /* Damage to a block that an upper layer has supplied must not fail the read. */
    for (uint32_t i = 0; read->ask == MSG_READ && i < q.nblocks; i++)
        bit_assign(read->needed, i,
                   bit_get(c->missing, (uint32_t)(read->range.block - c->block) + i));

    timer_cancel(read->layer->options.reactor, &read->timer);
    group_read_cancel(&read->part);
    group_read_begin(&read->source->engine, &read->part, q, on_part);
}

void snapshot_read_cancel(struct snapshot_read *read)
{
    if (!read->layer)
        return;
    group_read_cancel(&read->part);
    list_remove(&read->link);
    timer_cancel(read->layer->options.reactor, &read->timer);
    stripe_status_free(&read->status);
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
}

/* Chooses the group for the read's range. Returns MSG_TABLE if a table is needed first. */
static uint16_t choose_source(struct snapshot_read *read)
{
    struct snapshot_reader *r = read->layer;
    /* The layout is not known before the first label of the lead group. */
    if (!r->further)
        return MSG_TABLE;

    if (read->contents.ask != MSG_BLOCK_STATUS) {
        read->to = layout_map(&r->layout, read->range);
    } else {
        if (read->status.n == 0)
            read->status = stripe_status_new(&r->layout, read->range);
        read->to = read->status.ask[read->status.n_answered];
    }

    /* Only the table tells whether a recovered lead group has the blocks of a snapshot. */
    bool asks_lead_status = read->contents.ask == MSG_BLOCK_STATUS && r->layout.n_groups > 1;
    if ((read->to.index > 0 || asks_lead_status) && !r->lead.table)
        return MSG_TABLE;

    read->source = source_at(r, read->to.index);
    return read->to.index > 0 && !read->source->table ? MSG_TABLE : read->contents.ask;
}

/* Returns the type of the next request and sets its range, or returns 0 if the read is complete. */
static uint16_t plan_request(struct snapshot_read *read)
{
    for (;; enter_layer(read, read->layer->base)) {
        read->source = &read->layer->lead;
        read->range = contents_missing(&read->contents, read->next, read->end);
        if (read->range.nblocks > 0)
            return choose_source(read);

        /* This layer was asked. Its table tells whether a base follows for the missing blocks. */
        if (contents_missing(&read->contents, 0, read->end).nblocks == 0)
            return 0;
        if (!read->layer->lead.table)
            return MSG_TABLE;
        if (!read->layer->base)
            return 0;
        MARK_IF(read->layer->depth > 0, "reader: a read goes through several bases");
    }
}

/* Sends the next request. Returns false if the read is complete. */
static bool read_continue(struct snapshot_read *read)
{
    /* A check of the lead group is no progress, so the time limit keeps running after it. */
    if (!read->checks_lead) {
        read->n_passes = 0;
        read->began_ns = now_of(read->layer);
    }
    read->checks_lead = false;

    read->ask = plan_request(read);
    if (read->ask != 0)
        read_ask(read);
    return read->ask != 0;
}

static void read_gone(struct snapshot_read *read)
{
    MARK("reader: the snapshot is gone");
    log_problem(read->layer, read->layer->layout.n_groups <= 1
                                 ? "it was deleted, so it cannot be read"
                                 : "it was deleted, or a recovered part of the volume has lost it");
    read_end(read, ENOENT);
}

/* Ends a read that needed no request. After a pass in which no voter has answered, it decides
 * whether the read keeps trying. */
static void on_timer(struct timer *t)
{
    struct snapshot_read *read = container_of(t, struct snapshot_read, timer);
    struct snapshot_reader *r = read->layer;
    uint64_t now = now_of(r);
    uint64_t limit_ns = read->fail_after_ns ? read->fail_after_ns : r->options.fail_after_ns;
    uint64_t check_passes = read->part.n_attempts > 0 ? LEAD_CHECK_SLOW_PASSES : LEAD_CHECK_PASSES;

    if (read->ask == 0) {
        read_end(read, 0);
    } else if (read->n_passes > 1 && r->volume_is_gone) {
        read_gone(read);
    } else if (limit_ns != 0 && now - read->began_ns >= limit_ns) {
        log_problem(r, "no replica has answered a read within --fail-after; see qbd status");
        read_end(read, EIO);
    } else if (read->source->index > 0 && read->n_passes % check_passes == 0) {
        /* The group may be missing because the volume was deleted. Only the lead group can tell. */
        read->source = &r->lead;
        read->ask = MSG_TABLE;
        read->checks_lead = true;
        read_ask(read);
    }
}

void snapshot_read_start(struct snapshot_reader *r, struct snapshot_read *read)
{
    list_init(&read->link);
    read->timer.fn = on_timer;
    read->end = UINT64_MAX;
    enter_layer(read, r);
    if (!read_continue(read))
        recheck_soon(read);
}

/* ---- answers ---- */

/*
 * Takes the lead group's table, and with it the layout and the base. Returns an enum data_status.
 *
 * A clone with snapshots cannot be flattened. So the label of any member that has the snapshot
 * names the base that the snapshot needs. An earlier label may name a base that is gone.
 */
static uint32_t take_base(struct snapshot_reader *r, const struct msg *m)
{
    const struct table_reply *reply = m->u.table_reply;
    const struct snapshot_ref *ref = &r->snapshot.snapshot;
    if (m->type != MSG_TABLE_REPLY || reply->status != SOURCE_OK)
        return DATA_BEHIND;

    /* A member that is behind may lack the snapshot. But after a recovery, the log may end before
     * the snapshot's position forever, so that must not count as being behind. */
    const struct label *label = &reply->membership.label;
    if (snapshot_recovery_is_due(label) ||
        (reply->membership.slot < ref->at.slot && label->recoveries == 0))
        return DATA_BEHIND;

    const struct snapshot_row *row = table_find_id(table_reply_table(reply), &ref->id);
    if (!row || !snapshot_has_data(row))
        return DATA_GONE;

    const struct clone_base *base = &reply->membership.label.base;
    if (base->group != 0 && r->depth == CLONE_DEPTH_MAX) {
        log_problem(r, "its chain of bases is too long to be read");
        return DATA_BAD;
    }
    if (base->group != 0 && !r->base) {
        r->base = snapshot_reader_open(&r->options, base, NULL);
        r->base->depth = r->depth + 1;
    }

    take_layout(r, &reply->membership.label);
    if (!r->further)
        return DATA_BEHIND;

    if (!r->lead.table) {
        r->lead.table = table_copy(table_reply_table(reply));
        r->change_number = reply->membership.label.change_number;
    }
    return DATA_OK;
}

/* Takes the table of a source, and returns an enum data_status. */
static uint32_t take_table(struct source *s, const struct msg *m)
{
    const struct table_reply *reply = m->u.table_reply;
    if (s->index == 0)
        return take_base(s->reader, m);
    if (m->type != MSG_TABLE_REPLY || reply->status != SOURCE_OK)
        return DATA_BEHIND;

    const struct snapshot_row *row =
        table_find_id(table_reply_table(reply), &s->reader->lead.ref.id);
    /* A member that has the change number of the lead group's table is not merely behind if it
     * lacks the snapshot. */
    if (!row)
        return reply->membership.label.change_number >= s->reader->change_number ? DATA_GONE
                                                                                 : DATA_BEHIND;

    if (!s->table)
        s->table = table_copy(table_reply_table(reply));
    s->ref = row->ref;
    return DATA_OK;
}

/* Takes the status from one group, or NULL if all its blocks count as changed data. */
static void take_status(struct snapshot_read *read, const struct group_read *part)
{
    struct stripe_status *s = &read->status;
    MARK_IF(!part, "reader: a group cannot tell its changes");
    uint32_t assumed_flags = read->changed_after ? STATUS_EXTENT_CHANGED : 0;
    bool is_complete =
        part ? stripe_status_add(s, s->n_answered, part->extent, part->n_status_extents)
             : stripe_status_add_all(s, s->n_answered, assumed_flags);
    if (!is_complete)
        return;

    uint32_t n;
    struct status_extent *merged = stripe_status_merge(s, read->contents.most, &n);
    contents_fill_status(&read->contents, read->range, merged, n);
    read->next = read->range.block + read->range.nblocks;
    free(merged);
    stripe_status_free(s);
}

/* Returns true if the snapshot may still exist although this group lacks it. */
static bool may_lack_snapshot(const struct source *s)
{
    return s->index > 0 || snapshot_recovery_has_adopted(table_find_id(s->table, &s->ref.id));
}

/* Takes the result of the current request, and sends the next one or ends the read. */
static void on_part(struct group_read *part, int error)
{
    struct snapshot_read *read = container_of(part, struct snapshot_read, part);
    uint64_t older_slot;
    if (error) {
        read->is_damaged = read->ask == MSG_READ;
        read_end(read, error);
        return;
    }

    if (read->ask == MSG_READ)
        contents_fill_data(&read->contents, part->engine->reactor->arena, read->range.block, part);
    if (read->ask == MSG_BLOCK_STATUS)
        take_status(read, read->changed_after && !find_older_slot(read, &older_slot) ? NULL : part);
    else if (read->ask != MSG_TABLE)
        read->next = read->range.block + read->range.nblocks;

    if (!read_continue(read))
        read_end(read, 0);
}

/* Handles DATA_GONE. The read fails, unless it is a BLOCK_STATUS and only this group has lost the
 * snapshot. */
static void on_group_lacks_snapshot(struct snapshot_read *read)
{
    if (!may_lack_snapshot(read->source) || read->checks_lead ||
        read->contents.ask != MSG_BLOCK_STATUS) {
        read_gone(read);
        return;
    }

    /* A backup can then save the other groups. Reading the blocks of this group fails. */
    take_status(read, NULL);
    if (!read_continue(read))
        read_end(read, 0);
}

/* ---- the transport ---- */

static struct source *source_of(const struct group_read *part)
{
    return container_of(part->engine, struct source, engine);
}

/* Returns how long a voter may be silent before another one is asked. It follows the fastest voter
 * that was measured recently. */
static uint64_t silence_limit_ns(const struct source *s, uint64_t now)
{
    uint64_t gap_ns = UINT64_MAX;
    for (const struct voter *v = s->voter; v < s->voter + s->membership.n_voters; v++)
        if (v->measured_ns != 0 && now - v->measured_ns < ATTEMPT_TIMEOUT_NS)
            gap_ns = min_u64(gap_ns, v->gap_ns);
    return gap_ns == UINT64_MAX ? SILENT_NS : max_u64(SILENT_NS, SILENT_GAPS * gap_ns);
}

static void note_answer(struct voter *v, bool has_blocks, uint64_t now)
{
    if (has_blocks) {
        v->gap_ns = max_u64(now - v->silent_since_ns, v->gap_ns - v->gap_ns / 8);
        v->measured_ns = now;
    }
    v->silent_since_ns = now;
}

static uint64_t silence_ns(const struct source *s, uint32_t voter, uint64_t now)
{
    return s->engine.replica[voter].n_outstanding > 0 ? now - s->voter[voter].silent_since_ns : 0;
}

/* F15: a read is not late while its voter still sends other answers, unless only later reads have
 * been answered for a long time. */
static bool expects_answer(const struct group_read *part, uint64_t now)
{
    const struct source *s = source_of(part);
    uint64_t limit_ns = silence_limit_ns(s, now);
    if (group_read_silence_ns(part, now) >= limit_ns + READ_OVERTAKEN_NS)
        return false;

    for (uint32_t i = 0; i < part->n_attempts; i++)
        if (silence_ns(s, part->attempt[i]->replica, now) < limit_ns)
            return true;
    return false;
}

/* Finds the voters that may be asked. No beats tell which of them are up, so their answers must. */
static bool voter_targets(const struct group_read *part, uint64_t now, struct read_targets *ret)
{
    const struct source *s = source_of(part);
    uint64_t limit_ns = silence_limit_ns(s, now);
    ret->positions = coded_positions(&s->membership);

    for (uint32_t i = 0; i < s->membership.n_voters; i++) {
        uint64_t silent_ns = silence_ns(s, i, now);
        /* A voter that is late itself would not help a read that already waits for another. */
        if (member_is_witness(&s->membership.voter[i]) ||
            (silent_ns >= limit_ns / 2 && part->n_attempts > 0))
            continue;

        ret->usable |= 1u << i;
        ret->local |= (uint32_t)s->voter[i].is_local << i;
        if (silent_ns < limit_ns && now >= s->voter[i].avoid_until_ns)
            ret->preferred |= 1u << i;
    }
    return true;
}

/* Returns the enum data_status of a reply. `part` is NULL if no read waits for it. */
static uint32_t reply_status(struct source *s, const struct group_read *part, const struct msg *m)
{
    if (!part)
        return m->type == MSG_TABLE_REPLY ? DATA_OK : answer_data_status(m);
    if (part->query.ask == MSG_TABLE)
        return take_table(s, m);
    if (!answer_check(m, part))
        return answer_data_status(m);
    log_problem(s->reader, "a replica's answer does not match the request; asking another replica");
    return DATA_BEHIND;
}

static void on_answer(void *user, const struct rpc_result *result)
{
    struct attempt *a = user;
    struct source *s = a->source;
    struct group_read *part = a->in_engine.read;
    struct voter *v = &s->voter[a->in_engine.replica];
    const struct msg *m = result->reply;
    uint32_t status = DATA_BEHIND;

    if (!result->error) {
        note_answer(v, result->payload != NULL, now_of(s->reader));
        v->is_local = result->is_local;
        v->is_unknown = m->type == MSG_NACK && m->u.holder.unknown;
        status = reply_status(s, part, m);
    }

    if (status == DATA_BEHIND)
        v->avoid_until_ns = now_of(s->reader) + AVOID_NS;
    if (v->is_unknown)
        source_look_again(s);

    if (part && status == DATA_GONE) {
        read_engine_drop(&s->engine, &a->in_engine);
        on_group_lacks_snapshot(container_of(part, struct snapshot_read, part));
    } else {
        read_engine_answer(&s->engine, &a->in_engine, status, m, result->payload);
    }
    free(a);
}

static struct read_attempt *call_voter(const struct group_read *part, uint32_t voter, struct msg *m)
{
    const struct snapshot_read *read = container_of(part, struct snapshot_read, part);
    struct source *s = read->source;
    struct attempt *a = must_calloc(1, sizeof *a);
    a->source = s;

    /* The silence of a voter counts from its first unanswered request. */
    if (s->engine.replica[voter].n_outstanding == 0)
        s->voter[voter].silent_since_ns = now_of(s->reader);

    if (m->type == MSG_TABLE) {
        m->u.table.at = s->ref.at;
    } else {
        m->u.read.snapshot = s->ref;
        if (read->changed_after) {
            find_older_slot(read, &m->u.read.born_after);
            m->u.read.born_through = max_u64(m->u.read.born_after, s->ref.at.slot);
        }
    }

    rpc_call(s->reader->options.rpc, &s->membership.voter[voter], m, ATTEMPT_TIMEOUT_NS, on_answer,
             a);
    return &a->in_engine;
}

static bool voters_have_all_copies(const struct group_read *part, uint32_t voters)
{
    return (unsigned)__builtin_popcount(voters) >=
           membership_count_copies(&source_of(part)->membership);
}

static uint64_t pause_and_look_again(struct group_read *part, uint64_t delay_ns)
{
    struct snapshot_read *read = container_of(part, struct snapshot_read, part);
    MARK("reader: all voters were tried");
    read->n_passes++;
    source_look_again(read->source);
    recheck_soon(read);
    return delay_ns;
}

static void note_snapshot_event(struct group_read *part, enum read_event event, uint32_t voter,
                                struct block_range blocks)
{
    struct snapshot_reader *r = source_of(part)->reader;
    MARK_IF(event == READ_HEDGED, "reader: a silent member is passed over");
    if (event == READ_MISMATCHED)
        log_problem(r, "a block does not match its checksum; reading it from another replica");
    else if (event == READ_UNREADABLE)
        log_problem(r, "a block is damaged on every replica, so a read fails");
}

static const struct read_transport rpc_transport = {
    .targets = voter_targets,
    .send = call_voter,
    .has_all_copies = voters_have_all_copies,
    .pause = pause_and_look_again,
    .note = note_snapshot_event,
    .expects_answer = expects_answer,
    .hedge_after_ns = SILENT_NS,
};

/* ---- the reader ---- */

struct snapshot_reader *snapshot_reader_open(const struct snapshot_reader_options *o,
                                             const struct clone_base *snapshot,
                                             const struct membership *hint)
{
    struct snapshot_reader *r = must_calloc(1, sizeof *r);
    r->options = *o;
    r->snapshot = *snapshot;
    source_init(&r->lead, r, 0, snapshot->group);
    r->lead.ref = snapshot->snapshot;
    list_init(&r->reads);

    if (hint)
        source_hint(&r->lead, hint);
    return r;
}

void snapshot_reader_close(struct snapshot_reader *r)
{
    while (r) {
        struct snapshot_reader *base = r->base;
        assert(list_empty(&r->reads));
        source_close(&r->lead);
        for (uint32_t i = 1; i < r->layout.n_groups; i++) {
            if (r->further[i])
                source_close(r->further[i]);
            free(r->further[i]);
        }
        free(r->further);
        free(r);
        r = base;
    }
}

const struct membership *snapshot_reader_membership(const struct snapshot_reader *r)
{
    return &r->lead.membership;
}
