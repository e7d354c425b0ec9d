/* SPDX-License-Identifier: Apache-2.0 */
/* The routes with which an operator pairs sites, and adds, switches and removes mirrors. They only
 * change records. The next run does the work (manager/mirror/mirrors.h). */
#include "base/api/property.h"
#include "base/proto/client_list.h"
#include "base/proto/disk_class.h"
#include "base/util/parse.h"
#include "base/util/uuid.h"
#include "manager/history/events.h"
#include "manager/mirror/site_token.h"
#include "manager/routes/routes.h"

#define TABLES_NS (60 * NS_PER_S) /* A new leader may need this long to read all snapshots. */
#define RATE_MIN_BYTES 65536
#define MIRRORS_MAX 256u
#define LIST_MAX_BYTES 2400u /* With the ids. The rest of a record is for its results. */

/* ---- sites ---- */

static json_t *describe_site(const struct site_record *site)
{
    struct join_token t = {0};
    char cluster[37];
    const char *fixed = site->addresses;
    json_int_t rate_bytes = (json_int_t)site->rate_bytes;
    json_t *addresses = json_array();

    (void)!join_token_parse(site->token, &t);
    (void)!join_token_set_addresses(&t, fixed);
    for (unsigned i = 0; i < t.n_managers; i++)
        json_array_append_new(addresses, json_lossy_string(t.manager[i]));

    return json_pack("{ss ss so so sb}", "name", site->name, "cluster",
                     uuid_format(&t.cluster, cluster), "addresses", addresses, "rate_bytes",
                     rate_bytes ? json_integer(rate_bytes) : json_null(), "has_fixed_addresses",
                     *fixed != '\0');
}

/* Returns the request's addresses as a record stores them, or NULL after it has ended the request.
 */
static json_t *request_addresses(struct api_request *rq)
{
    const json_t *all = json_object_get(rq->body, "addresses");
    char list[JOIN_MANAGERS_MAX * ADDRESS_MAX_BYTES + 1] = "", *end = list;
    bool is_valid = (!all || json_is_array(all)) && json_array_size(all) <= JOIN_MANAGERS_MAX;
    for (size_t i = 0; is_valid && i < json_array_size(all); i++) {
        const char *address = json_string_value(json_array_get(all, i));
        is_valid =
            address && *address && strlen(address) < ADDRESS_MAX_BYTES && !strchr(address, ',');
        if (is_valid)
            end = stpcpy(stpcpy(end, i ? "," : ""), address);
    }

    if (is_valid && join_token_set_addresses(&(struct join_token){0}, list))
        return json_string(list);
    api_fail(rq, 400, "invalid", JOIN_ADDRESSES_RULE);
    return NULL;
}

static bool request_site(struct api_request *rq, struct site_record *ret)
{
    *ret = site_record_get(rq->catalog, rq->argument);
    if (!ret->exists)
        api_fail(rq, 404, "not_found", "there is no site %s; " SEE_SITES, rq->argument);
    return ret->exists;
}

static void reply_site(struct api_request *rq, const char *name)
{
    struct site_record site = site_record_get(rq->catalog, name);
    api_reply_when_durable(rq, 200, describe_site(&site));
}

void route_list_sites(struct api_request *rq)
{
    struct site_record site;
    json_t *list = json_array();
    for (struct catalog_cursor at = {0}; site_record_next(rq->catalog, &at, &site);)
        json_array_append_new(list, describe_site(&site));
    api_reply(rq, 200, list);
}

static void restart_mirrors_of(struct api_request *rq, const char *site)
{
    struct mirror_record record;
    for (struct catalog_cursor at = {0}; mirror_record_next(rq->catalog, &at, &record);)
        if (strcmp(record.site, site) == 0)
            mirror_restart(rq->manager->mirrors, &record);
}

/* It ends the request if it returns false. */
static bool save_site(struct api_request *rq, const char *name, const struct site_record *site,
                      const struct join_token *token)
{
    int err = site_token_save(rq->manager, name, *site, *token);
    if (err != -ENOKEY)
        return request_check_stored(rq, err);

    api_fail(rq, 409, "refused",
             "%s cannot seal the token, because it has no certificate authority; see its log and "
             "docs/reference/tls.md",
             rq->manager->self.name);
    return false;
}

