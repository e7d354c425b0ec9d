/* SPDX-License-Identifier: Apache-2.0 */
/* See users.h. */
#include "nbdserver/nbd/users.h"

#include <pthread.h>
#include <stdlib.h>

#include "base/log/log.h"
#include "base/util/must.h"

struct entry {
    struct socket_user row;
    uint32_t n_connections, n_writing;
    /* How connections have ended since the process last connected. */
    bool lacks_disc;           /* At least one connection has ended without DISC. */
    bool was_dropped;          /* The front end has ended at least one connection. */
    struct socket_proof proof; /* Its mark is 0 unless a read is expected. */
    bool has_first_connection; /* Only for a device. */
};

struct socket_users {
    pthread_mutex_t lock;
    struct socket_users_io *io;
    struct entry *at;
    uint32_t n;
};

struct socket_users *socket_users_new(struct socket_users_io *io, const struct socket_user *rows,
                                      uint32_t n)
{
    struct socket_users *u = must_calloc(1, sizeof *u);
    *u = (struct socket_users){.io = io, .at = must_calloc(n + 1, sizeof *u->at), .n = n};
    pthread_mutex_init(&u->lock, NULL);

    for (uint32_t i = 0; i < n; i++)
        u->at[i].row = rows[i];
    return u;
}

void socket_users_free(struct socket_users *u)
{
    pthread_mutex_destroy(&u->lock);
    free(u->at);
    free(u);
}

/* Without serials, a reused pid can keep a new process out, but never lets an old one in. */
static bool is_of_process(const struct entry *e, struct process_id b)
{
    struct process_id a = e->row.process;
    if (e->row.is_device)
        return false;
    return a.serial && b.serial ? a.serial == b.serial : a.pid && a.pid == b.pid;
}

static bool is_same_volume(const struct socket_key *a, const struct socket_key *b)
{
    return a->group == b->group && uuid_equal(&a->snapshot, &b->snapshot);
}

static bool is_same_attachment(const struct socket_key *a, const struct socket_key *b)
{
    return is_same_volume(a, b) && a->token == b->token;
}

/* Only an admission depends on the result. After other failures, the earlier row stays stored. */
static int store_entry(struct socket_users *u, const struct entry *e)
{
    return u->io->store(u->io, (uint32_t)(e - u->at), &e->row);
}

static void forget_user(struct socket_users *u, struct entry *e)
{
    *e = (struct entry){0};
    store_entry(u, e);
}

/* A child or the kernel may have inherited the connection of a process that has exited. */
static bool user_is_gone(struct socket_users *u, const struct entry *e)
{
    if (e->n_connections > 0 || e->row.standing)
        return false;
    return e->row.is_device ? !u->io->has_device(u->io, e->row.process.serial)
                            : u->io->has_exited(u->io, e->row.process);
}

void socket_users_prune(struct socket_users *u)
{
    pthread_mutex_lock(&u->lock);
    for (struct entry *e = u->at; e < u->at + u->n; e++)
        if (e->row.key.group && user_is_gone(u, e))
            forget_user(u, e);
    pthread_mutex_unlock(&u->lock);
}

/* C20: a process that has used this volume or this path under another attachment stays out. */
static bool process_is_fenced(const struct socket_users *u, const struct socket_key *key,
                              struct process_id process)
{
    for (struct entry *e = u->at; e < u->at + u->n; e++) {
        const struct socket_key *used = &e->row.key;
        bool is_related = used->path == key->path || is_same_volume(used, key);
        bool has_ended = e->row.is_fenced || !is_same_attachment(used, key);

        if (is_related && has_ended && is_of_process(e, process))
            return true;
    }
    return false;
}

/* C21: an exclusive socket has one writing process, even while that process reconnects. */
static const struct entry *find_other_writer(struct socket_users *u, const struct socket_key *key,
                                             struct process_id process)
{
    for (struct entry *e = u->at; e < u->at + u->n; e++) {
        bool is_writer =
            e->row.is_writer && !e->row.is_fenced && is_same_attachment(&e->row.key, key);
        if (is_writer && !is_of_process(e, process) && !user_is_gone(u, e))
            return e;
    }
    return NULL;
}

/* Returns the entry of the process at this socket, which may be new, or NULL if the table is
 * full. */
static struct entry *find_or_add(struct socket_users *u, const struct socket_key *key,
                                 struct process_id process)
{
    struct entry *unused = NULL;
    for (struct entry *e = u->at; e < u->at + u->n; e++) {
        if (is_of_process(e, process) && e->row.key.path == key->path &&
            is_same_attachment(&e->row.key, key))
            return e;
        if (!unused && !e->row.key.group)
            unused = e;
    }

