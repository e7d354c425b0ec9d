/* SPDX-License-Identifier: Apache-2.0 */
/* See book_refresh.h. */
#include "tools/lib/admin/book_refresh.h"

#include <curl/curl.h>
#include <pthread.h>
#include <stdlib.h>

#include "base/rpc/book_json.h"
#include "base/rpc/principal.h"
#include "base/discovery/book_poll.h"
#include "base/util/must.h"
#include "base/util/text.h"
#include "tools/lib/admin/api_client.h"
#include "tools/lib/admin/client.h"
#include "tools/lib/admin/client_nbd.h"

#define ANSWER_MS 10000u /* For a manager that has shown that it runs. */

/* Each host has a thread, so that silent hosts do not add up their timeouts. */
struct question {
    struct book_poll_host *host;
    const struct book *book;
    struct api_client api;
    char address[ADDRESS_MAX_BYTES]; /* The address that was tried last. */
    struct why why;
    pthread_t thread;
    bool has_thread;
};

/* Only the keys of the asked host are accepted, so that no host can answer for another. */
static void *ask_for_book(void *user)
{
    struct question *q = user;
    struct book *keys = book_new(book_cluster(q->book)), *answer = book_new(book_cluster(q->book));
    struct node n;
    for (uint32_t cursor = 0; principal_next(q->book, &cursor, &n);)
        if (strcmp(n.host, q->host->name) == 0 && n.principal.role == PRINCIPAL_MANAGER)
            book_merge(keys, &n);

    q->api.book = keys;
    TEXT_SET(q->api.manager, q->address);
    json_auto_t *reply =
        book_size(keys) > 0 ? api_client_call(&q->api, "GET", "/v1/book", NULL, &q->why) : NULL;

    if (reply && !book_merge_json(answer, reply))
        q->host->answer = answer;
    else
        book_free(answer);
    book_free(keys);
    return NULL;
}

static bool take_new_address(struct question *q, const struct book *addresses)
{
    struct node n;
    for (uint32_t cursor = 0; book_next(addresses, ROLE_MANAGER, &cursor, &n);) {
        if (strcmp(n.host, q->host->name) == 0 && strcmp(n.client_address, q->address) != 0) {
            TEXT_SET(q->address, n.client_address);
            return true;
        }
    }
    return false;
}

static void start_question(struct question *q, void *(*ask)(void *))
{
    q->has_thread = pthread_create(&q->thread, NULL, ask, q) == 0;
    if (!q->has_thread)
        ask(q);
}

static void await_questions(struct question *all, uint32_t n)
{
    for (struct question *q = all; q < all + n; q++) {
        if (q->has_thread)
            pthread_join(q->thread, NULL);
        q->has_thread = false;
    }
}

/* Asks each host that has not answered, if `addresses` has a further address for it. */
static void ask_silent_hosts(struct question *all, uint32_t n, const struct book *addresses)
{
    for (struct question *q = all; addresses && q < all + n; q++)
        if (!q->host->answer && take_new_address(q, addresses))
            start_question(q, ask_for_book);
    await_questions(all, n);
}

/* The managers of a local cluster share one key, so none of them can have been removed. */
static int ask_any_manager(struct book *book, const char *tls_dir, struct why *why)
{
    struct api_client api = {.book = book, .tls_dir = tls_dir};
    json_auto_t *reply = api_client_call(&api, "GET", "/v1/book", NULL, why);
    if (!reply)
        return -1;
    const char *wrong = book_merge_json(book, reply);
    return wrong ? why_set(why, "the manager has sent an invalid address book: %s", wrong) : 0;
}

static bool has_storage_hosts(const struct book *book)
{
    struct book_poll poll = book_poll_begin(book, "", false);
    bool has_any = poll.n_hosts > 0;
    book_poll_end(&poll);
    return has_any;
}

int book_refresh(struct book *book, const struct book *hints, const char *tls_dir, struct why *why)
{
    struct book_poll poll = book_poll_begin(book, "", true);
    struct why cause;
    if (!has_storage_hosts(book))
        return ask_any_manager(book, tls_dir, why);
    if (poll.n_hosts == 0)
        return why_set(why, "this host knows no manager");

    curl_easy_cleanup(curl_easy_init()); /* This initializes libcurl before the threads start. */
    struct question *all = must_calloc(poll.n_hosts, sizeof *all);
    for (uint32_t i = 0; i < poll.n_hosts; i++)
        all[i] = (struct question){.host = &poll.host[i],
                                   .book = book,
                                   .api = {.tls_dir = tls_dir, .answer_ms = ANSWER_MS}};

    /* A manager may have moved, so its address is sought in the book, in the hints, and in the
     * answers of the other managers. */
    ask_silent_hosts(all, poll.n_hosts, book);
    ask_silent_hosts(all, poll.n_hosts, hints);
    for (uint32_t i = 0; i < poll.n_hosts; i++)
        ask_silent_hosts(all, poll.n_hosts, poll.host[i].answer);

    int err =
        book_poll_decide(&poll, book, 0, false, &cause)
            ? 0
            : why_set(why,
                      "this host cannot confirm its address book with the managers, because %s",
                      cause.text);

    for (uint32_t i = 0; err && i < poll.n_hosts; i++) {
        if (!poll.host[i].answer && all[i].why.text[0]) {
            why_append(why, "%s", all[i].why.text);
            break;
        }
    }

    free(all);
    book_poll_end(&poll);
    return err;
}

