/* SPDX-License-Identifier: Apache-2.0 */
/* See book_poll.h. */
#include "base/discovery/book_poll.h"

#include <stdio.h>
#include <stdlib.h>

#include "base/rpc/principal.h"
#include "base/util/must.h"
#include "base/util/text.h"

#define NAMES_BYTES 80u /* The whole phrase must fit into a REFUSED message. */

struct book_poll_host *book_poll_find(const struct book_poll *r, const char *name)
{
    for (uint32_t i = 0; i < r->n_hosts; i++)
        if (strcmp(r->host[i].name, name) == 0)
            return &r->host[i];
    return NULL;
}

static void add_once(struct book_poll *r, const struct book_poll_host *h)
{
    if (!h || book_poll_find(r, h->name))
        return;
    r->host = must_realloc(r->host, (r->n_hosts + 1) * sizeof *h);
    r->host[r->n_hosts++] = *h;
}

struct book_poll book_poll_begin(const struct book *b, const char *own_host, bool only_managers)
{
    struct book_poll admitted = {0}, r = {0};
    struct node n;

    for (uint32_t cursor = 0; principal_next(b, &cursor, &n);) {
        struct book_poll_host h = {.is_own = strcmp(n.host, own_host) == 0, .key = n.identity};
        TEXT_SET(h.name, n.host);
        if (n.host[0] && n.principal.role >= PRINCIPAL_STORAGE)
            add_once(&admitted, &h);
    }

    /* Of the hosts with a key, keep those that have a daemon of the wanted kind. */
    for (uint32_t i = 0; book_get(b, i, &n); i++)
        if (!(n.flags & NODE_REMOVED) &&
            (only_managers ? n.role == ROLE_MANAGER : !node_is_principal(&n)))
            add_once(&r, book_poll_find(&admitted, n.host));

    book_poll_end(&admitted);
    return r;
}

void book_poll_end(struct book_poll *r)
{
    for (uint32_t i = 0; i < r->n_hosts; i++)
        book_free(r->host[i].answer);
    free(r->host);
    *r = (struct book_poll){0};
}

/* A majority would be too much, because two of four hosts can have the majority of a volume. */
bool book_poll_is_half(const struct book_poll *r, uint32_t n_hosts)
{
    return 2 * n_hosts >= r->n_hosts;
}

static bool lists_as_removed(const struct book *b, const struct uuid *key)
{
    return b && book_is_removed(b, key);
}

static bool is_accused(const struct book_poll *r, const struct book_poll_host *h)
{
    for (uint32_t i = 0; i < r->n_hosts; i++)
        if (lists_as_removed(r->host[i].answer, &h->key))
            return true;
    return false;
}

/* Returns true if the answer lists a key as removed that the own book does not. */
static bool has_further_removal(const struct book *answer, const struct book *own)
{
    struct node n;
    for (uint32_t i = 0; answer && book_get(answer, i, &n); i++)
        if (node_is_principal(&n) && (n.flags & NODE_REMOVED) &&
            !lists_as_removed(own, &n.identity))
            return true;
    return false;
}

/* Appends a name to a list for a message. A list that gets too long ends with "...". */
static void add_name(char names[NAMES_BYTES], const char *name)
{
    size_t len = strlen(names);
    if (!strstr(names, "..."))
        snprintf(names + len, NAMES_BYTES - len, "%s%s", len ? ", " : "",
                 len + strlen(name) + sizeof ", , ..." <= NAMES_BYTES ? name : "...");
}

static void explain_failure(const struct book_poll *r, uint32_t n_counted, struct why *why)
{
    char silent[NAMES_BYTES] = "", accused[NAMES_BYTES] = "";
    for (uint32_t i = 0; i < r->n_hosts; i++) {
        const struct book_poll_host *h = &r->host[i];
        if (h->answer && h->is_accused)
            add_name(accused, h->name);
        else if (!h->answer && !h->is_own)
            add_name(silent, h->name);
    }

    if (accused[0])
        why_set(why, "some hosts say that others were removed (%s)", accused);
    else
        why_set(why, "it reaches only %u of %u hosts and needs half (no answer from %s)", n_counted,
                r->n_hosts, silent);
}

bool book_poll_decide(struct book_poll *r, struct book *b, unsigned flags, bool waives_half,
                      struct why *why)
{
    uint32_t n_counted = 0;

    /* A removed host can accuse the others too, so an accusation alone removes no host. */
    for (uint32_t i = 0; i < r->n_hosts; i++) {
        struct book_poll_host *h = &r->host[i];
        h->is_accused = is_accused(r, h);
        n_counted += h->is_own || (h->answer && !h->is_accused);
    }

    /* R2: the other answers are merged only if they come from half of the hosts. */
    bool has_half = waives_half || book_poll_is_half(r, n_counted), is_disputed = false;
    for (uint32_t i = 0; has_half && i < r->n_hosts; i++)
        if (r->host[i].answer && !r->host[i].is_accused)
            book_take_all(b, r->host[i].answer, flags | BOOK_VERIFIED);

    /* If any answer has a removal that the book still lacks, the book may be out of date. */
    for (uint32_t i = 0; i < r->n_hosts; i++)
        is_disputed |= has_further_removal(r->host[i].answer, b);
    if (has_half && !is_disputed)
        return true;

    explain_failure(r, n_counted, why);
    return false;
}

static uint32_t count_alike(const struct book_poll *r, const struct node *entry)
{
    uint32_t count = 0;
    struct node n;
    for (uint32_t i = 0; i < r->n_hosts; i++)
        count += r->host[i].answer && book_find(r->host[i].answer, &entry->identity, &n) &&
                 memcmp(&n, entry, sizeof n) == 0;
    return count;
}

void book_poll_take_agreed(const struct book_poll *r, struct book *b)
{
    struct node n;
    for (const struct book_poll_host *h = r->host; h < r->host + r->n_hosts; h++)
        for (uint32_t i = 0; h->answer && book_get(h->answer, i, &n); i++)
            if (2 * count_alike(r, &n) > r->n_hosts)
                book_merge(b, &n);
}
