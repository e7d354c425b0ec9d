/* SPDX-License-Identifier: Apache-2.0 */
/* The command qbd recover restores a volume from one surviving replica after a majority of its
 * disks is permanently lost (docs/internals/resync.md#10-recovery).
 *
 * - Recovery is never automatic.
 * - Writes that only the lost disks acknowledged are lost. Writes that the survivor has are kept,
 *   even if they were never acknowledged.
 * - The survivor becomes the only voter. qbd rebuild --add adds replicas again.
 * - The old voters' disks must never serve again, because they could form a majority of the old
 *   membership. */
#include "tools/common/outcome.h"
#include "tools/admin/rebuild.h"

#include "base/util/log.h"

#include <argp.h>
#include <stdio.h>
#include <unistd.h>

#define RECOVER_TIMEOUT_MS 30000u
#define POLL_MS 200u

struct recover_arguments {
    struct which_cluster which;
    const char *from, *volume;
    struct uuid retired[MEMBERS_MAX];
    unsigned n_retired;
    bool accepted;
};

enum { OPT_FROM = 256, OPT_VOLUME, OPT_RETIRED, OPT_ACCEPT };

static const struct argp_option options[] = {
    {"from", OPT_FROM, "REPLICA", 0,
     "Recover the volume from the data of this surviving replica (required)", 1},
    {"volume", OPT_VOLUME, "NAME", 0, "Recover this volume (required if there are several volumes)",
     1},
    {"retired", OPT_RETIRED, "UUID", 0,
     "Declare that the disk with this identity is lost. This is required for each voter that the "
     "configuration does not name (repeatable)",
     1},
    {"i-accept-data-loss", OPT_ACCEPT, NULL, 0,
     "Perform the recovery (default: only show what it would do)", 2},
    {0},
};

static error_t parse(int key, char *arg, struct argp_state *state)
{
    struct recover_arguments *a = state->input;
    switch (key) {
    case OPT_FROM:
        a->from = arg;
        return 0;
    case OPT_VOLUME:
        a->volume = arg;
        return 0;
    case OPT_RETIRED:
        if (a->n_retired == MEMBERS_MAX || uuid_parse(arg, &a->retired[a->n_retired]) < 0)
            usage_error(state,
                        "--retired must be a disk's identity and can be given at most %d times; "
                        "cannot accept \"%s\"",
                        MEMBERS_MAX, arg);
        a->n_retired++;
        return 0;
    case OPT_ACCEPT:
        a->accepted = true;
        return 0;
    case ARGP_KEY_END:
        if (!a->from)
            usage_error(state, "specify the surviving replica with --from REPLICA");
        return 0;
    default:
        return which_cluster_parse(key, arg, state, &a->which);
    }
}

static const struct argp argp = {
    .options = options,
    .parser = parse,
    .doc = "Recover a volume from one surviving replica after a majority of its disks is "
           "permanently lost. This is the last resort, because acknowledged writes may be lost. "
           "Never start the lost disks again.",
    .children = which_cluster_children,
};

/* Compares two logs as a proposer does ("Order of logs" in docs/internals/protocol.md#state). The
 * result is positive if the log of `a` is better. The ballot counts before the length, because a
 * long log may consist of entries that were never chosen. */
static int compare_logs(const struct replica_view *a, const struct replica_view *b)
{
    json_t *x = json_object_get(a->group, "whole"), *y = json_object_get(b->group, "whole");
    int64_t rounds = json_number_or(x, "round", 0) - json_number_or(y, "round", 0),
            slots = json_number_or(x, "slot", 0) - json_number_or(y, "slot", 0);
    int c = rounds ? (rounds > 0) - (rounds < 0)
                   : strcmp(json_text_or(x, "proposer", ""), json_text_or(y, "proposer", ""));
    return c ? c : (slots > 0) - (slots < 0);
}

/* Returns whether the replica has all data and is a voter, or a learner that was about to become a
 * voter. A learner with an older membership does not count. It may have missed an earlier recovery,
 * which discarded its additional entries. */
static bool survives(const struct rebuild *b, const struct replica_view *r)
{
    bool votes = membership_has_voter(&b->members, &r->config->identity),
         learns = replica_view_is_fresh(r) &&
                  (uint64_t)json_number_or(r->group, "membership_slot", 0) >= b->members.slot;
    return json_is_true(json_object_get(r->group, "complete")) && (votes || learns);
}

