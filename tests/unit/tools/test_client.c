/* SPDX-License-Identifier: Apache-2.0 */
/* Tests the NBD client of the qbd command. A server sends scripted replies, and records the bytes
 * that it receives. */

#include <netinet/in.h>
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <sys/socket.h>
#include <sys/time.h>
#include <sys/wait.h>
#include <unistd.h>

#include "tests/lib/test.h"
#include "tools/lib/admin/client_nbd.h"

#define TIMEOUT_MS 20000u
#define GO_BYTES 37u       /* the client's flags, and GO for "+device" with two information items */
#define STARTTLS_BYTES 20u /* likewise */

#define GREETING "NBDMAGICIHAVEOPT\0\1"
#define REPLY "\0\3\xe8\x89\4\x55\x65\xa9\0\0\0\7"
#define REFUSAL REPLY "\x80\0\0\2\0\0\0\4held"
#define CONSENT REPLY "\0\0\0\3\0\0\0\x0c\0\0\0\0\0\0\0\x10\0\0\0\1" REPLY "\0\0\0\1\0\0\0\0"
#define ABORT "IHAVEOPT\0\0\0\2\0\0\0\0"
#define NO_TLS "\0\3\xe8\x89\4\x55\x65\xa9\0\0\0\5\x80\0\0\1\0\0\0\4none"
#define DISC "\x25\x60\x95\x13\0\0\0\2\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0"

struct server {
    int listener;
    pthread_t thread;
    char address[32];
    size_t asked; /* so many bytes come before the answer */
    const char *answer;
    size_t answer_len;
    char heard[256]; /* behind them, to the end */
    ssize_t n;
};

static void *serve(void *user)
{
    struct server *s = user;
    char go[GO_BYTES];
    int fd = accept(s->listener, NULL, NULL);
    if (send(fd, GREETING, 18, 0) == 18 &&
        recv(fd, go, s->asked, MSG_WAITALL) == (ssize_t)s->asked &&
        send(fd, s->answer, s->answer_len, 0) > 0)
        s->n = recv(fd, s->heard, sizeof s->heard, MSG_WAITALL);
    close(fd);
    return NULL;
}

static void listen_at(struct server *s)
{
    struct sockaddr_in a = {.sin_family = AF_INET, .sin_addr = {htonl(INADDR_LOOPBACK)}};
    socklen_t size = sizeof a;
    assert_int_equal(bind(s->listener, (struct sockaddr *)&a, size), 0);
    assert_int_equal(listen(s->listener, 1), 0);
    assert_int_equal(getsockname(s->listener, (struct sockaddr *)&a, &size), 0);
    snprintf(s->address, sizeof s->address, "127.0.0.1:%u", ntohs(a.sin_port));
}

static void server_start(struct server *s, size_t asked, const char *answer, size_t len)
{
    *s = (struct server){.listener = socket(AF_INET, SOCK_STREAM, 0),
                         .asked = asked,
                         .answer = answer,
                         .answer_len = len};
    listen_at(s);
    assert_int_equal(pthread_create(&s->thread, NULL, serve, s), 0);
}

static void server_heard(struct server *s, const char *text, size_t len)
{
    pthread_join(s->thread, NULL);
    close(s->listener);
    assert_int_equal(s->n, len);
    assert_memory_equal(s->heard, text, len);
}

TEST(client_sends_abort_or_disc_before_closing)
{
    struct server s;
    struct nbd_export x;
    struct why why;
    server_start(&s, GO_BYTES, REFUSAL, sizeof REFUSAL - 1);
    assert_int_equal(client_nbd_open(s.address, 0, TIMEOUT_MS, &x, &why), -1);
    assert_string_equal(why.text, "held");
    server_heard(&s, ABORT, sizeof ABORT - 1);

    server_start(&s, GO_BYTES, CONSENT, sizeof CONSENT - 1);
    int fd = client_nbd_open(s.address, 0, TIMEOUT_MS, &x, &why);
    assert_true(fd >= 0 && x.size_bytes == 1 << 20 && x.flags == 1);
    client_nbd_leave(fd);
    server_heard(&s, DISC, sizeof DISC - 1);
}

