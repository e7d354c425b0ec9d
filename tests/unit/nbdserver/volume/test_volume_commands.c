/* SPDX-License-Identifier: Apache-2.0 */
/* Commands that open a volume or change its label (docs/internals/protocol.md#commands). */

#include "base/util/text.h"
#include "nbdserver/volume/volume_internal.h"
#include "tests/lib/nbdserver/volume_harness.h"
#include "tests/lib/test.h"

static struct group_command attachment(struct rig *rig, const char *host)
{
    struct group_command o = command_draft(rig);
    TEXT_SET(o.membership.label.attached_to, host);
    o.membership.label.token++;
    return o;
}

static struct group_command deletion(struct rig *rig)
{
    struct group_command o = command_draft(rig);
    o.membership.label.state = LABEL_DELETED;
    return o;
}

static int run(struct rig *rig, struct group_command o)
{
    return command_run(rig, &o);
}

static struct group_command opening(struct rig *rig)
{
    return (struct group_command){.verb = COMMAND_OPEN, .membership = rig->members};
}

TEST(commands_wait_for_no_regular_beat)
{
    struct rig *rig = rig_new(1);
    uint64_t began = sim_now(rig->world);
    rig_start_frontend(rig, 0, 0);
    assert_int_equal(run(rig, opening(rig)), 0);
    struct group_command o = command_draft(rig);
    struct rig_command answer;
    TEXT_SET(o.membership.label.name, "renamed");
    command_begin(rig, &o, &answer);
    assert_int_equal(command_await(rig, &answer), 0);
    assert_true(sim_now(rig->world) - began < 20 * NS_PER_MS);
    assert_string_equal(answer.reply.membership.label.name, "renamed");
    assert_string_equal(rig->frontend[0].export->name, "renamed");
    assert_int_equal(rig->frontend[0].evictions, 0);
    unsigned n_know = 0;
    for (unsigned i = 0; i < REPLICAS; i++)
        n_know += rig->replica[i].acceptor->committed.slot == answer.reply.membership.slot;
    assert_true(n_know >= 2);
    rig_free(rig);
}

TEST(an_open_says_why_it_fails)
{
    struct rig *rig = rig_new(2);
    struct group_command o = opening(rig);
    struct rig_command answer;
    rig->replica[2].absent = true; /* A disk without its member must not delay the answer. */
    rig_start_frontend(rig, 1, 0);
    rig_attach(rig, 1);
    rig_start_frontend(rig, 0, 0);
    uint64_t began = sim_now(rig->world);
    command_begin(rig, &o, &answer);
    assert_int_equal(command_await(rig, &answer), EREMOTE);
    assert_true(sim_now(rig->world) - began < 20 * NS_PER_MS);
    assert_string_equal(answer.reply.holder, "frontend-2");
    assert_int_equal(run(rig, deletion(rig)), EREMOTE);
    rig_stop_frontend(rig, 1);
    assert_int_equal(run(rig, o), 0);
    rig_stop_frontend(rig, 0);
    rig->replica[1].absent = true;
    rig_start_frontend(rig, 0, 0);
    assert_int_equal(run(rig, o), ENOTCONN);
    assert_true(volume_needs_hint(rig->frontend[0].volume));
    rig->replica[1].absent = false;
    assert_int_equal(run(rig, o), 0);
    assert_false(volume_needs_hint(rig->frontend[0].volume));
    rig_free(rig);
}

TEST(illegal_labels_are_refused)
{
    struct rig *rig = rig_attached(3);
    struct group_command o[7];
    for (unsigned i = 0; i < ARRAY_LEN(o); i++)
        o[i] = command_draft(rig);
    o[0].membership.label.recoveries++;
    o[1].membership.label.state = LABEL_CREATING;
    o[2].membership.label.generation++;
    o[3].membership.label.flags |= LABEL_CATALOG;
    o[4].membership.label.level = 0;
    o[5].membership.label.level = 200;
    TEXT_SET(o[6].membership.label.attached_to, "without-new-token");
    for (unsigned i = 0; i < ARRAY_LEN(o); i++)
        assert_int_equal(run(rig, o[i]), i == 0 ? ESTALE : EINVAL);
    assert_int_equal(command_draft(rig).membership.slot, 0);
    rig_free(rig);
}

TEST(deletion_needs_an_unused_volume_and_is_final)
{
    struct rig *rig = rig_attached(4);
    struct rig_frontend *f = &rig->frontend[0];
    assert_int_equal(run(rig, attachment(rig, "host-7")), 0);
    assert_int_equal(run(rig, deletion(rig)), EPERM);
    assert_int_equal(run(rig, attachment(rig, "")), 0);
    f->has_writers = true;
    assert_int_equal(run(rig, deletion(rig)), EUSERS);
    assert_true(volume_admits(f->volume));
    write_value(rig, 0, 4096, 1);
    f->has_writers = false;
    assert_int_equal(run(rig, deletion(rig)), 0);
    reopen(rig);
    struct group_command o = command_draft(rig);
    o.membership.label.state = LABEL_LIVE;
    assert_int_equal(run(rig, o), EIDRM);
    assert_int_equal(await(rig, submit(f, EXPORT_WRITE, 0, 4096, NULL, 2, 0)), ESHUTDOWN);
    rig_free(rig);
}

