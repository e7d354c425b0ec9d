/* SPDX-License-Identifier: Apache-2.0 */
/* See mirror_steps.h. */
#include "tests/lib/manager/mirror_steps.h"

#include <stdlib.h>

static unsigned seed;

void start_drawing(void)
{
    seed = getenv("QBD_SEED") ? (unsigned)strtoul(getenv("QBD_SEED"), NULL, 10) : 1;
}

unsigned draw(unsigned n)
{
    return (unsigned)rand_r(&seed) % n;
}

void must_order(unsigned site, const char *order, bool force)
{
    if (!order_at(site, order, force))
        fail_msg("%s has failed: %s", order, run_result.why.text);
}

void expect_words(const char *text, const char *words)
{
    if (!text || !strstr(text, words))
        fail_msg("'%s' lacks '%s'", text ? text : "(success)", words);
}

void write_both(unsigned site, unsigned cell)
{
    write_cell(site, 0, cell % CELLS);
    write_cell(site, 1, cell % CELLS);
}

void die_at(unsigned site, const char *step, const char *volume)
{
    run_faults = (struct run_faults){.dies_at_step = step, .dies_at_volume = volume};
    assert_false(run_at(site));
    assert_true(run_result.has_died);
}

json_t *snapshots_named(unsigned site, const char *volume, const char *prefix)
{
    json_t *all = snapshots_of(site, volume), *found = json_array(), *s;
    size_t i;
    json_array_foreach(all, i, s)
        if (strstr(json_text(s, "name"), prefix) && !strstr(json_text(s, "name"), "partial"))
            json_array_insert(found, 0, s);
    return found;
}

const char *newest(unsigned site, const char *key)
{
    return json_text(json_array_get(snapshots_named(site, "db", "mirror-"), 0), key);
}

void catch_up(unsigned site)
{
    struct why suffix;
    must_run_at(site);
    why_set(&suffix, "@%s", newest(site, "name"));
    expect_image(site, suffix.text, last_written[!site]);
}

void force_promotion(unsigned site)
{
    run_faults.is_link_down = true;
    must_order(site, "promote", true);
    expect_one_instant(site);
}

void bring_back(unsigned site)
{
    write_both(site, 0);
    write_cell(site, 0, 1);
    write_both(!site, 0);
    must_order(site, "demote", true);
    catch_up(site);
    expect_diverged(site, last_written[site]);
}

void set_clock_ahead(unsigned site, int64_t seconds)
{
    rig_select(site);
    for (unsigned i = 0; i < 6; i++)
        sim_set_wall_error(cluster->frontend[i].first_reactor, seconds * (int64_t)NS_PER_S);
    for (unsigned i = 0; i < 3; i++)
        sim_set_wall_error(cluster->node[i].first_reactor, seconds * (int64_t)NS_PER_S);
    pass_s(5);
}

void offer_new_volume(void)
{
    assert_null(refusal_of(A, "POST /v1/volumes {'name':'new','size_bytes':4096}"));
    ask("POST /v1/mirrors {" LONG_LIST ",'to':'b'}");
}
