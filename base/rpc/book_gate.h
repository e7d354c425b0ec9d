/* SPDX-License-Identifier: Apache-2.0 */
/* How far a daemon may rely on its address book (docs/internals/trust.md).
 *
 * Each book has a gate. Discovery changes it, and all threads may read it. The gate also holds the
 * other results of discovery that are never saved. Times are those of io_now(). */
#ifndef QBD_BASE_RPC_BOOK_GATE_H
#define QBD_BASE_RPC_BOOK_GATE_H

#include "base/proto/cluster.h"
#include "base/util/why.h"

enum book_gate_state {
    BOOK_GATE_OPEN, /* The daemon serves and takes records. The book of a command is always open. */
    BOOK_GATE_ISOLATED, /* It serves the parties that it knows, and takes no records (R3). */
    BOOK_GATE_CLOSED,   /* It has started, and serves nothing until a book poll succeeds (R1). */
};

#define BOOK_GATE_HINTS_MAX 4096u

struct book_gate *book_gate_new(void); /* The gate is open. It aborts if there is no memory. */
void book_gate_free(struct book_gate *g);

enum book_gate_state book_gate_state(const struct book_gate *g);
void book_gate_close(struct book_gate *g); /* It also forgets the probes. */
void book_gate_isolate(struct book_gate *g);
void book_gate_open_until(struct book_gate *g, uint64_t until_ns);
/* Isolates an open gate whose time is over. Call it before a peer's records are merged, because the
 * process may have been suspended since the last timer. */
void book_gate_check_time(struct book_gate *g, uint64_t now_ns);

static inline bool book_gate_is_closed(const struct book_gate *g)
{
    return book_gate_state(g) == BOOK_GATE_CLOSED;
}

/* The reason why the gate is not open. It is a phrase that follows "because". */
struct why book_gate_reason(const struct book_gate *g);
void book_gate_set_reason(struct book_gate *g, const struct why *reason);

/* A hint is an entry whose address is tried besides the saved one. Only the daemon itself can
 * replace its saved address (R5). */
void book_gate_add_hint(struct book_gate *g, const struct node *n);
bool book_gate_get_hint(const struct book_gate *g, uint32_t index,
                        struct node *ret); /* False at the end. */
/* Forgets the daemon's hint with this address, or all its hints for NULL. */
void book_gate_drop_hints(struct book_gate *g, const struct uuid *identity, const char *address);

/* The result of the last new connection to the saved address of a daemon. */
struct book_gate_probe {
    uint64_t at_ns;
    int error;           /* 0 or -errno. */
    uint32_t n_failures; /* In a row. */
    char why[160];       /* With an error: a phrase that describes it. */
};

/* `index` is that of the daemon in the book. book_gate_get_probe() returns false if it has no
 * result. */
void book_gate_note_probe(struct book_gate *g, uint32_t index, uint64_t now_ns, int error,
                          const char *why);
bool book_gate_get_probe(const struct book_gate *g, uint32_t index, struct book_gate_probe *ret);

#endif
