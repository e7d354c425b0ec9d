/* SPDX-License-Identifier: Apache-2.0 */
/* What commands take from a manager that may have been removed (docs/internals/trust.md, R4, R7).
 * This file replaces the API's client. The managers' hosts are a, b and c, and a is the thief. */
#include <stdlib.h>

#include "base/discovery/book_poll.h"
#include "base/rpc/book_json.h"
#include "base/rpc/principal.h"
#include "base/util/file.h"
#include "base/util/text.h"
#include "tests/lib/test.h"
#include "tools/lib/admin/cluster.h"
#include "tools/host/setup/credentials.h"

#define MANAGERS 3

static struct host host;
static struct book *books[MANAGERS];
static const char *running; /* The letters of the managers that answer. */
static struct why why;

static json_t *credential(const char *file)
{
    char *text = pki_read(host_path(&host, "tls").s, file, &why);
    json_t *json = json_string(text);
    pki_text_free(text);
    return json;
}

json_t *api_client_call(struct api_client *c, const char *method, const char *path, json_t *body,
                        struct why *ret_why)
{
    const char *manager = c->manager[0] ? c->manager : running;
    json_decref(body);
    if (!strchr(running, *manager))
        return NULL;
    c->status = 200;
    json_t *book = book_to_json(books[*manager - 'a']);
    if (strcmp(path, "/v1/book") == 0)
        return book;
    return json_pack("{so so so}", "book", book, "certificate", credential("client-cert"),
                     "authority", credential("ca-cert"));
}

static struct node key_of(char letter)
{
    struct node n = principal_make((char[]){letter, '\0'}, PRINCIPAL_MANAGER,
                                   &(struct pki_digest){{(uint8_t)letter}});
    TEXT_SET(n.host, n.name);
    return n;
}

static struct book *first_book(void)
{
    struct book *book = host_book(&host);
    for (const char *letter = "abc"; *letter; letter++) {
        struct node key = key_of(*letter),
                    manager = {.identity = {{1, (uint8_t)*letter}}, .role = ROLE_MANAGER};
        manager.name[0] = manager.host[0] = manager.client_address[0] = *letter;
        book_merge(book, &key);
        book_merge(book, &manager);
    }
    return book;
}

/* The thief has invented the key x. Only c knows of the thief's removal. */
static int set_up(void **state)
{
    char root[] = "/tmp/qbd-book-XXXXXX";
    struct node invented = key_of('x'), thief = key_of('a');
    host = (struct host){.cluster = {{7}},
                         .name = "late",
                         .role = "storage",
                         .ip = "127.0.0.1",
                         .fixed_address = true};
    assert_int_equal(host_set_dir(&host, mkdtemp(root), &why), 0);
    assert_int_equal(credentials_found(&host, PKI_DAY_S, &why), 0);
    for (unsigned i = 0; i < MANAGERS; i++)
        books[i] = first_book();
    assert_int_equal(node_book_save(host.dir, books[0], &why), 0);
    book_merge(books[0], &invented);
    book_remove(books[2], &thief.identity);
    running = "abc";
    return 0;
}

static int tear_down(void **state)
{
    for (unsigned i = 0; i < MANAGERS; i++)
        book_free(books[i]);
    return command_remove_tree(host.dir);
}

static bool files_admit(char letter)
{
    struct book *book = host_book(&host);
    struct node key = key_of(letter), n;
    bool admits = book_find(book, &key.identity, &n) && !(n.flags & NODE_REMOVED);
    book_free(book);
    return admits;
}

static void refresh(const char *role, const char *managers)
{
    struct cluster_handle c = {.book = host_book(&host)};
    snprintf(c.host_dir, sizeof c.host_dir, "%s", host.dir);
    TEXT_SET(c.role, role);
    running = managers;
    cluster_refresh(&c);
    cluster_close(&c);
}

TEST(a_client_host_needs_half_of_the_managers)
{
    refresh("client", "a");
    assert_false(files_admit('x'));
    refresh("client", "abc");
    assert_false(files_admit('x') || files_admit('a'));
}

static bool takes_invention(const char *liars)
{
    struct book *book = first_book();
    struct node invented = key_of('x');
    struct book_poll_host hosts[4] = {0};
    for (const char *letter = liars; *letter; letter++)
        hosts[*letter - 'a'].answer = books[0];
    book_poll_take_agreed(&(struct book_poll){hosts, ARRAY_LEN(hosts)}, book);
    bool has_it = book_find(book, &invented.identity, &(struct node){0});
    book_free(book);
    return has_it;
}

TEST(only_most_storage_hosts_can_name_a_manager)
{
    assert_false(takes_invention("a") || takes_invention("ad"));
    assert_true(takes_invention("abd"));
}

TEST(a_command_on_a_storage_host_saves_nothing)
{
    refresh("storage", "ab");
    assert_false(files_admit('x'));
}

TEST(a_reconnection_takes_records_only_with_the_key)
{
    assert_int_equal(credentials_reconnect(&host, "a", NULL, &why), 0);
    assert_false(files_admit('x'));
    assert_int_equal(credentials_reconnect(&host, "c", &(struct pki_digest){{'c'}}, &why), 0);
    assert_false(files_admit('a'));
    assert_int_equal(credentials_reconnect(&host, "b", &(struct pki_digest){{'b'}}, &why), 0);
    assert_false(files_admit('a'));
}

EACH_TEST(WITH(set_up, tear_down));
