/* SPDX-License-Identifier: Apache-2.0 */
/* See table.h. */
#include "base/proto/table.h"

#include <errno.h>

#include "base/proto/shrink_undo.h"
#include "base/util/must.h"
#include "base/util/parse.h"
#include "base/util/text.h"

size_t table_bytes(const struct group_table *t)
{
    return t ? sizeof *t + t->n_rows * sizeof t->row[0] + t->n_pins * sizeof(struct pin_row) : 0;
}

struct group_table *table_copy(const struct group_table *t)
{
    return t ? memcpy(must_calloc(1, table_bytes(t)), t, table_bytes(t)) : NULL;
}

static const char hex_digits[] = "0123456789abcdef";

struct snapshot_id_text snapshot_id_text(const struct uuid *id)
{
    struct snapshot_id_text text = {0};
    for (size_t i = 0; i < 2 * sizeof id->b; i++)
        text.s[i] = hex_digits[id->b[i / 2] >> (i % 2 ? 0 : 4) & 15];
    return text;
}

bool snapshot_id_parse(const char *text, struct uuid *ret)
{
    struct uuid id = {0};
    size_t n = strspn(text, hex_digits);
    if (n != 2 * sizeof id.b || text[n])
        return false;

    for (size_t i = 0; i < n; i++)
        id.b[i / 2] = (uint8_t)(id.b[i / 2] << 4 | (strchr(hex_digits, text[i]) - hex_digits));

    if (uuid_is_zero(&id))
        return false;
    *ret = id;
    return true;
}

/* ---- searching ---- */

const struct snapshot_row *table_find_name(const struct group_table *t, const char *name)
{
    for (unsigned i = 0; i < table_n_rows(t); i++)
        if (t->row[i].state == SNAPSHOT_LIVE && strcmp(t->row[i].name, name) == 0)
            return &t->row[i];
    return NULL;
}

const struct snapshot_row *table_find_id(const struct group_table *t, const struct uuid *id)
{
    for (unsigned i = 0; i < table_n_rows(t); i++)
        if (uuid_equal(&t->row[i].ref.id, id))
            return &t->row[i];
    return NULL;
}

const struct snapshot_row *table_find_slot(const struct group_table *t, uint64_t slot)
{
    unsigned low = 0, high = table_n_rows(t);
    while (low < high) {
        unsigned middle = (low + high) / 2;
        if (t->row[middle].ref.at.slot == slot)
            return &t->row[middle];
        if (t->row[middle].ref.at.slot < slot)
            low = middle + 1;
        else
            high = middle;
    }
    return NULL;
}

const struct pin_row *table_find_pin(const struct group_table *t, uint64_t clone)
{
    for (unsigned i = 0; i < table_n_pins(t); i++)
        if (table_pins(t)[i].clone == clone)
            return &table_pins(t)[i];
    return NULL;
}

unsigned table_count_snapshots(const struct group_table *t)
{
    unsigned n = 0;
    for (unsigned i = 0; i < table_n_rows(t); i++)
        n += snapshot_has_data(&t->row[i]);
    return n;
}

unsigned table_count_pins(const struct group_table *t, uint64_t slot)
{
    unsigned n = 0;
    for (unsigned i = 0; i < table_n_pins(t); i++)
        n += table_pins(t)[i].slot == slot;
    return n;
}

/* ---- untrusted input ---- */

static bool name_field_is_valid(const char name[NAME_MAX_BYTES], bool has_name)
{
    return text_is_ascii(name, NAME_MAX_BYTES) && (has_name ? parse_is_valid_name(name) : !name[0]);
}

static bool row_is_valid(const struct snapshot_row *row)
{
    bool has_position = !uuid_is_zero(&row->ref.id) && row->ref.at.slot > 0;
    bool size_is_valid = row->size_blocks > 0 && row->size_blocks <= GROUP_BLOCKS_MAX;
    bool state_is_valid = row->state >= SNAPSHOT_LIVE && row->state <= SNAPSHOT_BOOKMARK;
    if (!has_position || !size_is_valid || !state_is_valid)
        return false;

    return row->created_at <= INT64_MAX &&
           name_field_is_valid(row->name, row->state == SNAPSHOT_LIVE);
}

