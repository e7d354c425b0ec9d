/* SPDX-License-Identifier: Apache-2.0 */
/* See schedule.h. */
#include "manager/schedule/schedule.h"

#include <stdio.h>
#include <stdlib.h>
#include <time.h>

#include "base/status/fields.h"
#include "base/log/log.h"
#include "base/api/snapshot_kind.h"
#include "base/util/parse.h"
#include "base/util/text.h"
#include "base/util/units.h"
#include "base/util/uuid.h"
#include "manager/catalog/record.h"
#include "manager/jobs/backup_job.h"
#include "manager/schedule/time_of_day.h"

#define RETRY_MAX_S 900u
#define LATE_S 300u /* A schedule is overdue when its snapshot is this late. */
#define SKEW_S 5u   /* The clocks of two managers may differ by this much without any effect. */
#define SUMMER_TIME_MAX_S 7200u /* A change of the clocks moves a run by at most this much. */
#define UNSWEPT_MAX 2u

struct schedule_key schedule_key(const char *volume_id, const char *name)
{
    struct schedule_key key;
    snprintf(key.text, sizeof key.text, "%.20s/%.63s", volume_id, name);
    return key;
}

struct group_key schedule_key_volume(const char *key)
{
    struct group_key volume = {""};
    memcpy(volume.text, key, min_u64(strcspn(key, "/"), sizeof volume.text - 1));
    return volume;
}

const struct field schedule_fields[] = {
    {FIELD("key", schedule, key)},
    {FIELD("every_s", schedule, every_s)},
    {FIELD("keep", schedule, keep)},
    {FIELD("keep_backups", schedule, keep_backups)},
    {FIELD("at", schedule, at)},
    {FIELD("rate_bytes", schedule, rate_bytes)},
    {FIELD("target", schedule, target)},
    {FIELD("key_file", schedule, key_file)},
    {FIELD("list", schedule, list)},
    {FIELD("template_tag", schedule, template_tag)},
    {FIELD("template_version", schedule, template_version)},
    {FIELD("by_default", schedule, by_default)},
    {FIELD("first_s", schedule, first_s)},
    {FIELD("tag", schedule, tag)},
    {FIELD("due_s", schedule, due_s)},
    {FIELD("pending", schedule, pending)},
    {FIELD("pending_s", schedule, pending_s)},
    {FIELD("retry_s", schedule, retry_s)},
    {FIELD("snapshot", schedule, snapshot)},
    {FIELD("snapshot_s", schedule, snapshot_s)},
    {FIELD("unchanged_s", schedule, unchanged_s)},
    {FIELD("bookmark", schedule, bookmark)},
    {FIELD("error", schedule, error)},
    {FIELD("n_forced", schedule, n_forced)},
    {FIELD("forced_keep", schedule, forced_keep)},
    {FIELD("left_backups", schedule, left_backups)},
    {FIELD("target_s", schedule, target_s)},
    {FIELD("backup", schedule, backup)},
    {FIELD("backup_s", schedule, backup_s)},
    {FIELD("pruned", schedule, pruned)},
    {FIELD("finished", schedule, finished)},
    {FIELD("verified_parts", schedule, verified_parts)},
    {FIELD("verified_s", schedule, verified_s)},
    {FIELD("n_damaged", schedule, n_damaged)},
    {FIELD("n_unswept", schedule, n_unswept)},
    {FIELD("backup_retry_s", schedule, backup_retry_s)},
    {FIELD("backup_error", schedule, backup_error)},
    {0},
};

struct schedule schedule_decode(const json_t *record)
{
    struct schedule s = {0};
    fields_decode(schedule_fields, record, &s); /* A missing member is "" or 0. */
    s.volume = schedule_key_volume(s.key);
    const char *slash = s.key + strlen(s.volume.text);
    s.name = *slash == '/' ? slash + 1 : "";
    return s;
}

struct schedule schedule_get(const struct catalog *c, const char *key)
{
    return schedule_decode(catalog_get(c, SCHEDULE_KIND, key));
}

