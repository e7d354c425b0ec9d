/* SPDX-License-Identifier: Apache-2.0 */
/* Enters the daemons' replies into an inventory: see update.h.
 *
 * Invariant: a row is forgotten only if its disk says so, omits it from a complete listing, is
 * removed from the cluster, or must list its rows anew. Silence never makes a member look
 * absent. */
#include "manager/inventory/update.h"

#include "base/rpc/findings.h"
#include "base/rpc/principal.h"
#include "base/util/json.h"
#include "base/util/text.h"
#include "base/util/uuid.h"
#include "manager/inventory/inventory_internal.h"

#define RATE_WINDOW_NS (900 * NS_PER_MS)
/* A shorter window would take the import of one image for a trend. */
#define GROWTH_WINDOW_NS (6 * NS_PER_S * 3600)
#define WITNESS_SAMPLE_NS (5 * NS_PER_S)
#define WITNESS_WINDOW_MIN_NS (30 * NS_PER_S)

/* Feeds a counter's value to its rate, which changes at most once in a window. */
static void sample(struct inventory_rate *r, uint64_t value, uint64_t now_ns, uint64_t window_ns)
{
    if (r->at_ns != 0) {
        if (now_ns - r->at_ns < window_ns)
            return;
        uint64_t grown = value > r->value ? value - r->value : 0;
        r->per_s = (double)grown * NS_PER_S / (double)(now_ns - r->at_ns);
        r->known = true;
    }

    r->value = value;
    r->at_ns = now_ns;
}

static void set_up(struct inventory *inv, struct inventory_node *n, bool up)
{
    bool changed = !n->polled || n->up != up;
    n->polled = true;
    n->up = up;
    if (changed)
        inventory_note_change(inv, 0);
}

static void forget_unlisted(struct inventory *inv, struct inventory_shard *s)
{
    list_for_each_safe(l, &s->members) {
        struct inventory_member *m = container_of(l, struct inventory_member, shard_link);
        if (m->listing != s->listing)
            inventory_remove_member(inv, m);
    }
}

/* Forgets all rows of the shards from `first` on. */
static void forget_shards(struct inventory *inv, struct inventory_node *n, uint32_t first)
{
    for (uint32_t i = first; i < n->n_shards; i++) {
        n->shard[i].up = false;
        n->shard[i].listing_id = n->shard[i].cursor = n->shard[i].listed_ns = 0;
        n->shard[i].listing++;
        forget_unlisted(inv, &n->shard[i]);
    }
}

bool inventory_forget_rows(struct inventory *inv, struct inventory_shard *s,
                           bool (*is_stale)(void *user, const struct inventory_member *m),
                           void *user)
{
    bool forgot = false;
    list_for_each_safe(l, &s->members) {
        struct inventory_member *m = container_of(l, struct inventory_member, shard_link);
        if (is_stale(user, m)) {
            inventory_remove_member(inv, m);
            forgot = true;
        }
    }

    if (forgot)
        s->listing_id = s->cursor = s->listed_ns = 0;
    return forgot;
}

/* ---- the book ---- */

static void forget_node(struct inventory *inv, struct inventory_node *n)
{
    forget_shards(inv, n, 0);
    status_clear(&n->status);
    TEXT_SET(n->why.text, "it was removed from the cluster");
    set_up(inv, n, false);
}

/* Gives each disk the latest expiry among the certificates of its host. */
static void take_certificates(struct inventory *inv)
{
    json_t *by_host = json_object();
    struct node n;

    for (uint32_t cursor = 0; principal_next(inv->book, &cursor, &n);)
        if (n.host[0] && (int64_t)n.principal.expires_s > json_number_or(by_host, n.host, 0))
            json_put_count(by_host, n.host, n.principal.expires_s);

    for (uint32_t i = 0; i < inv->disks.n; i++) {
        struct inventory_node *disk = inv->disks.at[i];
        disk->expires_s = (uint64_t)json_number_or(by_host, disk->node.host, 0);
    }
    json_decref(by_host);
}

