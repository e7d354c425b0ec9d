/* SPDX-License-Identifier: Apache-2.0 */
/* Regularly tests that the path to each other storage host carries data, and publishes the result
 * as FINDING_PATHS and FINDING_TESTING (findings.h). The front end does this for its host.
 *
 * A path that drops large packets still admits connections. This check therefore exchanges a PROBE
 * with a disk over a new connection. Both the PROBE and its answer are larger than a jumbo frame.
 */
#ifndef QBD_BASE_DISCOVERY_PATH_CHECK_H
#define QBD_BASE_DISCOVERY_PATH_CHECK_H

#include "base/rpc/hello.h"

/* The book and the credentials must outlive the result. It aborts if there is no memory. */
struct path_check *path_check_start(struct reactor *r, const struct book *book,
                                    const struct node *self, struct tls *tls);
void path_check_free(struct path_check *c); /* Accepts NULL. */

#endif
