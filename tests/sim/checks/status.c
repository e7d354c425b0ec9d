/* SPDX-License-Identifier: Apache-2.0 */
/* The status checker: see tests/sim/checks/status.h. It runs the code of `qbd status` on the
 * statuses of the simulated replicas. */
#include "tests/sim/checks/status.h"

#include <errno.h>
#include <stdlib.h>

#include "base/util/json.h"
#include "base/util/mark.h"
#include "base/util/must.h"
#include "manager/health/health.h"
#include "manager/inventory/update.h"
#include "nbdserver/service/served.h"
#include "replica/admin/inventory.h"
#include "replica/admin/status.h"
#include "tests/sim/checks/model.h"
#include "tests/sim/workload/workload_internal.h"

#define LIMIT_NS (10 * NS_PER_S)
#define LOOK_NS (250 * NS_PER_MS)
#define FAULT_AT_NS NS_PER_S
#define TRIAL_NS (LIMIT_NS + 2 * NS_PER_S)
#define FAILURE_GAP_NS \
    (3 * NS_PER_S) /* failures that are further apart do not count as one period */
#define RECOVERY_NS (60 * NS_PER_S)
#define SMALL_BYTES 1500u

enum lasting_fault {
    NO_FAULT,
    LINK_STALLED,
    SMALL_INBOUND,
    SMALL_OUTBOUND,
    DISK_HUNG,
    DISK_FULL,
    FRONTENDS_ISOLATED,
    /* These two faults have no trial. look() checks that the status shows the waiting clients. */
    HOLDER_ISOLATED, /* The other front end takes over, and sends newer reports. */
    REPORTS_LOST,    /* The front ends are isolated, and all daemons restart. */
    LASTING_FAULTS
};

enum view {
    ALL_DAEMONS, /* The view of a manager. A front end that is paused or down does not answer. */
    /* All front ends count as reachable and say nothing, so the reports at the replicas must reveal
     * their faults. */
    REPLICAS_ONLY,
};

struct health {
    enum health_level level;
    int may_fail;
    json_t *problems;
    const char *summary; /* The message of the first problem. */
};

struct status_check {
    struct trial *run;
    uint64_t served_ns;      /* when a front end was last seen to serve */
    uint64_t frontend_kills; /* at the last look */
    uint64_t attached;       /* sessions that had begun at the last look */
    struct {
        uint64_t since_ns, last_ns;
        unsigned start; /* A new process cannot report the failures of its predecessor. */
    } failing[SIM_FRONTENDS];
    uint64_t paused_ns[SIM_FRONTENDS]; /* when it was last seen to be paused */
    uint64_t written_ns;               /* when the newest write that succeeded was sent */
    /* the scenario */
    struct fault_rng g;
    enum lasting_fault fault;
    bool idle;         /* no client sends a request before the trial */
    unsigned first, n; /* the replicas that the fault hits */
    bool promised;     /* the status said that a replica may fail, and one was killed */
    uint64_t trial_ns;
    /* the newest result */
    struct health health;
    /* One bit for each front end that may have clients, as far as a replica knows. */
    uint32_t heard;
    bool knows_silent_frontend; /* some replica knows that a front end with clients has become
                                   silent */
};

static struct status_check *check_of(struct trial *r)
{
    if (!r->status) {
        r->status = must_calloc(1, sizeof *r->status);
        r->status->run = r;
    }
    return r->status;
}

/* ---- asking ---- */

static void note_report(struct status_check *s, json_t *report)
{
    bool connected = json_is_true(json_object_get(report, "connected"));
    bool has_clients = json_number_or(report, "clients", 0) > 0;
    /* A front end that has released the volume while it was cut off leaves the same report. */
    if (!connected && !has_clients)
        return;
    bool silent =
        !connected || json_number_or(report, "age_ms", 0) >= (int64_t)(REPORT_FRESH_NS / NS_PER_MS);
    s->knows_silent_frontend |= silent && has_clients;
    for (unsigned f = 0; f < SIM_FRONTENDS; f++)
        if (strcmp(json_text_or(report, "name", ""), s->run->cluster->frontend[f].host) == 0)
            s->heard |= 1u << f;
}

