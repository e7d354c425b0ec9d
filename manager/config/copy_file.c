/* SPDX-License-Identifier: Apache-2.0 */
/* See copy_file.h. One write is in flight at a time, so an older text never replaces a newer one.
 */
#include "manager/config/copy_file.h"

#include <stdlib.h>

#include "base/io/error.h"
#include "base/log/log.h"
#include "base/uring/uring.h"
#include "base/util/file.h"
#include "base/util/must.h"

#define FILE_NAME "config.json"
#define RETRY_NS (10 * NS_PER_S)

static void write_file(void *arg)
{
    struct copy_file *f = arg;
    f->result = file_replace(f->dir, FILE_NAME, 0600, "%s", f->writing);
}

static void write_next(struct copy_file *f);

static void on_written(void *arg)
{
    struct copy_file *f = arg;
    if (f->result < 0 && !f->has_failed)
        log_warning("cannot save the copy of the configuration in %s/" FILE_NAME
                    ": %s; trying again",
                    f->dir, error_text(f->result));
    f->has_failed = f->result < 0;

    if (f->has_failed && !f->next)
        f->next = f->writing;
    else
        free(f->writing);
    f->writing = NULL;

    if (f->has_failed)
        timer_set(f->reactor, &f->retry, io_now(f->reactor) + RETRY_NS);
    else
        write_next(f);
}

static void write_next(struct copy_file *f)
{
    if (f->writing || !f->next)
        return;

    f->writing = f->next;
    f->next = NULL;
    int err = uring_run_blocking(f->reactor, write_file, on_written, f);
    if (err < 0) {
        f->result = err;
        on_written(f);
    }
}

static void on_retry(struct timer *timer)
{
    write_next(container_of(timer, struct copy_file, retry));
}

static void put(struct copy_store *store, const char *text)
{
    struct copy_file *f = container_of(store, struct copy_file, store);
    size_t size = strlen(text) + 1;
    f->next = memcpy(must_realloc(f->next, size), text, size);
    write_next(f);
}

void copy_file_open(struct copy_file *f, struct reactor *r, const char *dir)
{
    *f = (struct copy_file){.store.put = put, .reactor = r, .dir = dir, .retry.fn = on_retry};
    char path[PATH_MAX + sizeof FILE_NAME + 1];
    snprintf(path, sizeof path, "%.*s/" FILE_NAME, PATH_MAX, dir);

    FILE *stream = file_open_stream(path);
    if (!stream) {
        if (errno != ENOENT)
            log_warning("cannot read %s: %s", path, error_text(-errno));
        return;
    }

    /* The text has no NUL, so this reads all of it. */
    size_t size = 0;
    if (getdelim(&f->found, &size, '\0', stream) > 0)
        f->store.found = f->found;
    fclose(stream);
}

void copy_file_close(struct copy_file *f)
{
    free(f->found);
    free(f->writing);
    f->writing = f->next;
    if (f->writing)
        write_file(f);
    free(f->writing);
}
