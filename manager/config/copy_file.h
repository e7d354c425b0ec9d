/* SPDX-License-Identifier: Apache-2.0 */
/* The copy_store of a real manager: the file config.json in its state directory. */
#ifndef QBD_MANAGER_CONFIG_COPY_FILE_H
#define QBD_MANAGER_CONFIG_COPY_FILE_H

#include "base/io/io.h"
#include "manager/config/copy_store.h"

struct copy_file {
    struct copy_store store;

    /* Private: */
    struct reactor *reactor;
    const char *dir;
    struct timer retry;
    char *found;
    char *writing, *next; /* A helper thread uses the first text, and sets `result`. */
    int result;
    bool has_failed;
};

/* Reads the file, and blocks for that. The reactor is one of io_uring. `dir` is not copied. */
void copy_file_open(struct copy_file *f, struct reactor *r, const char *dir);
/* Call it after the reactor was freed. It blocks while it writes a text that still waits. */
void copy_file_close(struct copy_file *f);

#endif
