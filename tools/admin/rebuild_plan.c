/* SPDX-License-Identifier: Apache-2.0 */
/* qbd rebuild: what the daemons say of a volume's voters, and what follows from it: who leaves, who
 * joins, whether that is safe. */
#include "tools/admin/rebuild.h"

#include "base/util/log.h"

#include <stdio.h>

/* ---- what the daemons say ---- */

void rebuild_look(struct rebuild *b)
{
    for (uint32_t i = 0; i < b->conf.n_replicas; i++) {
        replica_view_drop(&b->view[i]);
        replica_view_take(&b->view[i], &b->conf, &b->conf.replicas[i], b->local, b->volume->group);
    }
}

/* The newest membership that a replica knows, and how many hold its data completely. */
int rebuild_read_membership(struct rebuild *b, struct why *why)
{
    json_t *best = NULL;
    for (uint32_t i = 0; i < b->conf.n_replicas; i++) {
        json_t *g = b->view[i].group;
        if (g && json_is_array(json_object_get(g, "voters")) &&
            (!best ||
             json_number_or(g, "membership_slot", 0) > json_number_or(best, "membership_slot", 0)))
            best = g;
    }
    if (!best) {
        for (uint32_t i = 0; i < b->conf.n_replicas; i++)
            if (!b->view[i].status && b->view[i].why.text[0])
                return because(why, "no replica reports the state of volume %s; %s: %s",
                               b->volume->name, b->conf.replicas[i].name, b->view[i].why.text);
        return because(why, "volume %s does not exist on any replica that answers",
                       b->volume->name);
    }
    memset(&b->members, 0, sizeof b->members);
    b->members.slot = (uint64_t)json_number_or(best, "membership_slot", 0);
    b->size_blocks = (uint64_t)json_number_or(best, "size_bytes", 0) / BLOCK_SIZE;
    size_t k;
    json_t *voter;
    json_array_foreach(json_object_get(best, "voters"), k, voter) {
        const char *id = json_string_value(voter);
        if (b->members.n_voters == MEMBERS_MAX || !id ||
            uuid_parse(id, &b->members.voter[b->members.n_voters]) < 0)
            return because(why, "volume %s: a replica reports an invalid list of voters",
                           b->volume->name);
        b->members.n_voters++;
    }
    return 0;
}

/* What one replica knows to be committed may go with it: only when a majority of the new voters
 * know it is it found out again, whoever else is lost. */
bool rebuild_voters_know(struct rebuild *b)
{
    unsigned n = 0;
    for (unsigned i = 0; i < b->members.n_voters; i++) {
        struct replica_view *r = rebuild_view_of(b, &b->members.voter[i]);
        n += r && r->group &&
             (uint64_t)json_number_or(r->group, "membership_durable_slot", 0) >= b->members.slot;
    }
    return n >= b->members.n_voters / 2u + 1;
}

int rebuild_check_majority(struct rebuild *b, struct why *why)
{
    char missing[WHY_MAX / 2] = "";
    unsigned n_missing = 0, n_voters = b->members.n_voters;
    for (unsigned i = 0; i < n_voters; i++) {
        const struct replica_view *r = rebuild_view_of(b, &b->members.voter[i]);
        if (!r || r->group)
            continue;
        const char *cause = r->status          ? "it does not serve the volume"
                            : r->why.text[0]   ? r->why.text
                            : r->process.error ? strerror(r->process.error)
                                               : "its process is stopped or paused";
        size_t used = strlen(missing);
        snprintf(missing + used, sizeof missing - used, "%s%s: %.120s", n_missing++ ? ", " : "",
                 r->config->name, cause);
    }
    if (n_voters - n_missing > n_voters / 2)
        return 0;
    return because(why, "no majority of its %u voters answers (%s)", n_voters, missing);
}

bool rebuild_change_is_pending(const struct rebuild *b)
{
    for (uint32_t i = 0; i < b->conf.n_replicas; i++) {
        json_t *g = b->view[i].group;
        if (json_object_get(g, "uncommitted_voters") &&
            (uint64_t)json_number_or(g, "membership_slot", 0) == b->members.slot)
            return true;
    }
    return false;
}

