/* SPDX-License-Identifier: Apache-2.0 */
/* Tests TLS on the real reactor against OpenSSL's client: which peers are admitted, with which
 * identity, and how the others are refused. */

#include <errno.h>
#include <openssl/err.h>
#include <openssl/pem.h>
#include <openssl/ssl.h>
#include <poll.h>
#include <pthread.h>
#include <sys/socket.h>
#include <sys/un.h>

#include "base/wire/wire.h"
#include "tests/lib/base/tls_fixture.h"
#include "tests/lib/test.h"

/* ---- the client, in a thread of its own ---- */

struct caller {
    const char *party; /* The path of its certificate in the test directory, or NULL. */
    int version;       /* 0 selects the highest. */
    const char *psk;   /* The PSK identity. The key is 16 times key_byte. */
    uint8_t key_byte;
    const char *suites; /* of TLS 1.3; NULL: all */
    const char *raw;    /* It sends this instead of a handshake. */
    size_t raw_len;
    bool hangs; /* It then waits for the server. */
    bool deaf;  /* It reads nothing, sends an invalid record, and waits for the close. */
    /* The results. */
    bool greeted; /* The server has echoed "hello". */
    pthread_t thread;
};

static struct caller *current; /* For OpenSSL's callbacks, which have no user pointer. */

static unsigned give_key(SSL *ssl, const char *hint, char *name, unsigned name_max,
                         unsigned char *key, unsigned key_max)
{
    snprintf(name, name_max, "%s", current->psk);
    memset(key, current->key_byte, 16);
    return 16;
}

/* A key of TLS 1.3 for a suite that the server's keys are not for. */
static int give_session(SSL *ssl, const EVP_MD *md, const unsigned char **id, size_t *id_len,
                        SSL_SESSION **session)
{
    uint8_t key[48];
    memset(key, current->key_byte, sizeof key);
    const unsigned char aes256[] = {0x13, 0x02};
    SSL_SESSION *s = SSL_SESSION_new();
    assert_true(SSL_SESSION_set1_master_key(s, key, sizeof key) &&
                SSL_SESSION_set_cipher(s, SSL_CIPHER_find(ssl, aes256)) &&
                SSL_SESSION_set_protocol_version(s, TLS1_3_VERSION));
    *id = (const unsigned char *)current->psk;
    *id_len = strlen(current->psk);
    *session = s;
    return 1;
}

static SSL_CTX *caller_context(const struct caller *c)
{
    char path[300];
    SSL_CTX *ctx = SSL_CTX_new(TLS_client_method());
    SSL_CTX_set_cipher_list(ctx, "ALL:@SECLEVEL=0");
    if (c->version) {
        SSL_CTX_set_min_proto_version(ctx, c->version);
        SSL_CTX_set_max_proto_version(ctx, c->version);
    }
    if (c->suites) {
        SSL_CTX_set_ciphersuites(ctx, c->suites);
        SSL_CTX_set_psk_use_session_callback(ctx, give_session);
    } else if (c->psk) {
        SSL_CTX_set_psk_client_callback(ctx, give_key);
    }
    if (c->party) {
        snprintf(path, sizeof path, "%s/client-cert.pem", in_dir(c->party));
        assert_int_equal(SSL_CTX_use_certificate_file(ctx, path, SSL_FILETYPE_PEM), 1);
        snprintf(path, sizeof path, "%s/client-key.pem", in_dir(c->party));
        assert_int_equal(SSL_CTX_use_PrivateKey_file(ctx, path, SSL_FILETYPE_PEM), 1);
    }
    return ctx;
}

static void speak(struct caller *c, int fd)
{
    char back[5] = "";
    SSL_CTX *ctx = caller_context(c);
    SSL *ssl = SSL_new(ctx);
    SSL_set_fd(ssl, fd);
    c->greeted = SSL_connect(ssl) == 1 && SSL_write(ssl, "hello", 5) == 5;
    if (c->greeted && c->deaf) {
        poll(&(struct pollfd){.fd = fd, .events = POLLIN}, 1, -1);
        (void)!send(fd, "no record", 9, MSG_NOSIGNAL);
        poll(&(struct pollfd){.fd = fd}, 1, -1);
    }
    c->greeted =
        c->greeted && !c->deaf && SSL_read(ssl, back, 5) == 5 && memcmp(back, "hello", 5) == 0;
    SSL_free(ssl);
    SSL_CTX_free(ctx);
}

