/* SPDX-License-Identifier: Apache-2.0 */
/* See protection.h. A message is a phrase that can follow the words "This change". */
#include "base/api/protection.h"

#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/proto/client_list.h"
#include "base/util/crc32c.h"
#include "base/util/must.h"
#include "base/util/parse.h"
#include "base/util/units.h"

#define VOLUMES_NAMED 5u
#define WRITERS_NAMED 3u
#define NAME_BYTES_SHOWN 63
#define RACKS_FOR_SPREAD 3u /* With fewer racks, one of them must have a majority. */

struct comparison {
    json_t *found;                /* A message without the names of volumes -> its Reduction */
    const json_t *before, *after; /* The present subject. */
};

/* Records a reduction for the present subject. Equal messages of several volumes share one entry.
 */
PRINTF_LIKE(3, 4)
static void report(struct comparison *c, const char *kind, const char *format, ...)
{
    struct why phrase, message;
    va_list args;
    va_start(args, format);
    vsnprintf(phrase.text, sizeof phrase.text, format, args);
    va_end(args);

    const char *title = json_text(c->before, "title");
    why_set(&message, *title ? "%s (%s)" : "%s%s", phrase.text, title);
    if (!json_object_get(c->found, message.text))
        json_object_set_new_nocheck(c->found, message.text,
                                    json_pack("{ss so s[]}", "kind", kind, "message",
                                              json_lossy_string(message.text), "volumes"));

    const char *volume = json_text(c->before, "volume");
    if (*volume)
        json_array_append_new(json_object_get(json_object_get(c->found, message.text), "volumes"),
                              json_lossy_string(volume));
}

static uint64_t value_before(const struct comparison *c, const char *member)
{
    return json_count(c->before, member);
}

static uint64_t value_after(const struct comparison *c, const char *member)
{
    return json_count(c->after, member);
}

static bool falls(const struct comparison *c, const char *member)
{
    return json_object_get(c->after, member) && value_after(c, member) < value_before(c, member);
}

static bool rises(const struct comparison *c, const char *member)
{
    return json_object_get(c->before, member) && value_after(c, member) > value_before(c, member);
}

static struct unit_text duration(uint64_t seconds)
{
    return units_duration(seconds * NS_PER_S);
}

/* ---- copies ---- */

static void report_majority(struct comparison *c)
{
    bool is_lost = value_after(c, "majority") == MAJORITY_LOST;
    if (json_object_get(c->before, "volume"))
        report(c, "majority_lost", "takes the majority of the replicas, so requests wait until %s",
               is_lost ? "you run `qbd recover`" : "another disk returns");
    else
        report(c, "majority_lost", "takes the majority, so no manager can lead until %s",
               is_lost ? "you run `qbd recover --catalog`" : "another disk returns");
}

static void report_last_copy(struct comparison *c)
{
    report(c, "last_copy_lost", "gives up the last copy%s",
           json_object_get(c->before, "volume")
               ? ""
               : ", so no manager can lead until you run `qbd cluster rebuild-catalog`");
}

/* Returns true if a voter is given up. Only the worst consequence is reported. */
static bool compare_voters(struct comparison *c)
{
    if (falls(c, "copies") && value_after(c, "copies") == 0)
        report_last_copy(c);
    else if (falls(c, "majority"))
        report_majority(c);
    else if (falls(c, "copies"))
        report(c, "fewer_copies", "leaves only %" PRIu64 " of %" PRIu64 " replicas",
               value_after(c, "copies"), value_before(c, "copies"));
    else if (falls(c, "voters"))
        report(c, "fewer_copies", "gives up a witness");
    return falls(c, "voters") || falls(c, "copies") || falls(c, "majority");
}

static void compare_copies(struct comparison *c)
{
    bool loses_voter = compare_voters(c);
    if (falls(c, "replicas"))
        report(c, "fewer_copies", "keeps only %" PRIu64 " instead of %" PRIu64 " replicas",
               value_after(c, "replicas"), value_before(c, "replicas"));

    /* Fewer voters always have less spread. */
    if (!loses_voter && falls(c, "survives_domain"))
        report(c, "less_spread", "puts a majority of the replicas into one rack");
    else if (!loses_voter && falls(c, "domains"))
        report(c, "less_spread", "puts more replicas into the same rack");
}

