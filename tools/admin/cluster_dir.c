/* SPDX-License-Identifier: Apache-2.0 */
/* The directory of a local cluster. */
#include "tools/admin/cluster_dir.h"

#include "base/util/crc32c.h"
#include "base/util/log.h"
#include "tools/admin/client.h"
#include "base/daemon/config_write.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <jansson.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <unistd.h>

#define LOCAL_FORMAT 1
#define SOCKET_NAME_ROOM 24   /* "/nbdserver-16.status" and its NUL */
#define SOCKET_PATH_BYTES 108 /* sun_path of a unix socket */
#define LOCK_WAIT_MS 60000

struct cluster_path cluster_path(const struct cluster_dir *d, const char *folder, const char *name,
                                 const char *suffix)
{
    struct cluster_path p;
    snprintf(p.s, sizeof p.s, "%s%s%s%s%s%s", d->dir, *folder ? "/" : "", folder, *name ? "/" : "",
             name, suffix);
    return p;
}

struct cluster_path cluster_retired_path(const struct cluster_dir *d, const struct uuid *identity)
{
    char id[37];
    return cluster_path(d, "", uuid_format(identity, id), ".retired");
}

int cluster_dir_locate(struct cluster_dir *d, const char *dir, bool *ret_exists, struct why *why)
{
    char cwd[PATH_MAX];
    memset(d, 0, sizeof *d);
    if (realpath(dir, d->dir)) {
        struct cluster_path local = cluster_path(d, "", "local.json", "");
        *ret_exists = access(local.s, F_OK) == 0;
        return *ret_exists || errno == ENOENT
                   ? 0
                   : because(why, "cannot access %s: %s", local.s, strerror(errno));
    }
    if (errno != ENOENT)
        return because(why, "%s: %s", dir, strerror(errno));
    *ret_exists = false;
    if (!getcwd(cwd, sizeof cwd))
        return because(why, "cannot determine the current directory: %s", strerror(errno));
    int n = *dir == '/' ? snprintf(d->dir, sizeof d->dir, "%s", dir)
                        : snprintf(d->dir, sizeof d->dir, "%s/%s", cwd, dir);
    if (n >= (int)sizeof d->dir - 64)
        return because(why, "the path %.100s... is too long", dir);
    return 0;
}

/*
 * A socket's path must fit into sun_path. It must also contain no blank or comment sign, because
 * these end a value in the configuration file.
 */
static bool run_path_is_plain(const char *run)
{
    if (strlen(run) + SOCKET_NAME_ROOM > SOCKET_PATH_BYTES)
        return false;
    for (const char *c = run; *c; c++)
        if (*c <= ' ' || strchr(";#\"'=", *c))
            return false;
    return true;
}

/* Derives the link's name from the directory's path, so that all commands use the same link. */
static void run_link_name(const struct cluster_dir *d, char *buf, size_t cap)
{
    const char *base = getenv("XDG_RUNTIME_DIR");
    if (!base || *base != '/' || strlen(base) > 40 || access(base, W_OK) < 0)
        base = "/tmp";
    uint32_t a = crc32c(d->dir, strlen(d->dir));
    uint32_t b = crc32c_extend(a ^ 0x9e3779b9u, d->dir, strlen(d->dir));
    snprintf(buf, cap, "%s/qbd-%u-%08x%08x", base, (unsigned)getuid(), a, b);
}

/* Refuses a copied directory: its addresses and pids belong to the original's daemons. */
static int check_place(const struct cluster_dir *d, struct why *why)
{
    char link[CONFIG_ADDRESS_MAX];
    run_link_name(d, link, sizeof link);
    /*
     * Compare only the hash at the end of the name. The part before it can differ
     * between users.
     */
    const char *end = strrchr(link, '-'), *has = strrchr(d->run, '-');
    if (strcmp(d->run, cluster_path(d, "run", "", "").s) == 0 || (has && strcmp(has, end) == 0))
        return 0;
    struct stat there, here; /* Accept another path to the same directory. */
    if (stat(d->run, &there) == 0 && stat(cluster_path(d, "run", "", "").s, &here) == 0 &&
        there.st_dev == here.st_dev && there.st_ino == here.st_ino)
        return 0;
    return because(why,
                   "%s was copied or moved, but a local cluster works only in its original "
                   "directory (its sockets are in %s)",
                   d->dir, d->run);
}

