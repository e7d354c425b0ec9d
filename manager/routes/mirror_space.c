/* SPDX-License-Identifier: Apache-2.0 */
/* The leader's part in the admission of a round (docs/internals/mirror.md#space). The run counts
 * the blocks, and states the result in the member `needs` of a step `progress`.
 *
 * Invariant: a run may delete history only if the shortage has lasted, and no running job explains
 * it. The disks free the space of a deleted snapshot slowly, so a fresh shortage proves nothing. */
#include "manager/space/admission.h"
#include "manager/routes/routes.h"
#include "manager/schedule/scheduler.h"

#define LASTING_POLLS 20u
#define NEED_MAX_BYTES (UINT64_C(1) << 60)

/* Returns how many of the history's oldest snapshots may be deleted early. The other site
 * decides how large a round is, so an intruder there could otherwise wipe out the history within
 * minutes. Two for each interval are more than the history gains, so a waiting round catches up. */
static uint64_t count_spare_history(const struct managed_volume *v, const struct schedule *history)
{
    struct mirror_record record = mirror_of(v);
    if (!record.exists)
        return 0;

    uint64_t pause_s = max_u64(history->every_s / 2, 1);
    uint64_t since_s = max_u64(mirror_state(v->manager->mirrors, &record)->gave_up_s,
                               minus_u64(record.synced_ms / 1000, pause_s));
    return minus_u64(record_now_s(v->manager->reactor), since_s) / pause_s;
}

static bool find_schedule(const struct managed_volume *v, const struct snapshot_row *row,
                          struct schedule *ret)
{
    const char *key;
    json_t *record;
    json_object_foreach(catalog_all(v->manager->term.catalog, SCHEDULE_KIND), key, record)
        if (schedule_record_covers(record, group_key(v->id).text) && schedule_read(record, ret) &&
            schedule_owns(ret, row->name))
            return true;
    return false;
}

/* All schedules of a secondary pause while no round arrives, so their snapshots do not expire by
 * themselves. *n_history counts the older snapshots of the history that may be deleted. */
static bool may_be_given_up(const struct managed_volume *v, const struct snapshot_row *row,
                            uint64_t *n_history)
{
    const struct manager *m = v->manager;
    struct schedule s;
    bool is_free = row->state == SNAPSHOT_LIVE && admission_snapshot_expires(v->snapshots, row);
    if (!is_free || !find_schedule(v, row, &s) || backup_run_reads(m->scheduler, row->name))
        return false;

    if (strcmp(s.name, MIRROR_HISTORY) == 0 && ++*n_history <= count_spare_history(v, &s))
        return true;
    return minus_u64(record_now_s(m->reactor), row->created_at) >= s.keep * s.every_s;
}

json_t *mirror_describe_snapshots(const struct managed_volume *v)
{
    const struct group_table *t = v->snapshots;
    uint64_t n_history = 0;

    json_t *rows = json_array();
    for (unsigned i = 0; i < table_n_rows(t); i++) {
        const struct snapshot_row *row = &t->row[i];
        if (!snapshot_has_data(row) || row->owner == MIRROR_OWNER_PARTIAL)
            continue;
        bool expires = admission_snapshot_expires(t, row);
        bool is_history = may_be_given_up(v, row, &n_history);
        json_array_append_new(rows, json_pack("{ss sb ss* sI}", "id",
                                              snapshot_id_text(&row->ref.id).s, "expires", expires,
                                              "history", is_history ? row->name : NULL, "created_s",
                                              (json_int_t)row->created_at));
    }
    return rows;
}

static struct job_need read_need(struct managed_volume *v, const json_t *stated)
{
    struct job_need need = {.volume = v,
                            .peak_bytes = min_u64(json_count(stated, "peak_bytes"), NEED_MAX_BYTES),
                            .given_up_bytes =
                                min_u64(json_count(stated, "given_up_bytes"), NEED_MAX_BYTES)};

    if (json_object_get(stated, "final_bytes"))
        need.freed_bytes = minus_u64(admission_stored_bytes(v) + need.peak_bytes,
                                     json_count(stated, "final_bytes"));
    else
        need.freed_bytes = admission_expiring_bytes(v);
    return need;
}

/* The wait begins anew whenever the missing amount falls clearly, because space is being freed. */
static bool shortage_has_lasted(struct manager *m, struct mirror_state *s, struct shortfall lack)
{
    bool is_falling = lack.bytes < s->missing_bytes - s->missing_bytes / 16;
    if (!s->short_since_ns || is_falling || lack.is_for_other_jobs) {
        s->short_since_ns = manager_now(m);
        s->missing_bytes = lack.bytes;
    }
    return manager_now(m) - s->short_since_ns >= LASTING_POLLS * m->timing.poll_ns;
}

static void judge_round(struct operation *op)
{
    struct api_request *rq = op->rq;
    struct manager *m = op->manager;
    struct mirror_record record = mirrors_find_run(m->mirrors, json_text(rq->body, "run"));
    if (!record.exists) {
        api_fail(rq, 409, "refused", "an order, a new leader or a removal has ended this run");
        return;
    }

    struct job_need needs[MIRROR_VOLUMES_MAX];
    struct job job = {JOB_ROUND, .needs = needs};
    const char *name;
    json_t *stated;
    json_object_foreach(json_object_get(rq->body, "needs"), name, stated) {
        struct managed_volume *v = mirror_volume(m, &record, name);
        if (v && job.n_needs < MIRROR_VOLUMES_MAX)
            needs[job.n_needs++] = read_need(v, stated);
    }

    struct mirror_state *s = mirror_state(m->mirrors, &record);
    bool is_dry_run = json_flag(rq->body, "dry_run");
    struct shortfall lack = is_dry_run ? admission_check(m, &job) : admission_request(m, &job);
    if (!lack.disk) {
        /* After a dry run, the run deletes history. That space takes a while to appear too. */
        s->short_since_ns = 0;
        if (is_dry_run)
            s->gave_up_s = record_now_s(m->reactor);
        api_reply(rq, 200, json_object());
        return;
    }

    /* History is deleted only for an exact need, and only after the shortage has lasted. */
    bool may_give_up = json_flag(rq->body, "is_exact") && shortage_has_lasted(m, s, lack);
    api_reply(rq, 200,
              json_pack("{ss sb}", "shortage", admission_explain(lack).text, "may_give_up_history",
                        may_give_up));
}

void mirror_step_admit(struct api_request *rq)
{
    struct operation *op = operation_start(rq, sizeof *op, "check the space for the round");
    if (json_flag(rq->body, "dry_run"))
        judge_round(op);
    else
        operation_refresh(op, COLLECT_ROWS, judge_round);
}
