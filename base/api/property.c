/* SPDX-License-Identifier: Apache-2.0 */
/* See property.h. */
#include "base/api/property.h"

#include <stdio.h>

#include "base/api/claim.h"
#include "base/proto/client_list.h"
#include "base/proto/disk_class.h"
#include "base/proto/erasure.h"
#include "base/proto/writer_lock.h"
#include "base/util/parse.h"

static bool is_erasure_code(const char *text)
{
    return strcmp(text, ERASURE_NAME) == 0;
}

static bool is_class_for_volumes(const char *text)
{
    return class_is_valid(class_of_volume(text)) && !class_is_witness(text);
}

#define AT_ANY_CREATION (PROPERTY_AT_CREATION | PROPERTY_AT_CLONE)

const struct property property_table[] = {
    {"replicas", "replicas", PROPERTY_NUMBER,
     .traits = AT_ANY_CREATION | PROPERTY_CHANGES | PROPERTY_IN_STORAGE_CLASS | PROPERTY_IN_PAGE |
               PROPERTY_AT_RESTORE | PROPERTY_AT_MIRROR | PROPERTY_OF_LAYOUT,
     .noun = "number of replicas", .rule = "1, 2, 3 or 5", .choices = {1, 2, 3, 5},
     .option_value = "N",
     .option_help = "Keep 1, 2, 3 or 5 copies. Two come with a witness (default: 3, or 2 with two "
                    "hosts for data)",
     .key_help = "1, 2 (with a witness), 3 or 5"},

    {"erasure", "erasure", PROPERTY_TEXT,
     .traits = AT_ANY_CREATION | PROPERTY_IN_STORAGE_CLASS | PROPERTY_AT_RESTORE |
               PROPERTY_AT_MIRROR | PROPERTY_OF_LAYOUT,
     .noun = "erasure code", .rule = ERASURE_NAME ", which is the only erasure code",
     .is_valid_text = is_erasure_code, .option_value = "CODE",
     .option_help = "Use the erasure code 2+1 instead of copies"},

    {"clients", "clients", PROPERTY_CLIENTS,
     .traits = AT_ANY_CREATION | PROPERTY_CHANGES | PROPERTY_IN_PAGE | PROPERTY_AT_RESTORE,
     .noun = "list of clients", .rule = "an array of strings", .option_value = "LIST",
     .option_help = "Admit these clients (see qbd volume allow --help)",
     .key_help = "The whole list (see qbd volume allow --help)", .heading = "client list"},

    {"read-only", "read_only", PROPERTY_SWITCH,
     .traits = PROPERTY_CHANGES | PROPERTY_IN_PAGE | PROPERTY_DETAIL, .noun = "property read-only",
     .label_flag = LABEL_READ_ONLY, .key_help = "on or off", .heading = "read-only"},

    {"multi-writer", "multi_writer", PROPERTY_SWITCH,
     .traits = AT_ANY_CREATION | PROPERTY_CHANGES | PROPERTY_IN_PAGE,
     .noun = "property multi-writer", .label_flag = LABEL_MULTI_WRITER,
     .option_help = "Let several machines write without an attachment, as a cluster file system "
                    "needs",
     .key_help = "Let several machines write without an attachment: on or off",
     .heading = "multi-writer"},

    {"class", "class", PROPERTY_TEXT,
     .traits = AT_ANY_CREATION | PROPERTY_CHANGES | PROPERTY_IN_STORAGE_CLASS | PROPERTY_IN_PAGE |
               PROPERTY_AT_RESTORE | PROPERTY_AT_MIRROR | PROPERTY_OF_LAYOUT,
     .noun = "class of disks",
     .rule = "up to 15 letters, digits, '-', '_' and '.', and not witness, because such disks "
             "store no volumes",
     .is_valid_text = is_class_for_volumes, .option_value = "CLASS",
     .option_help = "Use only disks of this class, such as ssd, or any (default: the setting "
                    "default-class)",
     .key_help = "The class of its disks, such as ssd, or any", .heading = "class"},

    {"heal-on-any-class", "heal_on_any_class", PROPERTY_SWITCH,
     .traits = PROPERTY_CHANGES | PROPERTY_IN_STORAGE_CLASS | PROPERTY_IN_PAGE,
     .noun = "healing on any class",
     .key_help = "Let a lost replica heal on another class: on or off", .heading = "heal on any"},

    {"locality", "locality", PROPERTY_SWITCH,
     .traits = PROPERTY_CHANGES | PROPERTY_IN_STORAGE_CLASS | PROPERTY_IN_PAGE, .noun = "locality",
     .key_help = "Keep a replica on the host that uses it: on or off"},

    {"csi", "csi", PROPERTY_SWITCH, .traits = PROPERTY_CHANGES | PROPERTY_DETAIL,
     .noun = "property csi", .label_flag = LABEL_CSI,
     .key_help = "Let the CSI driver manage it: on or off", .heading = "csi"},

    {"claim", "claim", PROPERTY_TEXT, .traits = PROPERTY_CHANGES | PROPERTY_OF_CLAIM,
     .noun = "claim", .rule = "NAMESPACE/NAME, or empty", .is_valid_text = claim_is_valid,
     .key_help = "Its claim in Kubernetes, as NAMESPACE/NAME", .heading = "claim"},

    {"claim-options", "claim_options", PROPERTY_TEXT,
     .traits = PROPERTY_CHANGES | PROPERTY_OF_CLAIM, .noun = "list of the claim's options",
     .rule = "KEY=VALUE pairs with commas between them", .is_valid_text = claim_options_are_valid},

    {"schedule", "schedule", PROPERTY_TEXT,
     .traits = AT_ANY_CREATION | PROPERTY_IN_STORAGE_CLASS | PROPERTY_AT_RESTORE,
     .noun = "schedule",
     .rule = "the valid name of a template (see `qbd schedule list --templates`)",
     .is_valid_text = parse_is_valid_name, .option_value = "TEMPLATE",
     .option_help = "Give the volume a schedule from this template",
     .key_help = "A template to follow; NAME may be a list, as in db,wal"},

    {"default-schedule", "default_schedule", PROPERTY_SWITCH,
     .traits = PROPERTY_CHANGES | PROPERTY_IN_STORAGE_CLASS | PROPERTY_IN_PAGE,
     .noun = "default schedule", .key_help = "Follow the cluster's default-schedule: on or off"},

    {"sector-size", "sector_size_bytes", PROPERTY_SIZE,
     .traits = PROPERTY_AT_CREATION | PROPERTY_CHANGES | PROPERTY_IN_STORAGE_CLASS |
               PROPERTY_IN_PAGE | PROPERTY_OF_LAYOUT,
     .noun = "sector size", .rule = "512 or 4096", .choices = {SMALL_SECTOR_BYTES, BLOCK_SIZE},
     .option_value = "BYTES",
     .option_help = "Give the volume's devices sectors of 512 or 4096 bytes",
     .key_help = "512 or 4096, while the volume has no client"},

    /* Below the least limits, even the smallest queue of a block device would cause timeouts. */
    {"iops-limit", "iops_limit", PROPERTY_NUMBER,
     .traits = AT_ANY_CREATION | PROPERTY_CHANGES | PROPERTY_IN_STORAGE_CLASS | PROPERTY_IN_PAGE |
               PROPERTY_RATE_LIMIT | PROPERTY_INHERITED,
     .noun = "IOPS limit", .rule = "a number from 10 to 1000000000", .least = 10,
     .most = 1000000000, .unit = 1, .label_offset = offsetof(struct label, limit.iops),
     .option_value = "N", .option_help = "Allow at most N requests per second",
     .key_help = "Requests per second, at least 10, or none", .heading = "IOPS"},

    {"bandwidth-limit", "bandwidth_limit_bytes", PROPERTY_SIZE,
     .traits = AT_ANY_CREATION | PROPERTY_CHANGES | PROPERTY_IN_STORAGE_CLASS | PROPERTY_IN_PAGE |
               PROPERTY_RATE_LIMIT | PROPERTY_INHERITED,
     .noun = "bandwidth limit", .rule = "a multiple of 1K from 1M to 1T bytes per second",
     .least = UINT64_C(1) << 20, .most = UINT64_C(1) << 40, .unit = 1024,
     .label_offset = offsetof(struct label, limit.kib_per_s), .option_value = "SIZE",
     .option_help = "Allow at most SIZE bytes per second",
     .key_help = "Bytes per second, such as 100M, at least 1M, or none", .heading = "bandwidth"},

    {0},
};
static_assert(ARRAY_LEN(property_table) <= PROPERTIES_MAX, "the command has room for each row");