static int make_run_link(const struct cluster_dir *d, const char *to, struct why *why)
{
    struct stat st;
    char now[PATH_MAX];
    if (symlink(to, d->run) == 0)
        return 0;
    if (errno != EEXIST)
        return because(why, "cannot create the link %s: %s", d->run, strerror(errno));
    ssize_t n = readlink(d->run, now, sizeof now - 1);
    if (lstat(d->run, &st) < 0 || n < 0)
        return because(why,
                       "%s is in the way: qbd needs this name for a link to %s, which is too long "
                       "for a socket path; remove it",
                       d->run, to);
    now[n] = '\0';
    if (st.st_uid != geteuid() || strcmp(now, to) != 0)
        return because(
            why, "%s is in the way: it belongs to another user or points to another directory",
            d->run);
    return 0;
}

int cluster_dir_check_owner(const struct cluster_dir *d, struct why *why)
{
    struct stat st;
    if (stat(d->dir, &st) < 0)
        return errno == ENOENT ? 0 : because(why, "%s: %s", d->dir, strerror(errno));
    if (st.st_uid != 0 && st.st_uid != geteuid())
        return because(why,
                       "%s belongs to another user (uid %u); run the command as that user, use "
                       "another --dir, or chown the directory if you trust its contents",
                       d->dir, (unsigned)st.st_uid);
    if (st.st_mode & S_IWOTH || (st.st_mode & S_IWGRP && st.st_gid != getegid()))
        return because(
            why, "other users can write to %s; run chmod go-w on it, or use another --dir", d->dir);
    return 0;
}

int cluster_dir_prepare(struct cluster_dir *d, struct why *why)
{
    static const char *const folders[] = {"", "run", "logs", "data"};
    /*
     * Do not create data/ again for an existing cluster: the missing data may still exist
     * elsewhere.
     */
    for (size_t i = 0; i < ARRAY_LEN(folders) - d->created; i++) {
        struct cluster_path p = cluster_path(d, folders[i], "", "");
        if (mkdir(p.s, 0755) < 0 && errno != EEXIST)
            return because(why, "cannot create %s: %s", p.s, strerror(errno));
    }
    char real[PATH_MAX];
    if (!realpath(d->dir, real))
        return because(why, "%s: %s", d->dir, strerror(errno));
    memcpy(d->dir, real, strlen(real) + 1);
    /* Another user may have created the directory a moment ago. */
    if (cluster_dir_check_owner(d, why) < 0)
        return -1;
    struct cluster_path run = cluster_path(d, "run", "", "");
    if (!*d->run) {
        if (run_path_is_plain(run.s))
            /* run_path_is_plain has checked that the path fits. */
            memcpy(d->run, run.s, strlen(run.s) + 1);
        else
            run_link_name(d, d->run, sizeof d->run);
    }
    return strcmp(d->run, run.s) == 0 ? 0 : make_run_link(d, run.s, why);
}

static bool is_empty_folder(const char *path)
{
    DIR *dir = opendir(path);
    if (!dir)
        return false;
    unsigned n = 0;
    while (readdir(dir))
        n++;
    closedir(dir);
    return n <= 2;
}

/*
 * Returns true if a failed first start can have left this entry. If the lock file exists, logs and
 * a partly written configuration count as such. Data never exists without local.json.
 */
static bool is_ours(const struct cluster_dir *d, const char *name)
{
    static const char *const locked[] = {
        "lock", "logs", "run", "pki", "cluster.conf", "cluster.conf.new", "local.json.new"};
    static const char *const folders[] = {"run", "logs", "data"};
    for (size_t i = 0; i < ARRAY_LEN(folders); i++)
        if (strcmp(name, folders[i]) == 0 && is_empty_folder(cluster_path(d, folders[i], "", "").s))
            return true;
    for (size_t i = 0; i < ARRAY_LEN(locked); i++)
        if (strcmp(name, locked[i]) == 0)
            return access(cluster_path(d, "", "lock", "").s, F_OK) == 0;
    return false;
}

