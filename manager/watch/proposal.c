/* SPDX-License-Identifier: Apache-2.0 */
/* See proposal.h. This file describes the protections of the cluster, once as they are and once as
 * the proposal would leave them. base/api/protection.c compares the two states. */
#include "manager/watch/proposal.h"

#include <inttypes.h>
#include <stdlib.h>

#include "base/api/claim.h"
#include "base/api/protection.h"
#include "base/proto/disk_class.h"
#include "base/util/must.h"
#include "base/util/parse.h"
#include "base/util/uuid.h"
#include "manager/catalog/token_record.h"
#include "manager/control/mirror.h"
#include "manager/mirror/mirrors.h"
#include "manager/schedule/default_schedule.h"
#include "manager/schedule/template.h"

struct disk_outlook {
    bool is_member;   /* It belongs to the cluster. */
    bool stays;       /* It is a member that an operator neither drains nor has declared lost. */
    bool takes_data;  /* It stays, and is not only for witnesses. */
    const char *rack; /* Or "". */
};

/* The cluster after a proposal. */
struct outlook {
    struct manager *manager;
    const struct proposal *proposal;
    json_t *changed;            /* The record that the proposal writes, or NULL. */
    struct disk_outlook *disks; /* With the indexes of the inventory. */
    bool has_follower;          /* A volume follows the template that the request changes. */
    json_t *state;              /* The result, as in protection.h. */
};

/* ---- records ---- */

static json_t *apply_changes(const struct manager *m, const struct proposal *p)
{
    if (!p->changes)
        return NULL;

    json_t *old = catalog_get(m->term.catalog, p->kind, p->former_key ? p->former_key : p->key);
    json_t *record = old ? json_copy(old) : json_object(), *value;
    const char *member;
    json_put_text(record, "key", p->key);
    json_object_foreach(p->changes, member, value) {
        if (json_is_null(value))
            json_object_del(record, member);
        else
            json_object_set(record, member, value);
    }
    return record;
}

static bool changes_kind(const struct outlook *o, const char *kind)
{
    return o->proposal->kind && strcmp(o->proposal->kind, kind) == 0;
}

/* Like catalog_get(). */
static json_t *find_record(const struct outlook *o, const char *kind, const char *key)
{
    bool is_changed = changes_kind(o, kind) && strcmp(o->proposal->key, key) == 0;
    return is_changed ? o->changed : catalog_get(o->manager->term.catalog, kind, key);
}

/* Like catalog_all(), but the caller owns the result. */
static json_t *list_records(const struct outlook *o, const char *kind)
{
    json_t *all = json_object();
    json_object_update(all, catalog_all(o->manager->term.catalog, kind));
    if (!changes_kind(o, kind))
        return all;

    json_object_del(all, o->proposal->former_key ? o->proposal->former_key : o->proposal->key);
    if (o->changed)
        json_object_set(all, o->proposal->key, o->changed);
    return all;
}

static const struct label *label_of(const struct outlook *o, const struct managed_volume *v)
{
    return v == o->proposal->volume && o->proposal->label ? o->proposal->label : managed_label(v);
}

/* ---- copies ---- */

static struct disk_outlook foresee_disk(const struct outlook *o, const struct inventory_node *disk)
{
    char id[37];
    struct node_record record =
        node_record_decode(find_record(o, NODE_KIND, uuid_format(&disk->node.identity, id)));
    const char *class = record.disk_class;
    if (!class)
        class = disk_facts(o->manager, disk).disk_class;

    const char *rack = host_record_decode(find_record(o, HOST_KIND, disk->node.host)).rack;
    struct disk_outlook d = {.rack = rack ? rack : ""};
    d.is_member = !inventory_is_removed(disk) && disk != o->proposal->removed_disk;
    d.stays = d.is_member && !record.is_draining && !record.is_lost;
    d.takes_data = d.stays && !class_is_witness(class);
    return d;
}

static bool share_domain(const struct outlook *o, const struct inventory_node *a,
                         const struct inventory_node *b)
{
    const char *rack = o->disks[a->index].rack;
    return *rack ? strcmp(rack, o->disks[b->index].rack) == 0
                 : strcmp(a->node.host, b->node.host) == 0;
}

