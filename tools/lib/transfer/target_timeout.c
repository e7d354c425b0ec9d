/* SPDX-License-Identifier: Apache-2.0 */
/* A time limit for the calls of a target. No signal ends a system call on a hung network file
 * system, so each call runs on a thread of its own, which the caller can abandon. That thread uses
 * only copies of the arguments. */
#include "tools/lib/transfer/target.h"

#include <pthread.h>
#include <signal.h>
#include <stdlib.h>
#include <time.h>

#include "base/io/error.h"
#include "base/util/must.h"
#include "base/util/text.h"
#include "tools/lib/transfer/task.h"

#define TICK_MS 100u
#define CLEANUP_MS 5000u /* The limit for each call after an interrupted call. */

struct timed_target {
    struct target target, *inner;
    _Atomic unsigned timeout_ms, references;
    _Atomic unsigned n_hung; /* The calls that have timed out, and have not ended yet. */
};

struct call {
    enum { CALL_GET, CALL_PUT, CALL_REMOVE, CALL_LIST, CALL_SYNC } kind;
    struct timed_target *timed;
    char key[TARGET_KEY_BYTES];
    struct blob data;
    enum put_mode mode;
    size_t limit; /* The bytes of a file to read, or the files of a listing. */
    int err;
    struct why why;
    bool has_timed_out;
    _Atomic unsigned references, idle_ms;
    pthread_mutex_t lock; /* It protects `visit`, which is NULL once the call is abandoned. */
    target_visit *visit;
    void *user;
};

static _Thread_local struct call *running_call;

void target_note_progress(void)
{
    struct why ignored;
    if (running_call && task_check(&ignored) == 0) /* An interrupted call gets no more time. */
        running_call->idle_ms = 0;
    task_advance(0);
}

static void timed_release(struct target *t)
{
    struct timed_target *timed = container_of(t, struct timed_target, target);
    if (--timed->references > 0)
        return;
    timed->inner->ops->close(timed->inner);
    free(timed);
}

static struct call *call_new(struct target *t, const char *key, struct call arguments)
{
    struct call *c = must_realloc(NULL, sizeof *c);
    *c = arguments;
    c->timed = container_of(t, struct timed_target, target);
    c->timed->references++;
    c->references = 1;
    TEXT_SET(c->key, key);
    pthread_mutex_init(&c->lock, NULL);
    return c;
}

static void call_release(struct call *c)
{
    if (--c->references > 0)
        return;

    if (c->has_timed_out)
        c->timed->n_hung--;
    timed_release(&c->timed->target);
    free(c->data.p);
    free(c);
}

static void pass_entry(void *user, const struct target_entry *e)
{
    struct call *c = user;
    c->idle_ms = 0;
    pthread_mutex_lock(&c->lock);
    if (c->visit)
        c->visit(c->user, e);
    pthread_mutex_unlock(&c->lock);
}

static void *run_call(void *user)
{
    struct call *c = user;
    struct target *t = c->timed->inner;
    running_call = c;

    sigset_t all;
    sigfillset(&all);
    pthread_sigmask(SIG_BLOCK, &all, NULL); /* A blocked thread could not run the handler. */

    switch (c->kind) {
    case CALL_GET:
        c->err = t->ops->get(t, c->key, c->limit, &c->data, &c->why);
        break;
    case CALL_PUT:
        c->err = t->ops->put(t, c->key, &c->data, c->mode, &c->why);
        break;
    case CALL_REMOVE:
        c->err = t->ops->remove(t, c->key, &c->why);
        break;
    case CALL_LIST:
        c->err = t->ops->list(t, c->key, c->limit, pass_entry, c, &c->why);
        break;
    case CALL_SYNC:
        c->err = t->ops->sync(t, c->key, &c->why);
        break;
    }

    call_release(c);
    return NULL;
}

