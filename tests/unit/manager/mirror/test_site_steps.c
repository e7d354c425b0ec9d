/* SPDX-License-Identifier: Apache-2.0 */
/* This build understands the steps between sites that each release has stored in tests/compat, and
 * that release understands this build's. tests/compat/record_site_steps describes the samples. */
#include <glob.h>
#include <stdlib.h>
#include <zstd.h>

#include "base/api/mirror_batch.h"
#include "base/api/site_steps.h"
#include "tests/lib/manager/mirror_steps.h"

static json_t *samples;     /* Of the release under test. */
static json_t *present_ids; /* The id of a snapshot in the samples -> its id in this test. */

static void for_each_release(void (*check)(void))
{
    glob_t files;
    assert_int_equal(glob(QBD_COMPAT "/*/site-steps.json", 0, NULL, &files), 0);
    for (size_t i = 0; i < files.gl_pathc; i++) {
        print_message("%s\n", files.gl_pathv[i]);
        samples = json_load_file(files.gl_pathv[i], 0, NULL);
        present_ids = json_object();
        assert_true(json_array_size(samples) > 0);

        mirror_setup_unmirrored(NULL);
        check();
        mirror_teardown(NULL);
        json_decref(samples);
        json_decref(present_ids);
    }
    globfree(&files);
}

static const char *step_of(const json_t *sample)
{
    return json_text(json_object_get(sample, "request"), "step");
}

/* Returns the length of the bytes that a text in hex stands for. */
static size_t parse_hex(const char *text, uint8_t *bytes)
{
    size_t n = 0;
    for (; *text; text += 2)
        bytes[n++] = (uint8_t)strtoul((char[]){text[0], text[1], '\0'}, NULL, 16);
    return n;
}

/* ---- the release is the secondary ---- */

static void repeat_event(const json_t *event)
{
    const char *name = json_text(event, "volume");
    unsigned volume = strcmp(name, "wal") == 0, cell = (unsigned)json_count(event, "cell");
    if (json_text_is(event, "event", "write")) {
        write_cell(A, volume, cell);
    } else if (json_text_is(event, "event", "trim")) {
        trim_cell(A, volume, cell);
    } else if (json_text_is(event, "event", "delete")) {
        disconnect_client();
        ask("DELETE " VOLUME, volume_id(A, name));
    } else {
        must_order(A, json_text(event, "event"), false);
    }
}

static bool depends_on_the_moment(const char *name)
{
    return !strcmp(name, "now_ms") || !strcmp(name, "is_idle");
}

/* The present answer may have more members. Its snapshots have other ids. */
static void expect_same(const char *name, json_t *stored, const json_t *present)
{
    const char *key;
    json_t *member;
    bool are_flags = json_is_boolean(stored) && json_is_boolean(present);
    if (!present || (json_typeof(stored) != json_typeof(present) && !are_flags))
        fail_msg("the member %s is missing, or has another type", name);

    if (json_is_object(stored)) {
        json_object_foreach(stored, key, member)
            expect_same(key, member, json_object_get(present, key));
    } else if (json_is_array(stored)) {
        assert_int_equal(json_array_size(stored), json_array_size(present));
        for (size_t i = 0; i < json_array_size(stored); i++)
            expect_same(name, json_array_get(stored, i), json_array_get(present, i));
    } else if (strcmp(name, "id") == 0) {
        const char *old = json_string_value(stored);
        if (!json_object_get(present_ids, old))
            json_put_text(present_ids, old, json_string_value(present));
        assert_string_equal(json_text(present_ids, old), json_string_value(present));
    } else if (!depends_on_the_moment(name) && !json_equal(stored, present)) {
        fail_msg("the member %s has another value", name);
    }
}

/* Another version of zstd may compress the same bytes differently. */
static void expect_blocks(const json_t *sample, const struct api_response *present)
{
    static uint8_t frame[BATCH_BUFFER_BYTES], plain[2][BATCH_BUFFER_BYTES];
    static struct mirror_batch batch;
    size_t frame_bytes = parse_hex(json_text(sample, "answer"), frame);
    size_t n = ZSTD_decompress(plain[0], BATCH_BUFFER_BYTES, frame, frame_bytes);
    assert_false(ZSTD_isError(n));
    assert_int_equal(
        ZSTD_decompress(plain[1], BATCH_BUFFER_BYTES, present->text, present->binary_bytes), n);
    assert_memory_equal(plain[0], plain[1], n);

    const json_t *blocks = json_object_get(json_object_get(sample, "request"), "blocks");
    assert_true(mirror_batch_from_json(blocks, &batch));
    assert_true(mirror_batch_decode(&batch, frame, frame_bytes, plain[0]));
}

static void translate_id(json_t *request, const char *member)
{
    if (json_object_get(request, member))
        json_put_text(request, member, json_text(present_ids, json_text(request, member)));
}

