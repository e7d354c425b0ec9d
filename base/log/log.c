/* SPDX-License-Identifier: Apache-2.0 */
/* The process's log. Each line is one write(2), so that the lines of several daemons do not mix on
 * one terminal or file. The log has process-wide state because a process has only one stderr. */
#include "base/log/log.h"

#include <errno.h>
#include <signal.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>

#include "base/log/log_queue.h"
#include "base/redact/redact.h"
#include "base/util/units.h"
#include "base/util/utf8.h"

static struct {
    char name[NAME_MAX_BYTES];
    enum log_level max;
    bool journal;
    void (*sink)(void *user, enum log_level level, const char *text);
    void *user;
} the_log = {.name = "qbd", .max = LOG_INFO};

void log_open(const char *name, enum log_level max)
{
    snprintf(the_log.name, sizeof the_log.name, "%s", name);
    the_log.max = max;
    the_log.journal = getenv("JOURNAL_STREAM") != NULL;
}

void log_set_sink(void (*sink)(void *user, enum log_level level, const char *text), void *user)
{
    the_log.sink = sink;
    the_log.user = user;
}

static const char *level_name(enum log_level level)
{
    switch (level) {
    case LOG_ERROR:
        return "error";
    case LOG_WARNING:
        return "warning";
    case LOG_INFO:
        return "info";
    case LOG_DEBUG:
        return "debug";
    }
    return "?";
}

/* Formats a line's prefix and returns its length. The journal records the time itself, so only a
 * terminal or a file gets a timestamp. */
static size_t format_prefix(char *to, size_t cap, enum log_level level)
{
    if (the_log.journal)
        return (size_t)snprintf(to, cap, "<%d>%s: ", (int)level, the_log.name);

    struct timespec ts;
    clock_gettime(CLOCK_REALTIME, &ts);
    return (size_t)snprintf(to, cap, "%.19s.%03ldZ %s %s: ", units_time((uint64_t)ts.tv_sec).s,
                            ts.tv_nsec / 1000000, the_log.name, level_name(level));
}

void log_write(enum log_level level, const char *fmt, ...)
{
    if (level > the_log.max)
        return;

    int saved_errno = errno;
    char line[LOG_LINE_MAX_BYTES];
    size_t prefix = the_log.sink ? 0 : format_prefix(line, sizeof line, level);

    va_list ap;
    va_start(ap, fmt);
    int n = vsnprintf(line + prefix, sizeof line - prefix - 1, fmt, ap);
    va_end(ap);
    if (n < 0)
        line[prefix] = '\0';

    utf8_blank_controls(line + prefix, 0); /* A peer's text must not forge a line. */
    redact_message(line + prefix);

    if (the_log.sink) {
        the_log.sink(the_log.user, level, line);
    } else {
        size_t len = strlen(line);
        line[len++] = '\n';
        log_queue_put(line, len);
    }

    errno = saved_errno;
}

static size_t format_drop_notice(char line[LOG_LINE_MAX_BYTES], uint64_t count)
{
    size_t n = format_prefix(line, LOG_LINE_MAX_BYTES, LOG_WARNING);
    return n + (size_t)snprintf(line + n, LOG_LINE_MAX_BYTES - n,
                                "%llu log lines were dropped here because stderr did not accept "
                                "them; check the reader of the log, or its disk\n",
                                (unsigned long long)count);
}

static ssize_t write_stdio(void *cookie, const char *bytes, size_t len)
{
    for (size_t at = 0; at < len; at += LOG_LINE_MAX_BYTES)
        log_queue_put(bytes + at, len - at < LOG_LINE_MAX_BYTES ? len - at : LOG_LINE_MAX_BYTES);
    return (ssize_t)len;
}

static void on_crash(int signo)
{
    log_flush();
    /* Restore the default action only after the flush. Otherwise a second crashing thread would end
     * the process before the reason is written. */
    signal(signo, SIG_DFL);
    raise(signo);
}

static void flush_on_crash(int signo)
{
    struct sigaction before, action = {.sa_handler = on_crash};
    if (sigaction(signo, NULL, &before) == 0 &&
        before.sa_handler == SIG_DFL) /* a sanitizer keeps its own handler */
        sigaction(signo, &action, NULL);
}

int log_start_writer(void)
{
    static const int crashes[] = {SIGABRT, SIGSEGV, SIGBUS, SIGFPE, SIGILL};
    tzset(); /* otherwise the first line's gmtime_r() reads /etc/localtime */

    FILE *queued = fopencookie(NULL, "w", (cookie_io_functions_t){.write = write_stdio});
    int err = queued ? log_queue_start(format_drop_notice) : -ENOMEM;
    if (err) {
        log_error("cannot start the thread that writes the log: %s; check the limits of memory and "
                  "of threads (ulimit -u, TasksMax=)",
                  strerror(-err));
        if (queued)
            fclose(queued);
        return err;
    }

    /* From now on, stdio's stderr writes into the queue too. */
    setvbuf(queued, NULL, _IONBF, 0);
    stderr = queued;

    atexit(log_flush);
    for (unsigned i = 0; i < ARRAY_LEN(crashes); i++)
        flush_on_crash(crashes[i]);
    return 0;
}
