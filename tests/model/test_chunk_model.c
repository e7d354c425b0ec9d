/* SPDX-License-Identifier: Apache-2.0 */
/* A model of the resync of one chunk with snapshots (docs/internals/snapshots.md#resync). It shares
 * no code with the store. A block's contents are just its birth.
 *
 * A run makes a random log of writes, trims, snapshots and deletions. The target misses parts of
 * it, crashes, and begins again. Every reply comes from a source at a position of its own, and is
 * installed some steps later. The model checks these properties:
 *  - While the chunk is not marked, every view equals the log's.
 *  - No block is received twice, unless a crash, a new beginning or a deletion has discarded it.
 *  - The resync ends when the log stops growing.
 *
 * Each wrong rule must break one of them. */
#include <stdbool.h>
#include <string.h>

#include "tests/lib/test.h"

#define BLOCKS 3u
#define ALL ((1u << BLOCKS) - 1)
#define SLOTS 24u
#define HEAD (SLOTS + 1) /* Views are numbered by their slots. */
#define STEPS 150u
#define RUNS 20000u
#define FOREIGN 0x80u /* Marks a birth from a history that a recovery has discarded. */

enum rule {
    RIGHT,
    EACH_VIEW_BRINGS_ALL_BLOCKS, /* The rules after this one must give wrong contents. */
    KEEPS_OWN_TABLE,
    FETCHES_ONLY_THE_HEAD,
    INSTALLS_BEFORE_APPLIED,
    FULL_DISK_IGNORES_THE_TABLE,
    INSTALLS_INTO_ONE_VIEW,
    REPLACES_NEWER_BLOCKS,
    LATER_ROUNDS_ASK_FOR_THE_HEAD,
    LATER_ROUNDS_TAKE_ANY_VIEW,
    EMPTIES_BEHIND_A_SNAPSHOT,
    BEGINS_AGAIN_FROM_APPLIED,
    ANEW_KEEPS_OLD_VIEWS,
    N_RULES
};

struct member {
    unsigned applied, table_version;
    bool live[HEAD + 1];
    uint8_t birth[HEAD + 1][BLOCKS];
    bool marked, anew;
    unsigned since, start;
};

struct request {
    bool exists, compared, has_reply;
    unsigned from, view, pinned, want;
    unsigned at, table_version, reply_view, has_data;
    uint8_t birth[BLOCKS];
};

static struct {
    enum rule rule;
    uint64_t random;
    struct {
        enum { WRITE, TRIM_ALL, SNAPSHOT, DELETE } kind;
        unsigned what;
    } log[SLOTS + 1];
    unsigned last;
    struct member truth[SLOTS + 1], target, disk;
    struct request rq;
    bool received[SLOTS + 1][BLOCKS];
    const char *failure;
} m;

static unsigned below(unsigned n)
{
    m.random = m.random * 6364136223846793005u + 1442695040888963407u;
    return (unsigned)(m.random >> 33) % n;
}

/* ---- the log ---- */

static void apply(struct member *x)
{
    unsigned slot = ++x->applied, what = m.log[slot].what;
    x->table_version += m.log[slot].kind >= SNAPSHOT;
    if (m.log[slot].kind == WRITE) {
        x->birth[HEAD][what] = (uint8_t)slot;
    } else if (m.log[slot].kind == TRIM_ALL) {
        memset(x->birth[HEAD], (int)slot, BLOCKS);
    } else if (m.log[slot].kind == SNAPSHOT) {
        x->live[slot] = true;
        memcpy(x->birth[slot], x->birth[HEAD], BLOCKS);
    } else {
        x->live[what] = false;
    }
}

static unsigned first_view(const struct member *x, unsigned slot)
{
    while (!x->live[slot])
        slot++;
    return slot;
}

static unsigned key_of(const struct member *x, unsigned view)
{
    unsigned key = 0;
    for (unsigned i = 0; i < BLOCKS; i++)
        key = x->birth[view][i] > key ? x->birth[view][i] : key;
    return key;
}

static void append(void)
{
    if (m.last == SLOTS)
        return;
    unsigned slot = ++m.last, x = below(16), old = first_view(&m.truth[slot - 1], 1 + below(slot));
    m.log[slot].kind = x < 8 ? WRITE : x < 9 ? TRIM_ALL : x < 13 || old == HEAD ? SNAPSHOT : DELETE;
    m.log[slot].what = m.log[slot].kind == DELETE ? old : below(BLOCKS);
    m.truth[slot] = m.truth[slot - 1];
    apply(&m.truth[slot]);
}

