/* SPDX-License-Identifier: Apache-2.0 */
/* See book.h. Merging records is commutative and idempotent, so books that exchange them in any
 * order become equal. Addresses become equal once each daemon has spoken for itself. */
#include "base/rpc/book.h"

#include <pthread.h>
#include <stdatomic.h>
#include <stdlib.h>

#include "base/rpc/findings.h"
#include "base/util/crc32c.h"
#include "base/util/hash.h"
#include "base/util/must.h"
#include "base/util/version.h"

struct book {
    struct uuid cluster;
    _Atomic enum tls_scope tls_scope; /* A copy from the settings. */
    _Atomic uint64_t digest;          /* The sum of the hashes of the settings and of all nodes. */
    _Atomic uint32_t removals;
    _Atomic int64_t saved_removals; /* Or -1. */
    struct book_gate *gate;
    struct findings *findings;
    pthread_mutex_t lock; /* Protects the fields below. It is never held during I/O. */
    struct cluster_settings settings;
    struct node **nodes;
    uint32_t n_nodes;
    struct hash by_identity;
};

static void lock(const struct book *b)
{
    pthread_mutex_lock((pthread_mutex_t *)&b->lock);
}

static void unlock(const struct book *b)
{
    pthread_mutex_unlock((pthread_mutex_t *)&b->lock);
}

/* The square keeps equal changes of two entries from cancelling each other in the sum. */
uint64_t book_hash(const void *p, size_t len)
{
    uint64_t crc = crc32c(p, len);
    return crc * crc + 1;
}

struct book *book_new(const struct uuid *cluster)
{
    struct book *b = must_calloc(1, sizeof *b);
    b->cluster = *cluster;
    b->gate = book_gate_new();
    b->findings = findings_new();
    b->saved_removals = -1;

    /* A merge never lowers the level, so this also raises a stored book (base/util/version.h). */
    b->settings = (struct cluster_settings){.lease_ms = LEASE_DEFAULT_MS, .level = LEVEL_MIN};
    b->digest = book_hash(&b->settings, sizeof b->settings);
    pthread_mutex_init(&b->lock, NULL);
    return b;
}

void book_free(struct book *b)
{
    if (!b)
        return;

    for (uint32_t i = 0; i < b->n_nodes; i++)
        free(b->nodes[i]);
    free(b->nodes);
    book_gate_free(b->gate);
    findings_free(b->findings);
    hash_free(&b->by_identity);
    pthread_mutex_destroy(&b->lock);
    free(b);
}

const struct uuid *book_cluster(const struct book *b)
{
    return &b->cluster;
}

uint64_t book_digest(const struct book *b)
{
    return b->digest;
}

struct findings *book_findings(const struct book *b)
{
    return b->findings;
}

struct book_gate *book_gate(const struct book *b)
{
    return b->gate;
}

uint32_t book_removals(const struct book *b)
{
    return b->removals;
}

uint32_t book_saved_removals(const struct book *b)
{
    int64_t saved = b->saved_removals;
    return saved < 0 ? b->removals : (uint32_t)saved;
}

void book_note_saved(struct book *b, uint32_t removals)
{
    b->saved_removals = removals;
}

/* Returns the key under which the identity is stored, or would be stored. A collision moves on to
 * the next key. Only the disk's part is hashed, so that a member's identity finds its disk. */
static uint64_t key_of(const struct book *b, const struct uuid *identity)
{
    uint64_t key = crc32c(identity->b, MEMBER_DISK_BYTES);
    const struct node *n;
    while ((n = hash_get(&b->by_identity, key)) && !uuid_same_disk(&n->identity, identity))
        key++;
    return key;
}

static struct node *find(const struct book *b, const struct uuid *identity)
{
    return hash_get(&b->by_identity, key_of(b, identity));
}

static bool is_removed(const struct node *n)
{
    return n->flags & NODE_REMOVED;
}

/* Returns true if `n` replaces the old entry of the same node. A removal wins over any entry. */
static bool supersedes(const struct node *n, const struct node *old)
{
    if (is_removed(n) != is_removed(old))
        return is_removed(n);

    /* Any manager may note a renewal. That must not undo a promotion that it does not know yet. */
    if (n->principal.role != old->principal.role)
        return n->principal.role > old->principal.role;

    if (n->version != old->version)
        return n->version > old->version;

    /* No daemon can exceed the highest version, so the later entry must win. */
    if (n->version == NODE_VERSION_MAX && !node_is_principal(n) && !is_removed(n))
        return memcmp(n, old, sizeof *n) != 0;

    /* Any fixed order will do. If the wrong entry wins, its daemon publishes a higher version. */
    return memcmp(n, old, sizeof *n) > 0;
}

