/* SPDX-License-Identifier: Apache-2.0 */
/* Tests the modes NOTLS, SELECTIVETLS and FORCEDTLS up to STARTTLS. The rest needs real sockets:
 * see test_tls.c and tests/nbd/check_tls.py. */
#include "tests/lib/nbdserver/nbd_harness.h"

#include <stdio.h>

#include "base/tls/tls.h"
#include "nbdserver/nbd/conn_internal.h"

static struct harness h;
static struct client c;

static void open_harness(bool required)
{
    harness_open(&h, 7, 1, 0);
    h.server.tls = (struct tls *)&h; /* none that could be used: TLS never begins here */
    h.server.tls_required = required;
    h.exports.label = (struct label){.name = "big", .clients = "csi:1,app-1"};
}

/* How often LIST tells that name. */
static unsigned count_listed(const char *name)
{
    unsigned n = 0;
    send_option(&c, NBD_OPT_LIST, NULL, 0);
    for (;;) {
        struct option_answer a = take_option_reply(&c, NBD_OPT_LIST);
        if (a.type == NBD_REP_ACK)
            return n;
        assert_int_equal(a.type, NBD_REP_SERVER);
        n += a.len >= 4 + strlen(name) && memcmp(a.data + 4, name, strlen(name)) == 0;
    }
}

TEST(forced_tls_answers_nothing_else)
{
    static const uint32_t numbers[] = {NBD_OPT_LIST,
                                       NBD_OPT_INFO,
                                       NBD_OPT_GO,
                                       NBD_OPT_STRUCTURED_REPLY,
                                       NBD_OPT_PEEK_EXPORT,
                                       NBD_OPT_SET_META_CONTEXT,
                                       99};
    uint8_t data[64];
    open_harness(true);
    client_greet(&c, &h, 3);
    for (size_t i = 0; i < ARRAY_LEN(numbers); i++) {
        send_option(&c, numbers[i], data, go_data(data, "disk", 4, NULL, 0));
        expect_option_error(&c, numbers[i], NBD_REP_ERR_TLS_REQD, "requires TLS");
    }
    send_option(&c, NBD_OPT_STARTTLS, data, 4);
    expect_option_error(&c, NBD_OPT_STARTTLS, NBD_REP_ERR_INVALID, "takes no data");
    send_option(&c, NBD_OPT_ABORT, NULL, 0);
    assert_int_equal(take_option_reply(&c, NBD_OPT_ABORT).type, NBD_REP_ACK);
    expect_end(&c);
    client_close(&c);
    assert_int_equal(log_warning_count(), 0);

    client_greet(&c, &h, 3);
    send_option(&c, NBD_OPT_EXPORT_NAME, "disk", 4);
    expect_end(&c);
    client_close(&c);
    assert_true(logged("TLS is required"));
    harness_close(&h);
}

/* "The server MUST operate in NOTLS mode unless ... the client replied with
 * NBD_FLAG_C_FIXED_NEWSTYLE", and there it never says TLS_REQD. */
TEST(old_clients_are_not_offered_tls)
{
    open_harness(true);
    client_greet(&c, &h, 0);
    send_option(&c, NBD_OPT_LIST, NULL, 0);
    expect_end(&c);
    client_close(&c);
    harness_close(&h);

    open_harness(false);
    client_greet(&c, &h, 0);
    send_option(&c, NBD_OPT_STARTTLS, NULL, 0);
    expect_option_error(&c, NBD_OPT_STARTTLS, NBD_REP_ERR_UNSUP, "does not offer");
    send_go(&c, NBD_OPT_GO, "big");
    expect_option_error(&c, NBD_OPT_GO, NBD_REP_ERR_POLICY, "is denied for");
    client_close(&c);
    harness_close(&h);
}