/* ---- the target's store ---- */

/* Block i had the version `birth` in all views from that slot through `through`. */
static void put(unsigned i, unsigned birth, unsigned through, unsigned fetched_for)
{
    for (unsigned view = birth; view <= HEAD; view++) {
        uint8_t *own = &m.target.birth[view][i];
        if (m.rule == INSTALLS_INTO_ONE_VIEW && view != fetched_for)
            continue;
        if ((*own & ~FOREIGN) <= through || m.rule == REPLACES_NEWER_BLOCKS)
            *own = (uint8_t)birth;
    }
}

static void forget_request(void)
{
    m.rq = (struct request){0};
    memset(m.received, 0, sizeof m.received);
}

static void begin_resync(bool anew)
{
    struct member *t = &m.target;
    if (t->applied == m.last)
        return;
    const struct member *source = &m.truth[t->applied + 1 + below(m.last - t->applied)];
    for (unsigned view = 1; view <= SLOTS && m.rule != KEEPS_OWN_TABLE; view++) {
        if (view > t->applied)
            memcpy(t->birth[view], t->birth[HEAD], BLOCKS);
        t->live[view] = source->live[view];
    }
    for (unsigned view = 1; view <= HEAD && anew; view++)
        t->birth[view][below(BLOCKS)] = (uint8_t)(FOREIGN | below(t->applied + 1));
    if (!t->marked || m.rule == BEGINS_AGAIN_FROM_APPLIED)
        t->since = t->applied;
    t->anew |= anew;
    t->since = t->anew ? 0 : t->since;
    t->table_version = source->table_version;
    t->start = t->applied = source->applied;
    t->marked = true;
    m.disk = *t;
    forget_request();
}

static void settle(void)
{
    m.target.marked = m.target.anew = false;
    m.rq = (struct request){0};
}

static const struct member *some_source(void)
{
    return &m.truth[m.target.start + below(m.last - m.target.start + 1)];
}

static void take_delta(void)
{
    struct member *t = &m.target;
    const struct member *source = some_source();
    unsigned key = key_of(source, HEAD);
    bool empty = m.log[key].kind == TRIM_ALL && key <= t->start;
    if (!t->marked || t->anew)
        return;
    if (key <= t->since) {
        settle();
    } else if (empty &&
               (first_view(t, t->since + 1) > key || m.rule == EMPTIES_BEHIND_A_SNAPSHOT)) {
        for (unsigned i = 0; i < BLOCKS; i++)
            put(i, key, key, HEAD);
        settle();
    }
}

/* ---- rounds ---- */

static void begin_view(unsigned from)
{
    m.rq = (struct request){.exists = true, .from = from, .view = from, .want = ALL};
}

static void begin_request(void)
{
    struct member *t = &m.target;
    for (unsigned view = m.rule == ANEW_KEEPS_OLD_VIEWS ? HEAD : 1; view <= HEAD && t->anew; view++)
        for (unsigned i = 0; i < BLOCKS; i++)
            if ((t->birth[view][i] & ~FOREIGN) <= t->start)
                t->birth[view][i] = 0;
    begin_view(m.rule == FETCHES_ONLY_THE_HEAD ? HEAD : t->since + 1);
}

static void ask(void)
{
    struct request *rq = &m.rq;
    const struct member *source = some_source();
    unsigned view = first_view(source, rq->view), most = 1 + below(BLOCKS);
    while (!rq->compared && view != HEAD && key_of(source, view) < rq->from)
        view = first_view(source, view + 1);
    unsigned since = rq->compared || m.rule == EACH_VIEW_BRINGS_ALL_BLOCKS ? 0 : rq->from - 1;
    rq->has_reply = true;
    rq->at = source->applied;
    rq->table_version = source->table_version;
    rq->reply_view = view;
    rq->has_data = 0;
    memcpy(rq->birth, source->birth[view], BLOCKS);
    for (unsigned i = 0; i < BLOCKS && most > 0; i++) {
        if (rq->want >> i & 1 && rq->birth[i] > since && rq->birth[i] <= m.target.start) {
            rq->has_data |= 1u << i;
            most--;
        }
    }
}

