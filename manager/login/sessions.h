/* SPDX-License-Identifier: Apache-2.0 */
/* The sessions of the users who have logged in at this manager
 * (docs/guide/security.md#create-logins).
 *
 * Sessions exist only in memory. A session is valid only while its user's record has the hash of
 * the password with which it began. Hashes are salted, so setting a password or deleting the user
 * ends all sessions for good, even if another manager has made that change. */
#ifndef QBD_MANAGER_LOGIN_SESSIONS_H
#define QBD_MANAGER_LOGIN_SESSIONS_H

#include "manager/catalog/user_record.h"

#define SESSION_TOKEN_DIGITS 64u
#define SESSION_LIFE_S (12 * 3600u)
/* A further login ends the user's oldest session. */
#define SESSIONS_PER_USER_MAX 32u

struct session_token {
    char text[SESSION_TOKEN_DIGITS + 1]; /* Hexadecimal digits in lower case, or "". */
};

/* A zeroed struct has no sessions. */
struct sessions {
    json_t *by_digest; /* The digest of a token -> its session, with the oldest first. */
};

/* Begins a session of a user of the catalog, and returns its secret token. */
struct session_token sessions_begin(struct sessions *s, struct reactor *r, const struct catalog *c,
                                    const char *user);
/* Returns the record of the token's user. `exists` is false if it has no valid session. */
struct user_record sessions_find(const struct sessions *s, struct reactor *r,
                                 const struct catalog *c, const char *token);
void sessions_end(struct sessions *s, const char *token);
void sessions_clear(struct sessions *s);

#endif
