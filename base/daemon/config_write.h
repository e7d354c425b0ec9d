/* SPDX-License-Identifier: Apache-2.0 */
/* Writes a configuration so that config_load() reads it back unchanged. The output has every key
 * that differs from its default. */
#ifndef QBD_BASE_DAEMON_CONFIG_WRITE_H
#define QBD_BASE_DAEMON_CONFIG_WRITE_H

#include "base/daemon/config.h"

#include <stdio.h>

/* Writes c to f. dir is the file's directory, without a trailing slash. Credentials inside dir get
 * a relative path, so that the directory can be moved. The caller must check f for errors. */
void config_print(FILE *f, const struct cluster_config *c, const char *dir);

#endif
