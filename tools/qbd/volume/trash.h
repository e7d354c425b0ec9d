/* SPDX-License-Identifier: Apache-2.0 */
/* The verbs of qbd volume that delete volumes, list the trash, and bring volumes back. They return
 * 0, or -1 with the reason in in->why. */
#ifndef QBD_TOOLS_QBD_VOLUME_TRASH_H
#define QBD_TOOLS_QBD_VOLUME_TRASH_H

#include "tools/qbd/manage/verb.h"

int trash_delete(struct invocation *in);
int trash_list(struct invocation *in);
int trash_undelete(struct invocation *in);

#endif