static void note_heard(struct status_check *s, json_t *status)
{
    size_t i, k;
    json_t *group, *report;
    json_array_foreach(json_object_get(status, "groups"), i, group)
        if (json_number_or(group, "group", 0) == SIM_GROUP)
            json_array_foreach(json_object_get(group, "frontends"), k, report)
                note_report(s, report);
}

static void poll_disk(struct status_check *s, struct inventory *inv, struct inventory_node *disk)
{
    struct cluster *c = s->run->cluster;
    uint64_t now = sim_now(c->world);
    for (struct machine *n = c->node; n < c->node + c->n_nodes; n++) {
        if (!n->ready || n->paused || !uuid_equal(&n->identity, &disk->node.identity))
            continue;
        const struct layout *l = &c->models->volume[0]->layout;
        struct inventory_reply *reply =
            must_calloc(1, sizeof *reply + l->n_groups * sizeof reply->row[0]);
        reply->epoch = 1;
        reply->n = l->n_groups;
        for (uint32_t i = l->n_groups;
             i-- > 0;) { /* All count as members of the lead group's shard. */
            uint64_t group = layout_group(l, i);
            reply->shard =
                inventory_peek(peek_replica(machine_shard_of(n, group)), group, &reply->row[i]);
        }
        reply->shard.n_shards = 1;
        inventory_take_rows(inv, disk, 0, reply, now, now);
        free(reply);
        json_t *status = replica_status_of(n->replica, 0);
        note_heard(s, status);
        inventory_take_status(inv, disk, status, now);
        return;
    }
    inventory_take_failure(inv, disk, 0, -ETIMEDOUT, "it does not answer");
}

static bool answers(const struct frontend *f)
{
    return f->reactor && !f->paused;
}

static void poll_frontend(struct cluster *c, struct inventory *inv, struct inventory_node *n,
                          enum view view)
{
    uint64_t now = sim_now(c->world);
    inventory_take_answer(inv, n, now);
    for (struct frontend *f = c->frontend; f < c->frontend + SIM_FRONTENDS; f++) {
        if (view == REPLICAS_ONLY || !uuid_equal(&f->identity, &n->node.identity))
            continue;
        if (answers(f))
            inventory_take_status(inv, n, status_peek(f->service), now);
        else
            inventory_take_failure(inv, n, 0, -ETIMEDOUT, "it does not answer");
    }
}

/* This cluster has no manager, and its disks are tiny. EXEMPT(status_delay) */
static bool is_expected(json_t *problem)
{
    static const char *const codes[] = {"no_manager", "catalog_unavailable", "space_low",
                                        "no_room_to_heal"};
    for (unsigned i = 0; i < ARRAY_LEN(codes); i++)
        if (strcmp(json_text_or(problem, "code", ""), codes[i]) == 0)
            return true;
    return false;
}

static void take_health(struct health *h, const struct health_input *in)
{
    const struct inventory_group *g = inventory_find_group(in->inventory, SIM_GROUP);
    json_t *status = health_status(in), *volume = g ? health_volume(in, g, false) : NULL, *problem;
    size_t i;
    json_decref(h->problems);
    *h = (struct health){.may_fail = (int)json_number_or(volume, "may_fail", -1),
                         .problems = json_array()};
    json_array_foreach(json_object_get(status, "problems"), i, problem)
        if (!is_expected(problem))
            json_array_append(h->problems, problem);
    if (strcmp(json_text_or(status, "health", ""), "error") == 0)
        h->level = HEALTH_ERROR;
    else if (json_array_size(h->problems) > 0)
        h->level = HEALTH_WARNING;
    h->summary = json_text_or(json_array_get(h->problems, 0), "message", "ok");
    json_decref(status);
    json_decref(volume);
}

