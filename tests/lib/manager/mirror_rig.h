/* SPDX-License-Identifier: Apache-2.0 */
/* Two simulated clusters, A and B, with a mirror of the volumes db and wal. Each has two parts.
 *
 * The managers start runs as usual, and the test executes them with the product's code. A model
 * keeps every instant of the primaries. Each function selects the site that it is given. */
#ifndef QBD_TESTS_LIB_MANAGER_MIRROR_RIG_H
#define QBD_TESTS_LIB_MANAGER_MIRROR_RIG_H

#include "base/util/why.h"
#include "manager/api/request.h"
#include "tests/lib/manager/cluster_rig.h"

enum { A, B };
#define CELLS 8u /* The model covers so many blocks of each volume, which are 512 KiB apart. */

/* The contents of db and wal. */
struct image {
    uint64_t size_bytes[2], cell[2][CELLS];
};

/* The faults apply to the next run. An action is a request or a write. */
extern struct run_faults {
    unsigned dies_at;           /* The number of the first action that fails, from 1 on. */
    const char *dies_at_step;   /* Or the name of that step... */
    const char *dies_at_volume; /* ...and optionally its volume. */
    bool is_link_down;
    void (*before)(const char *step);          /* It is called before each action. */
    void (*check_request)(const json_t *step); /* For the other site. */
    void (*edit_reply)(const char *step, char **reply, size_t *bytes); /* Of the other site. */
} run_faults;

extern struct run_result {
    bool has_died;
    unsigned n_blocks;   /* The blocks with data that have crossed the link. */
    unsigned n_compared; /* The blocks that it has asked for. */
    unsigned slept_ms;
    struct why why;
} run_result;

extern struct image last_written[2]; /* By the clients of each site. */

/* Starts and pairs the sites, without volumes. group_chunks is as in rig_start(). */
void mirror_start_sites(uint32_t group_chunks);
/* A is the primary and has data, the sites are paired, and B has no mirror yet. */
int mirror_setup_unmirrored(void **state);
/* B has also completed a round. The interval is 5 s. */
int mirror_setup(void **state);
int mirror_teardown(void **state);

uint64_t volume_id(unsigned site, const char *name);
json_t *mirror_at(unsigned site);
json_t *snapshots_of(unsigned site, const char *volume);
/* Returns the message of the refusal, or NULL. */
const char *refusal_of(unsigned site, const char *format, ...) PRINTF_LIKE(2, 3);
/* Sends the JSON of a step with the other site's token. Returns the HTTP status. */
unsigned step_as_site(unsigned site, const char *format, ...) PRINTF_LIKE(2, 3);
const struct api_response *send_as_site(unsigned site, const json_t *step);

/* Waits until the site's leader starts a run, and executes it. Returns true if it succeeds. */
bool run_at(unsigned site);
void must_run_at(unsigned site);
/* Gives the order "promote" or "demote", and then does the same. */
bool order_at(unsigned site, const char *order, bool force);
/* Lets the action at which the last dead run has died arrive now. */
void deliver_late_action(void);

/* These functions change a primary, and add an instant to the model. 0 is db, and 1 is wal. */
void write_cell(unsigned site, unsigned volume, unsigned cell);
void trim_cell(unsigned site, unsigned volume, unsigned cell);
void resize_volume(unsigned site, unsigned volume, uint64_t size_bytes);

/* `suffix` is "" for the volumes themselves, or a text such as "@name". */
struct image read_image(unsigned site, const char *suffix);
void expect_image(unsigned site, const char *suffix, struct image expected);
/* Checks that a promoted site has an instant that is not older than its last complete round. */
void expect_one_instant(unsigned site);
/* Checks that all snapshots that db and wal have in common show one instant. */
void expect_consistent_snapshots(unsigned site);
/* Checks that a snapshot diverged-* has these contents, and deletes all such snapshots. */
void expect_diverged(unsigned site, struct image expected);

#endif
