/* SPDX-License-Identifier: Apache-2.0 */
/* See process.h. */
#include "tools/mirror/process.h"

#include <curl/curl.h>
#include <pthread.h>
#include <stdlib.h>

#include "base/uring/name_cache.h"
#include "base/util/parse.h"
#include "base/util/text.h"
#include "tools/lib/transfer/export.h"
#include "tools/lib/transfer/task.h"
#include "tools/mirror/run.h"
#include "tools/mirror/site.h"

static_assert(BATCHES_PER_TURN <= TASK_THREADS, "each worker has a thread");

struct process {
    struct mirror_io io;
    struct api_client api[TASK_THREADS];
    struct site_client site[TASK_THREADS];
    mirror_worker_fn *worker;
    void *user;
    pthread_mutex_t lock; /* A writer must use only one link. */
    struct export_spec spec;
    struct export_link link;
};

static struct process *process_of(struct mirror_io *io)
{
    return container_of(io, struct process, io);
}

static json_t *call(struct mirror_io *io, unsigned thread, const char *method, const char *path,
                    json_t *body, struct why *why)
{
    return api_client_call(&process_of(io)->api[thread], method, path, json_incref(body), why);
}

static void *ask(struct mirror_io *io, unsigned thread, json_t *body, size_t *ret_bytes,
                 struct why *why)
{
    return task_check(why) < 0 ? NULL
                               : site_ask(&process_of(io)->site[thread], body, ret_bytes, why);
}

static int write_batch(struct mirror_io *io, const struct mirror_target *t,
                       const struct mirror_batch *b, const uint8_t *data, struct why *why)
{
    struct process *p = process_of(io);

    pthread_mutex_lock(&p->lock);
    TEXT_SET(p->spec.title, t->name);
    TEXT_SET(p->spec.volume, t->name);
    TEXT_SET(p->spec.volume_id, t->id);
    TEXT_SET(p->spec.token, t->token);
    p->spec.size_bytes = t->size_bytes;

    int err = export_write_batch(&p->link, b, data, why);
    pthread_mutex_unlock(&p->lock);
    return err;
}

static int run_worker(void *user, uint64_t i, unsigned thread, struct why *why)
{
    const struct process *p = user;
    return p->worker(p->user, thread, why);
}

static int work(struct mirror_io *io, mirror_worker_fn *worker, void *user, struct why *why)
{
    struct process *p = process_of(io);
    p->worker = worker;
    p->user = user;

    /* All threads begin with the managers that the first thread has found to answer. */
    for (unsigned i = 1; i < TASK_THREADS; i++) {
        p->site[i].turn = p->site[0].turn;
        TEXT_SET(p->api[i].manager, p->api[0].manager);
    }

    task_begin(PROGRESS_NONE, 0);
    int err = task_run(BATCHES_PER_TURN, run_worker, p, why);
    export_close(&p->link);
    return err;
}

static void sleep_ms(struct mirror_io *io, unsigned ms)
{
    clock_sleep_ms(ms);
}

/* It covers all managers of the site, because the one that has answered may fail later. */
static json_t *look_up_names(struct mirror_io *io, bool is_patient)
{
    const struct join_token *token = &process_of(io)->site[0].token;
    json_t *answers = json_object();

    for (unsigned i = 0; i < token->n_managers; i++) {
        struct host_port parts;
        if (parse_host_port(token->manager[i], &parts) < 0)
            continue;

        if (is_patient)
            name_cache_refresh(parts.host);
        else
            (void)!name_cache_resolve(parts.host, &(struct name_ips){0});

        json_auto_t *all = name_cache_export();
        json_object_set(answers, parts.host, json_object_get(all, parts.host));
    }
    return answers;
}

int mirror_process_run(struct cluster_handle *c, const char *id, const char *site, struct why *why)
{
    struct process p = {{call, ask, write_batch, work, sleep_ms, name_cache_import, look_up_names},
                        .lock = PTHREAD_MUTEX_INITIALIZER,
                        .spec = {.cluster = c, .writes = true},
                        .link.spec = &p.spec};
    char words[WHY_MAX];
    struct node n;

    snprintf(words, sizeof words, "%s", site);
    char *addresses = words, *token = strsep(&addresses, " ");

    /* The leader has started this process, so the manager on this host is asked first. */
    for (uint32_t cursor = 0; book_next(c->book, ROLE_MANAGER, &cursor, &n);)
        if (strcmp(n.host, c->host) == 0)
            TEXT_SET(c->api.manager, n.client_address);

    for (unsigned i = 0; i < TASK_THREADS; i++) {
        p.api[i] = c->api;
        p.api[i].pool = curl_multi_init();
        (void)!site_open(&p.site[i], token, addresses, why); /* An order may need no site. */
    }

    int err = mirror_run(&p.io, id, why);

    for (unsigned i = 0; i < TASK_THREADS; i++) {
        curl_multi_cleanup(p.api[i].pool);
        site_close(&p.site[i]);
    }
    return err;
}
