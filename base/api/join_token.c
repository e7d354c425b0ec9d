/* SPDX-License-Identifier: Apache-2.0 */
/* See join_token.h. The text is a prefix and the base64url form of these bytes: struct header, the
 * NUL-terminated addresses, a byte with the number of keys, the keys, and NULs up to a multiple of
 * three bytes. */
#include "base/api/join_token.h"

#include <openssl/evp.h>
#include <stdio.h>

#include "base/util/parse.h"
#include "base/util/crc32c.h"
#include "base/util/text.h"

#define PREFIX "qbd1-"
#define ALPHANUMERIC "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789"

struct header {
    uint32_t crc; /* Of all following bytes. It detects mistakes in copying. */
    uint8_t storage, reinstalls;
    uint16_t n_managers;
    struct uuid cluster;
    struct pki_digest authority;
    uint8_t secret[JOIN_SECRET_BYTES];
};
static_assert(sizeof(struct header) == 72, "header has no padding");

struct encoded {
    struct header header;
    char addresses[JOIN_MANAGERS_MAX * ADDRESS_MAX_BYTES];
};
static_assert(sizeof(struct encoded) % 3 == 0, "the longest token needs no padding");
#define DIGITS_MAX (sizeof(struct encoded) / 3 * 4)
static_assert(sizeof PREFIX + DIGITS_MAX <= JOIN_TOKEN_TEXT_MAX, "the longest token fits");

static uint32_t checksum(const struct encoded *e, size_t len)
{
    return crc32c((const uint8_t *)e + sizeof e->header.crc, len - sizeof e->header.crc);
}

/* Replaces each character of `from` by the character of `to` at the same index. */
static void translate(char *text, const char *from, const char *to)
{
    for (; (text = strpbrk(text, from)); text++)
        *text = to[strchr(from, *text) - from];
}

void join_token_format(const struct join_token *t, char text[JOIN_TOKEN_TEXT_MAX])
{
    struct encoded e = {.header = {.storage = t->storage,
                                   .reinstalls = t->reinstalls,
                                   .cluster = t->cluster,
                                   .authority = t->authority}};
    memcpy(e.header.secret, t->secret, sizeof t->secret);

    /* The keys must fit, so an address that would take their room is left out. */
    char *end = e.addresses;
    size_t keys_bytes = t->n_keys * sizeof *t->key;
    const char *limit = end + sizeof e.addresses - 1 - keys_bytes;
    while (e.header.n_managers < t->n_managers &&
           strlen(t->manager[e.header.n_managers]) < (size_t)(limit - end))
        end = stpcpy(end, t->manager[e.header.n_managers++]) + 1;

    *end++ = (char)t->n_keys;
    end = mempcpy(end, t->key, keys_bytes);

    /* A multiple of three bytes needs no padding in base64. */
    size_t len = (sizeof e.header + (size_t)(end - e.addresses) + 2) / 3 * 3;
    e.header.crc = checksum(&e, len);
    EVP_EncodeBlock((uint8_t *)stpcpy(text, PREFIX), (const uint8_t *)&e, (int)len);
    translate(text, "+/", "-_");
}

/* Decodes base64url. Returns false if the text or its checksum is not valid. */
static bool decode(const char *text, struct encoded *ret)
{
    char digits[DIGITS_MAX + 1];
    size_t n = strspn(text, ALPHANUMERIC "-_");
    if (text[n] || n > DIGITS_MAX)
        return false;

    memcpy(digits, text, n + 1);
    translate(digits, "-_", "+/");
    int len = EVP_DecodeBlock((uint8_t *)ret, (const uint8_t *)digits, (int)n);
    return len > (int)sizeof ret->header && ret->header.crc == checksum(ret, (size_t)len);
}

const char *join_token_parse(const char *text, struct join_token *ret)
{
    struct encoded e = {0};
    if (strncmp(text, PREFIX, strlen(PREFIX)) != 0)
        return "it does not begin with " PREFIX;
    if (!decode(text + strlen(PREFIX), &e))
        return "it is incomplete or contains a typing error";

    struct join_token t = {.cluster = e.header.cluster,
                           .authority = e.header.authority,
                           .storage = e.header.storage,
                           .reinstalls = e.header.reinstalls,
                           .n_managers = e.header.n_managers};
    if (e.header.storage > 1 || e.header.reinstalls > e.header.storage || t.n_managers < 1 ||
        t.n_managers > JOIN_MANAGERS_MAX)
        return "its role or its number of managers is invalid";

    memcpy(t.secret, e.header.secret, sizeof t.secret);
    const char *address = e.addresses;
    for (unsigned i = 0; i < t.n_managers; i++) {
        size_t len = strnlen(address, ADDRESS_MAX_BYTES);
        if (len == 0 || len == ADDRESS_MAX_BYTES || strspn(address, ALPHANUMERIC "-_.:[]") != len)
            return "the address of a manager is invalid";
        TEXT_SET(t.manager[i], address);
        address += len + 1;
    }

    size_t left = sizeof e.addresses - (size_t)(address - e.addresses);
    t.n_keys = left ? (uint8_t)*address++ : 0;
    if (t.n_keys > JOIN_MANAGERS_MAX || t.n_keys * sizeof *t.key >= left)
        return "its number of keys is invalid";
    memcpy(t.key, address, t.n_keys * sizeof *t.key);

    *ret = t;
    return NULL;
}

void join_token_secret(const struct join_token *t, char text[JOIN_SECRET_TEXT_BYTES])
{
    for (size_t i = 0; i < sizeof t->secret; i++)
        snprintf(text + 2 * i, 3, "%02x", t->secret[i]);
}

bool join_token_set_addresses(struct join_token *t, const char *list)
{
    struct join_token next = *t;
    next.n_managers = 0;

    for (bool has_more = *list; has_more; list += has_more) {
        size_t len = strcspn(list, ",");
        if (next.n_managers == JOIN_MANAGERS_MAX || len >= ADDRESS_MAX_BYTES)
            return false;

        char *address = next.manager[next.n_managers++];
        snprintf(address, ADDRESS_MAX_BYTES, "%.*s", (int)len, list);
        if (parse_host_port(address, &(struct host_port){0}) < 0)
            return false;

        list += len;
        has_more = *list;
    }

    if (next.n_managers > 0)
        *t = next;
    return true;
}
