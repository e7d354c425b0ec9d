/* SPDX-License-Identifier: Apache-2.0 */
/* See recovery.h. */
#include "tools/lib/admin/recovery.h"

#include <stdio.h>
#include <time.h>

#include "base/proto/mirror.h"
#include "base/proto/pair_recovery.h"
#include "base/util/json.h"
#include "base/util/uuid.h"
#include "tools/lib/admin/client.h"
#include "tools/lib/admin/recovery_parts.h"
#include "tools/lib/common/outcome.h"

#define ANSWER_TIMEOUT_MS 30000u
#define POLL_MS 20u
#define CLOCK_MAX_S 4000000000u /* A wrong clock must leave room for further recoveries. */

static const char recovery_outcome_unknown[] =
    "the recovery may still take effect, so do not start the disks that were given up. It is safe "
    "to run the same command again";

static const char recovery_advice_to_export[] =
    "stop the disks and copy the volume out with `qbd-replica export`";

struct recovery {
    const struct inventory *inv;
    const struct recovery_request *request;
    const struct inventory_node *disk; /* That of --from, or NULL. */
    uint64_t leases_end_ms;            /* By then, the leases of stopped daemons have expired. */
    bool *has_recovered;
    /* The current group. */
    const struct inventory_group *group;
    const struct inventory_member *survivor;
    const struct inventory_member *partner; /* Only in a coded group. */
    struct part_name name;
    /* With --given-up, the current group is this copy, which has only the given-up members. */
    struct inventory_group side;
    struct inventory_member side_members[2 * MEMBERS_MAX];
};

/* Returns the member's entry in the status of its disk, or NULL. The caller owns the reference. */
static json_t *recovery_ask_member(const struct recovery *r, const struct inventory_member *m,
                                   struct why *why)
{
    const struct node *disk = &m->disk->node;
    struct why cause = {"its status does not list the volume"};
    json_t *status = client_status(disk->address, r->inv->book, &disk->identity, r->group->id,
                                   ANSWER_TIMEOUT_MS, &cause);
    json_t *member = NULL, *each;
    size_t i;

    /* A disk may list both a copy and a witness of the group, so the kind must match. */
    json_array_foreach(json_object_get(status, "groups"), i, each)
        if (!member &&
            ((m->row.flags & MEMBER_CAN_BECOME_COPY) ||
             json_is_true(json_object_get(each, "witness")) == member_is_witness(&m->row.identity)))
            member = json_incref(each);

    json_decref(status);
    if (!member)
        why_set(why, "cannot ask %s about %s: %s", disk->name, r->name.s, cause.text);
    return member;
}

/* ---- whether a recovery is needed ---- */

static bool can_vote(const struct recovery *r, const struct uuid *identity)
{
    const struct inventory_member *m = inventory_find_member(r->group, identity);
    return inventory_member_works(m) && (m->row.flags & MEMBER_COMPLETE);
}

static bool recovery_has_all_data(const struct inventory_member *m)
{
    return m->row.flags &
           (member_is_witness(&m->row.identity) ? MEMBER_CAN_BECOME_COPY : MEMBER_COMPLETE);
}

/* Also true for a copy that still needs a resync, which is the last resort of a recovery. */
static bool recovery_has_some_data(const struct inventory_member *m)
{
    return recovery_has_all_data(m) || (m->row.commit > 0 && !member_is_witness(&m->row.identity));
}

static bool recovery_can_survive(const struct inventory_member *m)
{
    return recovery_has_all_data(m) && !(m->shard->summary.flags & SHARD_STORAGE_LOST) &&
           membership_lists(&m->group->membership, &m->row.identity);
}

static bool has_working_witness(const struct recovery *r)
{
    for (const struct inventory_member *m = r->group->members; m; m = m->next)
        if (member_is_witness(&m->row.identity) && can_vote(r, &m->row.identity) &&
            membership_has_voter(&r->group->membership, &m->row.identity))
            return true;
    return false;
}

static bool recovery_is_coded(const struct recovery *r)
{
    return r->group && label_is_coded(&r->group->membership.label);
}

/* Returns an incomplete voter of a coded group if another voter is complete, or else NULL. The
 * complete voter has both fragments of all writes that the incomplete voter lacks. */
static const struct inventory_member *find_fetching_voter(const struct recovery *r)
{
    const struct inventory_member *fetching = NULL;
    bool has_source = false;
    for (const struct inventory_member *m = recovery_is_coded(r) ? r->group->members : NULL; m;
         m = m->next) {
        if (!inventory_member_works(m) ||
            !membership_has_voter(&r->group->membership, &m->row.identity))
            continue;

        has_source |= recovery_has_all_data(m);
        fetching = recovery_has_all_data(m) ? fetching : m;
    }
    return has_source ? fetching : NULL;
}

static bool lacks_room(const struct recovery *r, const struct inventory_member *m)
{
    json_auto_t *status = recovery_ask_member(r, m, &(struct why){""});
    return (m->shard->summary.flags & SHARD_FULL) ||
           json_is_true(json_object_get(json_object_get(status, "resync"), "waits_for_space"));
}

