/* SPDX-License-Identifier: Apache-2.0 */
/* A manifest describes one whole backup (docs/internals/backup-format.md). */
#ifndef QBD_TOOLS_BACKUP_MANIFEST_H
#define QBD_TOOLS_BACKUP_MANIFEST_H

#include <jansson.h>

#include "tools/lib/transfer/ranges.h"
#include "tools/lib/transfer/region.h"

#define MANIFEST_MAX_BYTES (TARGET_FILE_MAX_BYTES / 2)
#define SEQUENCE_MAX (UINT64_C(1) << 53)

struct region_ref {
    uint64_t index;
    struct digest map;
};

struct manifest {
    char cluster[NAME_MAX_BYTES], volume_id[NAME_MAX_BYTES];
    char volume[NAME_MAX_BYTES], snapshot[NAME_MAX_BYTES];
    struct uuid snapshot_id;
    uint64_t position;               /* It tells the snapshot from another one with its id. */
    uint64_t recoveries;             /* That of the SNAPSHOT (openapi.json) when it was read. */
    char created_at[NAME_MAX_BYTES]; /* The snapshot's, in RFC 3339 and UTC. */
    uint64_t sequence;               /* It orders the backups of one volume by their age. */
    uint64_t size_bytes;
    uint64_t sector_bytes;
    char disk_class[NAME_MAX_BYTES]; /* The volume's, or "". */
    unsigned n_replicas;             /* The volume's, or 0 if it is coded or unknown. */
    bool is_coded;
    char *properties;    /* NULL, or the text of an object for tools/backup/properties.h. */
    uint64_t data_bytes; /* The blocks that are not zero. */
    /* The regions that have data, in ascending order. */
    struct region_ref *region;
    size_t n_regions;
    /* The volume's older snapshots that existed when the backup was made. */
    struct uuid *older;
    size_t n_older;
    struct ranges lost; /* The data that --salvage has left out. */
};

void manifest_clear(struct manifest *m);
/* The caller frees the result. */
struct blob manifest_encode(const struct manifest *m);
MUST_USE bool manifest_decode(const struct blob *b, struct manifest *ret);

/* Takes the layout from a manifest or a VOLUME of the API. An unknown layout counts as none. */
void manifest_take_layout(struct manifest *m, json_t *json);

/* Keeps the properties, unless they are not an object, are too long or are not printable. */
void manifest_take_properties(struct manifest *m, json_t *properties);
/* Returns true if no key and no text in the value could control a terminal. */
bool manifest_json_is_printable(json_t *value);

void manifest_add_older(struct manifest *m, const struct uuid *id);
bool manifest_has_older(const struct manifest *m, const struct uuid *id);

/* Returns the name of the region's map, or NULL if the region has no data. */
const struct digest *manifest_find(const struct manifest *m, uint64_t index);
/* Returns the size of a region. The last one may be short, and those beyond the end have 0. */
uint32_t manifest_region_blocks(const struct manifest *m, uint64_t index);
int region_ref_compare(const void *a, const void *b); /* For qsort(). */

struct backup_name {
    char s[2 * NAME_MAX_BYTES];
};
struct backup_name manifest_name(const struct manifest *m); /* VOLUME@SNAPSHOT */

#endif
