/* SPDX-License-Identifier: Apache-2.0 */
/* What a key may get from the managers, and what ends with it (rule R8). */
#include "tests/lib/manager/cluster_rig.h"

#include "base/api/join_token.h"
#include "base/rpc/principal.h"
#include "base/util/text.h"
#include "manager/control/control.h"
#include "manager/join/join.h"

struct key {
    char *csr;
    struct pki_certificate certificate;
};

static struct manager *manager;
static struct key h1;

static struct key new_key(const char *host)
{
    struct why why;
    struct key k = {pki_new_csr(pki_new_key(&why), &why), {.expires_s = UINT32_MAX}};
    assert_int_equal(pki_check_csr(k.csr, &k.certificate.key, &why), 0);
    TEXT_SET(k.certificate.name, host);
    return k;
}

static struct node entry_of(const struct key *k)
{
    struct node n;
    assert_true(principal_find(manager->book, &k->certificate.key, &n));
    return n;
}

static struct key add_host(const char *name, enum principal_role role)
{
    struct key k = new_key(name);
    struct node n = principal_make(name, role, &k.certificate.key);
    TEXT_SET(n.host, name);
    n.principal.life_s = PKI_DAY_S;
    assert_true(book_merge(manager->book, &n));
    pass_s(2);
    return k;
}

static void begin(void)
{
    manager = daemon_named(leader())->frontend->manager;
    assert_int_equal(pki_authority_new(1, &manager->authority, &(struct why){0}), 0);
    h1 = add_host("h1", PRINCIPAL_MANAGER);
}

static bool may_operate(const struct key *k)
{
    return principal_may_operate(manager->book, &k->certificate.key);
}

static json_t *call(const struct key *caller, const char *request, json_t *body)
{
    bool done;
    struct api_request *rq = parse_request(request, &done);
    rq->body = body ? body : rq->body;
    rq->host = caller->certificate.name;
    rq->certificate = &caller->certificate;
    rq->key = &caller->certificate.key;
    rq->role = may_operate(caller) ? API_OPERATOR : API_CLIENT;
    router_submit(manager, rq);
    for (unsigned i = 0; !done; i++, pass_s(1))
        assert_true(i < 60);
    return rq->response.json;
}

static bool is_granted(const json_t *reply)
{
    return !json_object_get(reply, "error");
}

static const char *bearer_from(const struct key *creator)
{
    return json_text(call(creator, "POST /v1/tokens {'role':'operator'}", NULL), "token");
}

static bool works(const char *bearer)
{
    return is_granted(call(&h1, "POST /v1/token-check", json_pack("{ss}", "token", bearer)));
}

static struct join_token token_from(const struct key *creator, const char *name)
{
    struct join_token t;
    json_t *reply = call(creator, "POST /v1/tokens", json_pack("{ss*}", "name", name));
    assert_null(join_token_parse(json_text(reply, "token"), &t));
    return t;
}

static json_t *join_with(const struct key *k, struct join_token t)
{
    char secret[JOIN_SECRET_TEXT_BYTES];
    join_token_secret(&t, secret);
    return call(&h1, "POST /v1/join",
                json_pack("{ss ss ss ss s[s]}", "secret", secret, "csr", k->csr, "host",
                          k->certificate.name, "role", "storage", "addresses", "x.example.org"));
}

static void remove_from_book(const struct key *k)
{
    struct node n = entry_of(k);
    book_remove(manager->book, &n.identity);
}

TEST(a_reinstallation_ends_what_the_old_key_has_created)
{
    begin();
    struct key old = add_host("x", PRINCIPAL_STORAGE), fresh = new_key("x"), guest = new_key("y");
    const char *stolen = bearer_from(&old), *other = bearer_from(&h1);
    assert_true(works(stolen) && is_granted(join_with(&guest, token_from(&old, NULL))));
    struct join_token t = token_from(&old, "x");
    json_t *removal = json_object_get(join_with(&fresh, t), "removal");
    assert_true(json_equal(json_object_get(removal, "admitted"), json_pack("[ss]", "y", "x")));
    assert_true(!works(stolen) && works(other) && works(bearer_from(&fresh)));
    assert_true(is_granted(join_with(&fresh, t)));
}