void route_add_site(struct api_request *rq)
{
    const char *name, *text;
    struct join_token t, old;
    if (!request_unpack(rq, "{ss ss s?o}", "name", &name, "token", &text, "addresses",
                        &(json_t *){0}) ||
        !request_check_name(rq, "site", name))
        return;

    json_auto_t *addresses = request_addresses(rq);
    if (!addresses)
        return;

    struct site_record site = site_record_get(rq->catalog, name);
    site.addresses = json_string_value(addresses);

    /* A site's token must have the keys of that site's managers, and must not be a token for a
     * storage host. */
    if (join_token_parse(text, &t) || t.n_keys == 0 || t.storage) {
        api_fail(rq, 400, "invalid",
                 "the token is not valid; " DO_CREATE_NAMED_TOKEN " at the other site", "site",
                 "?");
    } else if (uuid_equal(&t.cluster, book_cluster(rq->manager->book))) {
        api_fail(rq, 400, "invalid", "this cluster has made the token; add it at the other site");
    } else if (!join_token_parse(site.token, &old) && !uuid_equal(&old.cluster, &t.cluster)) {
        api_fail(rq, 409, "name_taken",
                 "site %s is another cluster; to replace it, " DO_REMOVE_SITE " first", name, name);
    } else if (save_site(rq, name, &site, &t)) {
        restart_mirrors_of(rq, name);
        reply_site(rq, name);
    }
}

void route_change_site(struct api_request *rq)
{
    json_t *given = NULL;
    json_int_t rate_bytes = 0;
    struct site_record site;
    if (!request_site(rq, &site) ||
        !request_unpack(rq, "{s?o s?I}", "addresses", &given, "rate_bytes", &rate_bytes))
        return;
    if (rate_bytes != 0 && rate_bytes < RATE_MIN_BYTES) {
        api_fail(rq, 400, "invalid", "the rate of a site must be at least 64K, or 0 for no limit");
        return;
    }

    json_auto_t *addresses = request_addresses(rq);
    if (!addresses)
        return;

    bool moves = given && strcmp(json_string_value(addresses), site.addresses) != 0;
    if (moves)
        site.addresses = json_string_value(addresses);
    if (json_object_get(rq->body, "rate_bytes"))
        site.rate_bytes = (uint64_t)rate_bytes;
    if (!request_check_stored(rq, site_record_save(rq->catalog, rq->argument, &site)))
        return;

    /* The runs got the old addresses when they started. */
    if (moves)
        restart_mirrors_of(rq, rq->argument);
    reply_site(rq, rq->argument);
}

void route_remove_site(struct api_request *rq)
{
    struct site_record site;
    if (!request_site(rq, &site) ||
        !proposal_check(rq, (struct proposal){.kind = SITE_KIND, .key = rq->argument}))
        return;

    json_t *reply = describe_site(&site);
    catalog_delete(rq->catalog, SITE_KIND, rq->argument);
    restart_mirrors_of(rq, rq->argument);
    api_reply_when_durable(rq, 200, reply);
}

/* ---- the list in a request ---- */

struct selection {
    struct mirror_record record;  /* The mirror that has some of the volumes. It may not exist. */
    struct mirror_record listed;  /* It has only the listed volumes, and owns that object. */
    struct mirror_record changed; /* The record after the request. */
    struct snapshot_id_text order_id; /* The text to which changed.order_id points. */
    struct mirror_volumes volumes;
    bool is_named; /* The list has more than the former names of deleted volumes. */
};

static struct mirror_record find_by_name(const struct api_request *rq, const char *name)
{
    struct mirror_record record;
    struct catalog_cursor at = {0};
    while (mirror_record_next(rq->catalog, &at, &record))
        if (json_object_get(record.volumes, name))
            break;
    return record;
}

/* Adds one name of the request to s->listed, with the volume's id, or with "" if this site has no
 * such volume. It also finds the mirror that has the name. Deleted volumes are left to
 * keep_deleted(). */
static int select_volume(struct api_request *rq, struct selection *s, const char *name,
                         struct why *why)
{
    json_t *volumes = s->listed.volumes;
    if (!name || !parse_is_valid_name(name))
        return why_set(why, "the name of a volume is not valid; " NAME_RULE);