/* Stores the entry unless the book has a better one, and returns true if it has. The caller holds
 * the lock. */
static bool merge(struct book *b, struct node n)
{
    node_make_canonical(&n);
    struct node *entry = find(b, &n.identity);
    if (entry && node_is_principal(entry) != node_is_principal(&n))
        return false;
    if (entry ? !supersedes(&n, entry) : b->n_nodes == BOOK_NODES_MAX)
        return false;

    if (node_is_principal(&n) && is_removed(&n) && !(entry && is_removed(entry)))
        b->removals += crc32c(&n.identity, sizeof n.identity);
    /* A thread that sees the new digest also sees the removal. */
    b->digest += book_hash(&n, sizeof n) - (entry ? book_hash(entry, sizeof *entry) : 0);

    if (!entry) {
        entry = must_calloc(1, sizeof *entry);
        b->nodes = must_realloc(b->nodes, (b->n_nodes + 1) * sizeof(struct node *));
        b->nodes[b->n_nodes++] = entry;
        hash_put(&b->by_identity, key_of(b, &n.identity), entry);
    }
    *entry = n;
    return true;
}

/* R4: a book that may lack a removal takes nothing on the word of a single peer. */
static bool passes_gate(const struct book *b, unsigned flags)
{
    return (flags & BOOK_VERIFIED) || book_gate_state(b->gate) == BOOK_GATE_OPEN;
}

static bool has_moved(const struct node *n, const struct node *old)
{
    return strcmp(n->address, old->address) != 0 || strcmp(n->host, old->host) != 0 ||
           strcmp(n->client_address, old->client_address) != 0 || n->role != old->role ||
           !uuid_equal(&n->identity, &old->identity);
}

/* Returns the version with which `n` replaces the old entry if it differs. */
static uint64_t winning_version(const struct node *n, struct node old)
{
    uint64_t version = old.version;
    old.version = n->version;
    version += memcmp(n, &old, sizeof old) != 0;
    return min_u64(max_u64(version, n->version), NODE_VERSION_MAX);
}

/* R5: a known address changes only on its own daemon's word, and only in an open book. */
static bool take_daemon(struct book *b, struct node n, unsigned flags)
{
    const struct node *old = find(b, &n.identity);
    bool may_store = passes_gate(b, flags), is_hearsay = old && (flags & BOOK_HEARSAY);

    if (old && is_removed(old))
        return false;

    /* An address that may not be stored is still worth trying, so it becomes a hint. */
    if ((!old || has_moved(&n, old)) && (!may_store || is_hearsay)) {
        book_gate_add_hint(b->gate, &n);
        return false;
    }
    if (!may_store || (is_hearsay && n.version <= old->version))
        return false;

    /* The daemon's own word wins whatever its version, and makes the hints needless. */
    if (old && (flags & BOOK_OWN_WORD)) {
        n.version = winning_version(&n, *old);
        book_gate_drop_hints(b->gate, &n.identity, NULL);
    }
    return merge(b, n);
}

bool book_take(struct book *b, const struct node *n, unsigned flags)
{
    struct node entry = *n;
    node_make_canonical(&entry);
    bool is_record = node_is_principal(n) || is_removed(n);

    lock(b);
    bool changed =
        is_record ? passes_gate(b, flags) && merge(b, entry) : take_daemon(b, entry, flags);
    unlock(b);
    return changed;
}

bool book_merge(struct book *b, const struct node *n)
{
    return book_take(b, n, 0);
}

static const struct node *find_name(const struct book *b, const char *name)
{
    const struct node *best = NULL;
    for (uint32_t i = 0; i < b->n_nodes; i++) {
        const struct node *n = b->nodes[i];
        bool has_name = !is_removed(n) && !node_is_principal(n) && strcmp(n->name, name) == 0;
        if (has_name && (!best || supersedes(n, best)))
            best = n;
    }
    return best;
}

