/* SPDX-License-Identifier: Apache-2.0 */
/* The routes of users and of their sessions (docs/guide/security.md#create-logins).
 *
 * Hashing a password takes tens of milliseconds, so a handler has its transport do that (see
 * api_password). The handler then runs a second time, and checks everything again. */
#include <inttypes.h>
#include <openssl/crypto.h>
#include <stdlib.h>

#include "base/util/must.h"
#include "base/util/parse.h"
#include "base/util/uuid.h"
#include "base/util/why.h"
#include "manager/control/revocation.h"
#include "manager/history/events.h"
#include "manager/login/throttle.h"
#include "manager/routes/routes.h"

#define PASSWORD_MIN_BYTES 8u
#define PASSWORD_MAX_BYTES 256u
#define MINUTE_NS (60 * NS_PER_S)

struct logins {
    struct sessions sessions;
    /* An attempt counts for its address. It also takes from the reserve of that address, or else
     * from the attempts that all share. Other addresses therefore cannot lock a user out. */
    struct throttle by_address, reserve, shared;
    /* Without these limits, any client could push all other events out of the log. */
    struct throttle success_events, failure_events;
    uint64_t n_unrecorded_failures;
};

struct logins *logins_new(void)
{
    struct logins *l = must_calloc(1, sizeof *l);
    *l = (struct logins){.by_address = {.burst = 10, .interval_ns = 10 * NS_PER_S},
                         .reserve = {.burst = 5, .interval_ns = 10 * MINUTE_NS},
                         .shared = {.burst = 30, .interval_ns = 3 * NS_PER_S},
                         .success_events = {.burst = 10, .interval_ns = 30 * MINUTE_NS},
                         .failure_events = {.burst = 5, .interval_ns = 30 * MINUTE_NS}};
    return l;
}

void logins_free(struct logins *l)
{
    sessions_clear(&l->sessions);
    free(l);
}

static enum api_role api_role_of(enum user_role role)
{
    switch (role) {
    case USER_VIEWER:
        return API_VIEWER;
    case USER_CSI:
        return API_CSI;
    case USER_OPERATOR:
        return API_OPERATOR;
    case USER_NONE:
    case USER_UNKNOWN:
        break;
    }
    return API_ANONYMOUS;
}

void logins_identify(struct api_request *rq)
{
    struct manager *m = rq->manager;
    struct user_record user =
        sessions_find(&m->logins->sessions, m->reactor, rq->catalog, rq->session);
    rq->role = api_role_of(user.role);
    TEXT_SET(rq->user_name, user.name);
}

/* Returns true if rq->password.hash is ready. Otherwise it ends this pass of the request. */
static bool request_hash(struct api_request *rq, const char *password, const char *setting)
{
    if (rq->password.hash[0])
        return true;

    rq->password.text = password;
    TEXT_SET(rq->password.setting, setting);
    api_reply(rq, API_STATUS_NEEDS_HASH, NULL);
    return false;
}

/* ---- sessions ---- */

/* The page offers the other managers when its own stops answering. */
static json_t *describe_managers(const struct manager *m)
{
    json_t *list = json_array(), *url;
    struct node n;
    for (uint32_t cursor = 0; book_next(m->book, ROLE_MANAGER, &cursor, &n);)
        if ((url = overview_page(m, &n.identity)))
            json_array_append_new(list, json_pack("{ss so}", "name", n.name, "url", url));
    return list;
}

static json_t *describe_session(const struct api_request *rq, const char *name)
{
    char cluster[37];
    return json_pack("{ss ss ss so}", "name", name, "role",
                     user_record_get(rq->catalog, name).role_name, "cluster",
                     uuid_format(book_cluster(rq->manager->book), cluster), "managers",
                     describe_managers(rq->manager));
}

/* All loopback addresses share one reserve, because any user of a manager's host can send from
 * millions of them. */
static const char *reserve_key(const struct api_request *rq)
{
    return strncmp(rq->address, "127.", strlen("127.")) == 0 ? "127." : rq->address;
}

