/* SPDX-License-Identifier: Apache-2.0 */
/* An operator's move of one volume, and the progress of all moves away from a disk. */
#include "manager/routes/routes.h"

#define LISTED_VOLUMES_MAX 100u

struct progress {
    const struct inventory_node *disk;
    struct survey survey;
    json_t *volumes;
    json_int_t n_left, n_blocked, left_bytes;
};

/* A member that was voted out still counts, until its disk has dropped it. */
static bool is_on_disk(const struct tracked *t, const struct inventory_node *disk)
{
    const struct inventory_group *g = group_reports(t);
    if (group_lists_disk(t, &disk->node.identity))
        return true;
    for (const struct inventory_member *m = g ? g->members : NULL; m; m = m->next)
        if (m->disk == disk && inventory_member_works(m))
            return true;
    return false;
}

static const char *find_obstacle(const struct progress *p, const struct tracked *t)
{
    if (t->orphan)
        return "it is an orphan; see `qbd orphan list`";
    if (!rule_has_majority(t, 0))
        return "a majority of its replicas does not answer";
    if (t->membership.n_learners || !group_votes_on(t, &p->disk->node.identity))
        return NULL;
    if (json_array_size(p->volumes) >= LISTED_VOLUMES_MAX)
        return t->unplaced ? "no disk can take it" : NULL;
    struct plan_group g = *survey_find(&p->survey, t->id);
    if (g.is_catalog && g.n_voters > 3)
        return NULL; /* It shrinks if it must. */
    if (!g.has_move || g.move_from != p->disk->index)
        g.move_to = PLAN_NONE;
    g.has_move = true;
    g.move_from = p->disk->index;
    return plan_check_move(&p->survey.input, &g);
}

static void add_group(struct progress *p, const struct tracked *t)
{
    const struct inventory_group *g = group_reports(t);
    const struct uuid *id = t->membership.n_learners ? &t->membership.learner[0] : NULL;
    const struct inventory_node *to = id ? inventory_find_node(t->manager->inventory, id) : NULL;
    const struct inventory_member *learner = g && id ? inventory_find_member(g, id) : NULL;
    const char *obstacle = find_obstacle(p, t);
    uint64_t left = g && group_votes_on(t, &p->disk->node.identity) ? inventory_stored_bytes(g) : 0;
    if (learner && learner->row.resync_left_bytes)
        left = min_u64(left, learner->row.resync_left_bytes);
    else if (learner)
        left -= min_u64(left, learner->row.used_bytes + learner->row.snapshot_bytes);

    p->n_left++;
    p->n_blocked += obstacle != NULL;
    p->left_bytes += (json_int_t)left;
    if (json_array_size(p->volumes) < LISTED_VOLUMES_MAX)
        json_array_append_new(p->volumes,
                              json_pack("{ss ss sI ss? ss?}", "id", group_key(t->id).text, "name",
                                        group_name(t), "left_bytes", (json_int_t)left, "to",
                                        to ? to->node.name : NULL, "blocked", obstacle));
}

json_t *progress_of(struct manager *m, const struct inventory_node *disk,
                    const struct tracked *only)
{
    struct progress p = {.disk = disk, .volumes = json_array()};
    const struct tracked *t;
    survey_take(m, &p.survey);
    for (uint32_t i = 0; disk && (t = groups_next(m, &i));)
        if ((!only || t == only) &&
            ((is_on_disk(t, disk) && group_is_wanted(t)) || rule_may_have_last_copy(t, disk)))
            add_group(&p, t);
    survey_free(&p.survey);
    return json_pack(
        "{so? ss? sb sI sI sI so}", "id", disk ? identity_to_json(&disk->node.identity) : NULL,
        "name", disk ? disk->node.name : NULL, "done", p.n_left == 0, "volumes_left", p.n_left,
        "left_bytes", p.left_bytes, "volumes_blocked", p.n_blocked, "volumes", p.volumes);
}

static const char *check_move(const struct tracked *t, const struct inventory_node *from,
                              const struct inventory_node *to)
{
    struct survey s;
    survey_take(t->manager, &s);
    const struct plan_group *present = survey_find(&s, t->id);
    const char *obstacle = "a majority of its replicas does not answer";
    if (present && rule_has_majority(t, 0)) {
        struct plan_group g = *present;
        g.has_move = true;
        g.move_from = from->index;
        g.move_to = to ? to->index : PLAN_NONE;
        bool repeated =
            present->has_move && present->move_from == g.move_from && present->move_to == g.move_to;
        obstacle = repeated ? NULL : plan_check_move(&s.input, &g);
    }
    survey_free(&s);
    return obstacle;
}

static void start_move(struct job *job)
{
    struct api_request *rq = job->rq;
    const char *from_name, *to_name = NULL;
    const struct inventory_node *from, *to = NULL;
    struct tracked *t = request_volume(rq);
    if (!t || !request_unpack(rq, "{ss s?s}", "from", &from_name, "to", &to_name) ||
        !(from = request_disk(rq, from_name, false)) ||
        (to_name && !(to = request_disk(rq, to_name, false))))
        return;
    const char *obstacle = check_move(t, from, to);
    if (obstacle) {
        job_fail(job, 409, "refused", "%s; see `qbd volume show %s`", obstacle, group_name(t));
        return;
    }
    json_t *changes =
        json_pack("{s{so so*}}", "move", "from", identity_to_json(&from->node.identity), "to",
                  to ? identity_to_json(&to->node.identity) : NULL);
    if (request_check_stored(rq, group_update_record(t, changes)))
        api_reply_when_durable(rq, 202, progress_of(rq->manager, from, t));
}

void route_move(struct api_request *rq)
{
    const struct tracked *t = request_volume(rq);
    if (t)
        job_refresh(job_start(rq, sizeof(struct job), "move volume %s", group_name(t)),
                    COLLECT_ROWS, start_move);
}

static void reply_move(struct job *job)
{
    const struct tracked *t = request_volume(job->rq);
    if (!t)
        return;
    json_t *move = json_object_get(group_record(t), "move");
    struct uuid from = identity_from_json(json_object_get(move, "from"));
    api_reply(job->rq, 200,
              progress_of(t->manager, inventory_find_node(t->manager->inventory, &from), t));
}

void route_get_move(struct api_request *rq)
{
    job_refresh(job_start(rq, sizeof(struct job), "read the progress"), COLLECT_ROWS, reply_move);
}

void route_cancel_move(struct api_request *rq)
{
    struct tracked *t = request_volume(rq);
    if (t && request_check_stored(rq, group_update_record(t, json_pack("{sn}", "move"))))
        api_reply_when_durable(rq, 200, progress_of(rq->manager, NULL, t));
}
