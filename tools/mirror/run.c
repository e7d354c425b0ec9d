/* SPDX-License-Identifier: Apache-2.0 */
/* Begins and ends a run: see run.h.
 *
 * A run leaves these members in the record's `memory`. Their loss only causes further work:
 *
 *   here, there   the counts of recoveries of both sites at the last round
 *   verified_s    the time whose slice of the volumes was compared last
 *   repairs       the sites may differ outside the changes, so the next round uses no base
 *   history       a checksum of the volumes for which the schedule was set
 *   written, trimmed     the bytes that unfinished rounds have changed, which a promotion undoes */
#include "tools/mirror/run_internal.h"

/* Sends the result of the run to the leader. Returns `err`, or -1 if that report fails. */
static int report_end(struct run *r, int err, struct why *why)
{
    struct why report_failure;
    json_t *body = json_pack("{so sI}", "error", json_lossy_string(err ? why->text : ""), "bytes",
                             (json_int_t)r->bytes);

    /* The other site also learns of a failed round, if it has answered during this run. */
    bool has_failed_round =
        err && run_count_role(r, HERE, MIRROR_PRIMARY) == 0 && !*json_text(r->record, "order");
    if (has_failed_round && r->listing[THERE]) {
        json_put_count(body, "every_s", json_count(r->listing[HERE], "every_s"));
        r->peer_answer = run_post(r, THERE, "report", json_copy(body), &report_failure);
    }

    json_put_count(body, "wanted_every_s", json_count(r->peer_answer, "wanted_every_s"));
    if (r->record)
        json_object_set(body, "memory", r->memory);
    if (r->volume->at[THERE]) {
        json_put_flag(body, "peer_is_primary", run_count_role(r, THERE, MIRROR_PRIMARY) > 0);
        json_object_set_new(body, "managers",
                            json_sprintf("%.1024s", json_text(r->listing[THERE], "managers")));
    }

    /* A site that does not answer may have a new address. An order must not wait for a lookup. */
    if (r->io->look_up_names && r->record && !*json_text(r->record, "order"))
        json_object_set_new(body, "saved_names", r->io->look_up_names(r->io, !r->listing[THERE]));

    return run_post(r, HERE, "end", body, err ? &report_failure : why) ? err : -1;
}

int mirror_run(struct mirror_io *io, const char *id, struct why *why)
{
    struct run r = {.io = io,
                    .id = id,
                    .replies = json_array(),
                    .names = json_array(),
                    .memory = json_object()};

    int err = run_list_here(&r, why);
    if (!err && io->recall_names)
        io->recall_names(json_object_get(r.listing[HERE], "saved_names"));
    if (!err)
        err = json_text_is(r.record, "order", "demote")    ? run_demote(&r, why)
              : json_text_is(r.record, "order", "promote") ? run_promote(&r, why)
                                                           : run_follow(&r, why);

    err = report_end(&r, err, why);

    json_decref(r.replies);
    json_decref(r.names);
    json_decref(r.memory);
    return err;
}