/* Counts how often a node quickly returns to its former address, which points to a cloned host. */
static void note_address(struct inventory_node *n, const char *address, uint64_t now_ns)
{
    if (strcmp(address, n->node.address) == 0)
        return;

    bool is_quick = now_ns < n->moved_ns + INVENTORY_RETURN_NS;
    n->n_returns = is_quick ? n->n_returns + (strcmp(address, n->former_address) == 0) : 0;
    n->moved_ns = now_ns;
    TEXT_SET(n->former_address, n->node.address);
}

bool inventory_take_book(struct inventory *inv, uint64_t now_ns)
{
    uint64_t digest = book_digest(inv->book);
    if (digest == inv->book_digest)
        return false;

    inv->book_digest = digest;
    struct node node;
    for (uint32_t i = 0; book_get(inv->book, i, &node); i++) {
        if (node_is_principal(&node))
            continue;

        struct inventory_node *n = inventory_find_node(inv, &node.identity);
        if (!n) {
            n = inventory_add_node(inv, &node);
            n->heard_ns = now_ns;
            TEXT_SET(n->why.text, "it has not answered yet");
        }

        note_address(n, node.address, now_ns);
        if (node.role == n->node.role)
            n->node = node;

        if (inventory_is_removed(n))
            forget_node(inv, n);
    }

    take_certificates(inv);
    inventory_note_change(inv, 0);
    return true;
}

/* ---- polls ---- */

void inventory_take_answer(struct inventory *inv, struct inventory_node *n, uint64_t now_ns)
{
    n->heard_ns = now_ns;
    n->error = 0;
    n->why.text[0] = '\0';
    set_up(inv, n, true);
}

static void take_summary(struct inventory *inv, struct inventory_shard *s,
                         const struct shard_summary *summary, uint64_t now_ns)
{
    /* The other symptoms are no change of the inventory: they vary often, and affect no member. */
    uint32_t watched = ~SYMPTOM_MASK | SYMPTOM_HUNG | SYMPTOM_CRASHED;
    bool changed = ((summary->flags ^ (s->summary.flags | s->symptoms)) & watched) ||
                   summary->stamp.incarnation != s->summary.stamp.incarnation;

    /* A resync fills a disk, but it is no growth of the cluster's data. */
    if (summary->resynced_bytes > s->summary.resynced_bytes)
        s->growth.value += summary->resynced_bytes - s->summary.resynced_bytes;

    /* Space that was freed lowers the trend at once, and not only after the present window. */
    if (s->growth.known && summary->used_bytes < min_u64(s->growth.value, s->summary.used_bytes)) {
        uint64_t freed = min_u64(s->growth.value, s->summary.used_bytes) - summary->used_bytes;
        double less = (double)freed * NS_PER_S / GROWTH_WINDOW_NS;
        s->growth.per_s = s->growth.per_s > less ? s->growth.per_s - less : 0;
        s->growth.value -= freed;
    }

    s->summary = *summary;
    s->summary.flags &= ~SYMPTOM_MASK;
    s->symptoms = summary->flags & SYMPTOM_MASK;

    sample(&s->resync, summary->resynced_bytes, now_ns, RATE_WINDOW_NS);
    sample(&s->growth, summary->used_bytes, now_ns, GROWTH_WINDOW_NS);
    if (changed)
        inventory_note_change(inv, 0);
}

/* Each member of a coded group is the witness of the other two. */
static bool acts_as_witness(const struct member_row *row)
{
    return member_is_witness(&row->identity) || label_is_coded(&row->membership.label);
}

/* Returns true for a witness that takes the writes which a copy misses. */
static bool stands_in(const struct inventory_member *m)
{
    const struct membership *all = &m->group->membership;
    for (unsigned i = 0; acts_as_witness(&m->row) && i < all->n_voters; i++) {
        const struct inventory_member *copy = inventory_find_member(m->group, &all->voter[i]);
        if (copy == m || member_is_witness(&all->voter[i]))
            continue;

        /* If a holder streams to the witness, a current copy is in that stream too. */
        uint32_t needed = MEMBER_COMPLETE | (m->row.flags & MEMBER_IN_STREAM);
        if (!inventory_member_works(copy) || inventory_disk_hangs(copy->disk) ||
            (copy->row.flags & (needed | MEMBER_BEHIND)) != needed)
            return true;
    }
    return false;
}