static void install_blocks(unsigned through, unsigned own_view)
{
    struct request *rq = &m.rq;
    for (unsigned i = 0; i < BLOCKS; i++) {
        unsigned birth = rq->birth[i], own = m.target.birth[own_view][i] & ~FOREIGN;
        bool has_data = rq->has_data >> i & 1;
        if (has_data && m.received[birth][i] && m.rule <= EACH_VIEW_BRINGS_ALL_BLOCKS)
            m.failure = "a block is sent twice";
        m.received[birth][i] |= has_data;
        bool stale = own <= m.target.start && own <= through && own != birth;
        if (rq->want >> i & 1 && stale && !has_data)
            continue;
        if (has_data)
            put(i, birth, through, own_view);
        rq->want &= ~(1u << i);
    }
}

/* On a full disk, a reply may be installed before its position is applied. */
static void install(bool disk_is_full)
{
    struct request *rq = &m.rq;
    bool early = m.target.applied < rq->at, head = rq->reply_view == HEAD;
    if (early && !disk_is_full && m.rule != INSTALLS_BEFORE_APPLIED)
        return;
    rq->has_reply = false;
    if (rq->compared && rq->reply_view != rq->pinned && m.rule != LATER_ROUNDS_TAKE_ANY_VIEW) {
        memset(m.received, 0, sizeof m.received);
        begin_view(rq->from);
        return;
    }
    if (early && rq->table_version != m.target.table_version &&
        m.rule != (disk_is_full ? FULL_DISK_IGNORES_THE_TABLE : INSTALLS_BEFORE_APPLIED))
        return;
    for (unsigned i = 0; i < BLOCKS; i++)
        if (rq->birth[i] > m.target.applied && m.rule != INSTALLS_BEFORE_APPLIED)
            return;
    rq->pinned = rq->reply_view;
    rq->view = head ? rq->at + 1 : rq->reply_view;
    install_blocks(head ? rq->at : rq->reply_view, first_view(&m.target, rq->view));
    rq->compared = true;
    if (head && m.rule == LATER_ROUNDS_ASK_FOR_THE_HEAD)
        rq->view = HEAD;
    if (rq->want == 0 && head)
        settle();
    else if (rq->want == 0)
        begin_view(rq->reply_view + 1);
}

static void resync_step(void)
{
    if (!m.target.marked)
        return;
    if (!m.rq.exists)
        begin_request();
    else if (!m.rq.has_reply)
        ask();
    else
        install(below(4) == 0);
}

/* ---- runs ---- */

static void check(void)
{
    const struct member *t = &m.target, *truth = &m.truth[t->applied];
    for (unsigned view = 1; view <= HEAD && !t->marked; view++) {
        if (t->live[view] != truth->live[view])
            m.failure = "the tables differ";
        else if (t->live[view] && memcmp(t->birth[view], truth->birth[view], BLOCKS) != 0)
            m.failure = "a view is wrong";
    }
}

static void step(void)
{
    unsigned x = below(100);
    if (x < 20) {
        append();
    } else if (x < 32 && m.target.applied < m.last) {
        apply(&m.target);
    } else if (x == 32 || x == 33) {
        begin_resync(below(5) == 0);
    } else if (x == 34) {
        m.target = m.disk;
        forget_request();
    } else if (x >= 35 && x < 40) {
        m.disk = m.target;
    } else if (x == 40) {
        take_delta();
    } else if (x >= 60) {
        resync_step();
    }
}

/* Returns the property that the run has broken, or NULL. */
static const char *run(enum rule rule, unsigned seed)
{
    memset(&m, 0, sizeof m);
    m.rule = rule;
    m.random = seed;
    m.truth[0].live[HEAD] = m.target.live[HEAD] = m.disk.live[HEAD] = true;
    for (unsigned n = below(SLOTS / 2); n > 0; n--)
        append();
    begin_resync(false);
    for (unsigned i = 0; i < STEPS && !m.failure; i++) {
        step();
        check();
    }
    while (m.target.applied < m.last)
        apply(&m.target);
    for (unsigned i = 0; i < 100 * STEPS && m.target.marked; i++)
        resync_step();
    check();
    return m.target.marked ? "the resync does not end" : m.failure;
}

TEST(the_rules_keep_every_view)
{
    for (unsigned seed = 0; seed < RUNS; seed++) {
        const char *failure = run(RIGHT, seed);
        if (failure)
            fail_msg("seed %u: %s", seed, failure);
    }
}

TEST(each_wrong_rule_breaks_a_property)
{
    for (enum rule rule = RIGHT + 1; rule < N_RULES; rule++) {
        unsigned seed = 0;
        while (seed < RUNS && !run(rule, seed))
            seed++;
        if (seed == RUNS)
            fail_msg("wrong rule %u breaks nothing", rule);
        print_message("wrong rule %u, seed %u: %s\n", rule, seed, run(rule, seed));
    }
}
