/* SPDX-License-Identifier: Apache-2.0 */
/* A fixture with three whole front ends over fake replicas, and a manager that only answers FIND.
 */
#ifndef QBD_TESTS_LIB_NBDSERVER_FRONTS_H
#define QBD_TESTS_LIB_NBDSERVER_FRONTS_H

#include "tests/lib/nbdserver/nbd_harness.h"

#include "nbdserver/service/served.h"
#include "tests/lib/nbdserver/fake_finder.h"
#include "tests/lib/nbdserver/volume_harness.h"

#define FRONTS 3

struct front {
    struct harness h, local; /* Only for clients, over TCP and on the unix socket. */
    char local_address[32];
    struct node node;
    struct sim_reactor *sim;
    struct service service;
};

extern struct rig *rig;
extern struct fake_finder manager;
extern struct front front[FRONTS];
extern struct command_reply reply; /* The last reply to a command. */
extern unsigned n_replies;

int fronts_begin(void **state);
int fronts_end(void **state);
void run_s(unsigned seconds);

/* In these functions, i is the index of a front end. */
bool holds(unsigned i);
/* Connects with structured replies, and returns the transmission flags. */
uint16_t enter(struct client *c, unsigned i, const char *name);
uint16_t enter_local(struct client *c, unsigned i, const char *name);
void expect_refusal(unsigned i, const char *name, uint32_t type, const char *text);
void send_command(unsigned i, uint64_t group, const struct group_command *o);
/* These functions wait for the reply, and return its errno. */
int run_command(unsigned i, const struct group_command *o);
int command(unsigned i, enum command_verb verb, uint32_t flags, struct membership m);

#endif