TEST(probe_does_not_fall_back_to_plain_text)
{
    struct server s;
    struct why why;
    server_start(&s, STARTTLS_BYTES, NO_TLS, sizeof NO_TLS - 1);
    assert_int_equal(client_nbd_probe(s.address, "vol0", TIMEOUT_MS, &why), -1);
    assert_string_equal(why.text, "none");
    server_heard(&s, ABORT, sizeof ABORT - 1);
}

/* One connection fills a backlog of 0, so the next connect must wait for an accept. */
static void listen_with_full_backlog(struct server *s, struct stream *ret_first)
{
    struct why why;
    *s = (struct server){.listener = socket(AF_INET, SOCK_STREAM, 0)};
    listen_at(s);
    assert_int_equal(listen(s->listener, 0), 0);
    assert_int_equal(stream_open(ret_first, s->address, clock_now_ms() + TIMEOUT_MS, &why), 0);
    assert_int_equal(poll(&(struct pollfd){.fd = s->listener, .events = POLLIN}, 1, -1), 1);
}

TEST(a_connect_continues_after_a_suspension)
{
    struct server s;
    struct stream first, second;
    struct why why;
    int status;
    listen_with_full_backlog(&s, &first);

    pid_t child = fork();
    assert_true(child >= 0);
    if (child == 0)
        _exit(stream_open(&second, s.address, clock_now_ms() + TIMEOUT_MS, &why) == 0 ? 0 : 1);

    /* The first suspensions may come before the child has begun to connect. */
    for (int i = 0; i < 20; i++) {
        clock_sleep_ms(10);
        kill(child, SIGSTOP);
        assert_int_equal(waitpid(child, &status, WUNTRACED), child);
        assert_true(WIFSTOPPED(status));
        kill(child, SIGCONT);
    }

    close(accept(s.listener, NULL, NULL));
    assert_int_equal(waitpid(child, &status, 0), child);
    assert_int_equal(status, 0);

    stream_close(&first);
    close(s.listener);
}

static void do_nothing(int signo)
{
    (void)signo;
}

/* The handler of a transfer only sets its own flag, and does not call stream_cancel_all(). */
TEST(any_handled_signal_ends_a_connect)
{
    struct server s;
    struct stream first, second;
    struct why why;
    struct timeval period = {.tv_usec = 10000};
    listen_with_full_backlog(&s, &first);

    sigaction(SIGALRM, &(struct sigaction){.sa_handler = do_nothing, .sa_flags = SA_RESTART}, NULL);
    setitimer(ITIMER_REAL, &(struct itimerval){period, period}, NULL);
    int err = stream_open(&second, s.address, clock_now_ms() + TIMEOUT_MS, &why);
    setitimer(ITIMER_REAL, &(struct itimerval){0}, NULL);

    assert_int_equal(err, -1);
    assert_non_null(strstr(why.text, strerror(EINTR)));

    stream_close(&first);
    close(s.listener);
}

static void on_alarm(int signo)
{
    (void)signo;
    stream_cancel_all();
}

/* This test must run last, because it cancels all later waits. */
TEST(a_signal_ends_the_wait)
{
    struct server s = {.listener = socket(AF_INET, SOCK_STREAM, 0)};
    struct sigaction act = {.sa_handler = on_alarm};
    struct nbd_export x;
    struct why why;
    listen_at(&s); /* and never answers */
    sigaction(SIGALRM, &act, NULL);
    uint64_t began = clock_now_ms();
    alarm(1);
    assert_int_equal(client_nbd_open(s.address, 0, TIMEOUT_MS, &x, &why), -1);
    assert_true(clock_now_ms() - began < TIMEOUT_MS / 2);
    close(s.listener);
}
