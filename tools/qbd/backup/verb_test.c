/* SPDX-License-Identifier: Apache-2.0 */
/* The hidden command qbd backup test, with which a manager tests its key and its access to a target
 * (manager/schedule/target_test.h). It only reads.
 *
 * Its result has `exists`, which is false before the first backup. It also has `key_id`, which
 * differs between two keys, and the `newest_snapshot` of the pattern, or null for each. If the
 * pattern has no backup, `is_empty` says whether the target has none at all. */
#include <stdlib.h>

#include "tools/backup/known_targets.h"
#include "tools/lib/transfer/task.h"
#include "tools/qbd/backup/command_internal.h"
#include "tools/qbd/manage/output.h"

#define KEY_ID_DIGITS 16

static int find_newest(struct invocation *in, struct choice *c, json_t *result)
{
    const char *pattern = in->argument[1];
    struct tag lineage;
    bool has_lineage = choice_find_named_lineage(c, pattern, &lineage);
    if (repo_load_backups(&c->repo, has_lineage ? &lineage : NULL, &c->list, &in->why) < 0)
        return -1;

    choice_make(c, pattern);
    for (const struct backup *b = c->list.backup; b < c->list.backup + c->list.n; b++)
        if (b->is_chosen && backup_is_loaded(b))
            json_put_text(result, "newest_snapshot", b->manifest.snapshot);
    if (c->n_chosen > 0)
        return 0;

    struct backups all = {0};
    int err = repo_list_backups(&c->repo, NULL, &all, &in->why);
    json_put_flag(result, "is_empty", all.n == 0);
    backups_clear(&all);
    return err < 0 ? -1 : 0;
}

static int test(struct invocation *in, struct choice *c)
{
    const char *target = in->argument[0];
    int err = repo_open(&c->repo, target, in->option[VERB_KEY_FILE], NULL, &in->why);
    bool exists = err == 0;
    if (!exists && err != -ENOENT)
        return -1;

    json_t *key_id = c->repo.keys.is_keyed
                         ? json_sprintf("%.*s", KEY_ID_DIGITS, HEX(c->repo.keys.check).s)
                         : json_null();
    json_t *result = invocation_keep(
        in, json_pack("{sb so sn}", "exists", exists, "key_id", key_id, "newest_snapshot"));
    if (exists && in->argument[1] && find_newest(in, c, result) < 0)
        return -1;

    output_json(result);
    return 0;
}

int verb_test_target(struct invocation *in)
{
    struct choice c = {0};
    known_targets_load_credentials(in->argument[0]);
    task_begin(PROGRESS_NONE, 0);

    int err = test(in, &c);
    free(c.lineages.tag);
    backups_clear(&c.list);
    repo_close(&c.repo);
    return err;
}