static void *call(void *arg)
{
    struct caller *c = arg;
    struct sockaddr_un un = {.sun_family = AF_UNIX};
    char byte[64];
    snprintf(un.sun_path, sizeof un.sun_path, "%s", in_dir("socket"));
    int fd = socket(AF_UNIX, SOCK_STREAM, 0);
    if (connect(fd, (struct sockaddr *)&un, sizeof un) < 0)
        return NULL;
    if (c->raw) {
        (void)!send(fd, c->raw, c->raw_len, MSG_NOSIGNAL);
        while (c->hangs && recv(fd, byte, sizeof byte, 0) > 0)
            ;
    } else {
        speak(c, fd);
    }
    close(fd);
    return NULL;
}

/* ---- the server ---- */

static struct tls *credentials;
static struct listener *listener;
static struct tls_identity seen;
static char why[200];
static int closed_err;
static unsigned n_closed, n_heard;
static uint32_t more; /* so many bytes follow the answer */

static size_t on_data(struct conn *c, const uint8_t *data, size_t len)
{
    assert_non_null(c->identity);
    seen = *c->identity;
    n_heard++;
    static const uint8_t zeroes[16 << 20];
    assert_true(more <= sizeof zeroes);
    conn_send(c,
              (struct segment[]){{.ptr = data, .len = (uint32_t)len}, {.ptr = zeroes, .len = more}},
              2);
    return len;
}

static void on_closed(struct conn *c, int err)
{
    closed_err = err;
    snprintf(why, sizeof why, "%s", c->why ? c->why : "");
    n_closed++;
    reactor->stopping = true;
}

static const struct conn_handler handler = {.on_data = on_data, .on_closed = on_closed};

static void on_accept(struct listener *l, struct conn *c)
{
    c->handler = &handler;
    conn_start_tls(c, credentials);
}

static void serve(struct tls *t)
{
    char address[300];
    credentials = t;
    snprintf(address, sizeof address, "unix:%s", in_dir("socket"));
    assert_int_equal(io_listen(reactor, address, on_accept, NULL, &listener), 0);
}

static void end(void)
{
    listener_close(listener);
    reactor->stopping = true;
    assert_int_equal(uring_reactor_run(reactor), 0);
    tls_free(credentials);
}

/* Serves one client until its connection closes. */
static void take_call(struct caller *c)
{
    memset(&seen, 0, sizeof seen);
    current = c;
    pthread_create(&c->thread, NULL, call, c);
    run();
    pthread_join(c->thread, NULL);
}

static void expect_admission(struct caller c)
{
    take_call(&c);
    if (!c.greeted)
        fail_msg("the client is refused: %s", why);
}

static void expect_refusal(struct caller c, const char *text)
{
    n_heard = 0;
    take_call(&c);
    assert_false(c.greeted);
    assert_int_equal(n_heard, 0);
    assert_int_equal(closed_err, -EPROTO);
    if (!strstr(why, text))
        fail_msg("\"%s\" does not say \"%s\"", why, text);
}

static struct tls *nbd_credentials(bool any_client)
{
    struct why cause;
    char dir[200], keys[200];
    snprintf(dir, sizeof dir, "%s/server", in_dir("pki"));
    snprintf(keys, sizeof keys, "%s", in_dir("keys.psk"));
    FILE *f = fopen(keys, "w");
    fprintf(f, "# made for a test\nother:00ff\n\r\n#%1000s\nbackup:%s\r\n", "a long comment",
            "abababababababababababababababab");
    fclose(f);
    struct tls_options o = {.certificates = dir, .psk_file = keys, .any_client = any_client};
    struct tls *t = NULL;
    if (tls_new(&o, &t, &cause) < 0)
        fail_msg("%s", cause.text);
    return t;
}

