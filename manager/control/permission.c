/* SPDX-License-Identifier: Apache-2.0 */
/* Asks the table of conditions (base/proto/permit.h), with the facts that only the catalog has. */
#include "base/api/remedy.h"
#include "manager/control/rules.h"

#include <ctype.h>
#include <stdarg.h>
#include <stdio.h>

#include "base/api/claim.h"
#include "base/proto/client_list.h"
#include "manager/control/mirror.h"

uint32_t permission_conditions(const struct managed_volume *v, const struct label *label)
{
    uint32_t conditions = label_conditions(label);

    /* A deleted claim pauses in its mirror, except during the promotion of a former secondary. That
     * must be able to finish, because the mirror prevents the rename that would keep the volume. */
    struct mirror_record record = mirror_of(v);
    if (label_is_visible(label) && record.exists &&
        !mirror_has_deleted_claim(&record, label, v->id))
        conditions |= CONDITION(IS_MIRRORED);
    else if (claim_is_deleted(label, v->id))
        conditions |= CONDITION(IS_DELETED_CLAIM);

    return conditions;
}

PRINTF_LIKE(2, 3) static void name_remedy(struct why *why, const char *format, ...)
{
    struct why action, old = *why;
    va_list args;
    va_start(args, format);
    vsnprintf(action.text, sizeof action.text, format, args);
    va_end(args);

    struct why command = remedy_as_commands(action.text);
    command.text[0] = (char)tolower(command.text[0]); /* It stands within a sentence. */
    const char *at = strstr(old.text, command.text);
    if (at)
        why_set(why, "%.*s%s%s", (int)(at - old.text), old.text, action.text,
                at + strlen(command.text));
}

void permission_name_remedies(const struct managed_volume *v, struct why *why)
{
    const struct label *label = managed_label(v);
    const char *name = label_is_in_trash(label) ? label->trash.name : label->name;
    struct host_token first = {0};
    label_next_attachment(label, &first);

    name_remedy(why, DO_UNDELETE, name, v->id);
    name_remedy(why, DO_CANCEL_REWRITE, "rollback", name, v->id);
    name_remedy(why, DO_CANCEL_REWRITE, "flatten", name, v->id);
    name_remedy(why, DO_DETACH, name);
    name_remedy(why, DO_FENCE_HOST, name, first.host, v->id);
    name_remedy(why, DO_FENCE_ALL, name, v->id);
    name_remedy(why, DO_MAKE_WRITABLE, name);
    name_remedy(why, DO_RENAME_VOLUME, name);
    name_remedy(why, DO_REMOVE_MIRROR);
    name_remedy(why, DO_PROMOTE);
    name_remedy(why, SEE_VOLUMES);
}

int permission_check(const struct managed_volume *v, uint32_t owned, uint32_t actions,
                     struct why *why)
{
    /* The holder releases the writer's lock without the manager, whose label may still have it. */
    const struct label *label = managed_label(v);
    uint32_t conditions = permission_conditions(v, label) & ~CONDITION(IS_LOCKED);
    int err = permit_check(label, conditions, owned, actions, why);
    if (err < 0)
        permission_name_remedies(v, why);
    return err;
}

/* The changes that the manager makes by itself are repairs, or follow from an earlier request. */
int permission_ask(struct change *c, const struct label *committed, uint32_t actions)
{
    return permit_check(committed, permission_conditions(c->group->volume, committed),
                        c->requested ? c->owned : CONDITIONS_ALL, actions, &c->why);
}

int permission_check_edit(struct change *c, const struct membership *committed,
                          const struct membership *wanted)
{
    if (c->group != &c->group->volume->first)
        return 0;

    uint32_t actions = permit_actions(committed, wanted, &c->table_change);
    /* For the CSI driver, this rename is a deletion, so a mirror does not prevent it. */
    bool deletes_claim =
        actions == ACTION_RENAME && claim_is_deleted(&wanted->label, c->group->volume->id);
    int err = 0;
    if (deletes_claim)
        err = permit_check(&committed->label, label_conditions(&committed->label), c->owned,
                           actions, &c->why);
    else if (actions)
        err = permission_ask(c, &committed->label, actions);

    /* The rules for a mirror's snapshots bind only requests from outside that mirror. */
    if (err < 0 || !c->requested || (c->owned & CONDITION(IS_MIRRORED)))
        return err;
    const char *refusal = mirror_check_snapshot(c, &committed->label);
    return refusal ? change_refuse(c, -EINVAL, "%s", refusal) : 0;
}