static void compare_size(struct comparison *c)
{
    const char *reason = json_text(c->after, "why_final");
    if (*reason)
        report(c, "final_shrink", "makes the shrink final, because %s", reason);
}

/* ---- schedules ---- */

static uint64_t interval_s(const json_t *schedule)
{
    uint64_t ns;
    return parse_duration(json_text(schedule, "every"), &ns) < 0 ? 0 : ns / NS_PER_S;
}

static uint64_t count_backups(const json_t *schedule)
{
    uint64_t n = json_count(schedule, "keep_backups");
    return n ? n : json_count(schedule, "keep");
}

/* A shorter interval also deletes old data, because the same number then covers less time. */
static void compare_retention(struct comparison *c, const char *name, const json_t *before,
                              const json_t *after, bool of_backups)
{
    const char *noun = of_backups ? "backups" : "snapshots";
    uint64_t n_before = of_backups ? count_backups(before) : json_count(before, "keep");
    uint64_t n_after = of_backups ? count_backups(after) : json_count(after, "keep");
    uint64_t before_s = n_before * interval_s(before), after_s = n_after * interval_s(after);

    if (n_after < n_before)
        report(c, of_backups ? "fewer_backups" : "fewer_snapshots",
               "keeps only %" PRIu64 " instead of %" PRIu64 " %s of the schedule %s", n_after,
               n_before, noun, name);
    else if (after_s < before_s)
        report(c, "shorter_history", "keeps the %s of the schedule %s for only %s instead of %s",
               noun, name, duration(after_s).s, duration(before_s).s);
}

static void compare_backups(struct comparison *c, const char *name, const json_t *before,
                            const json_t *after)
{
    const char *target = json_text(before, "target"), *key = json_text(before, "key_file");
    const char *new_target = json_text(after, "target"), *new_key = json_text(after, "key_file");
    if (!*new_target) {
        report(c, "backups_ended", "replaces the schedule %s, and ends its backups in %s", name,
               target);
        return;
    }

    if (*key && !*new_key)
        report(c, "encryption_ended", "ends the encryption of the backups of the schedule %s",
               name);
    else if (strcmp(key, new_key) != 0 && strcmp(target, new_target) == 0)
        report(c, "key_changed",
               "changes the key file of the schedule %s, so its backups fail unless %s has that "
               "key",
               name, target);

    if (strcmp(target, new_target) != 0)
        report(c, "target_changed",
               "moves the backups of the schedule %s to %s, and no longer verifies those in %s",
               name, new_target, target);
    compare_retention(c, name, before, after, true);
}

/* A schedule that returns to a former target prunes the backups that it has left there. */
static void compare_left_backups(struct comparison *c, const char *name, const json_t *before,
                                 const json_t *after)
{
    const char *target = json_text(after, "target");
    uint64_t n_left = json_count(before, "left_backups");
    bool gets_target = *target && strcmp(target, json_text(before, "target")) != 0;

    if (gets_target && count_backups(after) < n_left)
        report(c, "fewer_backups",
               "keeps only %" PRIu64
               " backups of the schedule %s in %s, where it may have left up to %" PRIu64,
               count_backups(after), name, target, n_left);
}

static void compare_schedule(struct comparison *c, const char *name, const json_t *before,
                             const json_t *after)
{
    bool has_backups = *json_text(before, "target");
    if (!after) {
        report(c, "schedule_ended", "ends the schedule %s, so it makes no more snapshots%s", name,
               has_backups ? " and backups" : "");
        return;
    }

    if (has_backups)
        compare_backups(c, name, before, after);
    compare_left_backups(c, name, before, after);
    compare_retention(c, name, before, after, false);
    if (interval_s(after) > interval_s(before))
        report(c, "longer_interval", "makes the snapshots%s of the schedule %s only every %s",
               has_backups ? " and backups" : "", name, duration(interval_s(after)).s);
}

/* A new schedule takes the place of the default one, whatever its name. Returns NULL if there is
 * none. */
static const json_t *find_successor(const struct comparison *c)
{
    const char *name;
    json_t *schedule, *all = json_object_get(c->after, "schedules");
    json_object_foreach(all, name, schedule)
        if (!json_object_get(json_object_get(c->before, "schedules"), name))
            return schedule;
    return NULL;
}

