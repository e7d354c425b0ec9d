/* SPDX-License-Identifier: Apache-2.0 */
/* qbd rebuild: who holds a volume's data is changed (docs/internals/resync.md §6): a lost replica
 * replaced, one added, one taken out.
 *
 * The steps, each found again from what the daemons say, so that an interrupted command is simply
 * given again: plan     which groups vote with the old identity, whether a majority is complete,
 * whether the new replica is fit create   the group at the new replica, as a learner of the
 * committed membership learn    the front end that holds the volume, if one does, streams to it
 *   copy     the learner fills itself from its peers, which needs no front end; this command only
 * watches change   the front end proposes the new voters; done when that is committed. A volume
 * that nobody holds gets a session of our own for it, for seconds: clients cannot get in meanwhile
 *   record   where the configuration is ours (a local cluster) it is written down; elsewhere we say
 * what to write Until `change` is committed nothing is lost by stopping: the old voters stay in
 * force.
 *
 * It asks the daemons and waits; processes, files and people are rebuild_session.c's,
 * rebuild_config.c's and rebuild_progress.c's. The simulator runs this file as it is. */
#include "tools/admin/rebuild.h"

#include "base/util/log.h"

#include <errno.h>
#include <stdio.h>

#define ASK_TIMEOUT_MS 3000u
#define CHANGE_TIMEOUT_MS 30000u
#define RESIZE_LOOK_MS \
    2000u /* so long it waits for an answer before it looks whether it was interrupted, or done */
#define RESIZE_LONG_MS 20000u /* who waits for longer is told why */
#define SESSION_TIMEOUT_MS 60000u
#define POLL_MS 200u
#define STANDSTILL_MS 60000u /* who waits for a copy that gets nothing is told */

struct standstill {
    int64_t done_bytes;
    uint64_t since_ms;
    bool told;
};

/* ---- the steps ---- */

int rebuild_call_done(const char *address, struct rebuild *b, const struct uuid *target,
                      const struct msg *m, unsigned timeout_ms, struct why *why)
{
    struct client c;
    struct msg answer;
    if (client_open(&c, address, &b->conf.id, target, timeout_ms, why) < 0)
        return -1;
    int err = client_call(&c, m, MSG_DONE, &answer, why);
    /* A replica's refusal to recover is final. A front end may report an error for a change that it
     * has already proposed. */
    if (m->type == MSG_RECOVER ? err < 0 || !answer.u.done.error
                               : m->type == MSG_MEMBERS && m->u.members.verb >= MEMBERS_CHANGE)
        b->change_sent = true;
    if (err == 0 && answer.u.done.error)
        err = because(why, "%s",
                      answer.u.done.text[0] ? answer.u.done.text : strerror(answer.u.done.error));
    client_close(&c);
    return err;
}

/* One that has the group already is invited to learn: it may have voted before. */
static int create_learner(struct rebuild *b, struct why *why)
{
    struct client c;
    struct msg m = {.type = MSG_CREATE, .group = b->volume->group, .target = b->joining->identity},
               answer;
    m.u.create.size_blocks = b->size_blocks;
    m.u.create.membership = b->members;
    m.u.create.membership.n_learners = 1;
    m.u.create.membership.learner[0] = b->joining->identity;
    if (client_open(&c, b->joining->address, &b->conf.id, &b->joining->identity, ASK_TIMEOUT_MS,
                    why) < 0)
        return -1;
    int err = client_call(&c, &m, MSG_CREATED, &answer, why);
    if (err == 0 && answer.u.created.error)
        err = because(why, "%s cannot become a learner of %s: %s", b->joining->name,
                      b->volume->name, strerror(answer.u.created.error));
    client_close(&c);
    return err;
}

static void tell_address(struct rebuild *b, const char *address, const struct uuid *target,
                         const char *whom, const struct replica_config *of)
{
    struct msg m = {.type = MSG_ADDRESS, .target = *target};
    struct why ignored;
    m.u.address.identity = of->identity;
    snprintf(m.u.address.name, sizeof m.u.address.name, "%s", of->name);
    snprintf(m.u.address.address, sizeof m.u.address.address, "%s", of->address);
    if (rebuild_call_done(address, b, target, &m, ASK_TIMEOUT_MS, &ignored) < 0)
        rebuild_note(
            b, "cannot tell %s the address of %s (%s); restart it with the updated configuration",
            whom, of->name, ignored.text);
}

