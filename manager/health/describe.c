/* SPDX-License-Identifier: Apache-2.0 */
/* The JSON form of volumes and disks (docs/reference/health.md). */
#include "base/api/claim.h"
#include "base/api/property.h"
#include "base/proto/erasure.h"
#include "base/proto/writer_lock.h"
#include "manager/health/health_internal.h"

#include <stdlib.h>

#include "base/proto/client_list.h"
#include "base/proto/permit.h"
#include "base/proto/mirror.h"
#include "base/proto/rollback_trial.h"
#include "base/util/must.h"
#include "base/util/uuid.h"

void health_count(json_t *o, const char *key, uint64_t n)
{
    uint64_t sum = (uint64_t)json_number_or(o, key, 0) + n;
    json_put_count(o, key, sum);
}

struct sort_item {
    const char *name;
    size_t index;
    json_t *value;
};

static int compare_items(const void *a, const void *b)
{
    const struct sort_item *x = a, *y = b;
    int order = strverscmp(x->name, y->name);
    return order ? order : (x->index > y->index) - (x->index < y->index);
}

/* Without a key, the elements are the names themselves. */
static json_t *sort_by(json_t *array, const char *key)
{
    size_t i, n = json_array_size(array);
    struct sort_item *items = must_calloc(n + 1, sizeof *items);
    json_t *value;

    json_array_foreach(array, i, value)
        items[i] = (struct sort_item){key ? json_text_or(value, key, "") : json_string_value(value),
                                      i, json_incref(value)};

    qsort(items, n, sizeof *items, compare_items);
    for (i = 0; i < n; i++)
        json_array_set_new(array, i, items[i].value);

    free(items);
    return array;
}

json_t *health_sort(json_t *array)
{
    return sort_by(array, "name");
}

/* ---- volumes ---- */

/* Describes the members that a volume has on one disk. */
static json_t *member_json(const struct health_input *in, const struct disk_share *s)
{
    const struct copy *c = &s->copy;
    char id[37];
    json_t *o =
        json_pack("{s:s, s:s?, s:s, s:s, s:s}", "disk", c->name, "host",
                  c->disk ? c->disk->node.host : NULL, "id", uuid_format(c->identity, id), "role",
                  !s->votes       ? "learner"
                  : c->is_witness ? "witness"
                                  : "voter",
                  "state", copy_state_name(c->state));
    health_count(o, "part_count", s->n_parts);
    if (s->n_parts == 1 && member_position(c->identity) == POSITION_PARITY)
        json_put_flag(o, "parity", true);

    if (!c->member) {
        if (c->disk && !c->disk->up)
            json_put_text(o, "error", health_silence_cause(in, c->disk));
        return o;
    }

    health_count(o, "position", s->position);
    if (inventory_member_works(c->member))
        health_count(o, "behind", s->behind);
    health_count(o, "used_bytes", s->used_bytes);
    health_count(o, "snapshot_bytes", s->snapshot_bytes);
    health_count(o, "resync_done_bytes", s->resync_done_bytes);
    health_count(o, "resync_left_bytes", s->resync_left_bytes);

    /* The result may go to another thread, so it shares nothing with the inventory. */
    if (c->member->detail)
        json_object_set_new(o, "detail", json_deep_copy(c->member->detail->json));
    return o;
}

/* Returns a sentence such as "2 of 3 replicas up to date; none of them may fail". */
static json_t *redundancy_json(const struct verdict *v)
{
    const struct weakest_part *w = &v->weakest;
    uint32_t n_parts = layout_count_groups(&v->lead->membership.label);
    bool is_coded = verdict_is_coded(v);
    char margin[32], parts[48] = "";

    if (w->n_alike < n_parts)
        snprintf(parts, sizeof parts, "%u of %u parts %s ", w->n_alike, n_parts,
                 w->n_alike == 1 ? "has" : "have");
    snprintf(margin, sizeof margin, "any %d may fail", v->may_fail);

    const char *witness = w->n_witnesses == 0                     ? ""
                          : w->n_up_to_date > w->n_current_copies ? ", and a witness"
                                                                  : ", and no working witness";

    return json_sprintf("%s%u of %u %s up to date%s; %s", parts, w->n_current_copies,
                        is_coded ? ERASURE_MEMBERS : w->n_voters - w->n_witnesses,
                        is_coded ? "fragments" : "replicas", witness,
                        v->level == HEALTH_ERROR ? "requests wait or fail"
                        : v->may_fail > 0        ? margin
                                                 : "none of them may fail");
}

