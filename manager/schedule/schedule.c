/* SPDX-License-Identifier: Apache-2.0 */
/* See schedule.h. */
#include "manager/schedule/schedule.h"

#include <stdio.h>
#include <time.h>

#include "base/util/log.h"
#include "base/util/parse.h"
#include "base/util/text.h"
#include "base/util/units.h"
#include "manager/catalog/record.h"
#include "manager/schedule/backup_job.h"

#define NAME_TIME_LEN (sizeof "20260101-000000" - 1)
#define ERROR_BYTES 700
#define RETRY_MAX_S 900u
#define LATE_S 300u /* A schedule is overdue when it is this late. */

bool schedule_read(const json_t *record, struct schedule *ret)
{
    struct schedule s = {.key = field_text(record, "key"),
                         .every_s = field_number(record, "every_s"),
                         .keep = field_number(record, "keep"),
                         .rate_bytes = field_number(record, "rate_bytes"),
                         .target = field_text(record, "target"),
                         .key_file = field_text(record, "key_file"),
                         .tag = field_text(record, "tag"),
                         .due_s = field_number(record, "due_s"),
                         .pending = field_text(record, "pending"),
                         .retry_s = field_number(record, "retry_s"),
                         .snapshot = field_text(record, "snapshot"),
                         .snapshot_s = field_number(record, "snapshot_s"),
                         .bookmark = field_text(record, "bookmark"),
                         .error = field_text(record, "error"),
                         .target_s = field_number(record, "target_s"),
                         .backup = field_text(record, "backup"),
                         .backup_s = field_number(record, "backup_s"),
                         .pruned = field_text(record, "pruned"),
                         .backup_retry_s = field_number(record, "backup_retry_s"),
                         .backup_error = field_text(record, "backup_error")};
    if (!group_key_parse(s.key) || s.every_s == 0 || s.every_s > SCHEDULE_EVERY_MAX_S ||
        s.keep == 0 || strspn(s.tag, "0123456789abcdef") != SCHEDULE_TAG_DIGITS ||
        s.tag[SCHEDULE_TAG_DIGITS])
        return false;
    *ret = s;
    return true;
}

bool schedule_find(const struct catalog *c, const char *key, struct schedule *ret)
{
    return schedule_read(catalog_get(c, SCHEDULE_KIND, key), ret);
}

void schedule_update(struct catalog *c, const char *key, json_t *changes)
{
    if (catalog_update(c, SCHEDULE_KIND, key, changes) < 0)
        log_error("the schedule of the volume with the id %s does not fit into its record; delete "
                  "it and set it again",
                  key);
}

/* ---- an operator's request ---- */

static json_t *text_or_null(const char *text)
{
    return *text ? json_string(text) : json_null();
}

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
        return *s->key_file || s->rate_bytes
                   ? because(why, "a key file or a rate needs a target for backups")
                   : 0;
    json_t *job = schedule_backup_request(s, "list");
    int err = backup_request_check(job, why);
    json_decref(job);
    return err;
}

static int parse_request(json_t *request, struct schedule *s, struct why *why)
{
    json_int_t keep, rate_bytes = 0;
    json_error_t error;
    const char *every;
    uint64_t every_ns;
    *s = (struct schedule){.target = "", .key_file = ""};
    if (json_unpack_ex(request, &error, JSON_STRICT, "{ss sI s?s s?s s?I}", "every", &every, "keep",
                       &keep, "target", &s->target, "key_file", &s->key_file, "rate_bytes",
                       &rate_bytes) < 0)
        return because(why, "the request is not valid (%s); see /v1/openapi.json", error.text);
    if (parse_duration(every, &every_ns) < 0 || every_ns == 0 || every_ns % NS_PER_S ||
        every_ns / NS_PER_S > SCHEDULE_EVERY_MAX_S)
        return because(why, "the interval must be from 1s to 366d, such as 15m or 1h");
    if (keep < 1 || keep > SCHEDULE_KEEP_MAX)
        return because(why, "a schedule can keep from 1 to %u snapshots", SCHEDULE_KEEP_MAX);
    if (rate_bytes < 0)
        return because(why, "the rate must not be negative");
    s->every_s = every_ns / NS_PER_S;
    s->keep = (uint64_t)keep;
    s->rate_bytes = (uint64_t)rate_bytes;
    return check_backup(s, request, why);
}

