/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The interface through which the NBD server finds exports and learns who may use them.
 *
 * An answer may take time. The server repeats its question regularly, and after
 * nbd_client_wake(), until it has a decision or the client has waited for attach_wait_ns.
 */
#ifndef QBD_NBDSERVER_NBD_DIRECTORY_H
#define QBD_NBDSERVER_NBD_DIRECTORY_H

#include "base/proto/nbd.h"
#include "base/log/log.h"
#include "base/util/why.h"
#include "nbdserver/volume/common/export.h"

#define NBD_TLS_ADVICE "to create a certificate, run: qbd client add NAME DIR"

struct json_t;
struct nbd_server;
struct tls_identity;

enum export_verdict {
    EXPORT_WAIT,      /* `why` says what the client waits for. */
    EXPORT_ADMIT,     /* The client may use `export`, or the list is complete. */
    EXPORT_MOVE,      /* The question must be repeated at `server`, on another thread. */
    EXPORT_UNKNOWN,   /* There is no such export. */
    EXPORT_ELSEWHERE, /* This front end cannot serve the client, but another may. */
    EXPORT_FORBIDDEN, /* The volume's attachment keeps the client out. */
    EXPORT_DENIED,    /* The client's identity keeps it out. TLS may give it a better identity. */
};

struct export_answer {
    enum export_verdict verdict;
    struct export *export;
    struct nbd_server *server;
    /* If `export` is a snapshot: its volume's table, which is valid during this iteration. */
    const struct group_table *table;
    const char *holder; /* With EXPORT_ELSEWHERE: the name of the volume's holder, or NULL. */
    enum nbd_refusal code;
    struct why why;
};

struct export_directory {
    /* Decides about client->asked. An admitted client's export is valid until leave(). */
    void (*select)(struct export_directory *d, struct export_client *client,
                   struct export_answer *ret);
    /* Answers EXPORT_ADMIT after it has called nbd_client_list() for each export. */
    void (*list)(struct export_directory *d, struct export_client *client,
                 struct export_answer *ret);
    /*
     * Ends a question, or the use of an export. The client's requests may still be in flight, and
     * export.n_requests counts them.
     */
    void (*leave)(struct export_directory *d, struct export_client *client);
    /* Optional. Returns a new array with the replies to NBD_OPT_QBD_MANAGERS, or NULL if the peer
     * may not ask. */
    struct json_t *(*managers)(struct export_directory *d, const struct tls_identity *peer);
};

/* Sets the verdict, its code and its reason. */
void export_answer_code(struct export_answer *a, enum export_verdict verdict, enum nbd_refusal code,
                        const char *fmt, ...) PRINTF_LIKE(4, 5);
#define export_answer_set(a, verdict, ...) \
    export_answer_code(a, verdict, NBD_REFUSAL_OTHER, __VA_ARGS__)

/* A directory may call these functions for a client until leave(). */

/* Makes the server repeat its question in the next iteration, if the client still waits. */
void nbd_client_wake(struct export_client *client);
/* Logs "NBD client ADDRESS" and the text, unless clients like this one have caused many lines. */
void nbd_client_log(struct export_client *client, enum log_level level, const char *fmt, ...)
    PRINTF_LIKE(3, 4);
/* Adds an export to the reply to LIST. `description` may be NULL. */
void nbd_client_list(struct export_client *client, const char *name, const char *description);
/* Returns true if the client is in the transmission phase and its connection has not ended. */
bool nbd_client_is_active(const struct export_client *client);
/*
 * Closes the connection and abandons its requests. leave() follows in a later iteration. `why` is
 * logged unless it is NULL.
 */
void nbd_client_drop(struct export_client *client, const char *why);

/* Returns the time at which bytes last arrived from an active client. */
uint64_t nbd_client_heard_ns(const struct export_client *client);
/* Returns the address of the connection's other end, which may be a front end that relays. */
const char *nbd_client_peer(const struct export_client *client);

struct signs_of_life {
    uint64_t heard_ns; /* Nothing has arrived after this time. */
    uint64_t alive_ns; /* The sender was certainly running at this time or later. */
};
/* The first call makes this host probe the TCP peer of a direct client from then on. */
struct signs_of_life nbd_client_probe(const struct export_client *client);
/* Raises the standing of the client's attachment, if it has one, and stores it. */
void nbd_client_raise_standing(struct export_client *client, enum boot_standing standing);
/* Returns true if the client is known to have hung up. Its earlier requests may still be unread. */
bool nbd_client_has_hung_up(const struct export_client *client);
/*
 * For a client that waits to write to x: returns true if no writer of x that has hung up is still
 * connected, and all writes of ended connections are finished or dropped. Otherwise the client is
 * woken when that may have changed.
 */
bool nbd_earlier_writers_have_ended(struct export_client *client, struct export *x);

/* Returns true if the client has selected its export for writing, or is about to. */
static inline bool nbd_client_writes(const struct export_client *client)
{
    return !client->only_asks && !client->read_only;
}

/* The clients of one volume, for its health report. */
struct nbd_waiters {
    uint32_t n_connected;
    /* The time since which the oldest request or handshake has waited for the server, or 0. */
    uint64_t oldest_ns;
    bool waits_for_memory; /* A request waits for admission. */
    bool waits_for_space;  /* A write was refused for lack of space, and will be repeated. */
};
void nbd_client_count(const struct export_client *client, struct nbd_waiters *sum);

#endif
