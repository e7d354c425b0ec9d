/* SPDX-License-Identifier: Apache-2.0 */
/* Checks the parameters and the sizes of a request, before anything is changed. */
#include <inttypes.h>

#include "base/api/property.h"
#include "base/proto/disk_class.h"
#include "base/proto/erasure.h"
#include "base/util/parse.h"
#include "base/util/units.h"
#include "tools/csi/controller/controller.h"

#define METADATA_PREFIX "csi.storage.k8s.io/"
#define SIZE_MAX_BYTES ((int64_t)(GROUP_BLOCKS_MAX * BLOCK_SIZE))

bool controller_is_metadata(const char *key)
{
    return strncmp(key, METADATA_PREFIX, strlen(METADATA_PREFIX)) == 0;
}

/* A coded volume has three members, so the chart's default for replicas may stay. */
static int check_erasure(struct grpc_call *call, json_t *settings)
{
    if (json_object_get(settings, "erasure") &&
        json_number_or(settings, "replicas", ERASURE_MEMBERS) != ERASURE_MEMBERS)
        return grpc_fail(
            call, GRPC_INVALID_ARGUMENT,
            "a volume with erasure coding is on three disks; remove the parameter replicas");
    return 0;
}

int64_t controller_redundancy(json_t *volume)
{
    return *answer_text(volume, "erasure") ? 2 : json_number_or(volume, "replicas", 0);
}

static bool is_parameter(const struct property *p)
{
    return p->traits & PROPERTY_IN_STORAGE_CLASS;
}

/* The nodes encrypt a volume, so this parameter is no property that the managers know. */
static int parse_encrypted(struct grpc_call *call, const char *text, json_t *settings)
{
    bool is_on = strcmp(text, "true") == 0;
    if (!is_on && strcmp(text, "false") != 0)
        return grpc_fail(call, GRPC_INVALID_ARGUMENT,
                         "the parameter encrypted is '%.80s', but must be true or false", text);
    json_put_flag(settings, "encrypted", is_on);
    return 0;
}

static int parse_parameter(struct grpc_call *call, const char *key, const char *text,
                           json_t *settings)
{
    if (strcmp(key, "encrypted") == 0)
        return parse_encrypted(call, text, settings);

    const struct property *p = property_find(key);
    if (!p || !is_parameter(p)) {
        json_auto_t *names = property_list_names(is_parameter);
        return grpc_fail(call, GRPC_INVALID_ARGUMENT,
                         "the parameter '%.80s' is unknown; use encrypted, %s", key,
                         json_string_value(names));
    }

    /* The settings are compared with a volume, whose description has "" for any class. */
    json_auto_t *value =
        property_parse(p, strcmp(key, "class") == 0 ? class_of_volume(text) : text);
    if (!property_accepts(p, value))
        return grpc_fail(call, GRPC_INVALID_ARGUMENT, "the parameter %s is '%.80s', but must be %s",
                         key, text, property_text_rule(p).s);
    json_object_set(settings, p->member, value);
    return 0;
}

int controller_parse_settings(struct grpc_call *call, const struct grpc_pair *const *map, size_t n,
                              json_t *settings)
{
    for (size_t i = 0; i < n; i++)
        if (!controller_is_metadata(map[i]->key) &&
            parse_parameter(call, map[i]->key, map[i]->value, settings) < 0)
            return -1;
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
                         units_exact_size(SIZE_MAX_BYTES).s);

    /* Whole MiB are preferred. Whole blocks are the fallback if the limit is too close for that. */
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