bool schedule_read(const json_t *record, struct schedule *ret)
{
    struct schedule s = schedule_decode(record);
    bool has_valid_key = group_key_parse(s.volume.text) && parse_is_valid_name(s.name);
    bool has_valid_interval = s.every_s > 0 && s.every_s <= SCHEDULE_EVERY_MAX_S;
    bool has_valid_retention = s.keep > 0 && (!*s.target || s.keep_backups > 0);
    bool has_valid_tag =
        strspn(s.tag, "0123456789abcdef") == SCHEDULE_TAG_DIGITS && !s.tag[SCHEDULE_TAG_DIGITS];
    if (!has_valid_key || !has_valid_interval || !has_valid_retention || !has_valid_tag)
        return false;

    *ret = s;
    return true;
}

struct schedule schedule_read_for_display(const json_t *record)
{
    struct schedule s;
    if (schedule_read(record, &s))
        return s;

    s = schedule_decode(record);
    s.due_s = 0;
    s.error = "it does not run, because version " QBD_VERSION
              " cannot read its settings; upgrade the managers, or set the schedule again";
    return s;
}

bool schedule_find(const struct catalog *c, const char *key, struct schedule *ret)
{
    return schedule_read(catalog_get(c, SCHEDULE_KIND, key), ret);
}

void schedule_update(struct catalog *c, const char *key, json_t *changes)
{
    if (catalog_update(c, SCHEDULE_KIND, key, changes) < 0)
        log_error("the schedule %s does not fit into its record; delete "
                  "it and set it again",
                  key);
}

void schedule_save(struct catalog *c, const char *key, const struct schedule *changed)
{
    struct schedule stored = schedule_get(c, key);
    schedule_update(c, key, fields_diff(schedule_fields, &stored, changed));
}

/* ---- several volumes ---- */

static_assert(SNAPSHOT_VOLUMES_MAX <= 32, "schedule.paused has a bit for each volume");

unsigned schedule_count_volumes(const struct schedule *s)
{
    unsigned n = 0;
    for (const char *p = s->list; (p = strchr(p, ',')); p++)
        n++;
    return n ? n - (unsigned)__builtin_popcount(s->paused) : 1;
}

struct group_key schedule_volume(const struct schedule *s, unsigned i)
{
    /* The loop skips i volumes that take part, and all paused ones before the result. */
    const char *p = s->list, *comma;
    for (uint32_t paused = s->paused; (i > 0 || (paused & 1)) && (comma = strchr(p, ','));
         paused >>= 1) {
        i -= !(paused & 1);
        p = comma + 1;
    }
    return *p ? group_key(strtoull(p, NULL, 10)) : s->volume;
}

json_t *schedule_volume_ids(const struct schedule *s)
{
    json_t *ids = json_array();
    for (unsigned i = 0; i < schedule_count_volumes(s); i++)
        json_array_append_new(ids, json_string(schedule_volume(s, i).text));
    return ids;
}

/* A search for one volume calls this function for all records, so it decodes only two members. */
static struct schedule decode_volumes(const json_t *record)
{
    return (struct schedule){.volume = schedule_key_volume(json_text(record, "key")),
                             .list = json_text(record, "list")};
}

json_t *schedule_index(const struct catalog *c)
{
    json_t *index = json_object(), *record;
    for (struct catalog_cursor at = {0}; (record = catalog_next(c, SCHEDULE_KIND, &at));) {
        struct schedule s = decode_volumes(record);
        for (unsigned i = 0; i < schedule_count_volumes(&s); i++) {
            struct group_key id = schedule_volume(&s, i);
            if (!json_object_get(index, id.text))
                json_object_set_new(index, id.text, json_array());
            json_array_append(json_object_get(index, id.text), record);
        }
    }
    return index;
}

bool schedule_record_covers(const json_t *record, const char *volume_id)
{
    struct schedule s = decode_volumes(record);
    for (unsigned i = 0; i < schedule_count_volumes(&s); i++)
        if (strcmp(schedule_volume(&s, i).text, volume_id) == 0)
            return true;
    return false;
}

