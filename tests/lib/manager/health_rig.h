/* SPDX-License-Identifier: Apache-2.0 */
/* An inventory that a test fills by hand. Disk i is named "disk-i", and is on "host-i". */
#ifndef QBD_TESTS_LIB_MANAGER_HEALTH_RIG_H
#define QBD_TESTS_LIB_MANAGER_HEALTH_RIG_H

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/util/json.h"
#include "manager/health/health.h"
#include "manager/inventory/update.h"

#include "tests/lib/test.h"

#define GIB (UINT64_C(1) << 30)
#define RIG_DISKS_MAX 1000u
#define RIG_GROUP 7u

extern struct health_rig {
    struct book *book;
    struct inventory *inventory;
    struct inventory_node *frontend; /* "fe-1" */
    struct health_input in;
    struct health_disk marks[RIG_DISKS_MAX];
    struct shard_summary summary[RIG_DISKS_MAX]; /* What rig_report() sends: 100 GiB, all free. */
} rig;

/* Starts a healthy cluster with a leader, a front end, and the closed volume "vol7" on the first
 * three disks. It replaces the previous cluster. */
void rig_start(unsigned n_disks);
int rig_teardown(void **state);

struct inventory_node *rig_disk(unsigned disk);
/* Lets the disk answer a poll, with one changed row unless `row` is NULL. */
void rig_report(unsigned disk, const struct member_row *row);
void rig_fail(unsigned disk);
/* Adds the volume "volGROUP" of 1 GiB, on three consecutive disks. */
void rig_add_volume(uint64_t group, unsigned first_disk);
/* Returns a copy of the disk's row of RIG_GROUP. */
struct member_row rig_row(unsigned disk);
/* Lets a daemon answer STATUS. In `json`, an apostrophe stands for a quotation mark. */
void rig_status(struct inventory_node *n, const char *json);

#endif