static void add_details(json_t *o, const struct verdict *v)
{
    const struct label *label = &v->group->membership.label;
    json_put_flag(o, "restoring", label_is(label, IS_RESTORING));
    json_object_set_new(o, "clients", client_list_split(label_clients(label)));
    health_count(o, "voters", v->weakest.n_voters);
    health_count(o, "up_to_date", v->weakest.n_up_to_date);
    health_count(o, "copies", v->weakest.n_voters - v->weakest.n_witnesses);
    health_count(o, "copies_up_to_date", v->weakest.n_current_copies);
    health_count(o, "answering", v->weakest.n_answering);
    health_count(o, "lost", v->weakest.n_lost);
    health_count(o, "commit", v->commit);
    json_object_set_new(o, "redundancy", redundancy_json(v));
}

static void list_voter(json_t *o, const struct copy *c)
{
    json_array_append_new(json_object_get(o, c->is_witness ? "witnesses" : "disks"),
                          json_string(c->name));
}

/* Adds the lists of the volume's disks, and the sums of their bytes. */
static void add_disks(json_t *o, const struct health_input *in, const struct verdict *v,
                      bool detailed)
{
    uint32_t n;
    struct disk_share *shares = verdict_shares(in, v, &n);

    json_object_set_new(o, "witnesses", json_array());
    json_object_set_new(o, "unavailable_disks", json_array());
    if (detailed)
        json_object_set_new(o, "members", json_array());

    for (const struct disk_share *s = shares; s < shares + n; s++) {
        if (s->copy.is_witness && s->copy.member)
            health_count(o, "witness_bytes", s->temporary_bytes);
        if (verdict_is_coded(v))
            health_count(o, "temporary_bytes", s->temporary_bytes);
        health_count(o, "raw_bytes", s->raw_bytes);

        if (s->votes)
            list_voter(o, &s->copy);
        if (s->votes && s->copy.state != COPY_UP_TO_DATE && !copy_catches_up(&s->copy))
            json_array_append_new(json_object_get(o, "unavailable_disks"),
                                  json_string(s->copy.name));
        if (detailed)
            json_array_append_new(json_object_get(o, "members"), member_json(in, s));
    }

    sort_by(json_object_get(o, "disks"), NULL);
    sort_by(json_object_get(o, "witnesses"), NULL);
    if (detailed && layout_count_groups(&v->lead->membership.label) > 1)
        sort_by(json_object_get(o, "members"), "disk");
    free(shares);
}

static bool has_disk(const struct inventory *inv, const char *host)
{
    for (uint32_t i = 0; i < inv->disks.n; i++)
        if (!inventory_is_removed(inv->disks.at[i]) &&
            strcmp(inv->disks.at[i]->node.host, host) == 0)
            return true;
    return false;
}

static void add_locality(json_t *o, const struct health_input *in, const struct inventory_group *g)
{
    struct host_name host = health_user_host(in->inventory, g);
    double share = host.s[0] ? health_local_share(in->inventory, g, host.s) : 0;
    const char *state = in->locality_state ? in->locality_state(in->user, g->id) : NULL;

    json_object_set_new(o, "local_host", json_text_or_null(host.s));
    json_object_set_new(o, "local_share", host.s[0] ? json_real(share) : json_null());

    if (!state)
        return;

    bool is_on = strcmp(state, "off") != 0;
    if (is_on && host.s[0] && share <= 0 && !has_disk(in->inventory, host.s))
        state = "no_host";
    json_put_flag(o, "locality", is_on);
    json_put_text(o, "locality_state", is_on && share >= 1 ? "local" : state);
}

