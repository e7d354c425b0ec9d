/* SPDX-License-Identifier: Apache-2.0 */
/* Compares the table of properties with openapi.json, with the Helm chart and with a manager on
 * simulated daemons. A new row is tested without a change of this file. */
#include <inttypes.h>
#include <stdio.h>

#include "base/api/property.h"
#include "tests/lib/manager/cluster_rig.h"

#define OPENAPI QBD_SOURCE "/manager/http/openapi.json"
#define CHART_SCHEMA QBD_SOURCE "/tools/packaging/helm/qbd-csi/values.schema.json"
#define BODY " requestBody content application/json schema properties"

static int setup(void **state)
{
    rig_start(0, LEVEL_MAX, NULL);
    db = id_of(ask("POST /v1/volumes {'name':'db','size_bytes':8388608}"));
    return 0;
}

EACH_TEST(WITH(setup, rig_teardown));

/* Spaces separate the keys of the path. The caller owns the result. */
static json_t *load_part(const char *file, const char *path)
{
    json_auto_t *document = json_load_file(file, 0, NULL);
    json_t *part = document;
    for (const char *key = path; *key; key += strspn(key, " ")) {
        size_t length = strcspn(key, " ");
        part = json_object_getn(part, key, length);
        key += length;
    }
    if (!json_is_object(part))
        fail_msg("%s has no object at %s", file, path);
    return json_incref(part);
}

static json_t *choices_of(const struct property *p)
{
    json_t *choices = json_array();
    for (size_t i = 0; i < PROPERTY_CHOICES_MAX && p->choices[i]; i++)
        json_array_append_new(choices, json_integer(p->choices[i]));
    return choices;
}

/* ---- openapi.json ---- */

static void check_schema(const struct property *p, const json_t *schema, const char *place)
{
    static const char *const types[] = {[PROPERTY_SWITCH] = "boolean",
                                        [PROPERTY_NUMBER] = "integer",
                                        [PROPERTY_SIZE] = "integer",
                                        [PROPERTY_TEXT] = "string",
                                        [PROPERTY_CLIENTS] = "array"};
    if (!json_text_is(schema, "type", types[p->type]))
        fail_msg("openapi.json needs the %s %s in: %s", types[p->type], p->member, place);

    json_t *listed = json_object_get(schema, "enum"), *value;
    size_t i;
    json_array_foreach(listed, i, value)
        if (!property_accepts(p, value))
            fail_msg("openapi.json lists a wrong value for %s in: %s", p->member, place);

    json_auto_t *choices = choices_of(p);
    if (listed && p->choices[0] && !json_equal(listed, choices))
        fail_msg("openapi.json lacks a value for %s in: %s", p->member, place);
}

/* `others` has the members of the request that are no properties, each between spaces. */
static void check_request(const char *place, unsigned trait, const char *others)
{
    json_auto_t *members = load_part(OPENAPI, place);
    for_each_property(p) {
        if (!(p->traits & trait))
            continue;
        check_schema(p, json_object_get(members, p->member), place);
        json_object_del(members, p->member);
    }

    const char *member;
    json_t *schema;
    json_object_foreach(members, member, schema) {
        char word[NAME_MAX_BYTES];
        snprintf(word, sizeof word, " %s ", member);
        if (!strstr(others, word))
            fail_msg("no row of the table explains %s in: %s", member, place);
    }
}

TEST(the_requests_of_the_api_have_the_properties_of_the_table)
{
    check_request("paths /v1/volumes post" BODY, PROPERTY_AT_CREATION,
                  " name size_bytes from force ");
    check_request("paths /v1/volumes/{id} patch" BODY, PROPERTY_CHANGES,
                  " name size_bytes shrink restore restored_from add_clients remove_clients "
                  "keep_old_data zero_old_data ");
    check_request("paths /v1/mirrors post" BODY, PROPERTY_AT_MIRROR,
                  " volumes to from every_seconds ");
}

