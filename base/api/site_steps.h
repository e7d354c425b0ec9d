/* SPDX-License-Identifier: Apache-2.0 */
/* The format of POST /v1/site-steps (docs/internals/mirror.md#the-steps-between-sites).
 *
 * Two sites may run different releases, so the table in site_steps.c is part of the promise of
 * compatibility. Each request and each answer passes that table where it arrives. The check removes
 * all unknown members, so no code can depend on a member that the table lacks. */
#ifndef QBD_BASE_API_SITE_STEPS_H
#define QBD_BASE_API_SITE_STEPS_H

#include <jansson.h>

#include "base/util/why.h"

enum site_step {
    SITE_HELLO,
    SITE_LIST,
    SITE_SNAPSHOT,
    SITE_CHANGES,
    SITE_BLOCKS,
    SITE_DELETE,
    SITE_REPORT,
    SITE_HAND_OVER,
    N_SITE_STEPS
};

/* Checks an untrusted request, which may be NULL, and removes its unknown members. Returns 0, or -1
 * for an unknown step and for a member that is missing or has a wrong type. */
MUST_USE int site_steps_accept_request(json_t *request, enum site_step *ret, struct why *why);
/* The same for the answer to the step with this name. mirror_batch_decode() checks the answer to
 * `blocks`, which is not JSON. */
MUST_USE int site_steps_accept_answer(const char *step, json_t *answer, struct why *why);

#endif