/* Everybody who will want to reach this replica hears where it lives: the voters, and the front
 * ends that we know, also those that hold nothing now, as any may take the volume over. Who is down
 * reads it in the configuration when it starts. */
static void spread_address(struct rebuild *b, const struct replica_config *of)
{
    static const struct uuid any;
    for (unsigned i = 0; i < b->members.n_voters; i++) {
        struct replica_view *r = rebuild_view_of(b, &b->members.voter[i]);
        if (r && r->status && r->config != of)
            tell_address(b, r->config->address, &r->config->identity, r->config->name, of);
    }
    for (unsigned i = 0; i < b->n_frontends; i++) {
        struct why ignored;
        json_t *s = client_status(b->frontend[i], &b->conf.id, &any, 0, ASK_TIMEOUT_MS, &ignored);
        if (s)
            tell_address(b, b->frontend[i], &any, b->frontend[i], of);
        json_decref(s);
    }
}

static json_t *volume_in(json_t *status, const char *name)
{
    size_t i;
    json_t *v;
    json_array_foreach(json_object_get(status, "volumes"), i, v)
        if (strcmp(json_text_or(v, "name", ""), name) == 0)
            return v;
    return NULL;
}

/* The status address of the front end that has the volume; "" when nobody has. */
static int find_frontend(struct rebuild *b, char ret[CONFIG_ADDRESS_MAX], struct why *why)
{
    static const struct uuid any;
    char holder[NAME_MAX_BYTES] = "";
    ret[0] = '\0';
    for (unsigned i = 0; i < b->n_frontends; i++) {
        struct why ignored;
        json_t *s = client_status(b->frontend[i], &b->conf.id, &any, 0, ASK_TIMEOUT_MS, &ignored),
               *v = volume_in(s, b->volume->name);
        if (strcmp(json_text_or(v, "state", ""), "attached") == 0)
            snprintf(ret, CONFIG_ADDRESS_MAX, "%s", b->frontend[i]);
        if (v)
            snprintf(holder, sizeof holder, "%s", json_text_or(v, "holder", ""));
        json_decref(s);
        if (ret[0])
            return 0;
    }
    struct volume_view v;
    volume_view_take(&v, b->volume, b->view);
    if (v.holder[0] && !holder[0])
        snprintf(holder, sizeof holder, "%s", v.holder);
    if (holder[0] && v.lease_ms > 0)
        return because(why,
                       "%s is held by %s, whose status address is unknown; specify that front "
                       "end's --status address with --frontend ADDR",
                       b->volume->name, holder);
    return 0;
}

enum rebuild_link rebuild_ask_link(struct rebuild *b, const struct uuid *identity)
{
    static const struct uuid any;
    char frontend[CONFIG_ADDRESS_MAX], id[37];
    struct why ignored;
    size_t i;
    json_t *r;
    json_t *s = find_frontend(b, frontend, &ignored) == 0 && frontend[0]
                    ? client_status(frontend, &b->conf.id, &any, 0, ASK_TIMEOUT_MS, &ignored)
                    : NULL;
    enum rebuild_link link = REBUILD_LINK_UNKNOWN; /* also when it has the same old file, and does
                                                      not know where that one is */
    uuid_format(identity, id);
    json_array_foreach(json_object_get(volume_in(s, b->volume->name), "replicas"), i, r)
        if (strcmp(json_text_or(r, "identity", ""), id) == 0)
            link = strcmp(json_text_or(r, "link", ""), "up") == 0 ? REBUILD_LINK_UP
                                                                  : REBUILD_LINK_DOWN;
    json_decref(s);
    return link;
}

/* A session of our own for a volume that nobody has: a front end without clients, ended with this
 * command. */
