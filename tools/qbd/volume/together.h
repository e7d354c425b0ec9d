/* SPDX-License-Identifier: Apache-2.0 */
/* Deletes, clones and rolls back to the snapshots of several volumes, which are the first argument.
 *
 * G5: each function checks all volumes before it changes one, can be repeated, and names the
 * volumes that it has not finished. It returns 0, or -1 with the reason in in->why. */
#ifndef QBD_TOOLS_QBD_VOLUME_TOGETHER_H
#define QBD_TOOLS_QBD_VOLUME_TOGETHER_H

#include "tools/qbd/manage/volume_list.h"

int together_delete(struct invocation *in);
/* `properties` has the members that each request for a clone gets. */
int together_clone(struct invocation *in, json_t *properties);
int together_roll_back(struct invocation *in);

#endif
