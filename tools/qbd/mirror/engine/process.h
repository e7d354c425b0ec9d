/* SPDX-License-Identifier: Apache-2.0 */
/* Gives a mirror's run the real network, with HTTPS to both sites and NBD to the local volumes. */
#ifndef QBD_TOOLS_QBD_MIRROR_ENGINE_PROCESS_H
#define QBD_TOOLS_QBD_MIRROR_ENGINE_PROCESS_H

#include "tools/qbd/manage/verb.h"

/* The verb `qbd mirror run ID`. The variable QBD_SITE has the site's token, a space and its
 * address. Both may be empty. */
int mirror_process_run(struct invocation *in);

#endif
