/* SPDX-License-Identifier: Apache-2.0 */
/* Tells the operator what a revoked key or a deleted user leaves behind. */
#ifndef QBD_TOOLS_LIB_COMMON_REMOVAL_H
#define QBD_TOOLS_LIB_COMMON_REMOVAL_H

#include <jansson.h>

/* Prints a Removal (openapi.json) on the standard output. */
void removal_print(json_t *reply);

#endif
