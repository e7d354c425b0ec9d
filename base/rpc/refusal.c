/* SPDX-License-Identifier: Apache-2.0 */
/* See refusal.h. */
#include "base/rpc/refusal.h"

static enum refusal_code code_of_older_peer(const char *reason)
{
    if (strstr(reason, REFUSAL_NOT_SERVING_WORDS))
        return REFUSAL_NOT_SERVING;
    return strstr(reason, REFUSAL_HOST_REMOVED_WORDS) ? REFUSAL_HOST_REMOVED : REFUSAL_OTHER;
}

enum refusal_code refusal_code_of(const struct msg *refused)
{
    uint64_t code = refused->ballot.counter;
    if (code == 0)
        return code_of_older_peer(refused->u.refused.reason);
    return code <= REFUSAL_HOST_REMOVED ? (enum refusal_code)code : REFUSAL_OTHER;
}
