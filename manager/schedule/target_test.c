/* SPDX-License-Identifier: Apache-2.0 */
/* See target_test.h. */
#include "manager/schedule/target_test.h"

#include <stdlib.h>

#include "base/util/must.h"
#include "manager/schedule/scheduler.h"
#include "manager/schedule/template.h"

/* It bounds the size of the status, and the children that can hang. */
#define PLACES_MAX 32u
#define COLLECT_NS (3 * NS_PER_S)
#define ANSWER_NS (60 * NS_PER_S)
#define RETRY_NS (10 * NS_PER_S)
#define REPEAT_NS (60 * NS_PER_S)
#define REPEAT_S3_NS (300 * NS_PER_S) /* Requests to S3 may cost money. */
#define AUDIT_NS (600 * NS_PER_S)     /* An audit reads a manifest of each volume. */

struct target_test {
    json_t *place; /* A struct backup_place as JSON, or NULL if the slot is unused. */
    bool is_wanted;
    json_t *result; /* A struct tested_place as JSON, or NULL before the first one. */
    uint64_t due_ns;
    uint64_t audit_due_ns;

    struct child *child;           /* NULL between two tests. */
    char snapshot[NAME_MAX_BYTES]; /* Those of the place when the child began. */
    bool was_used;
    uint64_t started_ns;
    bool was_stopped;
    struct why output[2]; /* The start of each enum child_stream. */
};

struct target_tests {
    struct manager *manager;
    struct launcher *launcher;
    json_t *places; /* The array for the status. It is NULL unless this manager leads. */
    uint64_t collected_ns;
    struct target_test at[PLACES_MAX];
    struct child *audit; /* One runs at a time, or none. */
};

struct target_tests *target_tests_new(struct manager *m, struct launcher *launcher)
{
    struct target_tests *t = must_calloc(1, sizeof *t);
    t->manager = m;
    t->launcher = launcher;
    return t;
}

static void clear(struct target_tests *t, struct target_test *test)
{
    if (test->child)
        t->launcher->free(test->child);
    json_decref(test->place);
    json_decref(test->result);
    *test = (struct target_test){0};
}

void target_tests_free(struct target_tests *t)
{
    for (unsigned i = 0; i < PLACES_MAX; i++)
        clear(t, &t->at[i]);
    if (t->audit)
        t->launcher->free(t->audit);
    json_decref(t->places);
    free(t);
}

static bool is_same_place(const struct backup_place *place, const char *target,
                          const char *key_file)
{
    return strcmp(place->target, target) == 0 && strcmp(place->key_file, key_file) == 0;
}

/* ---- the leader's list ---- */

struct collection {
    struct backup_place place[PLACES_MAX];
    struct schedule newest[PLACES_MAX]; /* The schedule with the newest backup in each place. */
    unsigned n;
};

static void collect(struct collection *c, const struct schedule *s, bool is_running)
{
    unsigned i = 0;
    while (i < c->n && !is_same_place(&c->place[i], s->target, s->key_file))
        i++;
    if (!*s->target || i == PLACES_MAX)
        return;

    if (i == c->n)
        c->place[c->n++] = (struct backup_place){s->target, s->key_file, false, "", ""};
    c->place[i].is_used |= is_running && !s->target_s;
    if (is_running && s->backup_s > c->newest[i].backup_s)
        c->newest[i] = *s;
}

/* The templates come first, because new volumes depend on them. */
static json_t *list_places(const struct manager *m)
{
    const struct catalog *catalog = m->term.catalog;
    struct collection c = {0};
    const json_t *record;
    struct schedule s;

    /* A drill may have no right to write to the target. */
    if (backup_pause_is_on(catalog))
        return json_array();

    for (struct catalog_cursor at = {0}; (record = catalog_next(catalog, TEMPLATE_KIND, &at));)
        if (template_read(catalog, template_record_decode(record).name, &s))
            collect(&c, &s, false);
    for (struct catalog_cursor at = {0}; (record = catalog_next(catalog, SCHEDULE_KIND, &at));)
        if (schedule_read(record, &s) && scheduler_running_name(m->scheduler, &s))
            collect(&c, &s, true);

    json_t *places = json_array();
    for (unsigned i = 0; i < c.n; i++) {
        json_auto_t *pattern = NULL;
        if (c.newest[i].backup_s) {
            /* Other volumes of a list may be in the trash, and lack the newest backup. */
            c.newest[i].list = "";
            pattern = schedule_backup_pattern(&c.newest[i], 0, book_cluster(m->book));
            c.place[i].pattern = json_string_value(pattern);
            c.place[i].snapshot = c.newest[i].backup;
        }
        json_array_append_new(places, fields_encode(status_place_fields, &c.place[i]));
    }
    return places;
}

