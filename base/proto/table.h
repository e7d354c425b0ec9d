/* SPDX-License-Identifier: Apache-2.0 */
/* A group's table of snapshots and pins (docs/internals/snapshots.md#the-table).
 *
 * A MEMBER entry may carry one change of the table. Every member applies the same changes in the
 * same order, so members at the same applied slot have equal tables. The label's table_version
 * names the table that belongs to a membership.
 *
 * The structs are also the byte layouts on the wire and on disk. Texts are padded with NULs. */
#ifndef QBD_BASE_PROTO_TABLE_H
#define QBD_BASE_PROTO_TABLE_H

#include "base/proto/membership.h"

#define SNAPSHOTS_MAX 256u /* This includes the hidden snapshots. */
#define BOOKMARKS_MAX 32u  /* A further one replaces the oldest of the owner with the most. */
#define TABLE_ROWS_MAX (SNAPSHOTS_MAX + BOOKMARKS_MAX)
#define PINS_MAX 1024u
#define SNAPSHOT_VOLUMES_MAX 32u /* This many volumes can get snapshots of one instant. */

enum snapshot_state {
    SNAPSHOT_LIVE = 1,
    /* Its deletion was deferred. It has no name, and keeps its data until its last pin is gone. */
    SNAPSHOT_HIDDEN = 2,
    /* It has no name and no data. Its slot still tells which blocks have changed since. */
    SNAPSHOT_BOOKMARK = 3,
};

struct snapshot_row {
    struct snapshot_ref ref;
    uint64_t size_blocks; /* The volume's size when the snapshot was taken. */
    uint64_t created_at;  /* Seconds since 1970, for information only. */
    uint32_t state;       /* enum snapshot_state */
    uint32_t owner;       /* A hash of the party that has taken it, or 0 for an operator. */
    char name[NAME_MAX_BYTES];
};
static_assert(sizeof(struct snapshot_row) == 136, "snapshot_row has no padding");

static inline bool snapshot_has_data(const struct snapshot_row *row)
{
    return row->state != SNAPSHOT_BOOKMARK;
}

/* A pin keeps a snapshot for one clone. */
struct pin_row {
    uint64_t clone; /* The clone's group. */
    uint64_t slot;  /* The snapshot's. */
};

/* The rows follow the header in ascending order of their slots. The pins follow the rows in
 * ascending order of their clones. A table is immutable. NULL stands for the empty table of version
 * 0, and all functions accept it. */
struct group_table {
    uint32_t version;
    uint16_t n_rows, n_pins;
    struct snapshot_row row[];
};
#define TABLE_MAX_BYTES                                                          \
    (sizeof(struct group_table) + TABLE_ROWS_MAX * sizeof(struct snapshot_row) + \
     PINS_MAX * sizeof(struct pin_row))
static_assert(TABLE_MAX_BYTES <= (64u << 10), "a table has at most 16 pages");

enum table_verb {
    TABLE_KEEP = 0,     /* The table stays as it is. All other fields are zero. */
    TABLE_SNAPSHOT = 1, /* Adds a snapshot at the entry's position. shrink_undo.h has `clone`. */
    TABLE_DELETE = 2,   /* Removes the bookmark or the snapshot `id`, which has no pin. */
    TABLE_BOOKMARK = 3, /* Like TABLE_DELETE, but leaves a bookmark. */
    TABLE_HIDE = 4,     /* Like TABLE_DELETE, but only hides a snapshot that has pins. */
    TABLE_PIN = 5,      /* Pins the live snapshot `id` for `clone`. */
    /* Removes the pin of `clone`, and a hidden snapshot with its last pin. It is allowed without
     * such a pin, because the new revision then makes a delayed TABLE_PIN fail. */
    TABLE_UNPIN = 6,
};

/* The fields that a verb does not name are zero. */
struct table_change {
    uint32_t verb; /* enum table_verb */
    uint32_t owner;
    struct uuid id;
    uint64_t clone;
    uint64_t created_at;
    char name[NAME_MAX_BYTES];
};
static_assert(sizeof(struct table_change) == 104, "table_change has no padding");

static inline unsigned table_n_rows(const struct group_table *t)
{
    return t ? t->n_rows : 0;
}

static inline unsigned table_n_pins(const struct group_table *t)
{
    return t ? t->n_pins : 0;
}

static inline uint32_t table_version(const struct group_table *t)
{
    return t ? t->version : 0;
}

/* `t` must not be NULL. */
static inline const struct pin_row *table_pins(const struct group_table *t)
{
    return (const struct pin_row *)(t->row + t->n_rows);
}

/* A snapshot's id as users see it: 32 lower-case hex digits. */
struct snapshot_id_text {
    char s[33];
};
struct snapshot_id_text snapshot_id_text(const struct uuid *id);
/* Returns false unless the text is such an id, and is not all zeroes. */
MUST_USE bool snapshot_id_parse(const char *text, struct uuid *ret);

/* Returns the size of the encoding, which is 0 for NULL. */
size_t table_bytes(const struct group_table *t);
/* These two functions check untrusted input. `bytes` must be aligned to 8 bytes. */
MUST_USE bool table_is_valid(const void *bytes, size_t len);
MUST_USE bool table_change_is_valid(const struct table_change *c);
/* Returns a copy that the caller frees, or NULL for NULL. */
struct group_table *table_copy(const struct group_table *t);

/* These functions return NULL if nothing matches. Only live snapshots have names. */
const struct snapshot_row *table_find_name(const struct group_table *t, const char *name);
const struct snapshot_row *table_find_id(const struct group_table *t, const struct uuid *id);
const struct snapshot_row *table_find_slot(const struct group_table *t, uint64_t slot);
const struct pin_row *table_find_pin(const struct group_table *t, uint64_t clone);

unsigned table_count_snapshots(const struct group_table *t); /* The rows that have data. */
unsigned table_count_pins(const struct group_table *t, uint64_t slot);

/* Checks whether the table allows a valid change. Returns 0, or one of these values with a static
 * sentence in *ret_why:
 *  - -EEXIST: the name or the id is taken, or the clone has pinned another snapshot.
 *  - -ENOENT: there is no such snapshot.
 *  - -EMLINK: clones need the snapshot.
 *  - -EDQUOT: the table is full. */
MUST_USE int table_check(const struct group_table *t, const struct table_change *c,
                         const char **ret_why);
/* Returns the table that follows `t` when the MEMBER entry at `at` is applied. The caller frees it.
 * It has the version of m's label. A change that table_check() refuses leaves the rows alone. */
struct group_table *table_apply(const struct group_table *t, const struct table_change *c,
                                const struct membership *m, const struct log_pos *at);

#endif