/* ---- admission ---- */

TEST(a_certificate_identifies_the_peer)
{
    serve(nbd_credentials(false));
    for (int version = TLS1_2_VERSION; version <= TLS1_3_VERSION; version++) {
        expect_admission((struct caller){.party = "pki/app-1", .version = version});
        assert_string_equal(seen.subject, "CN=app-1,OU=client");
        assert_string_equal(seen.name, "app-1");
        assert_string_equal(seen.unit, "client");
        assert_string_equal(seen.psk, "");
        assert_non_null(strstr(
            seen.how, version == TLS1_2_VERSION ? "TLSv1.2" : "TLSv1.3, TLS_AES_128_GCM_SHA256"));
        assert_int_equal(closed_err, 0);
    }
    expect_refusal((struct caller){.party = "pki/app-1", .version = TLS1_1_VERSION},
                   "unsupported protocol");
    end();
}

TEST(a_preshared_key_identifies_the_peer)
{
    serve(nbd_credentials(false));
    for (int version = TLS1_2_VERSION; version <= TLS1_3_VERSION; version++) {
        expect_admission((struct caller){.psk = "backup", .key_byte = 0xab, .version = version});
        assert_string_equal(seen.psk, "backup");
        assert_string_equal(seen.subject, "");
        expect_refusal((struct caller){.psk = "backup", .key_byte = 0xac, .version = version}, "");
        expect_refusal((struct caller){.psk = "nobody", .key_byte = 0xab, .version = version}, "");
    }
    end();
}

/* If the handshake continues without the requested key, the peer does not get that identity. */
TEST(a_name_without_its_key_gives_no_identity)
{
    serve(nbd_credentials(true));
    expect_admission(
        (struct caller){.psk = "backup", .key_byte = 0x11, .suites = "TLS_AES_256_GCM_SHA384"});
    assert_string_equal(seen.psk, "");
    assert_string_equal(seen.subject, "");
    end();
}

TEST(a_cluster_admits_only_its_own_certificates)
{
    serve(tls_of("replica-1"));
    expect_admission((struct caller){.party = "pki/replica-1"});
    assert_string_equal(seen.unit, "storage");
    expect_refusal((struct caller){.party = "pki/replica-1", .version = TLS1_2_VERSION}, "TLS");
    expect_refusal((struct caller){.party = NULL}, "neither a certificate nor a known key");
    expect_refusal((struct caller){.party = "foreign/replica-1"}, "certificate is not accepted");
    expect_refusal((struct caller){.party = "pki/expired"}, "certificate has expired");
    expect_refusal((struct caller){.psk = "backup", .key_byte = 0xab}, "neither a certificate");
    end();
}

/* ---- invalid handshakes ---- */

TEST(an_invalid_handshake_closes_the_connection)
{
    static const char hello[] = "NBDMAGICIHAVEOPT\0\3............................";
    static const uint8_t half[] = {22, 3, 1, 1, 0, 1, 0, 0, 0xfc, 3, 3, 1, 2, 3};
    static uint8_t empty_records[5 * 50];
    static const uint8_t huge_record[] = {22, 3, 1, 0xff, 0xff, 1, 0, 0xff, 0xff};
    static char zeroes[200000];
    for (size_t i = 0; i < sizeof empty_records; i += 5)
        memcpy(empty_records + i, "\x16\3\1\0", 5);
    serve(tls_of("replica-1"));
    expect_refusal((struct caller){.raw = hello, .raw_len = sizeof hello, .hangs = true},
                   "does not use TLS");
    expect_refusal((struct caller){.raw = "GET / HTTP/1.1\r\n\r\n", .raw_len = 18, .hangs = true},
                   "does not use TLS");
    expect_refusal((struct caller){.raw = (const char *)half, .raw_len = sizeof half},
                   "closed the connection during the TLS handshake");
    expect_refusal((struct caller){.raw = "", .raw_len = 0},
                   "closed the connection during the TLS handshake");
    expect_refusal((struct caller){.raw = (const char *)empty_records,
                                   .raw_len = sizeof empty_records,
                                   .hangs = true},
                   "");
    expect_refusal((struct caller){.raw = (const char *)huge_record,
                                   .raw_len = sizeof huge_record,
                                   .hangs = true},
                   "");
    expect_refusal((struct caller){.raw = zeroes, .raw_len = sizeof zeroes}, "");
    end();
}

