/* SPDX-License-Identifier: Apache-2.0 */
/* See cluster.h. */
#include "tools/lib/admin/cluster.h"

#include <errno.h>
#include <pthread.h>
#include <stdarg.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/daemon/minority.h"
#include "base/daemon/node_dir.h"
#include "base/process/shell.h"
#include "base/util/json.h"
#include "base/util/must.h"
#include "base/util/text.h"
#include "base/util/uuid.h"
#include "tools/lib/admin/book_refresh.h"

#define FIND_TIMEOUT_MS 1500u
#define FIND_AGAIN_MS 15000u
#define FIND_THREADS 32u

/* ---- the options ---- */

static struct cluster_option default_option(void)
{
    const char *dir = getenv("QBD_DIR"), *host_dir = getenv("QBD_ROOT");
    if (dir && *dir)
        return (struct cluster_option){.host_dir = dir, .local = true};
    return (struct cluster_option){.host_dir = host_dir && *host_dir ? host_dir : HOST_DIR_DEFAULT};
}

char **cluster_parse_options(struct command_line line, int argc, char **argv,
                             struct cluster_option *ret)
{
    const char *local = NULL, *host = NULL;
    const struct option_row options[] = {
        {"dir", "DIR", "Use the local cluster in DIR (default: $QBD_DIR)", .text = &local,
         .letter = 'd'},
        {"root", "DIR",
         "Use DIR for this host's files (default: $QBD_ROOT, or " HOST_DIR_DEFAULT ")",
         .text = &host},
        {0},
    };

    assert(!line.shared[0]);
    line.shared[0] = options;
    char **words = options_parse(&line, argc, argv);

    const char *dir = local ? local : host;
    if ((local && host) || (dir && !*dir))
        options_fail("specify the cluster with either --dir DIR or --root DIR");
    *ret = dir ? (struct cluster_option){.host_dir = dir, .local = local, .given = true}
               : default_option();
    return words;
}

/* ---- the host directory ---- */

static int no_cluster(const struct cluster_option *option, struct why *why)
{
    if (option->local)
        return why_set(why, "%s contains no local cluster; create one with qbd local start",
                       option->host_dir);
    return why_set(why,
                   "this host is not in a cluster, because %s/host.json does not exist; run qbd "
                   "cluster init or qbd cluster join, or name a local cluster with --dir DIR",
                   option->host_dir);
}

/* The addresses and pids in a copy of a local cluster belong to the original's daemons. */
static int check_place(const char *host_dir, const char *original, struct why *why)
{
    struct stat here, there;
    if (stat(host_dir, &here) == 0 && stat(original, &there) == 0 && here.st_dev == there.st_dev &&
        here.st_ino == there.st_ino)
        return 0;
    return why_set(why,
                   "%s was copied or moved, but a local cluster works only in its original "
                   "directory, %s",
                   host_dir, original);
}

static int load_host(struct cluster_handle *c, const struct cluster_option *option, struct why *why)
{
    struct uuid id;
    json_auto_t *json = NULL;
    if (!realpath(option->host_dir, c->host_dir))
        return errno == ENOENT
                   ? no_cluster(option, why)
                   : why_set(why, "cannot access %s: %s", option->host_dir, strerror(errno));

    int load_err = node_json_load(c->host_dir, "host.json", &json, why);
    if (load_err)
        return load_err == -ENOENT ? no_cluster(option, why) : -1;

    TEXT_SET(c->host, json_text_or(json, "host", ""));
    TEXT_SET(c->role, json_text_or(json, "role", ""));
    int err = check_place(c->host_dir, json_text_or(json, "directory", c->host_dir), why);
    if (!err && uuid_parse(json_text_or(json, "cluster", ""), &id) < 0)
        err = why_set(why, "%s/host.json is damaged: it does not name a cluster", c->host_dir);

    if (!err)
        c->book = book_new(&id);
    return err;
}

int cluster_load_books(const char *host_dir, struct book *book, struct why *why)
{
    struct why ignored;
    node_names_load(host_dir);

    bool loaded = node_book_load(host_dir, book, why) == 0;
    FILE_WALK w = file_walk("%s/nodes", host_dir);
    while (file_walk_next(&w))
        loaded |= w.name[0] != '.' && node_book_load(w.path, book, &ignored) == 0;
    return loaded ? 0 : -1;
}