static int advise_stopping_majority(const struct rebuild *b, const char *from, struct why *why)
{
    because(why,
            "%s has diverged, and the other replicas still serve %s. To keep the data of %s and "
            "discard theirs, %srun ",
            from, b->volume->name, from, b->local ? "" : "stop them and the front ends, and ");
    if (b->local) {
        advise_command(why, b->local, "local stop");
        advise_command(why, b->local, "local restart %s", from);
    }
    advise_command(why, b->local, "recover --from %s --volume %s", from, b->volume->name);
    return -1;
}

/* Checks that the volume needs a recovery, and that `from` is the best survivor to recover from. */
static int check(struct rebuild *b, const char *from, struct why *why)
{
    unsigned n = b->members.n_voters, complete = rebuild_complete_voters(b, NULL);
    struct replica_view *r = rebuild_view_named(b, from);
    if (!r)
        return because(why, "the configuration has no replica %s", from);
    if (!r->status)
        return because(why, "%s does not answer; start it, because the recovery uses its data",
                       from);
    if (!r->group)
        return because(why, "%s has no data of %s", from, b->volume->name);
    if (n == 1 && uuid_equal(&b->members.voter[0], &r->config->identity))
        return because(why, "%s is the only voter of %s, so there is nothing to recover", from,
                       b->volume->name);
    if (complete >= n / 2 + 1 && replica_view_diverged(r))
        return advise_stopping_majority(b, from, why);
    if (complete >= n / 2 + 1)
        return because(why,
                       "%u of the %u voters of %s answer and have all data; they are a majority, "
                       "so no recovery is needed",
                       complete, n, b->volume->name);
    if (!json_is_true(json_object_get(r->group, "complete")))
        return because(why, "%s does not have all data of %s; recover from another replica", from,
                       b->volume->name);
    for (uint32_t i = 0; i < b->conf.n_replicas; i++) {
        struct replica_view *o = &b->view[i];
        if (o != r && survives(b, o) && compare_logs(o, r) > 0)
            return because(why,
                           "%s has also survived and has a more recent log (it ends at slot %lld; "
                           "the log of %s ends at slot %lld and is shorter or from an older "
                           "session); recover from that replica instead",
                           o->config->name, (long long)json_number_or(o->group, "last", 0), from,
                           (long long)json_number_or(r->group, "last", 0));
    }
    return 0;
}

/* Returns the index of the first voter at or after `i` that neither the configuration nor --retired
 * names, or n_voters if there is none. Such a voter cannot be contacted. It may be healthy, and the
 * configuration file may be outdated. */
static unsigned next_unknown(struct rebuild *b, const struct recover_arguments *a, unsigned i)
{
    for (; i < b->members.n_voters; i++) {
        bool known = rebuild_view_of(b, &b->members.voter[i]);
        for (unsigned k = 0; k < a->n_retired; k++)
            known |= uuid_equal(&a->retired[k], &b->members.voter[i]);
        if (!known)
            break;
    }
    return i;
}

static int check_retired(struct rebuild *b, const struct recover_arguments *a, struct why *why)
{
    char id[37];
    unsigned i = next_unknown(b, a, 0);
    if (i == b->members.n_voters)
        return 0;
    uuid_format(&b->members.voter[i], id);
    return because(
        why,
        "%s is a voter of %s that %s does not name. That replica may still be intact, so check "
        "that this file is current. If its disk is permanently lost, add --retired %s",
        id, b->volume->name, b->conf_path.s, id);
}

