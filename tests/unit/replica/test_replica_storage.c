/* SPDX-License-Identifier: Apache-2.0 */
/* A replica whose storage is gone stops voting, says why, still serves its peers, and resumes when
 * the storage is back. */
#include "tests/lib/replica/replica_harness.h"
#include "replica/server/storage_watch.h"

#define NOTICED_NS (3 * STORAGE_CHECK_NS)

/* Returns a front end's connection with an open stream and one applied entry. */
static struct rr_probe *begin(struct rr *rr)
{
    rr_start_ok(rr);
    struct rr_probe *frontend = rr_greet(rr, ROLE_FRONTEND);
    rr_create_stream(frontend, 1, NS_PER_S);
    rr_accept(frontend, 1, rr_entry(rr, 1, 1, 0, 1, 0x11), 0);
    rr_take(frontend, MSG_ACCEPTED);
    rr_beat(frontend, 1, 1);
    rr_applied(rr, 1);
    return frontend;
}

static unsigned count_in_status(struct rr *rr, const char *text)
{
    char *status = rr_status(rr);
    unsigned n = 0;
    for (const char *at = status; (at = strstr(at, text)); at++)
        n++;
    free(status);
    return n;
}

static void expect_no_vote(struct rr *rr)
{
    struct rr_probe *frontend = rr_connect(rr), *manager = rr_greet(rr, ROLE_MANAGER);
    rr_say(frontend, (struct msg){.type = MSG_HELLO,
                                  .ballot.counter = HELLO_CHAINS,
                                  .u.hello = {.version = WIRE_VERSION,
                                              .level_max = LEVEL_MAX,
                                              .role = ROLE_FRONTEND,
                                              .cluster = rr->cluster}});
    rr_refused(frontend, "has lost its storage");
    rr_say(manager, (struct msg){.type = MSG_PREPARE, .ballot = rr_ballot(9)});
    rr_refused(manager, "has lost its storage");
    assert_int_equal(count_in_status(rr, "\"up to date\""), 0);
    assert_int_equal(count_in_status(rr, "\"complete\":true"), 0);
    assert_int_equal(count_in_status(rr, "\"storage_lost\""), 1);
}

TEST(each_deleted_file_stops_the_votes_but_not_the_peers)
{
    static const char *const names[] = {"superblock", "wal", "meta", "extents/00000"};
    for (unsigned i = 0; i < ARRAY_LEN(names); i++) {
        struct rr *rr = rr_new(i + 1);
        struct rr_probe *frontend = begin(rr);
        sim_dir_set_fault(rr->dir, DIR_DELETED, names[i]);
        rr_run(rr, NOTICED_NS);
        assert_true(frontend->closed);
        expect_no_vote(rr);
        assert_int_equal(count_in_status(rr, "/proc/4711/fd"), 2); /* With commands, and actions. */
        struct rr_probe *peer = rr_greet(rr, ROLE_REPLICA);
        rr_say(peer,
               (struct msg){.type = MSG_CATCHUP, .cookie = 1, .u.catchup.max_bytes = 1u << 20});
        assert_int_equal(rr_take(peer, MSG_CATCHUP_ENTRY)->entry->slot, 1);
        rr_stop(rr);
        rr_free(rr);
    }
}

TEST(all_shards_stop_and_resume_together)
{
    static const char *const names[] = {"", "wal.0", "wal.2"};
    for (unsigned i = 0; i < ARRAY_LEN(names); i++) {
        struct rr *rr = rr_new(i + 1);
        rr->n_shards = 3;
        rr->capacity_bytes *= 3;
        struct rr_probe *frontend = begin(rr);
        sim_dir_set_fault(rr->dir, DIR_MOVED, names[i]);
        rr_run(rr, NOTICED_NS);
        assert_true(frontend->closed);
        expect_no_vote(rr);
        sim_dir_set_fault(rr->dir, DIR_INTACT, "");
        rr_run(rr, NOTICED_NS);
        assert_int_equal(count_in_status(rr, "storage"), 0);
        rr_prepare(rr_greet(rr, ROLE_FRONTEND), 2, NS_PER_S);
        rr_stop(rr);
        rr_free(rr);
    }
}

TEST(a_truncated_file_stays_lost_when_it_grows_again)
{
    struct rr *rr = rr_new(1);
    begin(rr);
    sim_dir_set_fault(rr->dir, DIR_TRUNCATED, "wal");
    rr_run(rr, NOTICED_NS);
    sim_dir_set_fault(rr->dir, DIR_INTACT, "");
    rr_run(rr, NOTICED_NS);
    expect_no_vote(rr);
    rr_free(rr);
}
