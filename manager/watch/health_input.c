/* SPDX-License-Identifier: Apache-2.0 */
/* Joins the inventory and the leader's knowledge into the input of the health. */
#include <stdlib.h>

#include "base/api/claim.h"
#include "base/proto/client_list.h"
#include "base/rpc/principal.h"
#include "base/util/must.h"
#include "base/util/units.h"
#include "manager/control/rules.h"
#include "manager/control/control.h"
#include "manager/mirror/mirrors.h"
#include "manager/mirror/site_token.h"
#include "manager/jobs/backup_job.h"
#include "manager/jobs/rollback.h"
#include "manager/watch/watch.h"

static struct manager *manager_of(void *user)
{
    return ((struct overview *)user)->manager;
}

static struct coverage *coverage_of(void *user)
{
    return &((struct overview *)user)->coverage;
}

static struct health_backup backup_of(void *user, uint64_t volume)
{
    return coverage_judge(coverage_of(user), managed_peek(manager_of(user), volume));
}

static bool is_hidden(void *user, const struct inventory_group *reports)
{
    const struct manager *m = manager_of(user);
    const struct managed_volume *v = managed_peek(m, reports->id);
    return v && !managed_is_wanted(v);
}

static struct health_facts facts_of(void *user, uint64_t volume)
{
    const struct manager *m = manager_of(user);
    const struct managed_volume *v = managed_peek(m, volume);
    if (!v)
        return (struct health_facts){0};

    /* A restart of a daemon blocks a rewrite for a few seconds. */
    bool stalls =
        managed_label(v)->rewrite && manager_now(m) - v->progress.moved_ns >= 10 * NS_PER_S;
    const char *obstacle = managed_label(v)->closed_by_job ? rollback_obstacle(v)
                           : stalls                        ? rule_rewrite_obstacle(v)
                                                           : NULL;
    return (struct health_facts){.snapshots = v->snapshots,
                                 .has_current_snapshots = managed_knows_snapshots(v),
                                 .is_open_share = manager_now(m) < v->open_until_ns,
                                 .rewrite_obstacle = obstacle,
                                 .locality_state = user_locality_state(v)};
}

static double trash_share(void *user, uint64_t volume)
{
    return trash_share_of_snapshots(managed_peek(manager_of(user), volume), TRASH_BASES);
}

static json_t *describe_trash_entry(const struct manager *m, const struct managed_volume *v,
                                    const struct trash_entry *e)
{
    uint64_t left_s = v ? trash_left_ns(v) / NS_PER_S : e->keep_s;
    return json_pack("{ss so so}", "name", e->name, "deleted_at", record_show_time(e->deleted_s),
                     "expires_at", record_show_time(record_now_s(m->reactor) + left_s));
}

static json_t *describe_last_backup(const struct managed_volume *v)
{
    if (!v || !v->record.last_backup.exists)
        return json_null();

    const struct last_backup *backup = &v->record.last_backup;
    return json_pack("{ss ss ss so}", "snapshot", backup->snapshot, "target", backup->target,
                     "host", backup->host, "created_at", record_show_time(backup->created_s));
}

static void describe(void *user, const struct inventory_group *g, json_t *volume)
{
    const struct manager *m = manager_of(user);
    const struct managed_volume *v = managed_peek(m, g->id);
    const struct label *label = &g->membership.label;

    json_object_set_new(volume, "last_backup", describe_last_backup(v));
    if (label_is_in_trash(label))
        json_object_set_new(volume, "trash", describe_trash_entry(m, v, &label->trash));
    if (v) {
        json_put_text(volume, "effective_class", classes_of_volume(v));
        json_put_flag(volume, "heal_on_any_class", v->record.heals_on_any_class);
        json_put_flag(volume, "default_schedule", v->record.default_schedule);
        json_put_text(volume, "claim", v->record.claim);
        json_put_text(volume, "claim_options", v->record.claim_options);
        claim_describe(v->record.claim, volume);
        json_object_set_new(volume, "schedules", coverage_name_schedules(coverage_of(user), v));
    }
    if (v && *v->record.restored_from)
        json_put_text(volume, "restored_from", v->record.restored_from);
}

