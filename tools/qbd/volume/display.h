/* SPDX-License-Identifier: Apache-2.0 */
/* The verbs that only display volumes: qbd volume list and qbd volume show. */
#ifndef QBD_TOOLS_QBD_VOLUME_DISPLAY_H
#define QBD_TOOLS_QBD_VOLUME_DISPLAY_H

#include "tools/qbd/manage/verb.h"

int display_list_volumes(struct invocation *in);
int display_show_volume(struct invocation *in);

#endif