struct replica_view *rebuild_view_of(struct rebuild *b, const struct uuid *identity)
{
    for (uint32_t i = 0; i < b->conf.n_replicas; i++)
        if (uuid_equal(&b->conf.replicas[i].identity, identity))
            return &b->view[i];
    return NULL;
}

struct replica_view *rebuild_view_named(struct rebuild *b, const char *name)
{
    for (uint32_t i = 0; i < b->conf.n_replicas; i++)
        if (strcmp(b->conf.replicas[i].name, name) == 0)
            return &b->view[i];
    return NULL;
}

static bool is_member(const struct rebuild *b, const struct uuid *identity)
{
    return membership_has_voter(&b->members, identity);
}

unsigned rebuild_complete_voters(struct rebuild *b, const struct uuid *except)
{
    unsigned n = 0;
    for (unsigned i = 0; i < b->members.n_voters; i++) {
        struct replica_view *r = rebuild_view_of(b, &b->members.voter[i]);
        if (r && replica_view_diverged(r))
            continue;
        if (r && r->group && !(except && uuid_equal(except, &b->members.voter[i])) &&
            json_is_true(json_object_get(r->group, "complete")))
            n++;
    }
    return n;
}

/* ---- the plan ---- */

/* The configuration gives it to other volumes, and not to this one. */
static bool is_elsewhere(const struct rebuild *b, const char *name)
{
    bool elsewhere = false;
    for (uint32_t i = 0; i < b->conf.n_volumes; i++) {
        const struct volume_config *v = &b->conf.volumes[i];
        for (uint32_t k = 0; k < v->n_replicas; k++) {
            if (strcmp(b->conf.replicas[v->replica[k]].name, name) != 0)
                continue;
            if (v == b->volume)
                return false;
            elsewhere = true;
        }
    }
    return elsewhere;
}

/* A fresh disk under the old name has another identity: then the one voter that the configuration
 * does not name is meant (but see check_unknown). */
int rebuild_find_leaving(struct rebuild *b, const char *name, struct why *why)
{
    struct replica_view *r = rebuild_view_named(b, name);
    unsigned unknown = 0;
    struct uuid identity;
    if (r)
        identity = r->config->identity;
    else if (uuid_parse(name, &identity) < 0)
        return because(why, "the configuration has no replica %s", name);
    if (is_member(b, &identity)) {
        b->leaving = identity;
        return 0;
    }
    for (unsigned i = 0; r && !is_elsewhere(b, name) && i < b->members.n_voters; i++)
        if (!rebuild_view_of(b, &b->members.voter[i])) {
            b->leaving = b->members.voter[i];
            unknown++;
        }
    if (unknown == 1)
        return 0;
    if (unknown)
        return because(why,
                       "%s has a new identity, and %u voters of %s are not in the configuration; "
                       "specify the lost disk by its identity (qbd status --json lists the voters)",
                       name, unknown, b->volume->name);
    return because(why, "%s is not a voter of %s, so there is nothing to rebuild", name,
                   b->volume->name);
}

/* Who leaves is a voter that the configuration does not name: lost, or well and the file old.
 * `name` is a name or its identity; with a name it was guessed. */
static int check_unknown(struct rebuild *b, const char *name, bool live, struct why *why)
{
    char id[37];
    const struct replica_view *r = rebuild_view_named(b, name);
    if (b->local || rebuild_view_of(b, &b->leaving)) /* a local cluster's file is never old */
        return 0;
    enum rebuild_link link = rebuild_ask_link(b, &b->leaving);
    uuid_format(&b->leaving, id);
    if (link == REBUILD_LINK_UP && !live)
        return because(why,
                       "voter %s of %s is running, but %s does not name it. Check that this file "
                       "is current, or add --live if you do mean this replica",
                       id, b->volume->name, b->conf_path.s);
    if (link == REBUILD_LINK_UNKNOWN && r && !replica_view_is_fresh(r))
        return because(
            why,
            "the identity of %s in %s differs from voter %s, and no front end can report whether "
            "that voter is running. If you mean that voter, specify its identity: %s",
            name, b->conf_path.s, id, id);
    return 0;
}