/* Iterates over a volume's orphan pins. Start with *cursor = 0. */
static const struct pin_row *next_orphan_pin(const struct managed_volume *v, unsigned *cursor)
{
    while (*cursor < table_n_pins(v->snapshots) && managed_knows_snapshots(v) &&
           managed_is_wanted(v)) {
        const struct pin_row *pin = &table_pins(v->snapshots)[(*cursor)++];
        if (clones_pin_is_orphan(v->manager, pin))
            return pin;
    }
    return NULL;
}

/* If a disk does not work, this asks the planner what will happen to its members. */
static void take_outlooks(struct manager *m, struct overview *overview)
{
    const struct inventory_nodes *disks = &m->inventory->disks;
    struct moves_state s;
    bool all_work = true;
    for (uint32_t i = 0; i < disks->n; i++)
        all_work &=
            inventory_is_removed(disks->at[i]) || disk_judgment(m, disks->at[i]).state > DISK_DOWN;
    if (all_work)
        return;

    overview->in.outlooks = overview->outlooks = must_calloc(disks->n, sizeof *overview->outlooks);
    moves_collect_state(m, &s);
    overview->in.heal_pause = plan_foresee(&s.input, overview->outlooks);
    moves_free_state(&s);
}

/* The planner's outlook covers only voters, but a lost disk also waits for the successors in the
 * coded groups that have dropped it. */
static void add_vacancy_to_outlook(struct overview *overview, const struct managed_group *g)
{
    const struct inventory_node *disk = health_vacated_disk(&overview->in, &g->membership);
    if (!disk || !overview->outlooks || !g->unplaced)
        return;

    struct plan_outlook *outlook = &overview->outlooks[disk->index];
    if (outlook->n_unplaced++ == 0)
        outlook->obstacle = g->obstacle;
}

/* Counts the former members that are being verified, and lists those that must stay. */
static void take_former_members(struct overview *overview, const struct managed_group *g)
{
    if (!g->evidence && !g->given_up)
        return;

    for (const struct inventory_member *m = group_members(g); m; m = m->next) {
        overview->in.n_verifying += evidence_for(g, m) == EVIDENCE_PENDING;
        if (!evidence_obstacle(g, m) && given_up_state(g, m) != GIVEN_UP_HAS_WRITES)
            continue;

        overview->in.kept = overview->kept =
            must_realloc(overview->kept, (overview->in.n_kept + 1) * sizeof *overview->kept);
        overview->kept[overview->in.n_kept++] = (struct health_former){
            g->volume->id, managed_name(g->volume), m->disk->node.name, evidence_obstacle(g, m)};
    }
}

/* Returns true if the group needs no further disk, because one of its own will soon be free, or
 * only waits for an operator's decision. */
static bool awaits_former_disk(const struct managed_group *g)
{
    for (const struct inventory_member *m = group_members(g); m; m = m->next) {
        bool may_free_disk =
            evidence_for(g, m) == EVIDENCE_PENDING || (m->shard->up && given_up_is_kept(g, m));
        if (may_free_disk && !disk_facts(g->manager, m->disk).draining)
            return true;
    }
    return false;
}