TEST(a_volume_of_the_api_has_each_property_that_can_change)
{
    const char *place = "components schemas Volume properties";
    json_auto_t *members = load_part(OPENAPI, place);
    const json_t *volume = ask("GET /v1/volumes/%" PRIu64, db);
    for_each_property(p) {
        if (!(p->traits & PROPERTY_CHANGES))
            continue;
        check_schema(p, json_object_get(members, p->member), place);
        if (!property_accepts(p, json_object_get(volume, p->member)))
            fail_msg("the manager describes no valid %s", p->member);
    }
}

/* ---- the chart ---- */

static bool accepts_text(const struct property *p, const char *text)
{
    json_auto_t *value = property_parse(p, text);
    return property_accepts(p, value);
}

/* Helm users write a number with or without quotes. */
static void check_chart_values(const struct property *p, json_t *listed)
{
    json_t *value;
    size_t i;
    json_array_foreach(listed, i, value) {
        bool is_valid = json_is_string(value) ? accepts_text(p, json_string_value(value))
                                              : property_accepts(p, value);
        if (!is_valid)
            fail_msg("values.schema.json lists a wrong value for %s", p->name);
    }

    json_auto_t *choices = choices_of(p);
    size_t n_expected = p->type == PROPERTY_SWITCH ? 2 : 2 * json_array_size(choices);
    if (n_expected > 0 && json_array_size(listed) != n_expected)
        fail_msg("values.schema.json must list %zu values for %s", n_expected, p->name);
}

TEST(the_chart_has_the_parameters_of_the_table)
{
    json_auto_t *parameters =
        load_part(CHART_SCHEMA, "properties storageClass properties parameters properties");
    for_each_property(p) {
        if (!(p->traits & PROPERTY_IN_STORAGE_CLASS))
            continue;
        const json_t *schema = json_object_get(parameters, p->name);
        if (!schema)
            fail_msg("values.schema.json lacks the parameter %s", p->name);
        check_chart_values(p, json_object_get(schema, "enum"));
        json_object_del(parameters, p->name);
    }

    if (json_object_size(parameters) > 0)
        fail_msg("no row of the table explains the chart's parameter %s",
                 json_object_iter_key(json_object_iter(parameters)));
}

/* ---- the rows ---- */

TEST(each_row_has_what_its_type_and_its_traits_need)
{
    for_each_property(p) {
        bool is_number = p->type == PROPERTY_NUMBER || p->type == PROPERTY_SIZE;
        unsigned as_option =
            PROPERTY_AT_CREATION | PROPERTY_AT_CLONE | PROPERTY_AT_RESTORE | PROPERTY_AT_MIRROR;
        print_message("%s\n", p->name);

        assert_ptr_equal(property_find(p->name), p);
        assert_true(p->noun && property_value_rule(p));
        assert_true(!is_number || p->choices[0] || (p->unit > 0 && p->least <= p->most));
        assert_true(p->type != PROPERTY_TEXT || p->is_valid_text);
        bool takes_value = p->type != PROPERTY_SWITCH;
        assert_true(!(p->traits & as_option) ||
                    (p->option_help && !p->option_value != takes_value));
        assert_true(!(p->traits & PROPERTY_AT_CLONE) || (p->traits & PROPERTY_AT_CREATION));
        bool is_only_for_the_driver = strcmp(p->name, "claim-options") == 0;
        assert_true(!(p->traits & PROPERTY_CHANGES) || p->key_help || is_only_for_the_driver);
        assert_true(!(p->traits & PROPERTY_IN_PAGE) || (p->traits & PROPERTY_CHANGES));
        assert_true(!(p->traits & PROPERTY_RATE_LIMIT) || (is_number && p->heading));
        assert_true(!p->label_flag || p->type == PROPERTY_SWITCH);
        assert_true(!p->label_offset || (p->unit > 0 && p->most / p->unit <= UINT32_MAX));
    }
}

