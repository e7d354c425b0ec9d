/* SPDX-License-Identifier: Apache-2.0 */
/* The state and the log of a volume whose replicas are absent, or are not the expected ones. */
#include <stdio.h>
#include <stdlib.h>

#include <errno.h>

#include "base/log/log.h"
#include "tests/lib/nbdserver/volume_harness.h"
#include "tests/lib/test.h"

struct said {
    const char *text;
    unsigned n;
};

static void count_said(void *user, enum log_level level, const char *text)
{
    struct said *said = user;
    for (; said->text; said++)
        said->n += strstr(text, said->text) != NULL;
}

TEST(volume_that_was_never_created)
{
    struct rig *rig = rig_new(170);
    struct said said[] = {{"volume vol0 does not exist on a majority of its replicas: it was moved "
                           "or deleted; see qbd status",
                           0},
                          {NULL, 0}};
    log_set_sink(count_said, said);
    rig->replica[0].absent = true; /* one new disk is not a volume that does not exist */
    for (unsigned i = 1; i < REPLICAS; i++)
        cut(rig, 0, i);
    rig_start_frontend(rig, 0, 0);
    sim_run_for(rig->world, 10 * NS_PER_S);
    assert_int_equal(said[0].n, 0);
    rig->replica[1].absent = true;
    heal(rig, 0, 1);
    sim_run_for(rig->world, 30 * NS_PER_S);
    assert_int_equal(said[0].n, 1);
    assert_string_equal(rig->frontend[0].export->state, said[0].text);
    assert_false(rig->frontend[0].export->attached);
    rig->replica[0].absent = rig->replica[1].absent = false; /* created */
    rig_attach(rig, 0);
    assert_string_equal(rig->frontend[0].export->state, "volume vol0 is being served");
    rig_free(rig);
}

TEST(loss_and_return_of_the_majority_are_logged_once)
{
    struct rig *rig = rig_attached(171);
    struct said said[] = {{"volume vol0: no majority of the replicas answers; requests wait", 0},
                          {"volume vol0 is available again after ", 0},
                          {"is being attached", 0},
                          {NULL, 0}};
    sim_run_for(rig->world, 2 * NS_PER_S);
    log_set_sink(count_said, said);
    cut(rig, 0, 0);
    sim_run_for(rig->world, 20 * NS_PER_S);
    assert_int_equal(said[0].n, 0); /* two of three are a majority */
    cut(rig, 0, 1);
    for (unsigned ms = 0; ms < 20000 && said[0].n == 0; ms++)
        sim_run_for(rig->world, NS_PER_MS);
    assert_string_equal(rig->frontend[0].export->state, said[0].text);
    sim_run_for(rig->world, 20 * NS_PER_S);
    assert_int_equal(said[0].n, 1);
    assert_int_equal(said[1].n, 0);
    heal(rig, 0, 1);
    sim_run_for(rig->world, 20 * NS_PER_S);
    assert_int_equal(said[0].n, 1);
    assert_int_equal(said[1].n, 1);
    assert_string_equal(rig->frontend[0].export->state, "volume vol0 is being served");
    rig_stop_frontend(rig, 0); /* a clean stop is not worth a warning */
    assert_int_equal(said[0].n, 1);
    assert_int_equal(said[2].n, 0);
    rig_free(rig);
}

TEST(wrong_identity_is_not_used)
{
    struct rig *rig = rig_new(170);
    rig->replica[1].identity.b[3] ^= 1; /* a new disk under the old name */
    rig_start_frontend(rig, 0, 0);
    rig_attach(rig, 0);
    write_value(rig, 0, 4096, 1);
    sim_run_for(rig->world, 3 * NS_PER_S);
    assert_int_equal(rig->replica[1].applied, 0);
    char json[16384];
    size_t n = status_text(rig->frontend[0].volume, json, sizeof json);
    assert_true(n > 0 && n < sizeof json);
    json[n] = 0;
    assert_non_null(strstr(json, "\"state\":\"attached\""));
    assert_non_null(strstr(json, "run qbd rebuild replica-2"));
    char small[200];
    n = status_text(rig->frontend[0].volume, small,
                    sizeof small); /* what does not fit is not cut in the middle */
    small[n] = 0;
    assert_string_equal(small, "{\"error\":\"status does not fit\"}");
    rig_free(rig);
}

TEST(wrong_cluster_is_not_used)
{
    struct rig *rig = rig_new(171);
    for (unsigned i = 0; i < 2; i++) {
        book_free(rig->replica[i].book);
        rig->replica[i].server.self.book = rig->replica[i].book = book_new(&(struct uuid){{1}});
    }
    rig_start_frontend(rig, 0, 0);
    sim_run_for(rig->world, 5 * NS_PER_S);
    assert_false(rig->frontend[0].export->attached || rig->frontend[0].export->refused);
    assert_non_null(strstr(rig->frontend[0].export->state,
                           "waits for a majority of its replicas: 1 of 3 are connected"));
    rig_free(rig);
}

TEST(a_long_cause_ends_after_a_word)
{
    struct rig *rig = rig_new(171);
    struct rig_frontend *f = &rig->frontend[0];
    for (unsigned i = 0; i < 2; i++)
        rig->replica[i].identity.b[3] ^= 1;
    rig_start_frontend(rig, 0, 0);
    sim_run_for(rig->world, 5 * NS_PER_S);
    assert_non_null(strstr(f->export->state, "run qbd rebuild replica-1"));
    volume_report(f->volume, &(struct volume_clients){.export = f->export});
    const char *cause = volume_last_report(f->volume)->cause, *ellipsis = strstr(cause, " ...");
    assert_non_null(ellipsis);
    assert_memory_equal(cause, f->export->state, (size_t)(ellipsis + 1 - cause));
    rig_free(rig);
}