TEST(random_bytes_close_the_connection)
{
    uint8_t noise[600];
    uint64_t x = 88172645463325252u;
    serve(tls_of("replica-1"));
    for (unsigned i = 0; i < 300; i++) {
        size_t len = 1 + i * 2 % sizeof noise;
        for (size_t k = 0; k < len; k++) {
            x ^= x << 13, x ^= x >> 7, x ^= x << 17;
            noise[k] = (uint8_t)x;
        }
        if (i % 2) { /* Begin like a record with a ClientHello. */
            const uint8_t begin[] = {22,
                                     3,
                                     1,
                                     (uint8_t)((len - 5) >> 8),
                                     (uint8_t)(len - 5),
                                     1,
                                     0,
                                     (uint8_t)((len - 9) >> 8),
                                     (uint8_t)(len - 9),
                                     3,
                                     3};
            memcpy(noise, begin, len < sizeof begin ? len : sizeof begin);
        }
        expect_refusal((struct caller){.raw = (const char *)noise, .raw_len = len}, "");
    }
    end();
}

TEST(a_stalled_handshake_delays_no_other_connection)
{
    static const uint8_t half[] = {22, 3, 1, 1, 0, 1, 0, 0, 0xfc, 3, 3, 1, 2, 3};
    struct caller quiet = {.raw = (const char *)half, .raw_len = sizeof half, .hangs = true},
                  good = {.party = "pki/replica-1"};
    serve(tls_of("replica-1"));
    n_closed = 0;
    pthread_create(&quiet.thread, NULL, call, &quiet);
    expect_admission(good);
    assert_int_equal(n_closed, 1);
    listener_close(listener);
    uring_reactor_free(reactor); /* closes it */
    pthread_join(quiet.thread, NULL);
    tls_free(credentials);
    assert_int_equal(setup_reactor(state), 0);
}

/* The alert would wait behind the unread data. */
TEST(a_failure_closes_a_peer_that_does_not_read)
{
    struct caller c = {.party = "pki/replica-1", .deaf = true};
    serve(tls_of("replica-1"));
    more = 16 << 20;
    take_call(&c);
    more = 0;
    assert_int_equal(closed_err, -EPROTO);
    end();
}

/* ---- files ---- */

TEST(reloaded_files_apply_to_new_connections)
{
    struct why cause;
    serve(tls_of("renewed"));
    assert_in_range(tls_days_left(credentials, TLS_CERTIFICATE), 2, 3);
    struct caller c = {.party = "pki/replica-1"};
    assert_int_equal(make_party("pki", "storage", "renewed", 9), 0);
    assert_int_equal(tls_reload(credentials, &cause), 0);
    assert_in_range(tls_days_left(credentials, TLS_CERTIFICATE), 8, 9);
    expect_admission(c);
    /* A truncated file leaves the old credentials in use. */
    char path[300];
    snprintf(path, sizeof path, "%s/renewed/server-cert.pem", in_dir("pki"));
    assert_int_equal(truncate(path, 100), 0);
    assert_true(tls_reload(credentials, &cause) < 0);
    assert_non_null(strstr(cause.text, path));
    expect_admission(c);
    end();
}

static void copy_to_end(const char *from, const char *to)
{
    char text[8192], path[300];
    snprintf(path, sizeof path, "%s", in_dir(from));
    FILE *f = fopen(path, "r"), *t = fopen(in_dir(to), "a");
    assert_true(f && t);
    size_t n = fread(text, 1, sizeof text, f);
    assert_int_equal(fwrite(text, 1, n, t), n);
    fclose(f);
    fclose(t);
}

