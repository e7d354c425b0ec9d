/* SPDX-License-Identifier: Apache-2.0 */
/* See snapshot.h. */
#include "tools/qbd/manage/snapshot.h"

#include "base/util/parse.h"
#include "base/util/text.h"

struct snapshot_name snapshot_argument(const char *text)
{
    struct snapshot_name name;
    if (parse_snapshot_name(text, name.volume, name.snapshot))
        return name;
    if (parse_is_valid_name(text))
        options_fail("expected VOLUME@NAME, not \"%s\"; name both the volume and the snapshot, as "
                     "in db@monday",
                     text);
    options_fail("expected VOLUME@NAME, not \"%.140s\"; in both names, " NAME_RULE, text);
}

struct snapshot_name snapshot_or_volume_argument(struct invocation *in, const char *text)
{
    struct snapshot_name name = {0};
    if (strchr(text, '@'))
        return snapshot_argument(text);
    TEXT_SET(name.volume, verb_name(in, text));
    return name;
}

json_t *verb_find_volume(struct invocation *in, const char *name, bool fresh)
{
    json_t *found =
        verb_call(in, "GET", NULL, "/v1/volumes?name=%s%s", name, fresh ? "" : "&poll=false");
    if (found && json_array_size(found) == 0)
        why_set(&in->why, "there is no volume %s; %s lists the volumes", name,
                cluster_command(&in->cluster, "qbd volume list").s);
    return json_array_get(found, 0);
}

json_t *snapshot_get(struct invocation *in, const struct snapshot_name *name, bool with_space)
{
    json_t *volume = verb_find_volume(in, name->volume, false);
    return volume ? verb_call(in, "GET", NULL, "/v1/volumes/%s/snapshots/%s%s",
                              json_text_or(volume, "id", ""), name->snapshot,
                              with_space ? "?space=true" : "")
                  : NULL;
}

json_t *verb_find_clones(struct invocation *in, json_t *volume)
{
    json_t *all = verb_call(in, "GET", NULL, "/v1/volumes?hidden=true&poll=false&base=%s",
                            json_text_or(volume, "id", ""));
    json_put_count(volume, "clones", json_array_size(all));
    return all;
}

struct basis snapshot_basis(struct invocation *in, json_t *snapshot)
{
    json_auto_t *volume = json_pack("{ss}", "name", json_text_or(snapshot, "volume", ""));
    return verb_basis(in, volume, "name", "/v1/volumes/%s",
                      json_text_or(snapshot, "volume_id", ""));
}
