/* SPDX-License-Identifier: Apache-2.0 */
/* Creates a volume in three steps: its record, its members, and the label "live".
 *
 * The label is the commit point, and only this job ever sets it. manager/control/reconcile.c
 * removes what an interrupted job leaves behind. */
#include <inttypes.h>

#include "base/util/units.h"
#include "manager/routes/routes.h"

#define REPLICAS_DEFAULT 3

struct creation {
    struct job job;
    struct membership first;
    unsigned n_pending, n_created;
    int error;
};

static void reply(struct job *job, const struct tracked *t, unsigned status)
{
    struct view v;
    view_take(job->manager, &v);
    json_t *volume = view_volume(&v, t), *texts = json_array();
    json_t *warnings = health_space_warnings(&v.in), *warning;
    size_t i;
    json_array_foreach(warnings, i, warning)
        json_array_append_new(texts, json_sprintf("%s; %s", field_text(warning, "message"),
                                                  field_text(warning, "advice")));
    json_object_set_new(volume, "warnings", texts);
    json_decref(warnings);
    view_free(&v);
    api_reply(job->rq, status, volume);
}

static void on_reported(struct job *job)
{
    reply(job, job->group, 201);
}

static void on_live(struct job *job)
{
    struct tracked *t = job->group;
    log_info("volume %s was created with id %" PRIu64, group_name(t), t->id);
    int err = group_update_record(t, json_pack("{ss sn}", "state", "live", "members"));
    assert(err == 0); /* The record exists, and becomes shorter. */
    job_refresh(job, COLLECT_ROWS, on_reported);
}

static int make_live(struct change *c, struct membership *m)
{
    if (m->label.state == LABEL_DELETED)
        return change_refuse(c, -EINVAL, "another manager has canceled its creation; try again");
    m->label.state = LABEL_LIVE;
    return 0;
}

/* M7: a failed CREATE is not repeated. A majority suffices, and healing replaces the others. */
static void on_member_created(void *user, const struct rpc_result *result)
{
    struct creation *c = user;
    int err = member_result(result);
    c->n_created += err == 0;
    c->error = err ? err : c->error;
    if (--c->n_pending > 0)
        return;
    if (c->n_created >= membership_majority(&c->first))
        job_change(&c->job, make_live, on_live);
    else if (c->error == -ENOSPC)
        job_fail(&c->job, 507, "no_space", "the disks have no room for it; add a disk");
    else
        job_fail(&c->job, 503, "unavailable", "only %u of %u disks created it (%s); try again",
                 c->n_created, c->first.n_voters, error_text(c->error));
}

static void create_members(struct job *job)
{
    struct creation *c = container_of(job, struct creation, job);
    TEXT_SET(job->why, "its disks have not answered in time");
    c->n_pending = c->first.n_voters;
    for (unsigned i = 0; i < c->first.n_voters; i++)
        member_send_create(job->manager, job->group->id, &c->first, &c->first.voter[i],
                           on_member_created, c);
}

/* If no order to become live can take effect, the tombstone frees the name at once. */
static void end_creation(struct job *job)
{
    struct tracked *t = job->group;
    t->settled_ns = manager_now(job->manager);
    if (!job->changed && !job->change.in_doubt && group_write_tombstone(t) == 0)
        MARK("manager: a failed creation leaves a tombstone");
}

static void write_record(struct creation *c, uint64_t id, const uint32_t disks[MEMBERS_MAX])
{
    struct manager *m = c->job.manager;
    struct tracked *t = group_track(m, id);
    json_t *members = json_array();
    for (unsigned i = 0; i < c->first.n_voters; i++) {
        const struct node *disk = &m->inventory->disks.at[disks[i]]->node;
        c->first.voter[i] = draw_member_identity(m, &disk->identity);
        json_array_append_new(members, identity_to_json(&c->first.voter[i]));
    }
    json_t *record = json_pack("{ss ss so}", "name", c->first.label.name, "state", "creating",
                               "members", members);
    if (!request_check_stored(c->job.rq, group_update_record(t, record)))
        return;
    group_learn(t, &c->first);
    job_claim(&c->job, t);
    c->job.on_end = end_creation;
    job_sync(&c->job, create_members);
}

