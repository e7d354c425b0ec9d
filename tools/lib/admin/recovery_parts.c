/* SPDX-License-Identifier: Apache-2.0 */
/* See recovery_parts.h. */
#include "tools/lib/admin/recovery_parts.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/proto/disk_class.h"
#include "base/proto/snapshot_recovery.h"
#include "base/util/text.h"
#include "tools/lib/admin/client.h"
#include "tools/lib/common/outcome.h"

#define ANSWER_TIMEOUT_MS 30000u

static bool is_used(const struct inventory_group *g)
{
    for (const struct inventory_member *m = g->members; m; m = m->next)
        if (!(m->row.flags & MEMBER_UNUSED))
            return true;
    return false;
}

/* Takes the spans of each further group that has all spans of the lead group. */
static void add_spans(const struct inventory *inv, uint64_t volume, bool unused_too,
                      struct label *lead)
{
    for (uint32_t i = 0; i < inv->n_groups; i++) {
        const struct label *label = &inv->groups[i]->membership.label;
        bool is_candidate = label->lead_group == volume && (unused_too || is_used(inv->groups[i]));
        if (is_candidate && memcmp(label->span, lead->span,
                                   layout_of(volume, lead).n_spans * sizeof *label->span) == 0)
            memcpy(lead->span, label->span, sizeof label->span);
    }
}

/* Makes a label for a lost lead group from the newest label of the volume's further groups. */
static struct label derive_label(const struct inventory *inv, uint64_t volume)
{
    const struct label *newest = NULL;
    for (uint32_t i = 0; i < inv->n_groups; i++) {
        const struct label *label = &inv->groups[i]->membership.label;
        if (label->lead_group == volume &&
            (!newest || label->change_number > newest->change_number))
            newest = label;
    }
    assert(newest);

    struct label lead = {.flags = newest->flags,
                         .n_replicas = newest->n_replicas,
                         .n_data_fragments = newest->n_data_fragments,
                         .level = newest->level,
                         .base = newest->base,
                         .change_number = newest->change_number,
                         .span = {newest->span[0]}};
    TEXT_SET(lead.name, newest->name);
    return lead;
}

struct membership parts_find_lead(const struct inventory *inv, uint64_t volume)
{
    const struct inventory_group *g = inventory_find_group(inv, volume);
    struct membership lead =
        g ? g->membership : (struct membership){.label = derive_label(inv, volume)};
    add_spans(inv, volume, false, &lead.label);
    if (!g) { /* Only the lead group has known the size, which may reach into unused groups. */
        add_spans(inv, volume, true, &lead.label);
        lead.size_blocks = layout_of(volume, &lead.label).n_blocks;
    }
    return lead;
}

void parts_print_range(const struct membership *lead, uint32_t index)
{
    struct layout layout = layout_of(0, &lead->label);
    struct stripe_set set = layout_stripe_set_of(&layout, index);
    printf("%s: part %u holds ", lead->label.name, index);
    if (set.width > 1)
        printf("the first of every %u MiB of ", set.width);
    printf("the bytes from %" PRIu64 " up to %" PRIu64 "\n",
           stripe_set_volume_block(&set, index, 0) * BLOCK_SIZE, stripe_set_end(&set) * BLOCK_SIZE);
}

void parts_print_chunks(const struct membership *lead, uint64_t group, json_t *ranges)
{
    struct layout layout = layout_of(group, &lead->label);
    uint32_t index = layout_index(&layout, group);
    struct stripe_set set = layout_stripe_set_of(&layout, index);
    json_t *range;
    size_t i;
    json_array_foreach(ranges, i, range) {
        uint64_t first = (uint64_t)json_integer_value(json_array_get(range, 0)) * CHUNK_BLOCKS;
        uint64_t end =
            min_u64((uint64_t)json_integer_value(json_array_get(range, 1)) * CHUNK_BLOCKS,
                    set.group_blocks);
        if (first >= end)
            continue;

        printf("%s:   ", lead->label.name);
        if (set.width > 1 && end - first > CHUNK_BLOCKS)
            printf("the first of every %u MiB of ", set.width);
        printf("the bytes from %" PRIu64 " up to %" PRIu64 "\n",
               stripe_set_volume_block(&set, index, first) * BLOCK_SIZE,
               (stripe_set_volume_block(&set, index, end - 1) + 1) * BLOCK_SIZE);
    }
}