static void repeat_request(const json_t *sample)
{
    json_auto_t *request = json_deep_copy(json_object_get(sample, "request"));
    json_t *stored = json_object_get(sample, "answer");
    translate_id(request, "snapshot");
    translate_id(request, "since");

    const struct api_response *present = send_as_site(A, request);
    if (present->status != json_count(sample, "status"))
        fail_msg("%s has the answer %s", json_dumps(request, 0), json_dumps(present->json, 0));

    /* Simulated managers have no certificates, so they make no token. */
    json_object_del(stored, "managers");

    if (present->status >= 400) {
        assert_true(*json_text(json_object_get(present->json, "error"), "message"));
    } else if (strcmp(step_of(sample), "blocks") == 0) {
        expect_blocks(sample, present);
    } else if (strcmp(step_of(sample), "snapshot") == 0) {
        /* A run reads only the ids. The rest is a Snapshot, which cluster/interfaces checks. */
        for (size_t i = 0; i < json_array_size(stored); i++)
            expect_same("id", json_object_get(json_array_get(stored, i), "id"),
                        json_object_get(json_array_get(present->json, i), "id"));
    } else {
        expect_same(step_of(sample), stored, present->json);
    }
}

static void repeat_samples(void)
{
    json_t *sample;
    size_t i;
    json_array_foreach(samples, i, sample) {
        if (json_object_get(sample, "event"))
            repeat_event(sample);
        else
            repeat_request(sample);
    }
}

TEST(the_requests_of_each_release_get_the_answers_of_that_release)
{
    for_each_release(repeat_samples);
}

/* ---- the release is the primary ---- */

/* A release needs the members that it has sent in each sample, with their types. */
static void expect_known_request(const json_t *request)
{
    json_auto_t *needed = json_object();
    json_t *sample, *value;
    const char *name;
    size_t i, n = 0;
    json_array_foreach(samples, i, sample) {
        if (!json_text_is(request, "step", step_of(sample)))
            continue;
        n++;
        json_object_foreach(json_object_get(sample, "request"), name, value) {
            const json_t *sent = json_object_get(request, name);
            json_put_count(needed, name, json_count(needed, name) + 1);
            if (sent && !(json_is_boolean(sent) && json_is_boolean(value)))
                assert_int_equal(json_typeof(sent), json_typeof(value));
        }
    }

    if (n == 0)
        fail_msg("the release lacks the step %s", json_text(request, "step"));
    json_object_foreach(needed, name, value)
        if (json_count(needed, name) == n && !json_object_get(request, name))
            fail_msg("the step %s lacks the member %s", json_text(request, "step"), name);
}

/* Removes each member of `present` that none of the values in the array `stored` has. */
static void remove_new_members(json_t *present, const json_t *stored)
{
    json_auto_t *inner = json_array();
    json_t *value, *one;
    const char *name;
    void *next;
    size_t i;
    json_array_foreach(stored, i, one)
        json_array_extend(inner, one);
    json_array_foreach(present, i, value)
        remove_new_members(value, inner);

    json_object_foreach_safe(present, next, name, value)
    {
        json_array_clear(inner);
        json_array_foreach(stored, i, one)
            json_array_append(inner, json_object_get(one, name));
        if (json_array_size(inner) > 0)
            remove_new_members(value, inner);
        else
            json_object_del(present, name);
    }
}

static void answer_like_the_release(const char *step, char **reply, size_t *bytes)
{
    json_auto_t *answer = json_loadb(*reply, *bytes, 0, NULL);
    json_auto_t *stored = json_array();
    json_t *sample;
    size_t i;
    if (!answer) /* expect_blocks() covers the binary answer. */
        return;

    json_array_foreach(samples, i, sample)
        if (strcmp(step_of(sample), step) == 0)
            json_array_append(stored, json_object_get(sample, "answer"));
    remove_new_members(answer, stored);
    *reply = json_dumps(answer, 0);
    *bytes = strlen(*reply);
}

static void talk_to_the_release(void)
{
    run_faults.check_request = expect_known_request;
    run_faults.edit_reply = answer_like_the_release;
}

static void follow_the_release(void)
{
    json_t *sample;
    struct why why;
    size_t i;
    json_array_foreach(samples, i, sample) {
        json_auto_t *answer = json_deep_copy(json_object_get(sample, "answer"));
        bool is_json = answer && !json_is_string(answer),
             is_error = json_object_get(answer, "error");
        if (is_json && !is_error && site_steps_accept_answer(step_of(sample), answer, &why) < 0)
            fail_msg("%s", why.text);
    }

    assert_null(refusal_of(B, "POST /v1/mirrors {" LIST ",'from':'a','every_seconds':5}"));
    talk_to_the_release();
    catch_up(B);

    write_both(A, 1);
    talk_to_the_release();
    run_faults.dies_at_step = "write";
    assert_false(run_at(B));

    must_order(A, "demote", false);
    talk_to_the_release();
    must_order(B, "promote", false);
    expect_image(B, "", last_written[A]);
}

TEST(a_run_needs_only_the_steps_and_the_answers_of_each_release)
{
    for_each_release(follow_the_release);
}

/* ---- the table ---- */

static const char *refusal_of_request(json_t *request)
{
    static struct why why;
    return site_steps_accept_request(request, &(enum site_step){0}, &why) < 0 ? why.text : NULL;
}

TEST(a_request_loses_its_unknown_members_and_needs_valid_known_ones)
{
    json_auto_t *request = json_pack("{ss s[s] ss ss sb}", "step", "delete", "volumes", "db",
                                     "volume", "db", "snapshot", "1", "dry_run", true);
    assert_null(refusal_of_request(request));
    assert_null(json_object_get(request, "dry_run"));

    json_array_append_new(json_object_get(request, "volumes"), json_integer(1));
    expect_words(refusal_of_request(request), "no valid member `volumes`");
    json_put_text(request, "step", "promote");
    expect_words(refusal_of_request(request), "no such step");
    expect_words(refusal_of_request(NULL), "no such step");
}