static void compare_schedules(struct comparison *c)
{
    const char *name;
    json_t *schedule, *all = json_object_get(c->before, "schedules");
    json_object_foreach(all, name, schedule) {
        const json_t *after = json_object_get(json_object_get(c->after, "schedules"), name);
        if (!after && json_flag(schedule, "by_default"))
            after = find_successor(c);
        compare_schedule(c, name, schedule, after);
    }
}

/* ---- mirrors and the cluster ---- */

static bool ends(const struct comparison *c, const char *member)
{
    return *json_text(c->before, member) && !*json_text(c->after, member);
}

static void compare_mirror(struct comparison *c)
{
    /* A switch that makes a mirror work uses its way back, and loses nothing. */
    bool mirror_begins = !*json_text(c->before, "mirror") && *json_text(c->after, "mirror");
    if (ends(c, "mirror"))
        report(c, "mirror_ended", "stops the mirror with site %s", json_text(c->before, "mirror"));
    else if (ends(c, "way_back") && !mirror_begins)
        report(c, "mirror_ended", "ends the way back of the mirror with site %s after a switch",
               json_text(c->before, "way_back"));
    else if (rises(c, "mirror_every_s"))
        report(c, "longer_interval", "runs the rounds of the mirror only every %s",
               duration(value_after(c, "mirror_every_s")).s);
}

static void compare_cluster(struct comparison *c)
{
    if (value_before(c, "racks") >= RACKS_FOR_SPREAD && value_after(c, "racks") < RACKS_FOR_SPREAD)
        report(c, "less_spread",
               "leaves fewer than three racks, so replicas are no longer spread over racks");

    if (falls(c, "keep_trash_s") && value_after(c, "keep_trash_s") == 0)
        report(c, "shorter_trash", "turns the trash off, so a deletion destroys a volume at once");
    else if (falls(c, "keep_trash_s"))
        report(c, "shorter_trash", "keeps later deletions in the trash for only %s instead of %s",
               duration(value_after(c, "keep_trash_s")).s,
               duration(value_before(c, "keep_trash_s")).s);

    if (rises(c, "heal_after_s"))
        report(c, "later_healing", "replaces the replicas of a silent disk only after %s",
               duration(value_after(c, "heal_after_s")).s);
    if (falls(c, "encrypts_data"))
        report(c, "unencrypted_data", "ends the encryption of the volumes' data between hosts");
    if (falls(c, "makes_backups"))
        report(c, "backups_paused", "pauses all backups until you run `qbd schedule resume --all`");
}

/* ---- access ---- */

static int compare_names(const void *a, const void *b)
{
    return strcmp(*(const char *const *)a, *(const char *const *)b);
}

struct why protection_name_writers(const json_t *before, const json_t *after,
                                   enum protection_right right)
{
    const char *name, **names = must_calloc(json_object_size(after) + 1, sizeof *names);
    json_t *value;
    size_t n = 0;
    json_object_foreach((json_t *)after, name, value)
        if (json_integer_value(value) == right && json_count(before, name) > right)
            names[n++] = name;

    /* The digest must not depend on the order in which the front ends report their clients. */
    qsort(names, n, sizeof *names, compare_names);

    struct why text = {""};
    size_t used = 0;
    for (size_t i = 0; i < min_u64(n, WRITERS_NAMED); i++) {
        const char *separator = i == 0 ? "" : i + 1 < n ? ", " : " and ";
        used += (size_t)snprintf(text.text + used, sizeof text.text - used, "%s%.*s", separator,
                                 NAME_BYTES_SHOWN, names[i]);
    }
    if (n > WRITERS_NAMED)
        snprintf(text.text + used, sizeof text.text - used, " and %zu more", n - WRITERS_NAMED);

    free(names);
    return text;
}

static void compare_writers(struct comparison *c)
{
    const json_t *before = json_object_get(c->before, "writers");
    const json_t *after = json_object_get(c->after, "writers");
    if (json_object_size(before) == 0)
        return;

    struct why fenced = protection_name_writers(before, after, RIGHT_FENCED);
    if (*fenced.text)
        report(c, "writer_fenced", "fences %s", fenced.text);

    struct why stopped = protection_name_writers(before, after, RIGHT_STOPPED);
    if (*stopped.text)
        report(c, "writer_stopped", "stops the writes of %s", stopped.text);
}

