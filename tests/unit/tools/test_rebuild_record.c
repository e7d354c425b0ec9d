/* SPDX-License-Identifier: Apache-2.0 */
/* What qbd volume resize and qbd rebuild write into a local cluster's configuration when both are
 * at work. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>

#include <cmocka.h>
#include <stdio.h>
#include <unistd.h>

#include "tools/admin/rebuild.h"

#define MIB (UINT64_C(1) << 20)

/* What the replicas say now. */
static struct membership in_force;
static uint64_t size_blocks;

void rebuild_look(struct rebuild *b)
{
    (void)b;
}

int rebuild_read_membership(struct rebuild *b, struct why *why)
{
    (void)why;
    b->members = in_force;
    b->size_blocks = size_blocks;
    return 0;
}

static void found(struct cluster_dir *d, const char *dir)
{
    struct why why;
    struct replica_config *r;
    struct local_frontend *f;
    bool exists;
    assert_int_equal(cluster_dir_locate(d, dir, &exists, &why), 0);
    assert_int_equal(cluster_dir_prepare(d, &why), 0);
    random_uuid(&d->conf.id);
    d->conf.lease_ms = 2000;
    d->wal_size_bytes = d->extent_size_bytes = 512 * MIB;
    d->threads = 1;
    struct volume_config *v = &d->conf.volumes[d->conf.n_volumes++];
    snprintf(v->name, sizeof v->name, "vol0");
    v->group = LOCAL_VOLUME_GROUP;
    v->size_bytes = 64 * MIB;
    for (uint32_t i = 0; i < 3; i++) {
        assert_int_equal(cluster_add_replica(d, &r, &why), 0);
        v->replica[v->n_replicas++] = i;
        d->founding.voter[d->founding.n_voters++] = r->identity;
    }
    assert_int_equal(cluster_add_frontend(d, "vol0", false, &f, &why), 0);
    assert_int_equal(cluster_dir_save(d, &why), 0);
}

static void load(struct cluster_dir *d, const char *dir)
{
    struct why why;
    bool exists;
    assert_int_equal(cluster_dir_locate(d, dir, &exists, &why), 0);
    assert_true(exists);
    assert_int_equal(cluster_dir_load(d, &why), 0);
}

/* The resize looked, then another replica was added and took the place of the first one, and both
 * were written down. */
static void a_resize_writes_no_replaced_voter_back(void **state)
{
    static struct cluster_dir d, other, after;
    static struct rebuild b;
    char dir[] = "/tmp/qbd-record-XXXXXX", command[64];
    struct why why;
    struct replica_config *fourth;
    assert_non_null(mkdtemp(dir));
    found(&d, dir);
    b = (struct rebuild){.session = -1,
                         .conf = d.conf,
                         .local = &d,
                         .members = d.founding,
                         .size_blocks = 128 * MIB / BLOCK_SIZE};
    b.volume = &b.conf.volumes[0];
    size_blocks = b.size_blocks;

    load(&other, dir);
    assert_int_equal(cluster_add_replica(&other, &fourth, &why), 0);
    other.conf.volumes[0].replica[0] = 3;
    in_force = d.founding;
    in_force.voter[0] = fourth->identity;
    other.founding = in_force;
    assert_int_equal(cluster_dir_save(&other, &why), 0);

    assert_int_equal(rebuild_record(&b, &why), 0);
    load(&after, dir);
    const struct volume_config *v = &after.conf.volumes[0];
    assert_int_equal(v->size_bytes, 128 * MIB);
    assert_int_equal(v->n_replicas, 3);
    for (unsigned i = 0; i < 3; i++)
        assert_true(uuid_equal(&after.conf.replicas[v->replica[i]].identity, &in_force.voter[i]));
    cluster_dir_unlink_run(&after);
    snprintf(command, sizeof command, "rm -r %s", dir);
    assert_int_equal(system(command), 0);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_resize_writes_no_replaced_voter_back),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
