/* SPDX-License-Identifier: Apache-2.0 */
/* The volumes of mirrors, and the rules that protect a mirror's snapshots
 * (docs/internals/mirror.md). */
#ifndef QBD_MANAGER_CONTROL_MIRROR_H
#define QBD_MANAGER_CONTROL_MIRROR_H

#include "base/proto/mirror.h"
#include "base/proto/permit.h"
#include "manager/catalog/mirror_record.h"
#include "manager/catalog/site_record.h"
#include "manager/control/control.h"

#define MIRROR_HISTORY "history" /* The schedule that a run sets at a secondary. */
#define ROLE_BIT(role) (1u << MIRROR_##role)

/* Returns the conditions as whose owner a mirror acts. With force, it ends the attachments. */
static inline uint32_t mirror_owned_conditions(bool force)
{
    uint32_t in_use = CONDITION(IS_ATTACHED) | CONDITION(IS_SHARED) | CONDITION(IS_LOCKED);
    return CONDITIONS_OF_MIRROR | (force ? in_use : 0);
}

/* The local volumes of a mirror. It is valid until the caller returns to the loop. */
struct mirror_volumes {
    unsigned n; /* It leaves out the deleted volumes, and those with PAUSE_ALONE. */
    struct managed_volume *at[MIRROR_VOLUMES_MAX];
    unsigned roles; /* A ROLE_BIT() for each role among them. */
    unsigned n_deleted, n_alone;
    const char *missing; /* The name of one that does not exist, or that no disk reports. */
};

/* Returns the volume that has this name in the mirror, or NULL if it is missing. A volume whose
 * name a recovery has changed counts as missing, because another one may have that name now. */
struct managed_volume *mirror_volume(const struct manager *m, const struct mirror_record *record,
                                     const char *name);
/* Returns the volume that had this name in the mirror if it is in the trash, a deleted claim or
 * destroyed. */
struct managed_volume *mirror_deleted_volume(const struct manager *m,
                                             const struct mirror_record *record, const char *name);
/* Returns true if this label makes a volume of the mirror a deleted claim, which pauses (Y13). */
bool mirror_has_deleted_claim(const struct mirror_record *record, const struct label *label,
                              uint64_t id);
struct mirror_volumes mirror_volumes(const struct manager *m, const struct mirror_record *record);
enum mirror_pause mirror_pause_of(const struct managed_volume *v);
void mirror_set_pause(struct managed_volume *v, enum mirror_pause pause);
/* Y16: returns the ranges that the last round could not read at the other site, or NULL. Each has
 * `offset` and `length` in bytes. */
static inline const json_t *mirror_lost_ranges(const struct managed_volume *v)
{
    return v->record.mirror_lost;
}
/* Copies the ranges, which may be NULL. Fails like managed_update_record(). */
MUST_USE int mirror_set_lost_ranges(struct managed_volume *v, json_t *ranges);
/* Y13: an operator has added this existing secondary to a list, and it has had no round since. */
bool mirror_awaits_offer(const struct managed_volume *v);
void mirror_set_awaits_offer(struct managed_volume *v, bool awaits);
/* Returns true if a mirror has the volume, and an order must leave it out. */
bool mirror_has_left_behind(const struct mirror_record *record, const struct managed_volume *v);
/* Returns the record of the volume's mirror. `exists` is false if it has none. */
struct mirror_record mirror_of(const struct managed_volume *v);
/* Returns true while any volume of its mirror is receiving. Other snapshots must wait then. */
bool mirror_is_in_round(const struct managed_volume *v);
/* Returns true if reports from since_ns on show that no acknowledged write has followed the
 * mirror's newest snapshot. */
bool mirror_is_idle(const struct managed_volume *v, uint64_t since_ns);
/* Returns a snapshot of the mirror that a primary can turn into a bookmark, or NULL. */
const struct snapshot_row *mirror_find_spare_snapshot(const struct managed_volume *v);
/* Checks a change of the snapshots that the mirror itself has not made. Returns NULL, or a static
 * refusal. */
const char *mirror_check_snapshot(const struct change *c, const struct label *committed);

#endif
