/* SPDX-License-Identifier: Apache-2.0 */
/* Helpers that all subcommands of qbd share: error reporting, the clock and file operations. */
#ifndef QBD_TOOLS_LIB_COMMON_COMMAND_H
#define QBD_TOOLS_LIB_COMMON_COMMAND_H

#include "base/process/options.h"
#include "base/util/file.h"
#include "base/util/why.h"

#include <errno.h>
#include <limits.h>

#define HOST_DIR_DEFAULT "/var/lib/qbd"

/*
 * Returns a command's exit status: 0 if `err` is 0. Otherwise prints "NAME: WHY" to stderr and
 * returns 1.
 */
int command_end(const char *name, int err, const struct why *why);
/* Asks on a terminal whether to continue, and fails without one. `text` follows the word "This". */
MUST_USE int command_confirm(const char *text, struct why *why);

uint64_t clock_now_ms(void); /* CLOCK_MONOTONIC */
void clock_sleep_ms(unsigned ms);
void command_random_uuid(struct uuid *ret);

/* Removes `path` recursively. A missing path is not an error. Returns 0 or -errno. */
MUST_USE int command_remove_tree(const char *path);

/* The commands. argv[0] is the name for messages. Each returns its exit status. */
int command_attach(int argc, char **argv);
int command_backup(int argc, char **argv);
int command_bench(int argc, char **argv);
int command_cluster(int argc, char **argv);
int command_config(int argc, char **argv);
int command_disk(int argc, char **argv);
int command_events(int argc, char **argv);
int command_client(int argc, char **argv);
int command_user(int argc, char **argv);
int command_doctor(int argc, char **argv);
int command_host(int argc, char **argv);
int command_orphan(int argc, char **argv);
int command_detach(int argc, char **argv);
int command_devices(int argc, char **argv);
int command_libvirt(int argc, char **argv);
int command_local(int argc, char **argv);
int command_mirror(int argc, char **argv);
int command_site(int argc, char **argv);
int command_pki(int argc, char **argv);
int command_metrics(int argc, char **argv);
int command_schedule(int argc, char **argv);
int command_trash(int argc, char **argv);
int command_scrub(int argc, char **argv);
int command_snapshot(int argc, char **argv);
int command_status(int argc, char **argv);
int command_support_bundle(int argc, char **argv);
int command_top(int argc, char **argv);
int command_trace(int argc, char **argv);
int command_volume(int argc, char **argv);
int command_rebuild(int argc, char **argv);
int command_recover(int argc, char **argv);

#endif