    if (!unused && u->n < SOCKET_USERS_MAX) {
        u->at = must_realloc(u->at, (u->n + 1) * sizeof *u->at);
        unused = &u->at[u->n++];
    }

    if (unused)
        *unused = (struct entry){.row = {.process = process, .key = *key}};
    return unused;
}

/* Counts a new connection of e's process. e is NULL if the table is full. */
static int add_use(struct socket_users *u, struct entry *e, bool as_writer, struct socket_use *ret)
{
    if (!e)
        return -EUSERS;

    struct socket_user row = e->row;
    uint32_t index = (uint32_t)(e - u->at);
    row.is_writer |= as_writer;

    /* Store the row first, so that a crash cannot forget a process that has been admitted. */
    int err = u->io->store(u->io, index, &row);
    if (err)
        return err;

    e->row = row;
    e->n_connections++;
    e->n_writing += as_writer;
    e->lacks_disc = e->was_dropped = false;

    *ret = (struct socket_use){u, index, as_writer};
    return 0;
}

int socket_users_enter(struct socket_users *u, const struct socket_key *key, const struct conn *c,
                       bool as_writer, struct socket_use *ret, int64_t *writer_pid)
{
    struct process_id process = u->io->identify(u->io, c);
    const struct entry *writer;
    int err = -EBUSY;

    if (!process.pid && !process.serial)
        return -ESRCH;

    pthread_mutex_lock(&u->lock);
    if (process_is_fenced(u, key, process))
        err = -ESTALE;
    else if (as_writer && (writer = find_other_writer(u, key, process)))
        *writer_pid = writer->row.process.pid;
    else
        err = add_use(u, find_or_add(u, key, process), as_writer, ret);
    pthread_mutex_unlock(&u->lock);

    return err;
}

void socket_users_leave(struct socket_use *use, enum socket_exit how)
{
    struct socket_users *u = use->users;
    if (!u)
        return;

    pthread_mutex_lock(&u->lock);
    struct entry *e = &u->at[use->index];
    e->n_connections--;
    e->n_writing -= use->is_writer;
    e->lacks_disc |= how != SOCKET_CLOSED;
    e->was_dropped |= how == SOCKET_DROPPED;
    e->proof.mark = 0;
    e->has_first_connection = false;

    /* A process whose connection the front end has dropped will reconnect, so it stays the
     * writer. A device always does, until nbd-client -d sends DISC. */
    bool will_reconnect = e->was_dropped || e->row.is_device;
    if (use->is_writer && e->n_writing == 0 && !will_reconnect)
        e->row.is_writer = false;
    e->row.is_fenced |= e->row.is_device && how == SOCKET_CLOSED;

    /* A guest whose disk was unplugged may get the disk of a later attachment. */
    bool has_closed_all = e->n_connections == 0 && !e->lacks_disc;
    if (has_closed_all && !e->row.is_writer && !e->row.is_fenced)
        forget_user(u, e);
    else
        store_entry(u, e);
    pthread_mutex_unlock(&u->lock);

    *use = (struct socket_use){0};
}

int64_t socket_users_find_absent(struct socket_users *u, const struct socket_key *key)
{
    int64_t pid = 0;
    pthread_mutex_lock(&u->lock);
    for (struct entry *e = u->at; !pid && e < u->at + u->n; e++) {
        bool is_attached = is_same_attachment(&e->row.key, key) && !e->row.is_fenced;
        bool has_hung_up = e->lacks_disc && !e->was_dropped && !e->row.is_writer;
        bool may_reconnect = e->n_connections == 0 && !has_hung_up;

        if (is_attached && may_reconnect && !user_is_gone(u, e))
            pid = e->row.process.pid;
    }

    pthread_mutex_unlock(&u->lock);
    return pid;
}

void socket_users_fence(struct socket_users *u, const struct socket_key *key, const struct conn *c)
{
    struct process_id process = c ? u->io->identify(u->io, c) : (struct process_id){0};

    pthread_mutex_lock(&u->lock);
    if (process.pid || process.serial)
        find_or_add(u, key, process);

    for (struct entry *e = u->at; e < u->at + u->n; e++) {
        if (is_same_attachment(&e->row.key, key) && !e->row.is_fenced) {
            e->row.is_fenced = true;
            store_entry(u, e);
        }
    }
    pthread_mutex_unlock(&u->lock);
}

/* ---- the standing of this boot ---- */

