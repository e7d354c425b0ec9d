/* SPDX-License-Identifier: Apache-2.0 */
/* The first start of a local cluster. Until its volume is created, the cluster has no user data.
 * After a failure or an interruption before that point, the creation begins again from nothing. */
#include <errno.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/util/json.h"
#include "base/util/text.h"
#include "tools/qbd/local/launch.h"

#define VOLUME_REPLICAS 3
#define SMALL_CAPACITY_EXTENTS 16u

static int kill_daemons(const struct local_dir *d, struct why *why)
{
    local_for_each(c, d) {
        struct process p = local_process(d, c->node.name);
        int e = process_signal(&p, SIGKILL);
        if (e && e != -ESRCH)
            return because(why, "cannot kill %s (pid %d) of an interrupted start: %s", c->node.name,
                           (int)p.pid, strerror(-e));
        if (!process_wait_gone(&p, LAUNCH_KILL_TIMEOUT_MS))
            return because(why, "cannot stop %s (pid %d), which an interrupted start left running",
                           c->node.name, (int)p.pid);
    }
    return 0;
}

/*
 * Keeps the logs, which explain the failure, and DIR/data itself, because a disk may be mounted
 * there. local.json is removed after the data, so that an interrupted removal is repeated.
 */
static int discard(struct local_dir *d, struct why *why)
{
    static const char *const suffix[] = {".new", ".wiped", ""};
    static const char *const files[] = {"local.json", "host.json", "book.json", "nodes",
                                        "ca",         "tls",       "pki"};
    int err = 0;
    if (kill_daemons(d, why) < 0)
        return -1;
    local_for_each(c, d)
        for (size_t i = 0; i < ARRAY_LEN(suffix) && !err; i++)
            err = file_remove_tree(local_path(d, "data", c->node.name, suffix[i]).s);
    for (size_t i = 0; i < ARRAY_LEN(files) && !err; i++)
        err = file_remove_tree(local_path(d, "", files[i], "").s);
    if (err)
        return because(why, "cannot remove the files that an interrupted start left in %s: %s",
                       d->dir, strerror(-err));
    local_dir_unlink_run(d);
    cluster_close(&d->cluster);
    d->n = 0;
    return 0;
}

/* Takes the options of an interrupted first start as defaults for this start. */
static void take_over(struct local_args *a, struct local_dir *d, char listen[ADDRESS_MAX_BYTES])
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
    text_set(listen, local_first_frontend(d)->node.client_address, ADDRESS_MAX_BYTES);
    if (!a->listen && !strstr(listen, d->run))
        a->listen = listen;
}

static int append_many(struct local_dir *d, const struct local_kind *kind, uint64_t n,
                       struct why *why)
{
    for (uint64_t i = 0; i < n; i++)
        if (!local_append(d, kind, why))
            return -1;
    return 0;
}

static int write_files(struct local_dir *d, const struct local_args *a, struct why *why)
{
    struct local_shape *s = &d->shape;
    *s = a->shape;
    d->tls = a->given & GIVEN_TLS;
    TEXT_SET(d->volume, a->volume);
    /* A disk uses its capacity in whole extents. */
    if (!(a->given & GIVEN_EXTENT_SIZE) && s->capacity_bytes &&
        s->capacity_bytes < SMALL_CAPACITY_EXTENTS * s->threads * s->extent_size_bytes)
        s->extent_size_bytes = LOCAL_FILE_SIZE_MIN;
    if (local_dir_prepare(d, why) < 0 || append_many(d, &local_replica, a->n_replicas, why) < 0 ||
        append_many(d, &local_frontend, a->n_nbdservers, why) < 0 ||
        append_many(d, &local_manager, a->n_managers, why) < 0 ||
        (a->listen && local_set_listen(d, local_first_frontend(d), a->listen, why) < 0))
        return -1;
    return local_dir_found(d, why) < 0 ? -1 : local_dir_save(d, why);
}

/* Starts the replicas, one front end and one manager. These become the holder and the leader. */
static int start_founders(struct launch *l, struct why *why)
{
    struct local_dir *d = l->d;
    if (launch_format(l, d->component, d->n, why) < 0)
        return -1;
    local_for_each(c, d) {
        bool first_of_kind = c == d->component || c[-1].kind != c->kind;
        if (first_of_kind)
            for (const struct local_component *earlier = d->component; earlier < c; earlier++)
                if (launch_wait(l, earlier, why) < 0)
                    return -1;
        if ((first_of_kind || c->kind == &local_replica) && launch_start(l, c, why) < 0)
            return -1;
    }
    return launch_wait(l, local_find(d, "manager-1", why), why);
}

static bool is_temporary(const struct api_client *api)
{
    return api->status == 0 || api->status == 503 || api->status == 504 ||
           strcmp(api->code, "too_few_hosts") == 0;
}

/* Repeats a request while the manager is still finding the daemons. Takes the reference to `body`.
 */
static json_t *post(struct launch *l, const char *path, json_t *body, struct why *why)
{
    struct api_client api = l->d->cluster.api;
    json_t *reply;
    api.wait_ms = 0;
    while (!(reply = api_client_call(&api, "POST", path, json_incref(body), why)) &&
           is_temporary(&api) && launch_check_alive(l, why) == 0 && now_ms() < l->until_ms)
        sleep_ms(LAUNCH_POLL_MS);
    json_decref(body);
    return !reply && strcmp(api.code, "catalog_exists") == 0 ? json_object() : reply;
}

static int create_volume(struct launch *l, struct why *why)
{
    struct local_dir *d = l->d;
    struct why cause;
    uint32_t n_disks = local_count(d, &local_replica);
    json_t *reply = post(l, "/v1/catalog", json_object(), &cause);
    if (!reply)
        return because(why, "cannot create the catalog: %s", cause.text);
    json_decref(reply);
    reply = post(l, "/v1/volumes",
                 json_pack("{s:s, s:I, s:i}", "name", d->volume, "size_bytes",
                           (json_int_t)d->shape.size_bytes, "replicas",
                           n_disks < VOLUME_REPLICAS ? 1 : VOLUME_REPLICAS),
                 &cause);
    if (!reply)
        return because(why, "cannot create %s: %s", d->volume, cause.text);
    if (n_disks == 2)
        fprintf(stderr, "qbd: %s has only one copy, because replication needs three disks\n",
                d->volume);
    d->group = strtoull(json_text_or(reply, "id", ""), NULL, 10);
    d->created = true;
    json_decref(reply);
    return local_dir_save(d, why);
}

int local_create(struct launch *l, struct why *why)
{
    struct local_args a = *l->a;
    char listen[ADDRESS_MAX_BYTES];
    struct why cleanup;
    if (l->d->n > 0)
        take_over(&a, l->d, listen);
    if (discard(l->d, why) < 0)
        return -1;
    if (write_files(l->d, &a, why) == 0 && start_founders(l, why) == 0 &&
        create_volume(l, why) == 0)
        return 0;
    return why_append(why, "%s",
                      discard(l->d, &cleanup) < 0 ? cleanup.text : "the cluster was not created");
}