static void say(struct rebuild *b, const char *from)
{
    char id[37];
    struct replica_view *r = rebuild_view_named(b, from);
    printf("%s: the volume will be recovered from the data of %s, up to slot %lld; the log is "
           "known to be committed up to slot %lld\n",
           b->volume->name, from, (long long)json_number_or(r->group, "last", 0),
           (long long)json_number_or(r->group, "commit", 0));
    for (unsigned i = 0; i < b->members.n_voters; i++)
        if (!uuid_equal(&b->members.voter[i], &r->config->identity))
            printf("%s: %s (%s) is retired; its disk must never be started again\n",
                   b->volume->name, rebuild_name_of(b, &b->members.voter[i], id),
                   uuid_format(&b->members.voter[i], id));
    for (uint32_t i = 0; i < b->conf.n_replicas; i++) {
        const struct replica_view *o = &b->view[i];
        if (o != r && replica_view_has_problem(o, "storage_lost"))
            printf("%s: warning: the data of %s can probably still be rescued while its daemon "
                   "runs. Do not stop it; follow the advice of qbd status first\n",
                   b->volume->name, o->config->name);
        if (o != r && survives(b, o) && !membership_has_voter(&b->members, &o->config->identity))
            printf("%s: %s also has all data, but its log is not more recent than the log of %s\n",
                   b->volume->name, o->config->name, from);
        if (o != r && o->group && !survives(b, o) && compare_logs(o, r) > 0)
            printf("%s: %s has newer writes (its log ends at slot %lld), but its data is "
                   "incomplete, so those writes are discarded\n",
                   b->volume->name, o->config->name,
                   (long long)json_number_or(o->group, "last", 0));
    }
    for (uint32_t i = 0; i < b->volume->n_replicas; i++) {
        const struct replica_view *o = &b->view[b->volume->replica[i]];
        if (o != r && !o->status && !membership_has_voter(&b->members, &o->config->identity))
            printf("%s: %s does not answer; if it was a voter during the last writes, it may have "
                   "newer data than %s\n",
                   b->volume->name, o->config->name, from);
    }
}

static const char outcome_unknown[] =
    "the recovery may still take effect, so do not start the disks that were retired. It is safe "
    "to run the same command again";

static bool is_only_voter(const struct rebuild *b, const struct replica_config *r)
{
    return b->members.n_voters == 1 && uuid_equal(&b->members.voter[0], &r->identity);
}

/* An earlier run has recovered the volume, but the configuration still names the old voters. */
static bool is_unfinished(const struct rebuild *b, const struct replica_config *survivor)
{
    return survivor && is_only_voter(b, survivor) &&
           (b->volume->n_replicas != 1 || &b->conf.replicas[b->volume->replica[0]] != survivor);
}

static void advise_accepting(struct rebuild *b, const struct recover_arguments *a)
{
    struct why advice = {"add --i-accept-data-loss to perform the recovery"};
    char id[37], retired[MEMBERS_MAX * 50] = "";
    if (b->local) {
        because(&advice, "to perform the recovery, run ");
        for (uint32_t i = 0; i < b->local->n_frontends; i++)
            if (cluster_process(b->local, b->local->frontends[i].name).state != PROCESS_GONE)
                advise_command(&advice, b->local, "local kill %s", b->local->frontends[i].name);
        for (unsigned i = 0; i < b->members.n_voters; i++)
            if (!rebuild_view_of(b, &b->members.voter[i]))
                sprintf(retired + strlen(retired), " --retired %s",
                        uuid_format(&b->members.voter[i], id));
        advise_command(&advice, b->local, "recover --from %s --volume %s%s --i-accept-data-loss",
                       a->from, b->volume->name, retired);
    }
    printf("%s: nothing was changed; %s\n", b->volume->name, advice.text);
}

static void advise_more_replicas(const struct rebuild *b, const char *survivor)
{
    struct why advice = {"Start the front ends, and add replicas on newly formatted disks with qbd "
                         "rebuild --add REPLICA"};
    if (b->local) {
        because(&advice, "To serve it and add two replicas, run ");
        advise_command(&advice, b->local, "local start");
        for (uint32_t i = 1; i <= 2; i++) {
            advise_command(&advice, b->local, "local add replica");
            advise_command(&advice, b->local, "rebuild --add replica-%u", b->conf.n_replicas + i);
        }
    }
    printf("%s: %s is its only voter now, so the volume is lost if that disk fails. %s\n",
           b->volume->name, survivor, advice.text);
}

/* Prevents qbd local from starting the other voters' disks. This must precede the request, whose
 * outcome may stay unknown. `ret_marked` gets a bit for each voter that was not marked before. */
static int mark_retired(const struct rebuild *b, const struct replica_config *survivor,
                        unsigned *ret_marked, struct why *why)
{
    for (unsigned i = 0; b->local && i < b->members.n_voters; i++) {
        struct cluster_path mark = cluster_retired_path(b->local, &b->members.voter[i]);
        if (uuid_equal(&b->members.voter[i], &survivor->identity) || access(mark.s, F_OK) == 0)
            continue;
        *ret_marked |= 1u << i;
        int err = file_replace(
            mark.s,
            "qbd recover retired the disk with this identity. It must never be started again.\n");
        if (err)
            return because(why, "cannot write %s: %s", mark.s, strerror(-err));
    }
    return 0;
}