static struct entry *find_standing(struct socket_users *u, const struct socket_key *key)
{
    for (struct entry *e = u->at; e < u->at + u->n; e++)
        if (e->row.standing && is_same_volume(&e->row.key, key))
            return e;
    return NULL;
}

enum boot_standing socket_users_standing(struct socket_users *u, const struct socket_key *key)
{
    pthread_mutex_lock(&u->lock);
    const struct entry *e = find_standing(u, key);
    unsigned standing = e && is_same_attachment(&e->row.key, key) ? e->row.standing : BOOT_IS_NEW;
    pthread_mutex_unlock(&u->lock);
    return standing;
}

int socket_users_set_standing(struct socket_users *u, const struct socket_key *key,
                              enum boot_standing standing)
{
    int err = 0;
    pthread_mutex_lock(&u->lock);
    struct entry *e = find_standing(u, key);

    if (standing == BOOT_IS_NEW && e) {
        forget_user(u, e);
    } else if (standing != BOOT_IS_NEW) {
        e = e ? e : find_or_add(u, key, (struct process_id){0});
        if (e)
            e->row = (struct socket_user){.key = *key, .standing = (uint8_t)standing};
        err = e ? store_entry(u, e) : -EUSERS;
    }

    pthread_mutex_unlock(&u->lock);
    return err;
}

/* ---- devices of nbd-client ---- */

/* The read alone would also pass through a proxy, such as nbdkit with an overlay. The connection
 * must therefore be that of the process which has attached the device. */
uint32_t socket_users_expect(struct socket_users *u, const struct socket_key *key,
                             const struct socket_proof *proof)
{
    uint32_t n_connections = 0;
    pthread_mutex_lock(&u->lock);
    for (struct entry *e = u->at; e < u->at + u->n; e++) {
        bool has_pid = proof->pid > 0 && e->row.process.pid == proof->pid;
        if (!has_pid || e->row.is_device || !is_same_attachment(&e->row.key, key))
            continue;

        n_connections += e->n_connections;
        if (e->n_connections == 1 && proof->length > 0)
            e->proof = *proof;
    }

    pthread_mutex_unlock(&u->lock);
    return n_connections;
}

uint64_t socket_users_see_read(const struct socket_use *use, uint64_t offset, uint64_t length,
                               bool is_read_only)
{
    struct socket_users *u = use->users;
    uint64_t mark = 0;
    pthread_mutex_lock(&u->lock);

    struct entry *e = &u->at[use->index];
    bool is_expected = e->proof.mark && e->proof.offset == offset && e->proof.length == length;
    if (is_expected && e->n_connections == 1) {
        struct socket_user row = e->row;
        row.process.serial = e->proof.mark;
        row.is_device = true;
        row.is_read_only = is_read_only;

        if (u->io->store(u->io, use->index, &row) == 0) {
            e->row = row;
            e->has_first_connection = true;
            mark = e->proof.mark;
        }
        e->proof.mark = 0;
    }

    pthread_mutex_unlock(&u->lock);
    return mark;
}

/* C22: only a proof gives a device its place, and a fence or another attachment ends it. */
static struct entry *find_device(struct socket_users *u, const struct socket_key *key,
                                 uint64_t mark)
{
    for (struct entry *e = u->at; e < u->at + u->n; e++) {
        bool has_mark = e->row.is_device && e->row.process.serial == mark;
        if (has_mark && !e->row.is_fenced && (!key || is_same_attachment(&e->row.key, key)))
            return e;
    }
    return NULL;
}

int socket_users_resume(struct socket_users *u, const struct socket_key *key, uint64_t mark,
                        bool is_read_only, struct socket_use *ret)
{
    int err = -ESTALE;
    pthread_mutex_lock(&u->lock);
    struct entry *e = find_device(u, key, mark);
    if (e)
        err = e->row.is_read_only && !is_read_only ? -EROFS : add_use(u, e, false, ret);
    pthread_mutex_unlock(&u->lock);
    return err;
}

bool socket_users_has_device(const struct socket_use *use)
{
    struct socket_users *u = use->users;
    pthread_mutex_lock(&u->lock);
    struct socket_user row = u->at[use->index].row;
    pthread_mutex_unlock(&u->lock);

    assert(row.is_device);
    return u->io->has_device(u->io, row.process.serial);
}

struct socket_device socket_users_device(struct socket_users *u, const struct socket_key *key,
                                         uint64_t mark)
{
    pthread_mutex_lock(&u->lock);
    const struct entry *e = find_device(u, key, mark);
    struct socket_device device = {0};
    if (e)
        device = (struct socket_device){true, e->has_first_connection, e->n_connections};
    pthread_mutex_unlock(&u->lock);
    return device;
}
