/* SPDX-License-Identifier: Apache-2.0 */
/* A write to stderr can sleep without limit: on a full pipe or socket, a stopped terminal, or a
 * file on a hung disk. O_NONBLOCK is no remedy, because it does not apply to files and would change
 * the file description for other processes too. So one thread does all writes.
 *
 * The lock is never held during a write. A full queue drops its oldest lines, so the last error
 * before an exit is always in the queue. */
#include "base/log/log_queue.h"

#include <errno.h>
#include <poll.h>
#include <pthread.h>
#include <stdatomic.h>
#include <time.h>
#include <unistd.h>

#include "base/log/log.h"
#include "base/log/log_file.h"
#include "base/util/thread.h"

static struct {
    bool started;
    log_notice_fn *format_notice;
    pthread_mutex_t lock;
    pthread_cond_t not_empty;
    uint64_t head, tail;        /* bytes ever appended and removed */
    char ring[LOG_QUEUE_BYTES]; /* each line is a uint16_t length followed by its bytes */
    /* The number of lines that are in the ring or being written. log_flush() reads it without the
     * lock. */
    atomic_uint pending;
    atomic_ullong dropped;
} queue = {.lock = PTHREAD_MUTEX_INITIALIZER, .not_empty = PTHREAD_COND_INITIALIZER};

static bool write_all(const char *p, size_t n)
{
    log_file_trim(STDERR_FILENO);

    while (n > 0) {
        ssize_t done = write(STDERR_FILENO, p, n);
        if (done < 0 && errno == EAGAIN) /* another process has set O_NONBLOCK */
            (void)poll(&(struct pollfd){.fd = STDERR_FILENO, .events = POLLOUT}, 1, -1);
        if (done < 0 && (errno == EINTR || errno == EAGAIN))
            continue;
        if (done <= 0)
            return false;

        p += done;
        n -= (size_t)done;
    }
    return true;
}

static void ring_append(const void *from, size_t n)
{
    for (size_t i = 0; i < n; i++)
        queue.ring[queue.head++ % LOG_QUEUE_BYTES] = ((const char *)from)[i];
}

static void ring_remove(void *to, size_t n)
{
    for (size_t i = 0; i < n; i++)
        ((char *)to)[i] = queue.ring[queue.tail++ % LOG_QUEUE_BYTES];
}

static size_t remove_oldest(char line[LOG_LINE_MAX_BYTES])
{
    uint16_t len;
    ring_remove(&len, sizeof len);
    ring_remove(line, len);
    return len;
}

static void *writer_thread(void *arg)
{
    char line[LOG_LINE_MAX_BYTES], notice[LOG_LINE_MAX_BYTES];
    uint64_t reported = 0;
    pthread_setname_np(pthread_self(), "qbd-log");
    /* A write to a hung disk cannot be interrupted, so this thread may outlive an exit. With a
     * descriptor table of its own it does not keep the daemon's sockets and file locks open
     * meanwhile. */
    (void)close_range(STDERR_FILENO + 1, ~0u, CLOSE_RANGE_UNSHARE);

    for (;;) {
        pthread_mutex_lock(&queue.lock);
        while (queue.head == queue.tail)
            pthread_cond_wait(&queue.not_empty, &queue.lock);
        size_t len = remove_oldest(line);
        uint64_t dropped = queue.dropped;
        pthread_mutex_unlock(&queue.lock);

        /* Report the dropped lines at the place where they are missing. */
        if (dropped > reported &&
            write_all(notice, queue.format_notice(notice, dropped - reported)))
            reported = dropped;

        if (!write_all(line, len))
            queue.dropped++;
        queue.pending--;
    }
    return NULL;
}

int log_queue_start(log_notice_fn *format_notice)
{
    assert(!queue.started);
    queue.format_notice = format_notice;
    int err = thread_start(writer_thread, NULL);
    queue.started = err == 0;
    return err;
}

void log_queue_put(const char *line, size_t len)
{
    char discarded[LOG_LINE_MAX_BYTES];
    uint16_t header = (uint16_t)len;

    if (!queue.started) {
        (void)write_all(line, len);
        return;
    }

    pthread_mutex_lock(&queue.lock);
    queue.pending++;

    /* Make room by dropping the oldest lines. */
    while (queue.head - queue.tail + sizeof header + len > LOG_QUEUE_BYTES) {
        remove_oldest(discarded);
        queue.dropped++;
        queue.pending--;
    }

    ring_append(&header, sizeof header);
    ring_append(line, len);
    pthread_mutex_unlock(&queue.lock);
    pthread_cond_signal(&queue.not_empty);
}

uint64_t log_dropped_lines(void)
{
    return queue.dropped;
}

void log_flush(void)
{
    for (unsigned ms = 0; queue.pending > 0 && ms < LOG_FLUSH_MS; ms++)
        nanosleep(&(struct timespec){.tv_nsec = NS_PER_MS}, NULL);
}
