/* SPDX-License-Identifier: Apache-2.0 */
/* See calls.h. */
#include "manager/jobs/calls.h"

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/util/must.h"

struct call {
    struct api_request rq;
    char path[64 + NAME_MAX_BYTES];
    /* The call may outlast the request whose caller it stands for. */
    char host[NAME_MAX_BYTES];
    struct pki_digest key;
    struct session_token session;
};

struct calls {
    struct manager *manager;
    struct call *call[SNAPSHOT_VOLUMES_MAX];
    unsigned n_pending;
    bool is_abandoned; /* The last answer frees it. */
    struct timer timer;
    void (*done)(void *user);
    void *user;
};

static void on_timer(struct timer *timer)
{
    struct calls *all = container_of(timer, struct calls, timer);
    all->done(all->user);
}

struct calls *calls_new(struct manager *m)
{
    struct calls *all = must_calloc(1, sizeof *all);
    all->manager = m;
    all->timer.fn = on_timer;
    return all;
}

void calls_free(struct calls *all)
{
    if (!all)
        return;
    timer_cancel(all->manager->reactor, &all->timer);
    all->is_abandoned = true;
    if (all->n_pending > 0)
        return;

    for (unsigned i = 0; i < SNAPSHOT_VOLUMES_MAX; i++) {
        if (!all->call[i])
            continue;
        json_decref(all->call[i]->rq.query);
        json_decref(all->call[i]->rq.body);
        json_decref(all->call[i]->rq.response.json);
        free(all->call[i]);
    }
    free(all);
}

void calls_wait(struct calls *all, void (*done)(void *user), void *user)
{
    all->done = done;
    all->user = user;
    if (all->n_pending == 0)
        timer_set(all->manager->reactor, &all->timer, manager_now(all->manager));
}

static void on_answer(struct api_request *rq)
{
    struct calls *all = rq->user;
    all->n_pending--;

    /* A deletion has reached its goal if its subject does not exist. */
    if (rq->response.status == 404 && strcmp(rq->method, "DELETE") == 0)
        rq->response.status = 200;

    if (all->is_abandoned)
        calls_free(all);
    else if (all->done)
        calls_wait(all, all->done, all->user);
}

struct api_request *calls_add(struct calls *all, unsigned i, const char *method)
{
    assert(i < SNAPSHOT_VOLUMES_MAX && !all->call[i] && !all->done);
    struct call *call = all->call[i] = must_calloc(1, sizeof *call);
    all->n_pending++;

    call->rq = (struct api_request){.method = method,
                                    .path = call->path,
                                    .role = API_OPERATOR,
                                    .is_of_job = true,
                                    .without_event = true,
                                    .done = on_answer,
                                    .user = all,
                                    .manager = all->manager};
    return &call->rq;
}

struct api_request *calls_add_for(struct calls *all, unsigned i, const char *method,
                                  const struct api_request *caller)
{
    struct api_request *rq = calls_add(all, i, method);
    struct call *call = all->call[i];
    rq->role = caller->is_elevated ? API_CLIENT : caller->role;
    rq->is_of_job = rq->without_event = false;
    TEXT_SET(rq->token, caller->token);
    TEXT_SET(rq->address, caller->address);

    if (caller->host) {
        TEXT_SET(call->host, caller->host);
        rq->host = call->host;
    }
    if (caller->key) {
        call->key = *caller->key;
        rq->key = &call->key;
    }
    if (caller->session) {
        TEXT_SET(call->session.text, caller->session);
        rq->session = call->session.text;
    }
    return rq;
}

void calls_submit(struct api_request *rq, const char *path, ...)
{
    struct call *call = container_of(rq, struct call, rq);
    va_list args;
    va_start(args, path);
    vsnprintf(call->path, sizeof call->path, path, args);
    va_end(args);

    rq->manager->submit(rq->manager, rq);
}

const struct api_response *calls_response(const struct calls *all, unsigned i)
{
    static const struct api_response none;
    return all->call[i] ? &all->call[i]->rq.response : &none;
}

bool calls_may_pass(const struct api_response *failure)
{
    return failure->status == 503 || failure->status == 504;
}

const struct api_response *calls_find_failure(const struct calls *all)
{
    const struct api_response *found = NULL;
    for (unsigned i = 0; i < SNAPSHOT_VOLUMES_MAX; i++) {
        const struct api_response *r = calls_response(all, i);
        if (r->status >= 400 && (!found || calls_may_pass(found) > calls_may_pass(r)))
            found = r;
    }
    return found;
}
