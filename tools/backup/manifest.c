/* SPDX-License-Identifier: Apache-2.0 */
/* See manifest.h. */
#include "tools/backup/manifest.h"

#include <stdlib.h>

#include "base/input/json_stream.h"
#include "base/proto/erasure.h"
#include "base/proto/membership.h"
#include "base/util/json.h"
#include "base/util/must.h"
#include "base/util/parse.h"
#include "base/util/text.h"

#define SIZE_MAX_BYTES (GROUP_BLOCKS_MAX * BLOCK_SIZE)
/* The limit for all members together, except for the three lists. */
#define HEAD_MAX_BYTES ((size_t)256 << 10)
#define PROPERTIES_MAX_BYTES ((size_t)16 << 10)

/* Makes room for one more item in an array that only this function has grown. */
static void *make_room(void *array, size_t n, size_t item_bytes)
{
    bool is_full = (n & (n - 1)) == 0;
    return is_full ? must_realloc(array, max_u64(2 * n, 1) * item_bytes) : array;
}

void manifest_clear(struct manifest *m)
{
    free(m->region);
    free(m->older);
    free(m->properties);
    ranges_clear(&m->lost);
    *m = (struct manifest){0};
}

void manifest_take_layout(struct manifest *m, json_t *json)
{
    json_int_t n = json_text_or(json, "erasure", NULL) ? 0 : json_number_or(json, "replicas", 0);
    m->is_coded = json_text_is(json, "erasure", ERASURE_NAME);
    m->n_replicas = n > 0 && n <= MEMBERS_MAX ? (unsigned)n : 0;
}

static bool is_printable(const char *text)
{
    while (*text >= ' ' && *text <= '~')
        text++;
    return !*text;
}

bool manifest_json_is_printable(json_t *value)
{
    const char *key;
    json_t *inner;
    size_t i;
    json_object_foreach(value, key, inner)
        if (!is_printable(key) || !manifest_json_is_printable(inner))
            return false;
    json_array_foreach(value, i, inner)
        if (!manifest_json_is_printable(inner))
            return false;
    return !json_is_string(value) || is_printable(json_string_value(value));
}

/* A command may load very many manifests, and a text needs far less memory than parsed JSON. */
void manifest_take_properties(struct manifest *m, json_t *properties)
{
    bool is_valid = json_is_object(properties) && manifest_json_is_printable(properties) &&
                    json_dumpb(properties, NULL, 0, JSON_COMPACT) <= PROPERTIES_MAX_BYTES;
    free(m->properties);
    m->properties = is_valid ? json_dumps(properties, JSON_COMPACT) : NULL;
}

void manifest_add_older(struct manifest *m, const struct uuid *id)
{
    m->older = make_room(m->older, m->n_older, sizeof *id);
    m->older[m->n_older++] = *id;
}

bool manifest_has_older(const struct manifest *m, const struct uuid *id)
{
    for (size_t i = 0; i < m->n_older; i++)
        if (uuid_equal(&m->older[i], id))
            return true;
    return false;
}

struct blob manifest_encode(const struct manifest *m)
{
    json_t *regions = json_array(), *older = json_array();
    for (size_t i = 0; i < m->n_older; i++)
        if (json_array_append_new(older, json_string(HEX(m->older[i]).s)) < 0)
            must_fail();
    for (size_t i = 0; i < m->n_regions; i++)
        if (json_array_append_new(regions, json_pack("[I, s]", (json_int_t)m->region[i].index,
                                                     HEX(m->region[i].map).s)) < 0)
            must_fail();

    json_auto_t *json =
        json_pack("{s:s, s:s, s:s, s:s, s:s, s:s, s:I, s:I, s:I, s:I, s:o, s:o, s:o}", "cluster",
                  m->cluster, "volume", m->volume, "volume_id", m->volume_id, "snapshot",
                  m->snapshot, "snapshot_id", HEX(m->snapshot_id).s, "created_at", m->created_at,
                  "position", (json_int_t)m->position, "sequence", (json_int_t)m->sequence,
                  "size_bytes", (json_int_t)m->size_bytes, "data_bytes", (json_int_t)m->data_bytes,
                  "regions", regions, "older", older, "lost", ranges_to_json(&m->lost));

    if (json_object_set_new(json, "sector_size_bytes", json_integer((json_int_t)m->sector_bytes)))
        must_fail();

    /* The recoveries, the class, the layout and the properties are optional members. */
    if (m->recoveries)
        json_put_count(json, "recoveries", m->recoveries);
    if (m->disk_class[0] && json_object_set_new(json, "class", json_string(m->disk_class)))
        must_fail();
    if ((m->n_replicas && json_object_set_new(json, "replicas", json_integer(m->n_replicas))) ||
        (m->is_coded && json_object_set_new(json, "erasure", json_string(ERASURE_NAME))))
        must_fail();

    if (m->properties &&
        json_object_set_new(json, "properties", json_loads(m->properties, 0, NULL)))
        must_fail();

    char *text = json_dumps(json, JSON_COMPACT);
    if (!text)
        must_fail();
    return (struct blob){(uint8_t *)text, strlen(text)};
}