json_t *schedule_configure(const struct schedule *old, json_t *request, uint64_t now_s,
                           uint64_t random, struct why *why)
{
    struct schedule s;
    if (parse_request(request, &s, why) < 0)
        return NULL;
    /* The operator may have removed the cause of a failure, so the next attempt does not wait. */
    json_t *changes = json_pack("{sI sI so so so sn sn}", "every_s", (json_int_t)s.every_s, "keep",
                                (json_int_t)s.keep, "target", text_or_null(s.target), "key_file",
                                text_or_null(s.key_file), "rate_bytes",
                                number_or_null(s.rate_bytes), "retry_s", "backup_retry_s");
    if (!old)
        json_object_set_new(changes, "tag",
                            json_sprintf("%0*x", SCHEDULE_TAG_DIGITS, (unsigned)random & 0xffffff));
    if (!old || old->every_s != s.every_s) {
        uint64_t last_s = old ? min_u64(old->snapshot_s, now_s) : 0;
        json_object_set_new(changes, "due_s",
                            number_or_null(max_u64(now_s, last_s ? last_s + s.every_s : 0)));
    }
    if (!old || strcmp(old->target, s.target) != 0)
        json_object_update_new(
            changes, json_pack("{sn sn sn sn}", "backup", "backup_s", "pruned", "backup_error"));
    if (!old || strcmp(old->target, s.target) != 0 || old->every_s != s.every_s)
        json_object_set_new(changes, "target_s", number_or_null(now_s));
    return changes;
}

/* ---- names and times ---- */

json_t *schedule_new_name(const struct schedule *s, uint64_t now_s)
{
    char text[32];
    struct tm tm = utc_time(now_s);
    strftime(text, sizeof text, "%Y%m%d-%H%M%S", &tm);
    return json_sprintf(SCHEDULE_PREFIX "%s-%s", text, s->tag);
}

bool schedule_owns(const struct schedule *s, const char *name)
{
    if (strncmp(name, SCHEDULE_PREFIX, strlen(SCHEDULE_PREFIX)) != 0)
        return false;
    name += strlen(SCHEDULE_PREFIX);
    return strspn(name, "0123456789-") > NAME_TIME_LEN && name[NAME_TIME_LEN] == '-' &&
           strcmp(name + NAME_TIME_LEN + 1, s->tag) == 0;
}

json_t *schedule_backup_pattern(const struct schedule *s)
{
    return json_sprintf("%s@" SCHEDULE_PREFIX "*-%s", s->key, s->tag);
}

uint64_t schedule_next_due_s(const struct schedule *s, uint64_t now_s)
{
    assert(s->due_s <= now_s);
    /* The schedule keeps its time of day, but a late run is not followed by another at once. */
    uint64_t earliest_s = now_s + s->every_s / 2;
    return earliest_s + s->every_s - (earliest_s - s->due_s) % s->every_s;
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

json_t *schedule_error(const struct why *why)
{
    char text[ERROR_BYTES];
    TEXT_SET(text, why->text);
    /* JSON would need two bytes for each of these characters. */
    for (char *c = text; (c = strpbrk(c, "\"\\"));)
        *c = *c == '"' ? '\'' : '/';
    return json_lossy_string(text);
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
    return duration_text((now_s - since_s) * NS_PER_S);
}

/* Returns why the schedule is overdue, or NULL. After one interval the next snapshot is taken, and
 * its backup has another interval to finish. */
static json_t *lateness(const struct schedule *s, uint64_t now_s)
{
    uint64_t since_s = max_u64(s->backup_s, s->target_s);
    if (now_s > s->due_s + LATE_S)
        return json_sprintf("its snapshot is %s late, because other schedules came first or no "
                            "manager led the cluster",
                            age_text(s->due_s, now_s).s);
    if (*s->target && now_s > since_s + 2 * s->every_s + LATE_S)
        return json_sprintf("the changes of the last %s have no backup, because backups are too "
                            "slow or no manager led the cluster",
                            age_text(since_s, now_s).s);
    return NULL;
}

bool schedule_is_ok(const struct schedule *s, uint64_t now_s)
{
    json_t *cause = lateness(s, now_s);
    bool ok = !cause && !*s->error && !*s->backup_error;
    json_decref(cause);
    return ok;
}

json_t *schedule_describe(const struct schedule *s, const char *volume, uint64_t now_s)
{
    const char *error = *s->error ? s->error : s->backup_error;
    json_t *cause = *error ? json_string(error) : lateness(s, now_s);
    json_t *o =
        json_pack("{so ss so sI so so so ss so? so}", "volume", json_lossy_string(volume),
                  "volume_id", s->key, "every", interval_to_json(s->every_s), "keep",
                  (json_int_t)s->keep, "target", text_or_null(s->target), "key_file",
                  text_or_null(s->key_file), "rate_bytes", number_or_null(s->rate_bytes), "state",
                  *error  ? "failed"
                  : cause ? "overdue"
                          : "ok",
                  "error", cause, "next_at", time_to_json(s->due_s));
    json_object_update_new(o, json_pack("{so so so so}", "last_snapshot", text_or_null(s->snapshot),
                                        "last_snapshot_at", time_to_json(s->snapshot_s),
                                        "last_backup", text_or_null(s->backup), "last_backup_at",
                                        time_to_json(s->backup_s)));
    json_object_set_new(o, "every_s", number_or_null(s->every_s));
    if (*s->snapshot)
        json_object_set_new(o, "snapshot_age_s",
                            json_integer((json_int_t)(now_s - min_u64(now_s, s->snapshot_s))));
    if (*s->backup)
        json_object_set_new(o, "backup_age_s",
                            json_integer((json_int_t)(now_s - min_u64(now_s, s->backup_s))));
    return o;
}