static void update_places(struct target_tests *t)
{
    const struct manager *m = t->manager;
    if (manager_leads(m) && t->places && manager_now(m) < t->collected_ns + COLLECT_NS)
        return;

    json_decref(t->places);
    t->places = manager_leads(m) ? list_places(m) : NULL;
    t->collected_ns = manager_now(m);
}

/* ---- one test ---- */

static struct backup_place place_of(const struct target_test *test)
{
    struct backup_place place = {0};
    fields_decode(status_place_fields, test->place, &place);
    return place;
}

/* Returns true if a standby has found the backup. This manager then looks at another place. */
static bool is_seen_by_standby(const struct manager *m, const struct backup_place *place)
{
    const struct inventory_nodes *managers = &m->inventory->managers;
    for (uint32_t i = 0; i < managers->n; i++) {
        const struct daemon_status *s = &managers->at[i]->status;
        for (size_t k = 0; managers->at[i]->up && !s->leads && k < s->n_tested; k++)
            if (s->tested[k].has_backup &&
                is_same_place(place, s->tested[k].target, s->tested[k].key_file))
                return true;
    }
    return false;
}

/* The status must not count backups that were deleted, and the next run may be days away. */
static void report_loss(struct target_tests *t, const struct target_test *test, const json_t *reply)
{
    struct backup_place place = place_of(test);
    bool is_lost =
        *test->snapshot && strcmp(json_text(reply, "newest_snapshot"), test->snapshot) < 0;
    bool is_empty = !json_flag(reply, "exists") || json_flag(reply, "is_empty");

    if (is_lost && manager_leads(t->manager) && !is_seen_by_standby(t->manager, &place))
        scheduler_note_lost_backup(t->manager->scheduler, place.target, test->snapshot, is_empty);
}

/* `reply` is the command's output, and is NULL after an error. */
static void store_result(struct target_tests *t, struct target_test *test, const json_t *reply,
                         const char *error)
{
    struct backup_place place = place_of(test);

    /* The names of a schedule's snapshots sort by their time. */
    bool compares = reply && *test->snapshot;
    bool has_backup = compares && strcmp(json_text(reply, "newest_snapshot"), test->snapshot) >= 0;
    struct tested_place result = {.target = place.target,
                                  .key_file = place.key_file,
                                  .error = error,
                                  .key_id = json_text(reply, "key_id"),
                                  .has_backup = has_backup,
                                  .lacks_backup = compares && !has_backup};
    json_decref(test->result);
    test->result = fields_encode(status_tested_fields, &result);

    bool may_rest = has_backup && launcher_target_is_s3(place.target);
    uint64_t repeat_ns = may_rest ? REPEAT_S3_NS : REPEAT_NS;
    test->due_ns = manager_now(t->manager) + (reply ? repeat_ns : RETRY_NS);
}

/* `pattern` may be "". Returns NULL on failure. */
static struct child *launch(struct target_tests *t, const struct backup_place *place,
                            const char *verb, const char *pattern, struct why *why)
{
    json_auto_t *key_option = json_sprintf("--key-file=%s", place->key_file);

    /* For `writes`, the launcher only asks whether the directory could be written. The
     * command itself reports a target that does not exist. */
    struct launch l = {.arguments = {verb, "--json"},
                       .target = place->target,
                       .key_file = *place->key_file ? place->key_file : NULL,
                       .writes = true,
                       .may_create = true};
    const char **word = &l.arguments[2];
    if (l.key_file)
        *word++ = json_string_value(key_option);
    *word++ = "--";
    *word++ = place->target;
    *word = *pattern ? pattern : NULL;
    return t->launcher->start(t->launcher, &l, why);
}

static void start(struct target_tests *t, struct target_test *test)
{
    struct backup_place place = place_of(test);
    struct why why;

    TEXT_SET(test->snapshot, place.snapshot);
    test->was_used = place.is_used;
    test->started_ns = manager_now(t->manager);
    test->was_stopped = false;
    memset(test->output, 0, sizeof test->output);

    test->child = launch(t, &place, "test", place.pattern, &why);
    if (!test->child)
        store_result(t, test, NULL, why.text);
}

/* A test sees only the newest backup of all volumes, and an audit looks for those of the others.
 * It follows a test that has shown that this manager sees the right place. Its errors are those of
 * the next test, so they are not reported. */
static void start_audit(struct target_tests *t, struct target_test *test)
{
    struct tested_place tested = {0};
    fields_decode(status_tested_fields, test->result, &tested);

    bool is_due = manager_now(t->manager) >= test->audit_due_ns;
    if (t->audit || !is_due || tested.lacks_backup || !manager_leads(t->manager))
        return;

    struct backup_place place = place_of(test);
    t->audit = launch(t, &place, "audit", "", &(struct why){0});
    test->audit_due_ns = manager_now(t->manager) + AUDIT_NS;
}

