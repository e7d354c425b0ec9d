/* SPDX-License-Identifier: Apache-2.0 */
/* Decides whether a group needs a recovery, and whether its survivor is the best one. It changes
 * nothing on any disk. */
#include <stdio.h>

#include "base/process/shell.h"
#include "base/util/uuid.h"
#include "tools/lib/admin/client.h"
#include "tools/lib/admin/recovery_internal.h"
#include "tools/lib/admin/recovery_parts.h"

const char recovery_advice_to_export[] =
    "stop the disks and copy the volume out with `qbd-replica export`";

json_t *recovery_ask_member(const struct recovery *r, const struct inventory_member *m,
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
    return inventory_member_answers(m) && (m->row.flags & MEMBER_COMPLETE);
}

bool recovery_has_all_data(const struct inventory_member *m)
{
    return m->row.flags &
           (member_is_witness(&m->row.identity) ? MEMBER_CAN_BECOME_COPY : MEMBER_COMPLETE);
}

bool recovery_has_some_data(const struct inventory_member *m)
{
    return recovery_has_all_data(m) || (m->row.commit > 0 && !member_is_witness(&m->row.identity));
}

bool recovery_can_survive(const struct inventory_member *m)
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

bool recovery_is_coded(const struct recovery *r)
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

int recovery_check_no_resync(const struct recovery *r, struct why *why)
{
    /* A recovered coded group needs its resync as much as before. */
    const struct inventory_member *fetching = find_fetching_voter(r);
    if (fetching && lacks_room(r, fetching))
        return why_set(why,
                       "%s is too full for the writes of %s that it has missed, and a recovery "
                       "cannot change that. Enlarge it with `%s`, or %s",
                       fetching->disk->node.name, r->name.s,
                       shell_command("qbd disk grow %s", fetching->disk->node.name).s,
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

/* Returns true if the only voter has lost entries of its log. The holder waits for them (P3). */
static bool only_voter_is_damaged(const struct recovery *r)
{
    const struct membership *m = &r->group->membership;
    const struct inventory_member *voter = inventory_find_member(r->group, &m->voter[0]);
    if (m->n_voters != 1 || !voter || !(voter->row.flags & MEMBER_BEHIND))
        return false;

    json_auto_t *status = recovery_ask_member(r, voter, &(struct why){""});
    return json_count(status, "lost_slots") > 0;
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

int recovery_check_need(const struct recovery *r, struct why *why)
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
    if (!membership_has_quorum(m, working) || change_is_stuck(r) || only_voter_is_damaged(r))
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

bool recovery_has_better_log(json_t *a, json_t *b)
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
        return why_set(why, "%s has not said which data of %s it lacks; run this command again",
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

int recovery_check_survivor(const struct recovery *r, struct why *why)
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
