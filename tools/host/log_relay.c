/* SPDX-License-Identifier: Apache-2.0 */
/* See log_relay.h. */
#include "tools/host/log_relay.h"

#include <fcntl.h>
#include <unistd.h>

#include "base/log/log_file.h"
#include "base/util/json.h"
#include "tools/lib/common/process.h"

#define CHUNK_BYTES 65536u
#define CHUNKS_MAX 16u /* For one file in one call, so that a flood cannot delay the caller. */
/* The relay empties a file before its daemon trims it, because it would repeat the kept lines. */
#define FILE_MAX_BYTES (LOG_FILE_MAX_BYTES / 2)

json_t *log_relay_open(const struct host *h)
{
    json_t *positions = json_object();
    FILE_WALK w = file_walk("%s/logs", h->dir);
    while (file_walk_next(&w))
        json_put_count(positions, w.name,
                       (uint64_t)process_log_size(host_path(h, "logs/%s", w.name).s));
    return positions;
}

/* Returns the new position. */
static off_t copy_lines(int fd, off_t position)
{
    for (unsigned i = 0; i < CHUNKS_MAX; i++) {
        char chunk[CHUNK_BYTES];
        ssize_t n_read = pread(fd, chunk, sizeof chunk, position);
        if (n_read <= 0)
            break;

        /* The rest of an unfinished line follows later, unless the line fills a whole chunk. */
        const char *last_newline = memrchr(chunk, '\n', (size_t)n_read);
        if (!last_newline && n_read < CHUNK_BYTES)
            break;

        size_t len = last_newline ? (size_t)(last_newline + 1 - chunk) : sizeof chunk;
        fwrite(chunk, 1, len, stdout);
        position += (off_t)len;
    }
    return position;
}

void log_relay_copy(const struct host *h, json_t *positions)
{
    FILE_WALK w = file_walk("%s/logs", h->dir);
    while (file_walk_next(&w)) {
        FILE_FD fd = open(host_path(h, "logs/%s", w.name).s, O_RDWR | O_NOFOLLOW | O_CLOEXEC);
        off_t size = fd < 0 ? -1 : lseek(fd, 0, SEEK_END);
        if (size < 0)
            continue;

        /* A position beyond the end means that the file was emptied or replaced. */
        off_t position = (off_t)json_count(positions, w.name);
        position = copy_lines(fd, position <= size ? position : 0);

        /* The daemons append, so they continue at the start of the emptied file. */
        if (position >= FILE_MAX_BYTES && position >= size && ftruncate(fd, 0) == 0)
            position = 0;
        json_put_count(positions, w.name, (uint64_t)position);
    }
    fflush(stdout);
}