TEST(selective_tls_is_needed_where_clients_are_named)
{
    open_harness(false);
    client_greet(&c, &h, 3);
    send_go(&c, NBD_OPT_INFO, "big");
    expect_option_error(&c, NBD_OPT_INFO, NBD_REP_ERR_TLS_REQD, "qbd volume allow big plain:");
    send_go(&c, NBD_OPT_GO, "big");
    expect_option_error(&c, NBD_OPT_GO, NBD_REP_ERR_TLS_REQD, "qbd volume allow big plain:");
    /* No other option is ever answered so, whatever it names. */
    send_option(&c, NBD_OPT_STRUCTURED_REPLY, NULL, 0);
    assert_int_equal(take_option_reply(&c, NBD_OPT_STRUCTURED_REPLY).type, NBD_REP_ACK);
    select_allocation(&c, "big");
    assert_int_equal(count_listed("big"), 0);
    assert_int_equal(count_listed("disk"), 1);
    send_option(&c, NBD_OPT_PEEK_EXPORT, "big", 3);
    expect_option_error(&c, NBD_OPT_PEEK_EXPORT, NBD_REP_ERR_UNSUP, NULL);
    send_go(&c, NBD_OPT_GO, "nothing");
    expect_option_error(&c, NBD_OPT_GO, NBD_REP_ERR_UNKNOWN, NULL);
    send_go(&c, NBD_OPT_GO, "disk");
    assert_int_equal(take_option_reply(&c, NBD_OPT_GO).type, NBD_REP_INFO);
    assert_int_equal(take_option_reply(&c, NBD_OPT_GO).type, NBD_REP_ACK);
    expect_alive(&c, true);
    client_close(&c);

    client_greet(&c, &h, 3);
    send_option(&c, NBD_OPT_EXPORT_NAME, "big", 3);
    expect_end(&c);
    client_close(&c);
    harness_close(&h);
}

/* Without credentials a list of clients keeps everybody out, in the words of NOTLS. */
TEST(no_tls_never_asks_for_it)
{
    open_harness(false);
    h.server.tls = NULL;
    client_greet(&c, &h, 3);
    send_go(&c, NBD_OPT_GO, "big");
    expect_option_error(&c, NBD_OPT_GO, NBD_REP_ERR_POLICY, "is denied for");
    send_option(&c, NBD_OPT_STARTTLS, NULL, 0);
    expect_option_error(&c, NBD_OPT_STARTTLS, NBD_REP_ERR_UNSUP, "does not offer");
    client_close(&c);
    harness_close(&h);
}

/* Only a certificate of the cluster's authority identifies a storage host. */
TEST(storage_hosts_may_read_without_being_listed)
{
    static const struct {
        const char *unit;
        bool cluster, may;
    } cases[] = {{"storage", true, true},
                 {"manager", true, true},
                 {"storage", false, false},
                 {"client", true, false},
                 {"", true, false}};
    for (size_t i = 0; i < ARRAY_LEN(cases); i++) {
        struct tls_identity who = {.subject = "CN=fe-2"};
        snprintf(who.unit, sizeof who.unit, "%s", cases[i].unit);
        open_harness(true);
        h.server.tls_is_cluster = cases[i].cluster;
        client_greet(&c, &h, 3);
        container_of(h.server.connections.next, struct nbd_conn, link)->conn->identity = &who;
        assert_int_equal(count_listed("big"), cases[i].may);
        assert_int_equal(log_warning_count(), 0);
        send_go(&c, NBD_OPT_INFO, "big");
        expect_option_error(&c, NBD_OPT_INFO, NBD_REP_ERR_POLICY, "denied for CN=fe-2");
        send_go(&c, NBD_OPT_INFO, "big+ro");
        if (cases[i].may)
            assert_int_equal(take_option_reply(&c, NBD_OPT_INFO).type, NBD_REP_INFO);
        else
            expect_option_error(&c, NBD_OPT_INFO, NBD_REP_ERR_POLICY, "denied for CN=fe-2");
        client_close(&c);
        harness_close(&h);
    }
}
