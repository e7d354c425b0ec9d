/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The hand-over to TLS, and the records behind it: an NBD server that requires TLS, on the real
 * reactor (the simulator has no TLS), with both ends of the connection within it.
 *
 * An input's first byte says who the client is (enum client), and in which pieces its bytes come.
 * For a client without a key, the rest is all that the client sends. One with a key asks for
 * STARTTLS and shakes hands; the rest are steps: a byte for what (enum step), one for how long, and
 * so many.
 *
 * No request reaches the export from a client without a key, or after a record that was sealed
 * incorrectly. All that the server says behind the handshake can be opened by OpenSSL. Nothing
 * stays when the client has gone.
 */
#include <openssl/err.h>
#include <openssl/ssl.h>
#include <sys/mman.h>
#include <unistd.h>

#include "base/log/log.h"
#include "base/tls/stream.h"
#include "base/uring/uring.h"
#include "nbdserver/nbd/conn.h"
#include "base/proto/nbd.h"
#include "tests/fuzz/fuzz.h"
#include "tests/nbd/memory_export.h"

#define QUIET_ITERATIONS 6 /* after so many in which nothing moved, nothing will */

enum client { NO_KEY, KEY_AES, KEY_CHACHA, KEY_TLS_1_2, CLIENTS };
enum step {
    STEP_DATA,
    STEP_PADDED_DATA,
    STEP_LONG_DATA,
    STEP_KEY_UPDATE,
    STEP_SPOILT,
    STEP_UNSEALED,
    STEPS
};

/* The same for all inputs. */
static struct reactor *reactor;
static struct listener *listener;
static struct nbd_server server;
static struct memory_export disk;
static SSL_CTX *context;

struct connection {
    struct conn *conn; /* NULL: closed */
    size_t piece;
    SSL *ssl;
    bool forged;
};

static size_t on_data(struct conn *c, const uint8_t *data, size_t len)
{
    const struct connection *s = c->user;
    BIO_write(SSL_get_rbio(s->ssl), data, (int)len);
    return len;
}

static void on_closed(struct conn *c, int err)
{
    ((struct connection *)c->user)->conn = NULL;
}

static void on_accept(struct listener *l, struct conn *c)
{
    nbd_server_accept(&server, c);
}

static unsigned give_key(SSL *ssl, const char *hint, char *name, unsigned name_max,
                         unsigned char *key, unsigned key_max)
{
    snprintf(name, name_max, "fuzz");
    memset(key, 0xab, 16);
    return 16;
}

static void set_up(void)
{
    static struct export *exports[] = {&disk.x};
    struct why cause;
    char keys[32];
    const char *why;
    int fd = memfd_create("keys", 0);
    MUST(dprintf(fd, "fuzz:abababababababababababababababab\n") > 0);
    snprintf(keys, sizeof keys, "/proc/self/fd/%d", fd);
    log_open("fuzz_tls", LOG_ERROR);
    MUST(uring_reactor_new(&(struct uring_options){.arena_limit_bytes = 256u << 20}, &reactor,
                           &why) == 0);
    nbd_server_init(&server, reactor);
    static struct memory_directory directory;
    server.directory = memory_directory_init(&directory, exports, 1);
    server.tls_required = true;
    MUST(tls_new(&(struct tls_options){.psk_file = keys}, &server.tls, &cause) == 0);
    MUST(io_listen(reactor, "127.0.0.1:0", on_accept, NULL, &listener) == 0);
    context = SSL_CTX_new(TLS_client_method());
    SSL_CTX_set_num_tickets(context, 0);
    SSL_CTX_set_psk_client_callback(context, give_key);
    MUST(SSL_CTX_set_cipher_list(context, "ECDHE-PSK-CHACHA20-POLY1305"));
}

static unsigned polls_left;

static void on_poll_timer(struct timer *t)
{
    if (--polls_left == 0)
        reactor->stopping = true;
    else
        timer_set(reactor, t, io_now(reactor) + 1);
}

/* Enters the kernel and handles its completions. A timer that is due keeps it from waiting. */
static void poll_reactor(void)
{
    static struct timer timer = {.fn = on_poll_timer};
    polls_left = 2;
    reactor->stopping = false;
    timer_set(reactor, &timer, io_now(reactor));
    MUST(uring_reactor_run(reactor) == 0);
}

static void settle(struct connection *s)
{
    for (uint64_t quiet = 0, before = 0; quiet < QUIET_ITERATIONS;) {
        poll_reactor();
        uint64_t now = BIO_number_written(SSL_get_rbio(s->ssl)) + server.requests;
        quiet = now == before ? quiet + 1 : 0;
        before = now;
    }
}

static void say(struct connection *s, const uint8_t *bytes, size_t len)
{
    size_t piece = s->piece + len / 64;
    for (size_t at = 0; at < len && s->conn; at += piece) {
        conn_send(
            s->conn,
            &(struct segment){NULL, bytes + at, (uint32_t)(len - at < piece ? len - at : piece)},
            1);
        poll_reactor();
    }
    settle(s);
}

static void say_what_openssl_wrote(struct connection *s)
{
    char *bytes;
    long len = BIO_get_mem_data(SSL_get_wbio(s->ssl), &bytes);
    say(s, (const uint8_t *)bytes, (size_t)len);
    (void)BIO_reset(SSL_get_wbio(s->ssl));
}

