/* SPDX-License-Identifier: Apache-2.0 */
/* The lists of volumes that commands take, as in db,wal or db,wal@monday. */
#ifndef QBD_TOOLS_QBD_MANAGE_VOLUME_LIST_H
#define QBD_TOOLS_QBD_MANAGE_VOLUME_LIST_H

#include "base/proto/table.h"
#include "tools/qbd/manage/snapshot.h"

struct volume_list {
    unsigned n; /* At least 1. The names differ. */
    char name[SNAPSHOT_VOLUMES_MAX][NAME_MAX_BYTES];
    char snapshot[NAME_MAX_BYTES]; /* "" without @NAME. */
};

enum list_form { LIST_WITHOUT_SNAPSHOT, LIST_MAY_HAVE_SNAPSHOT, LIST_WITH_SNAPSHOT };

/* Parses one or more names, and exits if the text is anything else. */
struct volume_list volume_list_argument(struct invocation *in, const char *text,
                                        enum list_form form);
/* Likewise for the names of new volumes, of which there must be one for each of `sources`. */
struct volume_list volume_list_new_names(struct invocation *in, const char *text,
                                         const struct volume_list *sources);

struct list_text {
    char s[SNAPSHOT_VOLUMES_MAX * NAME_MAX_BYTES];
};
/* Joins the names from the index `first` on with commas. */
struct list_text volume_list_text(const struct volume_list *list, unsigned first);
/* Adds to in->why that the command has finished only the first n_done volumes. Returns -1. */
int volume_list_fail(struct invocation *in, const struct volume_list *list, unsigned n_done);

/* Returns an array of the results of verb_find_volume(), which the invocation owns, or NULL. */
json_t *volume_list_find(struct invocation *in, const struct volume_list *list, bool fresh);
/* Returns an array of the ids of such volumes, which the caller owns. */
json_t *volume_list_ids(json_t *volumes);

#endif
