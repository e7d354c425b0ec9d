/* SPDX-License-Identifier: Apache-2.0 */
/* Deletes, clones and rolls back to the snapshots of several volumes, which are the first argument.
 *
 * The manager does the last two as jobs. Each function returns 0, or -1 with the reason in in->why.
 */
#ifndef QBD_TOOLS_QBD_VOLUME_TOGETHER_H
#define QBD_TOOLS_QBD_VOLUME_TOGETHER_H

#include "tools/qbd/manage/volume_list.h"

int together_delete(struct invocation *in);
int together_clone(struct invocation *in); /* The list may also have only one volume. */
int together_roll_back(struct invocation *in);

#endif
