/* SPDX-License-Identifier: Apache-2.0 */
/* No caller of the HTTP server can use up what another one needs. */
#include <stdio.h>

#include "manager/http/quota.h"
#include "tests/lib/test.h"

static struct quota quota;
static struct quota_connection all[4 * QUOTA_CONNECTIONS_MAX];
static unsigned n;

static struct quota_connection *connect_as(const char *identity, unsigned number)
{
    char address[16];
    snprintf(address, sizeof address, "%u", number);
    all[n] = (struct quota_connection){.fd = -1};
    quota_add(&quota, &all[n], address);
    quota_identify(&quota, &all[n], identity, address);
    return &all[n++];
}

static bool begins_request(struct quota_connection *c)
{
    return quota_acquire(&quota, c, QUOTA_REQUESTS, 0);
}

static int close_all(void **state)
{
    while (n > 0)
        quota_remove(&quota, &all[--n]);
    for (unsigned r = 0; r < QUOTA_RESOURCES; r++)
        assert_int_equal(quota.held[r], 0);
    return 0;
}

TEST(the_largest_holder_loses_a_connection)
{
    struct quota_connection *host = connect_as("a", 0), *browser = connect_as("", 0),
                            *busy = connect_as("b", 1);
    assert_true(begins_request(busy));
    for (unsigned i = 0; i < 2 * QUOTA_CONNECTIONS_MAX; i++)
        assert_false(connect_as(i < QUOTA_CONNECTIONS_MAX ? "b" : "", 1)->dropped);
    assert_false(browser->dropped);
    for (unsigned i = 0; i < QUOTA_CONNECTIONS_MAX; i++)
        assert_false(connect_as("", i)->dropped);
    assert_false(host->dropped || busy->dropped);
    assert_int_equal(quota.held[QUOTA_CONNECTIONS], QUOTA_CONNECTIONS_MAX);
}

TEST(a_caller_leaves_requests_for_others)
{
    while (begins_request(connect_as("", 0)))
        continue;
    assert_int_equal(quota.held[QUOTA_REQUESTS], QUOTA_REQUESTS_MAX / 3);
    while (begins_request(connect_as("", n)))
        continue;
    assert_int_equal(quota.held[QUOTA_REQUESTS], QUOTA_REQUESTS_MAX / 2);
    quota_release(&quota, &all[0], QUOTA_REQUESTS);
    assert_false(begins_request(&all[0]));
    assert_true(begins_request(&all[n - 1]));
    assert_true(begins_request(connect_as("a", 0)));
}

TEST(a_slow_reader_loses_only_its_own_replies)
{
    for (unsigned i = 0; i < 10; i++)
        quota_hold_reply(&quota, connect_as(i ? "b" : "a", 0), QUOTA_REPLY_MAX_BYTES / 4);
    for (unsigned i = 0; i < 10; i++)
        assert_int_equal(all[i].dropped, i > 0 && i < 7);
}

EACH_TEST(WITH(NULL, close_all));

int main(int argc, char **argv)
{
    quota_init(&quota);
    return tests_run(argv[1]);
}
