/* SPDX-License-Identifier: Apache-2.0 */
/* See snapshot_kind.h. */
#include "base/api/snapshot_kind.h"

#include "base/proto/mirror.h"
#include "base/proto/shrink_undo.h"
#include "base/tls/pki.h"
#include "base/util/text.h"

#define DATE_AND_TIME "########-######-"
#define HEX_8 "????????"
#define BACKUP_ID_CHECK_BYTES 4u

static const char *const names[N_SNAPSHOT_KINDS] = {[KIND_USER] = "user",
                                                    [KIND_SCHEDULE] = "schedule",
                                                    [KIND_CSI_GROUP] = "csi_group",
                                                    [KIND_BACKUP] = "backup",
                                                    [KIND_EXPORT] = "export",
                                                    [KIND_CLONE] = "clone",
                                                    [KIND_CSI_CLONE] = "csi_clone",
                                                    [KIND_MIRROR] = "mirror",
                                                    [KIND_MIRROR_PARTIAL] = "mirror_partial",
                                                    [KIND_SHRINK] = "shrink"};

/* In `form`, # stands for a decimal digit, and ? stands for a hexadecimal one. */
static bool has_form(const char *name, const char *form)
{
    for (; *name && *form; name++, form++) {
        bool is_digit = *name >= '0' && *name <= '9';
        bool is_hex = is_digit || (*name >= 'a' && *name <= 'f');
        bool matches = *form == '#' ? is_digit : *form == '?' ? is_hex : *name == *form;
        if (!matches)
            return false;
    }
    return !*name && !*form;
}

/* Returns true if a backup has taken the snapshot. The id that a backup chooses ends with a hash of
 * its other bytes (union own_id). */
static bool is_of_backup(const struct snapshot_row *row)
{
    struct uuid id = row->ref.id;
    size_t n_hashed = sizeof id - BACKUP_ID_CHECK_BYTES;

    /* For a backup of several volumes, the manager chooses the snapshots' ids, and their names have
     * the backup's id. */
    bool is_of_list =
        has_form(row->name, SNAPSHOT_BACKUP_PREFIX DATE_AND_TIME HEX_8 HEX_8 HEX_8 HEX_8) &&
        snapshot_id_parse(strrchr(row->name, '-') + 1, &id);

    return (is_of_list || has_form(row->name, SNAPSHOT_BACKUP_PREFIX DATE_AND_TIME "????")) &&
           memcmp(pki_digest(&id, n_hashed).bytes, id.b + n_hashed, BACKUP_ID_CHECK_BYTES) == 0;
}

enum snapshot_kind snapshot_kind_of(const struct snapshot_row *row)
{
    if (row->owner == MIRROR_OWNER_ROUND)
        return KIND_MIRROR;
    if (row->owner == MIRROR_OWNER_PARTIAL)
        return KIND_MIRROR_PARTIAL;
    if (shrink_undo_owns(row))
        return KIND_SHRINK;
    if (has_form(row->name, SNAPSHOT_SCHEDULE_PREFIX DATE_AND_TIME "??????"))
        return KIND_SCHEDULE;
    if (has_form(row->name, SNAPSHOT_EXPORT_PREFIX HEX_8))
        return KIND_EXPORT;
    if (has_form(row->name, SNAPSHOT_CLONE_PREFIX HEX_8 HEX_8))
        return KIND_CLONE;
    if (has_form(row->name, SNAPSHOT_CSI_GROUP_PREFIX HEX_8 HEX_8))
        return KIND_CSI_GROUP;
    if (has_form(row->name, SNAPSHOT_CSI_CLONE_PREFIX HEX_8 HEX_8))
        return KIND_CSI_CLONE;
    return is_of_backup(row) ? KIND_BACKUP : KIND_USER;
}

enum snapshot_kind snapshot_kind_of_name(const char *name, const char *id)
{
    struct snapshot_row row = {0};
    TEXT_SET(row.name, name);
    if (!snapshot_id_parse(id, &row.ref.id))
        row.ref.id = (struct uuid){0};
    return snapshot_kind_of(&row);
}

const char *snapshot_kind_name(enum snapshot_kind kind)
{
    assert(kind < N_SNAPSHOT_KINDS);
    return names[kind];
}

enum snapshot_kind snapshot_kind_parse(const char *name)
{
    for (unsigned kind = 0; kind < N_SNAPSHOT_KINDS; kind++)
        if (strcmp(name, names[kind]) == 0)
            return kind;
    return KIND_USER;
}
