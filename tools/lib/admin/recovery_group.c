/* SPDX-License-Identifier: Apache-2.0 */
/* Prints what the recovery of one group gives up, and makes its survivor the only voter. */
#include <stdio.h>
#include <time.h>

#include "base/util/uuid.h"
#include "tools/lib/admin/client.h"
#include "tools/lib/admin/recovery_internal.h"
#include "tools/lib/common/outcome.h"

#define CLOCK_MAX_S 4000000000u /* A wrong clock must leave room for further recoveries. */

const char recovery_outcome_unknown[] =
    "the recovery may still take effect, so do not start the disks that were given up. It is safe "
    "to run the same command again";

/* Prints that a member is given up, unless the recovery keeps it. It fails for a disk that the
 * address book lacks, because that disk cannot be asked. It may be healthy, and the book may be
 * old. */
static int announce_given_up(const struct recovery *r, const struct uuid *member, struct why *why)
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

int recovery_describe(const struct recovery *r, struct why *why)
{
    const struct member_row *row = &r->survivor->row;
    const struct membership *m = &r->group->membership;
    json_auto_t *status = recovery_ask_member(r, r->survivor, why);
    if (!status)
        return -1;

    /* A recovery ends the log before its first lost entry. */
    bool is_damaged = json_count(status, "lost_slots") > 0;
    uint64_t last = is_damaged ? json_count(json_object_get(status, "whole"), "slot") : row->last;
    printf("%s: it will be recovered from the data of %s, up to slot %llu; the log is known to be "
           "committed up to slot %llu\n",
           r->name.s, r->survivor->disk->node.name, (unsigned long long)last,
           (unsigned long long)row->commit);

    if (is_damaged)
        printf("%s: warning: the next entry of that log is damaged, so the writes from there up to "
               "slot %llu are discarded\n",
               r->name.s, (unsigned long long)row->last);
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
        if (announce_given_up(r, i < m->n_voters ? &m->voter[i] : &m->learner[i - m->n_voters],
                              why) < 0)
            return -1;
    return 0;
}

/* ---- the recovery ---- */

int recovery_wait_until_durable(const struct recovery *r, uint32_t recoveries, struct why *why)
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

uint32_t recovery_next_count(const struct recovery *r)
{
    uint64_t now_s = min_u64((uint64_t)time(NULL), CLOCK_MAX_S);
    const struct inventory_group *g = r->group ? inventory_find_group(r->inv, r->group->id) : NULL;
    return (uint32_t)max_u64(g ? g->membership.label.recoveries + 1 : 1, now_s);
}

int recovery_perform(const struct recovery *r, struct why *why)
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