/* Asks like a manager that reaches every running replica. */
static const struct health *ask(struct status_check *s, enum view view)
{
    static const struct health_missing missing = {.id = SIM_GROUP, .name = "vol0"};
    struct inventory *inv = inventory_new(s->run->cluster->book);
    struct health_input in = {
        .inventory = inv, .now_ns = sim_now(s->run->world), .missing = &missing};
    s->heard = 0;
    s->knows_silent_frontend = false;
    inventory_take_book(inv, in.now_ns);
    for (uint32_t i = 0; i < inv->disks.n; i++)
        poll_disk(s, inv, inv->disks.at[i]);
    for (uint32_t i = 0; i < inv->frontends.n; i++)
        poll_frontend(s->run->cluster, inv, inv->frontends.at[i], view);
    in.n_missing = inv->n_groups == 0;
    take_health(&s->health, &in);
    inventory_free(inv);
    return &s->health;
}

static bool is_ok(struct status_check *s)
{
    return ask(s, REPLICAS_ONLY)->level == HEALTH_OK && ask(s, ALL_DAEMONS)->level == HEALTH_OK;
}

/* Returns the message of the problem, or NULL. A subject of NULL matches any subject. */
static const char *find(const struct health *h, const char *code, const char *subject)
{
    size_t i;
    json_t *problem;
    json_array_foreach(h->problems, i, problem)
        if (strcmp(json_text_or(problem, "code", ""), code) == 0 &&
            (!subject || strcmp(json_text_or(problem, "subject", ""), subject) == 0))
            return json_text_or(problem, "message", "");
    return NULL;
}

/* ---- requests that wait or fail ---- */

void status_note_reply(struct trial *r, const struct frontend *f, uint64_t began_ns, bool is_write,
                       uint32_t error)
{
    struct status_check *s = check_of(r);
    uint64_t now = sim_now(r->world);
    if (!error && is_write && began_ns > s->written_ns)
        s->written_ns = began_ns;
    /* A request beyond the end of a volume that shrank is the client's mistake. */
    if (error != NBD_EIO && (error != NBD_ENOSPC || r->resizes))
        return;
    if (s->failing[f->index].start != f->starts ||
        now - s->failing[f->index].last_ns > FAILURE_GAP_NS)
        s->failing[f->index].since_ns = now;
    s->failing[f->index].start = f->starts;
    s->failing[f->index].last_ns = now;
}

/* Returns a front end at which a client has waited for more than the limit, or NULL.
 * EXEMPT(status_delay) */
static const struct frontend *keeps_waiting(const struct trial *r)
{
    for (uint32_t i = 0; i < r->workload->n_lanes; i++) {
        const struct lane *l = &r->workload->lane[i];
        if (!l->up || l->nbd.state != NBD_CLIENT_READY || l->nbd.n_pending == 0 ||
            lane_session_is_over(l))
            continue;
        /* A client that does not read its replies, or has just begun to get them, may find an old
         * request among them. */
        const struct request *q = container_of(l->nbd.pending.next, struct request, io.link);
        if (sim_now(r->world) - q->began > LIMIT_NS &&
            sim_now(r->world) - l->heard_ns > 2 * NS_PER_S &&
            l->nbd.bytes_received == l->seen_bytes && l->paused_serial != l->serial)
            return l->frontend;
    }
    return NULL;
}

static void require_reported_in(struct status_check *s, enum view view, const struct frontend *f,
                                const char *what)
{
    const struct health *h = ask(s, view);
    MARK_IF(view == REPLICAS_ONLY && s->knows_silent_frontend && h->level == HEALTH_WARNING,
            "status: requests wait at a silent front end, and the volume has a lease");
    if (h->level == HEALTH_ERROR || find(h, "frontend_silent", f->host))
        return;
    if (view == REPLICAS_ONLY && !(s->heard >> f->index & 1)) {
        MARK("status: only a front end knows that requests wait");
        return; /* the replicas have restarted, or the clients came after the last connection */
    }
    cluster_fail(s->run->cluster,
                 "status: requests at %s have %s for more than 10 s, and the %s: %s", f->host, what,
                 view == ALL_DAEMONS ? "status says" : "replicas say", h->summary);
}

