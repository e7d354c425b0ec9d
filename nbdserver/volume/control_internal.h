/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The upper half of a volume: its changes, its rewrites and the pump that drives them.
 * volume_internal.h shows the layers. The files for I/O do not include this header.
 */
#ifndef QBD_NBDSERVER_VOLUME_CONTROL_INTERNAL_H
#define QBD_NBDSERVER_VOLUME_CONTROL_INTERNAL_H

#include "nbdserver/volume/volume_internal.h"

#define TICK_BUSY_NS (20 * NS_PER_MS) /* The tick interval while the volume does not serve. */

/* ---- shrink.c ---- */
/* Trims the range that the label names. Returns true if that is done, and the caller should submit
 * a change. Any change then removes the range from the label. */
MUST_USE bool shrink_pump(struct volume *v);
/* Returns true if the command must wait, because it would expose or keep data beyond the end. */
bool shrink_delays(const struct volume *v, const struct group_command *command);
/* Has everything beyond the end trimmed again, because a recovered further group may have missed a
 * trim. The next change of the lead group puts that range into the label. */
void shrink_repeat(struct volume *v);
/* Sets the untrimmed range in the next membership of the lead group. */
void shrink_complete(const struct volume *v, struct membership *to);

/* ---- pause.c ---- */
/* Ends a COMMAND_CHECK or a COMMAND_PAUSE that has passed the checks of its change. */
void pause_answer(struct volume *v);
/* Returns false unless the present pause has this ticket. Otherwise the pause now lasts only while
 * a COMMAND_RESUME waits for its slot. */
MUST_USE bool pause_redeem(struct volume *v, uint64_t ticket);
void pause_end(struct volume *v);
bool pause_blocks_writes(const struct volume *v);

/* ---- change.c ---- */
/* Advances the change under way. It runs before any write gets a slot. */
void change_pump(struct volume *v);
bool change_has_evicted(const struct volume *v);
/* Returns the size that a serving volume enforces. A smaller size applies as soon as its command is
 * allowed, and a larger one only when it is committed (S3 and S4 in docs/internals/resize.md). */
uint64_t change_size_bytes(const struct volume *v);
/* Submits a change for the lead group. No other change may be under way. */
void change_submit_own(struct volume *v, struct group_command *command);
/* Does the same for the next phase of the rewrite, or for its end. */
void change_advance_rewrite(struct volume *v, const struct membership *next);

/* ---- write_gate.c ---- */
/* Starts the ops of a listed WRITE, TRIM or ZERO, makes it wait for the writer's lock, or sets its
 * error. */
void write_gate_submit(struct volume *v, struct export_request *r);
/* Continues the writes whose wait is over, and submits the next change of the lock. */
void write_gate_pump(struct volume *v);

/* ---- snapshot_recovery.c ---- */
/* Notes the group's snapshots, if a lead group that was founded anew needs them. */
void snapshot_recovery_collect(struct further_group *f);
/* Returns 1 and the next snapshot that the lead group must adopt, 0 if there is none, or -EAGAIN
 * while a further group has not given its table. The lead group's table must be current. */
MUST_USE int snapshot_recovery_next(struct volume *v, struct table_change *ret);
void snapshot_recovery_end(struct volume *v);

/* ---- settle.c ---- */
/* Advances the further group's changes. It runs before its writes get slots. */
void settle_pump_further(struct further_group *f);
/* Opens the groups that are needed, acts on recoveries, and records that the volume is settled. */
void settle_pump(struct volume *v);

/* ---- rewrite.c ---- */
/* Begins, continues or stops the label's rewrite. It runs between the commands and the writes. */
void rewrite_pump(struct volume *v);
/* Drops the rewrite's reads, and its writes that have no slot. */
void rewrite_stop(struct volume *v);
/* Sets the reply's fields that describe the rewrite. */
void rewrite_progress(const struct volume *v, struct command_reply *reply);

/* ---- state.c ---- */
/* Copies the lead group's state to the export. */
void volume_copy_state(struct volume *v);
/* Updates the export's state, and tells the owner of changes. */
void volume_update_state(struct volume *v);
/* Does the same for the size and for volume_admits(). It is cheap enough for every pump. */
void volume_update_access(struct volume *v);

/* ---- pump.c ---- */
/* Acts on all recorded events. A recursive call only records that there is more work. */
void volume_pump(struct volume *v);
/* Stops the rewrite, and ends all requests and writes with this positive errno. */
void volume_fail_all(struct volume *v, int error);

#endif
