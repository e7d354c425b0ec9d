/* SPDX-License-Identifier: Apache-2.0 */
/* See volume_list.h. */
#include "tools/qbd/manage/volume_list.h"

#include "base/util/text.h"

static void add_name(struct invocation *in, struct volume_list *list, const char *name)
{
    if (list->n == SNAPSHOT_VOLUMES_MAX)
        options_fail("a list can have at most %u volumes", SNAPSHOT_VOLUMES_MAX);
    for (unsigned i = 0; i < list->n; i++)
        if (strcmp(list->name[i], name) == 0)
            options_fail("the list names the volume %s twice", name);

    TEXT_SET(list->name[list->n], verb_name(in, name));
    list->n++;
}

struct volume_list volume_list_argument(struct invocation *in, const char *text,
                                        enum list_form form)
{
    struct volume_list list = {0};

    for (const char *comma; (comma = strchr(text, ',')); text = comma + 1) {
        char name[2 * NAME_MAX_BYTES];
        snprintf(name, sizeof name, "%.*s", (int)(comma - text), text);
        add_name(in, &list, name);
    }

    /* Only the last name can have the @NAME, which applies to the whole list. */
    if (form == LIST_WITH_SNAPSHOT || (form == LIST_MAY_HAVE_SNAPSHOT && strchr(text, '@'))) {
        struct snapshot_name last = snapshot_argument(text);
        TEXT_SET(list.snapshot, last.snapshot);
        add_name(in, &list, last.volume);
    } else {
        add_name(in, &list, text);
    }
    return list;
}

struct volume_list volume_list_new_names(struct invocation *in, const char *text,
                                         const struct volume_list *sources)
{
    struct volume_list list = volume_list_argument(in, text, LIST_WITHOUT_SNAPSHOT);
    if (list.n != sources->n)
        options_fail("each of the %u volumes needs a new name; separate the names with commas",
                     sources->n);
    return list;
}

struct list_text volume_list_text(const struct volume_list *list, unsigned first)
{
    struct list_text text = {""};
    char *end = text.s;
    for (unsigned i = first; i < list->n; i++)
        end = stpcpy(stpcpy(end, i > first ? "," : ""), list->name[i]);
    return text;
}

int volume_list_fail(struct invocation *in, const struct volume_list *list, unsigned n_done)
{
    struct why cause = in->why;
    if (n_done == 0)
        return -1;
    return why_set(&in->why, "%u of the %u volumes %s done, but not %.300s. For %s: %s", n_done,
                   list->n, n_done == 1 ? "is" : "are", volume_list_text(list, n_done).s,
                   list->name[n_done], cause.text);
}

json_t *volume_list_find(struct invocation *in, const struct volume_list *list, bool fresh)
{
    json_t *volumes = json_array();
    json_array_append_new(in->replies, volumes);
    for (unsigned i = 0; i < list->n; i++)
        if (json_array_append(volumes, verb_find_volume(in, list->name[i], fresh)) < 0)
            return NULL;
    return volumes;
}

json_t *volume_list_ids(json_t *volumes)
{
    json_t *ids = json_array(), *volume;
    size_t i;
    json_array_foreach(volumes, i, volume)
        json_array_append(ids, json_object_get(volume, "id"));
    return ids;
}
