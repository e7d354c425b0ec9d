/* SPDX-License-Identifier: Apache-2.0 */
/* A run without an order. It decides whether this site follows the other one, and needs a round. */
#include "tools/mirror/run_internal.h"

/* Returns true if a round would change nothing. */
static bool is_up_to_date(struct run *r)
{
    bool is_equal =
        run_is_complete(r) && !json_flag(r->memory, "repairs") && !run_was_recovered(r, THERE);

    /* Each round fetches the lost ranges again, so a volume that has some needs a round. */
    for_each_volume(v, r) {
        bool has_same_snapshot = strcmp(run_last_id(v, THERE), r->newest) == 0;
        bool is_unchanged_there =
            run_has_role(v, THERE, MIRROR_DEMOTED) || json_flag(v->at[THERE], "is_idle");
        is_equal &= !v->recorded && has_same_snapshot && is_unchanged_there;
    }

    /* The comparison cannot read a snapshot that the other site has turned into a bookmark. After a
     * day without a comparison, a round therefore takes a new snapshot. */
    return is_equal && (run_can_verify(r) || run_unverified_s(r) < DAY_S);
}

/* Y8: a site follows a primary or a demoted site. Two demoted sites must not exchange their
 * contents, so only the one whose last snapshot the other has follows. */
static int check_source(struct run *r, struct why *why)
{
    const char *site = json_text(r->record, "site");
    if (run_count_role(r, THERE, MIRROR_PRIMARY) == r->n)
        return 0;

    if (run_count_role(r, THERE, MIRROR_DEMOTED) < r->n)
        return why_set(why,
                       "site %s is neither a primary nor demoted; promote the site with the newer "
                       "data, with --force if it was demoted",
                       site);

    for_each_volume(v, r) {
        if (strcmp(run_last_id(v, THERE), run_last_id(r->volume, THERE)) != 0)
            return why_set(why, "site %s has not demoted the volumes together; demote them again",
                           site);
        if (run_has_role(v, HERE, MIRROR_DEMOTED) && strcmp(v->base, r->newest) != 0)
            return why_set(why,
                           "both sites are demoted, and site %s lacks the last writes of this one; "
                           "promote the site that you want to keep with --force",
                           site);
    }
    return 0;
}

int run_catch_up(struct run *r, struct why *why)
{
    const uint64_t synced_ms[] = {json_count(r->listing[HERE], "now_ms"),
                                  json_count(r->listing[THERE], "now_ms")};

    if (check_source(r, why) < 0 ||
        (run_count_role(r, HERE, MIRROR_DEMOTED) > 0 && run_check_one_instant(r, why) < 0))
        return -1;

    if (is_up_to_date(r))
        return run_report_round(r, synced_ms, why);
    return run_round(r, why) < 0 || run_report_round(r, synced_ms, why) < 0 ? -1 : 1;
}

int run_follow(struct run *r, struct why *why)
{
    unsigned n_primaries = run_count_role(r, HERE, MIRROR_PRIMARY);
    if (n_primaries > 0 && n_primaries < r->n)
        return why_set(why, "only some volumes are primaries; repeat the promotion or demotion");

    if (run_list_offered(r, why) < 0)
        return -1;

    /* A primary only lists the other site. A demoted site has nothing to fetch while the other one
     * is still its secondary. */
    if (n_primaries > 0 || (run_is_followed(r) && run_count_role(r, HERE, MIRROR_DEMOTED) == r->n))
        return 0;

    /* A round changes the snapshots, so the upkeep after it needs new listings. */
    int n_rounds = run_create_secondaries(r, why) < 0 ? -1 : run_catch_up(r, why);
    if (n_rounds < 0 || (n_rounds > 0 && run_list_both(r, why) < 0))
        return -1;

    if (run_delete_partial_snapshots(r, why) < 0)
        return -1;
    return run_tidy(r, why) < 0 || run_verify_slice(r, why) < 0 ? -1 : run_keep_history(r, why);
}