/* Measures how fast the shard grows while one of its witnesses stands in for a copy. The rate is
 * the mean since that began, or since the used space fell below its first value. */
static void sample_witnesses(struct inventory_shard *s, uint64_t now_ns)
{
    struct inventory_rate *r = &s->witness_growth;
    bool is_needed = false;
    if (s->witness_due_ns == 0 || now_ns < s->witness_due_ns)
        return;

    s->witness_due_ns = now_ns + WITNESS_SAMPLE_NS;
    list_for_each(l, &s->members)
        is_needed = is_needed || stands_in(container_of(l, struct inventory_member, shard_link));

    if (!is_needed) {
        *r = (struct inventory_rate){0};
    } else if (r->at_ns == 0 || s->summary.used_bytes < r->value) {
        *r = (struct inventory_rate){.value = s->summary.used_bytes, .at_ns = now_ns};
    } else if (now_ns - r->at_ns >= WITNESS_WINDOW_MIN_NS) {
        r->per_s =
            (double)(s->summary.used_bytes - r->value) * NS_PER_S / (double)(now_ns - r->at_ns);
        r->known = true;
    }
}

void inventory_take_rows(struct inventory *inv, struct inventory_node *disk, uint32_t shard,
                         const struct inventory_reply *reply, uint64_t sent_ns, uint64_t now_ns)
{
    assert(shard < reply->shard.n_shards && reply->shard.n_shards <= INVENTORY_SHARDS_MAX);
    struct inventory_shard *s = &disk->shard[shard];

    /* A daemon that cannot open its disk reports a single empty shard. */
    forget_shards(inv, disk, reply->shard.n_shards);
    disk->n_shards = reply->shard.n_shards;
    disk->drive = reply->drive;

    take_summary(inv, s, &reply->shard, now_ns);
    for (unsigned i = 0; i < TRAFFIC_COUNTERS; i++)
        sample(&s->traffic[i], reply->traffic.count[i], now_ns, RATE_WINDOW_NS);

    /* A new listing id means that the shard lists all its rows again. */
    if (reply->epoch != s->listing_id) {
        s->listing++;
        s->relisting = true;
    }
    s->listing_id = reply->epoch;
    s->cursor = reply->cursor;

    for (uint32_t i = 0; i < reply->n; i++) {
        struct inventory_member *m;
        if (s->witness_due_ns == 0 && acts_as_witness(&reply->row[i]))
            s->witness_due_ns = now_ns;
        if (!(reply->row[i].flags & MEMBER_DROPPED))
            inventory_put_row(inv, disk, s, &reply->row[i]);
        else if ((m = inventory_member_on(inv, reply->row[i].group, disk)))
            inventory_remove_member(inv, m);
    }

    if (reply->more)
        return;

    /* The listing is complete, so the rows that it has left out no longer exist. */
    if (s->relisting)
        forget_unlisted(inv, s);
    s->relisting = false;
    s->listed_ns = sent_ns;
    s->up = true;
    sample_witnesses(s, now_ns);

    /* The disk is up only if all its shards are. */
    for (uint32_t i = 0; i < disk->n_shards; i++) {
        if (!disk->shard[i].up) {
            if (disk->up)
                set_up(inv, disk, false);
            return;
        }
    }
    inventory_take_answer(inv, disk, now_ns);
}

static bool holder_is_on_host(const struct inventory *inv, const struct member_row *row,
                              const char *host)
{
    struct node holder;
    return host[0] && book_find_name(inv->book, row->holder, &holder) &&
           strcmp(holder.host, host) == 0;
}