int cluster_dir_check_vacant(const struct cluster_dir *d, struct why *why)
{
    DIR *dir = opendir(d->dir);
    if (!dir)
        return errno == ENOENT ? 0 : because(why, "%s: %s", d->dir, strerror(errno));
    bool vacant = true;
    for (const struct dirent *e = readdir(dir); e && vacant; e = readdir(dir))
        vacant =
            strcmp(e->d_name, ".") == 0 || strcmp(e->d_name, "..") == 0 || is_ours(d, e->d_name);
    closedir(dir);
    /* A concurrent `qbd local start` may be creating the cluster right now. */
    if (vacant || access(cluster_path(d, "", "local.json", "").s, F_OK) == 0)
        return 0;
    return because(why, "%s is not empty and contains no local cluster; use another --dir", d->dir);
}

void cluster_dir_unlink_run(const struct cluster_dir *d)
{
    struct stat st;
    if (strcmp(d->run, cluster_path(d, "run", "", "").s) != 0 && lstat(d->run, &st) == 0 &&
        S_ISLNK(st.st_mode))
        unlink(d->run);
}

int cluster_dir_lock(const struct cluster_dir *d, struct why *why)
{
    struct cluster_path p = cluster_path(d, "", "lock", "");
    int fd = open(p.s, O_RDWR | O_CREAT | O_CLOEXEC, 0644);
    if (fd < 0)
        return because(why, "cannot open %s: %s", p.s, strerror(errno));
    uint64_t until = now_ms() + LOCK_WAIT_MS;
    while (flock(fd, LOCK_EX | LOCK_NB) < 0) {
        bool held = errno == EWOULDBLOCK || errno == EINTR;
        if (!held || now_ms() > until) {
            if (held)
                because(why, "another qbd command has held the lock %s for %d s", p.s,
                        LOCK_WAIT_MS / 1000);
            else
                because(why, "cannot lock %s: %s", p.s, strerror(errno));
            close(fd);
            return -1;
        }
        sleep_ms(20);
    }
    return fd;
}

static const char *json_text(json_t *o, const char *key)
{
    const char *s = json_string_value(json_object_get(o, key));
    return s ? s : "";
}

/* Copies a string. Returns false if it is empty or does not fit. */
static bool take_text(json_t *o, const char *key, char *to, size_t cap)
{
    return *json_text(o, key) && snprintf(to, cap, "%s", json_text(o, key)) < (int)cap;
}

static bool local_from_json(struct cluster_dir *d, json_t *o)
{
    if (json_integer_value(json_object_get(o, "format")) != LOCAL_FORMAT ||
        !take_text(o, "run", d->run, sizeof d->run))
        return false;
    d->wal_size_bytes = (uint64_t)json_integer_value(json_object_get(o, "wal_size"));
    d->extent_size_bytes = (uint64_t)json_integer_value(json_object_get(o, "extent_size"));
    json_t *threads = json_object_get(o, "threads"); /* Older files lack this key. */
    d->threads = threads ? (uint32_t)json_integer_value(threads) : 1;
    d->created = json_is_true(json_object_get(o, "created"));
    json_t *members = json_object_get(o, "founding_members"),
           *frontends = json_object_get(o, "nbdservers");
    if (json_array_size(members) > MEMBERS_MAX || json_array_size(frontends) == 0 ||
        json_array_size(frontends) > FRONTENDS_MAX)
        return false;
    d->founding.n_voters = (uint8_t)json_array_size(members);
    for (size_t i = 0; i < json_array_size(members); i++) {
        const char *id = json_string_value(json_array_get(members, i));
        if (!id || uuid_parse(id, &d->founding.voter[i]) < 0)
            return false;
    }
    for (size_t i = 0; i < json_array_size(frontends); i++) {
        struct local_frontend *f = &d->frontends[d->n_frontends++];
        json_t *of = json_array_get(frontends, i);
        if (!take_text(of, "name", f->name, sizeof f->name) ||
            !take_text(of, "volume", f->volume, sizeof f->volume) ||
            !take_text(of, "listen", f->listen, sizeof f->listen))
            return false;
    }
    return true;
}

