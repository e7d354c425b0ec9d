/* SPDX-License-Identifier: Apache-2.0 */
/* Reports the scrub's progress and findings in STATUS (docs/guide/monitoring.md). */
#include <jansson.h>

#include "replica/scrub/scrub_internal.h"

static json_t *ranges_json(const struct scrub_list *l)
{
    json_t *a = json_array();
    for (uint32_t i = 0; i < l->n && i < SCRUB_NAMED_MAX; i++) {
        const struct scrub_range *r = &l->range[i];
        json_t *o =
            json_pack("{s:I, s:I, s:I, s:b}", "group", (json_int_t)r->group, "block",
                      (json_int_t)r->block, "blocks", (json_int_t)r->nblocks, "lost", r->lost);
        if (r->view)
            json_object_set_new(o, "snapshot_slot", json_integer((json_int_t)r->view));
        json_array_append_new(a, o);
    }
    return a;
}

/* Returns the fields that running and finished passes have in common. */
static json_t *report_json(const struct scrub_report *rep)
{
    return json_pack(
        "{s:I, s:b, s:I, s:I, s:I, s:I, s:I, s:I, s:I, s:I, s:I, s:I}", "pass", (json_int_t)rep->id,
        "asked", rep->asked, "total_bytes", (json_int_t)rep->total_bytes, "done_bytes",
        (json_int_t)rep->done_bytes, "verified_bytes", (json_int_t)rep->verified_bytes,
        "bad_blocks", (json_int_t)(rep->bad_blocks + rep->divergent_blocks), "lost_blocks",
        (json_int_t)rep->lost_blocks, "divergent_blocks", (json_int_t)rep->divergent_blocks,
        "rewritten_pages", (json_int_t)rep->rewritten_pages, "undecided_blocks",
        (json_int_t)rep->undecided.blocks, "compared_chunks", (json_int_t)rep->compared_chunks,
        "skipped_chunks", (json_int_t)rep->skipped_chunks);
}

static json_t *last_json(const struct scrub_report *rep)
{
    json_t *o = report_json(rep);
    uint64_t found = rep->bad_blocks + rep->lost_blocks + rep->divergent_blocks,
             left = rep->found.blocks;
    json_object_set_new(o, "repaired_blocks",
                        json_integer((json_int_t)(found > left ? found - left : 0)));
    json_object_set_new(o, "unrepaired_blocks", json_integer((json_int_t)left));
    json_object_set_new(o, "unrepaired", ranges_json(&rep->found));
    json_object_set_new(o, "undecided", ranges_json(&rep->undecided));
    json_object_set_new(o, "finished_at", json_integer((json_int_t)rep->finished_at));
    return o;
}

static bool names_group(const struct scrub_list *l, uint64_t group)
{
    for (uint32_t i = 0; i < l->n && i < SCRUB_NAMED_MAX; i++)
        if (l->range[i].group == group)
            return true;
    return false;
}

bool scrub_has_findings(const struct replica_group *g)
{
    const struct scrub_report *last = &g->replica->scrub->last;
    return names_group(&last->found, g->id) || names_group(&last->undecided, g->id);
}

json_t *scrub_json(const struct replica *r, struct replica_group *const *listed, unsigned n)
{
    const struct scrub *sc = r->scrub;
    json_t *o = json_object(), *groups = json_array();
    json_object_set_new(o, "state",
                        json_string(sc->state != SCRUB_IDLE   ? "running"
                                    : sc->background_rate > 0 ? "waiting"
                                                              : "off"));
    if (sc->state != SCRUB_IDLE) {
        json_t *now = report_json(&sc->now);
        json_object_set_new(now, "rate_bytes_per_s", json_integer((json_int_t)sc->rate));
        json_object_set_new(now, "group", json_integer((json_int_t)sc->group));
        json_object_set_new(o, "now", now);
    }
    if (sc->last.id != 0)
        json_object_set_new(o, "last", last_json(&sc->last));
    for (unsigned i = 0; i < n; i++) {
        const struct replica_group *g = listed[i];
        struct store_scrub_place p;
        store_scrub_place(r->store, g->id, &p);
        json_array_append_new(groups, json_pack("{s:I, s:I, s:I}", "group", (json_int_t)g->id,
                                                "passes", (json_int_t)p.passes, "last_done_at",
                                                (json_int_t)p.done_at));
    }
    json_object_set_new(o, "groups", groups);
    return o;
}
