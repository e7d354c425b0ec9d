/* SPDX-License-Identifier: Apache-2.0 */
/* What qbd rebuild, qbd volume resize and qbd recover do with what the daemons say, step by step.
 * The daemons are a table here: replicas that answer, or not, with what they have of some volumes,
 * and a front end that puts the voters in force it is told. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/util/log.h"
#include "base/daemon/config_write.h"
#include "tools/admin/rebuild.h"

#define N 6u /* replicas: 1 to 3 vote at first */
#define VOLUMES 3u
#define RESYNC_LOOKS 200u /* a resync may take longer than a change of the voters */
#define VOLUME_BLOCKS 16384u
#define FRONTEND "fe:1"

/* What one replica has of one volume. */
struct part {
    bool has, complete, retired;
    struct membership knows; /* its own committed membership */
    int log;                 /* it ends there, and all of it is committed */
    int durable;             /* the membership that its disk has; 0: this one */
    unsigned resyncs_at;     /* it turns out at this look that it needs a resync; 0: never */
};

static struct {
    struct rebuild b;
    bool up[N];
    struct part part[VOLUMES][N];
    struct uuid linked[N]; /* whom the front end knows */
    unsigned n_linked, looks, changes;
    struct uuid recovered;
    unsigned durable_at; /* from this look on every disk has the membership that its replica knows;
                            0: as the parts say */
    uint64_t now;
    const char *talks_to;
    void (*at_look)(void);
    char said[4096];
    uint64_t grown_blocks; /* the committed size is this much larger than the initial size */
    bool pending;          /* the replicas hold a change that is not committed */
    bool mute;             /* requests for a change arrive, but get no answer */
    bool busy;             /* the front end refuses a resize, because it works on another one */
    bool interrupted;
    unsigned requests; /* for a change */
    void (*at_request)(void);
} w;

/* ---- the world ---- */

uint64_t now_ms(void)
{
    return w.now;
}

void sleep_ms(unsigned ms)
{
    w.now += ms;
}

static struct uuid id(unsigned replica)
{
    return (struct uuid){{(uint8_t)replica}};
}

/* -1: the front end's. */
static int index_of(const char *address)
{
    unsigned replica;
    return sscanf(address, "r%u:", &replica) == 1 ? (int)replica - 1 : -1;
}

static json_t *ids(const struct membership *m)
{
    char text[37];
    json_t *a = json_array();
    for (unsigned i = 0; i < m->n_voters; i++)
        json_array_append_new(a, json_string(uuid_format(&m->voter[i], text)));
    return a;
}

static bool is_resyncing(const struct part *p)
{
    return p->resyncs_at && w.looks >= p->resyncs_at && w.looks < p->resyncs_at + RESYNC_LOOKS;
}

static json_t *replica_says(unsigned i)
{
    json_t *groups = json_array();
    for (unsigned v = 0; v < VOLUMES; v++) {
        struct part *p = &w.part[v][i];
        if (!p->has)
            continue;
        bool resyncing = is_resyncing(p);
        if (w.durable_at && w.looks >= w.durable_at)
            p->durable = 0;
        json_t *g = json_pack(
            "{s:i, s:s, s:b, s:i, s:i, s:I, s:o}", "group", (int)v + 1, "state",
            p->retired  ? "not a member"
            : resyncing ? "resyncing"
                        : "up to date",
            "complete", p->complete && !resyncing, "membership_slot", (int)p->knows.slot,
            "membership_durable_slot", p->durable ? p->durable : (int)p->knows.slot, "size_bytes",
            (json_int_t)(VOLUME_BLOCKS + w.grown_blocks) * BLOCK_SIZE, "voters", ids(&p->knows));
        if (w.pending)
            json_object_set_new(g, "uncommitted_voters", ids(&p->knows));
        json_object_set_new(g, "commit", json_integer(p->log));
        json_object_set_new(g, "last", json_integer(p->log));
        json_object_set_new(
            g, "whole", json_pack("{s:i, s:s, s:i}", "round", 1, "proposer", "", "slot", p->log));
        json_array_append_new(groups, g);
    }
    return json_pack("{s:s, s:o}", "state", "up", "groups", groups);
}

