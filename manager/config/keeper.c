/* SPDX-License-Identifier: Apache-2.0 */
/* See keeper.h. */
#include "manager/config/keeper.h"

#include <stdlib.h>

#include "base/util/must.h"
#include "base/util/uuid.h"
#include "manager/config/copy.h"
#include "manager/history/events.h"
#include "manager/schedule/schedule.h"

/* The only record of this kind has the key "cluster", and the `serial` of the last copy. A rebuilt
 * catalog gets it when it has loaded a copy. */
#define COPY_KIND "copy"
#define COPY_FORMAT 1
#define COPY_MAX_BYTES ((size_t)CATALOG_BLOCKS * BLOCK_SIZE)
#define PIECE_BYTES (64u << 10)
/* The pause between two comparisons grows with the catalog, which bounds their share of the CPU. */
#define PAUSE_PER_RECORD_NS NS_PER_MS

/* The catalog's generation, its count of recoveries, and the serial number in that catalog. */
struct number {
    uint64_t at[3];
};

struct keeper {
    struct manager *manager;
    struct copy_store *store;

    /* The newest copy. Both pointers are NULL, and the number is zero, if there is none. */
    json_t *copy;
    char *text;
    size_t len;
    uint64_t digest;
    struct number number;

    struct {
        bool is_running;
        struct uuid from;
        uint64_t digest;
        char *text;
        size_t len;
    } fetch;

    json_t *pending;       /* The leader's next copy, until the catalog is durable up to it. */
    uint64_t compare_ns;   /* When the leader next compares its catalog with the copy. */
    uint64_t told_term_ns; /* The start of the term in which an event has reported a wait. */
};

static struct number number_of(const json_t *object)
{
    return (struct number){{json_count(object, "generation"), json_count(object, "recoveries"),
                            json_count(object, "serial")}};
}

static json_t *number_to_json(struct number n)
{
    return json_pack("{sI sI sI}", "generation", (json_int_t)n.at[0], "recoveries",
                     (json_int_t)n.at[1], "serial", (json_int_t)n.at[2]);
}

static bool is_newer(struct number a, struct number b)
{
    for (size_t i = 0; i < ARRAY_LEN(a.at); i++)
        if (a.at[i] != b.at[i])
            return a.at[i] > b.at[i];
    return false;
}

/* ---- this manager's copy ---- */

/* Returns false unless the untrusted text is a copy for this cluster, and newer than the present
 * one. */
static bool take(struct keeper *k, const char *text, size_t len)
{
    char cluster[37];
    json_auto_t *copy = json_loadb(text, len, JSON_REJECT_DUPLICATES, NULL);
    bool is_valid =
        json_count(copy, "format") == COPY_FORMAT &&
        json_text_is(copy, "cluster", uuid_format(book_cluster(k->manager->book), cluster)) &&
        json_is_object(json_object_get(copy, "contents"));
    if (!is_valid || !is_newer(number_of(copy), k->number))
        return false;

    json_decref(k->copy);
    k->copy = json_incref(copy);
    k->number = number_of(copy);

    k->text = must_realloc(k->text, len + 1);
    memcpy(k->text, text, len);
    k->text[len] = '\0';
    k->len = len;
    k->digest = book_hash(text, len) & INT64_MAX; /* JSON has only signed numbers. */
    return true;
}

static void take_and_store(struct keeper *k, const char *text, size_t len)
{
    if (take(k, text, len))
        k->store->put(k->store, k->text);
}

struct keeper *keeper_new(struct manager *m, struct copy_store *store)
{
    struct keeper *k = must_calloc(1, sizeof *k);
    k->manager = m;
    k->store = store;
    if (store->found && !take(k, store->found, strlen(store->found)))
        log_warning("this manager's copy of the configuration is not valid; it takes a new one");
    return k;
}

void keeper_free(struct keeper *k)
{
    json_decref(k->copy);
    json_decref(k->pending);
    free(k->text);
    free(k->fetch.text);
    free(k);
}

bool keeper_has_older_copy(const struct keeper *k, uint64_t generation)
{
    return k->copy && json_count(k->copy, "generation") < generation;
}

/* ---- the copies of other managers ---- */

void keeper_describe(const struct keeper *k, json_t *status)
{
    if (!k->copy)
        return;

    json_t *offer = number_to_json(k->number);
    json_put_count(offer, "digest", k->digest);
    json_object_set_new(status, "config_copy", offer);
}