struct schedule_key schedule_find_key(const struct catalog *c, const char *volume_id,
                                      const char *name)
{
    json_t *all = catalog_all(c, SCHEDULE_KIND), *record;
    const char *key;
    json_object_foreach(all, key, record)
        if (schedule_record_covers(record, volume_id) &&
            strcmp(schedule_decode(record).name, name) == 0)
            return schedule_key(schedule_key_volume(key).text, name);
    return schedule_key(volume_id, name);
}

/* The new record comes first, so that a crash cannot end the schedule. */
int schedule_move(struct catalog *c, struct schedule_key from, struct schedule_key to)
{
    json_t *members = json_copy(catalog_get(c, SCHEDULE_KIND, from.text));
    json_object_del(members, "kind");
    json_object_del(members, "key");

    int err = catalog_update(c, SCHEDULE_KIND, to.text, members);
    if (err == 0)
        catalog_delete(c, SCHEDULE_KIND, from.text);
    return err;
}

/* ---- the time of day ---- */

static uint64_t period_s(const struct schedule *s)
{
    return min_u64(s->every_s, DAY_S);
}

/* Returns the last time up to latest_s that agrees with the schedule's time of day. */
static uint64_t align(const struct schedule *s, uint64_t latest_s)
{
    return time_of_day_align(s->at, period_s(s), latest_s);
}

/* ---- an operator's request ---- */

static json_t *number_or_null(uint64_t number)
{
    return number ? json_integer((json_int_t)number) : json_null();
}

json_t *schedule_backup_request(const struct schedule *s, const char *action)
{
    return json_pack("{ss ss ss*}", "action", action, "target", s->target, "key_file",
                     *s->key_file ? s->key_file : NULL);
}

static int check_backup(const struct schedule *s, json_t *request, struct why *why)
{
    if (!json_object_get(request, "target"))
        return *s->key_file || s->rate_bytes || json_object_get(request, "keep_backups")
                   ? why_set(why, "a key file, a rate or a number of backups needs a target")
                   : 0;

    json_t *job = schedule_backup_request(s, "list");
    int err = backup_request_check(job, why);
    json_decref(job);
    return err;
}

int schedule_parse_request(json_t *request, struct schedule *s, struct why *why)
{
    json_int_t keep, keep_backups = (json_int_t)json_count(request, "keep"), rate_bytes = 0;
    json_error_t error;
    json_t *ids = NULL;
    const char *every;
    uint64_t every_ns;

    s->target = s->key_file = s->at = "";
    if (json_unpack_ex(request, &error, JSON_STRICT, "{ss sI s?s s?s s?I s?I s?s s?o}", "every",
                       &every, "keep", &keep, "target", &s->target, "key_file", &s->key_file,
                       "rate_bytes", &rate_bytes, "keep_backups", &keep_backups, "at", &s->at,
                       "volume_ids", &ids) < 0)
        return why_set(why, "the request is not valid (%s); see /v1/openapi.json", error.text);

    if (parse_duration(every, &every_ns) < 0 || every_ns == 0 || every_ns % NS_PER_S ||
        every_ns / NS_PER_S > SCHEDULE_EVERY_MAX_S)
        return why_set(why, "the interval must be from 1s to 366d, such as 15m or 1h");
    if (keep < 1 || keep > SCHEDULE_KEEP_MAX)
        return why_set(why, "a schedule can keep from 1 to %u snapshots", SCHEDULE_KEEP_MAX);
    if (keep_backups < 1 || keep_backups > SCHEDULE_KEEP_BACKUPS_MAX)
        return why_set(why, "a schedule can keep from 1 to %u backups", SCHEDULE_KEEP_BACKUPS_MAX);

    /* JSON needs two bytes for these characters, and the list takes that room in the record. */
    if (json_array_size(ids) > 1 && (strpbrk(s->target, "\"\\") || strpbrk(s->key_file, "\"\\")))
        return why_set(why,
                       "with several volumes, a path cannot have quotation marks or backslashes");
    if (rate_bytes < 0)
        return why_set(why, "the rate must not be negative");

    s->every_s = every_ns / NS_PER_S;
    if (json_object_get(request, "at") && !time_of_day_is_valid(s->at))
        return why_set(why, "the time of day must be from 00:00 to 23:59; it is in UTC unless a "
                            "time zone follows, as in 02:00 Europe/Berlin");
    if (*s->at && s->every_s % DAY_S && DAY_S % s->every_s)
        return why_set(
            why,
            "a time of day needs an interval of whole days, or one that divides a day, such as 6h");

    s->keep = (uint64_t)keep;
    s->keep_backups = *s->target ? (uint64_t)keep_backups : 0;
    s->rate_bytes = (uint64_t)rate_bytes;
    return check_backup(s, request, why);
}