static json_t *frontend_says(void)
{
    json_t *volumes = json_array();
    for (unsigned v = 0; v < w.b.conf.n_volumes; v++) {
        json_t *links = json_array();
        for (unsigned i = 0; i < w.n_linked; i++) {
            char text[37];
            json_array_append_new(links, json_pack("{s:s, s:s}", "identity",
                                                   uuid_format(&w.linked[i], text), "link",
                                                   w.up[w.linked[i].b[0] - 1] ? "up" : "down"));
        }
        json_array_append_new(volumes,
                              json_pack("{s:s, s:s, s:o}", "name", w.b.conf.volumes[v].name,
                                        "state", "attached", "replicas", links));
    }
    return json_pack("{s:o}", "volumes", volumes);
}

json_t *client_status(const char *address, const struct uuid *cluster, const struct uuid *target,
                      uint64_t group, unsigned timeout_ms, struct why *why)
{
    int i = index_of(address);
    (void)cluster, (void)target, (void)timeout_ms;
    if (i < 0)
        return frontend_says();
    if (i == 0) {
        w.looks++;
        if (w.at_look)
            w.at_look();
    }
    if (w.up[i])
        return replica_says((unsigned)i);
    because(why, "%s does not answer", address);
    return NULL;
}

int client_open(struct client *c, const char *address, const struct uuid *cluster,
                const struct uuid *target, unsigned timeout_ms, struct why *why)
{
    (void)c, (void)cluster, (void)target, (void)timeout_ms;
    w.talks_to = address;
    int i = index_of(address);
    return i < 0 || w.up[i] ? 0 : because(why, "%s does not answer", address);
}

static void put_in_force(unsigned v, const struct membership *m)
{
    struct membership now = *m;
    now.slot = m->slot + 10;
    for (unsigned i = 0; i < N; i++)
        if (w.up[i] && w.part[v][i].has) {
            w.part[v][i].knows = now;
            w.part[v][i].durable = 0;
        }
}

int client_call(struct client *c, const struct msg *m, enum msg_type answer, struct msg *ret,
                struct why *why)
{
    (void)c;
    *ret = (struct msg){.type = answer};
    if (m->type == MSG_MEMBERS && m->u.members.verb >= MEMBERS_CHANGE) {
        w.requests++;
        if (w.at_request)
            w.at_request();
        if (w.mute)
            return because(why, "no answer in time");
    }
    if (m->type == MSG_MEMBERS && m->u.members.verb == MEMBERS_GROW) {
        if (w.busy)
            ret->u.done.error = EBUSY;
        else
            w.grown_blocks = m->u.members.membership.size_blocks - VOLUME_BLOCKS;
    } else if (m->type == MSG_CREATE) {
        struct part *p = &w.part[m->group - 1][index_of(w.talks_to)];
        if (!p->has)
            *p = (struct part){
                .has = true, .complete = true, .knows = m->u.create.membership, .log = 100};
    } else if (m->type == MSG_MEMBERS && m->u.members.verb == MEMBERS_CHANGE) {
        for (unsigned i = 0; i < m->u.members.membership.n_voters; i++)
            if (is_resyncing(&w.part[m->group - 1][m->u.members.membership.voter[i].b[0] - 1]))
                ret->u.done.error = EBUSY;
        if (ret->u.done.error)
            return 0;
        w.changes++;
        put_in_force((unsigned)m->group - 1, &m->u.members.membership);
    } else if (m->type == MSG_RECOVER) {
        struct part *p = &w.part[m->group - 1][index_of(w.talks_to)];
        p->knows =
            (struct membership){.slot = (uint64_t)++p->log, .n_voters = 1, .voter = {m->target}};
        p->durable = 1; /* the record that it is committed comes later */
        w.durable_at = w.looks + 3;
        w.recovered = m->target;
        w.requests++;
        if (w.mute)
            return because(why, "no answer in time");
    }
    return 0;
}

void client_close(struct client *c)
{
    (void)c;
}

/* So that the real ones stay out of the program. */
int client_require_file(const char *path, struct why *why)
{
    (void)path, (void)why;
    return 0;
}

int nbd_choose_port(char *address, size_t cap, struct why *why)
{
    (void)address, (void)cap, (void)why;
    return 0;
}

int rebuild_session_start(struct rebuild *b, char ret_status[CONFIG_ADDRESS_MAX], struct why *why)
{
    (void)b, (void)ret_status;
    return because(why, "no session is needed here");
}

bool rebuild_session_runs(struct rebuild *b, struct why *why)
{
    (void)b, (void)why;
    return false;
}

void rebuild_session_end(struct rebuild *b, bool failed)
{
    (void)b, (void)failed;
}

