/* SPDX-License-Identifier: Apache-2.0 */
/* See name_cache.h. Each lookup has a thread of its own, because getaddrinfo() has no time limit.
 *
 * Invariants:
 * - There is at most one lookup of a name at a time.
 * - Only a newer answer replaces a saved one. A failure never does, because a fallback name server
 *   often denies that an internal name exists. */
#include "base/uring/name_cache.h"

#include <arpa/inet.h>
#include <errno.h>
#include <netdb.h>
#include <pthread.h>
#include <stdlib.h>
#include <time.h>

#include "base/util/json.h"
#include "base/util/list.h"
#include "base/util/must.h"
#include "base/util/text.h"
#include "base/util/thread.h"

struct query {
    struct list link;
    unsigned n_owners; /* Its thread, and the callers that wait. */
    bool is_done;
    int error;
    struct name_ips found;
    char name[];
};

static struct {
    pthread_mutex_t lock; /* It protects the other fields and all queries. */
    pthread_cond_t query_done;
    struct list queries; /* Those that are not done. */
    /* Maps a name to {"ips": [TEXT], "since": the time at which this answer was first given}. */
    json_t *answers;
    bool is_slow; /* The name server was late, so callers with a saved answer do not wait. */
} cache = {.lock = PTHREAD_MUTEX_INITIALIZER};

/* ---- the lock ---- */

static void lock_before_fork(void)
{
    pthread_mutex_lock(&cache.lock);
}

static void unlock(void)
{
    pthread_mutex_unlock(&cache.lock);
}

static void forget_queries(void)
{
    list_init(&cache.queries);
    pthread_cond_init(&cache.query_done, NULL);
}

/* The threads of the queries do not exist in a child process. */
static void unlock_in_child(void)
{
    forget_queries();
    unlock();
}

static void set_up(void)
{
    cache.answers = json_object();
    forget_queries();
    pthread_atfork(lock_before_fork, unlock, unlock_in_child);
}

static void lock(void)
{
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    pthread_once(&once, set_up);
    pthread_mutex_lock(&cache.lock);
}

/* ---- the saved answers ---- */

static bool is_ip(const char *text)
{
    char bare[NAME_IP_BYTES];
    struct in6_addr ip;
    TEXT_SET(bare, text);
    bare[strcspn(bare, "%")] = 0;
    return inet_pton(AF_INET, text, &ip) == 1 || inet_pton(AF_INET6, bare, &ip) == 1;
}

/* Returns false if the answer is NULL or has no valid address. */
static bool read_answer(json_t *answer, struct name_ips *ret)
{
    struct name_ips saved = {.is_saved = true};
    size_t i;
    json_t *ip;
    json_array_foreach(json_object_get(answer, "ips"), i, ip)
        if (saved.n < NAME_IPS_MAX && json_is_string(ip) && is_ip(json_string_value(ip)))
            text_set(saved.ip[saved.n++], json_string_value(ip), NAME_IP_BYTES);

    if (saved.n > 0)
        *ret = saved;
    return saved.n > 0;
}

/* Another order is no change, because many name servers rotate the addresses. */
static void save_answer(const char *name, const struct name_ips *found)
{
    json_t *old = json_object_get(cache.answers, name), *old_ips = json_object_get(old, "ips");
    json_auto_t *ips = json_array();
    bool has_changed = json_array_size(old_ips) != found->n;
    for (unsigned i = 0; i < found->n; i++) {
        has_changed |= !json_has_text(old_ips, found->ip[i]);
        json_array_append_new(ips, json_string(found->ip[i]));
    }

    /* The new answer must count as newer even if the clock was set back. */
    uint64_t since_s = max_u64((uint64_t)time(NULL), json_count(old, "since") + 1);
    if (has_changed)
        json_object_set_new(cache.answers, name,
                            json_pack("{sO sI}", "ips", ips, "since", (json_int_t)since_s));
}

json_t *name_cache_export(void)
{
    lock();
    json_t *copy = json_deep_copy(cache.answers);
    unlock();
    return copy;
}

void name_cache_import(json_t *answers)
{
    const char *name;
    json_t *answer;
    struct name_ips ignored;

    lock();
    json_object_foreach(answers, name, answer) {
        uint64_t own_since_s = json_count(json_object_get(cache.answers, name), "since");
        if (json_count(answer, "since") > own_since_s && read_answer(answer, &ignored))
            json_object_set_new(cache.answers, name, json_deep_copy(answer));
    }
    unlock();
}

/* ---- asking the name server ---- */

/* The codes differ from those of connect(), so that a failed lookup is never reported as a fault of
 * the network. */