/* Waits until the recovery is durable on the survivor, then updates the configuration. */
static int finish(struct rebuild *b, const struct replica_config *survivor, struct why *why)
{
    for (uint64_t until = now_ms() + RECOVER_TIMEOUT_MS;; sleep_ms(POLL_MS)) {
        rebuild_look(b);
        if (rebuild_read_membership(b, why) < 0)
            return why_append(why, "%s", outcome_unknown);
        if (is_only_voter(b, survivor) && rebuild_voters_know(b))
            break;
        if (now_ms() > until)
            return because(
                why,
                "%s has not confirmed that the recovery of %s is durable (its log may say why); %s",
                survivor->name, b->volume->name, outcome_unknown);
    }
    if (rebuild_record(b, why) < 0)
        return why_append(why, "the volume is recovered, but the configuration is not updated. Run "
                               "the same command again to finish");
    advise_more_replicas(b, survivor->name);
    return 0;
}

static int recover(struct rebuild *b, const struct recover_arguments *a, struct why *why)
{
    char id[37];
    const struct replica_config *r = config_find_replica(&b->conf, a->from);
    outcome_if_interrupted("nothing was changed by this command");
    rebuild_look(b);
    if (rebuild_read_membership(b, why) < 0)
        return -1;
    if (a->accepted && is_unfinished(b, r))
        return finish(b, r, why);
    if (check(b, a->from, why) < 0)
        return -1;
    say(b, a->from);
    if (!a->accepted) {
        for (unsigned i = next_unknown(b, a, 0); i < b->members.n_voters;
             i = next_unknown(b, a, i + 1))
            printf("%s: %s does not name voter %s. That replica may still be intact, so check that "
                   "this file is current. Only if its disk is permanently lost, add --retired %s\n",
                   b->volume->name, b->conf_path.s, uuid_format(&b->members.voter[i], id), id);
        advise_accepting(b, a);
        return 0;
    }
    if (check_retired(b, a, why) < 0)
        return -1;
    struct msg m = {.type = MSG_RECOVER, .group = b->volume->group, .target = r->identity};
    random_uuid(&m.ballot.proposer);
    struct why cause;
    outcome_if_interrupted("%s", outcome_unknown);
    b->change_sent = false;
    unsigned marked = 0;
    if (mark_retired(b, r, &marked, &cause) == 0 &&
        rebuild_call_done(r->address, b, &r->identity, &m, RECOVER_TIMEOUT_MS, &cause) == 0)
        return finish(b, r, why);
    if (b->change_sent)
        return because(why, "%s has not confirmed the recovery of %s: %s; %s", r->name,
                       b->volume->name, cause.text, outcome_unknown);
    for (unsigned i = 0; i < b->members.n_voters; i++)
        if (marked & 1u << i)
            unlink(cluster_retired_path(b->local, &b->members.voter[i]).s);
    return because(why, "%s cannot recover %s: %s; nothing was changed by this command", r->name,
                   b->volume->name, cause.text);
}

int command_recover(int argc, char **argv)
{
    struct recover_arguments a = {0};
    static struct rebuild b;
    struct why why = {""};
    parse_arguments(&argp, argc, argv, &a);
    int err = rebuild_load(&b, &a.which, &(struct rebuild_frontends){.n = 0}, &why);
    if (!err && !a.volume && b.conf.n_volumes != 1)
        err =
            because(&why, "the cluster has %u volumes; choose one with --volume", b.conf.n_volumes);
    for (uint32_t i = 0; i < b.conf.n_volumes && !err; i++)
        if (!a.volume || strcmp(b.conf.volumes[i].name, a.volume) == 0)
            b.volume = &b.conf.volumes[i];
    if (!err && !b.volume)
        err = because(&why, "the configuration has no volume %s", a.volume);
    if (!err)
        err = recover(&b, &a, &why);
    for (uint32_t i = 0; i < b.conf.n_replicas; i++)
        replica_view_drop(&b.view[i]);
    return command_end("qbd recover", err, &why);
}