/* Returns due_s after a change of the interval or of the time of day. */
static uint64_t changed_due_s(const struct schedule *s, uint64_t last_s, uint64_t now_s)
{
    uint64_t next_s = *s->at ? align(s, now_s + period_s(s)) : now_s;
    return max_u64(next_s, last_s ? align(s, min_u64(last_s, now_s) + s->every_s) : 0);
}

struct schedule_list schedule_encode_list(const json_t *ids)
{
    struct schedule_list list = {""};
    char *end = list.text;
    size_t n = json_array_size(ids);
    assert(n <= SNAPSHOT_VOLUMES_MAX);
    for (size_t i = 0; n > 1 && i < n; i++) {
        uint64_t id = group_key_parse(json_string_value(json_array_get(ids, i)));
        end = stpcpy(stpcpy(end, group_key(id).text), ",");
    }
    return list;
}

/* The record of the former target says nothing about the new one. */
static void begin_target(struct schedule *s, uint64_t now_s)
{
    s->target_s = now_s;
    s->backup = s->finished = s->backup_error = "";
    s->backup_s = s->verified_parts = s->verified_s = s->n_damaged = s->n_unswept = 0;
}

json_t *schedule_configure(const struct schedule *old, json_t *request, uint64_t now_s,
                           uint64_t random, struct why *why)
{
    struct schedule before = old ? *old : schedule_decode(NULL), s = before;
    if (schedule_parse_request(request, &s, why) < 0)
        return NULL;

    /* The operator may have removed the cause of a failure, so the next attempt does not wait. */
    s.retry_s = s.backup_retry_s = 0;
    s.pruned = s.template_tag = "";
    s.template_version = 0;
    s.by_default = false;

    char tag[SCHEDULE_TAG_DIGITS + 1];
    snprintf(tag, sizeof tag, "%0*x", SCHEDULE_TAG_DIGITS, (unsigned)random & 0xffffff);
    if (!old) {
        s.tag = tag;
        s.due_s = *s.at ? align(&s, now_s + s.every_s) : now_s;
    } else if (old->every_s != s.every_s || strcmp(old->at, s.at) != 0) {
        s.due_s = changed_due_s(&s, old->snapshot_s, now_s);
    }

    if (!old || strcmp(old->target, s.target) != 0)
        begin_target(&s, now_s);
    bool leaves_backups =
        old && *old->target && !old->target_s && strcmp(old->target, s.target) != 0;
    if (leaves_backups)
        s.left_backups = max_u64(old->left_backups, old->keep_backups);

    struct schedule_list list = schedule_encode_list(json_object_get(request, "volume_ids"));
    bool has_new_list = old && strcmp(old->list, list.text) != 0;
    s.list = list.text;
    if (has_new_list)
        s.snapshot = s.finished = "";

    /* The first run begins at once, even with a time of day, because it shows whether all works. A
     * changed list gets a run at once, because a new volume lacks the last snapshot. */
    struct schedule_name name = schedule_new_name(&s, now_s);
    if (has_new_list || (!old && *s.at)) {
        s.pending = name.text;
        s.pending_s = now_s;
    }

    before.keep = 0; /* The callers need `keep` even if it stays the same. */
    return fields_diff(schedule_fields, &before, &s);
}

void schedule_amend(json_t *changes, const struct schedule *amended)
{
    struct schedule before = schedule_decode(changes);
    json_object_update_new(changes, fields_diff(schedule_fields, &before, amended));
}

/* The room that the other schedules of a volume leave for one schedule. */
struct room {
    uint64_t n_others, n_snapshots;
    bool is_name_taken;
};