int cluster_open(struct cluster_handle *c, const struct cluster_option *option, struct why *why)
{
    *c = (struct cluster_handle){.local = option->local};
    if (load_host(c, option, why) < 0 || cluster_load_books(c->host_dir, c->book, why) < 0) {
        cluster_close(c);
        return -1;
    }

    if (option->given)
        TEXT_SET(c->option, shell_command(" --%s %s", c->local ? "dir" : "root", c->host_dir).s);

    snprintf(c->tls, sizeof c->tls, "%s/tls", c->host_dir);
    stream_use_tls(c->tls);
    c->api = (struct api_client){.book = c->book, .tls_dir = c->tls, .wait_ms = API_CLIENT_WAIT_MS};
    return 0;
}

struct shell_command cluster_command(const struct cluster_handle *c, const char *format, ...)
{
    struct shell_command command = {""};
    va_list arguments;
    va_start(arguments, format);
    shell_append_list(&command, format, arguments);
    va_end(arguments);

    size_t used = strlen(command.s);
    snprintf(command.s + used, sizeof command.s - used, "%s", c->option);
    return command;
}

void cluster_close(struct cluster_handle *c)
{
    book_free(c->book);
    c->book = NULL;
}

/* ---- requests ---- */

void cluster_refresh(struct cluster_handle *c)
{
    struct why ignored;
    uint64_t before = book_digest(c->book);
    cluster_load_books(c->host_dir, c->book, &ignored);
    book_refresh(c->book, NULL, c->tls, &ignored);

    /* Only a client host saves the book. The daemons of a storage host believe this file, but may
     * accept a book only after half of the hosts have answered (R4). The managers may be fewer. */
    if (strcmp(c->role, "client") == 0 && book_digest(c->book) != before)
        (void)!node_book_save(c->host_dir, c->book, &ignored);
}

/* Confirms that the managers in the book still belong to the cluster. The book may lack the removal
 * of a manager's host. A daemon that serves proves nothing, because it may be isolated. */
static int confirm_managers(struct cluster_handle *c, struct why *why)
{
    if (strcmp(c->role, "client") == 0)
        return book_refresh(c->book, NULL, c->tls, why);
    return book_refresh_from_hosts(c->book, c->host, minority_in_force(c->host_dir) != 0, why);
}

json_t *cluster_call(struct cluster_handle *c, const char *method, json_t *body, struct why *why,
                     const char *path, ...)
{
    assert(c->book);

    char text[API_PATH_BYTES];
    va_list ap;
    va_start(ap, path);
    vsnprintf(text, sizeof text, path, ap);
    va_end(ap);

    bool has_password = json_object_get(body, "password");
    bool has_site_token = strcmp(text, "/v1/sites") == 0 && json_object_get(body, "token");
    if ((has_password || has_site_token) && confirm_managers(c, why) < 0) {
        why_append(why, "the %s was not sent, because a removed manager could receive it",
                   has_password ? "password" : "token");
        c->api.status = 0;
        TEXT_SET(c->api.code, API_CODE_NO_LEADER);
        json_decref(body);
        return NULL;
    }

    return api_client_call(&c->api, method, text, body, why);
}

void cluster_admit_self(struct cluster_handle *c, uint64_t volume_id)
{
    struct why ignored;
    if (strcmp(c->role, "client") != 0)
        return;

    json_auto_t *host = cluster_call(c, "GET", NULL, &ignored, "/v1/hosts/%s", c->host);
    if (!json_flag(host, "manages_volumes"))
        return;

    json_auto_t *volume = cluster_call(c, "GET", NULL, &ignored, "/v1/volumes/%" PRIu64, volume_id);
    const json_t *list = json_object_get(volume, "clients");
    if (volume && !json_has_text(list, c->host) && !json_has_text(list, "all"))
        json_decref(cluster_call(c, "PATCH", json_pack("{s[s]}", "add_clients", c->host), &ignored,
                                 "/v1/volumes/%" PRIu64, volume_id));
}

int cluster_connect(const struct cluster_handle *c, const struct node *n, unsigned timeout_ms,
                    struct client *ret, struct why *why)
{
    return client_open(ret, n->address, c->book, &n->identity, timeout_ms, why);
}

json_t *cluster_node_status(const struct cluster_handle *c, const struct node *n, uint64_t group,
                            unsigned timeout_ms, struct why *why)
{
    return client_status(n->address, c->book, &n->identity, group, timeout_ms, why);
}

/* ---- finding a volume ---- */