void keeper_serve(const struct keeper *k, struct caller *c, const struct msg *request)
{
    /* The pieces of two copies must not mix, so a replaced copy ends early. */
    struct msg reply = {.type = MSG_STATUS_REPLY, .u.status_reply = {"", 0}};
    uint64_t offset = request->u.config.offset;
    if (request->u.config.digest == k->digest && offset < k->len) {
        reply.u.status_reply.json = k->text + offset;
        reply.u.status_reply.len = (uint32_t)min_u64(k->len - offset, PIECE_BYTES);
    }
    caller_reply(c, request, reply);
}

static const json_t *offer_of(const struct inventory_node *n)
{
    return n->up && !inventory_is_removed(n) ? json_object_get(n->status.json, "config_copy")
                                             : NULL;
}

/* Returns the manager that offers the newest copy, or NULL unless that is newer than this one's. */
static const struct inventory_node *find_newer(const struct keeper *k)
{
    const struct inventory_nodes *managers = &k->manager->inventory->managers;
    const struct inventory_node *found = NULL;
    struct number newest = k->number;
    for (uint32_t i = 0; i < managers->n; i++) {
        if (is_newer(number_of(offer_of(managers->at[i])), newest)) {
            found = managers->at[i];
            newest = number_of(offer_of(found));
        }
    }
    return found;
}

static void fetch_piece(struct keeper *k);

/* After a failure, the next tick begins again. */
static void on_piece(void *user, const struct rpc_result *result)
{
    struct keeper *k = user;
    bool has_piece = !result->error && result->reply->type == MSG_STATUS_REPLY;
    size_t len = has_piece ? result->reply->u.status_reply.len : 0;
    if (len > 0) {
        k->fetch.text = must_realloc(k->fetch.text, k->fetch.len + len);
        memcpy(k->fetch.text + k->fetch.len, result->reply->u.status_reply.json, len);
        k->fetch.len += len;
    }

    if (len == PIECE_BYTES && k->fetch.len < COPY_MAX_BYTES) {
        fetch_piece(k);
        return;
    }

    if (k->fetch.text)
        take_and_store(k, k->fetch.text, k->fetch.len);
    free(k->fetch.text);
    memset(&k->fetch, 0, sizeof k->fetch);
}

static void fetch_piece(struct keeper *k)
{
    struct manager *m = k->manager;
    struct msg request = {.type = MSG_CONFIG, .u.config = {k->fetch.digest, k->fetch.len}};
    rpc_call(m->rpc, &k->fetch.from, &request, m->timing.command_ns, on_piece, k);
}

/* Only a manager that offers a copy is asked, so one of version 0.4 never gets the message. */
static void fetch_newer(struct keeper *k)
{
    const struct inventory_node *from = find_newer(k);
    if (!from || k->fetch.is_running)
        return;

    k->fetch.is_running = true;
    k->fetch.from = from->node.identity;
    k->fetch.digest = json_count(offer_of(from), "digest");
    fetch_piece(k);
}

/* ---- a rebuilt catalog ---- */

static int save_serial(struct manager *m, uint64_t serial)
{
    return catalog_update(m->term.catalog, COPY_KIND, "cluster",
                          json_pack("{sI}", "serial", (json_int_t)serial));
}

/* Returns another manager that has not answered, or NULL. With `only_recent`, it leaves out those
 * that have been silent for too long to wait for them. */
static const struct inventory_node *find_silent(const struct manager *m, bool only_recent)
{
    const struct inventory_nodes *managers = &m->inventory->managers;
    for (uint32_t i = 0; i < managers->n; i++) {
        const struct inventory_node *n = managers->at[i];
        bool counts = !inventory_is_removed(n) && !uuid_equal(&n->node.identity, &m->self.identity);
        bool is_recent = manager_now(m) - n->heard_ns < m->timing.request_ns;
        if (counts && !n->up && (is_recent || !only_recent))
            return n;
    }
    return NULL;
}

static void announce(struct manager *m, const char *code, bool is_warning, const char *message)
{
    events_add(m->reactor, m->term.catalog,
               &(struct event){
                   .severity = is_warning ? "warning" : "info", .code = code, .message = message});
}

