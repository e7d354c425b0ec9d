/* SPDX-License-Identifier: Apache-2.0 */
/* The record of a schedule (docs/internals/cluster.md#schedules). Its kind is "schedule", and its
 * key is "VOLUME_ID/NAME". It holds all progress, so a new leader needs nothing else. */
#ifndef QBD_MANAGER_SCHEDULE_SCHEDULE_H
#define QBD_MANAGER_SCHEDULE_SCHEDULE_H

#include "base/proto/table.h"
#include "base/util/json.h"
#include "base/util/why.h"
#include "manager/catalog/catalog.h"
#include "manager/catalog/record.h"

#define SCHEDULE_KIND "schedule"
#define SCHEDULE_EVERY_MAX_S (366 * UINT64_C(86400))
/* A table must have room for the new snapshot before the oldest one is deleted. */
#define SCHEDULE_KEEP_MAX 250u
/* Besides those that it keeps, a schedule has its new snapshot and that of a slow backup. */
#define SCHEDULE_EXTRA_SNAPSHOTS 2u
#define SCHEDULE_KEEP_BACKUPS_MAX 10000u
#define SCHEDULES_PER_VOLUME_MAX 8u
#define SCHEDULE_DEFAULT_NAME "default"
#define SCHEDULE_TAG_DIGITS 6
/* A leader of version 0.4 ignores a time zone, and takes the list out of a template's schedule. */
#define ZONES_AND_LISTS_LEVEL 3u
/* All data of the backups is read in this time. */
#define SCHEDULE_VERIFY_S (30 * UINT64_C(86400))

struct schedule_key {
    char text[sizeof(struct group_key) + NAME_MAX_BYTES];
};
struct schedule_key schedule_key(const char *volume_id, const char *name);
struct group_key schedule_key_volume(const char *key);

/* The members of a record. Texts belong to the record, and are "" if they are missing. Times are
 * seconds since 1970 by a leader's wall clock, and are 0 if they are missing. */
struct schedule {
    const char *key, *name;
    struct group_key volume;

    /* The operator's choices. */
    uint64_t every_s, keep, keep_backups, rate_bytes;
    const char *at; /* See time_of_day.h. */
    const char *target, *key_file;
    /* For several volumes: all their ids, each followed by a comma. `volume` is one of them. No
     * volume has two schedules with one name. */
    const char *list;
    /* Bit i is set if volume i of the list takes no part in the runs. It is not in the record. */
    uint32_t paused;
    /* The template that it follows (template.h), and the version whose settings it has. */
    const char *template_tag;
    uint64_t template_version;
    /* The setting default-schedule has made it, and has put off its first run until first_s. */
    bool by_default;
    uint64_t first_s;

    /* Random hexadecimal digits, which end the name of each snapshot of this schedule. */
    const char *tag;
    uint64_t due_s;       /* When the next run begins. */
    const char *pending;  /* The snapshot of a run that has begun and has not succeeded. */
    uint64_t pending_s;   /* When that run began. */
    uint64_t retry_s;     /* When that run is tried again after a failure. */
    const char *snapshot; /* The newest snapshot that was taken. */
    uint64_t snapshot_s;
    /* The last run that took no snapshot for a backup, because the mirror had brought no change. */
    uint64_t unchanged_s;
    const char *bookmark; /* The id of the bookmark that retention has left for the next backup. */
    const char *error;
    /* The number of consecutive snapshots that were taken on nearly full disks, and the number of
     * snapshots that the schedule had with the first of them. */
    uint64_t n_forced, forced_keep;

    /* The most backups that it may have left in one of its former targets. If it returns to that
     * target, its retention applies to them again. */
    uint64_t left_backups;
    uint64_t target_s;    /* When the target was chosen. It is 0 after the first backup. */
    const char *backup;   /* The newest snapshot whose backup is not known to be damaged. */
    uint64_t backup_s;    /* The snapshot_s of that snapshot, if it is known. */
    const char *finished; /* The newest snapshot whose backup and prune have both succeeded. */
    const char *pruned;   /* The snapshot of the last run that has pruned the target. */
    uint64_t verified_parts, verified_s; /* The position of the verification, and when it moved. */
    uint64_t n_damaged;                  /* The damaged backups at the last prune. */
    uint64_t n_unswept;                  /* The consecutive prunes that could not free space. */
    uint64_t backup_retry_s;
    const char *backup_error;
};

extern const struct field schedule_fields[];

/* Texts for the members of a record. */
struct schedule_name {
    char text[NAME_MAX_BYTES];
};
struct schedule_list {
    char text[SNAPSHOT_VOLUMES_MAX * sizeof(struct group_key) + 1];
};
struct schedule_error {
    char text[600];
};

/* These functions check nothing, and accept a missing record. Their result must not be run. */
struct schedule schedule_decode(const json_t *record);
struct schedule schedule_get(const struct catalog *c, const char *key);
/* Returns false if the record is NULL or not valid. The result lasts until the record changes. */
bool schedule_read(const json_t *record, struct schedule *ret);
bool schedule_find(const struct catalog *c, const char *key, struct schedule *ret);
/* A leader of version 0.4 ends only the tie to the template when an operator sets the schedule. */
static inline bool schedule_is_default(const struct schedule *s)
{
    return s->by_default && *s->template_tag;
}
static inline bool schedule_awaits_first_run(const struct schedule *s)
{
    return s->first_s && !*s->pending && !s->snapshot_s && !*s->snapshot;
}
/* Returns an object that maps the id of each volume to an array of the records that cover it. The
 * caller owns it. */
