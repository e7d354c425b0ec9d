/* SPDX-License-Identifier: Apache-2.0 */
/* Creates the founding voters whose disk was away or full when their group began (M25).
 *
 * To its group, such a voter is like one that has received no message yet. It catches up from any
 * other voter, even from a witness alone. A learner could not be listed without a majority.
 *
 * All these voters on one disk share an identity, apart from their position. A record of the kind
 * "uncreated" says that no manager has sent a CREATE for that identity.
 *
 * Invariant: a voter gets at most one CREATE, because a second one could erase its promises (M7).
 * A leader first durably marks the record as taken, and only that term may then use it. */
#include "base/util/uuid.h"
#include "manager/catalog/uncreated_record.h"
#include "manager/control/rules.h"

struct founder_key {
    char text[37];
};

static struct founder_key key_of(struct uuid member)
{
    struct founder_key key;
    member.b[MEMBER_POSITION_BYTE] = POSITION_COPY;
    uuid_format(&member, key.text);
    return key;
}

/* A recovery of the catalog may have lost the mark that a leader has taken the record. */
static bool is_untaken(const struct manager *m, const struct uncreated_record *record)
{
    return record->exists && !record->is_taken && record->recoveries == m->term.recoveries;
}

int founder_reserve(struct manager *m, struct uuid *voter)
{
    /* If the disk already has a usable record, the voter shares its identity. */
    struct uncreated_record record;
    for (struct catalog_cursor at = {0}; uncreated_record_next(m->term.catalog, &at, &record);) {
        struct uuid shared;
        if (uuid_parse(record.identity, &shared) == 0 && uuid_same_disk(&shared, voter) &&
            is_untaken(m, &record)) {
            memcpy(voter->b, shared.b, MEMBER_POSITION_BYTE);
            return 0;
        }
    }

    record = uncreated_record_get(m->term.catalog, key_of(*voter).text);
    record.recoveries = m->term.recoveries;
    return uncreated_record_save(m->term.catalog, key_of(*voter).text, &record);
}

void founders_prune(struct manager *m)
{
    struct uncreated_record record;
    for (struct catalog_cursor at = {0}; uncreated_record_next(m->term.catalog, &at, &record);) {
        struct uuid shared;
        bool is_removed =
            uuid_parse(record.identity, &shared) == 0 && book_is_removed(m->book, &shared);
        if ((is_removed || !is_untaken(m, &record)) &&
            catalog_is_durable(m->term.catalog, UNCREATED_KIND, record.identity))
            catalog_delete(m->term.catalog, UNCREATED_KIND, record.identity);
    }
}

static bool is_uncreated(const struct managed_group *g, const struct uuid *voter)
{
    const struct manager *m = g->manager;
    struct founder_key key = key_of(*voter);

    /* If this term has taken the record, it remembers the groups that have got their CREATE. */
    const json_t *sent = json_object_get(m->term.founders, key.text);
    if (sent)
        return !json_object_get(sent, group_key(g->id).text);

    struct uncreated_record record = uncreated_record_get(m->term.catalog, key.text);
    return is_untaken(m, &record);
}

/* A disk counts as unreliable for a day. Meanwhile, a witness would fill up for an absent copy. */
static bool needs_every_voter(const struct managed_group *g)
{
    return membership_count_witnesses(&g->membership) > 0 || label_is_coded(&g->membership.label) ||
           !rule_has_majority(g, 0);
}

/* A voter on a full disk would stop the writes of a coded group, or of a group with a witness. */
static bool has_room(const struct managed_group *g, const struct inventory_node *disk)
{
    const struct inventory_shard *shard = &disk->shard[shard_of_group(g->id, disk->n_shards)];
    return space_admits_fill(health_shard_fill_percent(disk, shard), SPACE_FOR_WRITES);
}

bool founder_is_due(const struct managed_group *g, const struct uuid *voter)
{
    const struct inventory_node *disk = inventory_find_node(g->manager->inventory, voter);
    if (!disk || !is_uncreated(g, voter))
        return false;

    struct judgment j = disk_judgment(g->manager, disk);
    if (j.plan != PLAN_DISK_UP || disk->n_shards == 0)
        return false;

    /* A full disk is used only if the group needs the voter for a majority. */
    if (!has_room(g, disk) && rule_has_majority(g, 0))
        return false;

    return j.condition == PLAN_DISK_SOUND || needs_every_voter(g);
}

/* Marks the record as taken by this term. Returns true once that mark is durable. */
static bool take_record(struct manager *m, const char *key)
{
    struct term *term = &m->term;
    if (!term->founders)
        term->founders = json_object();

    if (!json_object_get(term->founders, key)) {
        struct uncreated_record record = uncreated_record_get(term->catalog, key);
        record.is_taken = true;
        if (uncreated_record_save(term->catalog, key, &record) < 0)
            return false;
        json_object_set_new(term->founders, key, json_object());
    }

    /* founders_prune() deletes a taken record only after it has become durable. */
    return !uncreated_record_get(term->catalog, key).exists ||
           catalog_is_durable(term->catalog, UNCREATED_KIND, key);
}

/* The voter begins with an empty log, so its label must lack all that the entries have added. */
static struct membership first_membership(const struct managed_group *g)
{
    const struct label *now = &g->membership.label;
    struct membership m = {.size_blocks = g->membership.size_blocks,
                           .label = {.token = now->token,
                                     .state = LABEL_CREATING,
                                     .flags = now->flags & (LABEL_CLONE | LABEL_SMALL_SECTORS),
                                     .n_replicas = now->n_replicas,
                                     .n_data_fragments = now->n_data_fragments,
                                     .level = now->level,
                                     .base = now->base}};
    TEXT_SET(m.label.name, now->name);
    memcpy(m.label.span, now->span, sizeof now->span);

    if (g->index > 0) {
        m = layout_found_further(managed_label(g->volume), g->index);
        m.label.generation = now->generation;
        m.label.lead_table_version = now->lead_table_version;
    }

    m.n_voters = g->membership.n_voters;
    memcpy(m.voter, g->membership.voter, sizeof m.voter);
    return g->membership.slot == 0 ? g->membership : m;
}

void founders_create(struct managed_group *g)
{
    assert(group_reports(g));
    struct manager *m = g->manager;
    const struct membership *now = &g->membership;
    if (!group_is_wanted(g) || managed_label(g->volume)->state != LABEL_LIVE)
        return;

    for (const struct uuid *voter = now->voter; voter < now->voter + now->n_voters; voter++) {
        const struct inventory_node *disk = inventory_find_node(m->inventory, voter);
        if (!disk || !disk->up || inventory_find_member(group_reports(g), voter) ||
            !is_uncreated(g, voter))
            continue;

        struct founder_key key = key_of(*voter);
        if (!founder_is_due(g, voter)) { /* No event tells that a disk is usable again. */
            group_wake(g, m->timing.poll_ns);
            continue;
        }

        if (!take_record(m, key.text)) {
            group_wake(g, RETRY_MIN_NS);
            continue;
        }

        MARK("manager: a founding voter is created late");
        struct membership first = first_membership(g);
        json_object_set_new(json_object_get(m->term.founders, key.text), group_key(g->id).text,
                            json_true());
        member_create(g, &first, voter);
    }
}