/* Somebody named the wrong one, or wants more copies than there is reason for. */
static int check_lost(struct rebuild *b, const struct rebuild_arguments *a, struct why *why)
{
    const struct replica_view *old = rebuild_view_of(b, &b->leaving);
    char id[37];
    if (a->live || !old || !old->group || replica_view_diverged(old) ||
        replica_view_has_problem(old, "storage_lost") ||
        !json_is_true(json_object_get(old->group, "complete")))
        return 0;
    for (unsigned i = 0; i < b->members.n_voters; i++) {
        const struct replica_view *r = rebuild_view_of(b, &b->members.voter[i]);
        if (!r || !r->group || !json_is_true(json_object_get(r->group, "complete")))
            return because(why,
                           "%s is running and has all data of %s, but %s does not. Check which "
                           "replica is lost, or add --live to replace %s anyway",
                           old->config->name, b->volume->name,
                           rebuild_name_of(b, &b->members.voter[i], id), old->config->name);
    }
    return because(why, "%s is running and has all data of %s; add --live to replace it anyway",
                   old->config->name, b->volume->name);
}

static int nobody_joins(struct rebuild *b, const char *lost, struct why *why)
{
    const struct replica_view *r = rebuild_view_named(b, lost);
    if (b->local) {
        because(why, "no replica is available to replace %s: %s", lost, r ? "" : "run ");
        if (r)
            advise_replacement(why, r);
        else
            advise_command(why, b->local, "local add replica");
        return -1;
    }
    return because(why,
                   "no replica is available to replace %s%s%s: format a new disk, add its identity "
                   "and address to %s, and start its daemon",
                   lost, r && r->why.text[0] ? ": " : "", r ? r->why.text : "", b->conf_path.s);
}

/* Who has the entry that voted it out has all before it as well. Who missed it was only away, or
 * has another history, that of before a recovery: a copy would bring what has changed since, and
 * leave the rest. A learner is of another history for sure when it had something else agreed on in
 * place of the entry that says who votes. */
static bool may_be_of_another_history(const struct rebuild *b, const struct replica_view *r)
{
    uint64_t commit = (uint64_t)json_number_or(r->group, "commit", 0),
             knows = (uint64_t)json_number_or(r->group, "membership_slot", 0);
    return r->group &&
           (replica_view_votes(r) || (commit >= b->members.slot && knows < b->members.slot));
}

static int check_history(struct rebuild *b, const struct replica_view *r, struct why *why)
{
    const char *name = r->config->name;
    if (!may_be_of_another_history(b, r))
        return 0;
    if (!rebuild_voters_know(b)) /* until then its vote may be needed to find out who votes */
        return because(why,
                       "%s missed a change of the voters of %s, and no majority of the voters has "
                       "confirmed that change yet; try again later",
                       name, b->volume->name);
    because(why,
            "%s has outdated and possibly conflicting data of %s, because it missed a change of "
            "the voters. ",
            name, b->volume->name);
    size_t len = strlen(why->text), left = sizeof why->text - len;
    if (json_array_size(json_object_get(r->status, "groups")) > 1)
        snprintf(why->text + len, left,
                 "Choose another replica: this replica also stores other volumes, and can be "
                 "reformatted only when it is not a voter of any of them");
    else if (b->local)
        snprintf(why->text + len, left, "Reformat it with qbd local: kill %s, wipe %s, restart %s",
                 name, name, name);
    else
        snprintf(why->text + len, left,
                 "Reformat it: stop its daemon, remove its directory, run qbd-replica format, and "
                 "write the new identity to %s",
                 b->conf_path.s);
    return -1;
}

static bool is_spare(const struct rebuild *b, const struct replica_view *r)
{
    return r->status && !is_member(b, &r->config->identity) && replica_view_is_fresh(r);
}

/* The replica that joins: named, or the fresh disk under the lost one's name, or the only one that
 * has nothing of the volume. One that voted before has to be named. */
