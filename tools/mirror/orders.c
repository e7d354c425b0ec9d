/* SPDX-License-Identifier: Apache-2.0 */
/* A run with an order of the operator: a demotion or a promotion. */
#include "tools/mirror/run_internal.h"

static bool is_current(const struct run_volume *v)
{
    return !json_flag(v->at[HERE], "is_left_behind");
}

int run_demote(struct run *r, struct why *why)
{
    const char *id = json_text(r->record, "order_id");
    if (run_count_role(r, HERE, MIRROR_DEMOTED) == r->n && run_check_one_instant(r, why) == 0)
        return 0;

    /* Only the holders know the connected clients, and may refuse because of them. A dry run finds
     * such a refusal before the first change. */
    for_each_volume(v, r)
        if (!run_post(r, HERE, "demote",
                      json_pack("{ss ss ss sb}", "volume", v->name, "token", v->token, "snapshot",
                                id, "dry_run", true),
                      why))
            return -1;

    /* All volumes take a snapshot with the order's id. An earlier run may have demoted some of
     * them. */
    for_each_volume(v, r)
        if (strcmp(run_last_id(v, HERE), id) != 0 && run_change(r, v, "demote", id, why) < 0)
            return -1;

    json_put_count(r->memory, "here", run_count_recoveries(r, HERE));
    return 0;
}

/* Y7: the last round may take hours, during which an operator may call the switch off. The
 * hand-over prevents that from now on, and the listing shows whether it has happened before. */
static int check_still_demoted(struct run *r, struct why *why)
{
    if (!run_post(r, THERE, "hand-over", json_object(), why) || run_list_there(r, why) < 0)
        return why_append(why, "if that site is lost, use --force");

    for_each_volume(v, r)
        if (!run_has_role(v, THERE, MIRROR_DEMOTED) ||
            strcmp(run_last_id(v, THERE), r->newest) != 0)
            return why_set(why,
                           "the switch was called off at site %s, so this site stays a secondary; "
                           "to switch, demote that site again",
                           json_text(r->record, "site"));
    return 0;
}

/* Y7: a planned promotion first fetches the last writes from a demoted site. */
static int prepare_switch(struct run *r, struct why *why)
{
    if (run_list_offered(r, why) < 0)
        return why_append(why, "if that site is lost, use --force");

    if (run_count_role(r, THERE, MIRROR_DEMOTED) < r->n)
        return why_set(why,
                       "site %s is not demoted; run `qbd mirror demote` there, or use --force to "
                       "continue from the data of this site",
                       json_text(r->record, "site"));
    if (json_object_size(json_object_get(r->listing[THERE], "volumes")) > r->n)
        return why_set(why,
                       "the mirror has more volumes at site %s; undelete them here, or run `qbd "
                       "mirror add` here with the list that `qbd mirror list` shows there",
                       json_text(r->record, "site"));

    if (run_create_secondaries(r, why) < 0 || run_catch_up(r, why) < 0 || run_list_here(r, why) < 0)
        return -1;
    run_select_volumes(r, is_current);
    return check_still_demoted(r, why);
}

/* Checks that this demoted site may become the primary again, because the other one cannot be.
 *
 * Y7: while this order exists, the other site gets no hand-over. If it has had one, it must confirm
 * that its promotion has ended without an effect. */
static int check_call_off(struct run *r, struct why *why)
{
    const char *site = json_text(r->record, "site");
    bool has_answered = run_ask_for_listing(r, why) == 0;
    unsigned n_secondaries =
        run_count_role(r, THERE, MIRROR_RECEIVING) + run_count_role(r, THERE, MIRROR_COMPLETE);

    if (run_count_role(r, THERE, MIRROR_PRIMARY) > 0)
        return why_set(
            why, "site %s is the primary now; to switch back, demote it, and promote this site",
            site);

    /* Either there was no hand-over, or the other site is a secondary without an order. */
    if (json_flag(r->record, "may_call_off") ||
        (n_secondaries == r->n && !json_flag(r->listing[THERE], "has_order")))
        return 0;
    return why_set(why, "site %s may have been promoted; %s", site,
                   has_answered
                       ? "cancel its promotion first, or switch back with `qbd mirror promote`"
                       : "it does not answer, so try again, or use --force if it is lost");
}

/* Y10: all volumes return to the newest snapshot that all have. Newer snapshots are deleted, so
 * that a later run chooses the same one for the volumes that this run leaves, and so that the
 * rollback can overwrite their blocks. */
static int delete_newer_snapshots(struct run *r, struct run_volume *v, struct why *why)
{
    const json_t *rows = run_rows_of(v, HERE);
    size_t newer = json_array_size(rows);
    while (newer > 0 && strcmp(run_id_at(rows, newer - 1), r->newest) != 0)
        newer--;

    /* The volume first becomes receiving. A later run would otherwise assume that it equals its
     * newest remaining snapshot. */
    if (newer < json_array_size(rows) && run_change(r, v, "begin", "", why) < 0)
        return -1;
    return run_delete_rows(r, v, HERE, rows, newer, why);
}

int run_promote(struct run *r, struct why *why)
{
    /* A primary among the volumes means that an earlier run has already passed these checks. */
    bool has_begun = run_count_role(r, HERE, MIRROR_PRIMARY) > 0;
    if (!has_begun && !json_flag(r->record, "force") &&
        (json_flag(r->record, "calls_off") ? check_call_off : prepare_switch)(r, why) < 0)
        return -1;

    /* A mirror leaves out its new volumes, provided that the others have a common snapshot. Without
     * a mirror, the operator has named each volume, so all must be usable. */
    run_select_volumes(r, is_current);
    bool needs_all = !*json_text(r->record, "site") || (!*r->newest && !has_begun);
    for_each_volume(v, r)
        if (needs_all && !run_is_established(v) && !run_has_role(v, HERE, MIRROR_PRIMARY))
            return why_set(why,
                           "volume %s has not ended its first round, so it has no usable data; "
                           "run `qbd mirror remove`, and promote only the other volumes",
                           v->name);

    if (r->n == 0)
        return why_set(why, "all volumes of the mirror are paused; see `qbd mirror list`");
    if (run_check_one_instant(r, why) < 0)
        return -1;

    /* The new tokens prove that the listing is still true, and end the commands of earlier runs. */
    for_each_volume(v, r)
        if (run_is_established(v) && run_change(r, v, "fence", "", why) < 0)
            return -1;

    if (run_delete_partial_snapshots(r, why) < 0)
        return -1;
    for_each_volume(v, r)
        if (run_is_established(v) && delete_newer_snapshots(r, v, why) < 0)
            return -1;

    /* Y10: all volumes return to their common snapshot before the first one changes its role. */
    for_each_volume(v, r)
        if (run_is_established(v) && run_restore_newest(r, v, why) < 0)
            return -1;
    for_each_volume(v, r)
        if (run_is_established(v) && run_change(r, v, "promote", "", why) < 0)
            return -1;

    run_clear_undo(r);
    return 0;
}