static int start_session(struct rebuild *b, struct why *why)
{
    bool runs =
        b->session >= 0 && rebuild_session_runs(b, why); /* then it is about to attach (again) */
    if (!runs &&
        rebuild_session_start(
            b, b->frontend[b->session_listed ? b->n_frontends - 1 : b->n_frontends], why) < 0)
        return -1;
    if (!b->session_listed)
        rebuild_note(
            b, "%s: no front end holds the volume, so this command starts a temporary front end",
            b->volume->name);
    b->n_frontends += !b->session_listed;
    b->session_listed = true; /* as the last one */
    uint64_t until = now_ms() + SESSION_TIMEOUT_MS;
    char found[CONFIG_ADDRESS_MAX];
    for (;;) {
        if (find_frontend(b, found, why) == 0 && found[0])
            return 0;
        if (!rebuild_session_runs(b, why))
            return -1;
        if (rebuild_interrupted())
            return because(why, "interrupted");
        if (now_ms() > until)
            return because(why, "the temporary front end did not attach %s within %u s; see %s/log",
                           b->volume->name, SESSION_TIMEOUT_MS / 1000, b->session_dir);
        sleep_ms(POLL_MS);
    }
}

/* The front end that has the volume; a session of our own when nobody has. */
static int want_frontend(struct rebuild *b, char ret[CONFIG_ADDRESS_MAX], struct why *why)
{
    if (find_frontend(b, ret, why) < 0)
        return -1;
    if (ret[0])
        return 0;
    return start_session(b, why) < 0 ? -1 : find_frontend(b, ret, why);
}

static int tell_members(struct rebuild *b, const char *frontend, enum members_verb verb,
                        const struct membership *m, unsigned timeout_ms, struct why *why)
{
    static const struct uuid any;
    struct msg t = {.type = MSG_MEMBERS,
                    .group = b->volume->group,
                    .u.members = {.verb = verb, .membership = *m}};
    return rebuild_call_done(frontend, b, &any, &t, timeout_ms, why);
}

/* The checks that come before any request is sent. */
static int prepare_resize(struct rebuild *b, struct resize_request *request, struct why *why)
{
    rebuild_look(b);
    if (rebuild_read_membership(b, why) < 0 || rebuild_check_majority(b, why) < 0)
        return -1;
    if (request->relative && rebuild_change_is_pending(b))
        return because(why,
                       "an earlier change of its size (now %llu bytes) or of its voters is still "
                       "pending, so specify an absolute size",
                       (unsigned long long)b->size_blocks * BLOCK_SIZE);
    uint64_t size_blocks = request->size_blocks + (request->relative ? b->size_blocks : 0);
    if (size_blocks > GROUP_BLOCKS_MAX)
        return because(why, "the requested size exceeds the maximum size of a volume");
    request->size_blocks = size_blocks;
    request->relative = false;
    return 0;
}

static int check_direction(const struct rebuild *b, const struct resize_request *request,
                           struct why *why)
{
    unsigned long long size_bytes = b->size_blocks * BLOCK_SIZE;
    if (b->size_blocks > request->size_blocks && !request->shrink)
        return because(why,
                       "it is larger than the requested size (it has %llu bytes); add --shrink to "
                       "discard the data beyond the new end",
                       size_bytes);
    if (b->size_blocks < request->size_blocks && request->shrink)
        return because(
            why,
            "it is smaller than the requested size (it has %llu bytes); omit --shrink to grow it",
            size_bytes);
    return 0;
}

/* Whether the replicas alone show that the request is fulfilled. If the volume had this size from
 * the start, its front end must confirm that: it may be trimming for an earlier shrink, which the
 * replicas do not know of yet. */
static bool resize_is_done(struct rebuild *b, uint64_t old_blocks, uint64_t new_blocks)
{
    char frontend[CONFIG_ADDRESS_MAX];
    struct why unreachable;
    if (b->size_blocks != new_blocks || !rebuild_voters_know(b) || rebuild_change_is_pending(b))
        return false;
    return old_blocks != new_blocks || find_frontend(b, frontend, &unreachable) < 0 || !frontend[0];
}