TEST(a_text_is_parsed_by_its_type)
{
    const struct property *iops = property_find("iops-limit");
    const struct property *bandwidth = property_find("bandwidth-limit");
    assert_true(accepts_text(iops, "10") && accepts_text(iops, "none"));
    assert_true(accepts_text(bandwidth, "1M") && accepts_text(bandwidth, "1T"));

    for (const char *const *text = (const char *[]){"", "0", "9", "5K", "-10", "4294967346", NULL};
         *text; text++)
        assert_false(accepts_text(iops, *text));
    assert_false(accepts_text(bandwidth, "1048577"));
    assert_false(accepts_text(property_find("replicas"), "4"));
    assert_false(accepts_text(property_find("replicas"), "none"));
    assert_false(accepts_text(property_find("read-only"), "true"));
    assert_false(accepts_text(property_find("class"), "witness"));
}

/* ---- the manager ---- */

static void expect_shown(const json_t *volume, const struct property *p, const char *text)
{
    json_auto_t *expected = json_loads(text, JSON_DECODE_ANY, NULL);
    if (!json_equal(json_object_get(volume, p->member), expected))
        fail_msg("%s of %s is not %s", p->member, json_text(volume, "name"), text);
}

static void check_life_of(const struct property *p, const char *value, const char *standard)
{
    unsigned row = (unsigned)(p - property_table);
    if (p->traits & PROPERTY_AT_CREATION)
        expect_shown(ask("POST /v1/volumes {'name':'new%u','size_bytes':4096,'%s':%s}", row,
                         p->member, value),
                     p, value);
    if (!(p->traits & PROPERTY_CHANGES))
        return;

    expect_shown(ask("PATCH /v1/volumes/%" PRIu64 " {'%s':%s}", db, p->member, value), p, value);
    const json_t *clone =
        ask("POST /v1/volumes {'name':'clone%u','from':{'volume_id':'%" PRIu64 "','snapshot':'s'}}",
            row, db);
    expect_shown(clone, p, p->traits & PROPERTY_INHERITED ? value : standard);
    expect_shown(ask("PATCH /v1/volumes/%" PRIu64 " {'%s':%s}", db, p->member, standard), p,
                 standard);
}

TEST(the_manager_stores_changes_and_inherits_each_property_of_the_label)
{
    ask("POST /v1/volumes/%" PRIu64 "/snapshots {'name':'s'}", db);
    for_each_property(p) {
        char most[24];
        snprintf(most, sizeof most, "%" PRIu64, p->most);
        if (p->label_flag)
            check_life_of(p, "true", "false");
        else if (p->label_offset)
            check_life_of(p, most, p->traits & PROPERTY_RATE_LIMIT ? "0" : most);
    }
}

static void expect_refusal(const char *request, const char *words)
{
    const char *message =
        json_text(json_object_get(ask_manager(leader(), request), "error"), "message");
    if (!strstr(message, words))
        fail_msg("%s is answered with '%s'", request, message);
}

static void expect_refused_value(const struct property *p, const char *value)
{
    char request[256];
    snprintf(request, sizeof request, "POST /v1/volumes {'name':'a','size_bytes':4096,'%s':%s}",
             p->member, value);
    expect_refusal(request, p->traits & PROPERTY_AT_CREATION ? p->noun : "is not valid");

    snprintf(request, sizeof request, "PATCH /v1/volumes/%" PRIu64 " {'%s':%s}", db, p->member,
             value);
    if (p->traits & PROPERTY_CHANGES)
        expect_refusal(request, p->noun);
}

TEST(the_manager_refuses_a_wrong_value_of_each_property)
{
    for_each_property(p) {
        expect_refused_value(p, "null");
        expect_refused_value(p, "-1");
        expect_refused_value(p, "'a b'");
        expect_refused_value(p, "9223372036854774784");
    }
}
