/* SPDX-License-Identifier: Apache-2.0 */
/* The hidden command qbd backup audit, which the leader runs for the targets of the schedules
 * (manager/schedule/target_test.h). It withdraws the backups that the cluster still counts although
 * they have left the target. It does not change the target. */
#include "base/util/uuid.h"
#include "tools/backup/known_targets.h"
#include "tools/lib/transfer/task.h"
#include "tools/qbd/backup/command_internal.h"

struct audit {
    struct invocation *in;
    struct choice choice; /* Its list has the backups of all volumes, without their manifests. */
};

/* A backup that the cluster counts. */
struct counted {
    const char *volume_id, *snapshot;
    const char *origin; /* The backup from which the volume was restored, or "". */
};

/* Returns 1 if the backup is, or may be, that of the snapshot. Otherwise it returns 0 or -1. */
static int may_be(struct audit *a, struct backup *b, const char *snapshot)
{
    if (repo_load_backup(&a->choice.repo, b, &a->in->why) < 0)
        return -1;
    return backup_is_loaded(b) ? strcmp(b->manifest.snapshot, snapshot) == 0 : !b->is_missing;
}

/* The search begins with the newest backup, so it usually reads one manifest. */
static int search(struct audit *a, struct backups *list, const struct tag *lineage,
                  const char *snapshot)
{
    int found = 0;
    for (size_t i = list->n; found == 0 && i-- > 0;)
        if (tag_equal(&list->backup[i].lineage, lineage))
            found = may_be(a, &list->backup[i], snapshot);
    return found;
}

/* An older backup takes the place of the lost one. */
static int withdraw(struct audit *a, const struct counted *counted, const struct backups *own)
{
    struct invocation *in = a->in;
    if (backup_report_loss(in, counted->volume_id, counted->snapshot, &in->why) < 0)
        return -1;

    for (size_t i = own->n; i-- > 0;)
        if (backup_is_loaded(&own->backup[i]) && !own->backup[i].damage)
            return backup_report(in, counted->volume_id, &own->backup[i], &in->why);
    return 0;
}

static int check(struct audit *a, struct counted counted)
{
    struct choice *c = &a->choice;
    char cluster[37];
    uuid_format(book_cluster(a->in->cluster.book), cluster);
    struct tag lineage = repo_lineage(&c->repo, cluster, counted.volume_id), origin;

    int found = search(a, &c->list, &lineage, counted.snapshot);
    if (found == 0 && choice_find_named_lineage(c, counted.origin, &origin))
        found = search(a, &c->list, &origin, counted.snapshot);
    if (found != 0)
        return found;

    /* A listing can lag behind, so the volume's index has to confirm the loss. */
    struct backups own = {0};
    if (repo_load_backups(&c->repo, &lineage, &own, &a->in->why) < 0)
        return -1;

    found = search(a, &own, &lineage, counted.snapshot);
    if (found == 0)
        found = repo_check_present(&c->repo, &a->in->why) < 0 ? -1 : withdraw(a, &counted, &own);
    backups_clear(&own);
    return found;
}

static int check_volumes(struct audit *a, json_t *volumes)
{
    struct target_name here = known_targets_name(a->in->argument[0]);
    json_t *volume;
    size_t i;

    json_array_foreach(volumes, i, volume) {
        const json_t *last = json_object_get(volume, "last_backup");
        struct counted counted = {json_text(volume, "id"), json_text(last, "snapshot"),
                                  json_text(volume, "restored_from")};
        if (json_text_is(last, "target", here.s) && check(a, counted) < 0)
            return -1;
    }
    return 0;
}

/* A schedule's backup also counts if its volume has a newer one. A list is left out, because a
 * volume may have joined it after its last backup. */
static int check_schedules(struct audit *a, json_t *schedules)
{
    json_t *schedule;
    size_t i;

    json_array_foreach(schedules, i, schedule) {
        struct counted counted = {json_text(schedule, "volume_id"),
                                  json_text(schedule, "last_backup"), ""};
        bool is_here = json_text_is(schedule, "target", a->in->argument[0]) && *counted.snapshot;
        if (is_here && !json_object_get(schedule, "volume_ids") && check(a, counted) < 0)
            return -1;
    }
    return 0;
}

static int audit(struct audit *a)
{
    struct invocation *in = a->in;
    struct choice *c = &a->choice;
    if (backup_open_cluster(in) < 0)
        return -1;

    /* The cluster is asked first, so each of its backups was complete before the listing. */
    json_t *volumes = verb_call(in, "GET", NULL, "/v1/volumes?poll=false");
    json_t *schedules = volumes ? verb_call(in, "GET", NULL, "/v1/schedules") : NULL;
    if (!schedules ||
        repo_open(&c->repo, in->argument[0], in->option[VERB_KEY_FILE], NULL, &in->why) < 0 ||
        repo_list_backups(&c->repo, NULL, &c->list, &in->why) < 0)
        return -1;

    return check_volumes(a, volumes) < 0 ? -1 : check_schedules(a, schedules);
}

int verb_audit_target(struct invocation *in)
{
    struct audit a = {.in = in};
    known_targets_load_credentials(in->argument[0]);
    task_begin(PROGRESS_NONE, 0);

    int err = audit(&a);
    backups_clear(&a.choice.list);
    repo_close(&a.choice.repo);
    return err;
}
