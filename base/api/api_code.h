/* SPDX-License-Identifier: Apache-2.0 */
/* What the code of a failed request means for its caller (docs/reference/api.md#errors). */
#ifndef QBD_BASE_API_API_CODE_H
#define QBD_BASE_API_API_CODE_H

#include <stdbool.h>
#include <string.h>

/* A client also uses these two codes if no manager has answered. */
#define API_CODE_NO_LEADER "no_leader"
#define API_CODE_IN_DOUBT "outcome_unknown"

/* The request has changed nothing, and another manager or a later leader may accept it. */
static inline bool api_code_lacks_leader(const char *code)
{
    return strcmp(code, API_CODE_NO_LEADER) == 0;
}

/* The request may have taken effect, or still may. After any other code, nothing has changed. */
static inline bool api_code_is_in_doubt(const char *code)
{
    return strcmp(code, API_CODE_IN_DOUBT) == 0;
}

/* The cause is an outage that may end. Repeat only a request that may take effect twice. */
static inline bool api_code_is_temporary(const char *code)
{
    return api_code_lacks_leader(code) || api_code_is_in_doubt(code) ||
           strcmp(code, "unavailable") == 0;
}

#endif