/* This is what qbd cluster recover-manager does on a host with the name of a lost one. */
TEST(a_revocation_in_the_book_spares_the_new_key_of_that_name)
{
    begin();
    struct key old = add_host("x", PRINCIPAL_STORAGE), fresh = add_host("x", PRINCIPAL_STORAGE);
    const char *stolen = bearer_from(&old), *kept = bearer_from(&fresh);
    call(&old, "POST /v1/clients", json_pack("{ss ss}", "name", "spy", "csr", new_key("").csr));
    remove_from_book(&old);
    assert_false(works(stolen));
    pass_s(30);
    assert_true(works(kept));
    assert_int_equal(json_array_size(ask("GET /v1/tokens")), 1);
    assert_int_equal(json_array_size(events("key_revoked")), 1);
    assert_non_null(strstr(json_dumps(events("key_revoked"), 0), "spy"));
}

TEST(a_token_without_its_authors_key_ends_with_its_host)
{
    begin();
    struct key old = add_host("x", PRINCIPAL_STORAGE), fresh = new_key("x");
    json_t *token = call(&old, "POST /v1/tokens {'role':'operator'}", NULL);
    assert_int_equal(catalog_update(manager->term.catalog, "token", json_text(token, "id"),
                                    json_pack("{sn}", "created_by_key")),
                     0);
    assert_true(works(json_text(token, "token")));
    assert_true(is_granted(join_with(&fresh, token_from(&h1, "x"))));
    assert_false(works(json_text(token, "token")));
}

TEST(a_token_for_a_new_host_replaces_none)
{
    begin();
    add_host("x", PRINCIPAL_STORAGE);
    struct key thief = new_key("x");
    struct join_token t;
    json_t *token = call(&h1, "POST /v1/tokens {'name':'x','only_new':true}", NULL);
    assert_null(join_token_parse(json_text(token, "token"), &t));
    assert_false(is_granted(join_with(&thief, t)));
    assert_true(is_granted(join_with(&thief, token_from(&h1, "x"))));
}

TEST(a_join_token_ends_with_each_manager_that_it_names)
{
    begin();
    struct key h3 = add_host("h3", PRINCIPAL_MANAGER), guest = new_key("y");
    struct join_token t = token_from(&h1, NULL);
    assert_int_equal(t.n_keys, 2);
    assert_memory_equal(&t.key[1], &h3.certificate.key, sizeof *t.key);
    assert_int_equal(token_from(&h1, "h3").n_keys, 1);
    remove_from_book(&h3);
    assert_false(is_granted(join_with(&guest, t)));
    assert_non_null(json_object_get(join_with(&guest, token_from(&h1, NULL)), "authority_key"));
}

TEST(a_repeated_join_gets_no_key_of_the_authority)
{
    begin();
    json_t *reply = join_with(&h1, token_from(&h1, NULL));
    assert_true(is_granted(reply) && !json_object_get(reply, "authority_key"));
}

static bool enrolls(const struct key *host, const struct key *k, const char *step)
{
    return is_granted(call(host, "POST /v1/certificate",
                           json_pack("{ss ss}", "csr", k->csr, "operator_key", step)));
}

TEST(the_daemons_choose_only_the_first_operator_key)
{
    begin();
    struct key x = add_host("x", PRINCIPAL_STORAGE), root = new_key("x"), intruder = new_key("x");
    assert_true(enrolls(&x, &root, "new") && may_operate(&x));
    assert_false(enrolls(&x, &intruder, "new") || enrolls(&x, &x, "new"));
    assert_true(enrolls(&x, &root, "installed") && may_operate(&root) && !may_operate(&x));
    const char *token = bearer_from(&root);
    assert_true(works(token));
    remove_from_book(&x);
    assert_true((entry_of(&root).flags & NODE_REMOVED) && !works(token));
    pass_s(5);
    assert_true(book_host_is_removed(manager->book, "x"));
}

EACH_TEST(WITH(rig_setup, rig_teardown));