void rebuild_show(struct rebuild *b, const struct resync_progress *p)
{
    (void)b, (void)p;
}

bool rebuild_interrupted(void)
{
    return w.interrupted;
}

void rebuild_note(const struct rebuild *b, const char *fmt, ...)
{
    size_t len = strlen(w.said);
    va_list ap;
    (void)b;
    va_start(ap, fmt);
    vsnprintf(w.said + len, sizeof w.said - len, fmt, ap);
    va_end(ap);
    strncat(w.said, "\n", sizeof w.said - strlen(w.said) - 1);
}

/* ---- scenarios ---- */

static struct membership voters(uint64_t slot, unsigned a, unsigned b, unsigned c)
{
    return (struct membership){.slot = slot, .n_voters = 3, .voter = {id(a), id(b), id(c)}};
}

/* The volume's voters, all of them well. */
static void found(unsigned v, struct membership m)
{
    for (unsigned i = 0; i < m.n_voters; i++)
        w.part[v][m.voter[i].b[0] - 1] =
            (struct part){.has = true, .complete = true, .knows = m, .log = 100};
}

/* vol0 and vol1 of replicas 1 to 3; the file names n_replicas of them. */
static void begin(unsigned n_volumes, unsigned n_replicas)
{
    memset(&w, 0, sizeof w);
    w.b.session = -1;
    w.b.conf.id = id(0xc1);
    w.b.conf.lease_ms = 2000;
    w.b.conf.n_replicas = n_replicas;
    w.b.conf.n_volumes = n_volumes;
    for (unsigned i = 0; i < N; i++) {
        struct replica_config *r = &w.b.conf.replicas[i];
        w.up[i] = true;
        r->identity = id(i + 1);
        snprintf(r->name, sizeof r->name, "replica-%u", i + 1);
        snprintf(r->address, sizeof r->address, "r%u:7000", i + 1);
    }
    for (unsigned v = 0; v < n_volumes; v++) {
        w.b.conf.volumes[v] = (struct volume_config){
            .group = v + 1, .size_bytes = 1 << 26, .n_replicas = 3, .replica = {0, 1, 2}};
        snprintf(w.b.conf.volumes[v].name, sizeof w.b.conf.volumes[v].name, "vol%u", v);
        if (v < 2) /* nobody has created the third one */
            found(v, voters(5, 1, 2, 3));
    }
    snprintf(w.b.frontend[w.b.n_frontends++], CONFIG_ADDRESS_MAX, FRONTEND);
}

static void lose(unsigned replica)
{
    w.up[replica - 1] = false;
}

static int rebuild(struct rebuild_arguments a, struct why *why)
{
    w.said[0] = why->text[0] = '\0';
    int err = rebuild_run(&w.b, &a, why);
    print_message("%s%s%s\n", w.said, err ? "failed: " : "done", err ? why->text : "");
    return err;
}

static bool vote(unsigned v, unsigned a, unsigned b, unsigned c)
{
    const struct membership *m = &w.part[v][0].knows, want = voters(0, a, b, c);
    return membership_same_voters(m, &want);
}

static const char *text_of(unsigned replica)
{
    static char text[37];
    struct uuid u = id(replica);
    return uuid_format(&u, text);
}

/* ---- a joiner with a history of its own ---- */

static void refused(struct rebuild_arguments a, const char *for_what)
{
    struct why why;
    assert_int_equal(rebuild(a, &why), -1);
    assert_non_null(strstr(why.text, for_what));
    assert_int_equal(w.changes, 0);
}

/* It believes that it votes: after a recovery from replica 1 its blocks may be of another history,
 * under good checksums. */
static void a_retired_disk_is_formatted_anew(void **state)
{
    (void)state;
    begin(1, 3);
    found(0, (struct membership){.slot = 151, .n_voters = 1, .voter = {id(1)}});
    refused((struct rebuild_arguments){.add = "replica-2"}, "Reformat it");
    refused((struct rebuild_arguments){.lost = "replica-1", .onto = "replica-2", .live = true},
            "Reformat it");
    begin(2, 3);
    found(0, (struct membership){.slot = 151, .n_voters = 1, .voter = {id(1)}});
    refused((struct rebuild_arguments){.add = "replica-2", .volume = "vol0"},
            "Choose another replica"); /* it is needed for vol1 */
}