/* The command writes less than a pipe holds, so its output can wait until its end. */
static void read_output(struct target_tests *t, struct target_test *test, enum child_stream stream)
{
    char *text = test->output[stream].text;
    size_t room = sizeof test->output[stream].text - 1;
    for (size_t n; room > 0 && (n = t->launcher->read(test->child, stream, text, room));) {
        text += n;
        room -= n;
    }
}

static void finish(struct target_tests *t, struct target_test *test, enum child_state state,
                   const struct why *why)
{
    read_output(t, test, CHILD_STDOUT);
    read_output(t, test, CHILD_STDERR);
    char *error = test->output[CHILD_STDERR].text;
    error[strcspn(error, "\n")] = '\0';
    json_auto_t *reply = json_loads(test->output[CHILD_STDOUT].text, 0, NULL);

    if (state == CHILD_ABORTED)
        store_result(t, test, NULL, why->text);
    else if (state == CHILD_FAILED || !reply)
        store_result(t, test, NULL, *error ? error : "qbd backup test has failed silently");
    else if (test->was_used && !json_flag(reply, "exists"))
        store_result(t, test, NULL, "the target has no backups, although a schedule has made some");
    else
        store_result(t, test, reply, "");

    if (state == CHILD_SUCCEEDED && reply)
        report_loss(t, test, reply);
    if (state == CHILD_SUCCEEDED && json_flag(reply, "exists"))
        start_audit(t, test);
}

/* A child on a file system that hangs cannot even be killed. Its place gets no second one. */
static void poll_child(struct target_tests *t, struct target_test *test)
{
    struct why why = {""};
    enum child_state state = t->launcher->check(test->child, &why);
    bool is_late = manager_now(t->manager) >= test->started_ns + ANSWER_NS;

    if (state != CHILD_RUNNING) {
        if (!test->was_stopped)
            finish(t, test, state, &why);
        t->launcher->free(test->child);
        test->child = NULL;
    } else if (is_late && !test->was_stopped) {
        store_result(t, test, NULL, "the target has not answered for a minute");
        t->launcher->stop(test->child, true);
        test->was_stopped = true;
    }
}

/* ---- all tests ---- */

static void want(struct target_tests *t, const struct backup_place *place)
{
    struct target_test *test = NULL;
    for (unsigned i = 0; i < PLACES_MAX; i++) {
        struct backup_place known = place_of(&t->at[i]);
        if (is_same_place(&known, place->target, place->key_file) || (!test && !t->at[i].place))
            test = &t->at[i];
    }
    if (!test)
        return;

    json_decref(test->place);
    test->place = fields_encode(status_place_fields, place);
    test->is_wanted = true;
    if (place->is_used != test->was_used) /* The first backup gives the test more to compare. */
        test->due_ns = 0;
}

/* While no manager leads, the last list stays. */
static void follow_leader(struct target_tests *t)
{
    const struct inventory_nodes *managers = &t->manager->inventory->managers;
    for (uint32_t i = 0; i < managers->n; i++) {
        const struct daemon_status *s = &managers->at[i]->status;
        if (!managers->at[i]->up || !s->leads)
            continue;

        for (unsigned k = 0; k < PLACES_MAX; k++)
            t->at[k].is_wanted = false;
        for (size_t k = 0; k < s->n_places; k++)
            want(t, &s->places[k]);
        return;
    }
}

void target_tests_tick(struct target_tests *t)
{
    if (!t->launcher)
        return;

    update_places(t);
    follow_leader(t);

    if (t->audit && t->launcher->check(t->audit, &(struct why){0}) != CHILD_RUNNING) {
        t->launcher->free(t->audit);
        t->audit = NULL;
    }

    for (struct target_test *test = t->at; test < t->at + PLACES_MAX; test++) {
        if (test->child)
            poll_child(t, test);
        if (test->place && !test->is_wanted && !test->child)
            clear(t, test);
    }

    /* Each tick starts one test at most, which spreads them. */
    struct target_test *next = NULL;
    for (struct target_test *test = t->at; test < t->at + PLACES_MAX; test++)
        if (test->is_wanted && !test->child && (!next || test->due_ns < next->due_ns))
            next = test;
    if (next && next->due_ns <= manager_now(t->manager))
        start(t, next);
}

void target_tests_describe(const struct target_tests *t, json_t *status)
{
    json_auto_t *tested = json_array();
    for (const struct target_test *test = t->at; test < t->at + PLACES_MAX; test++)
        if (test->is_wanted && test->result)
            json_array_append(tested, test->result);

    if (json_array_size(t->places) > 0)
        json_object_set(status, "places", t->places);
    if (json_array_size(tested) > 0)
        json_object_set(status, "tested", tested);
}