static void load(struct keeper *k, const struct inventory_node *silent)
{
    struct manager *m = k->manager;
    struct copy_outcome o = copy_load(m, json_object_get(k->copy, "contents"));
    json_auto_t *made_at = record_show_time(json_count(k->copy, "made_s"));
    MARK("manager: a rebuilt catalog loads a copy of the configuration");

    struct why text;
    why_set(&text,
            "the new catalog has loaded the configuration as it was last changed at %s (templates: "
            "%u, schedules: %u, users without a password: %u)",
            json_is_string(made_at) ? json_string_value(made_at) : "an unknown time", o.n_templates,
            o.n_schedules, o.n_users);
    if (silent)
        why_append(&text, "%s does not answer, and may have had a newer copy", silent->node.name);
    if (o.skips_default_clients)
        why_append(&text,
                   "the settings have changed since, so check them, and set default-clients");
    if (o.n_lost > 0)
        why_append(&text, "%u records could not be loaded", o.n_lost);
    announce(m, "config_loaded", silent || o.skips_default_clients || o.n_lost > 0, text.text);
}

static void announce_lack(struct keeper *k, const struct inventory_node *silent)
{
    struct manager *m = k->manager;
    if (k->told_term_ns == m->term.started_ns)
        return;
    k->told_term_ns = m->term.started_ns;

    struct why text = {
        "the catalog was rebuilt, and no manager offers a copy of the configuration"};
    if (silent)
        why_append(&text, "start %s, which may have one, or remove its host", silent->node.name);
    else
        why_append(&text, "set the schedules, the users and the settings again");
    announce(m, "config_missing", true, text.text);
}

/* Returns true once the catalog has all that a copy can give it. */
static bool fill_catalog(struct keeper *k)
{
    struct manager *m = k->manager;
    if (m->term.generation == 1 || catalog_get(m->term.catalog, COPY_KIND, "cluster"))
        return true;
    if (find_newer(k) || find_silent(m, true))
        return false;

    const struct inventory_node *silent = find_silent(m, false);
    if (k->copy)
        load(k, silent);
    else
        announce_lack(k, silent);

    /* The record comes last, so the next leader repeats an interrupted load. */
    return (k->copy || !silent) && save_serial(m, 0) == 0;
}

/* ---- the leader's copies ---- */

static void on_durable(void *user, int err)
{
    struct keeper *k = user;
    json_auto_t *copy = k->pending;
    k->pending = NULL;
    if (err < 0)
        return;

    char *text = json_dumps(copy, JSON_COMPACT);
    if (!text)
        must_fail();
    take_and_store(k, text, strlen(text));
    free(text);
}

/* The serial number is durable before any manager has the copy, so no later leader repeats it. */
static void copy_if_changed(struct keeper *k)
{
    struct manager *m = k->manager;
    struct catalog *c = m->term.catalog;
    if (k->pending || manager_now(m) < k->compare_ns)
        return;

    size_t n_records = json_object_size(catalog_all(c, VOLUME_KIND)) +
                       json_object_size(catalog_all(c, SCHEDULE_KIND));
    k->compare_ns = manager_now(m) + n_records * PAUSE_PER_RECORD_NS;

    uint64_t serial = json_count(catalog_get(c, COPY_KIND, "cluster"), "serial");
    struct number number = {{m->term.generation, m->term.recoveries, serial}};
    json_auto_t *contents = copy_collect(m);
    bool is_current =
        !is_newer(number, k->number) && json_equal(contents, json_object_get(k->copy, "contents"));

    /* Only a catalog that has been replaced or recovered meanwhile meets a higher number. */
    number.at[2]++;
    if (is_current || !is_newer(number, k->number) || save_serial(m, serial + 1) < 0)
        return;

    char cluster[37];
    k->pending = number_to_json(number);
    json_put_count(k->pending, "format", COPY_FORMAT);
    json_put_text(k->pending, "cluster", uuid_format(book_cluster(m->book), cluster));
    json_put_count(k->pending, "made_s", record_now_s(m->reactor));
    json_object_set(k->pending, "contents", contents);
    catalog_sync(c, on_durable, k);
}

void keeper_tick(struct keeper *k)
{
    struct manager *m = k->manager;
    if (m->on_closed)
        return;

    fetch_newer(k);
    if (!manager_leads(m) || !fill_catalog(k))
        return;
    copy_load_awaited(m);
    copy_if_changed(k);
}
