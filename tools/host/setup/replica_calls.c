/* SPDX-License-Identifier: Apache-2.0 */
/* See replica_calls.h. */
#include "tools/host/setup/replica_calls.h"

#include "base/io/io.h"
#include "base/util/json.h"
#include "tools/lib/admin/client.h"

#define ANSWER_MS 3000u

static void use_credentials(const struct host *h)
{
    static struct host_path tls;
    tls = host_path(h, "tls");
    stream_use_tls(tls.s);
}

/* Fails if another daemon of this host has the address of `user`, a struct node. */
static int check_other_address(void *user, const struct node_config *c, struct why *why)
{
    const struct node *disk = user;
    bool has_address = strcmp(c->node.address, disk->address) == 0;
    return has_address && strcmp(c->node.name, disk->name) != 0 ? -1 : 0;
}

int replica_calls_check_stopped(const struct host *h, const struct book *book,
                                const struct node *disk, struct why *why)
{
    struct client c = {.timeout_ms = ANSWER_MS, .until_ms = clock_now_ms() + ANSWER_MS};
    struct node wanted = *disk;
    struct why cause = {""};

    /* A reinstalled host may have given the port to another daemon. */
    if (host_each_node(h, check_other_address, &wanted, &cause) < 0 && !cause.text[0])
        return 0;

    use_credentials(h);
    if (stream_open(&c.stream, disk->address, c.until_ms, &cause) < 0)
        return 0;

    /* A daemon that refuses this host, or that hangs, can still vote later. */
    if (client_greet(&c, disk->address, book, &cause) < 0)
        return why_set(why, "%s seems to be running at %s (%.200s)", disk->name, disk->address,
                       cause.text);

    json_auto_t *status = client_ask_status(&c, 0, &cause);
    client_close(&c);
    if (strcmp(json_text_or(status, "name", disk->name), disk->name) != 0)
        return 0;
    return why_set(why, "%s is running at %s", disk->name, disk->address);
}

int replica_calls_trust(const struct host *h, const struct node *disk, struct why *why)
{
    struct book *book = host_book(h);
    struct node n = *disk;
    struct client c;
    struct why cause;
    use_credentials(h);

    /* The book has the present address. */
    (void)book_find(book, &disk->identity, &n);
    int err = client_open(&c, n.address, book, &n.identity, ANSWER_MS, &cause);
    book_free(book);

    /* The number of shards is not known here, and these group numbers reach each of them. */
    if (!err) {
        for (uint64_t group = 1; group <= REACTORS_MAX && !err; group++) {
            struct msg reply;
            struct msg m = {
                .type = MSG_TRUST, .cookie = group, .group = group, .target = n.identity};
            err = client_call(&c, &m, MSG_DONE, &reply, &cause);
        }
        client_close(&c);
    }

    if (err)
        return why_set(why, "cannot tell %s to trust its files: %.300s", disk->name, cause.text);
    printf("%s now votes without proof that its files are current.\n", disk->name);
    return 0;
}