    const struct managed_volume *v = managed_name_user(rq->manager, name);
    struct mirror_record own = v ? mirror_of(v) : mirror_record_decode(NULL);
    bool is_deleted =
        v && own.exists &&
        (managed_is_hidden(v) || mirror_has_deleted_claim(&own, managed_label(v), v->id));
    struct mirror_record record = is_deleted ? own : find_by_name(rq, name);

    if (record.exists && s->record.exists && strcmp(record.key, s->record.key) != 0)
        return why_set(why, "the volumes belong to different mirrors; " SEE_MIRRORS);
    if (json_object_get(volumes, name))
        return why_set(why, "the list has volume %s twice", name);

    const struct managed_volume *deleted = mirror_deleted_volume(rq->manager, &record, name);
    s->record = record.exists ? record : s->record;
    s->is_named |= v || !deleted;
    if (is_deleted || (deleted && !v))
        return 0;
    if (deleted) {
        struct advice remedy =
            managed_is_hidden(deleted)
                ? advice_format(DO_DESTROY_VOLUME, managed_name(deleted), deleted->id)
                : advice_format(DO_RENAME_VOLUME, managed_name(deleted));
        return why_set(why,
                       "this volume %s is not mirrored, because a mirror keeps the name for a "
                       "deleted volume; to free the name, %s",
                       name, remedy.s);
    }

    /* The name may belong to a volume that was lost, or to a secondary that is not created yet. */
    if (v ? strcmp(own.key, record.key) != 0 : *json_text(record.volumes, name) != '\0')
        return why_set(why,
                       "a mirror knows another volume by the name %s; " SEE_MIRRORS
                       ", and take that out first",
                       name);
    if (v && !record.exists && *v->record.new_name)
        return why_set(why, "volume %s is being renamed; try again later", name);

    json_put_text(volumes, name, v ? group_key(v->id).text : "");
    if (v && !mirror_volume(rq->manager, &s->listed, name))
        return why_set(why, "volume %s is deleted, or no disk reports it; " SEE_STATUS, name);
    return 0;
}

/* A deleted volume stays in its list, whether the request names it or not. */
static int keep_deleted(struct api_request *rq, struct selection *s, struct why *why)
{
    json_t *volumes = s->listed.volumes, *id;
    size_t bytes = 0;
    const char *name;
    json_object_foreach(s->record.volumes, name, id)
        if (mirror_deleted_volume(rq->manager, &s->record, name))
            json_object_set_new(volumes, name, json_copy(id));

    /* The list must fit into the mirror's record, even when all volumes have their ids. */
    json_object_foreach(volumes, name, id)
        bytes += strlen(name) + sizeof(struct group_key) + strlen("'':'',") - 1;
    if (json_object_size(volumes) > MIRROR_VOLUMES_MAX)
        return why_set(why, "a mirror has at most %u volumes, including those in the trash",
                       MIRROR_VOLUMES_MAX);
    return bytes > LIST_MAX_BYTES
               ? why_set(why, "the names of the volumes are too long together; shorten some")
               : 0;
}

static int select_all(struct api_request *rq, struct selection *s, struct why *why)
{
    const json_t *names = json_object_get(rq->body, "volumes");
    *s = (struct selection){.record = mirror_record_decode(NULL),
                            .listed = mirror_record_decode(NULL)};
    s->listed.volumes = json_object();

    if (json_array_size(names) < 1 || json_array_size(names) > MIRROR_VOLUMES_MAX)
        return why_set(why, "a mirror has 1 to %u volumes", MIRROR_VOLUMES_MAX);
    for (size_t i = 0; i < json_array_size(names); i++)
        if (select_volume(rq, s, json_string_value(json_array_get(names, i)), why) < 0)
            return -1;

    if (!s->is_named)
        return why_set(why, "volume %s was deleted; " SEE_MIRRORS,
                       json_string_value(json_array_get(names, 0)));

    s->volumes = mirror_volumes(rq->manager, &s->listed);
    s->changed = s->record;
    s->changed.volumes = s->listed.volumes;
    return keep_deleted(rq, s, why);
}

/* In an order, any volume of a mirror names the whole mirror. */
static int select_mirror(struct api_request *rq, struct selection *s, struct why *why)
{
    const char *name;
    json_t *id;
    if (!s->record.exists)
        return 0;

    json_object_foreach(s->listed.volumes, name, id)
        if (!json_object_get(s->record.volumes, name))
            return why_set(why, "the mirror has no volume %s; leave it out, or " DO_ADD_MIRROR,
                           name);

    s->changed.volumes = s->record.volumes;
    s->volumes = mirror_volumes(rq->manager, &s->record);
    if (s->volumes.n == 0 && !s->volumes.missing)
        return why_set(why,
                       "all volumes of the mirror are paused; undelete one, or " DO_REMOVE_MIRROR
                       " first");
    return 0;
}