/* A volume is as weak as its weakest part. */
static void put_minimum(json_t *subject, const char *member, uint64_t value)
{
    if (!json_object_get(subject, member) || value < json_count(subject, member))
        json_put_count(subject, member, value);
}

/* Counts the failure domains of a group's disks, and checks whether the group keeps its quorum when
 * it loses the domain with the most voters. */
static void describe_spread(const struct outlook *o, const struct membership *m,
                            const struct inventory_node *const *disks, unsigned n, json_t *subject)
{
    unsigned n_domains = 0, most_in_domain = 0;
    for (unsigned i = 0; i < n; i++) {
        unsigned n_together = 1;
        for (unsigned k = 0; k < i; k++)
            n_together += share_domain(o, disks[i], disks[k]);
        n_domains += n_together == 1;
        most_in_domain = n_together > most_in_domain ? n_together : most_in_domain;
    }

    put_minimum(subject, "domains", n_domains);
    put_minimum(subject, "survives_domain", membership_has_quorum(m, n - most_in_domain));
}

static void describe_group(const struct outlook *o, const struct membership *m, json_t *subject)
{
    const struct inventory_node *disks[MEMBERS_MAX];
    unsigned n = 0, n_copies = 0, n_up = 0;

    for (unsigned i = 0; i < m->n_voters; i++) {
        const struct inventory_node *disk =
            inventory_find_node(o->manager->inventory, &m->voter[i]);
        if (!disk || disk->node.role != ROLE_REPLICA || !o->disks[disk->index].is_member)
            continue;
        disks[n++] = disk;
        n_copies += !member_is_witness(&m->voter[i]);
        n_up += disk->up;
    }

    /* A single fragment of a code is no copy. */
    put_minimum(subject, "copies", n_copies < label_unit_blocks(&m->label) ? 0 : n_copies);
    put_minimum(subject, "voters", n);
    put_minimum(subject, "majority",
                membership_has_quorum(m, n_up) ? MAJORITY_PRESENT
                : membership_has_quorum(m, n)  ? MAJORITY_ABSENT
                                               : MAJORITY_LOST);
    describe_spread(o, m, disks, n, subject);
}

static void describe_volume(struct outlook *o, const struct managed_volume *v)
{
    json_t *subject = json_pack("{so si}", "volume", json_lossy_string(managed_name(v)), "replicas",
                                label_of(o, v)->n_replicas);

    for_each_group(g, v)
        if (group_is_wanted(g))
            describe_group(o, &g->membership, subject);
    if (v == o->proposal->volume && o->proposal->why_final)
        json_put_text(subject, "why_final", o->proposal->why_final);
    json_object_set_new(o->state, group_key(v->id).text, subject);
}

/* Returns the number of voters that the planner will leave to the catalog. */
static unsigned foresee_catalog_voters(const struct outlook *o, const struct managed_group *catalog)
{
    struct moves_state s;
    json_auto_t *hosts = json_object();
    moves_collect_state(o->manager, &s);
    for (uint32_t i = 0; i < s.input.n_disks; i++) {
        s.disks[i].draining = !o->disks[i].stays;
        if (o->disks[i].stays)
            json_put_flag(hosts, o->manager->inventory->disks.at[i]->node.host, true);
    }

    const struct plan_group *planned = moves_find_group(&s, catalog->id);
    bool shrinks_to_one = planned && plan_catalog_fate(&s.input, planned) == PLAN_CATALOG_SHRINKS;
    moves_free_state(&s);

    unsigned n_voters = catalog->membership.n_voters;
    if (shrinks_to_one)
        return 1;
    return n_voters > 3 && json_object_size(hosts) < n_voters ? 3 : n_voters;
}

static void describe_catalog(struct outlook *o)
{
    const struct managed_group *g = &managed_get(o->manager, o->manager->term.group)->first;
    json_t *subject =
        json_pack("{ss si}", "title", "the catalog", "replicas", (int)foresee_catalog_voters(o, g));
    describe_group(o, &g->membership, subject);
    json_object_set_new(o->state, "catalog", subject);
}

/* ---- schedules ---- */

