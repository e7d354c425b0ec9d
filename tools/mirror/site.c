/* SPDX-License-Identifier: Apache-2.0 */
/* See site.h. */
#include "tools/mirror/site.h"

#include <stdlib.h>

#include "base/api/api_code.h"
#include "base/api/manager_curl.h"
#include "base/api/mirror_batch.h"
#include "base/util/json.h"
#include "base/util/must.h"
#include "base/util/text.h"
#include "tools/lib/admin/printable.h"
#include "tools/lib/transfer/task.h"

#define CONNECT_S 10L
#define SILENCE_S 45L /* Longer than a manager's own limit for a request. */
#define RECEIVE_BYTES (512L << 10)
#define REPLY_MAX_BYTES (BATCH_BUFFER_BYTES + BATCH_BUFFER_BYTES / 8)

struct reply {
    char *data;
    size_t len;
};

int site_open(struct site_client *ret, const char *token, const char *addresses, struct why *why)
{
    *ret = (struct site_client){0};
    if (join_token_parse(token, &ret->token) || ret->token.n_keys == 0 || ret->token.storage)
        return why_set(why, "this is no token of a site; run qbd cluster token --role site --name "
                            "NAME at the other site");
    if (addresses && !join_token_set_addresses(&ret->token, addresses))
        return why_set(why, JOIN_ADDRESSES_RULE);
    return 0;
}

void site_close(struct site_client *c)
{
    curl_easy_cleanup(c->curl);
    c->curl = NULL;
}

static size_t on_data(char *data, size_t size, size_t n, void *user)
{
    struct reply *r = user;
    if (n > REPLY_MAX_BYTES - r->len)
        return 0;
    memcpy(r->data + r->len, data, n);
    r->len += n;
    return n;
}

static int on_progress(void *user, curl_off_t to_receive, curl_off_t received, curl_off_t to_send,
                       curl_off_t sent)
{
    struct why ignored;
    return task_check(&ignored) < 0;
}

/* Creates the connection handle. It trusts only the managers' keys in the token, and not the CA,
 * because a removed manager of that site still has the CA. */
static bool set_up(struct site_client *c)
{
    char secret[JOIN_SECRET_TEXT_BYTES];
    struct book *keys = book_new(&c->token.cluster);
    for (unsigned i = 0; i < c->token.n_keys; i++) {
        struct node n = principal_make(PKI_MANAGER_NAME, PRINCIPAL_MANAGER, &c->token.key[i]);
        book_merge(keys, &n);
    }

    CURL *curl = c->curl = curl_easy_init();
    bool is_pinned = manager_curl_pin(curl, keys, NULL);
    book_free(keys);

    join_token_secret(&c->token, secret);
    curl_easy_setopt(curl, CURLOPT_SSL_VERIFYPEER, 0L);
    curl_easy_setopt(curl, CURLOPT_URL, "https://" PKI_MANAGER_NAME "/v1/site-steps");
    curl_easy_setopt(curl, CURLOPT_HTTPAUTH, CURLAUTH_BEARER);
    curl_easy_setopt(curl, CURLOPT_XOAUTH2_BEARER, secret);
    curl_easy_setopt(curl, CURLOPT_CONNECTTIMEOUT, CONNECT_S);
    manager_curl_limit_silence(curl, SILENCE_S);
    curl_easy_setopt(curl, CURLOPT_BUFFERSIZE, RECEIVE_BYTES);
    curl_easy_setopt(curl, CURLOPT_WRITEFUNCTION, on_data);
    curl_easy_setopt(curl, CURLOPT_XFERINFOFUNCTION, on_progress);
    curl_easy_setopt(curl, CURLOPT_NOPROGRESS, 0L);

    if (!is_pinned)
        site_close(c);
    return is_pinned;
}

/* Returns the HTTP status, or 0 if another manager should be asked. */
static long ask_manager(struct site_client *c, const char *body, struct reply *r, struct why *why)
{
    const char *address = c->token.manager[c->turn];
    struct manager_route route;
    long status = 0;

    r->len = 0;
    manager_curl_route(c->curl, address, &route);
    curl_easy_setopt(c->curl, CURLOPT_POSTFIELDS, body);
    curl_easy_setopt(c->curl, CURLOPT_WRITEDATA, r);
    CURLcode result = curl_easy_perform(c->curl);
    if (result != CURLE_OK) {
        why_set(why, "its manager at %s does not answer: %s", address,
                result == CURLE_SSL_PINNEDPUBKEYNOTMATCH
                    ? "it has an unknown key; if the managers were replaced, run qbd site add with "
                      "a new token"
                    : curl_easy_strerror(result));
        return 0;
    }

    curl_easy_getinfo(c->curl, CURLINFO_RESPONSE_CODE, &status);
    json_auto_t *json =
        status / 100 == 2 ? NULL : printable_json(json_loadb(r->data, r->len, 0, NULL));
    json_t *error = json_object_get(json, "error");
    why_set(why, "%s", json_text_or(error, "message", "its reply is not valid"));
    return api_code_lacks_leader(json_text(error, "code")) ? 0 : status;
}

void *site_ask(struct site_client *c, const json_t *body, size_t *ret_bytes, struct why *why)
{
    why_set(why, "this cluster has no usable token for it; run qbd site add");
    if (!c->curl && !set_up(c))
        return NULL;

    struct reply r = {.data = must_realloc(NULL, REPLY_MAX_BYTES)};
    char *text = json_dumps(body, JSON_COMPACT);
    long status = 0;
    assert(text);

    /* Ask each manager at most once, beginning with the one that has answered last. */
    for (unsigned i = 0; i < c->token.n_managers && !(status = ask_manager(c, text, &r, why)); i++)
        c->turn = (c->turn + 1) % c->token.n_managers;

    free(text);
    *ret_bytes = r.len;
    if (status / 100 == 2)
        return r.data;
    free(r.data);
    return NULL;
}
