/* SPDX-License-Identifier: Apache-2.0 */
/* Recovers a coded group, which needs two survivors (E14 in docs/internals/erasure.md). */
#include <stdio.h>

#include "base/process/shell.h"
#include "base/proto/pair_recovery.h"
#include "base/util/uuid.h"
#include "tools/lib/admin/client.h"
#include "tools/lib/admin/recovery_internal.h"
#include "tools/lib/common/outcome.h"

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

int recovery_choose_pair(struct recovery *r, struct why *why)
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
               "the writes that it has missed. If they do not fit, run `%s`, or %s\n",
               r->name.s, partner, shell_command("qbd disk grow %s", partner).s,
               recovery_advice_to_export);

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

int recovery_run_pair(const struct recovery *r, struct why *why)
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