/* Returns the subject of a volume that is in use, or NULL. */
static json_t *find_live_subject(const struct outlook *o, const char *id)
{
    const struct managed_volume *v = managed_peek(o->manager, group_key_parse(id));
    bool is_deleted = !v || managed_is_hidden(v) || claim_is_deleted(managed_label(v), v->id);
    return is_deleted ? NULL : json_object_get(o->state, id);
}

static void add_schedule(json_t *subject, const char *name, json_t *settings)
{
    if (subject && !json_object_get(subject, "schedules"))
        json_object_set_new(subject, "schedules", json_object());
    json_object_set(json_object_get(subject, "schedules"), name, settings);
}

/* Returns the template that the schedule follows. It may not exist. */
static struct template_record find_template(const struct outlook *o, const struct schedule *s)
{
    struct template_record template =
        template_record_decode(find_record(o, TEMPLATE_KIND, s->name));
    bool is_followed = *s->template_tag && strcmp(template.tag, s->template_tag) == 0;
    return is_followed ? template : template_record_decode(NULL);
}

/* A schedule that follows a template is about to get the template's settings. */
static json_t *settings_of(const struct outlook *o, const struct schedule *s)
{
    json_t *settings = json_copy(find_template(o, s).request);
    if (!settings)
        settings =
            json_pack("{so sI sI ss ss}", "every", json_sprintf("%" PRIu64 "s", s->every_s), "keep",
                      (json_int_t)s->keep, "keep_backups", (json_int_t)s->keep_backups, "target",
                      s->target, "key_file", s->key_file);

    json_put_count(settings, "left_backups", s->left_backups);
    return settings;
}

/* Returns the settings of the default template, which the caller owns, or NULL. */
static json_t *find_default(const struct outlook *o, const char **ret_name)
{
    const char *name = settings_default_schedule(o->manager);
    if (changes_kind(o, SETTINGS_KIND))
        name = json_text_or(o->changed, DEFAULT_SCHEDULE, name);

    json_t *settings =
        json_copy(template_record_decode(find_record(o, TEMPLATE_KIND, name)).request);
    if (settings)
        json_put_flag(settings, "by_default", true);
    *ret_name = name;
    return settings;
}

/* The leader derives these schedules, so their records may be late. `has_own` is a set of volumes,
 * and `left_backups` maps a volume to that member of its default schedule. */
static void describe_defaults(struct outlook *o, const char *template, const json_t *has_own,
                              const json_t *left_backups)
{
    const char *name;
    json_auto_t *settings = find_default(o, &name);
    const struct managed_volume *v;

    for (uint32_t i = 0; settings && (v = managed_next(o->manager, &i));) {
        struct group_key id = group_key(v->id);
        bool is_on =
            v->record.default_schedule && !(v == o->proposal->volume && o->proposal->opts_out);
        json_t *subject = find_live_subject(o, id.text);
        if (!subject || !is_on || json_flag(has_own, id.text) || !default_schedule_concerns(v))
            continue;

        json_auto_t *own = json_copy(settings);
        json_put_count(own, "left_backups", json_count(left_backups, id.text));
        add_schedule(subject, name, own);
        o->has_follower |= strcmp(name, template) == 0;
    }
}

static void describe_new_volumes(struct outlook *o)
{
    const char *name;
    json_auto_t *settings = find_default(o, &name);
    json_t *subject = json_pack("{ss}", "title", "new volumes");
    if (settings)
        add_schedule(subject, name, settings);
    json_object_set_new(o->state, "new volumes", subject);
}

/* `template` is the name of the template that the request changes, or "". */
static void describe_schedules(struct outlook *o, const char *template)
{
    json_auto_t *all = list_records(o, SCHEDULE_KIND);
    json_auto_t *has_own = json_object(), *left_backups = json_object();
    json_t *record;
    const char *key;
    struct schedule s;
    json_object_foreach(all, key, record) {
        if (!schedule_read(record, &s))
            continue;
        if (schedule_is_default(&s)) {
            json_put_count(left_backups, s.volume.text, s.left_backups);
            continue;
        }

        json_auto_t *settings = settings_of(o, &s);
        o->has_follower |= strcmp(s.name, template) == 0 && find_template(o, &s).exists &&
                           find_live_subject(o, s.volume.text);
        for (unsigned i = 0; i < schedule_count_volumes(&s); i++) {
            struct group_key id = schedule_volume(&s, i);
            add_schedule(find_live_subject(o, id.text), s.name, settings);
            if (default_schedule_yields_to(&s))
                json_put_flag(has_own, id.text, true);
        }
    }

    describe_defaults(o, template, has_own, left_backups);
}

