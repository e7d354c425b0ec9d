/* SPDX-License-Identifier: Apache-2.0 */
/* The health of volumes with copies on disk-0 and disk-1, and a witness on disk-2. */
#include "tests/lib/manager/health_rig.h"

#include "base/proto/disk_class.h"

enum { A, B, W };
#define HOUR_NS (3600 * NS_PER_S)

static struct member_row rows[3]; /* Those of the volume that was added last. */

static void report_all(void)
{
    for (unsigned i = A; i <= W; i++)
        rig_report(i, &rows[i]);
}

static void add_volume(uint64_t group)
{
    struct member_row row = rig_row(A);
    row.group = group;
    row.membership.slot++;
    row.membership.label.n_replicas = 2;
    row.membership.voter[W] = member_identity(&rig_disk(W)->node.identity, 1, POSITION_WITNESS);
    snprintf(row.membership.label.name, NAME_MAX_BYTES, "vol%u", (unsigned)group);
    for (unsigned i = A; i <= W; i++) {
        rows[i] = row;
        rows[i].identity = row.membership.voter[i];
    }
    report_all();
}

static int start(void **state)
{
    rig_start(3);
    rig.marks[W].disk_class = DISK_CLASS_WITNESS;
    rig.summary[W].capacity_bytes = 10 * GIB;
    add_volume(RIG_GROUP);
    return 0;
}

/* Takes the reference. */
static void expect_text(json_t *o, const char *part)
{
    char *text = json_dumps(o, JSON_COMPACT);
    for (char *p = text; (p = strchr(p, '"'));)
        *p = '\'';
    if (!strstr(text, part))
        fail_msg("%s lacks %s", text, part);
    free(text);
    json_decref(o);
}

/* `codes` lists the codes of all problems in order. The status must also contain `part`. */
static void expect(const char *codes, const char *part)
{
    json_t *status = health_status(&rig.in), *p;
    struct advice found = {""};
    size_t i;
    json_array_foreach(json_object_get(status, "problems"), i, p)
        found = advice_format("%s%s%s", found.s, i ? " " : "", json_text_or(p, "code", ""));
    assert_string_equal(found.s, codes);
    expect_text(status, part);
}

static void expect_volume(const char *part)
{
    expect_text(health_volume(&rig.in, inventory_find_group(rig.inventory, RIG_GROUP), true), part);
}

static void hold(uint64_t after_ns, uint64_t gib)
{
    rig.in.now_ns += after_ns;
    rig.summary[W].used_bytes = rows[W].used_bytes = gib * GIB;
    rig_report(W, &rows[W]);
}

TEST(a_witness_is_no_copy_and_no_capacity)
{
    expect("", "'capacity':{'capacity_bytes':214748364800,");
    expect("", "'replicas':2,'available_bytes':107374182400,'classes':[]");
    expect_volume("'disks':['disk-0','disk-1']");
    expect_volume("'witnesses':['disk-2']");
    expect_volume("2 of 2 replicas up to date, and a witness; any 1 may fail");
    rig_fail(B);
    expect_volume("'copies':2,'copies_up_to_date':1");
    expect("disk_down one_copy_reachable", "'available_bytes':10737418240,");
}

TEST(a_witness_may_lag_unless_it_lacks_the_stream)
{
    rows[W].last = rows[W].commit = 900;
    report_all();
    expect("", "'may_fail':1");
    expect_volume("'position':900,'behind':0");
    for (unsigned i = A; i <= B; i++) {
        rows[i].flags |= MEMBER_IN_STREAM;
        rows[i].leased = 1;
    }
    report_all();
    expect("replica_not_up_to_date", "'may_fail':0");
}

TEST(the_witness_is_down_or_missing)
{
    rig_fail(W);
    expect("disk_down witness_down", "'may_fail':0");
    expect_volume("2 of 2 replicas up to date, and no working witness");
    expect_text(health_ok_to_stop(&rig.in, "host-0"), "'ok':false");
    rows[A].membership.slot++;
    rows[A].membership.n_voters = 2;
    report_all();
    expect("witness_down", "no witness");
}

TEST(the_forecast_covers_only_the_observed_absence)
{
    hold(100 * HOUR_NS, 0);
    rig_fail(B);
    hold(HOUR_NS, 3); /* A new leader also begins with a witness that holds data. */
    expect("disk_down one_copy_reachable", "not measured yet");
    hold(HOUR_NS, 3);
    expect("disk_down one_copy_reachable", "more than a year");
    hold(HOUR_NS, 4);
    expect("disk_down one_copy_reachable", "disk-2 is full in about 12 h");
    char *metrics = metrics_describe(&rig.in);
    assert_non_null(strstr(metrics, "qbd_replica_witness_left_seconds{"));
    free(metrics);
    rig_report(B, NULL);
    hold(HOUR_NS, 4);
    assert_true(health_witness_full_in_s(rig_disk(W)) < 0);
}

TEST(the_status_sums_the_volumes)
{
    hold(0, 1);
    add_volume(RIG_GROUP + 1);
    hold(0, 2);
    rig_fail(B);
    expect("disk_down one_copy_reachable", "the witness holds at least 3");
    expect_volume("the witness holds at least 1");
}

TEST(a_full_witness_is_an_error_only_while_it_is_needed)
{
    rig.summary[W].flags = SHARD_FULL;
    hold(0, 10);
    expect("disk_full", "'may_fail':0");
    expect_text(health_ok_to_stop(&rig.in, "host-1"), "'ok':false");
    rig_fail(B);
    expect("witness_full disk_down disk_full", "Bring disk-1 back");
    expect_volume("qbd rebuild disk-1");
    expect_volume("replicas 1");
}

TEST(no_current_copy_is_left)
{
    rows[B].last = rows[B].commit = 900;
    report_all();
    rig_fail(A);
    expect("no_majority disk_down replica_not_up_to_date", "No recovery is needed");
    rows[B].flags = 0;
    rows[B].last = 1000;
    rig_report(B, &rows[B]);
    expect("no_majority disk_down replica_not_up_to_date", "from the witness on disk-2");
    expect_volume("0 of 2 replicas up to date");
    rig_fail(B);
    expect("no_majority disk_down disk_down", "only this witness works");
    rig.marks[A].lost = rig.marks[B].lost = true;
    expect("majority_lost disk_lost disk_lost", "restore a backup");
}

TEST(a_witness_does_not_serve_clones)
{
    add_volume(RIG_GROUP + 1);
    rows[A].membership.slot++;
    rows[A].membership.label.base.group = RIG_GROUP;
    report_all();
    rig_fail(A);
    rig_fail(B);
    expect_text(health_status(&rig.in), "base_unavailable");
}

TEST(the_last_current_copy_must_not_stop)
{
    expect_text(health_ok_to_stop(&rig.in, "host-0"), "1 will have only one copy");
    expect_text(health_ok_to_stop(&rig.in, "host-2"), "keeps a majority without it'");
    rows[B].flags = 0;
    report_all();
    expect_text(health_ok_to_stop(&rig.in, "host-0"), "'ok':false");
    expect_text(health_ok_to_stop(&rig.in, "host-1"), "'ok':true");
    expect_text(health_ok_to_stop(&rig.in, "host-2"), "'ok':false");
}

EACH_TEST(WITH(start, NULL));
ALL_TESTS(WITH(NULL, rig_teardown));