void overview_take(struct manager *m, struct overview *overview)
{
    const struct inventory_nodes *disks = &m->inventory->disks;
    *overview = (struct overview){.in = {.inventory = m->inventory,
                                         .now_ns = manager_now(m),
                                         .wall_clock_s = io_wall_clock(m->reactor) / NS_PER_S,
                                         .in_pods = m->in_pod,
                                         .leader = leader_name(m)}};

    /* Only the leader knows more than the inventory. */
    if (!m->term.leading)
        return;

    overview->in.disks = overview->disks = must_calloc(disks->n, sizeof *overview->disks);
    overview->in.unplaced = overview->unplaced =
        must_calloc(groups_count(m), sizeof *overview->unplaced);
    overview->in.missing = overview->missing =
        must_calloc(m->term.volumes.n, sizeof *overview->missing);
    overview->in.heal_after_ns = settings_heal_after_ns(m);
    overview->in.heal_pause = m->term.heal_pause;
    overview->in.restarting = nodes_restarting_host(m->term.catalog);
    TEXT_SET(overview->in.default_class, classes_default(m).s);
    overview->in.leftovers = m->leftovers;
    overview->in.host_reports = m->host_reports;
    overview->in.host_records = catalog_all(m->term.catalog, HOST_KIND);
    overview->in.late_hosts = late_hosts(m, true);
    overview->in.backups_are_paused = backup_pause_is_on(m->term.catalog);
    overview->in.restore_is_unfinished = backup_restore_is_unfinished(m->term.catalog);

    overview->in.is_hidden = is_hidden;
    overview->in.facts_of = facts_of;
    overview->in.trash_share = trash_share;
    overview->in.describe = describe;
    overview->in.backup_of = backup_of;
    overview->in.user = overview;
    overview->manager = m;
    overview->coverage = coverage_begin(m);
    overview->in.expects_backups = overview->coverage.default_backs_up;
    overview->in.leading_since_ns = m->term.started_ns;

    take_outlooks(m, overview);
    for (uint32_t i = 0; i < disks->n; i++)
        overview->disks[i] = disk_facts(m, disks->at[i]);

    const struct managed_volume *v;
    for (uint32_t i = 0; (v = managed_next(m, &i));) {
        overview->in.n_orphans += v->orphan;
        for (unsigned k = 0; next_orphan_pin(v, &k);)
            overview->in.n_orphan_pins++;

        for_each_group(g, v) {
            take_former_members(overview, g);
            add_vacancy_to_outlook(overview, g);
            if (g->unplaced && !awaits_former_disk(g))
                overview->unplaced[overview->in.n_unplaced++] =
                    (struct health_unplaced){g->id, g->obstacle};
        }

        if (!v->n_operations && managed_is_missing(v))
            overview->missing[overview->in.n_missing++] =
                (struct health_missing){v->id, managed_name(v)};
    }
}

void overview_free(struct overview *v)
{
    json_decref(v->in.late_hosts);
    free(v->disks);
    free(v->outlooks);
    free(v->unplaced);
    free(v->missing);
    free(v->kept);
    coverage_free(&v->coverage);
}

json_t *overview_volume(const struct overview *overview, const struct managed_volume *v)
{
    const struct inventory_group *reports = group_reports(&v->first);
    if (!reports)
        return health_missing_volume(&(struct health_missing){v->id, managed_name(v)});

    json_t *volume = health_volume(&overview->in, reports, true);
    json_object_set_new(volume, "parts", health_parts(&overview->in, reports));
    return volume;
}

static bool is_unknown_client(const struct book *book, const char *element)
{
    struct node n;
    bool is_unknown = !strchr(element, ':') && strcmp(element, CLIENT_ALL) != 0;
    for (uint32_t cursor = 0; is_unknown && principal_next(book, &cursor, &n);)
        is_unknown = strcmp(n.name, element) != 0;
    return is_unknown;
}

json_t *overview_warnings(const struct overview *overview, const struct managed_volume *v,
                          json_t *request)
{
    json_t *texts = json_array(), *clients = json_object_get(request, "clients"), *element;
    uint64_t most = health_volume_capacity_bytes(&overview->in, managed_label(v));
    size_t i;

    if (json_count(request, "size_bytes") > most) {
        uint64_t free_bytes =
            min_u64(most, health_volume_free_bytes(&overview->in, managed_label(v)));
        json_array_append_new(
            texts, json_sprintf("the volume is larger than the disks can hold; they have %s free "
                                "for its data, and its writes fail only when that space is used up",
                                units_size(free_bytes).s));
    }

    json_array_foreach(clients ? clients : json_object_get(request, "add_clients"), i, element)
        if (is_unknown_client(v->manager->book, json_string_value(element)))
            json_array_append_new(texts,
                                  json_sprintf("no host or client has the name %s yet; check it "
                                               "with `qbd host list` and `qbd client list`",
                                               json_string_value(element)));

    return texts;
}