int rebuild_resize(struct rebuild *b, struct resize_request *request, struct why *why)
{
    b->change_sent = false;
    if (prepare_resize(b, request, why) < 0 || check_direction(b, request, why) < 0)
        return -1;
    char frontend[CONFIG_ADDRESS_MAX];
    struct membership m = {.size_blocks = request->size_blocks};
    uint64_t old_blocks = b->size_blocks,
             trimmed_blocks = request->shrink ? old_blocks - m.size_blocks : 0;
    uint64_t trim_ms =
        trimmed_blocks / ENTRY_MAX_RANGE_BLOCKS; /* at most a millisecond for each entry */
    uint64_t until = now_ms() + CHANGE_TIMEOUT_MS + trim_ms;
    bool told = trim_ms > RESIZE_LONG_MS;
    if (told)
        rebuild_note(b, "%s: waiting: trimming the %llu GiB beyond the new end", b->volume->name,
                     (unsigned long long)trimmed_blocks >> 18);
    if (resize_is_done(b, old_blocks, m.size_blocks))
        return 0;
    while (!rebuild_interrupted()) {
        if (want_frontend(b, frontend, why) == 0 && !rebuild_interrupted() &&
            tell_members(b, frontend, request->shrink ? MEMBERS_SHRINK : MEMBERS_GROW, &m,
                         RESIZE_LOOK_MS, why) == 0) {
            b->size_blocks = m.size_blocks;
            return 0;
        }
        sleep_ms(POLL_MS);
        rebuild_look(b);
        bool known = rebuild_read_membership(b, why) == 0;
        if (known && resize_is_done(b, old_blocks, m.size_blocks))
            return 0;
        if (known && check_direction(b, request, why) < 0)
            return -1;
        /* A missing majority replaces the front end's error in `why`, because it is the cause of
         * that error. */
        bool has_majority = known && rebuild_check_majority(b, why) == 0;
        if ((!has_majority && !b->change_sent) || now_ms() > until)
            return -1;
        if (!told && !rebuild_interrupted())
            rebuild_note(b, "%s: waiting: %s", b->volume->name, why->text);
        told = true;
    }
    return because(why, "interrupted");
}

/* Again after the front end was replaced: it knows of learners only what it was told. */
static int learn(struct rebuild *b, const char *frontend, struct why *why)
{
    static const struct uuid any;
    struct msg a = {.type = MSG_ADDRESS};
    struct membership one = {
        .slot = b->members.slot, .n_voters = 1, .voter = {b->joining->identity}};
    a.u.address.identity = b->joining->identity;
    snprintf(a.u.address.name, sizeof a.u.address.name, "%s", b->joining->name);
    snprintf(a.u.address.address, sizeof a.u.address.address, "%s", b->joining->address);
    if (rebuild_call_done(frontend, b, &any, &a, ASK_TIMEOUT_MS, why) < 0)
        return -1;
    return tell_members(b, frontend, MEMBERS_LEARN, &one, ASK_TIMEOUT_MS, why);
}

/* One look at the learner. True when it is complete. */
static bool learner_is_complete(struct rebuild *b, struct resync_progress *ret)
{
    struct replica_view *r = rebuild_view_of(b, &b->joining->identity);
    rebuild_look(b);
    memset(ret, 0, sizeof *ret);
    if (!r->group) {
        snprintf(ret->state, sizeof ret->state, "%s does not answer", b->joining->name);
        return false;
    }
    json_t *c = json_object_get(r->group, "resync");
    snprintf(ret->state, sizeof ret->state, "%s", json_text_or(r->group, "state", ""));
    ret->done_bytes = resync_finished_bytes(c);
    ret->left_bytes = json_number_or(c, "left_bytes", -1);
    ret->rate = json_number_or(c, "rate_bytes_per_s", 0);
    ret->eta_s = json_number_or(c, "eta_s", -1);
    ret->latency_us = json_number_or(c, "source_latency_us", -1);
    bool full = json_is_true(json_object_get(c, "waits_for_space"));
    snprintf(ret->refused, sizeof ret->refused, "%s",
             json_text_or(c, "refused", full ? "its disk is full" : ""));
    return json_is_true(json_object_get(r->group, "complete"));
}

/* A copy that stands still, said once each time: the bar says nothing of it, and without a terminal
 * there is none. */
static void note_standstill(struct rebuild *b, const struct resync_progress *p,
                            struct standstill *s)
{
    if (p->done_bytes != s->done_bytes || s->since_ms == 0) {
        *s = (struct standstill){.done_bytes = p->done_bytes, .since_ms = now_ms()};
    } else if (!s->told && now_ms() - s->since_ms > STANDSTILL_MS) {
        s->told = true;
        rebuild_note(b,
                     "%s: the resync of %s has made no progress for %u s (%s); check its free "
                     "space, its log and qbd status. The resync continues when the cause is fixed",
                     b->volume->name, b->joining->name, STANDSTILL_MS / 1000,
                     p->refused[0] ? p->refused : p->state);
    }
}

