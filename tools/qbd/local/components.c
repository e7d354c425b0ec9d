/* SPDX-License-Identifier: Apache-2.0 */
/* The components of a local cluster: their list in local.json, and their state directories. */
#include "tools/qbd/local/dir.h"

#include <errno.h>
#include <stdio.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/daemon/node_dir.h"
#include "base/util/json.h"
#include "base/util/log.h"
#include "base/util/text.h"
#include "base/util/version.h"

#define LOCAL_FORMAT 2
#define ASK_TIMEOUT_MS 2000

const struct local_kind local_replica = {"replica", ROLE_REPLICA, LOCAL_REPLICAS_MAX},
                        local_frontend = {"nbdserver", ROLE_FRONTEND, LOCAL_FRONTENDS_MAX},
                        local_manager = {"manager", ROLE_MANAGER, LOCAL_MANAGERS_MAX};

const struct local_kind *local_find_kind(const char *name)
{
    const struct local_kind *kinds[] = {&local_replica, &local_frontend, &local_manager};
    for (size_t i = 0; i < ARRAY_LEN(kinds); i++)
        if (strcmp(kinds[i]->name, name) == 0)
            return kinds[i];
    return NULL;
}

uint32_t local_count(const struct local_dir *d, const struct local_kind *kind)
{
    uint32_t n = 0;
    local_for_each(c, d)
        n += c->kind == kind;
    return n;
}

struct local_component *local_find(struct local_dir *d, const char *name, struct why *why)
{
    local_for_each(c, d)
        if (strcmp(c->node.name, name) == 0)
            return c;
    because(why, "there is no component %s in %s; qbd local status lists the components", name,
            d->dir);
    return NULL;
}

static void socket_address(const struct local_dir *d, const char *name, const char *suffix,
                           char ret[ADDRESS_MAX_BYTES])
{
    char text[PATH_MAX];
    snprintf(text, sizeof text, "unix:%s/%s.%s", d->run, name, suffix);
    text_set(ret, text, ADDRESS_MAX_BYTES);
}

static struct local_component *append(struct local_dir *d, const struct local_kind *kind)
{
    unsigned number = local_count(d, kind) + 1;
    if (number > kind->max)
        return NULL;
    struct local_component *c = &d->component[d->n++];
    struct node *n = &c->node;
    c->kind = kind;
    *n = (struct node){.role = (uint16_t)kind->role,
                       .level_min = LEVEL_MIN,
                       .level_max = LEVEL_MAX,
                       .host = LOCAL_HOST};
    snprintf(n->name, sizeof n->name, "%s-%u", kind->name, number);
    socket_address(d, n->name, kind == &local_frontend ? "status" : "sock", n->address);
    if (kind == &local_replica)
        snprintf(n->host, sizeof n->host, "host-%u", number);
    else
        socket_address(d, n->name, kind == &local_frontend ? "nbd" : "api", n->client_address);
    return c;
}

struct local_component *local_append(struct local_dir *d, const struct local_kind *kind,
                                     struct why *why)
{
    struct local_component *c = append(d, kind);
    if (!c)
        because(why, "a local cluster can have at most %u %ss", kind->max, kind->name);
    if (!c || kind == &local_replica || !d->tls)
        return c;
    /* Clients check a certificate against a TCP address, and the API uses TLS only over TCP. */
    TEXT_SET(c->node.client_address, "127.0.0.1:0");
    return nbd_choose_port(c->node.client_address, ADDRESS_MAX_BYTES, why) < 0 ? NULL : c;
}

/* ---- local.json ---- */

static bool from_json(struct local_dir *d, json_t *o)
{
    json_t *item;
    size_t i;
    TEXT_SET(d->run, json_text_or(o, "run", ""));
    TEXT_SET(d->volume, json_text_or(o, "volume", ""));
    d->group = (uint64_t)json_number_or(o, "group", 0);
    d->shape = (struct local_shape){
        .size_bytes = (uint64_t)json_number_or(o, "size", 0),
        .wal_size_bytes = (uint64_t)json_number_or(o, "wal_size", 0),
        .extent_size_bytes = (uint64_t)json_number_or(o, "extent_size", 0),
        .capacity_bytes = (uint64_t)json_number_or(o, "capacity", 0),
        .threads = (uint64_t)json_number_or(o, "threads", 1),
        .lease_ms = (uint64_t)json_number_or(o, "lease_ms", LEASE_DEFAULT_MS),
    };
    d->tls = json_is_true(json_object_get(o, "tls"));
    /* A cluster that was not created is discarded, so a missing key must not mean that. */
    d->created = !json_is_false(json_object_get(o, "created"));
    json_array_foreach(json_object_get(o, "components"), i, item) {
        const struct local_kind *kind = local_find_kind(json_text_or(item, "kind", ""));
        struct local_component *c = kind ? append(d, kind) : NULL;
        if (!c)
            return false;
        TEXT_SET(c->node.client_address, json_text_or(item, "listen", ""));
    }
    return json_number_or(o, "format", 0) == LOCAL_FORMAT && d->run[0] &&
           local_count(d, &local_frontend) > 0;
}

static int open_cluster(struct local_dir *d, struct why *why)
{
    struct cluster_option option = {.root = d->dir, .local = true, .given = true};
    return cluster_open(&d->cluster, &option, why);
}

int local_dir_load(struct local_dir *d, struct why *why)
{
    json_t *o = NULL;
    int err = json_file_load(d->dir, "local.json", &o, why->text);
    if (err == -ENOENT)
        because(why, "%s contains no local cluster; create one with qbd local start", d->dir);
    if (err)
        return -1;
    bool good = from_json(d, o);
    json_decref(o);
    if (!good)
        return because(why, "%s/local.json is damaged or was written by another version of qbd",
                       d->dir);
    return open_cluster(d, why);
}