struct health_input overview_with_schedules(const struct overview *v)
{
    struct health_input in = v->in;
    coverage_add_schedules(coverage_of(in.user), &in);
    return in;
}

json_t *overview_status(const struct manager *m, const struct overview *v)
{
    struct health_input in = overview_with_schedules(v);
    in.mirrors = mirrors_judge(m->mirrors);
    in.unreadable_sites = site_token_list_unreadable(m);
    json_t *status = health_status(&in);
    free(in.unreadable_sites);
    free(in.mirrors.at);
    return status;
}

json_t *overview_page(const struct manager *m, const struct uuid *manager)
{
    struct node n;
    if (m->loopback_page)
        return *m->loopback_page && uuid_equal(manager, &m->self.identity)
                   ? json_string(m->loopback_page)
                   : NULL;

    if (!book_find(m->book, manager, &n) || !n.client_address[0])
        return NULL;
    return json_sprintf("https://%s/", n.client_address);
}

static void add_orphan_pins(json_t *all, const struct managed_volume *v)
{
    const struct pin_row *pin;
    for (unsigned i = 0; (pin = next_orphan_pin(v, &i));) {
        const struct snapshot_row *row = table_find_slot(v->snapshots, pin->slot);
        json_t *base = json_sprintf("%s@%s", managed_name(v),
                                    row->name[0] ? row->name : snapshot_id_text(&row->ref.id).s);
        json_array_append_new(all, json_pack("{ss ss si s[] so}", "id", group_key(pin->clone).text,
                                             "name", "", "used_bytes", 0, "disks", "pins", base));
    }
}

/* The name is empty, because clients take an orphan with a name for the volume itself. */
static void add_kept_members(json_t *all, const struct managed_group *g)
{
    for (const struct inventory_member *m = g->evidence ? group_members(g) : NULL; m; m = m->next) {
        struct uuid id = evidence_orphan_id(m);
        if (evidence_obstacle(g, m))
            json_array_append_new(
                all, json_pack("{so ss sI s[s] ss}", "id", record_encode_id(&id), "name", "",
                               "used_bytes", (json_int_t)inventory_member_bytes(m), "disks",
                               m->disk->node.name, "former_replica_of", managed_name(g->volume)));
    }
}

static void add_given_up_members(json_t *all, const struct managed_volume *v)
{
    struct uuid id = given_up_orphan_id(v);
    if (uuid_is_zero(&id))
        return;

    json_t *disks = json_array();
    uint64_t bytes = 0;
    for_each_group(g, v) {
        for (const struct inventory_member *m = group_members(g); m; m = m->next) {
            if (given_up_state(g, m) != GIVEN_UP_HAS_WRITES)
                continue;
            bytes += inventory_member_bytes(m);
            json_add_unique(disks, json_string(m->disk->node.name));
        }
    }

    json_array_append_new(all, json_pack("{so ss sI so ss sb}", "id", record_encode_id(&id), "name",
                                         "", "used_bytes", (json_int_t)bytes, "disks", disks,
                                         "former_replica_of", managed_name(v), "has_writes", true));
}

static json_t *describe_orphan(const struct managed_volume *v)
{
    json_t *disks = json_array();
    uint64_t bytes = 0;
    for_each_group(g, v) {
        bytes += group_reports(g) ? inventory_stored_bytes(group_reports(g)) : 0;
        for (const struct inventory_member *m = group_members(g); m; m = m->next)
            json_add_unique(disks, json_string(m->disk->node.name));
    }

    return json_pack("{ss ss sI so}", "id", group_key(v->id).text, "name", managed_name(v),
                     "used_bytes", (json_int_t)bytes, "disks", disks);
}

json_t *overview_orphans(const struct manager *m)
{
    json_t *all = json_array();
    const struct managed_volume *v;
    for (uint32_t i = 0; (v = managed_next(m, &i));) {
        add_orphan_pins(all, v);
        add_given_up_members(all, v);
        for_each_group(g, v)
            add_kept_members(all, g);
        if (v->orphan && managed_is_reported(v))
            json_array_append_new(all, describe_orphan(v));
    }
    return all;
}
