/* SPDX-License-Identifier: Apache-2.0 */
/* The first start of a local cluster. Until its volume is created, the cluster has no user data.
 * After a failure or an interruption before that point, the creation begins again from nothing. */
#include <stdio.h>
#include <stdlib.h>

#include "base/tls/pki.h"
#include "base/util/json.h"
#include "base/util/text.h"
#include "base/util/version.h"
#include "tools/qbd/local/local.h"

#define RETRY_MS 20
#define VOLUME_REPLICAS 3
#define SMALL_CAPACITY_EXTENTS 16u

/*
 * Removes an unfinished cluster, after killing its daemons.
 *
 * Keeps the logs, which explain the failure, and DIR/data itself, because a disk may be mounted
 * there. local.json is removed after the data, so that an interrupted removal is repeated.
 */
static int discard(struct local_dir *d, struct why *why)
{
    static const char *const suffix[] = {".wiped", ""};
    static const char *const files[] = {"new-disk",  "new-daemon", "local.json",
                                        "host.json", "book.json",  "nodes",
                                        "ca",        "tls",        "pki"};
    int err = 0;
    if (local_kill(d, NULL, why) < 0)
        return -1;

    local_for_each(c, d)
        for (size_t i = 0; i < ARRAY_LEN(suffix) && !err; i++)
            err = command_remove_tree(host_path(&d->host, "data/%s%s", c->node.name, suffix[i]).s);
    for (size_t i = 0; i < ARRAY_LEN(files) && !err; i++)
        err = command_remove_tree(host_path(&d->host, "%s", files[i]).s);
    if (err)
        return why_set(why, "cannot remove the files that an interrupted start left in %s: %s",
                       d->host.dir, strerror(-err));

    local_dir_unlink_run(d);
    cluster_close(&d->cluster);
    d->n = 0;
    return 0;
}

/* Takes the options of an interrupted first start as defaults for this start. */
static void take_over(struct local_args *a, struct local_dir *d)
{
    struct local_number numbers[LOCAL_NUMBERS];
    local_numbers(d, a, numbers);
    for (size_t i = 0; i < LOCAL_NUMBERS; i++)
        if (!(a->given & numbers[i].bit))
            *numbers[i].wanted = numbers[i].present;

    if (!(a->given & GIVEN_VOLUME))
        a->volume = d->volume;
    if (!(a->given & GIVEN_LEASE))
        a->shape.lease_ms = d->shape.lease_ms;
    if (d->tls)
        a->given |= GIVEN_TLS;
}

static int append_many(struct local_dir *d, const struct local_kind *kind, uint64_t n,
                       struct why *why)
{
    for (uint64_t i = 0; i < n; i++)
        if (!local_append(d, kind, why))
            return -1;
    return 0;
}

/* Creates the host directory with its address book and its certificate authority. Each local
 * cluster has a random loopback address, so clusters do not compete for ports. */
static int create_host(struct local_dir *d, struct why *why)
{
    struct host *h = &d->host;
    command_random_uuid(&h->cluster);
    TEXT_SET(h->name, LOCAL_HOST);
    TEXT_SET(h->role, "manager");
    const uint8_t *random = h->cluster.b;
    snprintf(h->ip, sizeof h->ip, "127.%d.%d.%d", 1 + random[0] % 254, random[1], random[2]);
    h->fixed_address = true;

    struct book *book = book_new(&h->cluster);
    struct cluster_settings settings = book_settings(book);
    settings.version++;
    settings.level = LEVEL_MAX;
    settings.lease_ms = (uint32_t)d->shape.lease_ms;
    settings.require_tls = d->tls ? TLS_SCOPE_ALL : TLS_SCOPE_HOSTS;
    book_merge_settings(book, &settings);
    int err = node_book_save(h->dir, book, why);
    book_free(book);

    if (err || pki_init(host_path(h, "ca").s, PKI_UNLIMITED_DAYS, why) < 0 ||
        local_ensure_credentials(d, why) < 0)
        return -1;
    return host_save(h, why);
}