/* Refuses a recovery that would not help, or that would lose writes which a resync can save. */
static int recovery_check_no_resync(const struct recovery *r, struct why *why)
{
    /* A recovered coded group needs its resync as much as before. */
    const struct inventory_member *fetching = find_fetching_voter(r);
    if (fetching && lacks_room(r, fetching))
        return why_set(why,
                       "%s is too full for the writes of %s that it has missed, and a recovery "
                       "cannot change that. Enlarge it with `qbd disk grow %s`, or %s",
                       fetching->disk->node.name, r->name.s, fetching->disk->node.name,
                       recovery_advice_to_export);

    /* An incomplete copy and the witness have all data together, although neither is a survivor. */
    for (const struct inventory_member *m = r->group ? r->group->members : NULL; m; m = m->next)
        if (inventory_member_works(m) && !recovery_has_all_data(m) && has_working_witness(r) &&
            membership_stores_data(&r->group->membership, &m->row.identity))
            return why_set(why,
                           "%s is fetching the newer writes of %s from the witness; wait for that, "
                           "because it loses nothing. If qbd status says that it cannot finish, "
                           "%s. To give up those writes instead, stop the disk of the witness and "
                           "run this command again",
                           m->disk->node.name, r->name.s, recovery_advice_to_export);
    return 0;
}

/* Returns true if an unfinished change of voters lacks a majority of the new voters, which it needs
 * (P9). */
static bool change_is_stuck(const struct recovery *r)
{
    if (!(r->survivor->row.flags & MEMBER_CHANGING) ||
        r->survivor->row.membership.slot != r->group->membership.slot)
        return false;

    struct why ignored;
    json_t *member = recovery_ask_member(r, r->survivor, &ignored), *voter;
    json_t *voters = json_object_get(member, "uncommitted_voters");
    size_t i, n = json_array_size(voters), working = 0;
    json_array_foreach(voters, i, voter) {
        struct uuid id;
        working += json_is_string(voter) && uuid_parse(json_string_value(voter), &id) == 0 &&
                   can_vote(r, &id);
    }

    json_decref(member);
    return n > 0 && working <= n / 2;
}

/* A recovery of a coded group can only end a resync's wait for the third voter. If the member lacks
 * room, recovery_check_no_resync() gives the reason later, so that --all reports it too. */
static int check_no_coded_resync(const struct recovery *r, struct why *why)
{
    const struct inventory_member *m = find_fetching_voter(r);
    bool has_third = r->group->membership.n_voters == ERASURE_MEMBERS;
    if (!m || (r->disk && has_third) || lacks_room(r, m))
        return 0;

    return why_set(why,
                   "%s is fetching the newer writes of %s; wait for that, because the volume then "
                   "has a majority. If qbd status says that it cannot finish, %s",
                   m->disk->node.name, r->name.s,
                   has_third ? "add --from with the other disk" : recovery_advice_to_export);
}

/* Returns 0 if the current group needs a recovery, or -1 with the reason why it does not. */
static int recovery_check_need(const struct recovery *r, struct why *why)
{
    const struct membership *m = &r->group->membership;
    const char *from = r->survivor->disk->node.name;
    unsigned working = 0;
    if (r->request->given_up)
        return 0;

    for (unsigned i = 0; i < m->n_voters; i++)
        working += can_vote(r, &m->voter[i]);
    if (recovery_is_coded(r) && !membership_has_quorum(m, working))
        return check_no_coded_resync(r, why);
    if (!membership_has_quorum(m, working) || change_is_stuck(r))
        return 0;

    /* The group has a majority. The rest only chooses the message. */
    if (m->n_voters == 1 && uuid_equal(&m->voter[0], &r->survivor->row.identity))
        return why_set(why, "%s is the only voter of %s, so there is nothing to recover", from,
                       r->name.s);
    if (r->survivor->row.flags & MEMBER_DIVERGED)
        return why_set(
            why,
            "%s has diverged, and the other replicas still serve %s. To keep the data of %s and "
            "discard theirs, stop them and the front ends, and run this command again",
            from, r->name.s, from);
    if (has_working_witness(r))
        return why_set(why,
                       "a copy of %s and its witness answer; they are a majority and have all "
                       "acknowledged writes, so no recovery is needed",
                       r->name.s);
    return why_set(why,
                   "%u of the %u voters of %s answer and have all data; they are a majority, so no "
                   "recovery is needed",
                   working, m->n_voters, r->name.s);
}

/* ---- whether this is the best survivor ---- */

/* Compares two logs as a proposer does ("Order of logs" in docs/internals/protocol.md#state). The
 * ballot counts before the length, because a long log may consist of entries that were never
 * chosen. */
static bool recovery_has_better_log(json_t *a, json_t *b)
{
    json_t *x = json_object_get(a, "whole"), *y = json_object_get(b, "whole");
    int64_t order = json_number_or(a, "recoveries", 0) - json_number_or(b, "recoveries", 0);
    if (order == 0)
        order = json_number_or(x, "round", 0) - json_number_or(y, "round", 0);
    if (order == 0)
        order = strcmp(json_text_or(x, "proposer", ""), json_text_or(y, "proposer", ""));
    return order ? order > 0 : json_number_or(x, "slot", 0) > json_number_or(y, "slot", 0);
}

/* Refuses the survivor if another member has a better log and could be recovered instead. If that
 * member cannot be used, it only warns. `own` is the survivor's status. */
static int check_rival(const struct recovery *r, json_t *own, const struct inventory_member *other,
                       struct why *why)
{
    const char *disk = other->disk->node.name;
    if (other->shard->summary.flags & SHARD_STORAGE_LOST) {
        printf("%s: warning: the data of %s can probably still be rescued while its daemon runs. "
               "Do not stop it; follow the advice of qbd status first\n",
               r->name.s, disk);
        return 0;
    }

    json_t *status = recovery_ask_member(r, other, why);
    if (!status)
        return -1;
    bool better = recovery_has_better_log(status, own);
    json_decref(status);