/* A template without volumes still protects the volumes that will be created from it. Deleting it
 * reduces no protection, because such volumes cannot be created then. */
static void describe_template(struct outlook *o, const char *name)
{
    json_t *request = template_record_decode(find_record(o, TEMPLATE_KIND, name)).request;
    json_t *subject = json_pack("{ss}", "title", "new volumes of the template");
    add_schedule(subject, name, request);
    json_object_set_new(o->state, "template", subject);
}

/* ---- mirrors ---- */

static bool admits_site(const struct outlook *o, const json_t *tokens, const char *site)
{
    const char *id;
    json_t *json;
    int64_t now_s = (int64_t)record_now_s(o->manager->reactor);

    json_object_foreach((json_t *)tokens, id, json) {
        struct token_record token = token_record_decode(json);
        bool has_expired = token.expires_s && token.expires_s <= now_s;
        if (token.role == TOKEN_SITE && strcmp(token.name, site) == 0 && !has_expired)
            return true;
    }
    return false;
}

static bool will_be_primary(const struct mirror_record *mirror, const struct label *label)
{
    return mirror->order != ORDER_NONE ? mirror->order == ORDER_PROMOTE
                                       : label->mirror_role == MIRROR_PRIMARY;
}

/* The secondary fetches. A primary therefore needs a token for the other site, and a secondary
 * needs the record of that site. */
static void describe_mirror(struct outlook *o, const struct mirror_record *mirror,
                            const json_t *tokens)
{
    const char *site = mirror->site, *name;
    const char *offers_to = admits_site(o, tokens, site) ? site : "";
    const char *fetches_from = find_record(o, SITE_KIND, site) ? site : "";
    json_t *id, *volumes = mirror->volumes;

    json_object_foreach(volumes, name, id) {
        json_t *subject = json_is_string(id) ? find_live_subject(o, json_string_value(id)) : NULL;
        if (!subject)
            continue;

        /* A mirror never follows a volume to another name. */
        const struct label *label =
            label_of(o, managed_peek(o->manager, group_key_parse(json_string_value(id))));
        if (*label->name && strcmp(label->name, name) != 0)
            continue;

        bool is_primary = will_be_primary(mirror, label);
        json_put_text(subject, "mirror", is_primary ? offers_to : fetches_from);
        json_put_text(subject, "way_back", is_primary ? fetches_from : offers_to);
        if (!is_primary)
            json_put_count(subject, "mirror_every_s", mirror_every_s(o->manager, mirror));
    }
}

static void describe_mirrors(struct outlook *o)
{
    json_auto_t *mirrors = list_records(o, MIRROR_KIND), *tokens = list_records(o, TOKEN_KIND);
    json_t *json;
    const char *key;
    json_object_foreach(mirrors, key, json) {
        struct mirror_record mirror = mirror_record_decode(json);
        describe_mirror(o, &mirror, tokens);
    }
}

/* ---- the cluster ---- */

static uint64_t setting_s(const json_t *settings, const char *name)
{
    uint64_t ns;
    return parse_duration(json_text(settings, name), &ns) < 0 ? 0 : ns / NS_PER_S;
}

json_t *proposal_describe_settings(const json_t *settings)
{
    json_t *subject = json_object();
    json_put_count(subject, "keep_trash_s", setting_s(settings, "keep-trash"));
    json_put_count(subject, "heal_after_s", setting_s(settings, "heal-after"));
    json_put_count(subject, "encrypts_data", json_text_is(settings, "encrypt-data", "on"));
    return subject;
}

