/* SPDX-License-Identifier: Apache-2.0 */
/* A holder and a standby of one volume, and clients that use struct nbd_link. */
#ifndef QBD_TESTS_LIB_NBDSERVER_FRONT_PAIR_H
#define QBD_TESTS_LIB_NBDSERVER_FRONT_PAIR_H

#include <errno.h>
#include <jansson.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/util/log.h"
#include "base/proto/nbd.h"
#include "nbdserver/service/served.h"
#include "tests/lib/nbdserver/volume_harness.h"
#include "tests/lib/test.h"

#define FRONTS 2
#define REGION (8 * BLOCK_SIZE)

struct front {
    struct sim_reactor *sim;
    struct service *service;
    struct served_volume *served;
};

struct pair {
    struct rig *rig;
    struct front front[FRONTS];
    struct node node[FRONTS];
    struct sim_reactor *clients;
    uint64_t fail_after_ns; /* For front ends that start from now on. */
    bool clients_are_local;
    const char *export;     /* The name that client_open() asks for. */
    uint32_t in_flight_max; /* For front ends that start from now on, or 0 for the default. */
};

struct client {
    struct pair *pair;
    struct nbd_link link;
    unsigned front; /* The front end to which it connects. */
    unsigned ended; /* The number of its connections that have ended. */
};

struct asked {
    struct export_request r;
    struct client *client;
    bool done;
    uint8_t value; /* of a write */
    uint8_t data[REGION];
    uint64_t begin, end;
};

void start_front(struct pair *p, unsigned i);
void kill_front(struct pair *p, unsigned i);
bool holds(const struct pair *p, unsigned i);
bool has_holder(void *user);
bool all_serve(void *user);
struct pair *pair_new(uint64_t seed);
/* Its clients may repeat their writes: they are local, or they use +single. */
struct pair *pair_for_repeating(uint64_t seed, bool are_local);
void end_front(struct pair *p, unsigned i);
void pair_free(struct pair *p);
void client_make(struct client *c, struct pair *p, unsigned front);
bool try_to_open(struct client *c, const char *name);
bool is_settled(void *user);
void client_open(struct client *c, struct pair *p, unsigned front);
void client_close(struct client *c);
/* Says DISC with requests under way and hangs up, as the kernel does when its device is detached.
 */
void client_leave(struct client *c);
struct asked *ask(struct client *c, enum export_op op, uint64_t offset, uint32_t length,
                  uint8_t value);
bool is_done(void *user);
/* Returns the request's error, and stores the first byte of its data in *ret. */
int await_answer(struct asked *a, uint8_t *ret);
void put(struct client *c, uint8_t value);
void expect(struct client *c, uint8_t value);

#endif