/* Several threads ask the disks, so that hung disks do not add up their timeouts. */
struct search {
    const struct cluster_handle *cluster;
    struct find_request request;
    unsigned timeout_ms;
    pthread_mutex_t lock; /* It protects the following fields. */
    uint32_t cursor, n_silent;
    struct why silence;
    struct found_group *found; /* The latest membership of each group. */
    size_t n_found;
};

static void note_group(struct search *s, const struct found_group *g)
{
    size_t i = 0;
    while (i < s->n_found && s->found[i].group != g->group)
        i++;
    if (i == s->n_found)
        s->found = must_realloc(s->found, ++s->n_found * sizeof *g);
    else if (!membership_is_later(&g->membership, &s->found[i].membership))
        return;
    s->found[i] = *g;
}

static int ask_disk(struct search *s, const struct node *disk, struct why *why)
{
    struct msg m = {.type = MSG_FIND, .cookie = 1, .target = disk->identity}, reply;
    struct client client;
    m.u.find = &s->request;
    if (cluster_connect(s->cluster, disk, s->timeout_ms, &client, why) < 0)
        return -1;
    int err = client_call(&client, &m, MSG_FOUND, &reply, why);

    pthread_mutex_lock(&s->lock);
    for (uint32_t i = 0; !err && i < reply.u.found->n; i++)
        note_group(s, &reply.u.found->found[i]);
    pthread_mutex_unlock(&s->lock);

    client_close(&client);
    return err;
}

static void *ask_disks(void *user)
{
    struct search *s = user;
    struct node disk;
    struct why why;
    pthread_mutex_lock(&s->lock);
    while (book_next(s->cluster->book, ROLE_REPLICA, &s->cursor, &disk)) {
        pthread_mutex_unlock(&s->lock);
        int err = ask_disk(s, &disk, &why);
        pthread_mutex_lock(&s->lock);
        if (err && s->n_silent++ == 0)
            why_set(&s->silence, "%s: %s", disk.name, why.text);
    }
    pthread_mutex_unlock(&s->lock);
    return NULL;
}

/* Returns 0, or -1. *ret_is_uncertain tells whether a disk that has not answered may have the
 * volume. */
static int search(const struct cluster_handle *c, const char *name, unsigned timeout_ms,
                  struct found_group *ret, bool *ret_is_uncertain, struct why *why)
{
    struct search s = {.cluster = c, .timeout_ms = timeout_ms, .lock = PTHREAD_MUTEX_INITIALIZER};
    pthread_t threads[FIND_THREADS];
    unsigned n = 0, n_live = 0;

    TEXT_SET(s.request.name, name);
    while (n < FIND_THREADS && n < book_size(c->book) &&
           pthread_create(&threads[n], NULL, ask_disks, &s) == 0)
        n++;
    ask_disks(&s);
    while (n > 0)
        pthread_join(threads[--n], NULL);

    for (size_t i = 0; i < s.n_found; i++) {
        const struct label *label = &s.found[i].membership.label;
        if (label->state == LABEL_LIVE && strcmp(label->name, name) == 0)
            s.found[n_live++] = s.found[i];
    }

    if (n_live == 1)
        *ret = s.found[0];
    else if (n_live > 1)
        why_set(why, "%u volumes claim the name %s; run %s", n_live, name,
                cluster_command(c, "qbd status").s);
    else if (s.n_silent)
        why_set(why, "cannot find the volume %s, and %u of the disks did not answer (%s)", name,
                s.n_silent, s.silence.text);
    else
        why_set(why, "there is no volume %s; %s lists the volumes", name,
                cluster_command(c, "qbd volume list").s);

    free(s.found);
    *ret_is_uncertain = n_live == 0 && s.n_silent > 0;
    return n_live == 1 ? 0 : -1;
}

int cluster_find_volume_briefly(const struct cluster_handle *c, const char *name,
                                struct found_group *ret, struct why *why)
{
    return search(c, name, FIND_TIMEOUT_MS, ret, &(bool){false}, why);
}

/* The first search is brief, so that one hung disk does not delay every command. */
int cluster_find_volume(const struct cluster_handle *c, const char *name, struct found_group *ret,
                        struct why *why)
{
    bool is_uncertain;
    int err = search(c, name, FIND_TIMEOUT_MS, ret, &is_uncertain, why);
    return is_uncertain ? search(c, name, FIND_AGAIN_MS, ret, &is_uncertain, why) : err;
}
