/* SPDX-License-Identifier: Apache-2.0 */
/* What the files of a run share. A function with `why` fails with NULL or -1. */
#ifndef QBD_TOOLS_MIRROR_RUN_INTERNAL_H
#define QBD_TOOLS_MIRROR_RUN_INTERNAL_H

#include "base/proto/mirror.h"
#include "base/util/json.h"
#include "tools/lib/transfer/ranges.h"
#include "tools/mirror/run.h"

#define DAY_S UINT64_C(86400)

enum side { HERE, THERE };

/* What a round needs in one volume. Only space.c changes the amounts. */
struct round_space {
    char local[NAME_MAX_BYTES]; /* The id of a snapshot with the present local blocks. */
    uint64_t end_block;         /* The size of the source. */
    bool is_exact;     /* Otherwise the peak is an upper bound, and final_bytes is unknown. */
    json_t *snapshots; /* For an exact count: all local ones with data. The run owns them. */
    uint64_t peak_bytes;
    uint64_t final_bytes;    /* What the volume stores when its snapshots have expired. */
    uint64_t given_up_bytes; /* What the history that the run has chosen to delete would free. */
    uint64_t replaced_bytes; /* Local data that the round overwrites only if it differs. */
    /* The data that the leader has admitted, and the part that batches have taken. */
    uint64_t admitted_bytes, taken_bytes;
    _Atomic uint64_t pending_bytes; /* The taken part that is not written yet. */
};

struct run_volume {
    const char *name;
    json_t *at[2]; /* Its entry in the listing of each side, or NULL. */
    char token[NAME_MAX_BYTES];
    uint64_t size_blocks;
    const char *contents; /* The id of a snapshot that its blocks are known to equal, or "". */
    const char *base;     /* The id of its base, or "". */
    json_t *recorded;     /* Its lost ranges in the catalog (Y16), or NULL. The run owns them. */
    json_t *lost;         /* Those that the present round has found. The run owns them. */
    struct round_space space;
};

struct run {
    struct mirror_io *io;
    const char *id;
    json_t *replies; /* It keeps the replies into which the other fields point. */
    json_t *listing[2];
    json_t *record; /* Of the mirror (manager/catalog/mirror_record.h). */
    json_t *names;  /* An array of the names of the volumes that take part. */
    json_t *memory;
    json_t *peer_answer; /* To this run's report, or NULL. */
    unsigned n;
    struct run_volume volume[MIRROR_VOLUMES_MAX];
    const char *newest;     /* The id of the newest snapshot that all local volumes have, or "". */
    _Atomic uint64_t bytes; /* The blocks and hashes that have crossed the link. */
    /* These fields have the leader's last answers. */
    _Atomic bool has_turn;
    _Atomic uint64_t rate_bytes;
};

#define for_each_volume(v, r) \
    for (struct run_volume *v = (r)->volume; v < (r)->volume + (r)->n; v++)

/* ---- transfer.c ---- */

/* Sends a step, and takes the reference to `body`. The caller owns the reply. */
json_t *run_send(struct run *r, enum side side, unsigned thread, const char *step, json_t *body,
                 struct why *why);

/* Makes a range of the local volume equal to a snapshot of the other site. */
struct transfer {
    const char *source; /* The snapshot of the other site. */
    const char *base;   /* With "", all blocks with data count as changed. */
    const char *local;  /* A snapshot of the present local blocks, or "" if they equal the base. */
    uint64_t first_block, end_block;
    bool only_compares;
    const json_t *retried; /* Ranges that are fetched even without a change, or NULL. */
    /* A block may be unchanged, so a readable local one stays if the other site has lost it. */
    bool ignores_base;
    /* Unless it only compares, it adds the blocks that must become zeroes to these ranges, and
     * leaves them to transfer_trim(). It trims them at once only if the list gets too long. */
    struct ranges *trims;
    /* The results. The caller clears `lost`. */
    _Atomic uint64_t n_different, n_undecided, n_written, n_trimmed; /* In blocks. */
    struct ranges lost; /* The blocks that neither site can read afterward, or the first ones. */
};
MUST_USE int transfer_range(struct run *r, struct run_volume *v, struct transfer *t,
                            struct why *why);
/* Makes holes of these ranges of the local volume. It sorts and joins them. */
MUST_USE int transfer_trim(struct run *r, const struct run_volume *v, struct ranges *ranges,
                           struct why *why);
/* Returns 1 if a block has changed between two local snapshots, and 0 if not. */
MUST_USE int transfer_has_changes(struct run *r, const struct run_volume *v, const char *older,
                                  const char *newer, struct why *why);

/* The blocks of a snapshot that have changed since another one, or with "" those that have data.
 * The list is empty if `snapshot` is "". */
struct block_list {
    enum side side;
    const char *snapshot, *since;
};
#define BLOCK_LISTS_MAX 5u
/* Bit i of `lists` is set if list i has all blocks of the range, and clear if it has none. */
typedef void block_visitor_fn(void *user, unsigned lists, uint64_t block, uint64_t end);
/* Visits the ranges below end_block that are in any of n lists, in ascending order. */
MUST_USE int transfer_visit_lists(struct run *r, const struct run_volume *v,
                                  const struct block_list *lists, unsigned n, uint64_t end_block,
                                  block_visitor_fn *visit, void *user, struct why *why);

/* ---- space.c ---- */

/* Fails unless the leader admits the round to the snapshot `source`. The caller has set `local` and
 * `end_block` of each volume's `space`. It may delete history, so that a later round fits. */