const char *health_volume_level_name(enum health_level level)
{
    static const char *const health[] = {
        [HEALTH_OK] = "healthy", [HEALTH_WARNING] = "degraded", [HEALTH_ERROR] = "unavailable"};
    return health[level];
}

static json_t *rollback_message(const struct label *l)
{
    switch (l->rollback_state) {
    case ROLLBACK_CHECKING:
        return json_string(
            "the snapshot and the free space are being checked; nothing has changed");
    case ROLLBACK_RECHECKING:
        return json_string("the snapshot and the free space are being checked; the rollback before "
                           "this one has left the volume partly restored");
    case ROLLBACK_COPYING:
        return json_string("the changed blocks are being copied from the snapshot");
    case ROLLBACK_DONE:
        return json_string("the rollback has finished");
    case ROLLBACK_PARTIAL:
        return json_string("the rollback was canceled during its copy, and has left a mixture of "
                           "the previous contents and the snapshot, which is not consistent; roll "
                           "back again before you use the volume");
    case ROLLBACK_CANCELED:
        if (rollback_trial_has_passed(l))
            return json_sprintf(
                "a trial has changed nothing, and has found that the rollback needs %s",
                units_size(rollback_trial_need_bytes(l)).s);
        return json_string("the rollback was canceled before it changed anything");
    case ROLLBACK_UNREADABLE:
        return json_sprintf(
            "no replica can read a block of the snapshot in the MiB at byte %" PRIu64
            ", so the rollback has changed nothing; choose another snapshot, or get the rest of "
            "this one with `qbd volume clone`",
            l->rollback_bad_offset);
    default:
        return json_sprintf(
            "a disk lacks the %s that the rollback needs, so it has changed nothing; free space, "
            "or use `qbd volume clone`, which shares the snapshot's data",
            units_size(l->rollback_need_bytes).s);
    }
}

json_t *health_rollback(const struct label *label)
{
    static const char *const states[] = {
        [ROLLBACK_CHECKING] = "checking",     [ROLLBACK_RECHECKING] = "checking",
        [ROLLBACK_COPYING] = "copying",       [ROLLBACK_DONE] = "done",
        [ROLLBACK_PARTIAL] = "partial",       [ROLLBACK_CANCELED] = "canceled",
        [ROLLBACK_UNREADABLE] = "unreadable", [ROLLBACK_NO_SPACE] = "no_space"};

    if (label->rollback_state == ROLLBACK_NONE || label->rollback_state >= ARRAY_LEN(states))
        return json_null();
    return json_pack("{ss sI so}", "state", states[label->rollback_state], "position",
                     (json_int_t)label->rollback_to, "message", rollback_message(label));
}