/* Updates the volumes after a mirror's list has changed. The volumes that are no longer listed keep
 * their data. An added secondary waits until the other site offers it. In a new mirror, a paused
 * volume does not count as left behind by the others. */
static void follow_list(struct manager *m, const json_t *old_volumes,
                        const struct mirror_record *record)
{
    json_t *volumes = record->volumes, *id;
    const char *name;
    json_object_foreach((json_t *)old_volumes, name, id)
        if (json_string_length(id) && !json_object_get(volumes, name))
            mirror_release(managed_peek(m, group_key_parse(json_string_value(id))));

    json_object_foreach(volumes, name, id) {
        struct managed_volume *v = mirror_volume(m, record, name);
        if (!v || json_object_get(old_volumes, name))
            continue;
        mirror_set_awaits_offer(v, managed_label(v)->mirror_role != MIRROR_PRIMARY);
        if (!old_volumes && mirror_pause_of(v))
            mirror_set_pause(v, PAUSE_WITH_OTHERS);
    }
}

/* Ends the request. `decide` checks the selection, and completes s->changed. */
static void change_mirror(struct api_request *rq,
                          int (*decide)(struct api_request *rq, struct selection *s,
                                        struct why *why))
{
    struct manager *m = rq->manager;
    struct selection s;
    struct why why;
    char key[NAME_MAX_BYTES];
    bool is_refused = select_all(rq, &s, &why) < 0 || decide(rq, &s, &why) < 0;
    json_auto_t *listed_volumes = s.listed.volumes;
    (void)listed_volumes; /* Clang 14 does not count the cleanup as a use. */
    if (is_refused) {
        api_fail(rq, 409, "refused", "%s", why.text);
        return;
    }

    TEXT_SET(key, s.record.exists ? s.record.key : group_key(manager_draw_token(m)).text);
    json_auto_t *old_volumes = json_deep_copy(s.record.volumes);
    s.changed.error = s.changed.order_error = "";
    s.changed.failures = 0;
    json_auto_t *changes = mirror_record_changes(rq->catalog, key, &s.changed);
    if (!proposal_store(rq, MIRROR_KIND, key, changes))
        return;

    struct mirror_record record = mirror_record_get(rq->catalog, key);
    follow_list(m, old_volumes, &record);
    mirror_restart(m->mirrors, &record);
    api_reply_when_durable(rq, 200, mirror_describe(m->mirrors, &record));
}

static int check_action(const struct selection *s, bool force, enum volume_action action,
                        struct why *why)
{
    struct why reason;
    for (unsigned i = 0; i < s->volumes.n; i++)
        if (permission_check(s->volumes.at[i], mirror_owned_conditions(force), action, &reason) < 0)
            return why_set(why, "volume %s: %s", managed_name(s->volumes.at[i]), reason.text);
    return 0;
}

/* ---- mirrors ---- */

void route_list_mirrors(struct api_request *rq)
{
    struct mirror_statuses all = mirrors_judge(rq->manager->mirrors);
    api_reply(rq, 200, mirror_statuses_encode(&all));
    free(all.at);
}

static bool has_token_for(const struct api_request *rq, const char *site)
{
    struct token_record token;
    for (struct catalog_cursor at = {0}; token_record_next(rq->catalog, &at, &token);)
        if (token.role == TOKEN_SITE && strcmp(token.name, site) == 0)
            return true;
    return false;
}

/* A demoted volume fits both directions: the other site reads it, and it follows that site. */
static int check_offer(struct api_request *rq, const struct selection *s, const char *site,
                       struct why *why)
{
    if (!site_record_get(rq->catalog, site).exists && !has_token_for(rq, site))
        return why_set(why, "there is no site %s; " DO_CREATE_NAMED_TOKEN, site, "site", site);
    if (s->volumes.missing)
        return why_set(why, "there is no volume %s; to fetch it from site %s, " DO_MIRROR_FROM,
                       s->volumes.missing, site);