/* Its first words of TLS stand right behind the option. */
static void shake_hands(struct connection *s, enum client who)
{
    static const char starttls[] = "\0\0\0\3IHAVEOPT\0\0\0\5\0\0\0\0";
    uint8_t greeting[sizeof(struct nbd_greeting)], plain[sizeof(struct nbd_option_reply)];
    MUST(BIO_read(SSL_get_rbio(s->ssl), greeting, sizeof greeting) == sizeof greeting);
    MUST(SSL_set_ciphersuites(s->ssl, who == KEY_AES ? "TLS_AES_128_GCM_SHA256"
                                                     : "TLS_CHACHA20_POLY1305_SHA256"));
    SSL_set_max_proto_version(s->ssl, who == KEY_TLS_1_2 ? TLS1_2_VERSION : TLS1_3_VERSION);
    BIO_write(SSL_get_wbio(s->ssl), starttls, sizeof starttls - 1);
    SSL_connect(s->ssl);
    say_what_openssl_wrote(s);
    MUST(BIO_read(SSL_get_rbio(s->ssl), plain, sizeof plain) == sizeof plain);
    SSL_connect(s->ssl);
    say_what_openssl_wrote(s);
    MUST(SSL_connect(s->ssl) == 1);
}

/* Encrypts `content` (at least one byte of it) and returns the length of the records. */
static size_t seal_wrap(struct connection *s, uint8_t *record, size_t room, const uint8_t *content,
                        size_t len)
{
    MUST(SSL_write(s->ssl, content, len ? (int)len : 1) > 0);
    return (size_t)BIO_read(SSL_get_wbio(s->ssl), record, (int)room);
}

static void take_step(struct connection *s, struct input *in)
{
    uint8_t content[TLS_CONTENT_MAX] = {0}, record[TLS_CONTENT_MAX + 64];
    uint8_t what = input_byte(in), how = what / STEPS;
    size_t len = input_byte(in);
    uint64_t submitted = disk.submitted;
    input_take(in, content, len);
    switch (what % STEPS) {
    case STEP_DATA:
        len = seal_wrap(s, record, sizeof record, content, len);
        break;
    case STEP_PADDED_DATA:
        MUST(SSL_set_block_padding(s->ssl, 16u * how));
        len = seal_wrap(s, record, sizeof record, content, len);
        break;
    case STEP_LONG_DATA:
        len = seal_wrap(s, record, sizeof record, content, TLS_CONTENT_MAX - 300u * how);
        break;
    case STEP_KEY_UPDATE:
        if (SSL_version(s->ssl) == TLS1_3_VERSION)
            MUST(SSL_key_update(s->ssl,
                                how & 1 ? SSL_KEY_UPDATE_REQUESTED : SSL_KEY_UPDATE_NOT_REQUESTED));
        len = seal_wrap(s, record, sizeof record, content, len);
        break;
    case STEP_SPOILT:
        len = seal_wrap(s, record, sizeof record, content, len);
        record[how % len] ^= (uint8_t)(1 << len % 8);
        s->forged = true;
        break;
    default:
        memcpy(record, content, len);
        s->forged |= len > 0;
    }
    say(s, record, len);
    MUST(!s->forged || disk.submitted == submitted);
}

static void open_all_that_came(struct connection *s)
{
    uint8_t content[TLS_CONTENT_MAX];
    ERR_clear_error();
    while (SSL_read(s->ssl, content, sizeof content) > 0)
        ;
    unsigned long e = ERR_get_error();

    MUST(e == 0 || ERR_GET_REASON(e) >= SSL_AD_REASON_OFFSET); /* an alert */
}

static bool is_released(const struct connection *s)
{
    return !s->conn && server.n_connections == 0 && server.requests_out == 0 &&
           arena_used_bytes(reactor->arena) == 0;
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static const struct conn_handler handler = {.on_data = on_data, .on_closed = on_closed};
    if (!reactor)
        set_up();
    struct input in = {data, size};
    uint8_t first = input_byte(&in);
    struct connection s = {.piece = first / CLIENTS ? first / CLIENTS : 1u << 20,
                           .ssl = SSL_new(context)};
    SSL_set_bio(s.ssl, BIO_new(BIO_s_mem()), BIO_new(BIO_s_mem()));
    memory_export_init(&disk, reactor, "memory", 200000);
    MUST(io_connect(reactor, listener->address, &handler, &s, &s.conn) == 0);
    while (s.conn && BIO_number_written(SSL_get_rbio(s.ssl)) == 0)
        poll_reactor(); /* until the greeting has arrived */
    if (first % CLIENTS == NO_KEY) {
        say(&s, in.p, in.left);
        MUST(disk.submitted == 0);
    } else {
        shake_hands(&s, first % CLIENTS);
        while (in.left > 0 && s.conn)
            take_step(&s, &in);
        open_all_that_came(&s);
    }
    if (s.conn)
        conn_close(s.conn);
    for (uint64_t until_ns = io_now(reactor) + 30 * NS_PER_S; !is_released(&s);) {
        MUST(io_now(reactor) < until_ns);
        poll_reactor();
    }
    memory_export_free(&disk);
    SSL_free(s.ssl);
    return 0;
}
