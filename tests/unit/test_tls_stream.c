/* Our records of TLS 1.3 (base/tls_stream.c, tls_record.c, aead.c) with OpenSSL's at the other end, in every cipher; and records that no
 * honest peer makes. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <cmocka.h>

#include <openssl/err.h>
#include <openssl/ssl.h>

#include "base/tls_stream.h"
#include "tests/unit/tls_fixture.h"

#define DATA_MAX 40000

static const char *suite;
static uint8_t fragments; /* what the peer asks for */
static struct tls *credentials;
static struct tls_stream *ours;
static SSL *peer;
static struct tls_secrets secrets;
static struct tls_keys forged, unused; /* the peer's, to speak in its place */

static void to_peer(void)
{
    BIO_write(SSL_get_rbio(peer), ours->out + ours->out_at, (int)tls_stream_unsent(ours));
    tls_stream_sent(ours, tls_stream_unsent(ours));
}

/* What the peer has said comes in pieces of `piece` bytes, and is read in those of `bite`. */
static size_t from_peer(uint8_t *to, size_t piece, size_t bite)
{
    uint8_t *exact = malloc(bite); /* for the sanitizer */
    size_t got = 0, room;
    while (!ours->failed && !ours->ended && BIO_pending(SSL_get_wbio(peer))) {
        uint8_t *space = tls_stream_space(ours, &room);
        tls_stream_came(ours, (size_t)BIO_read(SSL_get_wbio(peer), space, (int)(piece < room ? piece : room)));
        for (size_t n; (n = tls_stream_read(ours, exact, bite)); got += n)
            memcpy(to + got, exact, n);
    }
    free(exact);
    return got;
}

static size_t hear_all(void)
{
    static uint8_t heard[DATA_MAX];
    return from_peer(heard, SIZE_MAX, DATA_MAX);
}

static void begin(bool server)
{
    ours = tls_stream_new(credentials, server);
    peer = tls_session(credentials, !server);
    SSL_set_bio(peer, BIO_new(BIO_s_mem()), BIO_new(BIO_s_mem()));
    assert_true(SSL_set_ciphersuites(peer, suite) && tls_session_want_secrets(peer, &secrets));
    SSL_set_tlsext_max_fragment_length(peer, fragments);
    assert_int_equal(tls_stream_open(ours), 0);
    tls_stream_read(ours, NULL, 0);
    for (unsigned i = 0; i < 3; i++) {
        to_peer();
        SSL_do_handshake(peer);
        assert_int_equal(hear_all(), 0);
    }
    assert_non_null(strstr(ours->identity.how, suite));
    assert_null(ours->ssl);
    assert_true(tls_keys_take(peer, &secrets, &forged, &unused));
}

static void end(void)
{
    tls_keys_wipe(&forged);
    tls_keys_wipe(&unused);
    tls_stream_free(ours);
    SSL_free(peer);
}

static void expect_to_go(size_t len, size_t cut)
{
    uint8_t said[DATA_MAX], heard[DATA_MAX];
    pattern_at(said, len, cut, 1);
    cut %= len;
    const struct iovec iov[] = {{said, cut / 2}, {said + cut / 2, cut - cut / 2}, {said, 0}, {said + cut, len - cut}};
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

static void data_of_any_size_in_any_pieces(void **state)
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
        for (size_t len = 1; len < 1100; len++) { /* every way in which a cipher's last blocks may end */
            expect_to_go(len, len * len / 7);
            expect_to_come(len, DATA_MAX, len);
        }
        end();
    }
}

static void who_asks_for_small_records_gets_them(void **state)
{
    fragments = TLSEXT_max_fragment_length_512;
    begin(true);
    fragments = TLSEXT_max_fragment_length_DISABLED;
    expect_to_go(5120, 100);
    assert_int_equal(ours->sealing.sequence, 10);
    end();
}

static void a_key_that_wears_out_is_changed(void **state)
{
    begin(true);
    ours->records_left = 3;
    for (unsigned i = 0; i < 5; i++)
        expect_to_go(100, i);
    assert_int_equal(ours->sealing.sequence, ours->sealing.cipher == AEAD_CHACHA20_POLY1305 ? 5 : 2);
    end();
}

static void the_peer_changes_keys_and_asks_for_it(void **state)
{
    begin(true);
    for (unsigned i = 0; i < 100; i++) {
        assert_true(SSL_key_update(peer, i % 2 ? SSL_KEY_UPDATE_NOT_REQUESTED : SSL_KEY_UPDATE_REQUESTED));
        expect_to_come(100, 7, 1 + i);
        expect_to_go(100, i);
        assert_int_equal(ours->sealing.sequence, 1 + i % 2);
    }
    end();
}

static void the_end_is_said_and_heard(void **state)
{
    char byte;
    begin(true);
    SSL_shutdown(peer);
    assert_int_equal(hear_all(), 0);
    assert_true(ours->ended && !ours->failed);
    expect_to_go(100, 0);
    tls_stream_end(ours);
    to_peer();
    assert_int_equal(SSL_get_error(peer, SSL_read(peer, &byte, 1)), SSL_ERROR_ZERO_RETURN);
    end();
}

/* ---- what no honest peer says ---- */

static uint8_t record[100];

static void say(const void *bytes, size_t len)
{
    BIO_write(SSL_get_wbio(peer), bytes, (int)len);
}