static bool take_name(json_t *json, const char *key, char ret[NAME_MAX_BYTES])
{
    text_set(ret, json_text_or(json, key, ""), NAME_MAX_BYTES);
    return parse_is_valid_name(json_text_or(json, key, ""));
}

static bool take_number(json_t *value, uint64_t max, uint64_t *ret)
{
    *ret = (uint64_t)json_integer_value(value);
    return json_is_integer(value) && *ret <= max;
}

static bool take_region(void *user, json_t *pair)
{
    struct manifest *m = user;
    struct region_ref r;
    const char *name = json_string_value(json_array_get(pair, 1));
    if (!take_number(json_array_get(pair, 0), INT64_MAX, &r.index))
        return false;
    if (m->n_regions > 0 && r.index <= m->region[m->n_regions - 1].index)
        return false;
    if (!name || !hex_parse(name, &r.map, sizeof r.map))
        return false;

    m->region = make_room(m->region, m->n_regions, sizeof r);
    m->region[m->n_regions++] = r;
    return true;
}

static bool take_older(void *user, json_t *text)
{
    struct uuid id;
    if (!json_is_string(text) || !hex_parse(json_string_value(text), &id, sizeof id))
        return false;

    manifest_add_older(user, &id);
    return true;
}

static bool take_lost(void *user, json_t *range)
{
    struct manifest *m = user;
    uint64_t offset, length;
    if (!take_number(json_object_get(range, "offset"), SIZE_MAX_BYTES, &offset) ||
        !take_number(json_object_get(range, "length"), SIZE_MAX_BYTES - offset, &length))
        return false;
    if (length == 0 || (offset | length) % BLOCK_SIZE != 0)
        return false;

    ranges_add(&m->lost, offset, length);
    return true;
}

static bool lists_fit_size(const struct manifest *m)
{
    for (size_t i = 0; i < m->lost.n; i++)
        if (m->lost.range[i].offset + m->lost.range[i].length > m->size_bytes)
            return false;

    uint64_t last_region = (m->size_bytes - 1) / MAP_BYTES;
    return m->n_regions == 0 || m->region[m->n_regions - 1].index <= last_region;
}

static bool take_names(json_t *j, struct manifest *m)
{
    if (!take_name(j, "cluster", m->cluster) || !take_name(j, "volume_id", m->volume_id))
        return false;
    if (!take_name(j, "volume", m->volume) || !take_name(j, "snapshot", m->snapshot))
        return false;
    if (!hex_parse(json_text_or(j, "snapshot_id", ""), &m->snapshot_id, sizeof m->snapshot_id))
        return false;

    return !json_object_get(j, "class") || take_name(j, "class", m->disk_class);
}

static bool take_numbers(json_t *j, struct manifest *m)
{
    if (!take_number(json_object_get(j, "position"), INT64_MAX, &m->position) ||
        !take_number(json_object_get(j, "sequence"), SEQUENCE_MAX, &m->sequence) ||
        !take_number(json_object_get(j, "size_bytes"), SIZE_MAX_BYTES, &m->size_bytes))
        return false;

    if (m->size_bytes == 0 || m->size_bytes % BLOCK_SIZE != 0)
        return false;
    if (m->sector_bytes != SMALL_SECTOR_BYTES && m->sector_bytes != BLOCK_SIZE)
        return false;

    return take_number(json_object_get(j, "data_bytes"), m->size_bytes, &m->data_bytes);
}

bool manifest_decode(const struct blob *b, struct manifest *ret)
{
    static const struct json_stream_list lists[] = {
        {"regions", take_region}, {"older", take_older}, {"lost", take_lost}, {0}};
    struct manifest m = {0};
    json_auto_t *j = json_stream_load((const char *)b->p, b->len, HEAD_MAX_BYTES, lists, &m);

    TEXT_SET(m.created_at, json_text_or(j, "created_at", ""));
    m.recoveries = json_count(j, "recoveries");
    m.sector_bytes = (uint64_t)json_number_or(j, "sector_size_bytes", BLOCK_SIZE);
    manifest_take_layout(&m, j);
    manifest_take_properties(&m, json_object_get(j, "properties"));

    bool ok = take_names(j, &m) && TEXT_IS_ASCII(m.created_at) && take_numbers(j, &m) &&
              lists_fit_size(&m);
    if (ok)
        *ret = m;
    else
        manifest_clear(&m);
    return ok;
}

int region_ref_compare(const void *a, const void *b)
{
    const struct region_ref *x = a, *y = b;
    return (x->index > y->index) - (x->index < y->index);
}

const struct digest *manifest_find(const struct manifest *m, uint64_t index)
{
    struct region_ref key = {.index = index};
    const struct region_ref *found =
        m->n_regions ? bsearch(&key, m->region, m->n_regions, sizeof key, region_ref_compare)
                     : NULL;
    return found ? &found->map : NULL;
}

uint32_t manifest_region_blocks(const struct manifest *m, uint64_t index)
{
    uint64_t n_blocks = m->size_bytes / BLOCK_SIZE;
    return (uint32_t)min_u64(n_blocks - min_u64(index * MAP_BLOCKS, n_blocks), MAP_BLOCKS);
}

struct backup_name manifest_name(const struct manifest *m)
{
    struct backup_name name;
    snprintf(name.s, sizeof name.s, "%s@%s", m->volume, m->snapshot);
    return name;
}