static struct room find_room(const struct catalog *c, const char *key, const char *volume_id)
{
    json_t *all = catalog_all(c, SCHEDULE_KIND), *record;
    struct room room = {.n_snapshots = SCHEDULE_KEEP_MAX};
    const char *other;

    json_object_foreach(all, other, record) {
        if (!schedule_record_covers(record, volume_id) || strcmp(other, key) == 0)
            continue;
        struct schedule s = schedule_decode(record);
        bool has_name = strcmp(s.name, key + strcspn(key, "/") + 1) == 0;
        room.is_name_taken |= has_name && !schedule_is_default(&s); /* That one gives way. */
        room.n_others++;
        room.n_snapshots -= min_u64(room.n_snapshots, s.keep + SCHEDULE_EXTRA_SNAPSHOTS);
    }
    return room;
}

uint64_t schedule_room(const struct catalog *c, const char *volume_id, const char *name)
{
    struct room room = find_room(c, schedule_find_key(c, volume_id, name).text, volume_id);
    return room.n_others < SCHEDULES_PER_VOLUME_MAX ? room.n_snapshots : 0;
}

int schedule_check_room(const struct catalog *c, const char *key, const char *volume_id,
                        uint64_t keep, struct why *why)
{
    struct room room = find_room(c, key, volume_id);

    if (room.is_name_taken)
        return why_set(
            why, "it has another schedule with this name; delete that, or choose another name");
    if (room.n_others >= SCHEDULES_PER_VOLUME_MAX)
        return why_set(why, "a volume can have %u schedules; delete another one first",
                       SCHEDULES_PER_VOLUME_MAX);
    if (keep > room.n_snapshots)
        return why_set(why, "its other schedules leave room for %u snapshots; keep fewer",
                       (unsigned)room.n_snapshots);
    return 0;
}

/* ---- names and times ---- */

struct schedule_name schedule_new_name(const struct schedule *s, uint64_t now_s)
{
    char text[32];
    struct tm tm = units_utc(now_s);
    strftime(text, sizeof text, "%Y%m%d-%H%M%S", &tm);

    struct schedule_name name;
    snprintf(name.text, sizeof name.text, SNAPSHOT_SCHEDULE_PREFIX "%s-%.*s", text,
             SCHEDULE_TAG_DIGITS, s->tag);
    return name;
}

bool schedule_owns(const struct schedule *s, const char *name)
{
    return snapshot_kind_of_name(name, "") == KIND_SCHEDULE &&
           strcmp(strrchr(name, '-') + 1, s->tag) == 0;
}

json_t *schedule_backup_pattern(const struct schedule *s, unsigned volume,
                                const struct uuid *cluster)
{
    char id[37];
    return json_sprintf("%s/%s@" SNAPSHOT_SCHEDULE_PREFIX "*-%s", uuid_format(cluster, id),
                        schedule_volume(s, volume).text, s->tag);
}

/* A past event moves with a step of the clock, so that its age stays right. If it lies in the
 * future all the same, its age is unknown, and it gets the time unknown_s. */
static uint64_t follow_clock(uint64_t at_s, uint64_t now_s, uint64_t back_s, uint64_t unknown_s)
{
    uint64_t moved_s = at_s > back_s && at_s - back_s <= now_s + SKEW_S ? at_s - back_s : unknown_s;
    return at_s ? moved_s : 0;
}

/* The next run never comes early, or a clock that keeps jumping would use up the retention. */
json_t *schedule_follow_clock(const struct schedule *s, uint64_t now_s, uint64_t back_s)
{
    uint64_t last_s =
        max_u64(max_u64(s->pending_s, s->snapshot_s), max_u64(s->backup_s, s->target_s));
    bool is_far =
        s->due_s > now_s + 2 * s->every_s + (*time_of_day_zone(s->at) ? SUMMER_TIME_MAX_S : 0);
    if (!back_s && !is_far && last_s <= now_s + SKEW_S)
        return NULL;

    struct schedule moved = *s;
    if (is_far)
        moved.due_s = align(s, now_s + s->every_s);
    moved.first_s = min_u64(s->first_s, moved.due_s);
    moved.pending_s = follow_clock(s->pending_s, now_s, back_s, 0);
    moved.snapshot_s = follow_clock(s->snapshot_s, now_s, back_s, 0);
    moved.backup_s = follow_clock(s->backup_s, now_s, back_s, 0);
    moved.target_s = follow_clock(s->target_s, now_s, back_s, now_s);
    return fields_diff(schedule_fields, s, &moved);
}