    for (unsigned i = 0; i < s->volumes.n; i++) {
        unsigned role = managed_label(s->volumes.at[i])->mirror_role;
        if (role != MIRROR_PRIMARY && role != MIRROR_DEMOTED)
            return why_set(why, "volume %s is a secondary; " DO_MIRROR_FROM ", or promote it first",
                           managed_name(s->volumes.at[i]));
    }

    if ((s->volumes.roles & ROLE_BIT(PRIMARY)) && s->volumes.roles != ROLE_BIT(PRIMARY))
        return why_set(why, "only some of the volumes are demoted; promote those first");
    return 0;
}

static int check_fetch(struct api_request *rq, const struct selection *s, const char *site,
                       struct why *why)
{
    if (!site_record_get(rq->catalog, site).exists)
        return why_set(why, "there is no site %s; " DO_ADD_SITE, site, site);
    for (unsigned i = 0; i < s->volumes.n; i++)
        if (managed_label(s->volumes.at[i])->mirror_role == MIRROR_PRIMARY)
            return why_set(why,
                           "this site has its own volume %s; rename it first. To replace its "
                           "contents with those of site %s, " DO_MIRROR_TO ", and then " DO_DEMOTE,
                           managed_name(s->volumes.at[i]), site);
    return 0;
}

static int decide_addition(struct api_request *rq, struct selection *s, struct why *why)
{
    bool offers = json_object_get(rq->body, "to");
    const char *site = json_text(rq->body, offers ? "to" : "from"), *old_site = s->record.site,
               *name;
    json_t *id;
    if (s->record.order != ORDER_NONE)
        return why_set(why, "a promotion or demotion of the mirror is unfinished; wait for it");
    if (check_action(s, false, ACTION_MIRROR, why) < 0)
        return -1;
    if (*old_site && strcmp(old_site, site) != 0)
        return why_set(why, "the mirror is with site %s; remove it first", old_site);
    if (!s->record.exists && json_object_size(catalog_all(rq->catalog, MIRROR_KIND)) >= MIRRORS_MAX)
        return why_set(why, "the cluster has %u mirrors; put several volumes into one",
                       MIRRORS_MAX);

    if ((offers ? check_offer : check_fetch)(rq, s, site, why) < 0)
        return -1;

    s->changed.site = site;
    if (json_object_get(rq->body, "replicas") || json_object_get(rq->body, "erasure")) {
        s->changed.replicas = json_count(rq->body, "replicas");
        s->changed.erasure = json_text_or(rq->body, "erasure", NULL);
    }
    s->changed.disk_class = json_text_or(rq->body, "class", s->record.disk_class);
    if (json_object_get(rq->body, "every_seconds")) {
        /* The secondary starts the rounds, so a primary must pass a change on to it. */
        bool is_passed_on = *old_site && s->volumes.roles == ROLE_BIT(PRIMARY);
        s->changed.every_s = json_count(rq->body, "every_seconds");
        s->changed.wanted_every_s = is_passed_on ? s->changed.every_s : 0;
    }

    json_object_foreach(s->listed.volumes, name, id)
        if (!json_object_get(s->record.volumes, name))
            s->changed.has_new_volumes = true;
    return 0;
}

void route_add_mirror(struct api_request *rq)
{
    json_int_t every_s = MIRROR_EVERY_MIN_S;
    const char *to = NULL, *from = NULL;
    if (!request_unpack_without_properties(rq, PROPERTY_AT_MIRROR, "{so s?s s?s s?I}", "volumes",
                                           &(json_t *){0}, "to", &to, "from", &from,
                                           "every_seconds", &every_s) ||
        !volumes_check_properties(rq) ||
        ((to || from) && !request_check_name(rq, "site", to ? to : from)))
        return;

    if (!to == !from)
        api_fail(rq, 400, "invalid",
                 "name the other site either with `to` at the primary, or with `from` at the "
                 "secondary");
    else if (every_s < MIRROR_EVERY_MIN_S || every_s > MIRROR_EVERY_MAX_S)
        api_fail(rq, 400, "invalid", "the interval of a mirror must be from 5s to 7d");
    else
        change_mirror(rq, decide_addition);
}

