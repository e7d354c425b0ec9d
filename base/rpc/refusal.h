/* SPDX-License-Identifier: Apache-2.0 */
/* Why a daemon has sent REFUSED. The message has a sentence for people, and the counter of its
 * ballot has a code for programs. */
#ifndef QBD_BASE_RPC_REFUSAL_H
#define QBD_BASE_RPC_REFUSAL_H

#include "base/proto/msg.h"

enum refusal_code {
    REFUSAL_OTHER = 0,
    REFUSAL_NOT_SERVING = 1,  /* The daemon's gate is closed (book_gate.h). */
    REFUSAL_HOST_REMOVED = 2, /* The caller's host was removed, or has a new key. */
};

/* Returns REFUSAL_OTHER for a code that this version does not know. */
enum refusal_code refusal_code_of(const struct msg *refused);

#endif