/* Takes the reference to `json`. */
static int save(const struct local_dir *d, const char *name, json_t *json, struct why *why)
{
    if (!json)
        return because(why, "the path %s is not valid UTF-8; use another --dir", d->dir);
    int err = json_file_save(d->dir, name, json, why->text);
    json_decref(json);
    return err ? -1 : 0;
}

int local_dir_save(const struct local_dir *d, struct why *why)
{
    const struct local_shape *s = &d->shape;
    json_t *components = json_array();
    local_for_each(c, d)
        json_array_append_new(components, json_pack("{s:s, s:o}", "kind", c->kind->name, "listen",
                                                    json_lossy_string(c->node.client_address)));
    json_t *o =
        json_pack("{s:i, s:s, s:s, s:I, s:I, s:I, s:I, s:I, s:i, s:i, s:b, s:b, s:o}", "format",
                  LOCAL_FORMAT, "run", d->run, "volume", d->volume, "group", (json_int_t)d->group,
                  "size", (json_int_t)s->size_bytes, "wal_size", (json_int_t)s->wal_size_bytes,
                  "extent_size", (json_int_t)s->extent_size_bytes, "capacity",
                  (json_int_t)s->capacity_bytes, "threads", (int)s->threads, "lease_ms",
                  (int)s->lease_ms, "tls", d->tls, "created", d->created, "components", components);
    return save(d, "local.json", o, why);
}

/* ---- the root directory and the state directories ---- */

int local_dir_found(struct local_dir *d, struct why *why)
{
    struct uuid id;
    char text[37];
    random_uuid(&id);
    struct book *book = book_new(&id);
    struct cluster_settings settings = book_settings(book);
    settings.version++;
    settings.lease_ms = (uint32_t)d->shape.lease_ms;
    settings.require_tls = d->tls;
    book_merge_settings(book, &settings);
    int err = book_save(d->dir, book, why->text);
    book_free(book);
    if (err || local_tls_found(d, why) < 0)
        return -1;
    json_t *host = json_pack("{s:s, s:s, s:s, s:s}", "cluster", uuid_format(&id, text), "host",
                             LOCAL_HOST, "role", "manager", "directory", d->dir);
    return save(d, "host.json", host, why) < 0 ? -1 : open_cluster(d, why);
}

static bool has_state(const struct local_dir *d, const struct local_component *c)
{
    return access(local_path(d, "nodes", c->node.name, "/node.json").s, F_OK) == 0 ||
           errno != ENOENT;
}

int local_ensure_state(struct local_dir *d, struct local_component *c, struct why *why)
{
    struct local_path dir = local_path(d, "nodes", c->node.name, "");
    struct book *book = d->cluster.book;
    if (has_state(d, c))
        return 0;
    if (mkdir(dir.s, 0755) < 0 && errno != EEXIST)
        return because(why, "cannot create %s: %s", dir.s, strerror(errno));
    if (uuid_is_zero(&c->node.identity))
        random_uuid(&c->node.identity);
    struct node_config config = {.cluster = *book_cluster(book),
                                 .node = c->node,
                                 .threads = (uint32_t)d->shape.threads,
                                 .tls = "../../tls"};
    if (strcmp(c->node.name, LOCAL_ATTACHING_FRONTEND) == 0)
        snprintf(config.sockets, sizeof config.sockets, "%s/volumes", d->run);
    if (c->kind == &local_replica) {
        TEXT_SET(config.data, local_path(d, "data", c->node.name, "").s);
        TEXT_SET(config.tls, local_path(d, "pki", c->node.host, "").s);
        if (local_tls_issue_storage(d, c->node.host, why) < 0)
            return -1;
    } else {
        book_publish(book, &c->node);
    }
    if (!d->tls)
        config.tls[0] = '\0';
    if (book_save(dir.s, book, why->text) < 0 || node_config_save(dir.s, &config, why->text) < 0)
        return -1;
    return 0;
}

int local_set_listen(struct local_dir *d, struct local_component *c, const char *address,
                     struct why *why)
{
    struct local_path dir = local_path(d, "nodes", c->node.name, "");
    struct node_config config;
    TEXT_SET(c->node.client_address, address);
    if (nbd_choose_port(c->node.client_address, ADDRESS_MAX_BYTES, why) < 0)
        return -1;
    if (!d->created)
        return 0;
    /* Clients check the host name in the front end's certificate. */
    if (local_tls_issue_own(d, why) < 0 || node_config_load(dir.s, &config, why->text) < 0)
        return -1;
    TEXT_SET(config.node.client_address, c->node.client_address);
    return node_config_save(dir.s, &config, why->text) < 0 ? -1 : 0;
}

/* ---- the processes ---- */

struct process local_process(const struct local_dir *d, const char *component)
{
    return process_find(local_path(d, "run", component, ".pid").s);
}

int local_check_processes(const struct local_dir *d, struct why *why)
{
    local_for_each(c, d) {
        const char *name = c->node.name;
        int error = local_process(d, name).error;
        if (error)
            return because(
                why,
                "cannot determine whether %s is running, because %s or /proc cannot be read: %s",
                name, local_path(d, "run", name, ".pid").s, strerror(error));
    }
    return 0;
}

json_t *local_ask(const struct local_dir *d, const struct local_component *c, struct why *why)
{
    return client_status(c->node.address, book_cluster(d->cluster.book), &(struct uuid){0},
                         c->kind == &local_replica ? d->group : 0, ASK_TIMEOUT_MS, why);
}
