/* SPDX-License-Identifier: Apache-2.0 */
/* Tests base/tls/stream.c against a plain OpenSSL peer in every TLS 1.3 cipher suite, including
 * forged records. */

#include <openssl/err.h>
#include <openssl/ssl.h>

#include "base/tls/stream.h"
#include "tests/lib/base/tls_fixture.h"
#include "tests/lib/test.h"

#define DATA_MAX 40000
#define HEADER_BYTES 5
#define TAG_BYTES 16
#define OVERHEAD (HEADER_BYTES + 1 + TAG_BYTES) /* of a record; the 1 is the content type */

static const char *suite;
static uint8_t fragments; /* The fragment length that the peer requests. */
static struct tls *credentials;
static struct tls_stream *ours;
static SSL *peer;
static unsigned key_updates; /* that the peer has received */

static void count_key_updates(int sent, int version, int type, const void *message, size_t len,
                              SSL *ssl, void *arg)
{
    key_updates +=
        !sent && type == SSL3_RT_HANDSHAKE && *(const uint8_t *)message == SSL3_MT_KEY_UPDATE;
}

static void to_peer(void)
{
    BIO_write(SSL_get_rbio(peer), ours->out + ours->out_at, (int)tls_stream_unsent(ours));
    tls_stream_sent(ours, tls_stream_unsent(ours));
}

/* Delivers the peer's output `piece` bytes at a time, and reads it `bite` bytes at a time. */
static size_t from_peer(uint8_t *to, size_t piece, size_t bite)
{
    uint8_t *exact = malloc(bite); /* for the sanitizer */
    size_t got = 0, room;
    while (!ours->failed && !ours->ended && BIO_pending(SSL_get_wbio(peer))) {
        uint8_t *space = tls_stream_space(ours, &room);
        tls_stream_came(
            ours, (size_t)BIO_read(SSL_get_wbio(peer), space, (int)(piece < room ? piece : room)));
        for (size_t n; (n = tls_stream_read(ours, exact, bite)); got += n)
            memcpy(to + got, exact, n);
    }
    free(exact);
    return got;
}

static size_t receive_all(void)
{
    static uint8_t heard[DATA_MAX];
    return from_peer(heard, SIZE_MAX, DATA_MAX);
}

static void begin(bool server)
{
    ours = tls_stream_new(credentials, server);
    peer = tls_session(credentials, !server);
    SSL_set_bio(peer, BIO_new(BIO_s_mem()), BIO_new(BIO_s_mem()));
    assert_true(SSL_set_ciphersuites(peer, suite));
    SSL_set_tlsext_max_fragment_length(peer, fragments);
    assert_int_equal(tls_stream_open(ours), 0);
    tls_stream_read(ours, NULL, 0);
    for (unsigned i = 0; i < 3; i++) {
        to_peer();
        SSL_do_handshake(peer);
        assert_int_equal(receive_all(), 0);
    }
    assert_non_null(strstr(ours->identity.how, suite));
    key_updates = 0;
    SSL_set_msg_callback(peer, count_key_updates);
}

static void end(void)
{
    tls_stream_free(ours);
    SSL_free(peer);
}

static void expect_to_go(size_t len, size_t cut)
{
    uint8_t said[DATA_MAX], heard[DATA_MAX];
    pattern_at(said, len, cut, 1);
    cut %= len;
    const struct iovec iov[] = {
        {said, cut / 2}, {said + cut / 2, cut - cut / 2}, {said, 0}, {said + cut, len - cut}};
    assert_int_equal(tls_stream_write(ours, iov, ARRAY_LEN(iov)), len);
    to_peer();
    for (size_t got = 0, n; got < len; got += n)
        assert_true(SSL_read_ex(peer, heard + got, sizeof heard - got, &n));
    assert_memory_equal(said, heard, len);
}

static void expect_to_come(size_t len, size_t piece, size_t bite)
{
    uint8_t said[DATA_MAX], heard[DATA_MAX];
    pattern_at(said, len, piece, 2);
    assert_int_equal(SSL_write(peer, said, (int)len), len);
    assert_int_equal(from_peer(heard, piece, bite), len);
    assert_memory_equal(said, heard, len);
}

TEST(data_of_any_size_in_any_pieces)
{
    static const size_t sizes[] = {1, 5, 15, 16, 17, 255, 4096, 16383, 16384, 16385, DATA_MAX};
    for (unsigned kind = 0; kind < 4; kind++) {
        begin(kind & 1);
        SSL_set_block_padding(peer, kind & 2 ? 512 : 0);
        for (unsigned i = 0; i < ARRAY_LEN(sizes); i++) {
            for (unsigned k = 0; k < ARRAY_LEN(sizes); k++) {
                expect_to_go(sizes[i], sizes[k]);
                expect_to_come(sizes[i], sizes[1 + (i + k) % (ARRAY_LEN(sizes) - 1)], sizes[k]);
            }
        }
        end();
    }
}

TEST(a_peer_can_request_small_records)
{
    fragments = TLSEXT_max_fragment_length_512;
    begin(true);
    fragments = TLSEXT_max_fragment_length_DISABLED;
    expect_to_go(DATA_MAX, 100);
    static uint8_t data[TLS_BUFFER_BYTES];
    size_t n = tls_stream_write(ours, &(struct iovec){data, sizeof data}, 1);
    assert_true(n > 0 && n < sizeof data && !ours->failed);
    assert_int_equal(tls_stream_unsent(ours), n / 512 * (512 + OVERHEAD));
    end();
}

