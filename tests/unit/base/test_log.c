/* SPDX-License-Identifier: Apache-2.0 */
/* Log lines and uuids as text. */
#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/resource.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/log/log.h"
#include "base/util/uuid.h"
#include "tests/lib/test.h"

TEST(a_uuid_is_formatted_and_parsed)
{
    struct uuid u, v;
    char text[37];
    for (unsigned i = 0; i < 16; i++)
        u.b[i] = (uint8_t)(i * 17);
    assert_string_equal(uuid_format(&u, text), "00112233-4455-6677-8899-aabbccddeeff");
    assert_int_equal(uuid_parse(text, &v), 0);
    assert_true(uuid_equal(&u, &v));
    assert_int_equal(uuid_parse("00112233-4455-6677-8899-AABBCCDDEEFF", &v), 0);
    assert_true(uuid_equal(&u, &v));
}

TEST(malformed_uuids_are_refused)
{
    static const char good[] = "00112233-4455-6677-8899-aabbccddeeff";
    struct uuid u, before;
    memset(&u, 0x5a, sizeof u);
    before = u;
    /* Try every truncation in a buffer of exactly that length, and replace every character. */
    for (size_t n = 0; n < 36; n++) {
        char *cut = malloc(n + 1);
        memcpy(cut, good, n);
        cut[n] = '\0';
        assert_int_equal(uuid_parse(cut, &u), -EINVAL);
        free(cut);
        char bad[sizeof good];
        memcpy(bad, good, sizeof good);
        bad[n] = 'g';
        assert_int_equal(uuid_parse(bad, &u), -EINVAL);
        bad[n] = good[n] == '-' ? '0' : '-';
        assert_int_equal(uuid_parse(bad, &u), -EINVAL);
    }
    assert_int_equal(uuid_parse("00112233-4455-6677-8899-aabbccddeeff ", &u), -EINVAL);
    assert_int_equal(uuid_parse("00112233445566778899aabbccddeeff", &u), -EINVAL);
    assert_true(uuid_equal(&u, &before));
}

struct lines {
    unsigned n;
    enum log_level level;
    char text[4096];
};

static void take_line(void *user, enum log_level level, const char *text)
{
    struct lines *l = user;
    l->n++;
    l->level = level;
    snprintf(l->text, sizeof l->text, "%s", text);
}

TEST(levels_and_lines)
{
    struct lines l = {0};
    log_open("test", LOG_INFO);
    log_set_sink(take_line, &l);
    log_debug("not wanted");
    assert_int_equal(l.n, 0);
    errno = 77;
    log_warning("%s refuses %d", "replica-1", 5);
    assert_int_equal(errno, 77);
    assert_int_equal(l.n, 1);
    assert_int_equal(l.level, LOG_WARNING);
    assert_string_equal(l.text, "replica-1 refuses 5");
    /* A peer's name cannot forge a line, and a long name is truncated. */
    log_error("%s", "a\nb\r\x1b[2J");
    assert_string_equal(l.text, "a b  [2J");
    static char big[10000];
    memset(big, 'x', sizeof big - 1);
    log_error("%s", big);
    assert_true(strlen(l.text) > 1000 && strlen(l.text) < 3000);
    log_set_sink(NULL, NULL);
}

static void write_to(const char *path, bool journal)
{
    if (journal)
        setenv("JOURNAL_STREAM", "1:2", 1);
    else
        unsetenv("JOURNAL_STREAM");
    assert_non_null(freopen(path, "w", stderr));
    log_open("qbd-replica", LOG_DEBUG);
    log_debug("hello %d", 1);
    static char big[10000];
    memset(big, 'x', sizeof big - 1);
    log_info("%s", big);
}

TEST(lines_go_to_stderr)
{
    char path[] = "/tmp/test_log.XXXXXX", line[4096];
    int saved = dup(2);
    assert_true(mkstemp(path) >= 0);
    for (int journal = 0; journal <= 1; journal++) {
        write_to(path, journal);
        FILE *f = fopen(path, "r");
        assert_non_null(fgets(line, sizeof line, f));
        int year, month, day, hour, minute, second, ms, at = 0;
        if (journal) {
            assert_string_equal(line, "<7>qbd-replica: hello 1\n");
        } else {
            assert_int_equal(sscanf(line, "%4d-%2d-%2dT%2d:%2d:%2d.%3dZ%n", &year, &month, &day,
                                    &hour, &minute, &second, &ms, &at),
                             7);
            assert_int_equal(at, 24);
            assert_string_equal(line + at, " qbd-replica debug: hello 1\n");
        }
        assert_non_null(fgets(line, sizeof line, f));
        assert_int_equal(line[strlen(line) - 1], '\n');
        assert_null(fgets(line, sizeof line, f));
        fclose(f);
    }
    dup2(saved, 2);
    close(saved);
    unlink(path);
}

