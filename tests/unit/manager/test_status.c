/* SPDX-License-Identifier: Apache-2.0 */
/* The tables of the daemons' status, and the merge of the statuses of threads. */
#include "base/status/status.h"
#include "tests/lib/test.h"

/* Parses JSON that is written with single quotes. */
static json_t *parse(const char *text)
{
    char copy[1024] = "";
    for (size_t i = 0; text[i]; i++)
        copy[i] = (char)(text[i] == '\'' ? '"' : text[i]);
    return json_loads(copy, 0, NULL);
}

/* Both sides use one table, so only this text keeps the keys that the last release knows. */
TEST(a_report_is_encoded_as_it_was_decoded)
{
    json_auto_t *report =
        parse("{'name':'f','role':'standby','connected':false,'age_ms':1,'round':2,'clients':3,"
              "'waiting_ms':4,'error':0,'cause':'','process':5,'role_is_new':true,"
              "'stalled':[{'for_ms':6,"
              "'replica':'01234567-89ab-cdef-0123-456789abcdef','reason':'r'}]}");
    struct member_detail *d = status_decode_member(json_pack("{s[O]}", "frontends", report));
    json_auto_t *again = fields_encode(status_report_fields, d->reports);
    assert_null(d->bad_key);
    assert_true(json_equal(report, again));
    status_free_member(d);
}

static bool has_lost_state(const char *text)
{
    struct daemon_status s = status_decode(ROLE_REPLICA, parse(text));
    bool result = s.has_lost_state;
    assert_null(s.bad_key);
    status_clear(&s);
    return result;
}

TEST(the_words_do_not_decide_whether_state_is_lost)
{
    assert_true(has_lost_state("{'state':'failed','reason':'any words','state_lost':true}"));
    assert_false(has_lost_state("{'state':'failed','reason':'state lost','state_lost':false}"));
}

TEST(a_merge_follows_the_rules_and_leaves_the_parts_alone)
{
    static const struct merge_rule rules[] = {
        {"min", MERGE_MIN}, {"max", MERGE_MAX}, {"first", MERGE_FIRST}, {0}};
    json_auto_t *a = parse("{'min':2,'max':2,'first':2,'o':{'n':2,'f':false,'t':'a','l':[1]}}");
    json_auto_t *b = parse("{'min':1,'max':3,'first':3,'o':{'n':3,'f':true,'t':'b','l':[2,3]}}");
    json_auto_t *ab = parse("{'min':1,'max':3,'first':2,'o':{'n':5,'f':true,'t':'a','l':[1,2]}}");
    json_auto_t *sum = json_object(), *a_before = json_deep_copy(a);
    fields_merge(sum, a, rules, 2);
    fields_merge(sum, b, rules, 2);
    assert_true(json_equal(sum, ab) && json_equal(a, a_before));
}