void route_remove_mirror(struct api_request *rq)
{
    struct mirror_record record = mirror_record_get(rq->catalog, rq->argument);
    if (!record.exists) {
        api_fail(rq, 404, "not_found", "there is no such mirror; " SEE_MIRRORS);
        return;
    }
    if (!proposal_check(rq, (struct proposal){.kind = MIRROR_KIND, .key = rq->argument}))
        return;

    json_t *reply = mirror_describe(rq->manager->mirrors, &record);
    mirror_restart(rq->manager->mirrors, &record);
    catalog_delete(rq->catalog, MIRROR_KIND, rq->argument);
    api_reply_when_durable(rq, 200, reply);
}

/* ---- orders ---- */

static int set_order(struct api_request *rq, struct selection *s, enum mirror_order order,
                     struct why *why)
{
    bool force = json_flag(rq->body, "force"), repeats = s->record.order == order;
    struct uuid id;

    /* A promotion can proceed without the secondaries that are not created yet. */
    const char *missing = s->volumes.missing;
    bool promotes_others = order == ORDER_PROMOTE && s->volumes.n > 0 && *s->record.site;
    if (missing && (!promotes_others || *json_text(s->record.volumes, missing)))
        return why_set(why,
                       "there is no volume %s; " SEE_MIRRORS ", and " DO_ADD_MIRROR
                       " without a lost volume to take that out",
                       s->volumes.missing);

    /* Only a forced promotion may replace an unfinished order. */
    bool has_opposite_order = s->record.order != ORDER_NONE && !repeats;
    bool is_forced_promotion = force && order == ORDER_PROMOTE;
    if (has_opposite_order && !is_forced_promotion)
        return why_set(why, "the opposite order is unfinished; " SEE_MIRRORS);

    for (unsigned i = 0; i < s->volumes.n; i++) {
        const struct managed_volume *v = s->volumes.at[i];
        if (!rule_has_majority(&v->first, 0) || rule_find_stalled_further(v))
            return why_set(why, "volume %s has no majority of its replicas; " SEE_STATUS,
                           managed_name(v));
    }

    io_random(rq->manager->reactor, &id, sizeof id);
    s->order_id = snapshot_id_text(&id);
    s->changed.order = order;
    s->changed.force = force || (repeats && s->record.force);
    if (!repeats)
        s->changed.order_id = s->order_id.s;
    return 0;
}

static int decide_demotion(struct api_request *rq, struct selection *s, struct why *why)
{
    if (select_mirror(rq, s, why) < 0)
        return -1;
    if (!*s->record.site)
        return why_set(why, "these volumes have no mirror; " DO_ADD_MIRROR " first");
    if (check_action(s, json_flag(rq->body, "force"), ACTION_DEMOTE, why) < 0)
        return -1;

    /* A new demotion can be called off until the hand-over (Y7). */
    if (s->volumes.roles == ROLE_BIT(PRIMARY))
        s->changed.may_call_off = true;
    return set_order(rq, s, ORDER_DEMOTE, why);
}

/* Returns true if `a` has ended a round that `b` has only begun. */
static bool is_a_round_ahead(const struct managed_volume *a, const struct managed_volume *b)
{
    const struct snapshot_row *last = mirror_newest_row(b->snapshots);
    const struct snapshot_row *same = last ? table_find_id(a->snapshots, &last->ref.id) : NULL;
    return managed_label(a)->mirror_role != MIRROR_PRIMARY &&
           managed_label(b)->mirror_role == MIRROR_RECEIVING && mirror_owns(same) &&
           same != mirror_newest_row(a->snapshots);
}

/* Y10: all volumes return to one snapshot. Without a record, only the snapshots show which volumes
 * belong together. A volume that is unavailable must not prevent the promotion of the others. */
static int check_companions(const struct manager *m, const struct selection *s, struct why *why)
{
    const struct managed_volume *other;
    for (uint32_t cursor = 0; (other = managed_next(m, &cursor));) {
        bool is_listed = false, is_torn = false;
        if (managed_label(other)->mirror_role == MIRROR_PRIMARY ||
            !label_is_visible(managed_label(other)))
            continue;
        if (!rule_has_majority(&other->first, 0) || mirror_of(other).exists)
            continue;

        if (!managed_knows_snapshots(other) && manager_now(m) < m->term.started_ns + TABLES_NS)
            return why_set(why, "the leader is still reading the snapshots of volume %s; try again",
                           managed_name(other));

        for (unsigned i = 0; i < s->volumes.n; i++) {
            const struct managed_volume *v = s->volumes.at[i];
            is_listed |= v == other;
            is_torn |= is_a_round_ahead(v, other) || is_a_round_ahead(other, v);
        }
        if (is_torn && !is_listed)
            return why_set(why,
                           "volume %s was in the same unfinished round; add it to the list, so "
                           "that all volumes show one instant",
                           managed_name(other));
    }

    return 0;
}

