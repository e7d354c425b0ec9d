/* SPDX-License-Identifier: Apache-2.0 */
/* The front ends to which the agent can connect, and the search for the volume's holder. */
#ifndef QBD_TOOLS_ATTACH_FRONTENDS_H
#define QBD_TOOLS_ATTACH_FRONTENDS_H

#include "base/cluster/book.h"
#include "tools/admin/client.h"

#define FRONTENDS_EXTRA_MAX 16u
/* A refusal contains this text if the volume's list of clients lacks this host. */
#define FRONTENDS_DENIED_TEXT " is denied for "

struct frontend {
    char name[NAME_MAX_BYTES], address[ADDRESS_MAX_BYTES];
    bool was_tried;
    unsigned took_ms; /* The duration of its last handshake. */
    struct why why;   /* Its last error. */
};

struct frontends {
    /* The caller sets these fields and zeroes the others. Another thread may update the book. */
    const struct book *book;
    const char *extra[FRONTENDS_EXTRA_MAX]; /* Addresses that are tried before those of the book. */
    unsigned n_extra;
    const char *host; /* The front end of this host is preferred. */
    uint64_t group;
    char export[NBD_EXPORT_BYTES];
    bool is_fenced_by_list; /* A removal from the list of clients counts as a stale token. */
    /* The front end that accepted the last connection. */
    struct frontend serving;
    bool is_stale; /* The token was refused for good, or the snapshot was deleted. */
    struct why refusal;
    /* The remaining fields are private. */
    struct frontend *all;
    unsigned n, preferred;
    uint64_t digest;
};

/*
 * Returns a new connection to the holder, or -1 if no front end accepts one now. Each front end
 * gets timeout_ms to answer.
 */
int frontends_connect(struct frontends *f, unsigned timeout_ms, struct nbd_export *ret);
/* Formats the last error of each front end, and returns buf. */
const char *frontends_reasons(const struct frontends *f, char *buf, size_t cap);

#endif
