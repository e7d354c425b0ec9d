/* SPDX-License-Identifier: Apache-2.0 */
/* Finds the front end that serves a volume: see frontends.h. Nothing here reads a file. */
#include "tools/attach/frontends.h"

#include <stdio.h>

#include "base/io/error.h"
#include "base/proto/nbd.h"
#include "base/util/text.h"

static void add(struct frontends *f, const char *name, const char *address)
{
    f->all = realloc_must(f->all, (f->n + 1) * sizeof *f->all);
    struct frontend *one = &f->all[f->n++];
    *one = (struct frontend){0};
    TEXT_SET(one->name, name);
    TEXT_SET(one->address, address);
}

/* A host without a front end spreads its volumes over the front ends by their ids. */
static void follow_book(struct frontends *f)
{
    struct node node;
    bool has_preferred = f->n_extra > 0;
    if (f->all && f->digest == book_digest(f->book))
        return;
    f->digest = book_digest(f->book);
    f->n = f->preferred = 0;
    for (unsigned i = 0; i < f->n_extra; i++)
        add(f, f->extra[i], f->extra[i]);
    for (uint32_t cursor = 0; book_next(f->book, ROLE_FRONTEND, &cursor, &node);) {
        if (!has_preferred && strcmp(node.host, f->host) == 0) {
            has_preferred = true;
            f->preferred = f->n;
        }
        add(f, node.name, node.client_address);
    }
    if (!has_preferred && f->n > 0)
        f->preferred = shard_of_group(f->group, f->n);
}

/* Returns the next front end to try, or NULL. The one whose name begins the text goes first. */
static struct frontend *choose(struct frontends *f, const char *text)
{
    struct frontend *next = NULL;
    size_t len = strcspn(text, ";,");
    for (unsigned i = 0; i < f->n; i++) {
        struct frontend *one = &f->all[(f->preferred + i) % f->n];
        if (!one->was_tried &&
            (!next || (strlen(one->name) == len && memcmp(one->name, text, len) == 0)))
            next = one;
    }
    return next;
}

int frontends_connect(struct frontends *f, unsigned timeout_ms, struct nbd_export *ret)
{
    static const char held_by[] = " is held by ";
    const char *hint = f->serving.name;
    follow_book(f);
    for (unsigned i = 0; i < f->n; i++)
        f->all[i].was_tried = false;
    for (struct frontend *one; !f->is_stale && (one = choose(f, hint));) {
        uint64_t began_ms = now_ms();
        int fd = nbd_open(one->address, f->export, timeout_ms, ret, &one->why);
        one->took_ms = (unsigned)(now_ms() - began_ms);
        if (fd >= 0) {
            f->serving = *one;
            return fd;
        }
        one->was_tried = true;
        f->refusal = one->why;
        f->is_stale =
            strncmp(one->why.text, NBD_STALE_TOKEN_TEXT, strlen(NBD_STALE_TOKEN_TEXT)) == 0 ||
            strstr(one->why.text, NBD_NO_SNAPSHOT_TEXT) ||
            (f->is_fenced_by_list && strstr(one->why.text, FRONTENDS_DENIED_TEXT));
        hint = strstr(one->why.text, held_by);
        hint = hint ? hint + strlen(held_by) : "";
    }
    return -1;
}

const char *frontends_reasons(const struct frontends *f, char *buf, size_t cap)
{
    size_t n = 0;
    snprintf(buf, cap, "the address book has no front end");
    for (unsigned i = 0; i < f->n && n < cap; i++)
        n += (size_t)snprintf(buf + n, cap - n, "%s%s: %.200s", i ? "; " : "", f->all[i].name,
                              f->all[i].why.text);
    return buf;
}