/* Y13: a promotion leaves the paused volumes out. If the request names no others, it would promote
 * only volumes that the operator has not named. */
static int check_named(const struct selection *s, struct why *why)
{
    for (unsigned i = 0; i < s->volumes.n; i++)
        if (!mirror_has_left_behind(&s->record, s->volumes.at[i]))
            return 0;
    return s->volumes.missing
               ? 0
               : why_set(why, "a promotion leaves paused volumes out, and the list has no others; "
                              "to use a paused copy, first " DO_ADD_MIRROR
                              " with the rest of the list to take it out, or " DO_REMOVE_MIRROR);
}

/* A forced promotion needs no record, because the catalog may have been rebuilt. */
static int decide_promotion(struct api_request *rq, struct selection *s, struct why *why)
{
    if (check_named(s, why) < 0)
        return -1;
    if ((s->record.exists ? select_mirror(rq, s, why) : check_companions(rq->manager, s, why)) < 0)
        return -1;

    bool is_primary = s->volumes.roles == ROLE_BIT(PRIMARY);
    if (json_flag(rq->body, "force") || s->record.order == ORDER_PROMOTE ||
        (s->record.exists && is_primary))
        return set_order(rq, s, ORDER_PROMOTE, why);

    /* A planned promotion must ask the other site for the hand-over. */
    if (!site_token_is_usable(rq->manager, s->record.site))
        return why_set(why, "this cluster cannot ask the other site; " DO_ADD_A_SITE
                            " and " DO_ADD_MIRROR ", or " DO_FORCE);
    if (s->volumes.roles & ROLE_BIT(PRIMARY))
        return why_set(why, "only some of the volumes are primaries; demote all, or " DO_FORCE);
    return set_order(rq, s, ORDER_PROMOTE, why);
}

static int end_promotion(struct api_request *rq, struct selection *s, struct why *why)
{
    struct manager *m = rq->manager;
    struct why text;
    if ((s->volumes.roles & ROLE_BIT(PRIMARY)) ||
        mirror_state(m->mirrors, &s->record)->has_promoted)
        return why_set(
            why, "the promotion has begun to change the roles; wait for it, and then " DO_DEMOTE);

    why_set(&text, "the promotion of %s was canceled", mirror_name(m->mirrors, &s->record).s);
    events_add(
        m->reactor, rq->catalog,
        &(struct event){.severity = "info", .code = "mirror_order_ended", .message = text.text});

    rq->without_event = true;
    s->changed.order = ORDER_NONE;
    s->changed.force = false;
    return 0;
}

/* Ends the promotion at this site, or else takes the demotion of this site back. After the
 * hand-over, Y7 allows that only if the other site is a secondary without an order. */
static int decide_cancellation(struct api_request *rq, struct selection *s, struct why *why)
{
    if (select_mirror(rq, s, why) < 0)
        return -1;
    if (s->record.calls_off)
        return set_order(rq, s, ORDER_PROMOTE, why);
    if (s->record.order == ORDER_PROMOTE)
        return end_promotion(rq, s, why);
    if (!*s->record.site || s->volumes.roles != ROLE_BIT(DEMOTED))
        return why_set(why, "this site is neither demoted nor being promoted, so there is nothing "
                            "to cancel; " SEE_MIRRORS);

    s->changed.calls_off = true;
    return set_order(rq, s, ORDER_PROMOTE, why);
}

void route_demote_mirror(struct api_request *rq)
{
    if (request_unpack(rq, "{so s?b}", "volumes", &(json_t *){0}, "force", &(int){0}))
        change_mirror(rq, decide_demotion);
}

void route_promote_mirror(struct api_request *rq)
{
    int force = false, cancel = false;
    if (!request_unpack(rq, "{so s?b s?b}", "volumes", &(json_t *){0}, "force", &force, "cancel",
                        &cancel))
        return;
    if (force && cancel)
        api_fail(rq, 400, "invalid", "a promotion is either forced or canceled");
    else
        change_mirror(rq, cancel ? decide_cancellation : decide_promotion);
}
