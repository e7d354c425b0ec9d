/* SPDX-License-Identifier: Apache-2.0 */
/* See digest.h. */
#include "tools/lib/transfer/digest.h"

#include <openssl/sha.h>
#include <stdlib.h>
#include <sys/random.h>

#include "base/util/must.h"

static const char digits[] = "0123456789abcdef";

struct digest digest_sha256(const void *data, size_t len)
{
    struct digest d;
    if (!SHA256(data, len, d.b))
        must_fail();
    return d;
}

struct hex_text hex_text(const void *bytes, size_t n)
{
    struct hex_text t = {0};
    assert(2 * n < sizeof t.s);
    for (size_t i = 0; i < 2 * n; i++)
        t.s[i] = digits[((const uint8_t *)bytes)[i / 2] >> (i % 2 ? 0 : 4) & 15];
    return t;
}

bool hex_parse(const char *text, void *ret, size_t n)
{
    if (strspn(text, digits) != 2 * n || text[2 * n])
        return false;
    for (size_t i = 0; i < n; i++)
        ((uint8_t *)ret)[i] = (uint8_t)((strchr(digits, text[2 * i]) - digits) << 4 |
                                        (strchr(digits, text[2 * i + 1]) - digits));
    return true;
}

/* A target can list names that differ only in a few bits. With a plain hash, they would share a
 * slot, and each insertion would search all of them. So all bits are mixed with a random seed. */
static uint64_t seed;

__attribute__((constructor)) static void choose_seed(void)
{
    (void)!getrandom(&seed, sizeof seed, GRND_NONBLOCK);
}

static uint64_t hash_of(const struct digest *key)
{
    uint64_t hash = seed, words[sizeof *key / sizeof hash];
    memcpy(words, key, sizeof words);

    for (size_t i = 0; i < ARRAY_LEN(words); i++) {
        __uint128_t product = (__uint128_t)(hash ^ words[i]) * UINT64_C(0x9e3779b97f4a7c15);
        hash = (uint64_t)product ^ (uint64_t)(product >> 64);
    }
    return hash;
}

static struct digest_slot *find_slot(const struct digest_set *s, const struct digest *key)
{
    size_t i = hash_of(key) % s->n_slots;
    while (s->slot[i % s->n_slots].value && !digest_equal(&s->slot[i % s->n_slots].key, key))
        i++;
    return &s->slot[i % s->n_slots];
}

uint32_t digest_set_get(const struct digest_set *s, const struct digest *key)
{
    return s->n ? find_slot(s, key)->value : 0;
}

static void grow(struct digest_set *s)
{
    struct digest_set old = *s;
    s->n_slots = old.n_slots ? 2 * old.n_slots : 64;
    s->slot = must_calloc(s->n_slots, sizeof *s->slot);

    for (size_t i = 0; i < old.n_slots; i++)
        if (old.slot[i].value)
            *find_slot(s, &old.slot[i].key) = old.slot[i];
    free(old.slot);
}

void digest_set_put(struct digest_set *s, const struct digest *key, uint32_t value)
{
    assert(value != 0);
    if (4 * s->n >= 3 * s->n_slots)
        grow(s);

    struct digest_slot *slot = find_slot(s, key);
    s->n += slot->value == 0;
    *slot = (struct digest_slot){*key, value};
}

void digest_set_clear(struct digest_set *s)
{
    free(s->slot);
    *s = (struct digest_set){0};
}
