/* SPDX-License-Identifier: Apache-2.0 */
/* The JSON form of volumes and disks (docs/reference/health.md). */
#include "base/api/claim.h"
#include "base/api/property.h"
#include "base/proto/erasure.h"
#include "base/rpc/principal.h"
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

static json_t *text_or_null(const char *text)
{
    return json_text_or_null(text ? text : "");
}

/* ---- volumes ---- */

/* Describes the members that a volume has on one disk. */
static json_t *member_json(const struct health_input *in, const struct disk_share *s)
{
    const struct copy *c = &s->copy;
    char id[37];
    json_t *o = json_object();

    json_put_text(o, "disk", c->name);
    json_object_set_new(o, "host", c->disk ? json_lossy_string(c->disk->node.host) : json_null());
    json_put_text(o, "id", uuid_format(c->identity, id));
    json_put_text(o, "role", !s->votes ? "learner" : c->is_witness ? "witness" : "voter");
    json_put_text(o, "state", copy_state_name(c->state));
    json_put_count(o, "part_count", s->n_parts);
    if (s->n_parts == 1 && member_position(c->identity) == POSITION_PARITY)
        json_put_flag(o, "parity", true);

    if (!c->member) {
        if (c->disk && !c->disk->up)
            json_put_text(o, "error", health_silence_cause(in, c->disk));
        return o;
    }

    json_put_count(o, "position", s->position);
    if (inventory_member_works(c->member))
        json_put_count(o, "behind", s->behind);
    json_put_count(o, "used_bytes", s->used_bytes);
    json_put_count(o, "snapshot_bytes", s->snapshot_bytes);
    json_put_count(o, "resync_done_bytes", s->resync_done_bytes);
    json_put_count(o, "resync_left_bytes", s->resync_left_bytes);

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
    json_put_count(o, "voters", v->weakest.n_voters);
    json_put_count(o, "up_to_date", v->weakest.n_up_to_date);
    json_put_count(o, "copies", v->weakest.n_voters - v->weakest.n_witnesses);
    json_put_count(o, "copies_up_to_date", v->weakest.n_current_copies);
    json_put_count(o, "answering", v->weakest.n_answering);
    json_put_count(o, "lost", v->weakest.n_lost);
    json_put_count(o, "commit", v->commit);
    json_object_set_new(o, "redundancy", redundancy_json(v));
}

/* The names of the disks with a voter. */
struct voter_lists {
    json_t *disks, *witnesses;
};

static void list_voter(struct voter_lists lists, const struct copy *c)
{
    json_array_append_new(c->is_witness ? lists.witnesses : lists.disks, json_string(c->name));
}

static void put_bytes(json_t *o, const struct verdict *v, const struct disk_share *shares,
                      uint32_t n)
{
    uint64_t witness_bytes = 0, temporary_bytes = 0, raw_bytes = 0;
    bool has_witness = false;
    for (const struct disk_share *s = shares; s < shares + n; s++) {
        bool is_witness = s->copy.is_witness && s->copy.member;
        has_witness |= is_witness;
        witness_bytes += is_witness ? s->temporary_bytes : 0;
        temporary_bytes += s->temporary_bytes;
        raw_bytes += s->raw_bytes;
    }

    if (has_witness)
        json_put_count(o, "witness_bytes", witness_bytes);
    if (verdict_is_coded(v))
        json_put_count(o, "temporary_bytes", temporary_bytes);
    json_put_count(o, "raw_bytes", raw_bytes);
}