uint64_t schedule_first_due_s(const struct schedule *s, uint64_t now_s)
{
    uint64_t earliest_s = now_s + s->every_s;
    return max_u64(earliest_s, *s->at ? align(s, earliest_s + period_s(s) - 1) : 0);
}

uint64_t schedule_next_due_s(const struct schedule *s, uint64_t now_s)
{
    assert(s->due_s <= now_s);
    /* The schedule keeps its time of day, but a late run is not followed by another at once. */
    uint64_t earliest_s = now_s + s->every_s / 2;
    uint64_t next_s = earliest_s + s->every_s - (earliest_s - s->due_s) % s->every_s;
    if (!*time_of_day_zone(s->at))
        return next_s;

    /* Summer time may begin or end before that run. */
    uint64_t nearest_s = align(s, next_s + period_s(s) / 2);
    return nearest_s > now_s ? nearest_s : next_s;
}

uint64_t schedule_retry_s(const struct schedule *s, uint64_t now_s)
{
    return now_s + min_u64(s->every_s / 16 + 1, RETRY_MAX_S);
}

bool schedule_may_retry(const struct schedule *s, uint64_t retry_s, uint64_t now_s)
{
    return retry_s <= now_s || retry_s > schedule_retry_s(s, now_s);
}

/* ---- descriptions ---- */

struct schedule_error schedule_error(const struct why *why)
{
    struct schedule_error error;
    TEXT_SET(error.text, why->text);
    /* JSON would need two bytes for each of these characters. */
    for (char *c = error.text; (c = strpbrk(c, "\"\\"));)
        *c = *c == '"' ? '\'' : '/';
    return error;
}

static json_t *interval_to_json(uint64_t every_s)
{
    static const struct unit {
        uint64_t seconds;
        char suffix;
    } units[] = {{86400, 'd'}, {3600, 'h'}, {60, 'm'}, {1, 's'}};
    const struct unit *unit = units;
    while (every_s % unit->seconds)
        unit++;
    return json_sprintf("%u%c", (unsigned)(every_s / unit->seconds), unit->suffix);
}

static struct unit_text age_text(uint64_t since_s, uint64_t now_s)
{
    return units_duration((now_s - since_s) * NS_PER_S);
}

/* Returns the time up to which the changes of the volume have a backup. */
static uint64_t backed_up_s(const struct schedule *s, uint64_t now_s)
{
    uint64_t since_s = max_u64(s->backup_s, s->target_s);

    /* Y4: a schedule pauses with its mirror. That time counts once the last round has its backup,
     * and still counts during the first backup after the pause. */
    bool has_resumed = s->snapshot_s >= s->unchanged_s;
    bool pause_counts = has_resumed || strcmp(s->backup, s->snapshot) == 0;
    return pause_counts && s->unchanged_s <= now_s ? max_u64(since_s, s->unchanged_s) : since_s;
}

/* Returns why the schedule is overdue, or NULL. After one interval the next snapshot is taken, and
 * its backup has another interval to finish. */
static json_t *lateness(const struct schedule *s, uint64_t now_s)
{
    uint64_t since_s = backed_up_s(s, now_s);
    if (now_s > s->due_s + LATE_S)
        return json_sprintf("its snapshot is %s late, because other schedules came first or no "
                            "manager led the cluster",
                            age_text(s->due_s, now_s).s);
    if (*s->target && (since_s == 0 || since_s > now_s + SKEW_S))
        return json_string("the age of its newest backup is unknown, because the clock has gone "
                           "back; the next backup ends this warning");

    uint64_t begin_s = s->target_s ? max_u64(since_s, s->first_s) : since_s;
    if (!*s->target || now_s <= begin_s + 2 * s->every_s)
        return NULL;

    /* A run that is repeated without an error waits for a round. */
    bool awaits_round = *s->pending && s->retry_s && strcmp(s->backup, s->snapshot) == 0;
    return json_sprintf("the changes of the last %s have no backup, because %s",
                        age_text(since_s, now_s).s,
                        awaits_round ? "a round of the mirror is unfinished; see `qbd mirror list`"
                                     : "backups are too slow or no manager led the cluster");
}