static void describe_cluster(struct outlook *o)
{
    json_auto_t *settings = settings_describe(o->manager), *racks = json_object();
    if (changes_kind(o, SETTINGS_KIND))
        json_object_update(settings, o->changed);
    for (uint32_t i = 0; i < o->manager->inventory->disks.n; i++)
        if (o->disks[i].takes_data && *o->disks[i].rack)
            json_put_flag(racks, o->disks[i].rack, true);

    json_t *subject = proposal_describe_settings(settings);
    json_put_count(subject, "racks", json_object_size(racks));
    json_object_set_new(o->state, "cluster", subject);
}

/* A change of a volume and the setting require-tls can cut off the writers of a volume. */
static void describe_writers(struct outlook *o)
{
    const char *id;
    json_t *subject;

    json_object_foreach(o->state, id, subject) {
        if (!json_object_get(subject, "volume"))
            continue;

        const struct managed_volume *v = managed_peek(o->manager, group_key_parse(id));
        struct write_access access = writers_access_of(o->manager, managed_label(v));
        if (v == o->proposal->volume && o->proposal->access)
            access = *o->proposal->access;
        if (changes_kind(o, SETTINGS_KIND) && json_object_get(o->changed, "require-tls"))
            access.requires_tls = json_text_is(o->changed, "require-tls", "on");

        json_object_set_new(subject, "writers", writers_describe(v, managed_label(v), access));
    }
}

/* The catalog comes first, because a reader must not miss the loss of its majority. */
static void describe_all_copies(struct outlook *o)
{
    const struct managed_volume *v;

    describe_catalog(o);
    describe_cluster(o);
    for (uint32_t i = 0; (v = managed_next(o->manager, &i));)
        if (v->record.state == RECORD_LIVE && v->id != o->manager->term.group)
            describe_volume(o, v);
}

/* Returns the state after `p`. It has the subjects that `scope` can affect. */
static json_t *describe(struct manager *m, const struct proposal *p, const struct proposal *scope)
{
    const struct inventory_nodes *disks = &m->inventory->disks;
    struct outlook o = {.manager = m,
                        .proposal = p,
                        .changed = apply_changes(m, p),
                        .disks = must_calloc(disks->n, sizeof *o.disks),
                        .state = json_object()};
    for (uint32_t i = 0; i < disks->n; i++)
        o.disks[i] = foresee_disk(&o, disks->at[i]);

    if (scope->volume)
        describe_volume(&o, scope->volume);
    else
        describe_all_copies(&o);

    bool sets_template = scope->changes && strcmp(scope->kind, TEMPLATE_KIND) == 0;
    describe_schedules(&o, sets_template ? scope->key : "");
    if (sets_template && !o.has_follower)
        describe_template(&o, scope->key);

    bool changes_settings = scope->changes && strcmp(scope->kind, SETTINGS_KIND) == 0;
    if (changes_settings)
        describe_new_volumes(&o);
    if (changes_settings || scope->volume)
        describe_writers(&o);
    describe_mirrors(&o);

    json_decref(o.changed);
    free(o.disks);
    return o.state;
}

bool proposal_check(struct api_request *rq, struct proposal proposal)
{
    if (!json_object_get(rq->query, "accept"))
        return true;

    json_auto_t *before = describe(rq->manager, &(struct proposal){0}, &proposal);
    json_auto_t *after = describe(rq->manager, &proposal, &proposal);
    json_auto_t *digest = NULL;
    json_auto_t *reductions = protection_compare(before, after, &digest);
    if (json_equal(digest, json_object_get(rq->query, "accept")))
        return true;

    const char *first = json_text(json_array_get(reductions, 0), "message");
    json_t *message =
        json_sprintf("this change %s; to make it, repeat the request with accept=%s",
                     *first ? first : "reduces no protection", json_string_value(digest));
    api_reply(rq, 409,
              json_pack("{s{ss so so so}}", "error", "code", "not_accepted", "message", message,
                        "reductions", json_deep_copy(reductions), "accept", json_copy(digest)));
    return false;
}

bool proposal_store(struct api_request *rq, const char *kind, const char *key, json_t *changes)
{
    struct catalog *catalog = rq->manager->term.catalog;
    if (!proposal_check(rq, (struct proposal){.kind = kind, .key = key, .changes = changes}))
        return false;

    if (changes)
        return request_check_stored(rq, catalog_update(catalog, kind, key, json_incref(changes)));
    catalog_delete(catalog, kind, key);
    return true;
}