/* An attempt counts before it is hashed, so that concurrent attempts cannot exceed the limits. */
static bool admit_attempt(struct api_request *rq)
{
    struct logins *l = rq->manager->logins;
    uint64_t now_ns = manager_now(rq->manager);
    uint64_t wait_ns = max_u64(throttle_wait_ns(&l->by_address, rq->address, now_ns),
                               min_u64(throttle_wait_ns(&l->reserve, reserve_key(rq), now_ns),
                                       throttle_wait_ns(&l->shared, "", now_ns)));

    if (wait_ns > 0) {
        api_fail(rq, 429, "too_many_logins",
                 "too many logins have failed; wait %" PRIu64 " s and try again",
                 wait_ns / NS_PER_S + 1);
        return false;
    }

    throttle_take(&l->by_address, rq->address, now_ns);
    rq->password.from_reserve = throttle_take(&l->reserve, reserve_key(rq), now_ns);
    if (!rq->password.from_reserve)
        throttle_take(&l->shared, "", now_ns);
    return true;
}

/* An unknown name is not recorded, because it may be a password in the wrong field. */
static void refuse_login(struct api_request *rq, const struct user_record *user)
{
    struct manager *m = rq->manager;
    struct logins *l = m->logins;
    struct why text;

    /* Failures beyond the limit are only counted, and the next event reports their number. */
    if (throttle_take(&l->failure_events, "", manager_now(m))) {
        why_set(&text, "a login as %s from %s has failed",
                user->exists ? user->name : "an unknown user", rq->address);
        if (l->n_unrecorded_failures)
            why_append(&text, "%" PRIu64 " more have failed since the last such event",
                       l->n_unrecorded_failures);
        l->n_unrecorded_failures = 0;
        events_add(
            m->reactor, rq->catalog,
            &(struct event){.severity = "warning", .code = "login_failed", .message = text.text});
    } else {
        l->n_unrecorded_failures++;
    }

    api_fail(rq, 401, "login_failed", "the name or the password is wrong");
}

static void accept_login(struct api_request *rq, const char *name)
{
    struct manager *m = rq->manager;
    struct logins *l = m->logins;

    /* Only failed attempts count against the limits. */
    throttle_refund(&l->by_address, rq->address);
    if (rq->password.from_reserve)
        throttle_refund(&l->reserve, reserve_key(rq));
    else
        throttle_refund(&l->shared, "");

    /* A login replaces the caller's present session. */
    if (rq->session)
        sessions_end(&l->sessions, rq->session);
    rq->response.sets_session = true;
    rq->response.session = sessions_begin(&l->sessions, m->reactor, rq->catalog, name);

    TEXT_SET(rq->user_name, name);
    rq->without_event = !throttle_take(&l->success_events, name, manager_now(m));
    api_reply(rq, 200, describe_session(rq, name));
}

void route_log_in(struct api_request *rq)
{
    const char *name, *password;

    /* The second pass has the hash, and must not count as another attempt. */
    if (!request_unpack(rq, "{ss ss}", "name", &name, "password", &password) ||
        (!rq->password.hash[0] && !admit_attempt(rq)))
        return;

    struct user_record user = user_record_get(rq->catalog, name);
    char expected[sizeof rq->password.hash];
    TEXT_SET(expected, user.hash);

    /* An unknown name costs a hash too, so that the time does not reveal which names exist. */
    if (strlen(password) <= PASSWORD_MAX_BYTES && !request_hash(rq, password, expected))
        return;

    if (expected[0] && CRYPTO_memcmp(expected, rq->password.hash, sizeof expected) == 0)
        accept_login(rq, name);
    else
        refuse_login(rq, &user);
}

static bool request_check_session(struct api_request *rq)
{
    if (rq->user_name[0])
        return true;
    api_fail(rq, 401, "login_required", "there is no session, or it has ended; log in");
    return false;
}

void route_get_session(struct api_request *rq)
{
    if (request_check_session(rq))
        api_reply(rq, 200, describe_session(rq, rq->user_name));
}

void route_log_out(struct api_request *rq)
{
    if (!request_check_session(rq))
        return;
    sessions_end(&rq->manager->logins->sessions, rq->session);
    rq->response.sets_session = rq->without_event = true;
    api_reply(rq, 200, json_pack("{ss}", "name", rq->user_name));
}

/* ---- users ---- */

static json_t *describe_user(const struct user_record *user)
{
    return json_pack("{ss ss ss so}", "name", user->name, "role", user->role_name, "created_by",
                     user->created_by.name, "created_at", record_show_time(user->created_s));
}

void route_list_users(struct api_request *rq)
{
    struct user_record user;
    json_t *list = json_array();
    for (struct catalog_cursor at = {0}; user_record_next(rq->catalog, &at, &user);)
        json_array_append_new(list, describe_user(&user));
    api_reply(rq, 200, health_sort(list));
}