static int watch_resync(struct rebuild *b, struct why *why)
{
    struct standstill still = {0};
    char frontend[CONFIG_ADDRESS_MAX];
    struct resync_progress p;
    uint64_t told_ms = 0;
    bool troubled = false, waited = false;
    for (;;) {
        struct why now;
        if (rebuild_interrupted())
            return because(why,
                           "interrupted; %s continues its resync in the background. Run the same "
                           "command again to finish",
                           b->joining->name);
        if (!told_ms || now_ms() - told_ms > 5000) {
            int err = create_learner(b, &now) < 0 ? -1 : find_frontend(b, frontend, &now);
            if (!err && frontend[0])
                err = learn(b, frontend, &now);
            if (err && !troubled)
                rebuild_note(b, "%s: waiting: %s", b->volume->name, now.text);
            troubled = err;
            told_ms = now_ms();
        }
        if (learner_is_complete(b, &p)) {
            if (waited)
                rebuild_note(b, "%s: %s has all data", b->volume->name, b->joining->name);
            return 0;
        }
        waited = true;
        rebuild_show(b, &p);
        note_standstill(b, &p, &still);
        sleep_ms(POLL_MS);
    }
}

/* One with its old disk knows that it lacks too much only when somebody streams to it. */
static bool turns_out_incomplete(struct rebuild *b)
{
    const struct replica_view *r = b->joining ? rebuild_view_of(b, &b->joining->identity) : NULL;
    return r && r->group && !json_is_true(json_object_get(r->group, "complete"));
}

/* Another command may have changed the voters since the plan was made. */
static int check_meanwhile(struct rebuild *b, struct why *why)
{
    char id[37];
    uint32_t voters[MEMBERS_MAX];
    if (!b->joining || membership_has_voter(&b->members, &b->leaving))
        return 0;
    /* Who was about to join may have got its vote after all, and lost its disk since: then it is to
     * be replaced, and not joined by its successor. */
    if (uuid_is_zero(&b->leaving))
        return voters_in_config(&b->conf, b->volume->name, &b->members, voters, why);
    if (membership_has_voter(&b->members, &b->joining->identity))
        return 0;
    return because(why,
                   "%s is no longer a voter of %s, because another command has replaced or removed "
                   "it. To make %s a voter too, use --add %s",
                   rebuild_name_of(b, &b->leaving, id), b->volume->name, b->joining->name,
                   b->joining->name);
}

static int voters_not_confirmed(const struct rebuild *b, const char *cause, struct why *why)
{
    if (b->change_sent)
        return because(why,
                       "%s: the new voters are not confirmed: %s; the change may still take "
                       "effect. It is safe to run the same command again",
                       b->volume->name, cause);
    return because(why,
                   "%s: cannot change the voters: %s; this command did not change the voters. Run "
                   "the same command again to finish",
                   b->volume->name, cause);
}

static int change_voters(struct rebuild *b, struct why *why)
{
    char frontend[CONFIG_ADDRESS_MAX];
    uint64_t until = now_ms() + CHANGE_TIMEOUT_MS;
    struct why last;
    for (;;) {
        rebuild_look(b);
        int err = rebuild_read_membership(b, &last);
        if (!err)
            err = rebuild_aim(
                b, &last); /* at those in force now: another command may have changed them */
        if (!err && check_meanwhile(b, why) < 0)
            return -1;
        bool same = !err && membership_same_voters(&b->members, &b->target);
        if (same && rebuild_voters_know(b))
            return 0;
        if (rebuild_interrupted())
            return voters_not_confirmed(b, "interrupted", why);
        if (!err && !same && turns_out_incomplete(b)) {
            rebuild_session_end(b, false); /* it may take hours: clients get in meanwhile */
            if (watch_resync(b, why) < 0)
                return -1;
            until = now_ms() + CHANGE_TIMEOUT_MS;
            continue;
        }
        if (!err)
            err = want_frontend(b, frontend, &last);
        if (!err && b->joining && !same)
            err = learn(b, frontend, &last);
        if (err == 0)
            err = tell_members(b, frontend, MEMBERS_CHANGE, &b->target, CHANGE_TIMEOUT_MS, &last);
        if (err == 0 && !same)
            continue; /* the replicas say when they have heard of it */
        if (err == 0)
            because(&last, "no majority of them has reported the change as committed yet");
        if (now_ms() > until) {
            struct why no_majority;
            return voters_not_confirmed(
                b, rebuild_check_majority(b, &no_majority) < 0 ? no_majority.text : last.text, why);
        }
        sleep_ms(POLL_MS);
    }
}