json_t *health_volume(const struct health_input *in, const struct inventory_group *g, bool detailed)
{
    const struct label *label = &g->membership.label;
    static const char *const job[] = {
        [LABEL_REWRITE_FLATTEN] = "flatten", [LABEL_REWRITE_ROLLBACK] = "rollback"};
    struct inventory_space space = inventory_volume_space(in->inventory, g);
    struct problems p = {0};
    struct verdict v;
    health_check_volume(in, g, &p, &v);

    json_t *disks = json_array(), *problems = problems_finish(&p);
    json_t *o = json_pack(
        "{s:o, s:o, s:I, s:I, s:I, s:s, s:o, s:o, s:i, s:i, s:o}", "name",
        json_lossy_string(label->name), "id", json_sprintf("%" PRIu64, g->id), "size_bytes",
        (json_int_t)g->membership.size_blocks * BLOCK_SIZE, "used_bytes",
        (json_int_t)space.used_bytes, "snapshot_bytes", (json_int_t)space.snapshot_bytes, "health",
        health_volume_level_name(v.level), "attached_to", json_text_or_null(label->attached_to),
        "disks", disks, "replicas", label->n_replicas, "may_fail", v.may_fail, "holder",
        json_text_or_null(v.leased ? v.holder : ""));
    json_object_update_new(o,
                           json_pack("{s:i, s:o, s:s?, s:b}", "snapshots", space.n_snapshots,
                                     "base", health_describe_base(in, &label->base), "job",
                                     label->rewrite < ARRAY_LEN(job) ? job[label->rewrite] : NULL,
                                     "hidden", label->flags & LABEL_HIDDEN));

    health_count(o, "snapshots_version", label->table_version);
    health_count(o, "hidden_snapshots", health_count_hidden_snapshots(in, g));
    if (in->last_backup)
        json_object_set_new(o, "last_backup", in->last_backup(in->user, g->id));
    health_count(o, "part_count", layout_count_groups(label));
    health_count(o, "sector_size_bytes", label_sector_bytes(label));
    json_object_set_new(o, "erasure", json_text_or_null(label_is_coded(label) ? ERASURE_NAME : ""));
    json_put_text(o, "class", label->disk_class);
    if (in->add_class)
        in->add_class(in->user, g->id, o);
    json_put_flag(o, "csi_deleted", claim_is_deleted(label, g->id));
    json_put_flag(o, "csi_luks", claim_has_luks_header(label->name));
    json_put_flag(o, "secondary", label->mirror_role != MIRROR_PRIMARY);
    property_describe_all(label, detailed, o);
    if (label_is_in_trash(label) && in->trash_entry)
        json_object_set_new(o, "trash", in->trash_entry(in->user, g));

    json_t *connected = json_array(), *hosts = json_array();
    for (struct host_token t = {0}; label_next_attachment(label, &t);)
        json_array_append_new(hosts, json_lossy_string(t.host));
    json_object_set_new(o, "attached_hosts", hosts);
    json_object_set_new(o, "attachments", health_attachments(in, g));
    json_object_set_new(o, "writer", json_text_or_null(label_writer_lock(label).writer.name));
    json_put_flag(o, "writer_connected", health_writer_is_connected(in->inventory, g));
    json_put_count(o, "barred_writers", label_count_bars(label));
    json_object_set_new(o, "load", health_load(health_volume_usage(in, g->id, connected)));
    json_object_set_new(o, "connected", connected);
    health_count(o, "connections", v.n_clients);

    add_locality(o, in, g);
    add_disks(o, in, &v, detailed);

    if (detailed) {
        add_details(o, &v);
        json_object_set_new(o, "rollback", health_rollback(label));
        json_object_set(o, "problems", problems);
    }

    json_decref(problems);
    return o;
}

json_t *health_parts(const struct health_input *in, const struct inventory_group *lead)
{
    struct layout layout = layout_of(lead->id, &lead->membership.label);
    json_t *parts = json_array();

    /* Each part begins as unavailable, and stays so if no disk reports it. */
    for (uint32_t i = 0; i < layout.n_groups; i++) {
        struct stripe_set set = layout_stripe_set_of(&layout, i);
        uint64_t n_blocks = stripe_set_end(&set) - set.block;
        json_array_append_new(
            parts,
            json_pack("{si so sI sI si si ss s[] s[]}", "index", (int)i, "id",
                      json_sprintf("%" PRIu64, layout_group(&layout, i)), "offset_bytes",
                      (json_int_t)set.block * BLOCK_SIZE, "length_bytes",
                      (json_int_t)n_blocks * BLOCK_SIZE, "width", (int)set.width, "used_bytes", 0,
                      "health", health_volume_level_name(HEALTH_ERROR), "disks", "witnesses"));
    }

    struct problems scratch = {0};
    struct verdict v;
    verdict_take(in, lead, &v);
    do {
        json_t *part = json_array_get(parts, v.index);
        problems_select(&scratch, 0, NULL);
        health_check_part(in, &v, &scratch);
        json_put_text(part, "health", health_volume_level_name(scratch.volume_level));
        health_count(part, "used_bytes", inventory_space(v.group).used_bytes);
        for (unsigned i = 0; i < v.n_voters; i++)
            list_voter(part, &v.copy[i]);
    } while (verdict_next_part(in, &v));

    problems_free(&scratch);
    return parts;
}

