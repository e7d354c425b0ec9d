/* SPDX-License-Identifier: Apache-2.0 */
/* See target_rig.h. */
#include "tests/lib/manager/target_rig.h"

#include <fnmatch.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/util/must.h"
#include "base/util/uuid.h"
#include "manager/jobs/launcher.h"

struct target_rig bucket;

struct child {
    enum child_state state;
    char output[2][512];
    size_t n_read[2];
};

static const char *cluster_id(void)
{
    static char id[37];
    return uuid_format(book_cluster(daemon_named("m1")->book), id);
}

static size_t count_matches(const char *pattern)
{
    size_t n = 0;
    for (size_t i = 0; i < json_array_size(bucket.backups); i++)
        n += fnmatch(pattern, json_text_at(bucket.backups, i), 0) == 0;
    return n;
}

size_t target_count_backups(uint64_t volume)
{
    json_auto_t *pattern = json_sprintf("%s/%" PRIu64 "@*", cluster_id(), volume);
    return count_matches(json_string_value(pattern));
}

/* Returns the rest of the first argument with this prefix, or NULL. */
static const char *find_argument(const struct launch *l, const char *prefix)
{
    for (const char *const *word = l->arguments; *word; word++)
        if (strncmp(*word, prefix, strlen(prefix)) == 0)
            return *word + strlen(prefix);
    return NULL;
}

static const char *operand(const struct launch *l, unsigned i)
{
    const char *const *word = l->arguments;
    while (strcmp(*word, "--") != 0)
        word++;
    return word[1 + i];
}

static json_t *create(const struct launch *l)
{
    const char *id = strchr(l->second_variable, '=') + 1;
    json_add_unique(bucket.backups,
                    json_sprintf("%s/%s%s", cluster_id(), id, strchr(operand(l, 0), '@')));
    return json_object();
}

static const char *find_newest(const char *pattern)
{
    const char *newest = NULL;
    for (size_t i = 0; pattern && i < json_array_size(bucket.backups); i++)
        if (fnmatch(pattern, json_text_at(bucket.backups, i), 0) == 0)
            newest = strchr(json_text_at(bucket.backups, i), '@') + 1;
    return newest;
}

static json_t *prune(const struct launch *l)
{
    const char *pattern = operand(l, 1);
    size_t keep = strtoul(find_argument(l, "--keep="), NULL, 10);
    for (size_t i = 0; count_matches(pattern) > keep;) {
        if (fnmatch(pattern, json_text_at(bucket.backups, i), 0) == 0)
            json_array_remove(bucket.backups, i);
        else
            i++;
    }

    const char *newest = find_newest(pattern);
    return json_pack("{sb so?}", "swept", true, "newest_good",
                     newest ? json_pack("{ss}", "snapshot", newest) : NULL);
}

static json_t *test(const struct launch *l)
{
    bucket.n_tests++;
    return json_pack("{sb ss?}", "exists", json_array_size(bucket.backups) > 0, "newest_snapshot",
                     find_newest(operand(l, 1)));
}

static bool has_verb(const struct launch *l, const char *verb)
{
    return verb && strcmp(l->arguments[0], verb) == 0;
}

static struct child *start_child(struct launcher *self, const struct launch *l, struct why *why)
{
    struct child *c = must_calloc(1, sizeof *c);
    if (has_verb(l, bucket.hanging_verb))
        return c;

    if (has_verb(l, bucket.failing_verb)) {
        c->state = CHILD_FAILED;
        strcpy(c->output[CHILD_STDERR], "the share is gone\n");
        return c;
    }

    bool saves = has_verb(l, "save-config");
    bool audits = has_verb(l, "audit");
    bucket.n_saves += saves;
    bucket.n_audits += audits;

    json_auto_t *result = saves || audits         ? json_object()
                          : has_verb(l, "create") ? create(l)
                          : has_verb(l, "test")   ? test(l)
                                                  : prune(l);
    json_dumpb(result, c->output[CHILD_STDOUT], sizeof c->output[0] - 1, 0);
    c->state = CHILD_SUCCEEDED;
    return c;
}

static enum child_state check_child(struct child *c, struct why *why)
{
    why_set(why, "it was stopped");
    return c->state;
}

static size_t read_child(struct child *c, enum child_stream stream, char *data, size_t size)
{
    size_t n = strnlen(c->output[stream] + c->n_read[stream], size);
    memcpy(data, c->output[stream] + c->n_read[stream], n);
    c->n_read[stream] += n;
    return n;
}

static void stop_child(struct child *c, bool force)
{
    c->state = c->state == CHILD_RUNNING ? CHILD_ABORTED : c->state;
}

static void free_child(struct child *c)
{
    free(c);
}

int target_setup(void **state)
{
    static struct launcher launcher = {start_child, check_child, read_child, stop_child,
                                       free_child};
    bucket = (struct target_rig){.backups = json_array()};
    rig_start(0, LEVEL_MAX, &launcher);
    db = id_of(ask("POST /v1/volumes {'name':'db','size_bytes':8388608}"));
    return 0;
}

int target_teardown(void **state)
{
    int err = rig_teardown(state);
    json_decref(bucket.backups);
    return err;
}