static void require_reported(struct status_check *s, const struct frontend *f, const char *what)
{
    MARK("status: requests wait or fail, and the status is asked");
    require_reported_in(s, ALL_DAEMONS, f, what);
    require_reported_in(s, REPLICAS_ONLY, f, what);
}

/* Returns true if a front end answers that has run for the whole limit. */
static bool has_observer(const struct cluster *c)
{
    for (const struct frontend *f = c->frontend; f < c->frontend + SIM_FRONTENDS; f++)
        if (answers(f) && io_now(f->service->reactor) - f->service->started_ns >= LIMIT_NS)
            return true;
    return false;
}

/* Without an observer, only the replicas can know that the volume is in use. They forget that when
 * they restart, and the volume then looks like one that is closed. */
static void require_outage(struct status_check *s)
{
    struct cluster *c = s->run->cluster;
    bool observed = has_observer(c);
    const struct health *h = ask(s, observed ? ALL_DAEMONS : REPLICAS_ONLY);
    MARK_IF(observed && !s->heard && find(h, "frontend_waiting", NULL) &&
                !find(h, "no_majority", NULL) && !find(h, "volume_missing", NULL),
            "status: only a front end knows of an outage");
    if (h->level != HEALTH_ERROR && (observed || s->knows_silent_frontend))
        cluster_fail(c,
                     "status: no front end has served for more than 10 s, and the status says: %s",
                     h->summary);
}

static void look(void *user)
{
    struct status_check *s = user;
    struct cluster *c = s->run->cluster;
    uint64_t now = sim_now(c->world);
    if (c->broken)
        return;
    sim_at(c->world, now + LOOK_NS, look, s);
    const struct frontend *f = keeps_waiting(s->run);
    if (f && s->promised && !s->run->faults_over && s->fault != DISK_FULL)
        cluster_fail(c, "status: it said that any replica may fail; one failed, and a request has "
                        "waited for more than 10 s");
    for (unsigned i = 0; i < SIM_FRONTENDS; i++)
        if (c->frontend[i].paused)
            s->paused_ns[i] = now;
    /* After a pause, a front end may report before it has read the requests that waited for it. */
    if (f && (f->paused || now - s->paused_ns[f->index] > REPORT_INTERVAL_NS + LOOK_NS))
        require_reported(s, f, "waited");
    for (unsigned i = 0; i < SIM_FRONTENDS; i++)
        if (s->failing[i].last_ns - s->failing[i].since_ns > LIMIT_NS &&
            now - s->failing[i].last_ns < FAILURE_GAP_NS && c->frontend[i].session &&
            s->failing[i].start == c->frontend[i].starts)
            require_reported(s, &c->frontend[i], "failed");
    /* A session may begin and end between two looks.  */
    bool served = cluster_serving(c, 0) || c->count.attached != s->attached ||
                  c->frontend[SIM_FRONTENDS].session;
    s->attached = c->count.attached;
    /* Volumes open on demand. If no front end keeps running, the volume may simply be unused. */
    bool wanted = c->count.frontend_kills == s->frontend_kills &&
                  (c->frontend[0].reactor || c->frontend[1].reactor);
    s->frontend_kills = c->count.frontend_kills;
    /* EXEMPT(status_delay) */
    if (served || !wanted || c->count.attached == 0 || c->count.frontend_stops > 0)
        s->served_ns = now; /* a volume that was never used, or whose front end was stopped, may be
                               out of use */
    else if (now - s->served_ns > LIMIT_NS)
        require_outage(s);
}

/* ---- the scenario: one lasting fault ---- */

static struct machine *victim(const struct status_check *s, unsigned i)
{
    return &s->run->cluster->node[(s->first + i) % SIM_REPLICAS];
}

static void break_links(struct faults *f, enum lasting_fault fault, unsigned replica)
{
    struct cluster *c = f->run->cluster;
    for (unsigned fe = c->n_nodes; fe < c->n_nodes + SIM_FRONTENDS; fe++) {
        if (fault == SMALL_INBOUND) {
            faults_pass_only(f, fe, replica, SMALL_BYTES);
        } else if (fault == SMALL_OUTBOUND) {
            faults_pass_only(f, replica, fe, SMALL_BYTES);
        } else if (fault != HOLDER_ISOLATED || c->frontend[fe - c->n_nodes].session) {
            faults_hold(f, fe, replica);
            faults_hold(f, replica, fe);
        }
    }
}

