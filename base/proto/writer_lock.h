/* SPDX-License-Identifier: Apache-2.0 */
/* The writer's lock, with which a volume has one writing machine among the clients that have no
 * attachment (docs/internals/writer-lock.md). It is stored in the spare bytes of the label. */
#ifndef QBD_BASE_PROTO_WRITER_LOCK_H
#define QBD_BASE_PROTO_WRITER_LOCK_H

#include "base/proto/client_list.h"

/* The level of a label that has had a lock, or the flag LABEL_MULTI_WRITER. */
#define WRITER_LOCK_LEVEL 3u
#define WRITER_NAME_BYTES 40 /* Enough for any IP address. */
#define WRITERS_BARRED_MAX 3
/* Identifies all clients without a certificate in a cluster that runs on one machine. */
#define WRITER_ON_LOOPBACK CLIENT_PLAIN "127.0.0.1/32"

/* A credential, or the address of a client that has none. */
struct writer {
    uint32_t id;                  /* A hash of the element that admits only it. 0 means none. */
    char name[WRITER_NAME_BYTES]; /* A long name is cut. See writer_whole_name(). */
};

struct writer_lock {
    /* Counts how often the lock was taken or broken. */
    uint32_t serial;
    /* Every lock from this serial on has belonged to `writer`. */
    uint32_t first_serial;
    /* The ids of the writers whose locks were broken, newest first. Unused places are 0. */
    uint32_t barred[WRITERS_BARRED_MAX];
    /* Its name is "" while the lock is free. Its id stays after a release. */
    struct writer writer;
};
static_assert(sizeof(struct writer_lock) == LABEL_SPARE_BYTES, "the lock fills the spare bytes");

/* The facts about a connection from which the lock decides whether it may write. */
struct writer_claim {
    struct writer writer; /* All zero if the lock does not concern the connection. */
    uint32_t place;       /* Tells the machines of one writer apart. See writer_place_of(). */
    uint32_t serial;      /* That of the lock when the connection was first admitted. */
    bool reconnects;      /* The client uses +single, so it connects again and keeps its cache. */
};

enum writer_verdict { WRITER_MAY_WRITE, WRITER_NEEDS_LOCK, WRITER_REFUSED };

/* `element` is an element of a list of clients that admits one client. */
struct writer writer_of_element(const char *element);
bool writer_equal(const struct writer *a, const struct writer *b);
/* Returns a hash of a machine's address, which has 31 bits and is not 0. */
uint32_t writer_place_of(const char *address);

static inline bool writer_is_same_machine(const struct writer_claim *a,
                                          const struct writer_claim *b)
{
    return writer_equal(&a->writer, &b->writer) && a->place == b->place;
}

struct writer_name {
    char s[2 * NAME_MAX_BYTES];
};

static inline bool writer_name_may_be_cut(const struct writer *writer)
{
    return strlen(writer->name) == WRITER_NAME_BYTES - 1;
}

/* Returns the writer's name, and completes a cut one from the label's list of clients. */
struct writer_name writer_whole_name(const struct label *label, const struct writer *writer);

/* A list of clients that an early version has stored may be too long to leave room for a lock. */
bool label_has_room_for_lock(const struct label *label);
/* Returns zeroes for a label without room. */
struct writer_lock label_writer_lock(const struct label *label);
/* Checks the untrusted field `clients`, which has the list and the lock. */
bool label_clients_are_valid(const struct label *label);

static inline bool writer_lock_is_held(const struct writer_lock *lock)
{
    return lock->writer.name[0];
}

/* Returns false while any number of machines may write. A lock that is held then only remembers the
 * machine that gets it back (L9). */
static inline bool writer_lock_applies(const struct label *label)
{
    return !(label->flags & LABEL_MULTI_WRITER) || label->attached_to[0];
}

/* Returns true if the lock is held by the claim's writer, and not by another of its machines. */
bool writer_lock_is_held_by(const struct label *label, const struct writer_claim *claim);
bool writer_lock_bars(const struct writer_lock *lock, const struct writer *writer);
unsigned label_count_bars(const struct label *label);
/* Decides about a write. The caller knows that the cluster has WRITER_LOCK_LEVEL. */
enum writer_verdict writer_lock_judge(const struct label *label, const struct writer_claim *claim);
/* Returns true if the writer must be barred before it learns that a write was refused. */
bool writer_lock_needs_bar(const struct label *label, const struct writer_claim *claim);
/* Returns true if a client that may write under `from` may have lost that right under `to`. */
bool writer_lock_may_exclude(const struct label *from, const struct label *to);
/* Returns true if the list has an element that admits the writer. */
bool writer_is_listed(const struct writer *writer, const char *list);

/* Gives the lock to a machine, in place of any other. The label must have room. With the place 0,
 * it belongs to all machines of the writer, until writer_lock_record_place() names one. */
void writer_lock_take(struct label *label, const struct writer *writer, uint32_t place);
void writer_lock_record_place(struct label *label, uint32_t place);
/* Ends the lock, if it is held. The writer's other connections may take it again. */
void writer_lock_release(struct label *label);
/* Ends the lock, if it is held. No connection that is open now may ever write. */
void writer_lock_break(struct label *label);
/* Does the same even if the lock is free. The label must have room. */
void writer_lock_outdate_claims(struct label *label);
/* Breaks the lock if this writer has it, and keeps the writer from taking it again. */
void writer_lock_bar(struct label *label, const struct writer *writer);
/* Returns false if the writer was not barred. */
bool writer_lock_unbar(struct label *label, const struct writer *writer);
/* Brings the lock and the label's level into line with the flag LABEL_MULTI_WRITER. */
void writer_lock_follow_flag(struct label *label);

#endif