int cluster_dir_load(struct cluster_dir *d, struct why *why)
{
    struct cluster_path local = cluster_path(d, "", "local.json", ""),
                        conf = cluster_path(d, "", "cluster.conf", "");
    json_error_t e;
    FILE *f = fopen(local.s, "re");
    if (!f)
        return errno == ENOENT
                   ? because(why, "%s contains no local cluster; create one with qbd local start",
                             d->dir)
                   : because(why, "cannot open %s: %s", local.s, strerror(errno));
    json_t *o = json_loadf(f, 0, &e);
    if (!o)
        because(why, "cannot read %s: %s", local.s, ferror(f) ? strerror(errno) : e.text);
    fclose(f);
    if (!o)
        return -1;
    bool good = local_from_json(d, o);
    json_decref(o);
    if (!good)
        return because(why, "%s is damaged or was written by another version of qbd", local.s);
    if (check_place(d, why) < 0)
        return -1;
    char text[256];
    if (config_load(conf.s, &d->conf, text) < 0)
        return because(why, "%s", text);
    stream_use_tls(d->conf.tls);
    return 0;
}

static int save_local(const struct cluster_dir *d)
{
    char id[37];
    json_t *members = json_array(), *frontends = json_array();
    for (uint32_t i = 0; i < d->founding.n_voters; i++)
        json_array_append_new(members, json_string(uuid_format(&d->founding.voter[i], id)));
    for (uint32_t i = 0; i < d->n_frontends; i++) {
        const struct local_frontend *f = &d->frontends[i];
        json_array_append_new(frontends, json_pack("{s:s, s:s, s:s}", "name", f->name, "volume",
                                                   f->volume, "listen", f->listen));
    }
    json_t *o = json_pack("{s:i, s:s, s:I, s:I, s:i, s:b, s:o, s:o}", "format", LOCAL_FORMAT, "run",
                          d->run, "wal_size", (json_int_t)d->wal_size_bytes, "extent_size",
                          (json_int_t)d->extent_size_bytes, "threads", (int)d->threads, "created",
                          d->created, "founding_members", members, "nbdservers", frontends);
    char *text = o ? json_dumps(o, JSON_INDENT(2)) : NULL;
    int err = text ? file_replace(cluster_path(d, "", "local.json", "").s, text) : -ENOMEM;
    free(text);
    json_decref(o);
    return err;
}

/*
 * Adds or updates the front ends of qbd local in `c`. Front ends that the user added to the file
 * stay unchanged. Returns false if there is no room.
 */
static bool name_frontends(const struct cluster_dir *d, struct cluster_config *c)
{
    for (uint32_t i = 0; i < d->n_frontends; i++) {
        struct frontend_config *f =
            (struct frontend_config *)config_find_frontend(c, d->frontends[i].name);
        if (!f && c->n_frontends == CONFIG_FRONTENDS_MAX)
            return false;
        if (!f)
            f = &c->frontends[c->n_frontends++];
        memcpy(f->name, d->frontends[i].name, sizeof f->name);
        memcpy(f->address, d->frontends[i].listen, sizeof f->address);
    }
    return true;
}

static int save_conf(const struct cluster_dir *d, const struct cluster_config *c)
{
    char *text = NULL;
    size_t len = 0;
    FILE *f = open_memstream(&text, &len);
    if (!f)
        return -ENOMEM;
    fprintf(f, "# Written by qbd local.\n");
    config_print(f, c, d->dir);
    int err =
        fclose(f) == 0 ? file_replace(cluster_path(d, "", "cluster.conf", "").s, text) : -ENOMEM;
    free(text);
    return err;
}

/* Writes cluster.conf first, because the existence of local.json means that the cluster exists. */
int cluster_dir_save(const struct cluster_dir *d, struct why *why)
{
    static struct cluster_config c;
    c = d->conf;
    if (!name_frontends(d, &c))
        return because(why, "%s/cluster.conf has more than %d front ends: remove some", d->dir,
                       CONFIG_FRONTENDS_MAX);
    int err = save_conf(d, &c);
    if (err)
        return because(why, "cannot write %s/cluster.conf: %s", d->dir, strerror(-err));
    err = save_local(d);
    return err ? because(why, "cannot write %s/local.json: %s", d->dir, strerror(-err)) : 0;
}

