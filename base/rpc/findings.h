/* SPDX-License-Identifier: Apache-2.0 */
/* The results of a daemon's rehearsals (docs/internals/inventory.md#rehearsals).
 *
 * They form a JSON object, which is empty while all is well. All threads may use it. */
#ifndef QBD_BASE_RPC_FINDINGS_H
#define QBD_BASE_RPC_FINDINGS_H

#include <jansson.h>

#define FINDING_PORTS "ports"      /* An object that maps an address to the cause of its failure. */
#define FINDING_STATE "state"      /* Why a state directory cannot be written. */
#define FINDING_RENEWAL "renewal"  /* Why the certificate cannot be renewed. */
#define FINDING_KEY "operator_key" /* Why the operator key cannot be installed. */
#define FINDING_BOOK "book"        /* Why a client host cannot confirm its address book. */
#define FINDING_VALUES "values"    /* Why the values of the Helm chart are not in effect. */
#define FINDING_ADDRESS "address"  /* The configured address, while the daemon uses another one. */
#define FINDING_MOVED "moved"      /* True for FINDING_MOVED_S after its address has changed. */
/* An object whose keys are the addresses of the disks that accept a connection, and then do not
 * answer a PROBE. A value is true if that has lasted. */
#define FINDING_PATHS "paths"
#define FINDING_TESTING "testing" /* True until the path to each disk has been tried. */
/* These objects map the name of a disk to a text about its drive. */
#define FINDING_UNMOUNTED "unmounted_drives"
#define FINDING_FAILED "failed_drives"
#define FINDING_CLONED "cloned_drives"
#define FINDING_MOVED_S 60u
#define FINDING_PORTS_MAX 80u
#define FINDING_PATHS_MAX 256u
/* No manager polls the front end of a client host. It leaves this file for the host's reporter. */
#define FINDINGS_FILE "findings.json"
/* The agent of a storage pod leaves this file in the host directory, with FINDING_VALUES. */
#define FINDINGS_POD_FILE "pod-findings.json"

struct book;

struct findings *findings_new(void); /* It aborts if there is no memory. */
void findings_free(struct findings *f);
/* Returns the findings of the process that owns the book. They live as long as the book. */
struct findings *book_findings(const struct book *b);

/* Takes the only reference to `value`. NULL deletes the finding. */
void findings_set(struct findings *f, const char *key, json_t *value);
json_t *findings_copy(struct findings *f); /* The caller owns the result. */

#endif
