/* SPDX-License-Identifier: Apache-2.0 */
/* The directory of a local cluster. */
#include "tools/qbd/local/dir.h"

#include "base/util/crc32c.h"

#include <errno.h>
#include <fcntl.h>
#include <fnmatch.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <unistd.h>

#define SOCKET_NAME_ROOM 26u /* For "unix:" and the name of a socket below DIR/run. */
#define LOCK_WAIT_MS 60000

int local_dir_locate(struct local_dir *d, const char *dir, bool *ret_exists, struct why *why)
{
    *d = (struct local_dir){.host.local = true};
    if (host_set_dir(&d->host, dir, why) < 0)
        return -1;

    struct host_path file = host_path(&d->host, "local.json");
    *ret_exists = access(file.s, F_OK) == 0;
    return *ret_exists || errno == ENOENT
               ? 0
               : why_set(why, "cannot access %s: %s", file.s, strerror(errno));
}

/* A socket's path must fit into an address, and scripts must be able to use it without quotes. */
static bool run_path_is_plain(const char *run)
{
    if (strlen(run) + SOCKET_NAME_ROOM > ADDRESS_MAX_BYTES)
        return false;
    for (const char *c = run; *c; c++)
        if (*c <= ' ' || *c > '~' || strchr(";#\"'=", *c))
            return false;
    return true;
}

/* Derives the link's name from the directory's path, so that all commands use the same link. */
static void run_link_name(const struct local_dir *d, char *buf, size_t cap)
{
    const char *base = getenv("XDG_RUNTIME_DIR");
    if (!base || *base != '/' || strlen(base) > 40 || access(base, W_OK) < 0)
        base = "/tmp";

    uint32_t a = crc32c(d->host.dir, strlen(d->host.dir));
    uint32_t b = crc32c_extend(a ^ 0x9e3779b9u, d->host.dir, strlen(d->host.dir));
    snprintf(buf, cap, "%s/qbd-%u-%08x%08x", base, (unsigned)getuid(), a, b);
}

/* Creates the link d->run. The name is in a shared directory, so an existing link is accepted only
 * if it belongs to this user and has the right destination. */
static int make_run_link(const struct local_dir *d, const char *to, struct why *why)
{
    struct stat st;
    char now[PATH_MAX];
    if (symlink(to, d->run) == 0)
        return 0;
    if (errno != EEXIST)
        return why_set(why, "cannot create the link %s: %s", d->run, strerror(errno));

    ssize_t n = readlink(d->run, now, sizeof now - 1);
    if (n < 0 && realpath(d->run, now) && strcmp(now, to) == 0)
        return 0; /* DIR was moved, and a link has taken its place. */
    if (lstat(d->run, &st) < 0 || n < 0)
        return why_set(why,
                       "%s is in the way: qbd needs this name for a link to %s, which is too long "
                       "for a socket path; remove it",
                       d->run, to);

    now[n] = '\0';
    if (st.st_uid != geteuid() || strcmp(now, to) != 0)
        return why_set(
            why, "%s is in the way: it belongs to another user or points to another directory",
            d->run);
    return 0;
}

int local_dir_check_owner(const struct local_dir *d, struct why *why)
{
    struct stat st;
    if (stat(d->host.dir, &st) < 0)
        return errno == ENOENT ? 0 : why_set(why, "%s: %s", d->host.dir, strerror(errno));

    if (st.st_uid != 0 && st.st_uid != geteuid())
        return why_set(why,
                       "%s belongs to another user (uid %u); run the command as that user, use "
                       "another --dir, or chown the directory if you trust its contents",
                       d->host.dir, (unsigned)st.st_uid);
    /* The user's primary group may write, because umask 002 gives it that right. */
    if (st.st_mode & S_IWOTH || (st.st_mode & S_IWGRP && st.st_gid != getegid()))
        return why_set(why,
                       "other users can write to %s; run chmod go-w on it, or use another --dir",
                       d->host.dir);
    return 0;
}

int local_dir_prepare(struct local_dir *d, struct why *why)
{
    struct host_path run = host_path(&d->host, "run");
    mode_t mask = umask(0);
    umask(mask);

    /* The owner is checked again, because another user may have just created the directory. */
    if (host_make_dir(d->host.dir, 0755 & ~mask, why) < 0 || local_dir_check_owner(d, why) < 0 ||
        host_make_dir(run.s, 0755, why) < 0)
        return -1;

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
    FILE_WALK w = file_walk("%s", path);
    return w.dir && !file_walk_next(&w);
}

