/* SPDX-License-Identifier: Apache-2.0 */
/* See cache.h. */
#include "tools/nbdkit/cache.h"

#include <search.h>
#include <stdlib.h>

#include "base/util/must.h"

struct cache_entry {
    struct cache_key key; /* It comes first, so that a key can stand for an entry in the tree. */
    enum { ENTRY_FETCHING, ENTRY_READY, ENTRY_FAILED } state;
    unsigned n_users;
    struct list link; /* In cache.unused while n_users is 0. */
    struct blob content;
    struct why *failure; /* The reason of ENTRY_FAILED, for the threads that have waited. */
};

static int compare_keys(const void *a, const void *b)
{
    return memcmp(a, b, sizeof(struct cache_key));
}

static void entry_free(struct cache_entry *entry)
{
    free(entry->content.p);
    free(entry->failure);
    free(entry);
}

/* Drops the least recently used entries. Those that are in use stay, even above the limit. */
static void shrink_to(struct cache *c, size_t max_bytes)
{
    while (c->bytes > max_bytes && !list_empty(&c->unused)) {
        struct cache_entry *oldest =
            container_of(list_pop_front(&c->unused), struct cache_entry, link);
        tdelete(oldest, &c->tree, compare_keys);
        c->bytes -= oldest->content.len;
        entry_free(oldest);
    }
}

void cache_init(struct cache *c, size_t max_bytes, cache_fetch *fetch, void *user)
{
    *c = (struct cache){.fetch = fetch,
                        .user = user,
                        .max_bytes = max_bytes,
                        .lock = PTHREAD_MUTEX_INITIALIZER,
                        .fetched = PTHREAD_COND_INITIALIZER};
    list_init(&c->unused);
}

void cache_clear(struct cache *c)
{
    shrink_to(c, 0);
    assert(!c->tree);
}

/* Adds an entry, so that other threads wait for it, and fetches its content. The caller holds the
 * lock. This function releases it while it waits for the target. */
static struct cache_entry *fetch_entry(struct cache *c, const struct cache_key *key)
{
    struct cache_entry *entry = must_calloc(1, sizeof *entry);
    *entry = (struct cache_entry){.key = *key, .state = ENTRY_FETCHING, .n_users = 1};
    list_init(&entry->link);
    if (!tsearch(entry, &c->tree, compare_keys))
        must_fail();

    struct why why;
    struct blob content;
    pthread_mutex_unlock(&c->lock);
    int err = c->fetch(c->user, key, &content, &why);
    pthread_mutex_lock(&c->lock);

    if (err) {
        entry->state = ENTRY_FAILED;
        entry->failure = memcpy(must_realloc(NULL, sizeof why), &why, sizeof why);
        tdelete(entry, &c->tree, compare_keys); /* The next call must fetch again. */
    } else {
        assert(content.len > 0);
        entry->state = ENTRY_READY;
        entry->content = content;
        c->bytes += content.len;
    }
    pthread_cond_broadcast(&c->fetched);
    return entry;
}

static struct cache_entry *await_entry(struct cache *c, struct cache_entry *entry)
{
    entry->n_users++;
    list_remove(&entry->link);

    while (entry->state == ENTRY_FETCHING)
        pthread_cond_wait(&c->fetched, &c->lock);
    return entry;
}

struct cache_entry *cache_get(struct cache *c, const struct cache_key *key, struct why *why)
{
    pthread_mutex_lock(&c->lock);
    struct cache_entry **known = tfind(key, &c->tree, compare_keys);
    struct cache_entry *entry = known ? await_entry(c, *known) : fetch_entry(c, key);
    pthread_mutex_unlock(&c->lock);

    if (entry->state == ENTRY_READY)
        return entry;

    *why = *entry->failure;
    cache_release(c, entry);
    return NULL;
}

const void *cache_content(const struct cache_entry *entry)
{
    assert(entry->state == ENTRY_READY);
    return entry->content.p;
}

void cache_release(struct cache *c, struct cache_entry *entry)
{
    pthread_mutex_lock(&c->lock);
    assert(entry->n_users > 0);
    entry->n_users--;

    /* A failed entry is no longer in the tree, so its last user frees it. */
    if (entry->n_users == 0 && entry->state == ENTRY_FAILED)
        entry_free(entry);
    else if (entry->n_users == 0)
        list_push_back(&c->unused, &entry->link);

    shrink_to(c, c->max_bytes);
    pthread_mutex_unlock(&c->lock);
}