static job_step_fn begin;

/* A repeated request finds the volume that the first one created. */
static void meet_existing(struct creation *c, const struct tracked *t)
{
    const struct membership *ms = &t->membership;
    if (t->orphan)
        job_fail(&c->job, 409, "name_taken",
                 "an orphan with the id %" PRIu64 " has this name; see `qbd status`", t->id);
    else if (group_record_state(t) != RECORD_LIVE || t->n_jobs || ms->label.state != LABEL_LIVE ||
             strcmp(group_name(t), c->first.label.name) != 0)
        job_retry(&c->job, begin, "an earlier request for this name is not finished");
    else if (ms->n_voters == 0)
        job_fail(&c->job, 409, "name_taken",
                 "a volume with this name exists, but no disk reports it; see `qbd status`");
    else if (ms->size_blocks == c->first.size_blocks && ms->label.n_replicas == c->first.n_voters)
        reply(&c->job, t, 200);
    else
        job_fail(
            &c->job, 409, "name_taken",
            "a volume with this name already exists (size %s, replicas %u); choose another name",
            size_text((uint64_t)ms->size_blocks * BLOCK_SIZE).s, ms->label.n_replicas);
}

static void begin(struct job *job)
{
    struct creation *c = container_of(job, struct creation, job);
    struct manager *m = job->manager;
    const struct tracked *existing = name_user(m, c->first.label.name);
    if (existing) {
        meet_existing(c, existing);
        return;
    }
    struct plan_group g = {.id = draw_group_id(m),
                           .size_bytes = (uint64_t)c->first.size_blocks * BLOCK_SIZE,
                           .n_wanted = c->first.n_voters};
    uint32_t disks[MEMBERS_MAX];
    struct survey s;
    survey_take(m, &s);
    int err = plan_place(&s.input, &g, disks);
    survey_free(&s);

    if (err == -ENODEV)
        job_fail(job, 409, "too_few_hosts",
                 "it needs a usable disk on each of %u hosts, and there are too few hosts; add or "
                 "start hosts, or choose fewer --replicas",
                 g.n_wanted);
    else if (err < 0)
        job_fail(job, 507, "no_space",
                 "too few disks have room (a disk takes no new volume when it is %u %% full); add "
                 "a disk or delete volumes",
                 FILL_NO_VOLUMES_PERCENT);
    else if (g.n_wanted > 1 && group_track(m, m->term.group)->membership.n_voters < 3)
        job_retry(job, begin, "the catalog does not have three replicas yet");
    else
        write_record(c, g.id, disks);
}

void route_create_volume(struct api_request *rq)
{
    const char *name;
    json_int_t size_bytes, replicas = REPLICAS_DEFAULT;
    if (!request_unpack(rq, "{ss sI s?I}", "name", &name, "size_bytes", &size_bytes, "replicas",
                        &replicas) ||
        !request_check_name(rq, "volume", name) || !request_check_size(rq, size_bytes) ||
        !request_check_replicas(rq, replicas))
        return;
    struct creation *c = job_start(rq, sizeof *c, "create volume %s", name);
    c->first = (struct membership){.n_voters = (uint8_t)replicas,
                                   .size_blocks = (uint64_t)size_bytes / BLOCK_SIZE,
                                   .label = {.token = draw_token(rq->manager),
                                             .state = LABEL_CREATING,
                                             .n_replicas = (uint8_t)replicas,
                                             .level = LEVEL_MIN}};
    TEXT_SET(c->first.label.name, name);
    job_refresh(&c->job, COLLECT_ROWS, begin);
}