TEST(a_label_passes_waiting_writes_and_a_new_token_drops_them)
{
    struct rig *rig = rig_attached(5);
    offer(rig, 0, 0, true);
    struct request *w = submit(&rig->frontend[0], EXPORT_WRITE, 0, 4096, NULL, 1, 0);
    rig->frontend[0].has_writers = true;
    struct group_command o = command_draft(rig);
    TEXT_SET(o.membership.label.clients, "host-7");
    assert_int_equal(run(rig, o), 0);
    o = attachment(rig, "host-7");
    assert_int_equal(run(rig, o), EUSERS);
    assert_false(w->done);
    o.flags = COMMAND_FORCE;
    assert_int_equal(run(rig, o), 0);
    offer(rig, 10000, 0, true);
    assert_int_equal(await(rig, w), ESHUTDOWN);
    check_value(rig, 0, 4096, 0);
    rig_free(rig);
}

TEST(the_catalog_needs_no_credit)
{
    struct rig *rig = rig_new(6);
    for (unsigned i = 0; i < REPLICAS; i++)
        rig->replica[i].acceptor->committed.label.flags = LABEL_CATALOG;
    rig_start_frontend(rig, 0, 0);
    rig_attach(rig, 0);
    offer(rig, 0, 0, true);
    write_value(rig, 0, MIB, 1);
    rig_free(rig);
}

TEST(no_client_is_admitted_while_a_label_is_in_doubt)
{
    struct rig *rig = rig_attached(7);
    struct volume *v = rig->frontend[0].volume;
    isolate(rig, 0, true);
    assert_int_equal(run(rig, attachment(rig, "host-7")), ETIMEDOUT);
    assert_false(volume_admits(v) || volume_has_lease(v));
    isolate(rig, 0, false);
    sim_run_for(rig->world, 10 * NS_PER_S);
    assert_true(volume_admits(v) && volume_has_lease(v));
    assert_string_equal(volume_membership(v)->label.attached_to, "host-7");
    rig_free(rig);
}

/* Only ETIMEDOUT may leave the outcome open. */
TEST(the_reply_is_true_whenever_the_volume_closes)
{
    unsigned n_open = 0, n_done = 0;
    for (uint64_t us = 0; us < 30000; us += us / 4 + 20) {
        struct rig *rig = rig_new(us);
        struct rig_command answer, cancelled;
        rig_start_frontend(rig, 0, 0);
        struct group_command o = deletion(rig), open = opening(rig);
        command_begin(rig, &o, &answer);
        command_begin(rig, &open, &cancelled);
        volume_command_cancel(rig->frontend[0].volume, &cancelled);
        sim_run_for(rig->world, us * 1000);
        rig_stop_frontend(rig, 0);
        assert_true(answer.answers == 1 && cancelled.answers == 0);
        rig_start_frontend(rig, 0, 0);
        rig_attach(rig, 0);
        bool deleted = command_draft(rig).membership.label.state == LABEL_DELETED;
        assert_true(answer.reply.error == ETIMEDOUT || deleted == (answer.reply.error == 0));
        n_open += answer.reply.error == ETIMEDOUT;
        n_done += answer.reply.error == 0;
        rig_free(rig);
    }
    assert_true(n_open > 0 && n_done > 0);
}

/* The NBD server checks the size too, but a request may wait in a relay while the volume shrinks.
 */
TEST(a_shrink_that_has_timed_out_may_still_take_effect)
{
    struct rig *rig = rig_attached(8);
    write_value(rig, 0, VOLUME_BYTES, 1);
    isolate(rig, 0, true);
    assert_int_equal(resize(rig, CHUNK_BLOCKS), ETIMEDOUT);
    assert_int_equal(resize(rig, 2 * CHUNK_BLOCKS), ENOTCONN);
    isolate(rig, 0, false);
    sim_run_for(rig->world, 10 * NS_PER_S);
    assert_int_equal(await(rig, submit(rig->frontend, EXPORT_ZERO, MIB - 1, 2, NULL, 0, 0)),
                     ENOSPC);
    assert_int_equal(await(rig, submit(rig->frontend, EXPORT_READ, MIB, 1, NULL, 0, 0)), EINVAL);
    assert_int_equal(resize(rig, FAKE_BLOCKS), 0);
    check_value(rig, 0, MIB, 1);
    check_value(rig, MIB, 3 * MIB, 0);
    rig_free(rig);
}

/* A successor may have changed the size meanwhile. */
TEST(the_present_size_is_not_confirmed_without_a_lease)
{
    struct rig *rig = rig_attached(9);
    isolate(rig, 0, true);
    sim_run_for(rig->world, 5 * NS_PER_S);
    assert_int_equal(resize(rig, FAKE_BLOCKS), ENOTCONN);
    rig_free(rig);
}
