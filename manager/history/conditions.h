/* SPDX-License-Identifier: Apache-2.0 */
/* Turns conditions of the cluster, such as a disk that is down, into two events each: one when the
 * condition begins, and one when it ends.
 *
 * A condition that has begun has a record in the catalog. A new leader therefore does not repeat
 * its event, and notices its end. */
#ifndef QBD_MANAGER_HISTORY_CONDITIONS_H
#define QBD_MANAGER_HISTORY_CONDITIONS_H

#include "manager/catalog/condition_record.h"
#include "manager/history/events.h"

#define CONDITIONS_MAX 512u
/* A condition that is not urgent must last this long, because many are gone within a moment. */
#define CONDITION_DELAY_NS (2 * NS_PER_S)
/* A condition that has begun this often, each time soon after its end, is flapping. It ends only
 * after it has been absent for the quiet time. */
#define CONDITION_FLAPS 3u
#define CONDITION_QUIET_NS (300 * NS_PER_S)
/* More events than this with one code at one time are merged into one event. */
#define CONDITION_EVENTS_MAX 4u

struct condition {
    const char *subject; /* With begin.code, it identifies the condition. */
    bool urgent;
    struct event begin;
    const char *end_code, *end_message;
};

/* A zeroed struct is ready for use. */
struct conditions {
    json_t *present; /* key -> a condition that was noted since the last update */
    json_t *recent;  /* key -> when a condition was seen, and how often it has begun */
};

/* Notes that a condition holds at present. The texts are copied. */
void conditions_note(struct conditions *all, const struct condition *one);
/* Returns true if the condition has begun under any leader, and has not ended. */
bool conditions_have(struct catalog *c, const char *code, const char *subject);
/* Drops a condition without an event, for example because its disk was removed. */
void conditions_drop(struct catalog *c, const char *code, const char *subject);
/* Adds the events for the conditions that have begun, and for those that were not noted again since
 * the last call. Returns true if the call should be repeated after CONDITION_DELAY_NS. */
bool conditions_update(struct conditions *all, struct reactor *r, struct catalog *c);
void conditions_clear(struct conditions *all);

#endif
