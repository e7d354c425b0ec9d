/* SPDX-License-Identifier: Apache-2.0 */
/* See old_data.h. */
#include "manager/api/old_data.h"

#include "manager/control/rules.h"

/* Each recovery of a part raises this sum. */
static uint64_t count_recoveries(const struct managed_volume *v)
{
    uint64_t sum = 0;
    for_each_group(g, v)
        sum += g->index == LAYOUT_NO_INDEX ? 0 : g->membership.label.recoveries;
    return sum;
}

bool old_data_may_exist(const struct managed_volume *v, const struct membership *m)
{
    struct layout layout = layout_of(v->id, &m->label);
    if (layout.n_groups == 1 || m->size_blocks >= layout.n_blocks)
        return false;

    return m->label.recoveries > 0 && v->record.trimmed_recoveries != count_recoveries(v);
}

int old_data_check_parts(struct change *c)
{
    const struct managed_group *unsure = rule_find_stalled_further(c->group->volume);
    unsure = unsure ? unsure : rule_find_recovered_further(c->group->volume);
    if (!unsure)
        return 0;

    return change_refuse(c, -EINVAL,
                         "this growth needs all its parts, and part %u does not serve; start its "
                         "disks, or try again after its recovery (" SEE_STATUS ")",
                         unsure->index);
}

int old_data_trim(struct change *c, struct membership *m, uint64_t *ret_recoveries)
{
    const struct managed_volume *v = c->group->volume;
    if (book_settings(v->manager->book).level < OLD_DATA_LEVEL)
        return change_refuse(c, -EINVAL, "zeroing its old data needs format level %u; " DO_UPGRADE,
                             OLD_DATA_LEVEL);

    int err = old_data_check_parts(c);
    if (err < 0)
        return err;

    /* The holder gives up a trim while it handles a recovery, and it runs only one at a time. */
    if (label_is_newly_recovered(&m->label) || label_untrimmed_end(&m->label) != 0)
        return change_refuse(c, -EAGAIN, "its recovery or its last trim has not ended; try again");

    label_set_untrimmed_end(&m->label, layout_of(v->id, &m->label).n_blocks);
    *ret_recoveries = count_recoveries(v);
    return 0;
}

int old_data_note_trim(struct managed_volume *v, uint64_t recoveries)
{
    struct volume_record record = v->record;
    record.trimmed_recoveries = recoveries;
    return managed_update_record(v, &record);
}
