/* SPDX-License-Identifier: Apache-2.0 */
/* See task.h. */
#include "tools/lib/transfer/task.h"

#include <inttypes.h>
#include <malloc.h>
#include <pthread.h>
#include <signal.h>
#include <stdatomic.h>
#include <time.h>
#include <unistd.h>

#include "base/io/error.h"
#include "tools/lib/common/meter.h"

#define CHECK_MS 100u
#define NOTICE_MS 60000u /* Between two notices about a wait. */
#define JSON_LINE_MS 1000u
#define LINE_WIDTH 79
#define REUSED_BUFFER_MAX_BYTES (16 << 20)
#define FREE_HEAP_MAX_BYTES (32 << 20)

static atomic_int caught_signal;
static atomic_bool is_interrupted, has_failed;
static _Atomic uint64_t cleanup_until_ms; /* It is 0 unless a cleanup has a time limit. */

static struct {
    pthread_mutex_t lock;
    uint64_t bytes_per_s, next_us;
} pace = {.lock = PTHREAD_MUTEX_INITIALIZER};

static struct {
    enum progress_style style;
    const char *verb; /* NULL while no progress is shown. */
    uint64_t total_bytes, began_ms;
    _Atomic uint64_t done_bytes, json_line_ms, next_notice_ms;
    struct meter meter;
} progress;

/* ---- interruption ---- */

static void on_signal(int signo)
{
    caught_signal = signo;
    is_interrupted = true;
}

void task_begin(enum progress_style style, uint64_t rate_bytes_per_s)
{
    static const int signals[] = {SIGINT, SIGTERM, SIGHUP};
    struct sigaction action = {.sa_handler = on_signal, .sa_flags = SA_RESETHAND | SA_RESTART}, old;
    for (size_t i = 0; i < ARRAY_LEN(signals); i++)
        if (sigaction(signals[i], NULL, &old) == 0 && old.sa_handler != SIG_IGN)
            sigaction(signals[i], &action, NULL);

    /* Each pack gets new buffers. If the allocator returned them to the kernel, every page of a
     * transfer would cost a page fault. */
    mallopt(M_MMAP_THRESHOLD, REUSED_BUFFER_MAX_BYTES);
    mallopt(M_TRIM_THRESHOLD, FREE_HEAP_MAX_BYTES);

    progress.style = style;
    progress.json_line_ms = clock_now_ms();
    pace.bytes_per_s = rate_bytes_per_s;
}

void task_end(void)
{
    if (caught_signal)
        raise(caught_signal); /* A shell stops its script only if the command died of the signal. */
}

int task_check(struct why *why)
{
    uint64_t until_ms = cleanup_until_ms;
    bool is_overdue = caught_signal && until_ms != 0 && clock_now_ms() >= until_ms;
    return is_interrupted || is_overdue || has_failed ? why_set(why, "interrupted") : 0;
}

void task_ignore_signal(bool on)
{
    cleanup_until_ms = 0;
    is_interrupted = !on && caught_signal;
}

void task_ignore_signal_for(uint64_t ms)
{
    task_ignore_signal(true);
    cleanup_until_ms = clock_now_ms() + ms;
}

int task_sleep(uint64_t ms, struct why *why)
{
    for (uint64_t now = clock_now_ms(), until = now + ms; now < until; now = clock_now_ms()) {
        if (task_check(why) < 0)
            return -1;
        clock_sleep_ms((unsigned)min_u64(until - now, CHECK_MS));
    }
    return task_check(why);
}

int task_retry_after(uint64_t ms, uint64_t began_ms, const char *reason, struct why *why)
{
    uint64_t next_ms = progress.next_notice_ms, now = clock_now_ms();
    if (task_check(why) < 0)
        return -1;

    /* The exchange lets only one of the waiting threads print the notice. */
    if (progress.style != PROGRESS_NONE && now >= max_u64(began_ms + METER_LINE_MS, next_ms) &&
        atomic_compare_exchange_strong(&progress.next_notice_ms, &next_ms, now + NOTICE_MS))
        fprintf(stderr, "%swaiting: %-*s\n", isatty(STDERR_FILENO) ? "\r" : "",
                isatty(STDERR_FILENO) ? LINE_WIDTH : 0, reason);
    return task_sleep(ms, why);
}

