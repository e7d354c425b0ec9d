/* SPDX-License-Identifier: Apache-2.0 */
/* The configuration file: it is refused with the line that is wrong, or understood; what was
 * understood, written down again as qbd local does, is understood in the same way. */
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <unistd.h>

#include "base/daemon/config.h"
#include "base/util/log.h"
#include "tests/fuzz/fuzz.h"
#include "base/daemon/config_write.h"

struct file {
    int fd;
    char path[64];
};

static void put(struct file *f, const void *p, size_t n)
{
    if (f->fd == 0) {
        f->fd = memfd_create("config", MFD_CLOEXEC);
        MUST(f->fd > 0);
        snprintf(f->path, sizeof f->path, "/proc/self/fd/%d", f->fd);
    }
    MUST(ftruncate(f->fd, 0) == 0 && pwrite(f->fd, p, n, 0) == (ssize_t)n);
}

static void print(struct file *to, const struct cluster_config *c)
{
    char *text;
    size_t n;
    FILE *f = open_memstream(&text, &n);
    MUST(f);
    config_print(f, c, "/proc/self/fd");
    MUST(fclose(f) == 0);
    put(to, text, n);
    free(text);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static struct file f;
    static struct cluster_config c, again;
    static char why[256];
    memset(&c, 0, sizeof c);
    memset(&again, 0, sizeof again);
    memset(why, 0x7f, sizeof why);
    put(&f, data, size);
    if (config_load(f.path, &c, why) < 0) {
        MUST(memchr(why, 0, sizeof why));
        MUST(strncmp(why, f.path, strlen(f.path)) == 0 && why[strlen(f.path)] == ':');
        return 0;
    }
    print(&f, &c);
    MUST(config_load(f.path, &again, why) == 0);
    MUST(memcmp(&c, &again, sizeof c) == 0);
    return 0;
}
