/* SPDX-License-Identifier: Apache-2.0 */
/* Sends the steps of a run, and reads the listings in which both sites describe their volumes. */
#include "base/util/text.h"
#include "tools/mirror/run_internal.h"

json_t *run_post(struct run *r, enum side side, const char *name, json_t *body, struct why *why)
{
    json_t *reply = run_send(r, side, 0, name, body, why);
    json_array_append_new(r->replies, reply);
    return reply;
}

int run_change(struct run *r, struct run_volume *v, const char *name, const char *snapshot,
               struct why *why)
{
    json_t *reply =
        run_post(r, HERE, name,
                 json_pack("{ss ss ss sI}", "volume", v->name, "token", v->token, "snapshot",
                           snapshot, "size_bytes", (json_int_t)v->size_blocks * BLOCK_SIZE),
                 why);
    TEXT_SET(v->token, json_text(reply, "token"));
    return reply ? 0 : -1;
}

bool run_has_role(const struct run_volume *v, enum side side, enum mirror_role role)
{
    return json_text_is(v->at[side], "role", mirror_role_name(role));
}

unsigned run_count_role(struct run *r, enum side side, enum mirror_role role)
{
    unsigned n = 0;
    for_each_volume(v, r)
        n += run_has_role(v, side, role);
    return n;
}

json_t *run_rows_of(const struct run_volume *v, enum side side)
{
    return json_object_get(v->at[side], "snapshots");
}

const char *run_id_at(const json_t *rows, size_t i)
{
    return json_text(json_array_get(rows, i), "id");
}

const char *run_last_id(const struct run_volume *v, enum side side)
{
    return run_id_at(run_rows_of(v, side), json_array_size(run_rows_of(v, side)) - 1);
}

json_t *run_find_row(const json_t *rows, const char *id)
{
    for (size_t i = 0; *id && i < json_array_size(rows); i++)
        if (strcmp(run_id_at(rows, i), id) == 0)
            return json_array_get(rows, i);
    return NULL;
}

uint64_t run_size_of(const struct run_volume *v, enum side side, const char *id)
{
    return json_count(run_find_row(run_rows_of(v, side), id), "size_blocks");
}

bool run_is_established(const struct run_volume *v)
{
    return *run_last_id(v, HERE) && !run_has_role(v, HERE, MIRROR_PRIMARY);
}

/* Returns the id of the newest snapshot that all established local volumes have, or "". */
static const char *find_newest_common(struct run *r)
{
    const json_t *rows = NULL;
    for_each_volume(v, r)
        rows = run_is_established(v) ? run_rows_of(v, HERE) : rows;

    /* A common snapshot is in the list of every established volume, so any one list will do. */
    for (size_t i = json_array_size(rows); i-- > 0;) {
        bool is_common = true;
        for_each_volume(v, r)
            is_common &=
                !run_is_established(v) || run_find_row(run_rows_of(v, HERE), run_id_at(rows, i));
        if (is_common)
            return run_id_at(rows, i);
    }
    return "";
}

const char *run_newest_of(const struct run *r, const struct run_volume *v)
{
    return *r->newest ? r->newest : run_last_id(v, HERE);
}

uint64_t run_count_recoveries(struct run *r, enum side side)
{
    uint64_t n = 0;
    for_each_volume(v, r)
        n += (uint32_t)json_count(v->at[side], "recoveries");
    return n;
}

bool run_was_recovered(struct run *r, enum side side)
{
    return run_count_recoveries(r, side) != json_count(r->memory, side == HERE ? "here" : "there");
}

void run_select_volumes(struct run *r, bool (*takes_part)(const struct run_volume *v))
{
    unsigned n = 0;

    json_array_clear(r->names);
    for_each_volume(v, r) {
        if (takes_part && !takes_part(v))
            continue;
        json_array_append_new(r->names, json_string(v->name));
        r->volume[n++] = *v;
    }
    r->n = n;

    /* The blocks equal the last snapshot, unless a round is unfinished or a recovery may have lost
     * writes. */
    for_each_volume(v, r)
        v->contents = run_has_role(v, HERE, MIRROR_RECEIVING) || run_was_recovered(r, HERE)
                          ? ""
                          : run_last_id(v, HERE);
    r->newest = find_newest_common(r);
}

int run_list_here(struct run *r, struct why *why)
{
    json_t *listing = run_post(r, HERE, "list", json_object(), why), *id;
    const char *name;
    if (!listing)
        return -1;

    r->listing[HERE] = listing;
    r->record = json_object_get(listing, "mirror");
    json_object_update_missing(r->memory, json_object_get(r->record, "memory"));

    r->n = 0;
    json_object_foreach(json_object_get(r->record, "volumes"), name, id) {
        if (json_has_text(json_object_get(listing, "deleted"), name))
            continue;

        assert(r->n < MIRROR_VOLUMES_MAX);
        struct run_volume *v = &r->volume[r->n++];
        *v = (struct run_volume){.name = name, .contents = "", .base = ""};
        v->at[HERE] = json_object_get(json_object_get(listing, "volumes"), name);
        v->size_blocks = json_count(v->at[HERE], "size_blocks");
        v->recorded = json_object_get(v->at[HERE], "lost");
        TEXT_SET(v->token, json_text(v->at[HERE], "token"));
    }

    run_select_volumes(r, NULL);
    return r->n > 0 ? 0 : why_set(why, "the mirror was removed, or its volumes were deleted");
}