json_t *health_missing_volume(const struct health_missing *volume)
{
    return json_pack("{s:o, s:o, s:i, s:i, s:i, s:s, s:n, s:[], s:[], s:n, s:i, s:n, s:n, s:b}",
                     "name", json_lossy_string(volume->name), "id",
                     json_sprintf("%" PRIu64, volume->id), "size_bytes", 0, "used_bytes", 0,
                     "snapshot_bytes", 0, "health", "unavailable", "attached_to", "disks",
                     "witnesses", "holder", "snapshots", 0, "base", "job", "hidden", false);
}

/* ---- disks ---- */

/* Returns the number of volumes outside the trash that each disk votes in. The memberships are
 * counted, because the rows of a silent disk are old or unknown. The caller frees the array. */
static uint32_t *count_volumes(const struct health_input *in)
{
    const struct inventory *inv = in->inventory;
    uint32_t *counts = must_calloc(inv->disks.n + 1, sizeof *counts);
    uint64_t *last_volume = must_calloc(inv->disks.n + 1, sizeof *last_volume);

    for (uint32_t i = 0; i < inv->n_groups; i++) {
        const struct inventory_group *lead = inv->groups[i], *g;
        if (!health_is_volume(in, lead) || label_is_in_trash(&lead->membership.label))
            continue;

        for (uint32_t part = 0; (g = inventory_next_part(inv, lead, &part));) {
            for (unsigned k = 0; k < g->membership.n_voters; k++) {
                const struct inventory_node *n = inventory_find_node(inv, &g->membership.voter[k]);
                if (!n || n->node.role != ROLE_REPLICA)
                    continue;

                /* A volume counts once for a disk, even if several of its parts are there. */
                counts[n->index] += last_volume[n->index] != lead->id;
                last_volume[n->index] = lead->id;
            }
        }
    }

    free(last_volume);
    return counts;
}

static json_t *disk_json(const struct health_input *in, const struct inventory_node *disk,
                         uint32_t n_volumes)
{
    struct shard_summary sum = inventory_disk_summary(disk);
    char id[37];
    json_t *o = json_pack("{s:s, s:s, s:s, s:s?, s:s, s:o}", "name", disk->node.name, "id",
                          uuid_format(&disk->node.identity, id), "host", disk->node.host, "rack",
                          disk_marks(in, disk).rack, "state", health_judge(in, disk).name,
                          "address", json_lossy_string(disk->node.address));

    health_count(o, "capacity_bytes", sum.capacity_bytes);
    health_count(o, "used_bytes", sum.used_bytes);
    health_count(o, "fill_percent", (uint64_t)health_disk_fill_percent(disk));
    health_count(o, "volumes", n_volumes);

    static const char *const keys[] = {"directory", "device", "serial"};
    struct health_disk marks = disk_marks(in, disk);
    const char *texts[] = {marks.directory, marks.device, marks.serial};
    for (size_t i = 0; i < ARRAY_LEN(keys); i++)
        json_object_set_new(o, keys[i], json_text_or_null(texts[i] ? texts[i] : ""));
    json_object_set_new(o, "class", json_text_or_null(marks.disk_class ? marks.disk_class : ""));

    if (disk->up) {
        json_object_set_new(o, "load", health_load(health_disk_usage(disk)));
    } else {
        health_count(o, "silent_seconds", (in->now_ns - disk->heard_ns) / NS_PER_S);
        json_put_text(o, "error", health_silence_cause(in, disk));
    }
    return o;
}

json_t *health_disk(const struct health_input *in, const struct inventory_node *disk)
{
    uint32_t *counts = count_volumes(in);
    json_t *o = disk_json(in, disk, counts[disk->index]);
    free(counts);
    return o;
}

json_t *health_disks(const struct health_input *in)
{
    uint32_t *counts = count_volumes(in);
    json_t *array = json_array();
    for (uint32_t i = 0; i < in->inventory->disks.n; i++)
        if (!inventory_is_removed(in->inventory->disks.at[i]))
            json_array_append_new(array, disk_json(in, in->inventory->disks.at[i], counts[i]));

    free(counts);
    return health_sort(array);
}