    if (!better)
        return 0;

    if (recovery_has_all_data(other) &&
        membership_lists(&r->group->membership, &other->row.identity))
        return why_set(why,
                       "%s has also survived and has a more recent log of %s (it ends at slot "
                       "%llu; the log of %s ends at slot %llu and is shorter or from an older "
                       "session); recover from that disk instead",
                       disk, r->name.s, (unsigned long long)other->row.last,
                       r->survivor->disk->node.name, (unsigned long long)r->survivor->row.last);

    printf("%s: %s has newer writes (its log ends at slot %llu), but it is %s, so those writes are "
           "discarded\n",
           r->name.s, disk, (unsigned long long)other->row.last,
           member_is_witness(&other->row.identity) ? "a witness"
                                                   : "incomplete or no longer a member");
    return 0;
}

/* Lists the data that an incomplete survivor lacks, and accepts that survivor only if nothing is
 * listed or --zero-lost is given. `stale` is that part of its status, or NULL. */
static int check_incomplete(const struct recovery *r, json_t *stale, struct why *why)
{
    const char *disk = r->survivor->disk->node.name;
    const struct label *label = &r->group->membership.label;
    json_t *chunks = json_object_get(stale, "chunks");
    for (const struct inventory_member *m = r->group->members; m; m = m->next)
        if (recovery_can_survive(m))
            return why_set(why, "%s does not have all data of %s; recover from %s instead", disk,
                           r->name.s, m->disk->node.name);

    if (!stale)
        return why_set(why,
                       "%s has not said which data of %s it lacks; upgrade qbd on its host if it "
                       "runs version 0.2, and run this command again",
                       disk, r->name.s);

    if (json_array_size(chunks) == 0) {
        printf("%s: warning: %s was waiting for a resync, so its data may be much older than the "
               "last write\n",
               r->name.s, disk);
        return 0;
    }

    if (label->flags & LABEL_CATALOG)
        return why_set(why,
                       "%s has only a part of the catalog; recover from another disk, or run "
                       "qbd cluster rebuild-catalog",
                       disk);

    struct membership lead = parts_find_lead(r->inv, label_volume(label, r->group->id));
    printf("%s: warning: %s has not finished its resync, so the result is NOT crash-consistent. "
           "These ranges may read as older data or as zeroes:\n",
           r->name.s, disk);
    parts_print_chunks(&lead, r->group->id, chunks);
    if (json_object_get(stale, "first_snapshot"))
        printf("%s: warning: the same applies to the snapshot %s, to all later ones, and to their "
               "clones\n",
               r->name.s, json_text_or(stale, "first_snapshot", ""));

    if (r->request->zeroes_lost)
        return 0;
    return why_set(why,
                   "no disk that answers has all data of %s; start its other disks, or give up "
                   "the listed ranges with --volume %s --zero-lost",
                   r->name.s, lead.label.name);
}

static int recovery_check_survivor(const struct recovery *r, struct why *why)
{
    if (recovery_check_no_resync(r, why) < 0)
        return -1;
    if (member_is_witness(&r->survivor->row.identity) && !recovery_has_all_data(r->survivor))
        return why_set(why,
                       "%s has only the witness of %s, which is no copy of the data; start a disk "
                       "with a copy and recover from that, or restore a backup",
                       r->survivor->disk->node.name, r->name.s);
    if (!recovery_has_some_data(r->survivor))
        return why_set(why, "%s has no data of %s yet; recover from another disk",
                       r->survivor->disk->node.name, r->name.s);

    json_t *own = recovery_ask_member(r, r->survivor, why);
    int err = own ? 0 : -1;
    if (own && !recovery_has_all_data(r->survivor))
        err = check_incomplete(r, json_object_get(own, "stale"), why);

    for (const struct inventory_member *m = r->group->members; m && !err; m = m->next)
        if (m != r->survivor)
            err = check_rival(r, own, m, why);

    json_decref(own);
    return err;
}

/* Prints that a member is given up, unless the recovery keeps it. It fails for a disk that the
 * address book lacks, because that disk cannot be asked. It may be healthy, and the book may be
 * old. */
static int give_up(const struct recovery *r, const struct uuid *member, struct why *why)
{
    const struct inventory_node *disk = inventory_find_node(r->inv, member);
    char id[37];
    bool known = disk;

    if (uuid_equal(member, &r->survivor->row.identity))
        return 0;
    if (r->partner && (uuid_equal(member, &r->partner->row.identity) || disk == r->partner->disk))
        return 0;

    uuid_format(member, id);
    for (unsigned i = 0; i < r->request->n_retired; i++)
        known |= uuid_same_disk(&r->request->retired[i], member);
    if (!known)
        return why_set(why,
                       "this host's address book lacks the disk of member %s of %s, which may "
                       "still be intact; run this command on a host with a running daemon. If that "
                       "disk is permanently lost, add --retired %s",
                       id, r->name.s, id);

    printf("%s: the replica on %s is given up%s\n", r->name.s, disk ? disk->node.name : id,
           (disk && disk->up) || inventory_find_member(r->group, member)
               ? ""
               : "; that disk does not answer, and may have newer data");

    /* A witness and a working copy would be a majority. */
    const struct membership *m = &r->group->membership;
    const struct uuid *own = &r->survivor->row.identity;
    bool is_silent_witness =
        member_is_witness(member) && disk && !disk->up && !inventory_is_removed(disk);
    bool are_both_voters = membership_has_voter(m, member) && membership_has_voter(m, own);
    if (is_silent_witness && are_both_voters && inventory_member_works(r->survivor))
        printf("%s: %s has the witness. If you can start it, do that instead: no recovery is "
               "needed then, and no write is lost\n",
               r->name.s, disk->node.name);
    return 0;
}

