/* SPDX-License-Identifier: Apache-2.0 */
/* A scheduler with a real catalog in virtual time. The API of snapshots and the children are fakes.
 * Volume i has the id i and the name "voli". All volumes share one list of snapshots. */
#ifndef QBD_TESTS_LIB_MANAGER_SCHEDULE_RIG_H
#define QBD_TESTS_LIB_MANAGER_SCHEDULE_RIG_H

#include "manager/schedule/scheduler.h"

struct child {
    char command[1536]; /* The arguments, separated by spaces. */
    bool may_create, stopped, killed, freed;
    enum child_state state;
    const char *output[2]; /* What is left to read from each enum child_stream. */
    char result[512];
    bool ignores_signals;
};

extern struct schedule_rig {
    struct scheduler *scheduler;
    struct catalog *catalog;
    int64_t clock_offset_s;
    bool volumes_are_deleted;
    bool is_in_round;      /* The volumes are secondaries, and a round is unfinished. */
    uint64_t last_round_s; /* If it is not 0, their mirror has stopped at this date. */

    json_t *snapshots; /* Oldest first. A deferred deletion hides those with the member "pinned". */
    json_t *bookmarks; /* Its keys are their ids. */
    unsigned n_taken;
    bool is_full;               /* The volumes get only forced snapshots. */
    const char *failing_method; /* Requests with this method fail. */
    bool loses_replies;         /* Requests take effect, and wait until the term ends. */

    struct child child[256];
    unsigned n_children;
    enum child_state new_child_state; /* CHILD_SUCCEEDED at first. */
    /* If it is set, it decides each child's state and output, and freed children are reused. */
    void (*on_child)(struct child *c);
} rig;

void rig_start(void);
void rig_end(void);
/* Ends the term at once, and starts a new scheduler with what the catalog's volume holds. */
void rig_change_leader(void);
/* Lets time pass, with one tick in each second. */
void rig_run(unsigned seconds);
/* Lets time pass without a tick. */
void rig_sleep(uint64_t seconds);
/* Returns the true time, which clock_offset_s does not change. Snapshots have it as "taken_s". */
uint64_t rig_now_s(void);
/* Sets a schedule, and takes the reference to the SCHEDULE_REQUEST. Returns 0 or -1. */
int rig_set(unsigned volume, const char *name, json_t *request);

#endif
