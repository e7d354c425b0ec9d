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
    bool lacks_disc;  /* At least one connection has ended without DISC. */
    bool was_dropped; /* The front end has ended at least one connection. */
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
static bool is_same_process(struct process_id a, struct process_id b)
{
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
    return e->n_connections == 0 && u->io->has_exited(u->io, e->row.process);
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

        if (is_related && has_ended && is_same_process(e->row.process, process))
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
        if (is_writer && !is_same_process(e->row.process, process) && !user_is_gone(u, e))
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
        if (is_same_process(e->row.process, process) && e->row.key.path == key->path &&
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

    /* A process whose connection the front end has dropped will reconnect, so it stays the
     * writer. */
    if (use->is_writer && e->n_writing == 0 && !e->was_dropped)
        e->row.is_writer = false;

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