static int recovery_describe(const struct recovery *r, struct why *why)
{
    const struct member_row *row = &r->survivor->row;
    const struct membership *m = &r->group->membership;
    printf("%s: it will be recovered from the data of %s, up to slot %llu; the log is known to be "
           "committed up to slot %llu\n",
           r->name.s, r->survivor->disk->node.name, (unsigned long long)row->last,
           (unsigned long long)row->commit);

    if (row->flags & MEMBER_CAN_BECOME_COPY)
        printf("%s: this witness becomes a copy. It has kept all blocks that it has received, "
               "because it has never seen both copies up to date\n",
               r->name.s);
    if (r->request->given_up)
        printf("%s: its present replicas are given up instead. If they have writes of their own, "
               "they are kept and reported\n",
               r->name.s);
    else if (row->flags & MEMBER_QUARANTINED)
        printf("%s: warning: this replica is quarantined, so its data may be much older than the "
               "last write\n",
               r->name.s);

    for (unsigned i = 0; i < m->n_voters + m->n_learners; i++)
        if (give_up(r, i < m->n_voters ? &m->voter[i] : &m->learner[i - m->n_voters], why) < 0)
            return -1;
    return 0;
}

/* ---- the recovery ---- */

static int recovery_wait_until_durable(const struct recovery *r, uint32_t recoveries,
                                       struct why *why)
{
    for (uint64_t until = clock_now_ms() + ANSWER_TIMEOUT_MS; clock_now_ms() < until;
         clock_sleep_ms(POLL_MS)) {
        json_t *m = recovery_ask_member(r, r->survivor, why);
        if (!m)
            return -1;

        int64_t slot = json_number_or(m, "membership_slot", 0);
        bool durable = json_number_or(m, "recoveries", 0) == recoveries &&
                       json_is_true(json_object_get(m, "complete")) &&
                       json_number_or(m, "applied", 0) >= slot &&
                       json_number_or(m, "membership_durable_slot", -1) == slot;
        json_decref(m);

        if (durable)
            return 0;
    }
    return why_set(why, "it has not become durable in time");
}

/* Returns the new count of recoveries, which is at least the time in seconds. A disk that does not
 * answer may have been recovered too. With equal counts, the manager would compare the slots of two
 * different logs, and could drop this survivor. The clock orders them. */
static uint32_t recovery_next_count(const struct recovery *r)
{
    uint64_t now_s = min_u64((uint64_t)time(NULL), CLOCK_MAX_S);
    const struct inventory_group *g = r->group ? inventory_find_group(r->inv, r->group->id) : NULL;
    return (uint32_t)max_u64(g ? g->membership.label.recoveries + 1 : 1, now_s);
}

static int recovery_perform(const struct recovery *r, struct why *why)
{
    const struct node *disk = &r->survivor->disk->node;
    struct msg done, m = {.type = MSG_RECOVER,
                          .group = r->group->id,
                          .target = disk->identity,
                          .u.recover.recoveries = recovery_next_count(r)};
    struct client c;
    struct why cause;
    int err;

    command_random_uuid(&m.ballot.proposer);
    if (client_open(&c, disk->address, r->inv->book, &disk->identity, ANSWER_TIMEOUT_MS, &cause) <
        0)
        return why_set(why, "%s cannot recover %s: %s; nothing was changed", disk->name, r->name.s,
                       cause.text);

    outcome_if_interrupted("%s", recovery_outcome_unknown);

    /* The disk refuses while it has granted a lease, so the request is repeated until old leases
     * have expired. */
    while ((err = client_call(&c, &m, MSG_DONE, &done, &cause)) == 0 && done.u.done.error &&
           clock_now_ms() < r->leases_end_ms)
        clock_sleep_ms(POLL_MS);
    client_close(&c);

    if (!err && done.u.done.error)
        return why_set(why, "%s cannot recover %s: %s%s%s; nothing was changed", disk->name,
                       r->name.s, done.u.done.text,
                       r->survivor->row.leased ? "; the holder is " : "",
                       r->survivor->row.leased ? r->survivor->row.holder : "");
    if (err || recovery_wait_until_durable(r, m.u.recover.recoveries, &cause) < 0)
        return why_set(why, "%s has not confirmed the recovery of %s: %s; %s", disk->name,
                       r->name.s, cause.text, recovery_outcome_unknown);

    *r->has_recovered = true;
    printf("%s: recovered; %s is its only voter now, so it is lost if that disk fails\n", r->name.s,
           disk->name);
    return 0;
}

/* ---- a coded group needs two survivors (E14 in docs/internals/erasure.md) ---- */

/* Returns 0, 1 if the disk has refused, or -1 if the outcome is unknown. */
static int send_pair_step(const struct recovery *r, const struct inventory_member *to,
                          const struct pair_recovery *p, struct why *why)
{
    const struct node *disk = &to->disk->node;
    struct msg done, m = {.type = MSG_RECOVER_PAIR,
                          .group = r->group->id,
                          .target = disk->identity,
                          .u.recover_pair = p};
    struct client c;
    int err;

    command_random_uuid(&m.ballot.proposer);
    if (client_open(&c, disk->address, r->inv->book, &disk->identity, ANSWER_TIMEOUT_MS, why) < 0)
        return -1;

    while ((err = client_call(&c, &m, MSG_DONE, &done, why)) == 0 && done.u.done.error &&
           p->step != PAIR_CHECK && clock_now_ms() < r->leases_end_ms)
        clock_sleep_ms(POLL_MS);
    client_close(&c);

    if (err || !done.u.done.error)
        return err ? -1 : 0;
    why_set(why, "%s%s%s", done.u.done.text, to->row.leased ? "; the holder is " : "",
            to->row.leased ? to->row.holder : "");
    return 1;
}

