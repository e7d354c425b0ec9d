/* SPDX-License-Identifier: Apache-2.0 */
/* Changes that may reduce a protection (docs/reference/settings.md). The manager lists the
 * reductions, and these functions ask on a terminal. Without one, they warn and continue, unless a
 * reduction follows from something that the command line leaves out. That needs --yes. */
#ifndef QBD_TOOLS_QBD_MANAGE_REDUCTION_H
#define QBD_TOOLS_QBD_MANAGE_REDUCTION_H

#include "tools/qbd/manage/verb.h"

/* Each member is optional, and stays the caller's. */
struct reduction_options {
    struct basis basis; /* As in verb_call_if(). */
    /* The command asks in any case, as with verb_confirm(). The reductions join that question. */
    const char *loss;
    bool names_nothing; /* No reduction is evident from the command line. */
};

/* Like verb_call(), for a route with the parameter `accept`. `options` may be NULL. */
json_t *reduction_call(struct invocation *in, const struct reduction_options *options,
                       const char *method, json_t *body, const char *path, ...) PRINTF_LIKE(5, 6);

#endif