TEST(small_segments_share_a_record)
{
    char text[] = "hello";
    begin(true);
    assert_int_equal(tls_stream_write(ours, (struct iovec[]){{text, 5}, {text, 2}, {text, 3}}, 3),
                     10);
    assert_int_equal(tls_stream_unsent(ours), 10 + OVERHEAD);
    end();
}

TEST(a_key_is_updated_at_its_usage_limit)
{
    begin(true);
    ours->records_left = 3;
    for (unsigned i = 0; i < 5; i++)
        expect_to_go(100, i);
    assert_int_equal(key_updates, strstr(suite, "CHACHA20") ? 0 : 1);
    end();
}

TEST(the_peer_can_send_and_request_key_updates)
{
    begin(true);
    for (unsigned i = 0; i < 100; i++) {
        assert_true(
            SSL_key_update(peer, i % 2 ? SSL_KEY_UPDATE_NOT_REQUESTED : SSL_KEY_UPDATE_REQUESTED));
        expect_to_come(100, 7, 1 + i);
        expect_to_go(100, i);
        assert_int_equal(key_updates, 1 + i / 2);
    }
    end();
}

TEST(close_notify_is_sent_and_received)
{
    char byte;
    begin(true);
    SSL_shutdown(peer);
    assert_int_equal(receive_all(), 0);
    assert_true(ours->ended && !ours->failed);
    expect_to_go(100, 0);
    tls_stream_end(ours);
    to_peer();
    assert_int_equal(SSL_get_error(peer, SSL_read(peer, &byte, 1)), SSL_ERROR_ZERO_RETURN);
    end();
}

/* ---- forged records ---- */

static uint8_t record[100];

static void say(const void *bytes, size_t len)
{
    BIO_write(SSL_get_wbio(peer), bytes, (int)len);
}

/* Takes the peer's next record out of the stream, into `record`. Returns its length. */
static size_t intercept(const char *text)
{
    assert_true(SSL_write(peer, text, (int)strlen(text)) > 0);
    return (size_t)BIO_read(SSL_get_wbio(peer), record, sizeof record);
}

/* No more data is delivered, the cause is named, and the peer gets an alert. */
static void expect_refusal(const char *cause)
{
    char byte;
    say(record, intercept("more"));
    assert_int_equal(receive_all(), 0);
    assert_true(ours->failed);
    if (!strstr(ours->why, cause))
        fail_msg("expected '%s' in '%s'", cause, ours->why);
    to_peer();
    ERR_clear_error();
    assert_true(SSL_read(peer, &byte, 1) <= 0);
    assert_true(ERR_GET_REASON(ERR_get_error()) > SSL_AD_REASON_OFFSET);
    end();
}

TEST(any_byte_that_was_changed_is_noticed)
{
    for (size_t at = 0; at < 5 + OVERHEAD; at++) {
        begin(true);
        size_t len = intercept("hello");
        record[at] ^= at == 3 ? 0x80 : 1;
        say(record, len);
        expect_refusal(at < HEADER_BYTES ? "TLS failed: " : "bad record mac");
    }
}

TEST(records_repeated_dropped_or_cut_short_are_noticed)
{
    begin(true);
    size_t len = intercept("hello");
    say(record, len);
    assert_int_equal(receive_all(), 5);
    say(record, len);
    expect_refusal("bad record mac");
    begin(true);
    intercept("hello");
    expect_refusal("bad record mac");
    begin(true);
    /* The next record's first byte takes the place of the byte that is cut off. All records begin
     * with the same byte, so pass on any record that also ends with it: it would stay valid. */
    for (len = intercept("hello"); record[len - 1] == record[0]; len = intercept("hello")) {
        say(record, len);
        assert_int_equal(receive_all(), 5);
    }
    say(record, len - 1);
    assert_int_equal(receive_all(), 0);
    assert_false(ours->ended);
    expect_refusal("bad record mac");
}

TEST(a_flood_of_key_updates_is_refused)
{
    for (unsigned n = 32; n <= 33; n++) {
        begin(true);
        for (unsigned i = 0; i < n; i++)
            assert_true(SSL_key_update(peer, SSL_KEY_UPDATE_REQUESTED) &&
                        SSL_do_handshake(peer) == 1);
        assert_int_equal(SSL_write(peer, "hello", 5), 5);
        assert_int_equal(receive_all(), n == 32 ? 5 : 0);
        assert_int_equal(ours->failed && strstr(ours->why, "without data"), n == 33);
        end();
    }
}

int main(int argc, char **argv)
{
    static const char *const suites[] = {"TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384",
                                         "TLS_CHACHA20_POLY1305_SHA256"};
    int failed = 0;
    if (make_dir(NULL) || make_authority("storage", "replica-1"))
        return 1;
    credentials = tls_of("replica-1");
    for (size_t i = 0; i < ARRAY_LEN(suites); i++) {
        suite = suites[i];
        print_message("%s\n", suite);
        failed += tests_run(argv[1]);
    }
    tls_free(credentials);
    return remove_dir(NULL) || failed;
}