static struct recovery_partner parse_partner(json_t *status)
{
    json_t *partner = json_object_get(status, "partner");
    struct recovery_partner p = {
        .commit = {json_count(partner, "slot"), {.counter = json_count(partner, "round")}},
        .recoveries = json_count(status, "recoveries")};
    bool is_valid = uuid_parse(json_text_or(partner, "identity", ""), &p.identity) == 0 &&
                    uuid_parse(json_text_or(partner, "proposer", ""), &p.commit.e.proposer) == 0;
    return is_valid ? p : (struct recovery_partner){0};
}

/* Returns the slot through which the member has all its fragments. */
static uint64_t exact_through(json_t *status)
{
    return json_count(json_object_get(status, "partner"), "exact_through");
}

static bool has_fragments(const struct inventory_member *m)
{
    return recovery_has_some_data(m) && !(m->shard->summary.flags & SHARD_STORAGE_LOST);
}

/* Sets *ret to the partner with the newest fragments that the survivor accepts, or to NULL. */
static int find_partner(const struct recovery *r, const struct inventory_member *survivor,
                        const struct inventory_member **ret, struct why *why)
{
    const struct inventory_member *best = NULL;
    uint64_t best_slot = 0;
    for (const struct inventory_member *m = r->group->members; m; m = m->next) {
        if (m == survivor || !has_fragments(m))
            continue;

        json_auto_t *status = recovery_ask_member(r, m, why);
        if (!status)
            return -1;

        struct pair_recovery check = {.step = PAIR_CHECK, .partner = parse_partner(status)};
        struct why cause;
        int result = send_pair_step(r, survivor, &check, &cause);
        if (result < 0)
            return why_set(why, "cannot ask %s about %s: %s", survivor->disk->node.name, r->name.s,
                           cause.text);

        if (result == 0 && (!best || exact_through(status) > best_slot)) {
            best = m;
            best_slot = exact_through(status);
        }
    }
    *ret = best;
    return 0;
}

/* Takes the best log that has a partner, or that of --from. Without a pair, r->partner stays NULL.
 */
static int recovery_choose_pair(struct recovery *r, struct why *why)
{
    json_auto_t *best = NULL;
    for (const struct inventory_member *m = r->group->members; m; m = m->next) {
        const struct inventory_member *partner = NULL;
        json_auto_t *status = recovery_ask_member(r, m, why);
        if (!status || (has_fragments(m) && find_partner(r, m, &partner, why) < 0))
            return -1;

        bool is_better = inventory_member_works(m) ? !recovery_has_better_log(best, status)
                                                   : recovery_has_better_log(status, best);
        if (!partner)
            continue;

        /* The disk of --from wins over any log. */
        bool keeps_choice =
            best && m->disk != r->disk && (r->survivor->disk == r->disk || !is_better);
        if (keeps_choice)
            continue;

        r->survivor = m;
        r->partner = partner;
        json_decref(best);
        best = json_incref(status);
    }
    return 0;
}

static int describe_pair(const struct recovery *r, struct why *why)
{
    const char *partner = r->partner->disk->node.name;
    json_auto_t *own = recovery_ask_member(r, r->survivor, why),
                *other = recovery_ask_member(r, r->partner, why);
    if (!own || !other || recovery_describe(r, why) < 0)
        return -1;

    printf("%s: %s supplies the second fragment of each stripe\n", r->name.s, partner);
    for (const struct inventory_member *m = r->group->members; m; m = m->next)
        if (m->row.last > r->survivor->row.last)
            printf("%s: warning: the log of %s ends at slot %llu, and its newer writes are "
                   "discarded\n",
                   r->name.s, m->disk->node.name, (unsigned long long)m->row.last);

    if ((r->partner->shard->summary.flags & SHARD_FULL) &&
        exact_through(other) < r->survivor->row.last)
        printf("%s: warning: %s is full, and the volume does not serve until that disk has stored "
               "the writes that it has missed. If they do not fit, run `qbd disk grow %s`, or %s\n",
               r->name.s, partner, partner, recovery_advice_to_export);

    if (exact_through(other) < json_count(own, "stable_slot"))
        printf("%s: warning: %s is outdated, so the stripes that were last written in the slots "
               "%llu to %llu may have only one fragment. Reads of them fail until they are "
               "overwritten. When the volume serves again, `qbd scrub --now` lists them\n",
               r->name.s, partner, (unsigned long long)exact_through(other) + 1,
               (unsigned long long)json_count(own, "stable_slot"));
    return 0;
}

/* Waits until the partner has no refusal. A partner that is in use must prevent the recovery before
 * the survivor has changed. */
static int await_partner(const struct recovery *r, struct recovery_partner *ret, struct why *why)
{
    for (;; clock_sleep_ms(POLL_MS)) {
        json_auto_t *status = recovery_ask_member(r, r->partner, why);
        const char *refusal = json_text_or(json_object_get(status, "partner"), "refusal", NULL);
        if (!status)
            return -1;

        if (!refusal) {
            *ret = parse_partner(status);
            return 0;
        }
        if (clock_now_ms() >= r->leases_end_ms)
            return why_set(why, "%s cannot recover %s: %s; nothing was changed",
                           r->partner->disk->node.name, r->name.s, refusal);
    }
}