/* As in docs/reference/tls.md, both authorities are valid for a while. */
TEST(one_authority_takes_over_from_another)
{
    struct why cause;
    struct caller old = {.party = "pki/replica-1"}, new = {.party = "foreign/replica-1"};
    serve(tls_of("heir"));
    assert_in_range(tls_days_left(credentials, TLS_AUTHORITY), 9, 10);
    expect_refusal(new, "certificate is not accepted");
    copy_to_end("foreign/ca-cert.pem", "pki/heir/ca-cert.pem");
    assert_int_equal(tls_reload(credentials, &cause), 0);
    assert_in_range(tls_days_left(credentials, TLS_AUTHORITY), 4, 5);
    take_call(&old);
    take_call(&new);
    assert_true(old.greeted && new.greeted);
    end();
}

/* Writes an empty revocation list that is valid for this many days. */
static void make_list(int days)
{
    FILE *k = fopen(in_dir("pki/ca-key.pem"), "r"), *c = fopen(in_dir("pki/ca-cert.pem"), "r"),
         *to = fopen(in_dir("pki/heir/ca-crl.pem"), "w");
    assert_true(k && c && to);
    EVP_PKEY *key = PEM_read_PrivateKey(k, NULL, NULL, NULL);
    X509 *ca = PEM_read_X509(c, NULL, NULL, NULL);
    X509_CRL *list = X509_CRL_new();
    ASN1_TIME *begin = X509_gmtime_adj(NULL, -30 * 86400L),
              *until = X509_gmtime_adj(NULL, days * 86400L);
    assert_true(X509_CRL_set_version(list, X509_CRL_VERSION_2) &&
                X509_CRL_set_issuer_name(list, X509_get_subject_name(ca)) &&
                X509_CRL_set1_lastUpdate(list, begin) && X509_CRL_set1_nextUpdate(list, until) &&
                X509_CRL_sign(list, key, EVP_sha256()) && PEM_write_X509_CRL(to, list));
    ASN1_TIME_free(begin);
    ASN1_TIME_free(until);
    X509_CRL_free(list);
    X509_free(ca);
    EVP_PKEY_free(key);
    fclose(k);
    fclose(c);
    fclose(to);
}

TEST(an_outdated_revocation_list_causes_no_outage)
{
    struct why cause;
    struct caller c = {.party = "pki/replica-1"};
    make_list(7);
    serve(tls_of("heir"));
    expect_admission(c);
    make_list(-1);
    assert_int_equal(tls_reload(credentials, &cause), 0);
    expect_admission(c);
    end();
    assert_int_equal(unlink(in_dir("pki/heir/ca-crl.pem")), 0);
}

TEST(a_late_clock_does_not_shorten_a_certificate)
{
    struct why cause;
    struct pki_request r = {.kind = pki_find_kind("storage"), .name = "late", .days = -100};
    char *trusted = pki_read(in_dir("pki"), "ca-cert", &cause);
    for (int expected = -1; expected <= 0; expected++) {
        assert_int_equal(pki_issue(in_dir("pki"), &r, &cause), 0);
        char *text = pki_read(in_dir("pki/late"), "client-cert", &cause);
        assert_int_equal(pki_verify(text, trusted, &cause), expected);
        assert_int_equal(pki_verify(text, "", &cause), -1);
        pki_text_free(text);
        r.earliest_expiry_s = time(NULL) + PKI_DAY_S;
    }
    pki_text_free(trusted);
}

TEST(no_certificate_outlives_its_authority)
{
    assert_int_equal(make_party("pki", "storage", "late", 1000), 0);
    struct tls *t = tls_of("late");
    assert_in_range(tls_days_left(t, TLS_CERTIFICATE), 9, 10);
    tls_free(t);
    struct why text;
    struct pki_request r = {.kind = pki_find_kind("storage"), .name = "late", .days = 5};
    assert_int_equal(pki_init(in_dir("ended"), -1, &text), 0);
    assert_int_equal(pki_issue(in_dir("ended"), &r, &text), -1);
    assert_non_null(strstr(text.text, "the certificate authority has expired"));
}

