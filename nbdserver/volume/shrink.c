/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Trims the range that a shrink has removed from the volume (docs/internals/resize.md).
 *
 * Invariants:
 * - The trim covers only blocks beyond the committed size, so a shrink that fails destroys nothing.
 * - The size does not change while the trim is under way.
 * - The label has the range until all of it is trimmed, so any holder can finish the work.
 */
#include "base/util/mark.h"
#include "nbdserver/volume/control_internal.h"
#include "nbdserver/volume/rules.h"

#define RETRY_NS NS_PER_S

/* Returns the number of bytes beyond the end that may have data. */
static uint64_t untrimmed_bytes(const struct volume *v)
{
    const struct membership *m = &v->lead->membership;
    /* A recovered lead group may have forgotten a later growth, whose data its further groups
     * still have. */
    if (label_is_newly_recovered(&m->label) && v->layout.n_groups > 1)
        return 0;

    uint64_t end = min_u64(label_untrimmed_end(&m->label), v->layout.n_blocks);
    return (end - min_u64(end, m->size_blocks)) * BLOCK_SIZE;
}

static bool is_trimmed(const struct volume *v)
{
    const struct volume_shrink *s = &v->shrink;
    if (s->must_repeat)
        return false;

    return untrimmed_bytes(v) == 0 ||
           (s->state == SHRINK_TRIMMED &&
            s->trim.offset == v->lead->membership.size_blocks * BLOCK_SIZE);
}

/* A lead group that was recovered may have forgotten a growth, whose data must stay. */
void shrink_repeat(struct volume *v)
{
    v->shrink.must_repeat = v->lead->membership.label.recoveries == 0;
}

/* Ends shrink_repeat() when the label has the whole range, and no change can take it out again. */
static void begin_repetition(struct volume *v)
{
    struct volume_shrink *s = &v->shrink;
    const struct membership *m = &v->lead->membership;
    bool is_changing = v->lead->change.state != CHANGE_NONE || v->lead->proposer->has_uncommitted;
    if (is_changing || max_u64(m->size_blocks, label_untrimmed_end(&m->label)) < v->layout.n_blocks)
        return;

    MARK("volume: a trim is repeated after a recovery");
    s->must_repeat = false;
    bool is_running = s->state == SHRINK_TRIMMING || s->state == SHRINK_OUTDATED;
    s->state = is_running ? SHRINK_OUTDATED : SHRINK_IDLE;
    v->env.pump_again = true;
}

bool shrink_delays(const struct volume *v, const struct group_command *command)
{
    const struct membership *from = &v->lead->membership, *to = &command->membership;

    /* S9: a rollback does not restore the blocks that are trimmed after its start. */
    bool needs_trim = to->size_blocks != from->size_blocks ||
                      command->table_change.verb == TABLE_SNAPSHOT ||
                      rules_starts_rollback(&from->label, &to->label);
    return needs_trim && !is_trimmed(v);
}

void shrink_complete(const struct volume *v, struct membership *to)
{
    const struct membership *from = &v->lead->membership;
    uint64_t end = is_trimmed(v) ? 0 : label_untrimmed_end(&from->label);
    if (v->shrink.must_repeat && from->size_blocks < v->layout.n_blocks)
        end = v->layout.n_blocks;

    /* S7: the manager asks for a trim by putting the range into the label. */
    if (label_untrimmed_end(&from->label) == 0 && to->size_blocks == from->size_blocks)
        end = max_u64(end, label_untrimmed_end(&to->label));

    label_set_untrimmed_end(&to->label,
                            to->size_blocks < from->size_blocks ? from->size_blocks : end);
}

static void on_trimmed(struct export_request *r)
{
    struct volume *v = r->user;
    MARK_IF(r->error, "volume: the trim after a shrink is interrupted");
    bool is_complete = !r->error && v->shrink.state == SHRINK_TRIMMING;
    v->shrink.state = is_complete ? SHRINK_TRIMMED : SHRINK_IDLE;
    v->shrink.retry_ns = r->error ? io_now(v->reactor) + RETRY_NS : 0;
    v->env.pump_again = true;
}

bool shrink_pump(struct volume *v)
{
    struct volume_shrink *s = &v->shrink;
    const struct membership *m = &v->lead->membership;
    if (s->must_repeat)
        begin_repetition(v);
    if (s->must_repeat || s->state == SHRINK_TRIMMING || s->state == SHRINK_OUTDATED)
        return false;

    if (label_untrimmed_end(&m->label) == 0) {
        s->state = SHRINK_IDLE;
        s->retry_ns = 0;
        return false;
    }

    /* An uncommitted membership may change the size, and with it the range to trim. */
    if (!session_has_lease(v->lead) || v->lead->proposer->has_uncommitted)
        return false;
    if (m->label.state != LABEL_LIVE || io_now(v->reactor) < s->retry_ns)
        return false;

    if (!is_trimmed(v)) {
        s->state = SHRINK_TRIMMING;
        s->trim = (struct export_request){.op = EXPORT_TRIM,
                                          .offset = m->size_blocks * BLOCK_SIZE,
                                          .length = untrimmed_bytes(v),
                                          .done = on_trimmed,
                                          .user = v};
        export_submit(&v->export, &s->trim);
    } else if (v->lead->change.state == CHANGE_NONE) {
        /* The caller's change removes the range from the label. It is repeated if it fails. */
        s->retry_ns = io_now(v->reactor) + RETRY_NS;
        return true;
    }
    return false;
}
