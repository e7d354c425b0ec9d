/* SPDX-License-Identifier: Apache-2.0 */
/* Starts the runs of the mirrors on the leader, and describes their state
 * (docs/internals/mirror.md). A *run* is a process `qbd mirror run`, which makes one round or
 * carries out one order. A mirror has at most one run whose requests are accepted. */
#ifndef QBD_MANAGER_MIRROR_MIRRORS_H
#define QBD_MANAGER_MIRROR_MIRRORS_H

#include "manager/control/mirror.h"
#include "manager/jobs/launcher.h"
#include "manager/mirror/turns.h"

#define MIRROR_EVERY_MIN_S 5u
#define MIRROR_EVERY_MAX_S 604800u

struct mirror_error {
    char text[280];
};

/* What the leader knows about a mirror besides its record. */
struct mirror_state {
    struct list link;
    char key[NAME_MAX_BYTES];
    struct child *child;  /* NULL unless a process exists. */
    struct group_key run; /* The random id of the present run, or "". */
    uint64_t due_ns;      /* When the next run begins. */
    uint64_t began_ns;    /* When the last run began. */
    uint64_t ended_ns;    /* When the last process ended. */
    uint64_t heard_ns;    /* The last request of the present run. */
    uint64_t reset_ns;    /* When this leader took over the mirror, or last restarted it. */
    uint64_t active_ns;   /* The last progress of a round at either site since reset_ns, or 0. */
    uint64_t used_ns;     /* When a command announced that it clones the newest snapshot, or 0. */
    uint64_t run_bytes;   /* What the present run has received. */
    uint64_t peer_ns;     /* When this site last learned the role of the other one, or 0. */
    /* Since when the rounds have lacked about this much space, or 0. */
    uint64_t short_since_ns, missing_bytes;
    uint64_t gave_up_s; /* When a run last deleted snapshots for its round, since 1970, or 0. */
    bool peer_is_primary;
    bool has_promoted; /* The present run has asked for the first change of a role. */
    struct turn turn;
    struct mirror_room room;
    /* At a primary: when its runs began to fail, and the other site's first request after that. */
    uint64_t failed_ns, called_ns;
};

struct mirrors {
    struct manager *manager;
    struct launcher *launcher; /* Without one, no run starts. */
    struct list states, turns;
    struct lost_ranges *lost_ranges;
    struct timer timer;
    struct rpc *rpc;    /* Blocks have their own connections, so that they delay no command. */
    unsigned n_batches; /* The requests for blocks that are being read. */
};

struct mirrors *mirrors_new(struct manager *m, struct launcher *launcher);
void mirrors_free(struct mirrors *all);
void mirrors_tick(struct mirrors *all);  /* Call it about once a second while the manager leads. */
void mirrors_abort(struct mirrors *all); /* Ends all runs at the end of a term. */

/* Finds or adds the state of a mirror. It is valid until the caller returns to the loop. */
struct mirror_state *mirror_state(struct mirrors *all, const struct mirror_record *record);
/* Returns the record of the mirror whose present run has this id. It may not exist. */
struct mirror_record mirrors_find_run(struct mirrors *all, const char *run);
/* Ends the present run, and starts another one soon. */
void mirror_restart(struct mirrors *all, const struct mirror_record *record);
/* Records the end of the present run. `error` is "" after a success. The record becomes invalid. */
void mirror_end_run(struct mirrors *all, const struct mirror_record *record, const char *error);
/* Like mirror_record_save(). The bounds of all members make it fit. The record becomes invalid. */
void mirror_update(struct manager *m, const struct mirror_record *record);
/* Takes a volume out of the list and out of the history, and removes a mirror that has no other
 * volume. The volume keeps its data and its snapshots. The record becomes invalid. */
void mirror_take_out(struct manager *m, const struct mirror_record *record, const char *name);
/* The same for a volume that the caller has already taken out of the record. `v` may be NULL. */
void mirror_release(struct managed_volume *v);
/* Counts a failed round. The caller saves the record. */
void mirror_count_failure(struct mirror_record *record);
/* Returns a text from a run or from the other site as a record stores it. */
struct mirror_error mirror_error(const char *text);
uint64_t mirror_every_s(const struct manager *m, const struct mirror_record *record);

struct mirror_name mirror_name(struct mirrors *all, const struct mirror_record *record);
/* Returns a Mirror (openapi.json). */
json_t *mirror_describe(struct mirrors *all, const struct mirror_record *record);
/* The result also has each secondary, and each primary with unreadable ranges, that has no mirror.
 * The caller frees its array. */
struct mirror_statuses mirrors_judge(struct mirrors *all);

#endif
