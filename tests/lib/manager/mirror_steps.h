/* SPDX-License-Identifier: Apache-2.0 */
/* Steps that the tests of mirrors have in common. Each one fails the test if it does not work. */
#ifndef QBD_TESTS_LIB_MANAGER_MIRROR_STEPS_H
#define QBD_TESTS_LIB_MANAGER_MIRROR_STEPS_H

#include <inttypes.h>

#include "tests/lib/manager/mirror_rig.h"

#define VOLUME "/v1/volumes/%" PRIu64
#define LIST "'volumes':['db','wal']"
#define LONG_LIST "'volumes':['new','db','wal']"

/* Seeds draw() with QBD_SEED, or with 1. */
void start_drawing(void);
/* Returns a random number below n. */
unsigned draw(unsigned n);

void must_order(unsigned site, const char *order, bool force);
void expect_words(const char *text, const char *words);
void write_both(unsigned site, unsigned cell);
void die_at(unsigned site, const char *step, const char *volume);
json_t *snapshots_named(unsigned site, const char *volume, const char *prefix);
const char *newest(unsigned site, const char *key);
/* Runs a round, after which the site must have the other one's last write. */
void catch_up(unsigned site);
void force_promotion(unsigned site);
/* The old primary has a write that the new one lacks, and both have changed cell 0. */
void bring_back(unsigned site);
void set_clock_ahead(unsigned site, int64_t seconds);
void offer_new_volume(void);

#endif