static int record_voters(struct rebuild *b, struct why *why)
{
    if (rebuild_record(b, why) == 0)
        return 0;
    return why_append(why, "the new voters are in effect, but the configuration is not updated. "
                           "Run the same command again to finish");
}

/* An earlier run has got so far. What is left is to see that enough voters know it, and to write it
 * down. */
static int finish_done(struct rebuild *b, const struct rebuild_arguments *a, struct why *why)
{
    const char *joined = a->onto ? a->onto : a->add ? a->add : a->lost;
    const struct replica_view *r = joined ? rebuild_view_named(b, joined) : NULL;
    bool votes = r && membership_has_voter(&b->members, &r->config->identity);
    b->leaving = (struct uuid){{0}};
    b->joining = votes ? r->config : NULL; /* for the record */
    if (!a->dry_run && change_voters(b, why) < 0)
        return -1;
    rebuild_say_done(b, a);
    return a->dry_run ? 0 : record_voters(b, why);
}

static int rebuild_volume(struct rebuild *b, const struct rebuild_arguments *a, struct why *why)
{
    b->change_sent = false;
    if (rebuild_is_done(b, a))
        return finish_done(b, a, why);
    if (rebuild_plan(b, a, why) < 0)
        return -1;
    rebuild_say_plan(b);
    if (a->dry_run)
        return 0;
    if (b->joining) {
        if (create_learner(b, why) < 0)
            return why_append(
                why, "the voters were not changed. It is safe to run the same command again");
        spread_address(b, b->joining);
        if (watch_resync(b, why) < 0)
            return -1;
    }
    if (change_voters(b, why) < 0)
        return -1;
    rebuild_note(b, "%s: the new voters are in effect", b->volume->name);
    rebuild_session_end(b, false); /* clients get in again */
    for (unsigned i = 0; b->joining && i < b->members.n_voters;
         i++) { /* again, also of those before it: somebody may not have heard */
        struct replica_view *r = rebuild_view_of(b, &b->members.voter[i]);
        if (r)
            spread_address(b, r->config);
    }
    return record_voters(b, why);
}

/* Only volumes that the change is about: those that vote with what leaves, or all when one is
 * added. */
static bool concerns(struct rebuild *b, const struct rebuild_arguments *a)
{
    struct why ignored;
    const char *leaving = a->lost ? a->lost : a->remove;
    rebuild_look(b);
    if (!leaving)
        return true;
    return rebuild_is_done(b, a) || rebuild_read_membership(b, &ignored) < 0 ||
           rebuild_find_leaving(b, leaving, &ignored) == 0;
}

/* One volume in trouble keeps no other one waiting. */
int rebuild_run(struct rebuild *b, const struct rebuild_arguments *a, struct why *why)
{
    unsigned n = 0, failed = 0;
    struct why one;
    for (uint32_t i = 0; i < b->conf.n_volumes && !(failed && rebuild_interrupted()); i++) {
        b->volume = &b->conf.volumes[i];
        if ((a->volume && strcmp(a->volume, b->volume->name) != 0) ||
            (b->conf.n_volumes > 1 && !a->volume && !concerns(b, a)))
            continue;
        n++;
        int err = rebuild_volume(b, a, &one);
        rebuild_session_end(b, err);
        if (err && failed++ > 0)
            rebuild_note(b, "%s", why->text); /* the last one is said at the end */
        if (err && b->conf.n_volumes > 1)
            because(why, "the rebuild of %s is not finished: %s", b->volume->name, one.text);
        else if (err)
            *why = one;
    }
    for (uint32_t i = 0; i < b->conf.n_replicas; i++)
        replica_view_drop(&b->view[i]);
    if (n == 0)
        return a->volume
                   ? because(why, "the configuration has no volume %s", a->volume)
                   : because(why, "%s is not a voter of any volume, so there is nothing to rebuild",
                             a->lost ? a->lost : a->remove);
    return failed ? -1 : 0;
}