/*
 * Returns true if a failed first start can have left this entry. If the lock file exists, logs and
 * a partly written local.json count as such. Data never exists without local.json.
 */
static bool is_ours(const struct local_dir *d, const char *name)
{
    static const char *const locked[] = {"lock",       "logs",        "run", "nodes",
                                         "ca",         "tls",         "pki", "book.json*",
                                         "host.json*", "local.json.*"};
    static const char *const folders[] = {"run", "logs", "nodes", "data"};

    for (size_t i = 0; i < ARRAY_LEN(folders); i++)
        if (strcmp(name, folders[i]) == 0 &&
            is_empty_folder(host_path(&d->host, "%s", folders[i]).s))
            return true;

    for (size_t i = 0; i < ARRAY_LEN(locked); i++)
        if (fnmatch(locked[i], name, 0) == 0)
            return access(host_path(&d->host, "lock").s, F_OK) == 0;
    return false;
}

int local_dir_check_vacant(const struct local_dir *d, struct why *why)
{
    FILE_WALK w = file_walk("%s", d->host.dir);
    if (!w.dir)
        return errno == ENOENT ? 0 : why_set(why, "%s: %s", d->host.dir, strerror(errno));

    bool vacant = true;
    while (vacant && file_walk_next(&w))
        vacant = is_ours(d, w.name);

    /* A concurrent `qbd local start` may be creating the cluster right now. */
    if (vacant || access(host_path(&d->host, "local.json").s, F_OK) == 0)
        return 0;
    return why_set(why, "%s is not empty and contains no local cluster; use another --dir",
                   d->host.dir);
}

void local_dir_unlink_run(const struct local_dir *d)
{
    struct stat st;
    if (strcmp(d->run, host_path(&d->host, "run").s) != 0 && lstat(d->run, &st) == 0 &&
        S_ISLNK(st.st_mode))
        unlink(d->run);
}

int local_dir_lock(const struct local_dir *d, struct why *why)
{
    struct host_path p = host_path(&d->host, "lock");
    int fd = open(p.s, O_RDWR | O_CREAT | O_CLOEXEC, 0600);
    if (fd < 0)
        return why_set(why, "cannot open %s: %s", p.s, strerror(errno));

    /* Any user who can open the file can hold the lock, and qbd 0.4 made it readable for all. */
    (void)fchmod(fd, 0600);

    uint64_t until = clock_now_ms() + LOCK_WAIT_MS;
    while (flock(fd, LOCK_EX | LOCK_NB) < 0) {
        bool held = errno == EWOULDBLOCK || errno == EINTR;
        if (!held || clock_now_ms() > until) {
            if (held)
                why_set(why, "another qbd command has held the lock %s for %d s", p.s,
                        LOCK_WAIT_MS / 1000);
            else
                why_set(why, "cannot lock %s: %s", p.s, strerror(errno));
            close(fd);
            return -1;
        }
        clock_sleep_ms(20);
    }
    return fd;
}

bool local_replica_formatted(const struct local_dir *d, const char *replica)
{
    struct stat st;
    /* A mount point cannot be removed, so qbd local wipe leaves it empty. */
    if (access(host_path(&d->host, "data/%s.wiped", replica).s, F_OK) == 0 &&
        is_empty_folder(host_path(&d->host, "data/%s", replica).s))
        return false;

    /* A link to a disk that is not mounted, or a path that cannot be examined, is not a lost disk.
     * The daemon reports the error. */
    return lstat(host_path(&d->host, "data/%s", replica).s, &st) == 0 || errno != ENOENT;
}

int local_check_data(const struct local_dir *d, struct why *why)
{
    uint32_t missing = 0, n = local_count(d, &local_replica);
    local_for_each(c, d)
        missing += c->kind == &local_replica && !local_replica_formatted(d, c->node.name) &&
                   access(host_path(&d->host, "data/%s.wiped", c->node.name).s, F_OK) < 0;

    if (n - missing > n / 2)
        return 0;
    return why_set(why,
                   "%u of %u replicas have no data; check that %s/data is mounted. If the "
                   "data is permanently lost, run qbd local wipe NAME for each of them",
                   missing, n, d->host.dir);
}
