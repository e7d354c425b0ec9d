/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Helpers that all subcommands of qbd share. Tools are ordinary blocking programs that read the
 * clock and the disk directly.
 */
#include "tools/qbd/common/cli.h"

#include <errno.h>
#include <ftw.h>
#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/random.h>
#include <unistd.h>

#include "base/util/parse.h"

int usage_exit_status = 2;

/*
 * getopt prints its own error line, and argp would add a second one to err_stream. Without that
 * stream, argp also does not exit.
 */
void arguments_quiet(struct argp_state *state)
{
    state->err_stream = NULL;
}

void parse_arguments(const struct argp *argp, int argc, char **argv, void *input)
{
    if (argp_parse(argp, argc, argv, 0, NULL, input))
        exit(usage_exit_status);
}

void usage_error(const struct argp_state *state, const char *fmt, ...)
{
    va_list ap;
    va_start(ap, fmt);
    fprintf(stderr, "%s: ", state->name);
    vfprintf(stderr, fmt, ap);
    fprintf(stderr, "\n");
    va_end(ap);
    exit(usage_exit_status);
}

uint64_t option_number(const struct argp_state *state, const char *option, const char *arg,
                       uint64_t min, uint64_t max)
{
    uint64_t n;
    if (parse_decimal(arg, min, max, &n) < 0)
        usage_error(state, "%s must be a number from %" PRIu64 " to %" PRIu64 ", not \"%s\"",
                    option, min, max, arg);
    return n;
}

int command_end(const char *name, int err, const struct why *why)
{
    if (err)
        fprintf(stderr, "%s: %s\n", name, why->text);
    return err ? 1 : 0;
}

void random_uuid(struct uuid *ret)
{
    size_t got = 0;
    while (got < sizeof ret->b) {
        ssize_t n = getrandom(ret->b + got, sizeof ret->b - got, 0);
        if (n > 0)
            got += (size_t)n;
        else if (errno != EINTR) {
            fprintf(stderr, "qbd: cannot get random numbers from the kernel: %s\n",
                    strerror(errno));
            exit(1);
        }
    }
}

static int remove_one(const char *path, const struct stat *st, int type, struct FTW *ftw)
{
    return remove(path);
}

int file_remove_tree(const char *path)
{
    if (access(path, F_OK) < 0 && errno == ENOENT)
        return 0;
    return nftw(path, remove_one, 16, FTW_DEPTH | FTW_PHYS | FTW_MOUNT) < 0 ? -errno : 0;
}