/* Returns why the schedule does not do what the operator has asked for, or NULL. */
static json_t *failure(const struct schedule *s)
{
    if (*s->error || *s->backup_error)
        return json_sprintf("%s%s%s", s->error, *s->error && *s->backup_error ? "; " : "",
                            s->backup_error);
    if (s->n_damaged > 0)
        return json_sprintf(
            "%s has damage in %u of the older backups, and none is known in the newest one; `qbd "
            "backup verify` lists them, and `qbd backup prune` deletes them",
            s->target, (unsigned)s->n_damaged);
    if (s->forced_keep > 0 && s->forced_keep < s->keep)
        return json_sprintf("it keeps only %u of %u snapshots, because a disk of the volume is "
                            "nearly full; `qbd status` names what takes the space",
                            (unsigned)s->forced_keep, (unsigned)s->keep);
    if (s->n_unswept > UNSWEPT_MAX)
        return json_sprintf("its last %u runs could not free space in %s, because another command "
                            "uses the volume's backups; wait for that command, or end it",
                            (unsigned)s->n_unswept, s->target);
    return NULL;
}

enum schedule_state schedule_judge(const struct schedule *s, uint64_t now_s, json_t **ret_cause)
{
    json_auto_t *error = failure(s), *delay = error ? NULL : lateness(s, now_s);
    if (ret_cause)
        *ret_cause = json_incref(error ? error : delay);

    if (error || delay)
        return error ? SCHEDULE_FAILED : SCHEDULE_OVERDUE;
    return *(*s->target ? s->backup : s->snapshot) ? SCHEDULE_OK : SCHEDULE_WAITING;
}

json_t *schedule_describe(const struct schedule *s, const char *volume, uint64_t now_s)
{
    static const char *const states[] = {[SCHEDULE_OK] = "ok",
                                         [SCHEDULE_WAITING] = "waiting",
                                         [SCHEDULE_OVERDUE] = "overdue",
                                         [SCHEDULE_FAILED] = "failed"};
    json_t *cause;
    enum schedule_state state = schedule_judge(s, now_s, &cause);
    json_t *o =
        json_pack("{so ss so sI so so so ss so? so}", "volume", json_lossy_string(volume),
                  "volume_id", s->volume.text, "every", interval_to_json(s->every_s), "keep",
                  (json_int_t)s->keep, "target", json_text_or_null(s->target), "key_file",
                  json_text_or_null(s->key_file), "rate_bytes", number_or_null(s->rate_bytes),
                  "state", states[state], "error", cause, "next_at", record_show_time(s->due_s));

    json_object_update_new(o, json_pack("{so so so so}", "last_snapshot",
                                        json_text_or_null(s->snapshot), "last_snapshot_at",
                                        record_show_time(s->snapshot_s), "last_backup",
                                        json_text_or_null(s->backup), "last_backup_at",
                                        record_show_time(s->backup_s)));
    json_object_update_new(o, json_pack("{ss sI so so}", "name", s->name, "every_seconds",
                                        (json_int_t)s->every_s, "at", json_text_or_null(s->at),
                                        "keep_backups", number_or_null(s->keep_backups)));

    if (*s->template_tag)
        json_put_text(o, "template", s->name);
    if (schedule_is_default(s))
        json_put_flag(o, "by_default", true);
    if (s->snapshot_s)
        json_put_count(o, "snapshot_age_seconds", now_s - min_u64(now_s, s->snapshot_s));
    if (s->backup_s)
        json_put_count(o, "backup_age_seconds", now_s - min_u64(now_s, s->backup_s));
    return o;
}
