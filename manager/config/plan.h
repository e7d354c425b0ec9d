/* SPDX-License-Identifier: Apache-2.0 */
/* Checks an untrusted document (document.h), and finds the changes that make the cluster match it.
 *
 * A plan changes nothing. It depends only on the document and on the present configuration, so the
 * plan after an interruption is the rest of the first one. */
#ifndef QBD_MANAGER_CONFIG_PLAN_H
#define QBD_MANAGER_CONFIG_PLAN_H

#include "manager/api/operation.h"
#include "manager/config/document.h"

struct config_plan {
    json_t *changes;    /* An array of ConfigChange (openapi.json), in the order of their making. */
    json_t *notes;      /* An array of texts, about all that stays different from the document. */
    json_t *reductions; /* An array of Reduction (openapi.json). */
    json_t *accept;     /* The digest of the reductions. */
};

/* The document is the body of the request, whose caller is to make the changes. Returns 0, or -1
 * with a sentence that begins with the place of the mistake. Free the plan in both cases. */
MUST_USE int config_plan_make(const struct api_request *rq, struct config_plan *plan,
                              struct why *why);
void config_plan_free(struct config_plan *plan);

/* Returns a new object with those members of a volume's entry `wanted` that `present` lacks or has
 * with another value. */
json_t *config_plan_difference(const json_t *present, json_t *wanted);

#endif