/* Adds the lists of the volume's disks, and the sums of their bytes. */
static void add_disks(json_t *o, const struct health_input *in, const struct verdict *v,
                      bool detailed)
{
    uint32_t n;
    struct disk_share *shares = verdict_shares(in, v, &n);
    struct voter_lists voters = {json_array(), json_array()};
    json_t *unavailable = json_array(), *members = detailed ? json_array() : NULL;

    for (const struct disk_share *s = shares; s < shares + n; s++) {
        if (s->votes)
            list_voter(voters, &s->copy);
        if (s->votes && s->copy.state != COPY_UP_TO_DATE && !copy_catches_up(&s->copy))
            json_array_append_new(unavailable, json_string(s->copy.name));
        if (detailed)
            json_array_append_new(members, member_json(in, s));
    }

    bool has_parts = layout_count_groups(&v->lead->membership.label) > 1;
    json_object_set_new(o, "disks", sort_by(voters.disks, NULL));
    json_object_set_new(o, "witnesses", sort_by(voters.witnesses, NULL));
    json_object_set_new(o, "unavailable_disks", unavailable);
    if (detailed)
        json_object_set_new(o, "members", has_parts ? sort_by(members, "disk") : members);
    put_bytes(o, v, shares, n);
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
    const char *state = health_facts(in, g->id).locality_state;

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

/* The members that every VOLUME (openapi.json) has, also if no disk reports it. */
struct volume_summary {
    const char *name, *id, *health;
    uint64_t size_bytes, used_bytes, snapshot_bytes, n_snapshots;
    bool is_hidden;
    const char *attached_to, *holder, *job; /* NULL or "" stands for none. */
};

static json_t *encode_summary(uint64_t id, struct volume_summary s)
{
    static const struct field fields[] = {
        {FIELD("name", volume_summary, name)},
        {FIELD("id", volume_summary, id)},
        {FIELD("size_bytes", volume_summary, size_bytes)},
        {FIELD("used_bytes", volume_summary, used_bytes)},
        {FIELD("snapshot_bytes", volume_summary, snapshot_bytes)},
        {FIELD("health", volume_summary, health)},
        {FIELD("snapshots", volume_summary, n_snapshots)},
        {FIELD("hidden", volume_summary, is_hidden)},
        {0},
    };
    struct advice number = advice_format("%" PRIu64, id);
    s.id = number.s;

    json_t *o = fields_encode(fields, &s);
    json_object_set_new(o, "attached_to", text_or_null(s.attached_to));
    json_object_set_new(o, "holder", text_or_null(s.holder));
    json_object_set_new(o, "job", text_or_null(s.job));
    return o;
}

static json_t *summarize(const struct health_input *in, const struct inventory_group *g,
                         const struct verdict *v)
{
    const struct label *label = &g->membership.label;
    struct inventory_space space = inventory_volume_space(in->inventory, g);

    struct volume_summary summary = {
        .name = label->name,
        .health = health_volume_level_name(v->level),
        .size_bytes = (uint64_t)g->membership.size_blocks * BLOCK_SIZE,
        .used_bytes = space.used_bytes,
        .snapshot_bytes = space.snapshot_bytes,
        .n_snapshots = space.n_snapshots,
        .is_hidden = label->flags & LABEL_HIDDEN,
        .attached_to = label->attached_to,
        .holder = v->leased ? v->holder : NULL,
        .job = label_is_rolling_back(label)              ? "rollback"
               : label->rewrite == LABEL_REWRITE_FLATTEN ? "flatten"
                                                         : NULL,
    };
    return encode_summary(g->id, summary);
}

static void add_label(json_t *o, const struct inventory_group *g, bool detailed)
{
    const struct label *label = &g->membership.label;
    json_put_count(o, "replicas", label->n_replicas);
    json_put_count(o, "snapshots_version", label->table_version);
    json_put_count(o, "part_count", layout_count_groups(label));
    json_put_count(o, "sector_size_bytes", label_sector_bytes(label));
    json_object_set_new(o, "erasure", text_or_null(label_is_coded(label) ? ERASURE_NAME : NULL));
    json_put_text(o, "class", label->disk_class);
    json_put_flag(o, "csi_deleted", claim_is_deleted(label, g->id));
    json_put_flag(o, "csi_luks", claim_has_luks_header(label->name));
    json_put_flag(o, "secondary", label->mirror_role != MIRROR_PRIMARY);
    property_describe_all(label, detailed, o);
}

static void add_clients(json_t *o, const struct health_input *in, const struct inventory_group *g)
{
    const struct label *label = &g->membership.label;
    json_t *connected = json_array(), *hosts = json_array();
    for (struct host_token t = {0}; label_next_attachment(label, &t);)
        json_array_append_new(hosts, json_lossy_string(t.host));

    json_object_set_new(o, "attached_hosts", hosts);
    json_object_set_new(o, "attachments", health_describe_attachments(in, g));
    json_object_set_new(o, "writer",
                        json_text_or_null(principal_locked_writer(in->inventory->book, label).s));
    json_put_flag(o, "writer_connected", health_writer_is_connected(in->inventory, g));
    json_put_count(o, "barred_writers", label_count_bars(label));
    json_object_set_new(o, "load", health_load(health_volume_usage(in, g->id, connected)));
    json_object_set_new(o, "connected", connected);
}

json_t *health_volume(const struct health_input *in, const struct inventory_group *g, bool detailed)
{
    const struct label *label = &g->membership.label;
    struct problems p = {0};
    struct verdict v;
    health_check_volume(in, g, &p, &v);

    json_t *o = summarize(in, g, &v);
    json_object_set_new(o, "may_fail", json_integer(v.may_fail));
    json_object_set_new(o, "base", health_describe_base(in, &label->base));
    json_put_count(o, "hidden_snapshots", health_count_hidden_snapshots(in, g));
    json_put_count(o, "connections", v.n_clients);
    if (in->describe)
        in->describe(in->user, g, o);
    health_add_backup(in, g->id, o);

    add_label(o, g, detailed);
    add_clients(o, in, g);
    add_locality(o, in, g);
    add_disks(o, in, &v, detailed);

    if (detailed) {
        add_details(o, &v);
        json_object_set_new(o, "rollback", health_rollback(label));
        json_object_set_new(o, "problems", problems_finish(&p));
    }

    problems_free(&p);
    return o;
}

json_t *health_missing_volume(const struct health_missing *volume)
{
    struct volume_summary summary = {.name = volume->name,
                                     .health = health_volume_level_name(HEALTH_ERROR)};
    json_t *o = encode_summary(volume->id, summary);
    json_object_set_new(o, "base", json_null());
    json_object_set_new(o, "disks", json_array());
    json_object_set_new(o, "witnesses", json_array());
    return o;
}

/* `v` is NULL for a part that no disk reports. */
static json_t *part_json(const struct layout *layout, uint32_t index, const struct verdict *v,
                         enum health_level level)
{
    struct stripe_set set = layout_stripe_set_of(layout, index);
    struct voter_lists voters = {json_array(), json_array()};
    for (unsigned i = 0; v && i < v->n_voters; i++)
        list_voter(voters, &v->copy[i]);

    json_t *o = json_object();
    json_put_count(o, "index", index);
    json_object_set_new(o, "id", json_sprintf("%" PRIu64, layout_group(layout, index)));
    json_put_count(o, "offset_bytes", (uint64_t)set.block * BLOCK_SIZE);
    json_put_count(o, "length_bytes", (stripe_set_end(&set) - set.block) * BLOCK_SIZE);
    json_put_count(o, "width", set.width);
    json_put_count(o, "used_bytes", v ? inventory_space(v->group).used_bytes : 0);
    json_put_text(o, "health", health_volume_level_name(level));
    json_object_set_new(o, "disks", voters.disks);
    json_object_set_new(o, "witnesses", voters.witnesses);
    return o;
}

json_t *health_parts(const struct health_input *in, const struct inventory_group *lead)
{
    struct layout layout = layout_of(lead->id, &lead->membership.label);
    json_t *parts = json_array();

    /* Each part begins as unavailable, and stays so if no disk reports it. */
    for (uint32_t i = 0; i < layout.n_groups; i++)
        json_array_append_new(parts, part_json(&layout, i, NULL, HEALTH_ERROR));

    struct problems scratch = {0};
    struct verdict v;
    verdict_take(in, lead, &v);
    do {
        problems_select(&scratch, 0, NULL);
        health_check_part(in, &v, &scratch);
        json_array_set_new(parts, v.index, part_json(&layout, v.index, &v, scratch.volume_level));
    } while (verdict_next_part(in, &v));

    problems_free(&scratch);
    return parts;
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
    struct health_disk marks = disk_marks(in, disk);
    json_t *o = json_object();
    char id[37];

    json_put_text(o, "name", disk->node.name);
    json_put_text(o, "id", uuid_format(&disk->node.identity, id));
    json_put_text(o, "host", disk->node.host);
    json_object_set_new(o, "rack", marks.rack ? json_lossy_string(marks.rack) : json_null());
    json_put_text(o, "state", health_judge(in, disk).name);
    json_put_text(o, "address", disk->node.address);

    json_put_count(o, "capacity_bytes", sum.capacity_bytes);
    json_put_count(o, "used_bytes", sum.used_bytes);
    json_put_count(o, "fill_percent", (uint64_t)health_disk_fill_percent(disk));
    json_put_count(o, "volumes", n_volumes);

    json_object_set_new(o, "directory", text_or_null(marks.directory));
    json_object_set_new(o, "device", text_or_null(marks.device));
    json_object_set_new(o, "serial", text_or_null(marks.serial));
    json_object_set_new(o, "class", text_or_null(marks.disk_class));

    if (disk->up) {
        json_object_set_new(o, "load", health_load(health_disk_usage(disk)));
    } else {
        json_put_count(o, "silent_seconds", (in->now_ns - disk->heard_ns) / NS_PER_S);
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
