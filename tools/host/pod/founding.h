/* SPDX-License-Identifier: Apache-2.0 */
/* Decides from the reports of the storage nodes which cluster they form
 * (docs/internals/pods.md#founding). It does no I/O. */
#ifndef QBD_TOOLS_HOST_POD_FOUNDING_H
#define QBD_TOOLS_HOST_POD_FOUNDING_H

#include "base/util/json.h"
#include "base/util/why.h"

/* A report is one of these texts, or the id of the cluster whose data the node has. */
#define REPORT_NONE ""
#define REPORT_EMPTY "empty"
#define REPORT_FOUNDING "founding"
#define REPORT_UNUSABLE "unusable" /* The directory has something that no pod may use. */

enum founding_step { FOUNDING_WAIT, FOUNDING_CREATE, FOUNDING_ADOPT };

/* `reports` maps the name of each known storage node to its report. Kubernetes has `n_nodes`
 * storage nodes in all. With FOUNDING_ADOPT, `ret_cluster` gets a text of `reports`. With
 * FOUNDING_WAIT, `why` says what is missing. */
enum founding_step founding_decide(json_t *reports, size_t n_nodes, const char **ret_cluster,
                                   struct why *why);

#endif