/* It has the entry that voted it out, and so everything before it. */
static void who_knows_that_it_was_voted_out_may_vote_again(void **state)
{
    struct why why;
    (void)state;
    begin(1, 4);
    found(0, voters(25, 1, 2, 3));
    w.part[0][3] = w.part[0][0];
    assert_int_equal(
        rebuild((struct rebuild_arguments){.lost = "replica-3", .onto = "replica-4", .live = true},
                &why),
        0);
    assert_true(vote(0, 1, 2, 4));
}

/* A learner that had got what replica 1 had not; then that one was made the volume. */
static void a_learner_that_knew_more_is_formatted_anew(void **state)
{
    struct why why;
    (void)state;
    begin(1, 4);
    found(0, (struct membership){.slot = 151, .n_voters = 1, .voter = {id(1)}});
    w.part[0][3] =
        (struct part){.has = true, .complete = true, .knows = voters(5, 1, 2, 3), .log = 200};
    refused((struct rebuild_arguments){.add = "replica-4"}, "Reformat it");
    w.part[0][3].log = 150; /* all of it was before that */
    assert_int_equal(rebuild((struct rebuild_arguments){.add = "replica-4"}, &why), 0);
}

/* ---- the last resort ---- */

static int recover(const char *from)
{
    char path[] = "/tmp/qbd-recover-XXXXXX";
    const char *argv[] = {"recover", "--cluster", path, "--from", from, "--i-accept-data-loss",
                          NULL};
    int fd = mkstemp(path);
    FILE *f = fdopen(fd, "w");
    assert_non_null(f);
    config_print(f, &w.b.conf, "/tmp");
    fclose(f);
    int status = command_recover(6, (char **)argv);
    unlink(path);
    return status;
}

/* Replica 4 was about to vote, and replica 1 was behind. */
static void who_knows_most_is_recovered_from_if_it_only_learns(void **state)
{
    struct uuid fourth = id(4);
    (void)state;
    begin(1, 4);
    w.part[0][3] = w.part[0][0];
    w.part[0][0].log = 90;
    lose(2);
    lose(3);
    assert_int_equal(recover("replica-1"), 1);
    assert_true(uuid_is_zero(&w.recovered));
    assert_int_equal(recover("replica-4"), 0);
    assert_true(uuid_equal(&w.recovered, &fourth));
    assert_true(w.looks >= w.durable_at); /* done is what a crash does not undo */
}

/* The file names its successor alone; the other volume never had it. */
static void a_lost_identity_is_replaced_where_it_votes(void **state)
{
    struct why why;
    (void)state;
    begin(2, 4);
    w.b.conf.replicas[2] = w.b.conf.replicas[3]; /* 1, 2 and 4 */
    w.b.conf.n_replicas = 3;
    found(0, voters(5, 1, 2, 4));
    lose(3);
    w.part[1][3].has = false;
    assert_int_equal(rebuild((struct rebuild_arguments){.lost = text_of(3)}, &why), 0);
    assert_true(vote(1, 1, 2, 4));
    assert_int_equal(w.changes, 1);
    assert_int_equal(rebuild((struct rebuild_arguments){.lost = text_of(3)}, &why),
                     0); /* given again */
    assert_int_equal(w.changes, 1);
}

/* Killed when the front end had been asked: replica 4 was the only spare, and nobody named it. */
static void what_an_interrupted_command_began_is_finished(void **state)
{
    struct why why;
    (void)state;
    begin(1, 4);
    lose(3);
    found(0, voters(15, 1, 2, 4));
    w.part[0][1].durable = w.part[0][3].durable = 5; /* one of them alone knows it for good */
    assert_int_equal(rebuild((struct rebuild_arguments){.lost = "replica-3"}, &why), 0);
    assert_int_equal(w.changes, 1); /* the front end was asked again, and says when they know */
    assert_non_null(strstr(w.said, "already done"));
    assert_true(vote(0, 1, 2, 4));
    assert_int_equal(
        rebuild((struct rebuild_arguments){.lost = "replica-3", .onto = "replica-5"}, &why),
        -1); /* another request */
}

/* ---- an old file ---- */

/* Replica 4 votes instead of replica 3, and neither the file nor the front end has heard of it. */
static void who_is_unknown_to_the_front_end_as_well_may_be_alive(void **state)
{
    struct why why;
    (void)state;
    begin(1, 3);
    found(0, voters(15, 1, 2, 4));
    for (unsigned i = 0; i < 3; i++)
        w.linked[w.n_linked++] = id(i + 1);
    refused((struct rebuild_arguments){.remove = "replica-3"}, text_of(4));
    w.linked[w.n_linked++] = id(4);
    refused((struct rebuild_arguments){.remove = "replica-3"}, "is running, but");
    lose(4);
    assert_int_equal(rebuild((struct rebuild_arguments){.remove = "replica-3"}, &why), 0);
}

