/* SPDX-License-Identifier: Apache-2.0 */
/* Checks the parameters and the sizes of a request, before anything is changed. */
#include <inttypes.h>

#include "base/proto/disk_class.h"
#include "base/proto/erasure.h"
#include "base/util/parse.h"
#include "base/util/units.h"
#include "tools/csi/controller/controller.h"

#define METADATA_PREFIX "csi.storage.k8s.io/"
#define SIZE_MAX_BYTES ((int64_t)(GROUP_BLOCKS_MAX * BLOCK_SIZE))

/* The ranges are those of the manager's API. A value is `least` plus a multiple of `step`. */
static const struct parameter {
    const char *name, *member;
    uint64_t least, most, step;
    bool is_size, may_be_none;
    const char *rule;
} parameters[] = {
    {"replicas", "replicas", 1, 5, 1, false, false, "1, 2, 3 or 5"},
    {"sector-size", "sector_size_bytes", SMALL_SECTOR_BYTES, BLOCK_SIZE,
     BLOCK_SIZE - SMALL_SECTOR_BYTES, false, false, "512 or 4096"},
    {"iops-limit", "iops_limit", 10, 1000000000, 1, false, true,
     "a number from 10 to 1000000000, or none"},
    {"bandwidth-limit", "bandwidth_limit_bytes", UINT64_C(1) << 20, UINT64_C(1) << 40, 1024, true,
     true, "a multiple of 1K from 1M to 1T, such as 200M, or none"},
};

bool controller_is_metadata(const char *key)
{
    return strncmp(key, METADATA_PREFIX, strlen(METADATA_PREFIX)) == 0;
}

static bool parse_value(const struct parameter *p, const char *text, uint64_t *value)
{
    *value = 0;
    if (p->may_be_none && strcmp(text, "none") == 0)
        return true;
    return (p->is_size || !text[strspn(text, "0123456789")]) && parse_size(text, value) == 0 &&
           *value >= p->least && *value <= p->most && (*value - p->least) % p->step == 0 &&
           !(strcmp(p->name, "replicas") == 0 && *value == 4);
}

/* A coded volume has three members, so the chart's default for replicas may stay. */
static int check_erasure(struct grpc_call *call, json_t *settings)
{
    const char *code = json_text_or(settings, "erasure", NULL);
    if (code && strcmp(code, ERASURE_NAME) != 0)
        return grpc_fail(call, GRPC_INVALID_ARGUMENT,
                         "the parameter erasure is '%.80s', but must be " ERASURE_NAME, code);
    if (code && json_number_or(settings, "replicas", ERASURE_MEMBERS) != ERASURE_MEMBERS)
        return grpc_fail(
            call, GRPC_INVALID_ARGUMENT,
            "a volume with erasure coding is on three disks; remove the parameter replicas");
    return 0;
}

int64_t controller_redundancy(json_t *volume)
{
    return *answer_text(volume, "erasure") ? 2 : json_number_or(volume, "replicas", 0);
}

