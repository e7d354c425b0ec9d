/* SPDX-License-Identifier: Apache-2.0 */
/* The commands that set up and run this host as a member of a cluster. argv[0] is the name for
 * messages. Each returns its exit status. */
#ifndef QBD_TOOLS_HOST_COMMAND_H
#define QBD_TOOLS_HOST_COMMAND_H

#include "tools/lib/common/command.h"

int command_cluster_init(int argc, char **argv);
int command_cluster_join(int argc, char **argv);
int command_cluster_start(int argc, char **argv);
int command_cluster_stop(int argc, char **argv);
int command_cluster_run(int argc, char **argv);
int command_cluster_renew(int argc, char **argv);
int command_disk_add(int argc, char **argv);
int command_disk_adopt(int argc, char **argv);
int command_disk_grow(int argc, char **argv);
int command_cluster_reconnect(int argc, char **argv);
int command_cluster_recover_manager(int argc, char **argv);
int command_host_demote(int argc, char **argv);
int command_host_promote(int argc, char **argv);
int command_host_restart(int argc, char **argv);

#endif