/* Files that are being replaced one by one are missing for a moment. */
TEST(a_server_keeps_its_certificate_if_the_file_is_missing)
{
    struct why cause;
    char path[300], away[310], dir[300];
    struct caller c = {.party = "pki/replica-1"};
    snprintf(path, sizeof path, "%s/replica-1/server-cert.pem", in_dir("pki"));
    snprintf(away, sizeof away, "%s.old", path);
    serve(tls_of("replica-1"));
    assert_int_equal(rename(path, away), 0);
    assert_int_equal(tls_reload(credentials, &cause), -ENOENT);
    assert_non_null(strstr(cause.text, path));
    expect_admission(c);
    end();
    /* A server cannot start without a certificate either. */
    struct tls_options o = {.certificates = dir, .cluster = true};
    struct tls *t = NULL;
    snprintf(dir, sizeof dir, "%s/replica-1", in_dir("pki"));
    assert_int_equal(tls_new(&o, &t, &cause), -ENOENT);
    o.connects_alone = true;
    assert_int_equal(tls_new(&o, &t, &cause), 0);
    tls_free(t);
    assert_int_equal(rename(away, path), 0);
}

TEST(wrong_files_are_named)
{
    static const struct {
        const char *text, *says;
    } keys[] = {{"", "is empty"},
                {"# old\n", "contains no key"},
                {"name\n", ":1: invalid key; expected NAME:HEX"},
                {"a:00\nb:0\n", ":2:"},
                {"a:0x12\n", ":1:"},
                {":00\n", ":1:"},
                {"a:00\n\r\nb:00\na:01\n", ":4: duplicate key a"}};
    struct why cause;
    char path[300];
    struct tls *t = NULL;
    snprintf(path, sizeof path, "%s", in_dir("bad.psk"));
    struct tls_options o = {.psk_file = path};
    assert_int_equal(tls_new(&o, &t, &cause), -EINVAL);
    assert_non_null(strstr(cause.text, "bad.psk: No such file"));
    for (size_t i = 0; i < ARRAY_LEN(keys); i++) {
        FILE *f = fopen(path, "w");
        fputs(keys[i].text, f);
        fclose(f);
        assert_int_equal(tls_new(&o, &t, &cause), -EINVAL);
        assert_non_null(strstr(cause.text, keys[i].says));
    }
    struct tls_options missing = {.certificates = "/nowhere"};
    assert_int_equal(tls_new(&missing, &t, &cause), -ENOENT);
    assert_string_equal(cause.text, "/nowhere/server-cert.pem: No such file or directory");
    assert_null(t);
}

static int make_files(void **state)
{
    struct why text;
    return make_dir(state) || make_authority("storage", "replica-1") ||
           make_party("pki", "client", "app-1", 5) || make_party("pki", "storage", "server", 5) ||
           make_party("pki", "storage", "expired", -1) ||
           make_party("pki", "storage", "renewed", 3) || make_party("pki", "storage", "heir", 5) ||
           pki_init(in_dir("foreign"), 5, &text) ||
           make_party("foreign", "storage", "replica-1", 5);
}

TEST(the_certificate_limits_the_role, WITH(NULL, NULL))
{
    static const enum node_role roles[] = {ROLE_MANAGER, ROLE_REPLICA, ROLE_FRONTEND, ROLE_TOOL};
    const struct tls_identity manager = {.unit = "manager"}, storage = {.unit = "storage"},
                              client = {.unit = "client"}, unnamed = {0};
    for (size_t i = 0; i < ARRAY_LEN(roles); i++) {
        struct msg hello = {.type = MSG_HELLO, .u.hello.role = roles[i]};
        assert_null(wire_check_identity(&manager, &hello));
        assert_int_equal(!wire_check_identity(&storage, &hello), roles[i] != ROLE_MANAGER);
        assert_non_null(wire_check_identity(&client, &hello));
        assert_non_null(wire_check_identity(&unnamed, &hello));
    }
}

EACH_TEST(WITH(setup_reactor, teardown_reactor));
ALL_TESTS(WITH(make_files, remove_dir));

int main(int argc, char **argv)
{
    signal(SIGPIPE, SIG_IGN);
    return tests_run(argv[1]);
}