static int write_files(struct local_dir *d, const struct local_args *a, struct why *why)
{
    struct local_shape *s = &d->shape;
    *s = a->shape;
    s->has_witness = a->n_replicas == 2;
    d->tls = a->given & GIVEN_TLS;
    TEXT_SET(d->volume, a->volume);
    if (a->listen)
        TEXT_SET(d->listen, a->listen);

    /* A disk uses its capacity in whole extents, so a small one gets small extents. */
    if (!(a->given & GIVEN_EXTENT_SIZE) && s->disk.capacity_bytes &&
        s->disk.capacity_bytes < SMALL_CAPACITY_EXTENTS * s->disk.shards * s->disk.extent_bytes)
        s->disk.extent_bytes = LOCAL_FILE_SIZE_MIN;

    if (local_dir_prepare(d, why) < 0)
        return -1;

    if (append_many(d, &local_replica, a->n_replicas + s->has_witness, why) < 0 ||
        append_many(d, &local_frontend, a->n_nbdservers, why) < 0 ||
        append_many(d, &local_manager, a->n_managers, why) < 0)
        return -1;

    if (create_host(d, why) < 0 || local_dir_save(d, why) < 0)
        return -1;
    return local_dir_load(d, why);
}

/* Starts the replicas, one front end and one manager. These become the holder and the leader. */
static int start_founders(struct local_dir *d, struct why *why)
{
    local_for_each(c, d)
        if (c->kind == &local_replica && local_provision(d, c, why) < 0)
            return -1;

    if (local_share_book(d, why) < 0)
        return -1;

    /* The components are ordered by kind, so the first of a kind follows one of another kind. */
    local_for_each(c, d)
        if ((c->kind == &local_replica || c[-1].kind != c->kind) && local_launch(d, c, why) < 0)
            return -1;
    return 0;
}

static bool is_temporary(const struct api_client *api)
{
    return api->status == 0 || api->status == 503 || api->status == 504 ||
           strcmp(api->code, "too_few_hosts") == 0;
}

/* Repeats a request while the manager is still finding the daemons. Takes the reference to `body`.
 */
static json_t *post(struct local_dir *d, const char *path, json_t *body, struct why *why)
{
    struct api_client api = d->cluster.api;
    json_t *reply;
    uint64_t until_ms = clock_now_ms() + d->host.launch.timeout_ms;
    api.wait_ms = 0;
    while (!(reply = api_client_call(&api, "POST", path, json_incref(body), why)) &&
           is_temporary(&api) && clock_now_ms() < until_ms)
        clock_sleep_ms(RETRY_MS);

    json_decref(body);

    /* An earlier attempt may have created the catalog, and lost the reply. */
    return !reply && strcmp(api.code, "catalog_exists") == 0 ? json_object() : reply;
}

static int create_volume(struct local_dir *d, struct why *why)
{
    struct why cause;
    uint32_t n_disks = local_count(d, &local_replica) - d->shape.has_witness;
    json_t *reply = post(d, "/v1/catalog", json_object(), &cause);
    if (!reply)
        return why_set(why, "cannot create the catalog: %s", cause.text);
    json_decref(reply);

    reply = post(d, "/v1/volumes",
                 json_pack("{s:s, s:I, s:i}", "name", d->volume, "size_bytes",
                           (json_int_t)d->shape.size_bytes, "replicas",
                           (int)min_u64(n_disks, VOLUME_REPLICAS)),
                 &cause);
    if (!reply)
        return why_set(why, "cannot create %s: %s", d->volume, cause.text);

    d->group = strtoull(json_text_or(reply, "id", ""), NULL, 10);
    d->created = true;
    json_decref(reply);
    return local_dir_save(d, why);
}

int local_create(struct local_dir *d, const struct local_args *given, struct why *why)
{
    struct local_args a = *given;
    struct why cleanup;
    if (d->n > 0)
        take_over(&a, d);

    if (discard(d, why) < 0)
        return -1;
    if (write_files(d, &a, why) == 0 && start_founders(d, why) == 0 && create_volume(d, why) == 0)
        return 0;
    return why_append(why, "%s",
                      discard(d, &cleanup) < 0 ? cleanup.text : "the cluster was not created");
}
