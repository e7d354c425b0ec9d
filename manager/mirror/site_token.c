/* SPDX-License-Identifier: Apache-2.0 */
/* See site_token.h. */
#include "manager/mirror/site_token.h"

#include "base/tls/keyring.h"
#include "base/util/must.h"
#include "base/util/uuid.h"

static_assert(JOIN_SECRET_BYTES == KEYRING_SECRET_BYTES, "a token's secret can be sealed");

/* A secret opens only for the cluster that has issued it. Stored secrets depend on this text. */
static struct why purpose_of(const struct join_token *token)
{
    char cluster[37];
    struct why purpose;
    why_set(&purpose, "site %s", uuid_format(&token->cluster, cluster));
    return purpose;
}

/* A manager of the release before could lead at a lower level, and would not find the secret. */
static bool must_seal(const struct manager *m)
{
    return book_settings(m->book).level >= SEALED_TOKEN_LEVEL;
}

int site_token_save(struct manager *m, const char *name, struct site_record site,
                    struct join_token token)
{
    char text[JOIN_TOKEN_TEXT_MAX];
    struct keyring_sealed sealed = {""};

    if (must_seal(m)) {
        uint8_t nonce[KEYRING_NONCE_BYTES];
        if (m->keyring->n == 0)
            return -ENOKEY;

        io_random(m->reactor, nonce, sizeof nonce);
        sealed = keyring_seal(m->keyring, nonce, purpose_of(&token).text, token.secret);
        memset(token.secret, 0, sizeof token.secret);
    }

    join_token_format(&token, text);
    site.token = text;
    site.sealed_secret = sealed.s;
    return site_record_save(m->term.catalog, name, &site);
}

bool site_token_read(const struct manager *m, const struct site_record *site,
                     struct join_token *ret)
{
    struct join_token token;
    if (join_token_parse(site->token, &token))
        return false;

    bool is_sealed = *site->sealed_secret;
    if (is_sealed &&
        !keyring_open(m->keyring, site->sealed_secret, purpose_of(&token).text, token.secret))
        return false;

    *ret = token;
    return true;
}

bool site_token_is_usable(const struct manager *m, const char *name)
{
    struct site_record site = site_record_get(m->term.catalog, name);
    return site_token_read(m, &site, &(struct join_token){0});
}

const char **site_token_list_unreadable(const struct manager *m)
{
    const struct catalog *catalog = m->term.catalog;
    const char **names =
        must_calloc(json_object_size(catalog_all(catalog, SITE_KIND)) + 1, sizeof *names);
    struct site_record site;
    size_t n = 0;

    for (struct catalog_cursor at = {0}; site_record_next(catalog, &at, &site);)
        if (!site_token_read(m, &site, &(struct join_token){0}))
            names[n++] = site.name;
    return names;
}

void site_token_tick(struct manager *m)
{
    struct site_record site;
    struct join_token token;
    char name[NAME_MAX_BYTES];
    if (!must_seal(m))
        return;

    for (struct catalog_cursor at = {0}; site_record_next(m->term.catalog, &at, &site);) {
        if (*site.sealed_secret || !site_token_read(m, &site, &token))
            continue;

        /* After a failure, the next tick tries again. */
        TEXT_SET(name, site.name);
        if (site_token_save(m, name, site, token) == 0)
            log_info("sealed the token of site %s; the drives may still have its plain text, so "
                     "replace it with qbd site add, and revoke it at that site",
                     name);
    }
}