static size_t forge(uint8_t type, const char *content, size_t len)
{
    tls_record_seal(&forged, record, type, &(struct iovec){(void *)(uintptr_t)content, len}, 0, len);
    return len + TLS_RECORD_OVERHEAD;
}

/* Nothing is heard any more, and the peer is told why. */
static void expect_refusal(enum tls_alert alert)
{
    char byte;
    say(record, forge(TLS_CONTENT_DATA, "more", 4));
    assert_int_equal(hear_all(), 0);
    assert_true(ours->failed);
    to_peer();
    ERR_clear_error();
    assert_true(SSL_read(peer, &byte, 1) <= 0);
    assert_int_equal(ERR_GET_REASON(ERR_get_error()), SSL_AD_REASON_OFFSET + alert);
    end();
}

static void any_byte_that_was_changed_is_noticed(void **state)
{
    for (size_t at = 0; at < 5 + TLS_RECORD_OVERHEAD; at++) {
        begin(true);
        size_t len = forge(TLS_CONTENT_DATA, "hello", 5);
        record[at] ^= at == 3 ? 0x40 : 1;
        say(record, len);
        expect_refusal(at == 0 ? TLS_UNEXPECTED_MESSAGE : at == 3 ? TLS_RECORD_OVERFLOW : TLS_BAD_RECORD_MAC);
    }
}

static void records_repeated_dropped_or_cut_short_are_noticed(void **state)
{
    begin(true);
    size_t len = forge(TLS_CONTENT_DATA, "hello", 5);
    say(record, len);
    assert_int_equal(hear_all(), 5);
    say(record, len);
    expect_refusal(TLS_BAD_RECORD_MAC);
    begin(true);
    forge(TLS_CONTENT_DATA, "hello", 5);
    expect_refusal(TLS_BAD_RECORD_MAC);
    begin(true);
    say("\27\3\3\0\20", TLS_HEADER_BYTES);
    expect_refusal(TLS_BAD_RECORD_MAC);
}

static void wrong_contents_are_refused(void **state)
{
    static const struct {
        uint8_t type;
        const char *content;
        size_t len, times;
        enum tls_alert alert;
    } wrong[] = {
        {0, "\0\0", 2, 1, TLS_UNEXPECTED_MESSAGE}, /* padding alone */
        {20, "\1", 1, 1, TLS_UNEXPECTED_MESSAGE},
        {TLS_CONTENT_DATA, "", 0, 33, TLS_UNEXPECTED_MESSAGE},
        {TLS_CONTENT_ALERT, "\1\132", 2, 33, TLS_UNEXPECTED_MESSAGE},
        {TLS_CONTENT_ALERT, "\1", 1, 1, TLS_DECODE_ERROR},
        {TLS_CONTENT_HANDSHAKE, "", 0, 1, TLS_UNEXPECTED_MESSAGE},
        {TLS_CONTENT_HANDSHAKE, "\1\0\0\1\0", 5, 1, TLS_UNEXPECTED_MESSAGE},
        {TLS_CONTENT_HANDSHAKE, "\30\0", 2, 1, TLS_UNEXPECTED_MESSAGE}, /* data follows */
        {TLS_CONTENT_HANDSHAKE, "\30\0\0\1\0\30", 6, 1, TLS_UNEXPECTED_MESSAGE},
        {TLS_CONTENT_HANDSHAKE, "\30\0\0\1\2", 5, 1, TLS_ILLEGAL_PARAMETER},
        {TLS_CONTENT_HANDSHAKE, "\30\0\0\1\0", 5, 1, TLS_BAD_RECORD_MAC}, /* it goes on with the old key */
    };
    for (size_t i = 0; i < ARRAY_LEN(wrong); i++) {
        begin(true);
        for (size_t k = 0; k < wrong[i].times; k++)
            say(record, forge(wrong[i].type, wrong[i].content, wrong[i].len));
        expect_refusal(wrong[i].alert);
    }
}

static void a_key_update_may_come_in_parts(void **state)
{
    begin(true);
    say(record, forge(TLS_CONTENT_HANDSHAKE, "\30\0", 2));
    say(record, forge(TLS_CONTENT_HANDSHAKE, "\0\1\0", 3));
    tls_keys_update(&forged);
    say(record, forge(TLS_CONTENT_DATA, "hello", 5));
    assert_int_equal(hear_all(), 5);
    end();
}

int main(void)
{
    static const char *const suites[] = {"TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256"};
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(data_of_any_size_in_any_pieces),
        cmocka_unit_test(who_asks_for_small_records_gets_them),
        cmocka_unit_test(a_key_that_wears_out_is_changed),
        cmocka_unit_test(the_peer_changes_keys_and_asks_for_it),
        cmocka_unit_test(the_end_is_said_and_heard),
        cmocka_unit_test(any_byte_that_was_changed_is_noticed),
        cmocka_unit_test(records_repeated_dropped_or_cut_short_are_noticed),
        cmocka_unit_test(wrong_contents_are_refused),
        cmocka_unit_test(a_key_update_may_come_in_parts),
    };
    int failed = 0;
    if (make_dir(NULL) || make_authority("replica", "replica-1"))
        return 1;
    credentials = tls_of("replica-1");
    for (size_t i = 0; i < ARRAY_LEN(suites); i++) {
        suite = suites[i];
        print_message("%s\n", suite);
        failed += cmocka_run_group_tests(tests, NULL, NULL);
    }
    tls_free(credentials);
    return remove_dir(NULL) || failed;
}