static void inject(struct fault_action *a)
{
    struct faults *f = a->faults;
    struct status_check *s = f->run->status;
    static const char *const name[] = {"nothing",
                                       "a stalled link",
                                       "small packets only, inbound",
                                       "small packets only, outbound",
                                       "a hung disk",
                                       "a full disk",
                                       "isolation",
                                       "isolation from the holder",
                                       "isolation and a restart"};
    for (unsigned i = 0; i < s->n; i++) {
        struct machine *n = victim(s, i);
        fault_tell(f->run, "lasting fault of %s: %s", n->host, name[s->fault]);
        if (s->fault == DISK_HUNG)
            faults_hang_disk(f, n, f->run->scale.fault_ns);
        else if (s->fault == DISK_FULL)
            faults_fill_disk(f, n, f->run->scale.fault_ns);
        else
            break_links(f, s->fault, n->index);
        if (s->fault == REPORTS_LOST)
            faults_crash_node(f, n, SIM_KILL, NS_PER_MS);
    }
    for (unsigned i = 0; s->fault == REPORTS_LOST && i < SIM_FRONTENDS; i++)
        faults_crash_frontend(f, &f->run->cluster->frontend[i], SIM_KILL, NS_PER_MS);
    fault_count(f, FAULT_LASTING);
}

static bool has_no_space(struct machine *n)
{
    return n->ready && store_is_full(n->replica->store);
}

/* A front end that reaches no replica can only be seen to be silent. */
static void require_cause(struct status_check *s)
{
    static const char *const code[LASTING_FAULTS] = {[LINK_STALLED] = "replica_stalled",
                                                     [SMALL_INBOUND] = "replica_stalled",
                                                     [SMALL_OUTBOUND] = "replica_stalled",
                                                     [DISK_HUNG] = "disk_hung",
                                                     [DISK_FULL] = "disk_full"};
    struct cluster *c = s->run->cluster;
    const struct health *h = ask(s, REPLICAS_ONLY);
    if (s->fault == FRONTENDS_ISOLATED && !find(h, "no_frontend", NULL) &&
        !find(h, "no_majority", NULL))
        cluster_fail(c, "status: no front end reaches any replica, and the status says: %s",
                     h->summary);
    for (unsigned i = 0; code[s->fault] && i < s->n; i++) {
        const char *name = victim(s, i)->name;
        if (s->fault == DISK_FULL && !has_no_space(victim(s, i)))
            continue;
        MARK_IF(s->fault == DISK_FULL, "status: a disk is full");
        if (s->fault == DISK_FULL && h->may_fail > 0)
            cluster_fail(c, "status: the disk of %s is full, and it says that a replica may fail",
                         name);
        const char *p = find(h, code[s->fault], name);
        if (!p)
            cluster_fail(c, "status: it does not name the cause (%s of %s); it says: %s",
                         code[s->fault], name, h->summary);
        else if ((s->fault == SMALL_INBOUND || s->fault == SMALL_OUTBOUND) !=
                     (strstr(p, "MTU") != NULL) &&
                 s->fault != DISK_HUNG)
            cluster_fail(c, "status: it names a wrong cause: %s", p);
    }
}

static void end_trial(struct fault_action *a)
{
    struct status_check *s = a->faults->run->status;
    bool filled_since = s->fault == DISK_FULL && !a->x;
    if (s->promised && s->written_ns < s->trial_ns && !filled_since)
        cluster_fail(s->run->cluster, "status: it said that any replica may fail; one failed, and "
                                      "no write has succeeded since");
    s->promised = false;
    require_cause(s);
}

/* Kills a replica if the status says that one may fail. Beside one broken replica, it sometimes
 * kills another anyway, so that requests wait. */
