/* SPDX-License-Identifier: Apache-2.0 */
/* See sessions.h. Tokens are looked up by their digests, so the time of a lookup reveals none. */
#include "manager/login/sessions.h"

#include "base/tls/pki.h"

static_assert(SESSION_TOKEN_DIGITS + 1 == PKI_DIGEST_TEXT_BYTES, "a token is a digest's text");

static struct session_token digest_of(const void *data, size_t len)
{
    struct session_token result;
    struct pki_digest digest = pki_digest(data, len);
    pki_digest_text(&digest, result.text);
    return result;
}

static struct user_record user_of(const json_t *session, struct reactor *r, const struct catalog *c)
{
    struct user_record user = user_record_get(c, json_text(session, "user"));
    bool valid =
        io_now(r) < json_count(session, "expires_ns") && json_text_is(session, "hash", user.hash);
    return valid ? user : user_record_decode(NULL);
}

/* Forgets the sessions that have ended, and makes room for another one of this user. */
static void make_room(struct sessions *s, struct reactor *r, const struct catalog *c,
                      const char *user)
{
    const char *key, *oldest = NULL;
    void *next;
    json_t *session;
    unsigned n = 0;

    json_object_foreach_safe(s->by_digest, next, key, session)
    {
        if (!user_of(session, r, c).exists)
            json_object_del(s->by_digest, key);
        else if (json_text_is(session, "user", user) && n++ == 0)
            oldest = key;
    }

    if (n >= SESSIONS_PER_USER_MAX)
        json_object_del(s->by_digest, oldest);
}

struct session_token sessions_begin(struct sessions *s, struct reactor *r, const struct catalog *c,
                                    const char *user)
{
    uint8_t secret[SESSION_TOKEN_DIGITS / 2];
    io_random(r, secret, sizeof secret);
    struct session_token token = digest_of(secret, sizeof secret);

    if (!s->by_digest)
        s->by_digest = json_object();
    make_room(s, r, c, user);

    json_object_set_new(s->by_digest, digest_of(token.text, strlen(token.text)).text,
                        json_pack("{ss ss sI}", "user", user, "hash", user_record_get(c, user).hash,
                                  "expires_ns",
                                  (json_int_t)(io_now(r) + (uint64_t)SESSION_LIFE_S * NS_PER_S)));
    return token;
}

struct user_record sessions_find(const struct sessions *s, struct reactor *r,
                                 const struct catalog *c, const char *token)
{
    return user_of(json_object_get(s->by_digest, digest_of(token, strlen(token)).text), r, c);
}

void sessions_end(struct sessions *s, const char *token)
{
    json_object_del(s->by_digest, digest_of(token, strlen(token)).text);
}

void sessions_clear(struct sessions *s)
{
    json_decref(s->by_digest);
    s->by_digest = NULL;
}