bool table_is_valid(const void *bytes, size_t len)
{
    const struct group_table *t = bytes;
    if (len < sizeof *t || t->n_rows > TABLE_ROWS_MAX || t->n_pins > PINS_MAX ||
        len != table_bytes(t))
        return false;

    for (unsigned i = 0; i < t->n_rows; i++)
        if (!row_is_valid(&t->row[i]) ||
            (i > 0 && t->row[i].ref.at.slot <= t->row[i - 1].ref.at.slot))
            return false;

    /* Each pin keeps a snapshot that has data, and the pins ascend by their clones. */
    const struct pin_row *pin = table_pins(t);
    for (unsigned i = 0; i < t->n_pins; i++) {
        const struct snapshot_row *row = table_find_slot(t, pin[i].slot);
        if (!row || !snapshot_has_data(row) || pin[i].clone <= (i > 0 ? pin[i - 1].clone : 0))
            return false;
    }

    unsigned n_snapshots = table_count_snapshots(t);
    return n_snapshots <= SNAPSHOTS_MAX && t->n_rows - n_snapshots <= BOOKMARKS_MAX;
}

bool table_change_is_valid(const struct table_change *c)
{
    bool has_id = c->verb != TABLE_KEEP && c->verb != TABLE_UNPIN;
    bool has_clone = c->verb == TABLE_PIN || c->verb == TABLE_UNPIN;
    bool has_name = c->verb == TABLE_SNAPSHOT;
    if (c->verb > TABLE_UNPIN)
        return false;

    /* The fields that the verb does not use must be zero. */
    if (uuid_is_zero(&c->id) == has_id || (!has_name && (c->clone != 0) != has_clone))
        return false;
    if (shrink_undo_former_blocks(c) > GROUP_BLOCKS_MAX)
        return false;
    if (!has_name && (c->owner != 0 || c->created_at != 0))
        return false;

    return c->created_at <= INT64_MAX && name_field_is_valid(c->name, has_name);
}

/* ---- changes ---- */

static int refuse(int err, const char *why, const char **ret_why)
{
    *ret_why = why;
    return err;
}

int table_check(const struct group_table *t, const struct table_change *c, const char **ret_why)
{
    /* UNPIN is allowed even without a pin, so that it can make a delayed PIN fail. */
    if (c->verb == TABLE_KEEP || c->verb == TABLE_UNPIN)
        return 0;

    const struct snapshot_row *row = table_find_id(t, &c->id);
    if (c->verb == TABLE_SNAPSHOT) {
        if (row || table_find_name(t, c->name))
            return refuse(-EEXIST, "the volume already has a snapshot with this name", ret_why);
        if (table_count_snapshots(t) == SNAPSHOTS_MAX)
            return refuse(-EDQUOT, "the volume has 256 snapshots; delete one first", ret_why);
        return 0;
    }

    /* The remaining verbs need a live snapshot, except that a bookmark can be deleted. */
    if (row && row->state == SNAPSHOT_BOOKMARK && c->verb == TABLE_DELETE)
        return 0;
    if (!row || row->state != SNAPSHOT_LIVE)
        return refuse(-ENOENT, "the volume has no such snapshot", ret_why);

    if (c->verb == TABLE_PIN) {
        const struct pin_row *pin = table_find_pin(t, c->clone);
        if (pin && pin->slot != row->ref.at.slot)
            return refuse(-EEXIST, "the clone is based on another snapshot", ret_why);
        if (!pin && t->n_pins == PINS_MAX)
            return refuse(-EDQUOT, "the volume has 1024 clones; flatten or delete one first",
                          ret_why);
        return 0;
    }

    if (c->verb != TABLE_HIDE && table_count_pins(t, row->ref.at.slot) > 0)
        return refuse(-EMLINK, "clones need the snapshot; flatten or delete them first", ret_why);
    return 0;
}