int task_pace(uint64_t bytes, struct why *why)
{
    if (!pace.bytes_per_s)
        return task_check(why);

    /* Each caller reserves the next period of time for its bytes, and sleeps until its end. */
    uint64_t now_us = clock_now_ms() * 1000;
    pthread_mutex_lock(&pace.lock);
    pace.next_us = max_u64(pace.next_us, now_us) + bytes * 1000000 / pace.bytes_per_s;
    uint64_t until_ms = pace.next_us / 1000;
    pthread_mutex_unlock(&pace.lock);

    for (uint64_t now; (now = clock_now_ms()) < until_ms; task_advance(0))
        if (task_sleep(min_u64(until_ms - now, CHECK_MS), why) < 0)
            return -1;
    return task_check(why);
}

/* ---- progress ---- */

void task_expect(const char *verb, uint64_t total_bytes)
{
    progress.verb = verb;
    progress.total_bytes = total_bytes;
    progress.done_bytes = 0;
    progress.began_ms = clock_now_ms();
    progress.meter = (struct meter){stderr, .interval_ms = METER_LINE_MS};
}

void task_advance(uint64_t bytes)
{
    uint64_t last_ms = progress.json_line_ms, now = clock_now_ms();
    progress.done_bytes += bytes;
    if (progress.style == PROGRESS_JSON && now >= last_ms + JSON_LINE_MS &&
        atomic_compare_exchange_strong(&progress.json_line_ms, &last_ms, now))
        fprintf(stderr, "{\"done_bytes\":%" PRIu64 ",\"total_bytes\":%" PRIu64 "}\n",
                min_u64(progress.done_bytes, progress.total_bytes), progress.total_bytes);
}

/* ---- threads ---- */

struct run {
    task_step *step;
    void *user;
    uint64_t n;
    _Atomic uint64_t next;
    atomic_uint n_threads;
    struct why *why;
};

static void fail_run(struct run *r, const struct why *why)
{
    if (!atomic_exchange(&has_failed, true))
        *r->why = *why;
}

static void *work(void *user)
{
    struct run *r = user;
    struct why why;
    unsigned thread = r->n_threads++;
    for (uint64_t i; (i = r->next++) < r->n;) {
        if (task_check(&why) < 0 || r->step(r->user, i, thread, &why) < 0) {
            fail_run(r, &why);
            break;
        }
    }
    return NULL;
}

int task_run(uint64_t n, task_step *step, void *user, struct why *why)
{
    struct run r = {.step = step, .user = user, .n = n, .why = why};
    pthread_t threads[TASK_THREADS];
    unsigned started = 0;
    int err = 0;

    while (started < min_u64(n, TASK_THREADS) &&
           (err = pthread_create(&threads[started], NULL, work, &r)) == 0)
        started++;
    if (err && started == 0)
        return why_set(why, "cannot start a thread: %s", error_text_thread(-err));

    /* While it waits for the threads, this thread shows the progress once a second. */
    while (started > 0) {
        struct timespec until;
        clock_gettime(CLOCK_REALTIME, &until);
        until.tv_sec++;
        if (pthread_timedjoin_np(threads[started - 1], NULL, &until) == 0)
            started--;
        else if (progress.verb && progress.total_bytes > 0 && progress.style == PROGRESS_TEXT)
            meter_show(&progress.meter, "%s %s", progress.verb,
                       meter_text(progress.done_bytes, progress.total_bytes, progress.began_ms).s);
    }

    meter_erase(&progress.meter);
    if (progress.done_bytes >= progress.total_bytes)
        progress.verb = NULL;
    return atomic_exchange(&has_failed, false) ? -1 : 0;
}