/* Returns the newest snapshot that both sites have, or "". The base is never newer than r->newest,
 * so the other site needs to keep only one snapshot. */
static const char *find_base(const struct run *r, const struct run_volume *v)
{
    const json_t *rows = run_rows_of(v, HERE);
    const char *base = "";
    for (size_t i = 0; i < json_array_size(rows); i++) {
        if (run_find_row(run_rows_of(v, THERE), run_id_at(rows, i)))
            base = run_id_at(rows, i);
        if (strcmp(run_id_at(rows, i), r->newest) == 0)
            break;
    }
    return base;
}

int run_ask_for_listing(struct run *r, struct why *why)
{
    r->listing[THERE] =
        run_post(r, THERE, "list",
                 json_pack("{sb}", "is_primary", run_count_role(r, HERE, MIRROR_PRIMARY) > 0), why);
    for_each_volume(v, r)
        v->at[THERE] = json_object_get(json_object_get(r->listing[THERE], "volumes"), v->name);
    return r->listing[THERE] ? 0 : -1;
}

/* Checks that the other site offers each volume in a usable form, and sets the volumes' bases. */
static int check_listing(struct run *r, struct why *why)
{
    const char *site = json_text(r->record, "site");
    for_each_volume(v, r) {
        if (!v->at[THERE] && json_has_text(json_object_get(r->listing[THERE], "deleted"), v->name))
            return why_set(why,
                           "site %s has deleted volume %s; undelete it there, or remove the mirror",
                           site, v->name);
        if (*json_text(r->listing[THERE], "name"))
            return why_set(why,
                           "site %s does not offer these volumes; run `qbd mirror add` there, with "
                           "the same list and --to %.63s",
                           site, json_text(r->listing[THERE], "name"));

        if (!json_is_array(run_rows_of(v, THERE)) ||
            json_array_size(run_rows_of(v, THERE)) > TABLE_ROWS_MAX)
            return why_set(why,
                           "site %s does not offer volume %s; run `qbd mirror add` there first",
                           site, v->name);

        if (v->at[HERE] &&
            json_count(v->at[HERE], "sector_bytes") != json_count(v->at[THERE], "sector_bytes"))
            return why_set(why,
                           "volume %s has another sector size at site %s; remove the mirror, and "
                           "delete or rename one of the two volumes, or correct the size with "
                           "`qbd volume set`",
                           v->name, site);

        v->base = find_base(r, v);
    }
    return 0;
}

int run_list_there(struct run *r, struct why *why)
{
    return run_ask_for_listing(r, why) < 0 ? -1 : check_listing(r, why);
}

/* A name that neither site has is a mistake, which check_listing() reports. */
static bool is_offered(const struct run_volume *v)
{
    return v->at[THERE] || !v->at[HERE];
}

bool run_is_followed(struct run *r)
{
    return run_count_role(r, THERE, MIRROR_RECEIVING) + run_count_role(r, THERE, MIRROR_COMPLETE) >
           0;
}

int run_list_offered(struct run *r, struct why *why)
{
    json_auto_t *remaining = json_array();
    if (run_ask_for_listing(r, why) < 0)
        return -1;

    /* Volumes are paused only while this site follows the other one. */
    if (run_count_role(r, HERE, MIRROR_PRIMARY) > 0 || run_is_followed(r))
        return check_listing(r, why);

    for_each_volume(v, r)
        if (v->at[THERE])
            json_array_append_new(remaining, json_string(v->name));

    /* The manager records the pause of the volumes that the other site no longer lists. */
    if (json_array_size(remaining) < json_object_size(json_object_get(r->record, "volumes")) &&
        !run_post(r, HERE, "pause",
                  json_pack("{sO sO*}", "remaining", remaining, "deleted",
                            json_object_get(r->listing[THERE], "deleted")),
                  why))
        return -1;

    if (json_array_size(remaining) > 0)
        run_select_volumes(r, is_offered);
    return check_listing(r, why);
}

int run_list_both(struct run *r, struct why *why)
{
    return run_list_here(r, why) < 0 ? -1 : run_list_offered(r, why);
}

int run_check_one_instant(struct run *r, struct why *why)
{
    for_each_volume(v, r) {
        if (!run_is_established(v))
            continue;

        /* The last snapshot of a demoted volume has its last writes, so no older one will do. */
        bool has_later_writes =
            run_has_role(v, HERE, MIRROR_DEMOTED) && strcmp(run_last_id(v, HERE), r->newest) != 0;
        if (!*r->newest || has_later_writes)
            return why_set(why,
                           "volume %s has no snapshot of the same instant as the others; shorten "
                           "the list with `qbd mirror add`, or remove the mirror",
                           v->name);
    }
    return 0;
}
