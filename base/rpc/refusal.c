/* SPDX-License-Identifier: Apache-2.0 */
/* See refusal.h. */
#include "base/rpc/refusal.h"

enum refusal_code refusal_code_of(const struct msg *refused)
{
    uint64_t code = refused->ballot.counter;
    return code <= REFUSAL_HOST_REMOVED ? (enum refusal_code)code : REFUSAL_OTHER;
}