json_t *schedule_index(const struct catalog *c);
/* The next three functions leave out the paused volumes. */
unsigned schedule_count_volumes(const struct schedule *s);
struct group_key schedule_volume(const struct schedule *s, unsigned i);
json_t *schedule_volume_ids(const struct schedule *s); /* The caller owns the array. */
/* Returns the record's member `list` for at most SNAPSHOT_VOLUMES_MAX ids. One id gives "". */
struct schedule_list schedule_encode_list(const json_t *ids);
bool schedule_record_covers(const json_t *record, const char *volume_id);
/* Returns the key of the schedule with this name that covers the volume, or that of a new one. */
struct schedule_key schedule_find_key(const struct catalog *c, const char *volume_id,
                                      const char *name);
/* Gives a record the key of another of its volumes. Fails like catalog_update(). */
MUST_USE int schedule_move(struct catalog *c, struct schedule_key from, struct schedule_key to);
/* Takes an invalid record for a schedule that has failed. The result must not be run. */
struct schedule schedule_read_for_display(const json_t *record);
/* Changes an existing record like catalog_update(). The bounds of all members make it fit. */
void schedule_update(struct catalog *c, const char *key, json_t *changes);
/* Likewise, for a struct that the caller has just read and changed (see catalog.h). */
void schedule_save(struct catalog *c, const char *key, const struct schedule *changed);

/* Sets the operator's choices from an untrusted SCHEDULE_REQUEST (openapi.json), which owns their
 * texts. Returns 0 or -1. */
MUST_USE int schedule_parse_request(json_t *request, struct schedule *s, struct why *why);
/* Returns the changes of the record for an untrusted SCHEDULE_REQUEST (openapi.json), or NULL if
 * that is not valid. `old` is NULL for a new schedule, which takes its tag from `random`. The
 * caller has checked `volume_ids`. schedule_decode() can read the changes, which always have
 * `keep`. */
json_t *schedule_configure(const struct schedule *old, json_t *request, uint64_t now_s,
                           uint64_t random, struct why *why);
/* Adds to such changes. `amended` is schedule_decode(changes), with some fields set. Its texts are
 * no longer valid afterward. */
void schedule_amend(json_t *changes, const struct schedule *amended);
/* Returns how many snapshots the volume's schedule with this name may keep beside its other ones.
 */
uint64_t schedule_room(const struct catalog *c, const char *volume_id, const char *name);
/* Returns 0 if the volume has room for this schedule beside its other ones, or else -1. */
MUST_USE int schedule_check_room(const struct catalog *c, const char *key, const char *volume_id,
                                 uint64_t keep, struct why *why);
/* Returns the changes of the record if the wall clock has gone back, or NULL. back_s is the size of
 * a step that this leader has just observed, or 0. */
json_t *schedule_follow_clock(const struct schedule *s, uint64_t now_s, uint64_t back_s);
/* Returns the members of a BACKUP_REQUEST that all backup jobs of the schedule have. */
json_t *schedule_backup_request(const struct schedule *s, const char *action);

enum schedule_state {
    SCHEDULE_OK,
    SCHEDULE_WAITING, /* It has not made its first snapshot or backup yet, and is not late. */
    SCHEDULE_OVERDUE,
    SCHEDULE_FAILED,
};
/* Unless ret_cause is NULL, it gets the reason for the last two states, or NULL. The caller owns
 * that string. */
enum schedule_state schedule_judge(const struct schedule *s, uint64_t now_s, json_t **ret_cause);
/* Returns a SCHEDULE (openapi.json). */
json_t *schedule_describe(const struct schedule *s, const char *volume, uint64_t now_s);

/* The names of the schedule's snapshots are "auto-DATE-TIME-TAG", in UTC. */
struct schedule_name schedule_new_name(const struct schedule *s, uint64_t now_s);
bool schedule_owns(const struct schedule *s, const char *name);
/* Returns the pattern by which `qbd backup prune` selects the schedule's backups of a volume. */
json_t *schedule_backup_pattern(const struct schedule *s, unsigned volume,
                                const struct uuid *cluster);

/* Returns the time of the first run that is at least one interval away. */
uint64_t schedule_first_due_s(const struct schedule *s, uint64_t now_s);
/* Returns due_s for the run after one that begins now. It skips the runs that were missed. */
uint64_t schedule_next_due_s(const struct schedule *s, uint64_t now_s);
/* Returns the time for another attempt after a failure. */
uint64_t schedule_retry_s(const struct schedule *s, uint64_t now_s);
/* Returns true if that time has come, or if the clock has gone back since the failure. */
bool schedule_may_retry(const struct schedule *s, uint64_t retry_s, uint64_t now_s);
/* Returns an error as a record stores it. */
struct schedule_error schedule_error(const struct why *why);

#endif