static bool ends_within_a_tick(pthread_t thread)
{
    struct timespec t;
    clock_gettime(CLOCK_REALTIME, &t);
    uint64_t ns = (uint64_t)t.tv_nsec + TICK_MS * NS_PER_MS;
    t = (struct timespec){t.tv_sec + (time_t)(ns / NS_PER_S), (long)(ns % NS_PER_S)};
    return pthread_timedjoin_np(thread, NULL, &t) == 0;
}

static int timed_out(const struct timed_target *timed, struct why *why)
{
    why_set(why, "%s has not answered for %u s; check its file system and its server",
            timed->target.name, timed->timeout_ms / 1000);
    return -ETIMEDOUT;
}

/* Runs the call on a new thread, and waits until it ends, times out or is interrupted. It counts
 * ticks, so that the time in which the process was stopped does not count. */
static int wait_for_call(struct call *c, struct why *why)
{
    pthread_t thread;
    c->references++;
    int err = -pthread_create(&thread, NULL, run_call, c);
    if (err) {
        c->references--;
        why_set(why, "cannot start a thread: %s", error_text_thread(err));
        return err;
    }

    while (!err && !ends_within_a_tick(thread)) {
        c->idle_ms += TICK_MS;
        unsigned idle_ms = c->idle_ms;
        if (idle_ms >= c->timed->timeout_ms || c->timed->n_hung > 0) {
            c->has_timed_out = true;
            c->timed->n_hung++;
            err = timed_out(c->timed, why);
        } else if (idle_ms >= CLEANUP_MS && task_check(why) < 0) {
            c->timed->timeout_ms = CLEANUP_MS;
            err = -EINTR;
        }
    }

    if (!err) {
        if (c->err)
            *why = c->why;
        return c->err;
    }

    /* The thread is abandoned. It must no longer call the visitor, whose data may be freed. */
    pthread_detach(thread);
    pthread_mutex_lock(&c->lock);
    c->visit = NULL;
    pthread_mutex_unlock(&c->lock);
    return err;
}

/* Releases the call. `ret` is NULL unless the call reads a file. */
static int perform(struct call *c, struct blob *ret, struct why *why)
{
    int err = c->timed->n_hung > 0 ? timed_out(c->timed, why) : wait_for_call(c, why);
    if (!err && ret) {
        *ret = c->data;
        c->data.p = NULL;
    }
    call_release(c);
    return err;
}

static int timed_get(struct target *t, const char *key, size_t max_bytes, struct blob *ret,
                     struct why *why)
{
    return perform(call_new(t, key, (struct call){.kind = CALL_GET, .limit = max_bytes}), ret, why);
}

static int timed_put(struct target *t, const char *key, const struct blob *data, enum put_mode mode,
                     struct why *why)
{
    struct blob copy = {must_realloc(NULL, data->len + 1), data->len};
    if (data->len > 0)
        memcpy(copy.p, data->p, data->len);
    return perform(call_new(t, key, (struct call){.kind = CALL_PUT, .data = copy, .mode = mode}),
                   NULL, why);
}

static int timed_remove(struct target *t, const char *key, struct why *why)
{
    return perform(call_new(t, key, (struct call){.kind = CALL_REMOVE}), NULL, why);
}

static int timed_list(struct target *t, const char *prefix, size_t max_files, target_visit *visit,
                      void *user, struct why *why)
{
    struct call arguments = {.kind = CALL_LIST, .limit = max_files, .visit = visit, .user = user};
    return perform(call_new(t, prefix, arguments), NULL, why);
}

static int timed_sync(struct target *t, const char *folder, struct why *why)
{
    return perform(call_new(t, folder, (struct call){.kind = CALL_SYNC}), NULL, why);
}

struct target *target_with_timeout(struct target *inner, unsigned timeout_ms)
{
    static const struct target_ops ops = {timed_get,  timed_put,  timed_remove,
                                          timed_list, timed_sync, timed_release};
    struct timed_target *timed = must_realloc(NULL, sizeof *timed);
    *timed = (struct timed_target){
        .target = *inner, .inner = inner, .timeout_ms = timeout_ms, .references = 1};
    timed->target.ops = &ops;
    return &timed->target;
}
