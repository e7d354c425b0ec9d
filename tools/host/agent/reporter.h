/* SPDX-License-Identifier: Apache-2.0 */
/* Tells the leader the state of this host's attachments (docs/internals/attach.md#reports), and
 * the findings of its rehearsals (docs/internals/inventory.md#rehearsals). */
#ifndef QBD_TOOLS_HOST_AGENT_REPORTER_H
#define QBD_TOOLS_HOST_AGENT_REPORTER_H

#include "tools/host/setup/host.h"

/* Starts a thread that reports until the process exits. `h` must live as long. It logs a failure.
 */
void reporter_start(struct host *h);
/* Takes the result of an attempt to renew the certificate, from any thread. NULL means success.
 * `finding` is FINDING_RENEWAL or FINDING_KEY. */
void reporter_note_renewal(const char *finding, const struct why *failure);
/* The same for an attempt of a client host to confirm its address book. */
void reporter_note_book(const struct why *failure);
/* Makes the thread look at the host now. */
void reporter_wake(void);

#endif
