/* SPDX-License-Identifier: Apache-2.0 */
/* Blocking operations on small files. A result of type int is 0 or -errno, unless noted.
 *
 * A directory is foreign if it belongs neither to root nor to this process's user. The daemons'
 * directories are foreign to root, and their owner can plant links there. All access to them must
 * therefore go through file_open(), as the functions here do, except for file_read_text(). */
#ifndef QBD_BASE_UTIL_FILE_H
#define QBD_BASE_UTIL_FILE_H

#include <dirent.h>
#include <stdio.h>
#include <sys/types.h>

#include "base/util/types.h"

bool file_is_foreign(const char *path);
/* Opens an existing file like open(2), and returns the descriptor, or -1 with errno. In a foreign
 * directory it accepts only a directory, a file that the directory's owner may read, or a socket of
 * that owner. Any other entry gives EMLINK, which error_text() explains. */
MUST_USE int file_open(const char *path, int flags);
/* Does the same for reading with stdio. */
FILE *file_open_stream(const char *path);
/* Connects a unix socket under the same rule. Returns 0, or -1 with errno. */
MUST_USE int file_connect(int socket, const char *path);

/* A path that keeps leading to the file that file_open() has accepted, for a function that takes
 * only paths. After a failure, `fd` is -1, the path is empty, and errno is set. */
struct file_pin {
    int fd;
    char path[32];
};
struct file_pin file_pin(const char *path);
void file_unpin(struct file_pin *pin);
#define FILE_PIN __attribute__((cleanup(file_unpin))) struct file_pin

/* A descriptor that is closed at the end of its scope, unless it is negative. */
void file_close(const int *fd);
#define FILE_FD __attribute__((cleanup(file_close))) int

/* Visits the entries of a directory, except for "." and "..". It follows links, and a read error
 * ends it. If the directory cannot be opened, `dir` is NULL, errno is set, and it has no entry. */
struct file_walk {
    DIR *dir;
    const char *name; /* The present entry, and its whole path. */
    char path[PATH_MAX + NAME_MAX + 1];
    size_t dir_len;
};
struct file_walk file_walk(const char *path_format, ...) PRINTF_LIKE(1, 2);
bool file_walk_next(struct file_walk *w); /* Returns false after the last entry. */
void file_walk_end(struct file_walk *w);
#define FILE_WALK __attribute__((cleanup(file_walk_end))) struct file_walk

/* Replaces dir/name atomically and durably. The file never has wider permissions than `mode`. Root
 * gives a private file to the owner of the directory, because a daemon's user must be able to read
 * it. */
MUST_USE int file_replace(const char *dir, const char *name, mode_t mode, const char *format, ...)
    PRINTF_LIKE(4, 5);
/* Creates a directory durably. Its parent must exist. */
MUST_USE int file_make_dir(const char *path, mode_t mode);
/* Makes the creation and the renaming of a directory's entries durable. */
MUST_USE int file_sync_dir(const char *path);
/* Reads the start of a small file, such as one in /proc, without its final newline. Returns false
 * with an empty text and with errno, which is ENODATA for an empty file. */
bool file_read_text(char *text, size_t size, const char *path_format, ...) PRINTF_LIKE(3, 4);
/* Raises this process's limit of open files as far as the system allows. */
void file_raise_limit(void);

/* The files of such a directory belong to its group, which may read them. */
#define FILE_SHARED_DIR_MODE 02750
#define BOOT_ID_PATH "/proc/sys/kernel/random/boot_id"

#endif