static int ask_membership(const struct recovery *r, struct membership *ret, struct why *why)
{
    const struct node *disk = &r->survivor->disk->node;
    struct find_request request = {.group = r->group->id};
    struct msg found, find = {.type = MSG_FIND, .target = disk->identity, .u.find = &request};
    struct client c;
    if (client_open(&c, disk->address, r->inv->book, &disk->identity, ANSWER_TIMEOUT_MS, why) < 0)
        return -1;

    int err = client_call(&c, &find, MSG_FOUND, &found, why);
    if (!err && found.u.found->n != 1)
        err = why_set(why, "%s no longer has the volume", disk->name);
    if (!err)
        *ret = found.u.found->found[0].membership;
    client_close(&c);
    return err;
}

static int perform_pair(const struct recovery *r, struct why *why)
{
    const char *first = r->survivor->disk->node.name, *second = r->partner->disk->node.name;
    struct pair_recovery commit = {.step = PAIR_COMMIT, .recoveries = recovery_next_count(r)},
                         join = {.step = PAIR_JOIN};
    struct why cause;

    if (await_partner(r, &commit.partner, why) < 0)
        return -1;

    outcome_if_interrupted("%s", recovery_outcome_unknown);
    int result = send_pair_step(r, r->survivor, &commit, &cause);
    if (result > 0)
        return why_set(why, "%s cannot recover %s: %s; nothing was changed", first, r->name.s,
                       cause.text);

    if (result < 0 || ask_membership(r, &join.membership, &cause) < 0 ||
        recovery_wait_until_durable(r, join.membership.label.recoveries, &cause) < 0 ||
        send_pair_step(r, r->partner, &join, &cause) != 0)
        return why_set(why, "%s and %s have not both confirmed the recovery of %s: %s; %s", first,
                       second, r->name.s, cause.text, recovery_outcome_unknown);

    *r->has_recovered = true;
    printf("%s: recovered; it serves when %s has caught up with %s, and is lost if either disk "
           "fails\n",
           r->name.s, second, first);
    return 0;
}

static int recovery_run_pair(const struct recovery *r, struct why *why)
{
    if (recovery_check_no_resync(r, why) < 0)
        return -1;
    if (!r->partner)
        return why_set(why,
                       "%s is coded, and no two disks that answer have matching fragments of it; "
                       "start its other disks, or restore a backup. If a disk refuses to start, %s",
                       r->name.s, recovery_advice_to_export);

    if (describe_pair(r, why) < 0)
        return -1;
    outcome_flush_stdout();
    return r->request->accepted ? perform_pair(r, why) : 0;
}

/* ---- the groups of a volume ---- */

static int recover_group(const struct recovery *r, struct why *why)
{
    if (recovery_is_coded(r))
        return recovery_run_pair(r, why);
    if (recovery_check_survivor(r, why) < 0 || recovery_describe(r, why) < 0)
        return -1;
    outcome_flush_stdout();
    return r->request->accepted ? recovery_perform(r, why) : 0;
}

/* Returns the given-up member with the latest membership, or that of --from, or NULL. */
static const struct inventory_member *find_given_up(const struct recovery *r)
{
    const struct inventory_member *best = NULL;
    for (const struct inventory_member *m = r->group->members; m; m = m->next) {
        bool was_given_up =
            m->row.membership.label.recoveries < r->group->membership.label.recoveries;
        if (!was_given_up)
            continue;

        bool is_later = best && best->disk != r->disk &&
                        membership_is_later(&m->row.membership, &best->row.membership);
        if (!best || m->disk == r->disk || is_later)
            best = m;
    }
    return best;
}

/* Returns the current group as it looks without the members of other recoveries, or NULL. */
static const struct inventory_group *select_given_up(struct recovery *r)
{
    const struct inventory_member *chosen = find_given_up(r);
    struct inventory_member *copy = r->side_members;
    if (!chosen)
        return NULL;

    r->side = (struct inventory_group){.id = r->group->id, .membership = chosen->row.membership};
    for (const struct inventory_member *m = r->group->members; m; m = m->next) {
        if (m->row.membership.label.recoveries != r->side.membership.label.recoveries ||
            copy == r->side_members + ARRAY_LEN(r->side_members))
            continue;

        if (membership_is_later(&m->row.membership, &r->side.membership))
            r->side.membership = m->row.membership;
        *copy = *m;
        copy->group = &r->side;
        copy->next = r->side.members;
        r->side.members = copy++;
    }
    return &r->side;
}

/* Makes the group the current one. Its first survivor is NULL only if no disk has the group. */
static void enter_group(struct recovery *r, uint64_t id, struct part_name name)
{
    r->group = inventory_find_group(r->inv, id);
    if (r->group && r->request->given_up)
        r->group = select_given_up(r);

    r->name = name;
    r->survivor = r->partner = NULL;
    for (const struct inventory_member *m = r->group ? r->group->members : NULL; m; m = m->next) {
        const struct inventory_member *s = r->survivor;
        if (s && s->disk == m->disk && member_is_witness(&m->row.identity))
            continue; /* The disk also has a copy. */

        /* The disk of --from wins. Otherwise the usable member with the highest commit does. */
        bool is_better = s && s->disk != r->disk && recovery_can_survive(m) &&
                         (!recovery_can_survive(s) || m->row.commit > s->row.commit);
        if (!s || m->disk == r->disk || is_better)
            r->survivor = m;
    }
}

