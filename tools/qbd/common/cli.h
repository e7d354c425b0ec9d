/* SPDX-License-Identifier: Apache-2.0 */
/* Helpers that all subcommands of qbd share: error reporting, the clock and file operations. */
#ifndef QBD_TOOLS_QBD_COMMON_CLI_H
#define QBD_TOOLS_QBD_COMMON_CLI_H

#include "base/util/file.h"
#include "base/util/why.h"

#include <argp.h>

#define HOST_DIR_DEFAULT "/var/lib/qbd"

/* The exit status for a wrong command line: 2, unless a command changes it before it parses. */
extern int usage_exit_status;

/*
 * Like argp_parse, but a wrong command line prints one line and exits with usage_exit_status. The
 * parser must call arguments_quiet at ARGP_KEY_INIT, and usage_error for the errors that it detects
 * itself.
 */
void parse_arguments(const struct argp *argp, int argc, char **argv, void *input);
void arguments_quiet(struct argp_state *state);
void usage_error(const struct argp_state *state, const char *fmt, ...)
    __attribute__((format(printf, 2, 3), noreturn));
/* Returns the value of a numeric option, or exits with a usage error. */
uint64_t option_number(const struct argp_state *state, const char *option, const char *arg,
                       uint64_t min, uint64_t max);

/*
 * Returns a command's exit status: 0 if `err` is 0. Otherwise prints "NAME: WHY" to stderr and
 * returns 1.
 */
int command_end(const char *name, int err, const struct why *why);
/* Asks on a terminal whether to continue, and fails without one. `text` follows the word "This". */
MUST_USE int command_confirm(const char *text, struct why *why);

uint64_t now_ms(void); /* CLOCK_MONOTONIC */
void sleep_ms(unsigned ms);
void random_uuid(struct uuid *ret);

/* Removes `path` recursively. A missing path is not an error. Returns 0 or -errno. */
MUST_USE int file_remove_tree(const char *path);

int command_attach(int argc, char **argv);
int command_backup(int argc, char **argv);
int command_bench(int argc, char **argv);
int command_cluster(int argc, char **argv);
int command_disk(int argc, char **argv);
int command_events(int argc, char **argv);
int command_client(int argc, char **argv);
int command_user(int argc, char **argv);
int command_doctor(int argc, char **argv);
int command_host(int argc, char **argv);
int command_orphan(int argc, char **argv);
int command_detach(int argc, char **argv);
int command_devices(int argc, char **argv);
int command_local(int argc, char **argv);
int command_pki(int argc, char **argv);
int command_metrics(int argc, char **argv);
int command_schedule(int argc, char **argv);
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