static void begin_trial(struct fault_action *a)
{
    struct faults *f = a->faults;
    struct status_check *s = f->run->status;
    const struct health *h = ask(s, REPLICAS_ONLY);
    bool was_full = false;
    fault_tell(f->run, "the status says: %s", h->summary);
    if (s->fault == NO_FAULT && s->idle && !is_ok(s))
        cluster_fail(f->run->cluster, "status: nothing is wrong, and it says: %s", h->summary);
    for (unsigned i = 0; i < s->n; i++)
        was_full |= has_no_space(victim(s, i));
    s->promised = h->level != HEALTH_ERROR && h->may_fail > 0;
    s->trial_ns = sim_now(f->run->world);
    MARK_IF(s->promised, "status: a replica may fail, and does");
    bool kill = s->n < SIM_REPLICAS && ((s->n < 2 && fault_chance(&s->g, 2)) || s->promised);
    if (kill)
        faults_crash_node(f, victim(s, (unsigned)fault_draw(&s->g, s->n, SIM_REPLICAS - 1)),
                          fault_chance(&s->g, 2) ? SIM_KILL : SIM_POWER, 2 * TRIAL_NS);
    workload_add_requests(f->run, 300);
    fault_later(f, TRIAL_NS, end_trial, 0, 0, was_full);
}

void status_draw_scenario(struct faults *f, struct fault_rng *g)
{
    struct status_check *s = check_of(f->run);
    struct scale *z = &f->run->scale;
    s->g = *g;
    s->fault = (enum lasting_fault)fault_draw(&s->g, 0, LASTING_FAULTS - 1);
    s->first = (unsigned)fault_draw(&s->g, 0, SIM_REPLICAS - 1);
    s->n = s->fault == NO_FAULT                                 ? 0
           : s->fault >= FRONTENDS_ISOLATED                     ? SIM_REPLICAS
           : fault_chance(&s->g, s->fault == DISK_FULL ? 2 : 4) ? 2
                                                                : 1;
    s->idle = fault_chance(&s->g, 2) && s->fault != DISK_FULL && s->fault != HOLDER_ISOLATED;
    memset(f->weight, 0, sizeof f->weight);
    f->total = 0;
    z->sizes.lease_ms = (uint32_t)fault_draw(&s->g, 500, 2000);
    z->fault_ns = FAULT_AT_NS + LIMIT_NS + TRIAL_NS + NS_PER_S;
    z->requests = 600;
    if (s->fault == DISK_FULL) {
        z->sizes.extent_bytes = 2 * SIM_MIB;
        z->sizes.volume_bytes = fault_draw(&s->g, 16, 24) * SIM_MIB;
        z->scattered = z->fills = z->never_frees = true;
        z->requests = 1200;
        z->fault_ns += LIMIT_NS; /* so that the last ENOSPC can be long ago */
    }
}

/* ---- the run's calls ---- */

void status_start(struct trial *r)
{
    struct status_check *s = check_of(r);
    s->served_ns = sim_now(r->world);
    sim_at(r->world, sim_now(r->world) + LOOK_NS, look, s);
    if (r->faults->scenario_kind != SCENARIO_STATUS)
        return;
    if (s->idle)
        r->workload->left = 0;
    fault_later(r->faults, s->fault == DISK_FULL ? 0 : FAULT_AT_NS, inject, 0, 0, 0);
    if (s->fault < HOLDER_ISOLATED)
        fault_later(r->faults, r->scale.fault_ns - TRIAL_NS - NS_PER_S, begin_trial, 0, 0, 0);
}

/* EXEMPT(status_delay) */
void status_finish(struct trial *r)
{
    struct status_check *s = check_of(r);
    if (r->faults->scenario_kind != SCENARIO_STATUS)
        return;
    for (uint64_t ns = 0; ns < RECOVERY_NS && !r->cluster->broken && !is_ok(s); ns += NS_PER_S)
        sim_run_for(r->world, NS_PER_S);
    if (!is_ok(s))
        cluster_fail(r->cluster, "status: all is well again, and it still says: %s",
                     s->health.summary);
}

void status_free(struct trial *r)
{
    if (r->status)
        json_decref(r->status->health.problems);
    free(r->status);
    r->status = NULL;
}