/* ---- groups without a survivor ---- */

/* Returns a working disk without a member of the group, or NULL. `first` is the disk of another new
 * member, or NULL, and its host is avoided. The manager later moves the new member if its disk does
 * not suit the volume. */
static const struct node *choose_disk(const struct inventory *inv, uint64_t group,
                                      const struct node *first)
{
    const struct node *on_same_host = NULL;
    const struct inventory_group *g = inventory_find_group(inv, group);
    for (uint32_t i = 0; i < inv->disks.n; i++) {
        const struct inventory_node *disk = inv->disks.at[(group + i) % inv->disks.n];
        bool suits = disk->up && !inventory_is_removed(disk) &&
                     !class_is_witness(disk->drive.disk_class) &&
                     !(inventory_disk_summary(disk).flags & (SHARD_FULL | SHARD_STORAGE_LOST));
        for (const struct inventory_member *m = g ? g->members : NULL; m; m = m->next)
            suits &= m->disk != disk;

        if (suits && (!first || strcmp(first->host, disk->node.host) != 0))
            return &disk->node;
        if (suits && &disk->node != first)
            on_same_host = &disk->node;
    }

    return on_same_host;
}

/* The new lead group has an empty log, so its label must name no slot and no table. */
static struct membership found_lead(const struct membership *lead)
{
    struct membership m = {.size_blocks = lead->size_blocks, .label = lead->label};
    struct uuid random;
    command_random_uuid(&random);
    memcpy(&m.label.token, random.b, sizeof m.label.token);

    m.label.state = LABEL_LIVE;
    m.label.rewrite = LABEL_REWRITE_NONE;
    m.label.rollback_state = ROLLBACK_NONE;
    m.label.closed_by_job = false;
    m.label.rollback_to = m.label.rollback_from = m.label.unsettled_from = 0;
    m.label.table_version = 0;
    m.label.handled_recoveries = SNAPSHOT_RECOVERY_DUE;
    return m;
}

/* Adds the fewest voters that can hold the data. Returns false if there are too few disks. */
static bool choose_founders(const struct inventory *inv, uint64_t group, struct membership *m)
{
    uint8_t n_founders = (uint8_t)label_unit_blocks(&m->label);
    for (const struct node *disk = NULL; m->n_voters < n_founders; m->n_voters++) {
        struct uuid *voter = &m->voter[m->n_voters];
        if (!(disk = choose_disk(inv, group, disk)))
            return false;

        command_random_uuid(voter);
        memcpy(voter->b, disk->identity.b, MEMBER_DISK_BYTES);
        voter->b[MEMBER_POSITION_BYTE] =
            label_is_coded(&m->label) ? POSITION_FIRST_BLOCK + m->n_voters : POSITION_COPY;
    }
    return true;
}

/* Returns true if an interrupted command has created only the first of two founders. Its log is
 * empty, so nothing was chosen, and the second founder cannot have forgotten anything. */
static bool is_half_founded(const struct inventory *inv, const struct inventory_group *g)
{
    if (!g || !label_is_coded(&g->membership.label) || g->membership.n_voters != STRIPE_BLOCKS)
        return false;

    const struct inventory_member *first = inventory_find_member(g, &g->membership.voter[0]);
    const struct inventory_node *second = inventory_find_node(inv, &g->membership.voter[1]);
    return inventory_member_works(first) && first->row.last == 0 && second && second->up;
}

static int create_founder(const struct inventory *inv, const struct node *disk,
                          const struct msg *create, struct why *why)
{
    struct msg created;
    struct client c;
    if (client_open(&c, disk->address, inv->book, &disk->identity, ANSWER_TIMEOUT_MS, why) < 0)
        return -1;

    int err = client_call(&c, create, MSG_CREATED, &created, why);
    client_close(&c);
    return !err && created.u.created.error ? why_set(why, "%s", strerror(created.u.created.error))
                                           : err;
}