const struct property *property_find(const char *name)
{
    for_each_property(p)
        if (strcmp(p->name, name) == 0)
            return p;
    return NULL;
}

json_t *property_list_names(bool (*is_selected)(const struct property *p))
{
    unsigned n_left = 0;
    for_each_property(p)
        n_left += is_selected(p);

    json_t *list = json_string("");
    for_each_property(p) {
        if (!is_selected(p))
            continue;
        n_left--;
        json_auto_t *start = list;
        list = json_sprintf("%s%s%s", json_string_value(start), p->name,
                            n_left > 1    ? ", "
                            : n_left == 1 ? " or "
                                          : "");
    }
    return list;
}

/* ---- values ---- */

static bool is_choice(const struct property *p, uint64_t number)
{
    for (size_t i = 0; i < PROPERTY_CHOICES_MAX && p->choices[i]; i++)
        if (p->choices[i] == number)
            return true;
    return false;
}

static json_t *parse_number(const struct property *p, const char *text)
{
    bool is_limit = p->traits & PROPERTY_RATE_LIMIT;
    if (is_limit && strcmp(text, "none") == 0)
        return json_integer(0);

    uint64_t number;
    bool has_unit = text[strspn(text, "0123456789")] != '\0';
    if ((has_unit && p->type != PROPERTY_SIZE) || parse_size(text, &number) < 0)
        return NULL;

    /* A user who writes 0 as a limit may mean either no limit or no access. */
    if (number > INT64_MAX || (is_limit && number == 0))
        return NULL;
    if (p->choices[0] && !is_choice(p, number))
        return NULL;
    return json_integer((json_int_t)number);
}

