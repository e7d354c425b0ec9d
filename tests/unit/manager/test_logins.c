/* SPDX-License-Identifier: Apache-2.0 */
/* Sessions and the limits on logins, over times that a cluster test cannot wait for. */
#include "tests/lib/manager/catalog_rig.h"

#include "manager/login/sessions.h"
#include "manager/login/throttle.h"

static struct sessions sessions;

static struct session_token log_in(const char *user)
{
    assert_int_equal(catalog_update(t.catalog, USER_KIND, user, json_pack("{ss}", "hash", user)),
                     0);
    return sessions_begin(&sessions, t.reactor, t.catalog, user);
}

static const char *user_of(struct session_token token)
{
    return sessions_find(&sessions, t.reactor, t.catalog, token.text).name;
}

TEST(a_session_expires_although_it_is_used)
{
    struct session_token token = log_in("ann");
    sim_run_for(t.world, (SESSION_LIFE_S - 1) * NS_PER_S);
    assert_string_equal(user_of(token), "ann");
    assert_string_equal(user_of((struct session_token){""}), "");
    sim_run_for(t.world, 2 * NS_PER_S);
    assert_string_equal(user_of(token), "");
    log_in("bob");
    assert_int_equal(json_object_size(sessions.by_digest), 1);
    sessions_clear(&sessions);
}

TEST(many_logins_displace_only_their_own_user)
{
    struct session_token other = log_in("ann"), first = log_in("bob"), second = log_in("bob");
    for (unsigned i = 1; i < SESSIONS_PER_USER_MAX; i++)
        log_in("bob");
    assert_string_equal(user_of(first), "");
    assert_string_equal(user_of(second), "bob");
    assert_string_equal(user_of(other), "ann");
    sessions_clear(&sessions);
}

TEST(a_throttle_regains_one_use_in_each_interval, WITH(NULL, NULL))
{
    static struct throttle throttle = {.burst = 3, .interval_ns = 10};
    for (unsigned i = 0; i < 3; i++)
        assert_true(throttle_take(&throttle, "a", 1000));
    assert_false(throttle_take(&throttle, "a", 1004));
    assert_int_equal(throttle_wait_ns(&throttle, "a", 1004), 6);
    assert_true(throttle_take(&throttle, "b", 1004));
    assert_true(throttle_take(&throttle, "a", 1010));
    assert_false(throttle_take(&throttle, "a", 1010));
    throttle_refund(&throttle, "a");
    assert_true(throttle_take(&throttle, "a", 1010));
    for (unsigned i = 0; i < 4; i++)
        assert_int_equal(throttle_take(&throttle, "a", 9000), i < 3);
}

EACH_TEST(WITH(rig_set_up, rig_tear_down));