#define FLOOD_LINES 20000u /* more than the queue and a pipe hold together */

enum ending { END_EXIT, END_ASSERTION };

/* qemu-user reports a fatal signal on stderr, and would wait forever if the pipe were full. This
 * much room suffices for its report, but not for a line of the flood. */
#define PIPE_ROOM_BYTES 64

static void nearly_fill(int pipe_fd)
{
    int n = fcntl(pipe_fd, F_GETPIPE_SZ) - PIPE_ROOM_BYTES;
    char *text;
    assert_int_equal(asprintf(&text, "%*s", n, "\n"), n);
    assert_int_equal(write(pipe_fd, text, (size_t)n), n);
    free(text);
}

/* Starts a process that logs into a pipe which is not being read. Returns when that process has
 * logged everything and is about to end. */
static pid_t start_flood(enum ending ending, FILE **ret_log)
{
    int lines[2], flooded[2];
    char byte;
    assert_int_equal(pipe(lines), 0);
    assert_int_equal(pipe(flooded), 0);
    nearly_fill(lines[1]);
    fflush(NULL);
    pid_t pid = fork();
    assert_true(pid >= 0);
    if (pid == 0) {
        alarm(60);
        setrlimit(RLIMIT_CORE, &(struct rlimit){0, 0});
        signal(SIGABRT, SIG_DFL);
        dup2(lines[1], STDERR_FILENO);
        log_open("test", LOG_INFO);
        if (log_start_writer() < 0)
            _exit(2);
        for (unsigned i = 0; i < FLOOD_LINES; i++)
            log_info("line %*u of the flood", PIPE_ROOM_BYTES, i);
        log_error("the last error");
        if (log_dropped_lines() == 0 || fcntl(STDERR_FILENO, F_GETFL) & O_NONBLOCK ||
            write(flooded[1], "x", 1) != 1)
            _exit(3);
        assert(ending != END_ASSERTION);
        exit(0);
    }
    close(lines[1]);
    close(flooded[1]);
    assert_int_equal(read(flooded[0], &byte, 1), 1);
    close(flooded[0]);
    *ret_log = fdopen(lines[0], "r");
    return pid;
}

static void expect_ending(pid_t pid, enum ending ending)
{
    int status;
    assert_int_equal(waitpid(pid, &status, 0), pid);
    assert_true(ending == END_EXIT ? status == 0
                                   : WIFSIGNALED(status) && WTERMSIG(status) == SIGABRT);
}

TEST(every_line_is_written_or_counted)
{
    for (enum ending ending = END_EXIT; ending <= END_ASSERTION; ending++) {
        FILE *log;
        char line[4096];
        unsigned long written = 0, dropped = 0;
        bool last_error = false, assertion = false;
        pid_t pid = start_flood(ending, &log);
        while (fgets(line, sizeof line, log)) {
            written += strstr(line, "of the flood") != NULL;
            if (strstr(line, "log lines were dropped"))
                dropped += strtoul(strstr(line, ": ") + 2, NULL, 10);
            last_error |= strstr(line, "the last error") != NULL;
            assertion |= strstr(line, "ending != END_ASSERTION") != NULL;
        }
        expect_ending(pid, ending);
        fclose(log);
        assert_true(dropped > 0 && last_error);
        assert_int_equal(written + dropped, FLOOD_LINES);
        assert_int_equal(assertion, ending == END_ASSERTION);
    }
}

TEST(a_stalled_reader_does_not_prevent_the_end)
{
    FILE *log[2];
    pid_t exits = start_flood(END_EXIT, &log[0]), aborts = start_flood(END_ASSERTION, &log[1]);
    expect_ending(exits, END_EXIT);
    expect_ending(aborts, END_ASSERTION);
    fclose(log[0]);
    fclose(log[1]);
}