MUST_USE int space_admit_round(struct run *r, const char *source, struct why *why);
/* Call it before a write of these bytes, from one thread at a time. Subtract them from
 * pending_bytes after the write. It asks the leader if they exceed the admitted amount. */
MUST_USE int space_admit_blocks(struct run *r, struct run_volume *v, uint64_t bytes,
                                unsigned thread, struct why *why);

/* ---- listing.c ---- */

/* The run owns the reply. */
json_t *run_post(struct run *r, enum side side, const char *name, json_t *body, struct why *why);
/* Sends the step `name`, which changes the label of a local volume. Each such step needs the
 * volume's fencing token and replaces it, so that an earlier run can change nothing. */
int run_change(struct run *r, struct run_volume *v, const char *name, const char *snapshot,
               struct why *why);
bool run_has_role(const struct run_volume *v, enum side side, enum mirror_role role);
unsigned run_count_role(struct run *r, enum side side, enum mirror_role role);
/* The mirror's snapshots and bookmarks, oldest first. */
json_t *run_rows_of(const struct run_volume *v, enum side side);
const char *run_id_at(const json_t *rows, size_t i);
const char *run_last_id(const struct run_volume *v, enum side side);
json_t *run_find_row(const json_t *rows, const char *id);
uint64_t run_size_of(const struct run_volume *v, enum side side, const char *id);
/* A volume that was added to the list does not count until it has ended a round. */
bool run_is_established(const struct run_volume *v);
/* A volume that was recovered, or that has returned to the list, may have no snapshot in common
 * with the others. Each volume then has its own newest one, until a round has ended. */
const char *run_newest_of(const struct run *r, const struct run_volume *v);
uint64_t run_count_recoveries(struct run *r, enum side side);
/* After qbd recover, a part may lack blocks that the label and the table promise. */
bool run_was_recovered(struct run *r, enum side side);
/* Keeps the volumes for which `takes_part` holds, or all if it is NULL, and recomputes r->newest
 * and each volume's `contents`. */
void run_select_volumes(struct run *r, bool (*takes_part)(const struct run_volume *v));
int run_list_here(struct run *r, struct why *why);
int run_ask_for_listing(struct run *r, struct why *why);
int run_list_there(struct run *r, struct why *why);
/* Returns true if the other site has a secondary of one of the volumes. */
bool run_is_followed(struct run *r);
/* Y13: like run_list_there(), but the run continues without the volumes that its source no longer
 * offers. The manager pauses them before a round leaves them behind. */
int run_list_offered(struct run *r, struct why *why);
int run_list_both(struct run *r, struct why *why);
/* Fails unless the local volumes that have data share a snapshot. For a demoted volume, that must
 * be its last one. */
int run_check_one_instant(struct run *r, struct why *why);

/* ---- contents.c ---- */

/* Adds to the bytes that a promotion would have to undo. `member` is "written" or "trimmed". */
void run_count_undo(struct run *r, const char *member, uint64_t bytes);
void run_clear_undo(struct run *r);
/* Returns an id that belongs to another one, so that all volumes and all runs choose the same. */
struct snapshot_id_text run_derive_id(const char *id, enum mirror_owner owner);
int run_resize(struct run *r, struct run_volume *v, uint64_t size_blocks, struct why *why);
/* Undoes an unfinished round. */
int run_restore_newest(struct run *r, struct run_volume *v, struct why *why);
/* Deletes the snapshots from the index `first` on, except for r->newest and the volume's base. */
int run_delete_rows(struct run *r, const struct run_volume *v, enum side side, const json_t *rows,
                    size_t first, struct why *why);
/* A partial snapshot serves only the run that has taken it, and keeps blocks that are obsolete. */
int run_delete_partial_snapshots(struct run *r, struct why *why);
/* Y5: only the base and the newest snapshot that all local volumes have are kept. If they have
 * none in common, the oldest one stays, because some of them may share it. */
int run_tidy(struct run *r, struct why *why);
/* Y9: contents that the other site lacks are kept until an operator deletes them. */
int run_keep_diverged(struct run *r, struct why *why);

/* ---- round.c ---- */

int run_create_secondaries(struct run *r, struct why *why);
/* Returns true if no round is under way, and all volumes equal their newest common snapshot. */
bool run_is_complete(struct run *r);
/* Y4: all volumes become receiving before one changes. New volumes end last, so that the others
 * always have a common snapshot. */
int run_round(struct run *r, struct why *why);
/* Tells both sites the time of their listings, before which every write is now at both. */
int run_report_round(struct run *r, const uint64_t synced_ms[2], struct why *why);

/* ---- upkeep.c ---- */

/* Creates or extends the schedule `history`, whose snapshots the other site cannot delete. An
 * operator's choices for the schedule stay, and so does its deletion. The manager takes out the
 * volumes that leave the list. */
int run_keep_history(struct run *r, struct why *why);
/* Returns the seconds by which the comparison is behind. Each second stands for a slice of each
 * volume. */
uint64_t run_unverified_s(struct run *r);
bool run_can_verify(struct run *r);
/* Y11: each round also compares a slice, so that all data is checked within 30 days. */
int run_verify_slice(struct run *r, struct why *why);

/* ---- follow.c ---- */

/* Returns 1 after a round, and 0 if none was needed. */
int run_catch_up(struct run *r, struct why *why);
int run_follow(struct run *r, struct why *why);

/* ---- orders.c ---- */

int run_demote(struct run *r, struct why *why);
int run_promote(struct run *r, struct why *why);

#endif
