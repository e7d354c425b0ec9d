/* SPDX-License-Identifier: Apache-2.0 */
/* The command qbd volume claim (docs/guide/kubernetes.md#use-an-existing-volume). */
#ifndef QBD_TOOLS_QBD_VOLUME_CLAIM_H
#define QBD_TOOLS_QBD_VOLUME_CLAIM_H

#include "tools/qbd/manage/verb.h"

/* Hands a volume over to the CSI driver, and prints its PersistentVolume and its claim. Returns 0,
 * or -1 with the reason in in->why. It prints nothing to the standard output if it fails. */
int claim_volume(struct invocation *in);

#endif
