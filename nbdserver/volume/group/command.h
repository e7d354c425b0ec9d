/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The commands of a group session. The owner takes a change through its states with the last five
 * functions, and adds its own rules and preparations between them.
 */
#ifndef QBD_NBDSERVER_VOLUME_GROUP_COMMAND_H
#define QBD_NBDSERVER_VOLUME_GROUP_COMMAND_H

#include "base/io/io.h"
#include "base/proto/cluster.h"

#define CHANGE_TIMEOUT_NS (30 * NS_PER_S)

struct group_session;
typedef void command_reply_fn(void *user, const struct command_reply *reply);

/* The COMMAND_CHANGE that is under way. */
struct member_change {
    enum {
        CHANGE_NONE,
        CHANGE_RECEIVED, /* It is checked when the session serves. */
        CHANGE_DRAINING, /* A shrink waits for the writes beyond the new end. */
        CHANGE_WAITING,  /* It waits for the conditions of P9. */
        CHANGE_PROPOSED,
    } state;
    struct group_command command;
    struct pending_command *pending;
    bool may_block_writes; /* Writes may wait for it until CHANGE_TIMEOUT_NS. */
    bool starts_rollback;  /* The label gets the end of the log as its rollback_from. */
    struct log_pos at;     /* In CHANGE_PROPOSED: the position of its entry. */
    uint64_t since_ns;
    /* Since when writes wait for the change while no slot after `chosen` is chosen, or 0. */
    uint64_t blocking_since_ns, chosen;
    const char *why; /* In CHANGE_WAITING: the reason for waiting. */
};

struct session_commands {
    struct list opening, settling, answered; /* struct pending_command */
    struct timer timer;                      /* Runs the pump and delivers the replies. */
    /* The schedule of the additional beats that ask about the membership at asked_slot. */
    uint64_t asked_slot, ask_at_ns, ask_interval_ns;
    struct timer learner_timer; /* Runs for a short time after a command has listed a learner. */
    uint64_t learner_interval_ns;
};

void commands_init(struct group_session *g);
void commands_free(struct group_session *g);
/* Returns true if the command has become the change under way. */
bool commands_submit(struct group_session *g, const struct group_command *command,
                     command_reply_fn *done, void *user);
void commands_cancel(struct group_session *g, void *user);
void commands_answer_opens(struct group_session *g);
/* Answers the commands whose snapshots are no longer pending. */
void commands_answer_snapshots(struct group_session *g);
/* Answers a command that has no session with this error. */
void commands_refuse(struct group_session *g, int error, const char *text, command_reply_fn *done,
                     void *user);
/* Returns true if a majority durably knows that g->membership is committed. Otherwise it asks. */
bool commands_confirm_membership(struct group_session *g);
/* Calls the callbacks of the answered commands. */
void commands_deliver(struct group_session *g);
/* Returns true while a change keeps writes from getting slots. */
bool commands_block_writes(const struct group_session *g);
/* P7: the change that this session proposed is not in the log of its new ballot. */
void commands_unplaced(struct group_session *g);
/* Fails the change under way. If the session is closing, it fails all commands. */
void commands_fail(struct group_session *g, const char *text);

/* Returns true if the received change is allowed, and is based on the committed membership (P12).
 * Otherwise it has ended, or must wait. */
bool commands_check_change(struct group_session *g);
/* Returns true if the waiting change has got its slot. */
bool commands_propose_change(struct group_session *g);
/* Ends the proposed change once a majority durably knows that it is committed. */
void commands_confirm_change(struct group_session *g);
void commands_end_change(struct group_session *g, int error, const char *text);
/* Ends a received change with success, but without effect. The reply has the ticket. */
void commands_end_check(struct group_session *g, uint64_t ticket);

#endif