/* ---- asking the storage hosts ---- */

/* Returns the daemon's book, or NULL. */
static struct book *read_book_of(const struct node *daemon, const struct book *keys,
                                 struct why *why)
{
    struct book_request request = {0};
    struct msg m = {.type = MSG_BOOK, .cookie = 1, .target = daemon->identity, .u.book = &request};
    struct msg reply;
    struct client client;
    if (client_open(&client, daemon->address, keys, &daemon->identity, BOOK_POLL_LIMIT_MS, why) < 0)
        return NULL;

    struct book *book = book_new(book_cluster(keys));
    bool more = true;
    client.until_ms = clock_now_ms() + ANSWER_MS;
    while (more && request.first < BOOK_NODES_MAX &&
           client_continue(&client, &m, MSG_BOOK_REPLY, &reply, why) == 0) {
        for (uint32_t i = 0; i < reply.u.book_reply->n; i++)
            book_merge(book, &reply.u.book_reply->node[i]);
        request.first += reply.u.book_reply->n;
        more = reply.u.book_reply->more;
    }

    client_close(&client);
    if (more)
        book_free(book);
    return more ? NULL : book;
}

/* Asks the daemons of one host in turn, until a daemon sends its book. Only that host's key is
 * accepted. */
static void *ask_daemons_for_book(void *user)
{
    struct question *q = user;
    struct book *keys = book_new(book_cluster(q->book));
    struct node n;
    uint64_t until_ms = clock_now_ms() + BOOK_POLL_LIMIT_MS;

    struct cluster_settings settings = book_settings(q->book);
    book_merge_settings(keys, &settings);
    if (book_find(q->book, &q->host->key, &n))
        book_merge(keys, &n);

    for (uint32_t i = 0; !q->host->answer && clock_now_ms() < until_ms && book_get(q->book, i, &n);
         i++)
        if (!node_is_principal(&n) && !(n.flags & NODE_REMOVED) &&
            strcmp(n.host, q->host->name) == 0)
            q->host->answer = read_book_of(&n, keys, &q->why);

    book_free(keys);
    return NULL;
}

static void ask_all_hosts(struct book_poll *poll, const struct book *book, void *(*ask)(void *))
{
    struct question *all = must_calloc(poll->n_hosts + 1, sizeof *all);
    for (uint32_t i = 0; i < poll->n_hosts; i++) {
        all[i] = (struct question){.host = &poll->host[i], .book = book};
        start_question(&all[i], ask);
    }
    await_questions(all, poll->n_hosts);
    free(all);
}

int book_refresh_from_hosts(struct book *book, const char *own_host, bool waives_half,
                            struct why *why)
{
    struct book_poll poll = book_poll_begin(book, own_host, false);
    struct why cause;
    if (poll.n_hosts == 0)
        return 0;

    ask_all_hosts(&poll, book, ask_daemons_for_book);
    bool is_confirmed = book_poll_decide(&poll, book, 0, waives_half, &cause);
    book_poll_end(&poll);
    return is_confirmed
               ? 0
               : why_set(why, "this host cannot confirm its address book, because %s", cause.text);
}

/* A client host can reach a storage host without a manager only at its NBD port. */
static void *ask_frontend_for_managers(void *user)
{
    struct question *q = user;
    struct book *keys = book_new(book_cluster(q->book));
    struct node n;
    struct stream s;
    if (book_find(q->book, &q->host->key, &n))
        book_merge(keys, &n);

    for (uint32_t cursor = 0; !q->host->answer && book_next(q->book, ROLE_FRONTEND, &cursor, &n);) {
        if (strcmp(n.host, q->host->name) != 0 ||
            stream_open(&s, n.client_address, clock_now_ms() + BOOK_POLL_LIMIT_MS, &q->why) < 0)
            continue;

        struct book *answer = book_new(book_cluster(q->book));
        if (client_nbd_fetch_managers(&s, keys, clock_now_ms() + ANSWER_MS, answer, &q->why) == 0)
            q->host->answer = answer;
        else
            book_free(answer);
        stream_close(&s);
    }

    book_free(keys);
    return NULL;
}

int book_refresh_as_client(struct book *book, const struct book *hints, const char *tls_dir,
                           struct why *why)
{
    if (book_refresh(book, hints, tls_dir, why) == 0)
        return 0;

    uint64_t before = book_digest(book);
    struct book_poll poll = book_poll_begin(book, "", false);
    stream_use_tls(tls_dir);
    ask_all_hosts(&poll, book, ask_frontend_for_managers);
    book_poll_take_agreed(&poll, book);
    book_poll_end(&poll);

    return book_digest(book) == before ? -1 : book_refresh(book, hints, tls_dir, why);
}