static void compare_access(struct comparison *c)
{
    const json_t *before = json_object_get(c->before, "open_clients");
    const json_t *after = json_object_get(c->after, "open_clients");
    for (size_t i = 0; before && i < json_array_size(after); i++) {
        const char *element = json_text_at(after, i);
        if (json_has_text(before, element))
            continue;

        if (strcmp(element, CLIENT_ALL) == 0)
            report(c, "wider_access", "admits all clients that have a certificate or a key");
        else
            report(c, "wider_access", "admits the clients of %s without credentials", element);
    }

    if (falls(c, "limits_storage") && !json_has_text(after, CLIENT_ALL))
        report(c, "wider_access", "lets all storage hosts write");
    if (falls(c, "requires_tls"))
        report(c, "tls_optional", "ends require-tls, so clients without TLS may connect");
    if (falls(c, "read_only"))
        report(c, "read_only_ended", "ends read-only, so clients may overwrite the data");
    if (falls(c, "has_lock"))
        report(c, "lock_ended", "ends the writer's lock, so several machines may write at once");
}

/* ---- the result ---- */

/* Ends the message with the volumes, as in " (volumes a, b, c, d, e and 7 more)". */
static void name_volumes(json_t *reduction)
{
    const json_t *volumes = json_object_get(reduction, "volumes");
    size_t n = json_array_size(volumes);
    if (n == 0)
        return;

    char text[WHY_MAX + (VOLUMES_NAMED + 1) * NAME_BYTES_SHOWN * 2];
    size_t used = (size_t)snprintf(text, sizeof text, "%s (volume%s",
                                   json_text(reduction, "message"), n > 1 ? "s" : "");
    for (size_t i = 0; i < min_u64(n, VOLUMES_NAMED); i++)
        used += (size_t)snprintf(text + used, sizeof text - used, "%s %.*s", i ? "," : "",
                                 NAME_BYTES_SHOWN, json_string_value(json_array_get(volumes, i)));
    if (n > VOLUMES_NAMED)
        used +=
            (size_t)snprintf(text + used, sizeof text - used, " and %zu more", n - VOLUMES_NAMED);
    snprintf(text + used, sizeof text - used, ")");
    json_put_text(reduction, "message", text);
}

static uint32_t hash_text(const char *text)
{
    return crc32c(text, strlen(text));
}

/* The digest does not depend on the order of the volumes, which differs between leaders. It is
 * therefore a sum, and is taken before name_volumes() extends the messages. */
static json_t *digest_of(json_t *found)
{
    uint64_t sum = 0;
    json_t *reduction;
    const char *key;

    json_object_foreach(found, key, reduction) {
        const json_t *volumes = json_object_get(reduction, "volumes");
        uint64_t factor = 1;
        for (size_t i = 0; i < json_array_size(volumes); i++)
            factor += hash_text(json_string_value(json_array_get(volumes, i)));

        char text[WHY_MAX + 1];
        snprintf(text, sizeof text, "%s%s", json_text(reduction, "message"),
                 json_array_size(volumes) ? " " : "");
        sum += factor * hash_text(text);
    }

    return json_object_size(found) ? json_sprintf("%016" PRIx64, sum)
                                   : json_string(PROTECTION_NO_REDUCTIONS);
}

json_t *protection_compare(const json_t *before, const json_t *after, json_t **ret_digest)
{
    json_auto_t *found = json_object();
    json_t *subject, *reduction, *all = json_array();
    const char *key;

    json_object_foreach((json_t *)before, key, subject) {
        struct comparison c = {found, subject, json_object_get(after, key)};
        compare_copies(&c);
        compare_size(&c);
        compare_schedules(&c);
        compare_mirror(&c);
        compare_cluster(&c);
        compare_writers(&c);
        compare_access(&c);
    }

    if (ret_digest)
        *ret_digest = digest_of(found);

    json_object_foreach(found, key, reduction) {
        name_volumes(reduction);
        json_array_append(all, reduction);
    }
    return all;
}
