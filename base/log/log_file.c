/* SPDX-License-Identifier: Apache-2.0 */
/* See log_file.h. */
#include "base/log/log_file.h"

#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/util/types.h"

/* Returns the size of the file if it needs trimming, or else 0. */
static off_t excessive_size(int fd)
{
    struct stat st;
    if (fstat(fd, &st) < 0 || !S_ISREG(st.st_mode) || st.st_size <= LOG_FILE_MAX_BYTES)
        return 0;

    bool is_own_log = (fcntl(fd, F_GETFL) & (O_ACCMODE | O_APPEND)) == LOG_FILE_FLAGS;
    return is_own_log ? st.st_size : 0;
}

static bool set_lock(int fd, short type)
{
    return fcntl(fd, F_SETLK, &(struct flock){.l_type = type, .l_whence = SEEK_SET}) == 0;
}

static void keep_newest_lines(int fd, off_t size)
{
    char *tail = malloc(LOG_FILE_KEPT_BYTES);
    ssize_t n = tail ? pread(fd, tail, LOG_FILE_KEPT_BYTES, size - LOG_FILE_KEPT_BYTES) : -1;

    if (n > 0 && ftruncate(fd, 0) == 0) {
        const char *newline = memchr(tail, '\n', (size_t)n), *first = newline ? newline + 1 : tail;
        (void)!write(fd, first, (size_t)(tail + n - first));
    }
    free(tail);
}

void log_file_trim(int fd)
{
    /* The processes of the device service share one log, and only one of them may trim it. */
    if (!excessive_size(fd) || !set_lock(fd, F_WRLCK))
        return;

    off_t size = excessive_size(fd);
    if (size)
        keep_newest_lines(fd, size);
    set_lock(fd, F_UNLCK);
}