/* Notes the disks that the holder hears, according to this row. */
static void take_voters_heard(struct inventory *inv, const struct member_row *row, uint64_t now_ns)
{
    for (unsigned i = 0; i < row->membership.n_voters; i++) {
        struct inventory_node *disk = inventory_find_node(inv, &row->membership.voter[i]);
        if (!disk || !(row->voters_heard >> i & 1))
            continue;
        disk->holder_heard_ns = now_ns;

        /* A holder reaches the disks of its own host without the network. That proves that they
         * run, but must not keep the volumes of all other hosts from healing. */
        if (!disk->up && !holder_is_on_host(inv, row, disk->node.host))
            disk->remote_heard_ns = now_ns;
    }
}

void inventory_take_holders(struct inventory *inv, uint64_t now_ns)
{
    bool any_silent = false;
    for (uint32_t i = 0; i < inv->disks.n; i++)
        any_silent |= !inv->disks.at[i]->up && !inventory_is_removed(inv->disks.at[i]);

    /* The rows of a hung disk may stay unchanged, so they say nothing about the present. */
    for (uint32_t i = 0; any_silent && i < inv->n_groups; i++)
        for (const struct inventory_member *m = inv->groups[i]->members; m; m = m->next)
            if (m->row.leased && inventory_member_works(m) && !inventory_disk_hangs(m->disk))
                take_voters_heard(inv, &m->row, now_ns);
}

void inventory_take_failure(struct inventory *inv, struct inventory_node *n, uint32_t shard,
                            int error, const char *why)
{
    n->shard[shard].up = false;
    n->error = error;
    TEXT_SET(n->why.text, why);
    status_clear(&n->status);
    set_up(inv, n, false);
}

/* ---- statuses ---- */

void inventory_take_details(struct inventory *inv, struct inventory_node *disk, json_t *status,
                            uint64_t now_ns)
{
    size_t i;
    json_t *detail;

    json_array_foreach(json_object_get(status, "groups"), i, detail) {
        uint64_t group = (uint64_t)json_number_or(detail, "group", 0);
        struct uuid id;
        bool has_id = uuid_parse(json_text_or(detail, "member", ""), &id) == 0;
        struct inventory_member *m =
            inventory_member_on(inv, has_id ? member_key(group, &id) : group, disk);

        if (!m)
            continue;

        status_free_member(m->detail);
        m->detail = status_decode_member(json_incref(detail));
        m->detail_ns = now_ns;
        list_remove(&m->detail_link);
        list_push_back(&inv->detailed, &m->detail_link);
    }
}

static void sample_counter(struct inventory_rate *r, const struct inventory_node *n,
                           const char *key)
{
    int64_t value = json_number_or(json_object_get(n->status.json, "counters"), key, 0);
    sample(r, (uint64_t)value, n->status_ns, RATE_WINDOW_NS);
}

void inventory_take_status(struct inventory *inv, struct inventory_node *n, json_t *status,
                           uint64_t now_ns)
{
    status_clear(&n->status);
    n->status_ns = now_ns;
    n->status = status_decode(n->node.role, status);

    if (n->node.role == ROLE_REPLICA)
        inventory_take_details(inv, n, status, now_ns);

    if (n->node.role != ROLE_FRONTEND)
        return;

    if (json_object_get(json_object_get(status, "findings"), FINDING_MOVED))
        n->own_move_ns = now_ns;

    sample_counter(&n->reads, n, "reads");
    sample_counter(&n->writes, n, "writes");
    sample_counter(&n->read_bytes, n, "read_bytes");
    sample_counter(&n->written_bytes, n, "written_bytes");
    sample_counter(&n->read_us, n, "read_us");
    sample_counter(&n->write_us, n, "write_us");
}

void inventory_expire_details(struct inventory *inv, uint64_t before_ns)
{
    for (uint32_t i = 0; i < inv->disks.n; i++)
        if (inv->disks.at[i]->status_ns < before_ns)
            status_clear(&inv->disks.at[i]->status);

    /* The list is in the order of arrival. */
    list_for_each_safe(l, &inv->detailed) {
        struct inventory_member *m = container_of(l, struct inventory_member, detail_link);
        if (m->detail_ns >= before_ns)
            break;
        status_free_member(m->detail);
        m->detail = NULL;
        list_remove(l);
    }
}