static int lookup_error(int gai_error, int system_error)
{
    /* glibc reports an unknown name when it had no descriptor to read /etc/hosts or to ask a name
     * server. */
    bool lacks_descriptor = system_error == EMFILE || system_error == ENFILE;
    bool has_system_error = gai_error == EAI_SYSTEM && system_error != 0 && system_error != EAGAIN;
    if (lacks_descriptor || has_system_error)
        return -system_error;
    if (gai_error == EAI_MEMORY)
        return -ENOMEM;

    bool has_no_answer = gai_error == EAI_AGAIN || gai_error == EAI_FAIL || gai_error == EAI_SYSTEM;
    return has_no_answer ? -EREMOTEIO : -ENXIO;
}

static int ask_name_server(const char *name, struct name_ips *found)
{
    struct addrinfo *list;
    errno = 0;
    int r = getaddrinfo(name, NULL, &(struct addrinfo){.ai_socktype = SOCK_STREAM}, &list);
    if (r != 0)
        return lookup_error(r, errno);

    for (const struct addrinfo *a = list; a && found->n < NAME_IPS_MAX; a = a->ai_next)
        found->n += getnameinfo(a->ai_addr, a->ai_addrlen, found->ip[found->n], NAME_IP_BYTES, NULL,
                                0, NI_NUMERICHOST) == 0;
    freeaddrinfo(list);
    return found->n > 0 ? 0 : -ENXIO;
}

static struct timespec end_of_patience(void)
{
    struct timespec t;
    clock_gettime(CLOCK_MONOTONIC, &t);
    uint64_t ns = (uint64_t)t.tv_nsec + NAME_PATIENCE_MS * NS_PER_MS;
    return (struct timespec){t.tv_sec + (time_t)(ns / NS_PER_S), (long)(ns % NS_PER_S)};
}

static bool has_passed(struct timespec t)
{
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec > t.tv_sec || (now.tv_sec == t.tv_sec && now.tv_nsec > t.tv_nsec);
}

static void release(struct query *q)
{
    if (--q->n_owners == 0)
        free(q);
}

static void *run_query(void *arg)
{
    struct query *q = arg;
    struct name_ips found = {0};
    struct timespec late = end_of_patience();
    int error = ask_name_server(q->name, &found);

    lock();
    if (!error)
        save_answer(q->name, &found);
    cache.is_slow = has_passed(late);

    q->found = found;
    q->error = error;
    q->is_done = true;
    list_remove(&q->link);
    release(q);
    pthread_cond_broadcast(&cache.query_done);
    unlock();
    return NULL;
}

/* Returns the running query for the name, or starts one. The caller must release it. */
static struct query *join_query(const char *name)
{
    list_for_each(l, &cache.queries) {
        struct query *q = container_of(l, struct query, link);
        if (strcmp(q->name, name) == 0) {
            q->n_owners++;
            return q;
        }
    }

    size_t size = strlen(name) + 1;
    struct query *q = must_calloc(1, sizeof *q + size);
    memcpy(q->name, name, size);
    q->error = thread_start(run_query, q);
    q->is_done = q->error != 0;
    q->n_owners = q->is_done ? 1 : 2;
    if (!q->is_done)
        list_push_back(&cache.queries, &q->link);
    return q;
}

static void wait_briefly(const struct query *q)
{
    struct timespec until = end_of_patience();
    while (!q->is_done && !cache.is_slow)
        if (pthread_cond_clockwait(&cache.query_done, &cache.lock, CLOCK_MONOTONIC, &until) != 0)
            cache.is_slow = true;
}

static int resolve(const char *host, bool is_patient, struct name_ips *ret)
{
    if (is_ip(host)) {
        *ret = (struct name_ips){.n = 1};
        TEXT_SET(ret->ip[0], host);
        return 0;
    }

    lock();
    struct query *q = join_query(host);
    if (!is_patient && json_object_get(cache.answers, host))
        wait_briefly(q);
    else
        while (!q->is_done)
            pthread_cond_wait(&cache.query_done, &cache.lock);

    int err = 0;
    if (q->is_done && !q->error)
        *ret = q->found;
    else if (!read_answer(json_object_get(cache.answers, host), ret))
        err = q->error;

    release(q);
    unlock();
    return err;
}

int name_cache_resolve(const char *host, struct name_ips *ret)
{
    return resolve(host, false, ret);
}

bool name_cache_recall(const char *host, struct name_ips *ret)
{
    lock();
    bool is_saved = read_answer(json_object_get(cache.answers, host), ret);
    unlock();
    return is_saved;
}

void name_cache_refresh(const char *host)
{
    resolve(host, true, &(struct name_ips){0});
}
