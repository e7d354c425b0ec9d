/* SPDX-License-Identifier: Apache-2.0 */
/* The records of mirrors and sites, and the rules that protect a mirror's snapshots
 * (docs/internals/mirror.md).
 *
 * The key of a mirror is random. Its members are:
 *
 *   volumes          the name at both sites -> the local id, or "" until the secondary exists
 *   site, every_s, replicas, class                the operator's choices
 *   order, force, order_id, order_error       an unfinished promotion or demotion, or its failure
 *   calls_off        that promotion takes this site's own demotion back
 *   may_call_off     the other site has had no hand-over, and is not known as a primary (Y7)
 *   synced_ms        when the newest complete round was ordered, by this site's wall clock
 *   has_new_volumes  that round lacks some of the volumes
 *   error, round_bytes, received_bytes        the results of the runs
 *   failures         the failed rounds since the last command, up to a limit
 *   is_one_way       the runs of this primary fail although the other site reaches it
 *   memory           what one run leaves for the next one (tools/qbd/mirror/engine/run.c)
 *   peer_every_s, peer_error                  what the other site has reported
 *
 * The record of a secondary volume has the member mirror_pause, which is an enum mirror_pause,
 * mirror_awaits_offer (mirror_awaits_offer()) and mirror_lost (mirror_lost_ranges()).
 *
 * The key of a site is its name. Its members are token, rate_bytes and addresses (with commas). */
#ifndef QBD_MANAGER_CONTROL_MIRROR_H
#define QBD_MANAGER_CONTROL_MIRROR_H

#include "base/proto/mirror.h"
#include "base/proto/permit.h"
#include "manager/control/control.h"

#define MIRROR_KIND "mirror"
#define SITE_KIND "site"
#define ROLE_BIT(role) (1u << MIRROR_##role)

/* Returns the conditions as whose owner a mirror acts. With force, it ends the attachments. */
static inline uint32_t mirror_owned_conditions(bool force)
{
    return CONDITIONS_OF_MIRROR | (force ? CONDITION(IS_ATTACHED) | CONDITION(IS_SHARED) : 0);
}

/* Y13: the other site no longer offers a paused secondary, or it has left its list. */
enum mirror_pause {
    PAUSE_NONE = 0,
    PAUSE_WITH_OTHERS = 1, /* No volume of its mirror has had a round since. */
    PAUSE_ALONE = 2,       /* The others have gone on, so it shows an older instant. */
};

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
struct managed_volume *mirror_volume(const struct manager *m, const json_t *record,
                                     const char *name);
/* Returns the volume that had this name in the mirror if it is in the trash, a deleted claim or
 * destroyed. */
struct managed_volume *mirror_deleted_volume(const struct manager *m, const json_t *record,
                                             const char *name);
/* Returns true if this label makes a volume of the mirror a deleted claim, which pauses (Y13). */
bool mirror_has_deleted_claim(const json_t *record, const struct label *label, uint64_t id);
struct mirror_volumes mirror_volumes(const struct manager *m, const json_t *record);
enum mirror_pause mirror_pause_of(const struct managed_volume *v);
void mirror_set_pause(struct managed_volume *v, enum mirror_pause pause);
/* Y16: returns the ranges that the last round could not read at the other site, or NULL. Each has
 * `offset` and `length` in bytes. */
static inline const json_t *mirror_lost_ranges(const struct managed_volume *v)
{
    return json_object_get(managed_record(v), "mirror_lost");
}
/* Copies the ranges, which may be NULL. Fails like managed_update_record(). */
MUST_USE int mirror_set_lost_ranges(struct managed_volume *v, const json_t *ranges);
/* Y13: an operator has added this existing secondary to a list, and it has had no round since. */
bool mirror_awaits_offer(const struct managed_volume *v);
void mirror_set_awaits_offer(struct managed_volume *v, bool awaits);
/* Returns true if a mirror has the volume, and an order must leave it out. */
bool mirror_has_left_behind(const json_t *record, const struct managed_volume *v);
/* Returns the record of the volume's mirror, or NULL. */
json_t *mirror_of(const struct managed_volume *v);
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