/* Returns the state of an existing row after the change, or 0 if the row is removed. */
static uint32_t next_state(const struct group_table *t, const struct table_change *c,
                           const struct snapshot_row *row)
{
    uint64_t slot = row->ref.at.slot;

    /* A hidden snapshot ends with its last pin. */
    if (c->verb == TABLE_UNPIN && row->state == SNAPSHOT_HIDDEN) {
        const struct pin_row *pin = table_find_pin(t, c->clone);
        return pin && pin->slot == slot && table_count_pins(t, slot) == 1 ? 0 : SNAPSHOT_HIDDEN;
    }

    if (c->verb == TABLE_PIN || !uuid_equal(&row->ref.id, &c->id))
        return row->state;
    if (c->verb == TABLE_BOOKMARK)
        return SNAPSHOT_BOOKMARK;
    return table_count_pins(t, slot) > 0 ? SNAPSHOT_HIDDEN : 0;
}

/* Returns the oldest bookmark of the owner with the most bookmarks, so that one owner cannot
 * displace the few bookmarks of another. */
static const struct snapshot_row *bookmark_to_evict(const struct group_table *t)
{
    const struct snapshot_row *victim = NULL, *end = t->row + t->n_rows;
    unsigned most = 0;
    for (const struct snapshot_row *row = t->row; row < end; row++) {
        unsigned n = 0;
        for (const struct snapshot_row *r = row; r < end && !snapshot_has_data(row); r++)
            n += !snapshot_has_data(r) && r->owner == row->owner;
        if (n > most) {
            most = n;
            victim = row;
        }
    }
    return victim;
}

/* Copies the existing rows as the change leaves them. */
static void copy_rows(struct group_table *to, const struct group_table *t,
                      const struct table_change *c)
{
    bool must_evict =
        c->verb == TABLE_BOOKMARK && table_n_rows(t) - table_count_snapshots(t) == BOOKMARKS_MAX;
    const struct snapshot_row *victim = must_evict ? bookmark_to_evict(t) : NULL;

    for (unsigned i = 0; i < table_n_rows(t); i++) {
        struct snapshot_row row = t->row[i];
        if (&t->row[i] == victim)
            continue;

        row.state = next_state(t, c, &t->row[i]);
        if (row.state != SNAPSHOT_LIVE)
            TEXT_SET(row.name, "");
        if (row.state != 0)
            to->row[to->n_rows++] = row;
    }
}

/* Copies the pins without that of the change's clone, and inserts the new pin of a TABLE_PIN in
 * order. The rows of `to` must be complete, because the pins follow them. */
static void copy_pins(struct group_table *to, const struct group_table *t,
                      const struct table_change *c)
{
    struct pin_row *pin = (struct pin_row *)(to->row + to->n_rows);
    bool names_clone = c->verb == TABLE_PIN || c->verb == TABLE_UNPIN;
    for (unsigned i = 0; i < table_n_pins(t); i++)
        if (!names_clone || table_pins(t)[i].clone != c->clone)
            pin[to->n_pins++] = table_pins(t)[i];

    if (c->verb != TABLE_PIN)
        return;
    unsigned i = to->n_pins++;
    for (; i > 0 && pin[i - 1].clone > c->clone; i--)
        pin[i] = pin[i - 1];
    pin[i] = (struct pin_row){c->clone, table_find_id(t, &c->id)->ref.at.slot};
}

struct group_table *table_apply(const struct group_table *t, const struct table_change *c,
                                const struct membership *m, const struct log_pos *at)
{
    static const struct table_change keep;
    const char *why;

    /* A committed entry cannot be refused, so every member ignores an impossible change alike. */
    if (table_check(t, c, &why) < 0)
        c = &keep;

    struct group_table *to = must_calloc(1, sizeof *to + table_bytes(t) + sizeof to->row[0]);
    to->version = m->label.table_version;
    copy_rows(to, t, c);

    if (c->verb == TABLE_SNAPSHOT) {
        /* S8: the snapshot of a shrink has the size from before its entry. */
        uint64_t size_blocks = max_u64(m->size_blocks, shrink_undo_former_blocks(c));
        struct snapshot_row *row = &to->row[to->n_rows++];
        *row = (struct snapshot_row){.ref = {c->id, *at},
                                     .size_blocks = size_blocks,
                                     .created_at = c->created_at,
                                     .state = SNAPSHOT_LIVE,
                                     .owner = c->owner};
        TEXT_SET(row->name, c->name);
    }

    copy_pins(to, t, c);
    return to;
}