/* Replica 4 was taken out and runs on: it is no spare for whoever is lost next. */
static void a_former_voter_is_taken_only_by_its_name(void **state)
{
    struct why why;
    (void)state;
    begin(1, 5);
    w.part[0][3] = w.part[0][0];
    w.part[0][3].retired = true;
    lose(3);
    lose(5);
    refused((struct rebuild_arguments){.lost = "replica-3"}, "no replica is available");
    w.up[4] = true;
    assert_int_equal(rebuild((struct rebuild_arguments){.lost = "replica-3"}, &why), 0);
    assert_true(vote(0, 1, 2, 5));
}

/* ---- others do something meanwhile ---- */

static void replica_4_takes_the_place(void)
{
    if (w.looks == 3)
        put_in_force(
            0, &(struct membership){.slot = 5, .n_voters = 3, .voter = {id(1), id(2), id(4)}});
}

/* Two operators, two ideas: three voters were wanted, not four. */
static void the_second_successor_of_a_lost_disk_is_not_added(void **state)
{
    struct why why;
    (void)state;
    begin(1, 5);
    lose(3);
    w.part[0][3] = w.part[0][0];
    w.at_look = replica_4_takes_the_place;
    assert_int_equal(
        rebuild((struct rebuild_arguments){.lost = "replica-3", .onto = "replica-5"}, &why), -1);
    assert_non_null(strstr(why.text, "--add replica-5"));
    assert_true(vote(0, 1, 2, 4));
}

/* It was taken out a week ago and has its old disk: nobody knows how much it lacks before the front
 * end streams to it. */
static void a_joiner_that_turns_out_to_lack_much_is_waited_for(void **state)
{
    struct why why;
    (void)state;
    begin(1, 4);
    w.part[0][3] = w.part[0][0];
    w.part[0][3].resyncs_at = 4;
    assert_int_equal(rebuild((struct rebuild_arguments){.add = "replica-4"}, &why), 0);
    assert_int_equal(w.part[0][0].knows.n_voters, 4);
    assert_true(w.looks > 4 + RESYNC_LOOKS);
    assert_non_null(strstr(w.said, "replica-4 has all data"));
}

/* The first volume lacks a majority, and the third is in the file alone. */
static void a_volume_in_trouble_delays_no_other_volume(void **state)
{
    struct why why;
    (void)state;
    begin(3, 4);
    w.part[0][1].complete = false;
    lose(3);
    assert_int_equal(
        rebuild((struct rebuild_arguments){.lost = "replica-3", .onto = "replica-4"}, &why), -1);
    assert_non_null(strstr(w.said, "rebuild of vol0 is not finished"));
    assert_non_null(strstr(why.text, "rebuild of vol2 is not finished"));
    assert_true(vote(0, 1, 2, 3) && vote(1, 1, 2, 4));
    w.part[0][1].complete = true;
    assert_int_equal(
        rebuild(
            (struct rebuild_arguments){.lost = "replica-3", .onto = "replica-4", .volume = "vol0"},
            &why),
        0);
    assert_true(vote(0, 1, 2, 4));
    assert_int_equal(
        rebuild((struct rebuild_arguments){.lost = "replica-3", .volume = "vol9"}, &why), -1);
    assert_non_null(strstr(why.text, "no volume vol9"));
}

/* ---- outcomes ---- */

static int resize(struct resize_request *request, struct why *why)
{
    w.b.volume = &w.b.conf.volumes[0];
    int err = rebuild_resize(&w.b, request, why);
    for (unsigned i = 0; i < w.b.conf.n_replicas; i++)
        replica_view_drop(&w.b.view[i]);
    print_message("%s\n", err ? why->text : "done");
    return err;
}

static void lose_majority(void)
{
    lose(2);
    lose(3);
}

static void interrupt(void)
{
    w.interrupted = true;
}

static void a_resize_without_a_majority_sends_nothing(void **state)
{
    struct resize_request request = {.size_blocks = 100, .relative = true};
    struct why why;
    begin(1, 3);
    lose_majority();
    assert_int_equal(resize(&request, &why), -1);
    assert_non_null(strstr(
        why.text,
        "no majority of its 3 voters answers (replica-2: r2:7000 does not answer, replica-3"));
    assert_false(w.b.change_sent);
    assert_int_equal(w.requests, 0);
    w.up[1] = true;
    assert_int_equal(resize(&request, &why), 0);
    assert_int_equal(w.grown_blocks, 100);
}

