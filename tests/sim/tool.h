/* SPDX-License-Identifier: Apache-2.0 */
/* A short-lived process that sends one message to each of some daemons. Unlike an RPC, it does not
 * check the daemon's identity, so it can send a message that the daemon must refuse. */
#pragma once

#include "base/wire/wire.h"
#include "tests/sim/cluster.h"

#define TOOL_LIFETIME_NS (2 * NS_PER_S)

struct tool {
    /* The caller of tool_start() sets these fields. */
    struct cluster *cluster;
    struct msg hello;
    /* Gets each message from peer[i], beginning with its HELLO. */
    void (*on_msg)(struct tool *t, unsigned i, const struct msg *m);
    struct msg request; /* This field and the next are for on_msg(). */
    unsigned n_replies;

    struct sim_reactor *reactor;
    struct wire_peer peer[SIM_NODES];
};

/* Starts a copy of `t` on this host. Its memory stays valid until the run ends. */
struct tool *tool_start(const struct tool *t, const char *host);
void tool_connect(struct tool *t, unsigned i, const char *address);
/* Kills the process after TOOL_LIFETIME_NS. */
void tool_exit_later(struct tool *t);
