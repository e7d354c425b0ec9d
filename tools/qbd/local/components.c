/* SPDX-License-Identifier: Apache-2.0 */
/* The components of a local cluster: their list in local.json, and their processes. */
#include "tools/qbd/local/dir.h"

#include <errno.h>
#include <signal.h>
#include <stdio.h>

#include "base/daemon/node_dir.h"
#include "base/util/json.h"
#include "base/util/text.h"

#define LOCAL_FORMAT 3
#define KILL_TIMEOUT_MS 10000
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
    why_set(why, "there is no component %s in %s; qbd local status lists the components", name,
            d->host.dir);
    return NULL;
}

struct local_component *local_first_frontend(struct local_dir *d)
{
    struct why unused;
    return local_find(d, "nbdserver-1", &unused);
}

struct local_component *local_append(struct local_dir *d, const struct local_kind *kind,
                                     struct why *why)
{
    unsigned number = local_count(d, kind) + 1;
    if (number > kind->max) {
        why_set(why, "a local cluster can have at most %u %ss", kind->max, kind->name);
        return NULL;
    }

    struct local_component *c = &d->component[d->n++];
    *c = (struct local_component){.kind = kind,
                                  .node = {.role = (uint16_t)kind->role, .host = LOCAL_HOST}};
    snprintf(c->node.name, sizeof c->node.name, "%s-%u", kind->name, number);
    if (kind == &local_replica)
        snprintf(c->node.host, sizeof c->node.host, "host-%u", number);
    return c;
}

/* ---- local.json ---- */

static bool from_json(struct local_dir *d, json_t *o)
{
    struct why unused;
    json_t *item;
    size_t i;

    TEXT_SET(d->run, json_text_or(o, "run", ""));
    TEXT_SET(d->volume, json_text_or(o, "volume", ""));
    TEXT_SET(d->listen, json_text_or(o, "listen", ""));
    d->group = (uint64_t)json_number_or(o, "group", 0);
    d->shape = (struct local_shape){
        .size_bytes = (uint64_t)json_number_or(o, "size", 0),
        .lease_ms = (uint64_t)json_number_or(o, "lease_ms", LEASE_DEFAULT_MS),
        .has_witness = json_is_true(json_object_get(o, "witness")),
        .disk.wal_bytes = (uint64_t)json_number_or(o, "wal_size", 0),
        .disk.extent_bytes = (uint64_t)json_number_or(o, "extent_size", 0),
        .disk.capacity_bytes = (uint64_t)json_number_or(o, "capacity", 0),
        .disk.shards = (uint64_t)json_number_or(o, "threads", 1),
    };
    d->tls = json_is_true(json_object_get(o, "tls"));

    /* A cluster that was not created is discarded, so a missing key must not mean that. */
    d->created = !json_is_false(json_object_get(o, "created"));

    json_array_foreach(json_object_get(o, "components"), i, item) {
        const struct local_kind *kind = local_find_kind(json_text_or(item, "kind", ""));
        if (!kind || !local_append(d, kind, &unused))
            return false;
    }

    return json_number_or(o, "format", 0) == LOCAL_FORMAT && d->run[0] &&
           local_count(d, &local_frontend) > 0;
}

/* A damaged state directory must not prevent a stop. A start of that daemon reports the damage. */
static int load_component(const struct local_dir *d, struct local_component *c, struct why *why)
{
    struct node_config config;
    struct process p;
    int result = node_config_load(host_path(&d->host, "nodes/%s", c->node.name).s, &config, why);
    c->has_state = result != -ENOENT;
    if (result == 0)
        c->node = config.node;
    return service_find_process(&d->host, &c->node, &p, why);
}

int local_dir_load(struct local_dir *d, struct why *why)
{
    struct cluster_option option = {.host_dir = d->host.dir, .local = true, .given = true};
    json_auto_t *o = NULL;
    int err = node_json_load(d->host.dir, "local.json", &o, why);
    if (err == -ENOENT)
        why_set(why, "%s contains no local cluster; create one with qbd local start", d->host.dir);
    if (err)
        return -1;

    d->n = 0;
    bool good = from_json(d, o);
    if (!good)
        return why_set(why, "%s/local.json is damaged or was written by another version of qbd",
                       d->host.dir);

    if (cluster_open(&d->cluster, &option, why) < 0 || host_load(&d->host, why) < 0)
        return -1;

    local_for_each(c, d)
        if (load_component(d, c, why) < 0)
            return -1;
    return 0;
}

int local_dir_save(const struct local_dir *d, struct why *why)
{
    const struct local_shape *s = &d->shape;
    json_t *components = json_array();
    local_for_each(c, d)
        json_array_append_new(components, json_pack("{s:s}", "kind", c->kind->name));

    json_auto_t *o = json_pack(
        "{s:i, s:s, s:s, s:s, s:I, s:I, s:I, s:I, s:I, s:i, s:i, s:b, s:b, s:o}", "format",
        LOCAL_FORMAT, "run", d->run, "listen", d->listen, "volume", d->volume, "group",
        (json_int_t)d->group, "size", (json_int_t)s->size_bytes, "wal_size",
        (json_int_t)s->disk.wal_bytes, "extent_size", (json_int_t)s->disk.extent_bytes, "capacity",
        (json_int_t)s->disk.capacity_bytes, "threads", (int)s->disk.shards, "lease_ms",
        (int)s->lease_ms, "tls", d->tls, "created", d->created, "components", components);
    json_object_set_new(o, "witness", json_boolean(s->has_witness));

    int err = node_json_save(d->host.dir, "local.json", o, why);
    return err ? -1 : 0;
}

/* ---- the processes ---- */

struct process local_process(const struct local_dir *d, const struct local_component *c)
{
    struct process p;
    struct why ignored;
    (void)!service_find_process(&d->host, &c->node, &p, &ignored);
    return p;
}

int local_kill(const struct local_dir *d, const struct local_component *only, struct why *why)
{
    const struct local_component *c = only ? only : d->component;
    struct process p[LOCAL_COMPONENTS_MAX];
    uint32_t n = only ? 1 : d->n;
    int err = 0;

    /* All processes are looked up first, so that the signals follow each other closely. */
    for (uint32_t i = 0; i < n; i++)
        p[i] = local_process(d, &c[i]);
    for (uint32_t i = 0; i < n; i++) {
        int e = process_signal(&p[i], SIGKILL);
        if (e && e != -ESRCH)
            err = why_set(why, "cannot kill %s (pid %d): %s", c[i].node.name, (int)p[i].pid,
                          strerror(-e));
    }

    for (uint32_t i = 0; i < n && !err; i++)
        if (!process_wait_gone(&p[i], KILL_TIMEOUT_MS))
            err = why_set(
                why,
                "%s (pid %d) was sent SIGKILL and has not ended yet; it may be waiting for a disk",
                c[i].node.name, (int)p[i].pid);
    return err;
}

json_t *local_ask(const struct local_dir *d, const struct local_component *c, struct why *why)
{
    return client_status(c->node.address, d->cluster.book, &(struct uuid){0},
                         c->kind == &local_replica ? d->group : 0, ASK_TIMEOUT_MS, why);
}