static void a_resize_without_an_answer_is_safe_to_repeat(void **state)
{
    static const struct {
        void (*fault)(void);
        const char *cause;
    } cases[] = {
        {lose_majority, "no majority"}, {interrupt, "interrupted"}, {NULL, "no answer in time"}};
    for (size_t i = 0; i < ARRAY_LEN(cases); i++) {
        struct resize_request request = {.size_blocks = 100, .relative = true};
        struct why why;
        begin(1, 3);
        w.mute = true;
        w.at_request = cases[i].fault;
        assert_int_equal(resize(&request, &why), -1);
        assert_non_null(strstr(why.text, cases[i].cause));
        assert_true(w.b.change_sent);
        begin(1, 3);
        w.grown_blocks = 100; /* it took effect after all */
        assert_int_equal(resize(&request, &why), 0);
        assert_int_equal(w.grown_blocks, 100);
    }
}

static void a_relative_resize_is_refused_while_a_change_is_pending(void **state)
{
    struct why why;
    begin(1, 3);
    w.pending = true;
    assert_int_equal(resize(&(struct resize_request){.size_blocks = 100, .relative = true}, &why),
                     -1);
    assert_non_null(strstr(why.text, "still pending"));
    assert_int_equal(w.requests, 0);
}

/* An operator tries to cancel an interrupted resize by asking for the old size. */
static void the_old_size_is_not_confirmed_while_another_resize_runs(void **state)
{
    struct why why;
    for (unsigned proposed = 0; proposed < 2; proposed++) {
        begin(1, 3);
        w.busy = true;
        w.pending = proposed;
        assert_int_equal(resize(&(struct resize_request){.size_blocks = VOLUME_BLOCKS}, &why), -1);
    }
}

static void a_change_of_voters_without_an_answer_may_still_take_effect(void **state)
{
    struct why why;
    begin(1, 4);
    w.mute = true;
    w.at_request = interrupt;
    assert_int_equal(rebuild((struct rebuild_arguments){.add = "replica-4"}, &why), -1);
    assert_non_null(strstr(why.text, "may still take effect"));
    unsigned requests = w.requests;
    assert_int_equal(rebuild((struct rebuild_arguments){.remove = "replica-3"}, &why),
                     -1); /* interrupted from the start */
    assert_non_null(strstr(why.text, "did not change the voters"));
    assert_int_equal(w.requests, requests);
}

static void a_recovery_whose_answer_was_lost_is_finished_by_the_same_command(void **state)
{
    begin(1, 3);
    lose_majority();
    w.mute = true;
    assert_int_equal(recover("replica-1"), 1);
    assert_int_equal(recover("replica-1"), 0);
    assert_int_equal(w.requests, 1);
    assert_true(w.looks >= w.durable_at);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_lost_identity_is_replaced_where_it_votes),
        cmocka_unit_test(a_retired_disk_is_formatted_anew),
        cmocka_unit_test(who_knows_that_it_was_voted_out_may_vote_again),
        cmocka_unit_test(a_learner_that_knew_more_is_formatted_anew),
        cmocka_unit_test(who_knows_most_is_recovered_from_if_it_only_learns),
        cmocka_unit_test(what_an_interrupted_command_began_is_finished),
        cmocka_unit_test(who_is_unknown_to_the_front_end_as_well_may_be_alive),
        cmocka_unit_test(a_former_voter_is_taken_only_by_its_name),
        cmocka_unit_test(the_second_successor_of_a_lost_disk_is_not_added),
        cmocka_unit_test(a_joiner_that_turns_out_to_lack_much_is_waited_for),
        cmocka_unit_test(a_volume_in_trouble_delays_no_other_volume),
        cmocka_unit_test(a_resize_without_a_majority_sends_nothing),
        cmocka_unit_test(a_resize_without_an_answer_is_safe_to_repeat),
        cmocka_unit_test(a_relative_resize_is_refused_while_a_change_is_pending),
        cmocka_unit_test(the_old_size_is_not_confirmed_while_another_resize_runs),
        cmocka_unit_test(a_change_of_voters_without_an_answer_may_still_take_effect),
        cmocka_unit_test(a_recovery_whose_answer_was_lost_is_finished_by_the_same_command),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