json_t *property_parse(const struct property *p, const char *text)
{
    switch (p->type) {
    case PROPERTY_SWITCH:
        if (strcmp(text, "on") == 0)
            return json_true();
        return strcmp(text, "off") == 0 ? json_false() : NULL;
    case PROPERTY_NUMBER:
    case PROPERTY_SIZE:
        return parse_number(p, text);
    case PROPERTY_TEXT:
        return json_lossy_string(text);
    case PROPERTY_CLIENTS:
        return client_list_split(text);
    }
    return NULL;
}

static bool accepts_number(const struct property *p, json_int_t value)
{
    if (value < 0)
        return false;

    uint64_t number = (uint64_t)value;
    if (p->choices[0])
        return is_choice(p, number);
    if (number == 0 && (p->traits & PROPERTY_RATE_LIMIT))
        return true;
    return number >= p->least && number <= p->most && number % p->unit == 0;
}

bool property_accepts(const struct property *p, const json_t *value)
{
    switch (p->type) {
    case PROPERTY_SWITCH:
        return json_is_boolean(value);
    case PROPERTY_NUMBER:
    case PROPERTY_SIZE:
        return json_is_integer(value) && accepts_number(p, json_integer_value(value));
    case PROPERTY_TEXT:
        return json_is_string(value) && p->is_valid_text(json_string_value(value));
    case PROPERTY_CLIENTS:
        return json_is_array(value);
    }
    return false;
}

const char *property_value_rule(const struct property *p)
{
    return p->type == PROPERTY_SWITCH ? "true or false" : p->rule;
}

struct property_rule property_text_rule(const struct property *p)
{
    struct property_rule rule;
    snprintf(rule.s, sizeof rule.s, "%s%s", p->type == PROPERTY_SWITCH ? "on or off" : p->rule,
             p->traits & PROPERTY_RATE_LIMIT ? ", or none" : "");
    return rule;
}

/* ---- the label ---- */

static bool is_in_label(const struct property *p)
{
    return p->label_flag || p->label_offset;
}

static json_t *load(const struct property *p, const struct label *label)
{
    if (p->label_flag)
        return json_boolean(label->flags & p->label_flag);

    uint32_t n_units;
    memcpy(&n_units, (const char *)label + p->label_offset, sizeof n_units);
    return json_integer((json_int_t)(n_units * p->unit));
}

static void store(const struct property *p, const json_t *value, struct label *label)
{
    if (p->label_flag) {
        label->flags &= (uint8_t)~p->label_flag;
        label->flags |= json_is_true(value) ? p->label_flag : 0;
        return;
    }

    uint32_t n_units = (uint32_t)((uint64_t)json_integer_value(value) / p->unit);
    memcpy((char *)label + p->label_offset, &n_units, sizeof n_units);
}

void property_store_all(const json_t *request, struct label *label)
{
    for_each_property(p) {
        const json_t *value = json_object_get(request, p->member);
        if (value && is_in_label(p))
            store(p, value, label);
    }
    writer_lock_follow_flag(label);
}

void property_inherit_all(const struct label *origin, struct label *clone)
{
    for_each_property(p) {
        if (!is_in_label(p) || !(p->traits & PROPERTY_INHERITED))
            continue;
        json_auto_t *value = load(p, origin);
        store(p, value, clone);
    }
}

void property_describe_all(const struct label *label, bool is_detailed, json_t *volume)
{
    for_each_property(p)
        if (is_in_label(p) && (is_detailed || !(p->traits & PROPERTY_DETAIL)))
            json_object_set_new(volume, p->member, load(p, label));
}