/* Compares incomplete copies. A voter lacks only recent writes, while a learner may lack anything.
 */
static bool lacks_less(const struct inventory_member *a, const struct inventory_member *b)
{
    bool votes = membership_has_voter(&a->group->membership, &a->row.identity);
    if (votes != membership_has_voter(&b->group->membership, &b->row.identity))
        return votes;
    return a->row.resync_left_bytes != b->row.resync_left_bytes
               ? a->row.resync_left_bytes < b->row.resync_left_bytes
               : a->row.commit > b->row.commit;
}

/* Prefers a member with all data, then a member that is still listed, and then the better log. A
 * member that is no longer listed has old data, which is still better than none. */
static void choose_best_survivor(struct recovery *r)
{
    struct why ignored; /* recovery_check_survivor() reports a disk that cannot be asked. */
    for (const struct inventory_member *m = r->group->members; m; m = m->next) {
        const struct inventory_member *s = r->survivor;
        if (recovery_has_some_data(m) && !recovery_has_all_data(s)) {
            bool is_less_incomplete =
                !recovery_has_some_data(s) || (s->disk != r->disk && lacks_less(m, s));
            if (is_less_incomplete)
                r->survivor = m;
        }

        if (m == r->survivor || !recovery_has_all_data(m))
            continue;
        json_t *own = recovery_ask_member(r, r->survivor, &ignored),
               *other = recovery_ask_member(r, m, &ignored);
        if (!recovery_has_all_data(r->survivor) ||
            (recovery_can_survive(m) &&
             (!recovery_can_survive(r->survivor) || recovery_has_better_log(other, own))))
            r->survivor = m;
        json_decref(own);
        json_decref(other);
    }
}

/* Founds an empty part in place of a part without a survivor, if --zero-lost allows that. */
static int replace_lost(const struct recovery *r, const struct membership *lead, uint32_t index,
                        struct why *why)
{
    const char *name = lead->label.name;
    if (recovery_check_no_resync(r, why) < 0)
        return -1;

    if (!r->request->zeroes_lost)
        return why_set(why,
                       "%s of part %u of %s; start its disks, or give up its data with --volume %s "
                       "--zero-lost. If a disk refuses to start, first %s",
                       recovery_is_coded(r) ? "no two disks that answer have matching fragments"
                                            : "no disk that answers has data",
                       index, name, name, recovery_advice_to_export);

    printf("%s: part %u has no survivor, so it will read as %s, and its part of each snapshot is "
           "lost\n",
           name, index, lead->label.base.group ? "the base of the clone" : "zeroes");
    if (index == 0)
        printf(
            "%s: warning: this part has described the volume. The volume and its "
            "snapshots will have a size of %llu bytes. Set its clients, limits and class again\n",
            name, (unsigned long long)lead->size_blocks * BLOCK_SIZE);

    if (!r->request->accepted)
        return 0;

    outcome_if_interrupted("%s", recovery_outcome_unknown);
    int err = parts_found_anew(r->inv, lead, index, recovery_next_count(r), why);
    *r->has_recovered |= !err;
    return err;
}

/* The lead group comes last, so that no client uses the volume before all its groups are recovered.
 */
static int recover_parts(struct recovery *r, const struct membership *lead, struct why *why)
{
    const struct inventory_member *source[LAYOUT_GROUPS_MAX];
    struct layout layout = layout_of(0, &lead->label);
    unsigned n = 0, n_failed = 0;
    for (uint32_t i = layout.n_groups; i-- > 0;) {
        enter_group(r, layout_group(&layout, i), layout_part_name(lead->label.name, i));
        source[i] = r->request->given_up ? NULL : r->survivor;
        if (r->group ? recovery_check_need(r, &(struct why){""}) < 0 : r->request->given_up)
            continue;

        n++;
        parts_print_range(lead, i);
        if (r->group && !recovery_is_coded(r))
            choose_best_survivor(r);
        if (recovery_is_coded(r) && recovery_choose_pair(r, why) < 0)
            return -1;

        bool survives = recovery_is_coded(r) ? r->partner != NULL
                                             : r->survivor && recovery_has_some_data(r->survivor);
        /* A coded part has a snapshot for certain only if its older member has it. */
        const struct inventory_member *oldest = recovery_is_coded(r) ? r->partner : r->survivor;
        source[i] =
            oldest && recovery_has_all_data(oldest) && !r->request->given_up ? oldest : NULL;

        if ((survives ? recover_group(r, why) : replace_lost(r, lead, i, why)) < 0) {
            printf("%s: failed: %s\n", r->name.s, why->text);
            n_failed++;
        }
    }

    if (n == 0)
        return why_set(why, "all parts of %s have a majority%s, so no recovery is needed",
                       lead->label.name,
                       label_is_coded(&lead->label) ? " or get it by a running resync" : "");

    if (!r->request->given_up)
        parts_print_outcome(r->inv, lead, source);
    else if (n < layout.n_groups)
        printf("%s: warning: the result is NOT crash-consistent, because only %u of the %u parts "
               "have a given-up replica that answers\n",
               lead->label.name, n, layout.n_groups);
    return n_failed ? why_set(why,
                              "%u of the %u parts of %s that lack a majority cannot be recovered, "
                              "as listed above",
                              n_failed, n, lead->label.name)
                    : 0;
}