int controller_parse_settings(struct grpc_call *call, const struct grpc_pair *const *map, size_t n,
                              json_t *settings)
{
    for (size_t i = 0; i < n; i++) {
        const struct parameter *p = parameters, *end = parameters + ARRAY_LEN(parameters);
        uint64_t value;
        if (controller_is_metadata(map[i]->key))
            continue;
        if (strcmp(map[i]->key, "encrypted") == 0) {
            bool is_on = strcmp(map[i]->value, "true") == 0;
            if (!is_on && strcmp(map[i]->value, "false") != 0)
                return grpc_fail(call, GRPC_INVALID_ARGUMENT,
                                 "the parameter encrypted is '%.80s', but must be true or false",
                                 map[i]->value);
            json_object_set_new(settings, "encrypted", json_boolean(is_on));
            continue;
        }
        if (strcmp(map[i]->key, "locality") == 0) {
            bool is_on = strcmp(map[i]->value, "on") == 0;
            if (!is_on && strcmp(map[i]->value, "off") != 0)
                return grpc_fail(call, GRPC_INVALID_ARGUMENT,
                                 "the parameter locality is '%.80s', but must be on or off",
                                 map[i]->value);
            json_object_set_new(settings, "locality", json_boolean(is_on));
            continue;
        }
        if (strcmp(map[i]->key, "class") == 0) {
            if (!class_is_valid(class_of_volume(map[i]->value)))
                return grpc_fail(call, GRPC_INVALID_ARGUMENT,
                                 "the parameter class is '%.80s', but " CLASS_RULE, map[i]->value);
            json_put_text(settings, "class", class_of_volume(map[i]->value));
            continue;
        }
        if (strcmp(map[i]->key, "schedule") == 0) {
            if (!parse_is_valid_name(map[i]->value))
                return grpc_fail(call, GRPC_INVALID_ARGUMENT,
                                 "the parameter schedule is '%.80s', but must be the name of a "
                                 "template; see `qbd schedule list --templates`",
                                 map[i]->value);
            json_put_text(settings, "schedule", map[i]->value);
            continue;
        }
        if (strcmp(map[i]->key, "erasure") == 0) {
            json_object_set_new(settings, "erasure", json_lossy_string(map[i]->value));
            continue;
        }
        while (p < end && strcmp(p->name, map[i]->key) != 0)
            p++;
        if (p == end)
            return grpc_fail(
                call, GRPC_INVALID_ARGUMENT,
                "the parameter '%.80s' is unknown; use replicas, erasure, sector-size, "
                "class, encrypted, schedule, locality, iops-limit or bandwidth-limit",
                map[i]->key);
        if (!parse_value(p, map[i]->value, &value))
            return grpc_fail(call, GRPC_INVALID_ARGUMENT,
                             "the parameter %s is '%.80s', but must be %s", p->name, map[i]->value,
                             p->rule);
        json_object_set_new(settings, p->member, json_integer((json_int_t)value));
    }
    return check_erasure(call, settings);
}

const char *controller_differing_setting(json_t *settings, json_t *volume)
{
    const char *key;
    json_t *value, *encrypted = json_boolean(controller_header_bytes(volume));
    json_object_foreach(settings, key, value)
        if (!json_equal(value,
                        strcmp(key, "encrypted") == 0 ? encrypted : json_object_get(volume, key)))
            return key;
    return NULL;
}

int controller_parse_range(struct grpc_call *call, const Csi__V1__CapacityRange *range,
                           struct size_range *ret)
{
    struct size_range r = {range ? range->required_bytes : 0,
                           range && range->limit_bytes ? range->limit_bytes : INT64_MAX};
    if (r.required_bytes < 0 || r.limit_bytes < r.required_bytes)
        return grpc_fail(call, GRPC_INVALID_ARGUMENT,
                         "capacity_range has a negative size, or a limit below the required size");
    *ret = r;
    return 0;
}

static int64_t round_up_to(int64_t bytes, int64_t unit)
{
    return (bytes + unit - 1) / unit * unit;
}

int64_t controller_choose_size(struct grpc_call *call, struct size_range range, int64_t least_bytes,
                               const char *reason)
{
    if (range.required_bytes > SIZE_MAX_BYTES)
        return grpc_fail(call, GRPC_OUT_OF_RANGE, "a volume can have at most %s",
                         units_size(SIZE_MAX_BYTES).s);
    int64_t size_bytes = least_bytes;
    if (range.required_bytes > least_bytes) {
        reason = "a whole number of 4 KiB blocks";
        size_bytes = round_up_to(range.required_bytes, CONTROLLER_MIB);
        if (size_bytes > range.limit_bytes)
            size_bytes = round_up_to(range.required_bytes, BLOCK_SIZE);
    }
    if (size_bytes > range.limit_bytes)
        return grpc_fail(call, GRPC_OUT_OF_RANGE,
                         "the size is limited to %" PRId64 " bytes, but %" PRId64
                         " bytes are needed for %s; raise the limit",
                         range.limit_bytes, size_bytes, reason);
    return size_bytes;
}
