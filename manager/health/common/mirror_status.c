/* SPDX-License-Identifier: Apache-2.0 */
/* See mirror_status.h. */
#include "manager/health/common/mirror_status.h"

#include <stdio.h>

struct mirror_name mirror_status_name(const struct mirror_status *s)
{
    struct mirror_name name = {""};
    for (const struct mirror_member *v = s->member; v < s->member + s->n_members; v++) {
        size_t len = strlen(name.s);
        if (v->is_listed)
            snprintf(name.s + len, sizeof name.s - len, "%s%s", len ? "," : "", v->name);
    }
    return name;
}

const char *mirror_status_first_volume(const struct mirror_status *s)
{
    for (unsigned i = 0; i < s->n_members; i++)
        if (s->member[i].is_listed)
            return s->member[i].name;
    return "";
}

static bool is_diverged(const struct snapshot_row *row)
{
    return row->owner == MIRROR_OWNER_DIVERGED && row->name[0];
}

const char *mirror_status_diverged(const struct mirror_status *s)
{
    for (const struct mirror_member *v = s->member; v < s->member + s->n_members; v++)
        for (unsigned i = 0; i < table_n_rows(v->snapshots); i++)
            if (is_diverged(&v->snapshots->row[i]))
                return v->snapshots->row[i].name;
    return NULL;
}

static json_t *encode_members(const struct mirror_status *s)
{
    json_t *names = json_array(), *diverged = json_array(), *missing = json_array();
    json_t *paused = json_array(), *unreadable = json_array(), *range;
    size_t i;

    for (const struct mirror_member *v = s->member; v < s->member + s->n_members; v++) {
        if (v->is_listed)
            json_array_append_new(names, json_string(v->name));
        if (v->is_paused)
            json_array_append_new(paused, json_string(v->name));
        if (v->is_missing)
            json_array_append_new(missing, json_string(v->name));

        json_array_foreach(v->lost_ranges, i, range)
            json_array_append_new(unreadable,
                                  json_pack("{ss sI sI}", "volume", v->name, "offset",
                                            (json_int_t)json_count(range, "offset"), "length",
                                            (json_int_t)json_count(range, "length")));

        for (unsigned k = 0; k < table_n_rows(v->snapshots); k++)
            if (is_diverged(&v->snapshots->row[k]))
                json_add_unique(diverged, json_string(v->snapshots->row[k].name));
    }

    return json_pack("{ss so so so so so}", "name", mirror_status_name(s).s, "volumes", names,
                     "diverged_snapshots", diverged, "missing_volumes", missing, "paused_volumes",
                     paused, "unreadable_ranges", unreadable);
}

json_t *mirror_status_encode(const struct mirror_status *s)
{
    static const char *const sides[] = {"unknown", "primary", "secondary", "demoted", "mixed"};
    static const char *const conditions[] = {"ok", "starting", "behind", "paused", "two_primaries"};

    json_t *o = encode_members(s);
    json_object_set_new(o, "id", json_text_or_null(s->id));
    json_object_set_new(o, "site", json_text_or_null(s->site));
    json_put_text(o, "role", sides[s->side]);
    json_put_text(o, "state", conditions[s->condition]);
    json_object_set_new(o, "error", json_text_or_null(s->error.text));
    json_object_set_new(o, "way_back_error", json_text_or_null(s->way_back_error.text));
    json_object_set_new(o, "order", json_text_or_null(s->order));
    json_object_set_new(o, "order_error", json_text_or_null(s->order_error));

    json_object_set_new(o, "lag_seconds", s->lag_s < 0 ? json_null() : json_integer(s->lag_s));
    json_object_set_new(o, "age_seconds", s->age_s < 0 ? json_null() : json_integer(s->age_s));
    json_put_count(o, "every_seconds", s->every_s);
    json_put_count(o, "round_bytes", s->round_bytes);
    json_put_count(o, "received_bytes", s->received_bytes);
    json_put_count(o, "undo_need_bytes", s->undo_need_bytes);
    json_put_count(o, "undo_freed_bytes", s->undo_freed_bytes);
    if (s->room.is_known) {
        json_put_count(o, "room_bytes", s->room.room_bytes);
        json_put_count(o, "outage_bytes", s->room.outage_bytes);
    }
    return o;
}

json_t *mirror_statuses_encode(const struct mirror_statuses *all)
{
    json_t *list = json_array();
    for (size_t i = 0; i < all->n; i++)
        json_array_append_new(list, mirror_status_encode(&all->at[i]));
    return list;
}