int parts_found_anew(const struct inventory *inv, const struct membership *lead, uint32_t index,
                     uint32_t recoveries, struct why *why)
{
    struct layout layout = layout_of(0, &lead->label);
    uint64_t group = layout_group(&layout, index);
    const struct inventory_group *g = inventory_find_group(inv, group);
    struct membership m = index == 0 ? found_lead(lead) : layout_found_further(&lead->label, index);
    m.label.recoveries = recoveries;
    if (is_half_founded(inv, g))
        m = g->membership;

    if (!choose_founders(inv, group, &m))
        return why_set(why, "no %sdisk can take a new part %u of %s; add a disk",
                       m.n_voters ? "second " : "", index, lead->label.name);

    for (const struct uuid *voter = m.voter; voter < m.voter + m.n_voters; voter++) {
        const struct node *disk = &inventory_find_node(inv, voter)->node;
        struct msg create = {
            .type = MSG_CREATE, .group = group, .target = *voter, .u.create = {m.size_blocks, &m}};
        struct why cause;
        if (create_founder(inv, disk, &create, &cause) < 0)
            return why_set(why,
                           "%s has not confirmed the new part %u of %s: %s. It is safe to run the "
                           "same command again",
                           disk->name, index, lead->label.name, cause.text);

        printf("%s: part %u was created anew on %s\n", lead->label.name, index, disk->name);
    }
    return 0;
}

/* ---- snapshots ---- */

/* Returns a table that the caller frees, or NULL. */
static struct group_table *ask_table(const struct inventory *inv, const struct inventory_member *m)
{
    struct group_table *table = NULL;
    struct client c;
    struct why ignored;
    if (!m || client_open(&c, m->disk->node.address, inv->book, &m->disk->node.identity,
                          ANSWER_TIMEOUT_MS, &ignored) < 0)
        return NULL;

    struct msg reply, ask = {.type = MSG_TABLE, .group = m->row.group, .target = m->row.identity};
    if (!(m->row.flags & (MEMBER_QUARANTINED | MEMBER_DIVERGED)) &&
        client_call(&c, &ask, MSG_TABLE_REPLY, &reply, &ignored) == 0 &&
        reply.u.table_reply->status == SOURCE_OK)
        table = table_copy(table_reply_table(reply.u.table_reply));

    client_close(&c);
    return table;
}

void parts_print_outcome(const struct inventory *inv, const struct membership *lead,
                         const struct inventory_member *const *source)
{
    const char *name = lead->label.name, *newest = NULL;
    struct layout layout = layout_of(0, &lead->label);
    struct group_table *table = ask_table(inv, source[0]);
    bool is_damaged[TABLE_ROWS_MAX] = {false};

    /* A snapshot is damaged if a further group that holds some of its blocks lacks its data. */
    for (uint32_t i = 1; i < layout.n_groups && table_n_rows(table) > 0; i++) {
        struct stripe_set set = layout_stripe_set_of(&layout, i);
        struct group_table *own = ask_table(inv, source[i]);
        for (unsigned k = 0; k < table->n_rows; k++) {
            const struct snapshot_row *found = table_find_id(own, &table->row[k].ref.id);
            is_damaged[k] |= (!found || !snapshot_has_data(found)) &&
                             stripe_set_blocks_before(&set, i, table->row[k].size_blocks) > 0;
        }
        free(own);
    }

    for (unsigned k = 0; k < table_n_rows(table); k++) {
        const struct snapshot_row *row = &table->row[k];
        bool is_intact = !is_damaged[k] && !snapshot_recovery_has_adopted(row);
        if (is_intact && row->state == SNAPSHOT_LIVE &&
            !label_snapshot_is_pending(&lead->label, row->ref.at.slot))
            newest = row->name;
    }

    printf("%s: warning: the result is NOT crash-consistent, because only these parts go back in "
           "time. A file system or database may be damaged beyond repair\n",
           name);
    if (newest)
        printf("%s: the newest snapshot that all parts have is %s@%s; a clone of it or a rollback "
               "to it is consistent\n",
               name, name, newest);
    else
        printf("%s: no snapshot is known to be in all parts, so only a backup is consistent\n",
               name);
    free(table);
}