static int find_joining(struct rebuild *b, const char *name, const char *lost, struct why *why)
{
    struct replica_view *r = name ? rebuild_view_named(b, name) : NULL;
    if (name && !r)
        return because(why, "the configuration has no replica %s", name);
    if (!r && lost) {
        r = rebuild_view_named(b, lost);
        if (r && (is_member(b, &r->config->identity) || !r->status))
            r = NULL;
    }
    for (uint32_t i = 0; i < b->conf.n_replicas && !name && !r; i++) {
        struct replica_view *c = &b->view[i];
        if (!is_spare(b, c))
            continue;
        for (uint32_t k = i + 1; k < b->conf.n_replicas; k++)
            if (is_spare(b, &b->view[k]))
                return because(why, "both %s and %s could replace %s; choose one with --onto",
                               c->config->name, b->view[k].config->name, lost);
        r = c;
    }
    if (!r)
        return nobody_joins(b, lost, why);
    if (is_member(b, &r->config->identity))
        return because(why, "%s is already a voter of %s", r->config->name, b->volume->name);
    if (!r->status)
        return because(why, "%s does not answer: %s", r->config->name,
                       r->why.text[0] ? r->why.text : replica_view_state(r, b->local));
    if (strcmp(replica_view_state(r, b->local), "failed") == 0)
        return because(why,
                       "%s has failed and cannot be resynced (see its log); give it an empty disk "
                       "first, or choose another replica",
                       r->config->name);
    if (check_history(b, r, why) < 0)
        return -1;
    b->joining = r->config;
    return 0;
}

static int check_majority(struct rebuild *b, struct why *why)
{
    unsigned n = b->members.n_voters, majority = n / 2 + 1,
             complete = rebuild_complete_voters(b, NULL);
    if (complete >= majority)
        return 0;
    return because(
        why,
        "only %u of the %u voters of %s answer and have all data, fewer than a majority (%u); "
        "start another voter first, or see qbd status if they are lost; nothing was changed",
        complete, n, b->volume->name, majority);
}

/* What would lose data or quorum is refused. */
static int check_safe(struct rebuild *b, struct why *why)
{
    unsigned n = b->members.n_voters;
    bool leaves = membership_has_voter(&b->members, &b->leaving),
         joins = b->joining && !is_member(b, &b->joining->identity);
    struct replica_view *old = leaves ? rebuild_view_of(b, &b->leaving) : NULL;
    if (leaves && !b->joining) {
        if (n == 1)
            return because(why, "cannot remove the only voter of %s", b->volume->name);
        unsigned left = rebuild_complete_voters(b, &b->leaving);
        if (left < (n - 1) / 2 + 1)
            return because(why,
                           "without %s, only %u of %u voters of %s would have all data, which is "
                           "not a majority",
                           old ? old->config->name : "it", left, n - 1, b->volume->name);
    }
    if (!leaves && joins && n == MEMBERS_MAX)
        return because(why, "%s already has %u voters, which is the maximum", b->volume->name, n);
    return 0;
}

int rebuild_aim(struct rebuild *b, struct why *why)
{
    struct membership *t = &b->target;
    if (check_safe(b, why) < 0)
        return -1;
    memset(t, 0, sizeof *t);
    t->slot = b->members.slot;
    for (unsigned i = 0; i < b->members.n_voters; i++)
        if (!uuid_equal(&b->members.voter[i], &b->leaving))
            t->voter[t->n_voters++] = b->members.voter[i];
    if (b->joining && !is_member(b, &b->joining->identity))
        t->voter[t->n_voters++] = b->joining->identity;
    return 0;
}

const char *rebuild_name_of(struct rebuild *b, const struct uuid *identity, char text[37])
{
    struct replica_view *r = rebuild_view_of(b, identity);
    return r ? r->config->name : uuid_format(identity, text);
}

static void list_voters(struct rebuild *b, const struct membership *m, char *line, size_t cap)
{
    char id[37];
    size_t len = 0;
    for (unsigned i = 0; i < m->n_voters && len < cap; i++)
        len += (size_t)snprintf(line + len, cap - len, "%s%s", i ? ", " : "",
                                rebuild_name_of(b, &m->voter[i], id));
}