/* Saves the record of a user with the hash of this password, or with none if it is NULL. */
static void store_user(struct api_request *rq, unsigned status, const char *name,
                       const char *password, struct user_record user)
{
    if (password &&
        (strlen(password) < PASSWORD_MIN_BYTES || strlen(password) > PASSWORD_MAX_BYTES)) {
        api_fail(rq, 400, "invalid", "a password must have %u to %u characters", PASSWORD_MIN_BYTES,
                 PASSWORD_MAX_BYTES);
        return;
    }
    if (password && !request_hash(rq, password, ""))
        return;

    user.hash = rq->password.hash;
    if (!request_check_stored(rq, user_record_save(rq->catalog, name, &user)))
        return;
    user = user_record_get(rq->catalog, name);
    json_t *reply = describe_user(&user);
    json_put_flag(reply, "changed", true);
    api_reply_when_durable(rq, status, reply);
}

/* A repeated request succeeds if the user has the same role and password. */
static void add_user_again(struct api_request *rq, const struct user_record *user, const char *role,
                           const char *password)
{
    char expected[sizeof rq->password.hash];
    TEXT_SET(expected, user->hash);
    if (user->role != user_role_parse(role)) {
        api_fail(rq, 409, "name_taken", "the user %s exists with the role %s; delete it first",
                 user->name, user->role_name);
        return;
    }
    if (strlen(password) <= PASSWORD_MAX_BYTES && !request_hash(rq, password, expected))
        return;

    if (CRYPTO_memcmp(expected, rq->password.hash, sizeof expected) != 0) {
        api_fail(rq, 409, "name_taken",
                 "the user %s exists with another password; to change that, " DO_SET_PASSWORD,
                 user->name, user->name);
        return;
    }

    json_t *reply = describe_user(user);
    json_put_flag(reply, "changed", false);
    rq->without_event = true;
    api_reply_when_durable(rq, 200, reply);
}

void route_add_user(struct api_request *rq)
{
    /* The configuration file has no passwords. */
    const char *name, *password = NULL, *role;
    if (!request_unpack(rq, rq->is_of_job ? "{ss s?s ss}" : "{ss ss ss}", "name", &name, "password",
                        &password, "role", &role) ||
        !request_check_name(rq, "user", name))
        return;

    struct party caller = request_party(rq);
    struct user_record present = user_record_get(rq->catalog, name), user = present;
    user.role = user_role_parse(role);
    user.created_by = (struct record_author){caller.text, caller.key};
    user.created_s = record_now_s(rq->manager->reactor);

    /* A user that a configuration has created gets its first password. */
    bool awaits_password = present.exists && !*present.hash && present.role == user.role;
    if (user.role == USER_UNKNOWN)
        api_fail(rq, 400, "invalid", "the role of a user must be operator, csi or viewer");
    else if (present.exists && !password)
        api_fail(rq, 409, "name_taken", "the user %s exists", name);
    else if (awaits_password)
        store_user(rq, 201, name, password, user);
    else if (present.exists)
        add_user_again(rq, &present, role, password);
    else if (json_object_size(catalog_all(rq->catalog, USER_KIND)) >= USERS_MAX)
        api_fail(rq, 507, "no_space", "a cluster can have at most %u users; delete one first",
                 USERS_MAX);
    else
        store_user(rq, 201, name, password, user);
}

static bool request_check_user(struct api_request *rq)
{
    if (user_record_get(rq->catalog, rq->argument).exists)
        return true;
    api_fail(rq, 404, "not_found", "there is no user %s; " SEE_USERS, rq->argument);
    return false;
}

void route_set_password(struct api_request *rq)
{
    const char *password;
    if (!request_check_user(rq) || !request_unpack(rq, "{ss}", "password", &password))
        return;

    struct party caller = request_party(rq);
    struct user_record user = user_record_get(rq->catalog, rq->argument);
    user.password_by = (struct record_author){caller.text, caller.key};
    store_user(rq, 200, rq->argument, password, user);
}

void route_delete_user(struct api_request *rq)
{
    if (!request_check_user(rq))
        return;

    json_t *removal = revocation_new(rq->argument);
    revocation_of_user(rq->manager, rq->argument, removal);
    catalog_delete(rq->catalog, USER_KIND, rq->argument);
    api_reply_when_durable(rq, 200, removal);
}
