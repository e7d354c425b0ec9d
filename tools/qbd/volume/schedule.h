/* SPDX-License-Identifier: Apache-2.0 */
/* The part of qbd schedule that qbd volume uses. */
#ifndef QBD_TOOLS_QBD_VOLUME_SCHEDULE_H
#define QBD_TOOLS_QBD_VOLUME_SCHEDULE_H

#include "tools/qbd/manage/verb.h"

/* Gives the volume the schedule of a template, and prints the result. Returns 0 or -1. */
int schedule_follow_template(struct invocation *in, const char *volume, const char *template);

#endif
