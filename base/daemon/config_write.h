/* SPDX-License-Identifier: Apache-2.0 */
/* Writes a configuration down so that config_load understands it as it was: every key that is not
 * its default. */
#ifndef QBD_BASE_DAEMON_CONFIG_WRITE_H
#define QBD_BASE_DAEMON_CONFIG_WRITE_H

#include "base/daemon/config.h"

#include <stdio.h>

/* dir: of the file, without a slash at its end; credentials inside are named from there, so that
 * both can be moved. Errors are the stream's. */
void config_print(FILE *f, const struct cluster_config *c, const char *dir);

#endif