bool cluster_replica_formatted(const struct cluster_dir *d, const char *replica)
{
    struct stat st;
    /* A mount point cannot be removed, so qbd local wipe leaves it empty. */
    if (access(cluster_path(d, "data", replica, ".wiped").s, F_OK) == 0 &&
        is_empty_folder(cluster_path(d, "data", replica, "").s))
        return false;
    /* A link to a disk that is not mounted, or a path that cannot be examined, is not a lost disk.
     * The daemon reports the error. */
    return lstat(cluster_path(d, "data", replica, "").s, &st) == 0 || errno != ENOENT;
}

int cluster_check_data(const struct cluster_dir *d, struct why *why)
{
    const struct volume_config *v = &d->conf.volumes[0];
    uint32_t missing = 0;
    for (uint32_t i = 0; i < v->n_replicas; i++) {
        const char *name = d->conf.replicas[v->replica[i]].name;
        missing += !cluster_replica_formatted(d, name) &&
                   access(cluster_path(d, "data", name, ".wiped").s, F_OK) < 0;
    }
    if (!d->created || v->n_replicas - missing > v->n_replicas / 2)
        return 0;
    return because(why,
                   "%u of %u replicas of %s have no data; check that %s/data is mounted. If the "
                   "data is permanently lost, run qbd local wipe NAME for each of them",
                   missing, v->n_replicas, v->name, d->dir);
}

struct local_frontend *cluster_find_frontend(struct cluster_dir *d, const char *name)
{
    for (uint32_t i = 0; i < d->n_frontends; i++)
        if (strcmp(d->frontends[i].name, name) == 0)
            return &d->frontends[i];
    return NULL;
}

struct process cluster_process(const struct cluster_dir *d, const char *component)
{
    return process_find(cluster_path(d, "run", component, ".pid").s);
}

int cluster_check_processes(const struct cluster_dir *d, struct why *why)
{
    for (uint32_t i = 0; i < d->conf.n_replicas + d->n_frontends; i++) {
        const char *name = i < d->conf.n_replicas ? d->conf.replicas[i].name
                                                  : d->frontends[i - d->conf.n_replicas].name;
        int error = cluster_process(d, name).error;
        if (error)
            return because(
                why,
                "cannot determine whether %s is running, because %s or /proc cannot be read: %s",
                name, cluster_path(d, "run", name, ".pid").s, strerror(error));
    }
    return 0;
}

void cluster_socket_address(const struct cluster_dir *d, const char *name, const char *suffix,
                            char ret[CONFIG_ADDRESS_MAX])
{
    char text[PATH_MAX];
    int n = snprintf(text, sizeof text, "unix:%s/%s.%s", d->run, name, suffix);
    assert(n < CONFIG_ADDRESS_MAX); /* run_path_is_plain left room */
    memcpy(ret, text, (size_t)n + 1);
}

int cluster_add_replica(struct cluster_dir *d, struct replica_config **ret, struct why *why)
{
    if (d->conf.n_replicas == CONFIG_REPLICAS_MAX)
        return because(why, "a cluster can have at most %d replicas", CONFIG_REPLICAS_MAX);
    struct replica_config *r = &d->conf.replicas[d->conf.n_replicas++];
    snprintf(r->name, sizeof r->name, "replica-%" PRIu32, d->conf.n_replicas);
    random_uuid(&r->identity);
    cluster_socket_address(d, r->name, "sock", r->address);
    *ret = r;
    return 0;
}

int cluster_add_frontend(struct cluster_dir *d, const char *volume, bool tls,
                         struct local_frontend **ret, struct why *why)
{
    if (d->n_frontends == FRONTENDS_MAX)
        return because(why, "a local cluster can have at most %d front ends", FRONTENDS_MAX);
    struct local_frontend *f = &d->frontends[d->n_frontends++];
    snprintf(f->name, sizeof f->name, "nbdserver-%" PRIu32, d->n_frontends);
    snprintf(f->volume, sizeof f->volume, "%s", volume);
    *ret = f;
    if (!tls) {
        cluster_socket_address(d, f->name, "nbd", f->listen);
        return 0;
    }
    /* Kernel TLS does not work over unix sockets (docs/guide/attach.md#tls). */
    snprintf(f->listen, sizeof f->listen, "127.0.0.1:0");
    return nbd_choose_port(f->listen, sizeof f->listen, why);
}