void rebuild_say_done(struct rebuild *b, const struct rebuild_arguments *a)
{
    char line[256];
    const char *leaving = a->lost ? a->lost : a->remove;
    const struct replica_view *r = leaving ? rebuild_view_named(b, leaving) : NULL;
    list_voters(b, &b->members, line, sizeof line);
    if (r && is_member(b, &r->config->identity))
        rebuild_note(
            b, "%s: already done: %s is a voter and has all data; add --live to replace it anyway",
            b->volume->name, leaving);
    else if (leaving)
        rebuild_note(b, "%s: already done: %s is not a voter; voters: %s", b->volume->name, leaving,
                     line);
    else
        rebuild_note(b, "%s: already done; voters: %s", b->volume->name, line);
}

void rebuild_say_plan(struct rebuild *b)
{
    char id[37], line[256];
    unsigned complete = rebuild_complete_voters(b, uuid_is_zero(&b->leaving) ? NULL : &b->leaving),
             n = b->members.n_voters, majority = n / 2 + 1;
    list_voters(b, &b->target, line, sizeof line);
    if (!uuid_is_zero(&b->leaving)) {
        const struct replica_view *old = rebuild_view_of(b, &b->leaving);
        rebuild_note(b, "%s: %s (%s) %s", b->volume->name, old ? old->config->name : "a lost disk",
                     uuid_format(&b->leaving, id),
                     b->joining ? "will be replaced" : "will be removed");
    }
    if (b->joining)
        rebuild_note(b, "%s: %s will be resynced and then become a voter", b->volume->name,
                     b->joining->name);
    rebuild_note(b, "%s: voters afterwards: %s", b->volume->name, line);
    rebuild_note(b,
                 "%s: until then, %u of %u voters have all data; %u more may fail without "
                 "interrupting service",
                 b->volume->name, complete, n, complete > majority ? complete - majority : 0);
}

int rebuild_plan(struct rebuild *b, const struct rebuild_arguments *a, struct why *why)
{
    const char *leaving = a->lost ? a->lost : a->remove;
    uint32_t voters[MEMBERS_MAX];
    rebuild_look(b);
    if (rebuild_read_membership(b, why) < 0 || check_majority(b, why) < 0)
        return -1;
    memset(&b->leaving, 0, sizeof b->leaving);
    b->joining = NULL;
    if ((leaving && (rebuild_find_leaving(b, leaving, why) < 0 ||
                     check_unknown(b, leaving, a->live, why) < 0)) ||
        (a->add && voters_in_config(&b->conf, b->volume->name, &b->members, voters, why) < 0))
        return -1;
    if (a->lost && check_lost(b, a, why) < 0)
        return -1;
    if (!a->remove && find_joining(b, a->lost ? a->onto : a->add, a->lost, why) < 0)
        return -1;
    return rebuild_aim(b, why);
}

/* By its name or its identity. A voter that the configuration does not name may be what is meant;
 * and the founders took nobody's place. */
static bool votes_no_more(struct rebuild *b, const char *name)
{
    const struct replica_view *r = rebuild_view_named(b, name);
    struct uuid identity;
    if (r)
        identity = r->config->identity;
    else if (uuid_parse(name, &identity) < 0)
        return false;
    for (unsigned i = 0; i < b->members.n_voters; i++)
        if (!rebuild_view_of(b, &b->members.voter[i]))
            return false;
    return b->members.slot > 0 && !is_member(b, &identity);
}

/* Done by an earlier run that was interrupted before it could say so? */
bool rebuild_is_done(struct rebuild *b, const struct rebuild_arguments *a)
{
    struct why ignored;
    rebuild_look(b);
    if (rebuild_read_membership(b, &ignored) < 0)
        return false;
    const char *joins = a->add ? a->add : a->onto;
    const struct replica_view *old = a->lost ? rebuild_view_named(b, a->lost) : NULL,
                              *taker = joins ? rebuild_view_named(b, joins) : NULL;
    if (joins && !(taker && is_member(b, &taker->config->identity)))
        return false;
    if (a->add || votes_no_more(b, a->lost ? a->lost : a->remove))
        return true;
    /* Its fresh disk under the old name has taken its place: it votes and holds everything, and
     * nobody else is missing. */
    bool founders = b->members.slot == 0; /* nobody was ever replaced */
    return old && (!taker || taker == old) && !a->live && !founders &&
           is_member(b, &old->config->identity) &&
           rebuild_complete_voters(b, NULL) == b->members.n_voters;
}
