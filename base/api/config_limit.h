/* SPDX-License-Identifier: Apache-2.0 */
/* The route that applies the configuration is the only one that takes a large body. */
#ifndef QBD_BASE_API_CONFIG_LIMIT_H
#define QBD_BASE_API_CONFIG_LIMIT_H

#define CONFIG_PATH "/v1/config"
/* The export of a full catalog fits, with its indentation. */
#define CONFIG_MAX_MIB 8u
#define CONFIG_MAX_BYTES ((size_t)CONFIG_MAX_MIB << 20)

#endif
