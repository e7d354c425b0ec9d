/* SPDX-License-Identifier: Apache-2.0 */
/* The wordings and the requests of the remedies that a text names. */
#include "base/api/remedy.h"
#include "tests/lib/test.h"

#include <stdarg.h>
#include <stdio.h>

PRINTF_LIKE(1, 2) static json_t *put(const char *format, ...)
{
    char text[4096];
    va_list args;
    va_start(args, format);
    vsnprintf(text, sizeof text, format, args);
    va_end(args);

    json_t *o = json_object();
    remedy_put(o, "message", text);
    return o;
}

static json_t *first_remedy(const json_t *o)
{
    return json_array_get(json_object_get(o, "remedies"), 0);
}

static void expect_request(const json_t *o, const char *request)
{
    json_auto_t *expected = json_loads(request, 0, NULL);
    assert_true(json_equal(json_object_get(first_remedy(o), "request"), expected));
}

TEST(an_action_becomes_a_command_words_and_a_request)
{
    json_auto_t *o = put("Wait. " DO_REBUILD_DISK ", or " DO_REBUILD_DISK ".", "d1", "d1");
    assert_string_equal(json_text(o, "message"),
                        "Wait. Run `qbd rebuild d1`, or run `qbd rebuild d1`.");
    assert_string_equal(json_text(o, "neutral"),
                        "Wait. Rebuild the disk d1, or rebuild the disk d1.");

    assert_int_equal(json_array_size(json_object_get(o, "remedies")), 1);
    assert_string_equal(json_text(first_remedy(o), "action"), "rebuild_disk");
    assert_string_equal(json_text(first_remedy(o), "command"), "qbd rebuild d1");
    expect_request(o, "{\"method\": \"POST\", \"path\": \"/v1/disks/d1/lost\"}");
}

TEST(a_body_gets_the_arguments)
{
    json_auto_t *o = put("no; " DO_ALLOW_CLIENT, "db", "app", UINT64_C(7));
    expect_request(o, "{\"method\": \"PATCH\", \"path\": \"/v1/volumes/7\", "
                      "\"body\": {\"add_clients\": [\"app\"]}}");
}

TEST(an_option_becomes_a_flag_of_the_repeated_request)
{
    json_auto_t *o = put("detach it, or " DO_FORCE);
    assert_string_equal(json_text(o, "message"), "detach it, or use --force");
    assert_string_equal(json_text(o, "neutral"), "detach it, or force it");
    assert_string_equal(json_text(first_remedy(o), "repeat_with"), "force");
    assert_null(json_object_get(first_remedy(o), "command"));
}

TEST(an_unknown_or_unsafe_argument_is_left_to_the_user)
{
    static const char *const values[] = {"?", "", "../users/root", "..", "a?force=true", "-x", "`"};
    for (size_t i = 0; i < ARRAY_LEN(values); i++) {
        json_auto_t *o = put("or " DO_REMOVE_HOST " now", values[i]);
        assert_string_equal(json_text(o, "message"), "or run `qbd host remove HOST` now");
        assert_string_equal(json_text(o, "neutral"), "or remove the host now");
        assert_null(json_object_get(first_remedy(o), "request"));
    }
}

TEST(the_text_of_a_user_names_no_action)
{
    const char *text = "'{force}' or 'use --force' or `qbd rebuild d1` or þforceÿ";
    json_auto_t *o = put("%s", text);
    assert_string_equal(json_text(o, "message"), text);
    assert_int_equal(json_object_size(o), 1);
}

TEST(an_action_that_was_cut_has_no_request)
{
    char cut[sizeof "or " REMEDY_BEGIN "remove_host h1"];
    struct why whole;
    why_set(&whole, "or " DO_REMOVE_HOST, "h12");
    memcpy(cut, whole.text, sizeof cut - 1);
    cut[sizeof cut - 1] = '\0';

    json_auto_t *o = put("%s; " SEE_STATUS, cut);
    assert_int_equal(json_array_size(json_object_get(o, "remedies")), 1);
    assert_string_equal(json_text(first_remedy(o), "action"), "show_status");
}

TEST(a_log_gets_the_commands)
{
    assert_string_equal(remedy_as_commands("no; " SEE_STATUS).text, "no; see `qbd status`");
}
