/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The pause of writes with which a manager takes snapshots of several volumes at one instant
 * (docs/internals/snapshots.md#several-volumes).
 *
 * Invariant: if a snapshot names a ticket, no group of the volume has given a slot to data between
 * the reply with that ticket and the snapshot's own slot.
 */
#include "base/util/mark.h"
#include "nbdserver/volume/control_internal.h"

/* A manager that always fails in a pause can delay the writes for only a tenth of the time. */
#define PAUSE_REFUSAL_NS (10 * COMMAND_PAUSE_NS)

void pause_end(struct volume *v)
{
    v->pause.ticket = 0;
    timer_cancel(v->reactor, &v->pause.timer);
}

static void on_pause_expired(struct timer *t)
{
    struct volume *v = container_of(t, struct volume, pause.timer);
    MARK("volume: a pause expires");
    log_warning("volume %s: its writes continue after a pause of one second, because the manager "
                "has not ordered the snapshot in time",
                v->env.name);
    pause_end(v);
    v->pause.refuses_until_ns = io_now(v->reactor) + PAUSE_REFUSAL_NS;
    volume_wake(v);
}

void pause_answer(struct volume *v)
{
    uint64_t now = io_now(v->reactor);

    /* The check of a snapshot fails if the pause after it would, so that the manager pauses no
     * other volume in vain. Other checks, such as the dry run of a rollback, ignore the pause and
     * must not get its ticket. */
    bool is_for_snapshot = v->change.verb == COMMAND_PAUSE ||
                           v->lead->change.command.table_change.verb == TABLE_SNAPSHOT;

    /* G3: there is only one pause at a time, and none soon after a pause has expired. */
    if (is_for_snapshot && (v->pause.ticket || now < v->pause.refuses_until_ns)) {
        commands_end_change(v->lead, EAGAIN,
                            "its writes were just paused for another snapshot of several volumes; "
                            "try again in 10 seconds");
        return;
    }

    if (v->change.verb == COMMAND_PAUSE) {
        v->pause.ticket = session_random(v->lead) | 1; /* 0 means that there is no pause. */
        v->pause.timer.fn = on_pause_expired;
        timer_set(v->reactor, &v->pause.timer, now + COMMAND_PAUSE_NS);
    }

    commands_end_check(v->lead, is_for_snapshot ? v->pause.ticket : 0);
}

bool pause_redeem(struct volume *v, uint64_t ticket)
{
    if (ticket == 0 || ticket != v->pause.ticket)
        return false;
    pause_end(v);
    return true;
}

/* G2: the pause lasts until the snapshot has its slot. From then on, each further group waits
 * until it has the snapshot too (W9). */
bool pause_blocks_writes(const struct volume *v)
{
    bool awaits_slot =
        v->lead->change.state != CHANGE_NONE && v->lead->change.state != CHANGE_PROPOSED;
    return v->pause.ticket || (awaits_slot && v->change.verb == COMMAND_RESUME);
}