/* The present replicas are a majority, so nothing else would stop their holder. */
static int check_no_holder(const struct recovery *r, uint64_t id, struct why *why)
{
    const struct inventory_group *lead = inventory_find_group(r->inv, id);
    for (const struct inventory_member *m = lead ? lead->members : NULL; m; m = m->next)
        if (inventory_member_works(m) && m->row.leased)
            return why_set(why,
                           "%s has a lease of %s; detach the volume or stop that front end, %sand "
                           "run this command again in a few seconds",
                           m->row.holder, lead->membership.label.name,
                           lead->membership.label.mirror_role == MIRROR_PRIMARY
                               ? "raise --every of its mirror to a minute at the other site, "
                               : "");
    return 0;
}

static int recover_volume(struct recovery *r, uint64_t id, struct why *why)
{
    struct membership lead = parts_find_lead(r->inv, id);
    if (r->request->given_up && check_no_holder(r, id, why) < 0)
        return -1;

    if (layout_count_groups(&lead.label) > 1)
        return recover_parts(r, &lead, why);

    enter_group(r, id, layout_part_name(lead.label.name, 0));
    if (!r->survivor || recovery_check_need(r, why) < 0)
        return -1;

    if (!r->disk && !recovery_is_coded(r))
        choose_best_survivor(r);
    if (recovery_is_coded(r) && recovery_choose_pair(r, why) < 0)
        return -1;
    return recover_group(r, why);
}

/* ---- selecting volumes ---- */

/* Makes the group the current one, and returns the id of its volume. Returns 0 if the group is not
 * on the disk of --from, or is of no use any more. */
static uint64_t enter_candidate(struct recovery *r, const struct inventory_group *g)
{
    uint64_t volume = label_volume(&g->membership.label, g->id);
    const struct inventory_group *lead = inventory_find_group(r->inv, volume);
    const struct label *label = &(lead ? lead : g)->membership.label;
    enter_group(r, g->id, layout_part_name(label->name, 0));
    bool is_useful = label->state != LABEL_DELETED &&
                     (!(label->flags & LABEL_CATALOG) || g == inventory_find_catalog(r->inv));
    return r->survivor && is_useful && (!r->disk || r->survivor->disk == r->disk) ? volume : 0;
}

static const char *search_scope_text(const struct recovery *r)
{
    return r->disk ? r->request->from : "the reachable part of the cluster";
}

static int recover_one(struct recovery *r, struct why *why)
{
    const char *name = r->request->volume;
    uint64_t found = 0;
    for (uint32_t i = 0; i < r->inv->n_groups; i++) {
        uint64_t volume = enter_candidate(r, r->inv->groups[i]);
        char id[24];
        snprintf(id, sizeof id, "%llu", (unsigned long long)volume);
        bool has_name = volume != 0 && (strcmp(name, r->name.s) == 0 || strcmp(name, id) == 0);
        if (!has_name)
            continue;

        if (found != 0 && found != volume)
            return why_set(why,
                           "%s has several volumes named %s; give the id %llu or %s to --volume",
                           search_scope_text(r), name, (unsigned long long)found, id);
        found = volume;
    }

    if (found == 0 && r->request->given_up)
        return why_set(why, "%s has no replica of %s that a recovery has given up",
                       search_scope_text(r), name);
    if (found == 0)
        return why_set(why, "%s has no data of %s; recover from another disk", search_scope_text(r),
                       name);
    return recover_volume(r, found, why);
}

static int recover_all(struct recovery *r, struct why *why)
{
    struct hash done = {0};
    unsigned n = 0, n_failed = 0;
    for (uint32_t i = 0; i < r->inv->n_groups; i++) {
        uint64_t volume = enter_candidate(r, r->inv->groups[i]);
        if (volume == 0 || hash_get(&done, volume))
            continue;

        bool is_former_member =
            !recovery_is_coded(r) &&
            !membership_lists(&r->group->membership, &r->survivor->row.identity);
        if (is_former_member || recovery_check_need(r, &(struct why){""}) < 0)
            continue;

        hash_put(&done, volume, r);
        n++;
        if (recover_volume(r, volume, why) < 0) {
            printf("%s: failed: %s\n", r->name.s, why->text);
            n_failed++;
        }
    }
    hash_free(&done);

    if (n == 0)
        return why_set(why,
                       "%s has no volume that lacks a majority, so there is nothing to recover",
                       search_scope_text(r));
    return n_failed
               ? why_append(why, "%u of %u recoveries have failed, as listed above", n_failed, n)
               : 0;
}

int recovery_run(const struct inventory *inv, const struct recovery_request *request,
                 bool *has_recovered, struct why *why)
{
    struct recovery r = {.inv = inv,
                         .has_recovered = has_recovered,
                         .request = request,
                         .leases_end_ms =
                             clock_now_ms() + 2 * (uint64_t)book_settings(inv->book).lease_ms};

    /* A new disk may have taken over the name of a lost disk, so a disk that answers is preferred.
     */
    for (uint32_t i = 0; request->from && i < inv->disks.n; i++)
        if (strcmp(inv->disks.at[i]->node.name, request->from) == 0 && !(r.disk && r.disk->up))
            r.disk = inv->disks.at[i];

    if (request->from && !r.disk)
        return why_set(why, "the cluster has no disk %s; qbd status lists the disks",
                       request->from);
    if (r.disk && !r.disk->up)
        return why_set(why,
                       "%s does not answer (%s); start it, because the recovery uses its data. If "
                       "it was removed or has lost its host, run qbd disk adopt DRIVE",
                       request->from, r.disk->why.text);

    return request->volume ? recover_one(&r, why) : recover_all(&r, why);
}