bool book_publish(struct book *b, const struct node *self)
{
    struct node n = *self;
    bool changed = false;
    node_make_canonical(&n);

    lock(b);
    const struct node *old = find(b, &n.identity);
    n.version = old ? old->version : 0;

    /* The version rises only if the entry changes. */
    if (!old || memcmp(&n, old, sizeof n) != 0) {
        /* A disk that replaces another under the same name must win in book_find_name(). */
        const struct node *namesake = find_name(b, n.name);
        n.version = max_u64(n.version, namesake ? namesake->version : 0);
        n.version = min_u64(n.version + 1, NODE_VERSION_MAX);
        changed = merge(b, n);
    }

    unlock(b);
    return changed;
}

void book_remove(struct book *b, const struct uuid *identity)
{
    struct node n;
    if (!book_find(b, identity, &n))
        return;
    n.flags |= NODE_REMOVED;
    book_take(b, &n, BOOK_VERIFIED);
}

static bool copy_and_unlock(const struct book *b, const struct node *n, struct node *ret)
{
    if (n)
        *ret = *n;
    unlock(b);
    return n != NULL;
}

bool book_find(const struct book *b, const struct uuid *identity, struct node *ret)
{
    lock(b);
    return copy_and_unlock(b, find(b, identity), ret);
}

bool book_find_name(const struct book *b, const char *name, struct node *ret)
{
    lock(b);
    return copy_and_unlock(b, find_name(b, name), ret);
}

bool book_next(const struct book *b, enum node_role role, uint32_t *cursor, struct node *ret)
{
    lock(b);
    while (*cursor < b->n_nodes) {
        const struct node *n = b->nodes[(*cursor)++];
        if (n->role == role && !is_removed(n))
            return copy_and_unlock(b, n, ret);
    }
    unlock(b);
    return false;
}

bool book_get(const struct book *b, uint32_t index, struct node *ret)
{
    lock(b);
    return copy_and_unlock(b, index < b->n_nodes ? b->nodes[index] : NULL, ret);
}

uint32_t book_size(const struct book *b)
{
    lock(b);
    uint32_t n = b->n_nodes;
    unlock(b);
    return n;
}

bool book_is_removed(const struct book *b, const struct uuid *identity)
{
    struct node n;
    return book_find(b, identity, &n) && is_removed(&n);
}

bool book_host_is_removed(const struct book *b, const char *host)
{
    uint32_t n_nodes = 0, n_removed = 0;

    lock(b);
    for (uint32_t i = 0; i < b->n_nodes; i++) {
        if (strcmp(b->nodes[i]->host, host) == 0) {
            n_nodes++;
            n_removed += is_removed(b->nodes[i]);
        }
    }
    unlock(b);
    return n_nodes > 0 && n_removed == n_nodes;
}

struct cluster_settings book_settings(const struct book *b)
{
    lock(b);
    struct cluster_settings s = b->settings;
    unlock(b);
    return s;
}

static bool settings_are_newer(const struct cluster_settings *s, const struct cluster_settings *old)
{
    return s->generation != old->generation ? s->generation > old->generation
                                            : s->version > old->version;
}

static void take_settings(struct book *b, const struct cluster_settings *s, unsigned flags)
{
    if (!passes_gate(b, flags))
        return;

    lock(b);
    struct cluster_settings merged = settings_are_newer(s, &b->settings) ? *s : b->settings;
    merged.level = (uint16_t)max_u64(s->level, b->settings.level);
    b->tls_scope = merged.require_tls;
    b->digest += book_hash(&merged, sizeof merged) - book_hash(&b->settings, sizeof merged);
    b->settings = merged;
    unlock(b);
}

bool book_requires_tls(const struct book *b)
{
    return b->tls_scope == TLS_SCOPE_ALL;
}

bool book_encrypts_data(const struct book *b)
{
    return b->tls_scope != TLS_SCOPE_CONTROL;
}

void book_merge_settings(struct book *b, const struct cluster_settings *s)
{
    take_settings(b, s, 0);
}

void book_take_all(struct book *b, const struct book *from, unsigned flags)
{
    struct cluster_settings settings = book_settings(from);
    struct node n;
    take_settings(b, &settings, flags);
    for (uint32_t i = 0; book_get(from, i, &n); i++)
        book_take(b, &n, flags);
}
