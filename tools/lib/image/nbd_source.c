/* SPDX-License-Identifier: Apache-2.0 */
/* See nbd_source.h. */
#include "tools/lib/image/nbd_source.h"

#include <libnbd.h>
#include <stdlib.h>
#include <unistd.h>

#include "tools/lib/transfer/task.h"

#define POLL_MS 100
#define SILENCE_MS 60000u /* A server whose machine has died sends no reset. */
#define STATUS_BYTES (UINT64_C(1) << 30)
#define REQUEST_BYTES (512u << 10)
#define DEPTH 16

static int library_failed(struct why *why)
{
    const char *text = nbd_get_error(), *cause = text ? strstr(text, ": ") : NULL;
    return why_set(why, "%s", cause ? cause + 2 : "the server has closed the connection");
}

static int await_server(struct nbd_source *s, struct why *why)
{
    for (uint64_t until_ms = clock_now_ms() + SILENCE_MS; task_check(why) == 0;) {
        int n = nbd_poll(s->nbd, POLL_MS);
        if (n > 0)
            return 0;
        if (n < 0 && nbd_get_errno() != EINTR)
            return library_failed(why);
        if (s->is_remote && clock_now_ms() >= until_ms)
            return why_set(why, "the server has not answered for %u s", SILENCE_MS / 1000);
    }
    return -1;
}

/* ---- connecting ---- */

bool nbd_source_is_uri(const char *name)
{
    size_t scheme = strspn(name, "abcdefghijklmnopqrstuvwxyz+");
    return strncmp(name, "nbd", 3) == 0 && strncmp(name + scheme, "://", 3) == 0;
}

/* The user has typed the URI, so it may name the files of certificates and keys. */
static int create_handle(struct nbd_source *s, struct why *why)
{
    s->nbd = nbd_create();
    if (!s->nbd || nbd_add_meta_context(s->nbd, LIBNBD_CONTEXT_BASE_ALLOCATION) < 0 ||
        nbd_set_uri_allow_local_file(s->nbd, true) < 0 || nbd_set_full_info(s->nbd, true) < 0)
        return library_failed(why);
    return 0;
}

static int finish_handshake(struct nbd_source *s, struct why *why)
{
    while (nbd_aio_is_connecting(s->nbd))
        if (await_server(s, why) < 0)
            return -1;

    int64_t size_bytes = nbd_aio_is_ready(s->nbd) ? nbd_get_size(s->nbd) : -1;
    if (size_bytes < 0)
        return library_failed(why);

    int64_t max_bytes = nbd_get_block_size(s->nbd, LIBNBD_SIZE_MAXIMUM);
    s->request_bytes = max_bytes > 0 ? min_u64(max_bytes, REQUEST_BYTES) : REQUEST_BYTES;
    s->size_bytes = (uint64_t)size_bytes;

    int64_t min_bytes = nbd_get_block_size(s->nbd, LIBNBD_SIZE_MINIMUM);
    s->align_bytes = min_bytes > 0 ? (uint32_t)min_bytes : 1;
    return 0;
}

int nbd_source_connect_uri(struct nbd_source *s, const char *uri, struct why *why)
{
    s->is_remote = true;
    if (create_handle(s, why) < 0)
        return -1;
    return nbd_aio_connect_uri(s->nbd, uri) < 0 ? library_failed(why) : finish_handshake(s, why);
}

int nbd_source_connect_socket(struct nbd_source *s, int fd, struct why *why)
{
    if (create_handle(s, why) < 0) {
        close(fd);
        return -1;
    }
    return nbd_aio_connect_socket(s->nbd, fd) < 0 ? library_failed(why) : finish_handshake(s, why);
}

/* A front end describes an export as "qbd CLUSTER VOLUME" or "qbd CLUSTER VOLUME@SNAPSHOT". */
bool nbd_source_is_volume(const struct nbd_source *s)
{
    char *text = nbd_get_export_description(s->nbd);
    bool is_volume = text && strncmp(text, "qbd ", 4) == 0 && !strchr(text, '@');
    free(text);
    return is_volume;
}

void nbd_source_close(struct nbd_source *s)
{
    if (s->nbd && nbd_aio_is_ready(s->nbd))
        nbd_aio_disconnect(s->nbd, 0);
    nbd_close(s->nbd);
    s->nbd = NULL;
}

/* ---- requests ---- */

/* NOLINTNEXTLINE(readability-non-const-parameter): libnbd defines the type. */
static int on_reply(void *user, int *error)
{
    struct nbd_source *s = user;
    s->error = s->error ? s->error : *error;
    return 1;
}

/* Waits until at most `depth` requests are in flight. `cookie` is that of the latest request. */
static int await_replies(struct nbd_source *s, int64_t cookie, int depth, struct why *why)
{
    int err = cookie < 0 ? library_failed(why) : 0;
    while (!err && !s->error && nbd_aio_in_flight(s->nbd) > depth)
        err = await_server(s, why);

    if (nbd_aio_is_dead(s->nbd) || nbd_aio_is_closed(s->nbd))
        return why_set(why, "the connection to the server has ended");
    return !err && s->error ? why_set(why, "%s", strerror(s->error)) : err;
}

/* A server's map may be finer than the requests that it accepts, so a range grows to whole blocks.
 */
static void add_data(struct nbd_source *s, uint64_t start, uint64_t end)
{
    uint64_t mask = s->align_bytes - 1;
    struct nbd_source_range r = {start & ~mask, min_u64((end + mask) & ~mask, s->size_bytes)};
    if (s->n_data > 0 && s->data[s->n_data - 1].end >= r.start)
        s->data[s->n_data - 1].end = r.end;
    else
        s->data[s->n_data++] = r;
}

/* libnbd passes pairs of a length and flags. A hole without the flag ZERO may hold anything. */
/* NOLINTNEXTLINE(readability-non-const-parameter): libnbd defines the type. */
static int on_map(void *user, const char *context, uint64_t offset, uint32_t *entries, size_t n,
                  int *error)
{
    struct nbd_source *s = user;
    if (strcmp(context, LIBNBD_CONTEXT_BASE_ALLOCATION) != 0 || offset != s->known.end)
        return 0;

    for (size_t i = 0; i + 1 < n && s->n_data < NBD_SOURCE_RANGES_MAX - 1; i += 2) {
        uint64_t start = s->known.end;
        s->known.end = min_u64(start + entries[i], s->size_bytes);
        if (!(entries[i + 1] & LIBNBD_STATE_ZERO) && s->known.end > start)
            add_data(s, start, s->known.end);
    }
    return 0;
}

static int fetch_map(struct nbd_source *s, uint64_t offset, struct why *why)
{
    nbd_extent_callback map = {.callback = on_map, .user_data = s};
    nbd_completion_callback reply = {.callback = on_reply, .user_data = s};
    uint64_t len = min_u64(s->size_bytes - offset, STATUS_BYTES);

    s->known = (struct nbd_source_range){offset, offset};
    s->n_data = 0;
    if (nbd_can_meta_context(s->nbd, LIBNBD_CONTEXT_BASE_ALLOCATION) != 1) {
        s->known.end = s->size_bytes;
        s->data[s->n_data++] = s->known;
        return 0;
    }

    if (await_replies(s, nbd_aio_block_status(s->nbd, len, offset, map, reply, 0), 0, why) < 0)
        return -1;
    if (s->known.end == offset)
        return why_set(why, "the server has sent an empty map");

    /* The next map must begin at a whole block. */
    if (s->known.end % s->align_bytes != 0 && s->known.end < s->size_bytes) {
        add_data(s, s->known.end, s->known.end);
        s->known.end = s->data[s->n_data - 1].end;
    }
    return 0;
}

void nbd_source_forget_map(struct nbd_source *s)
{
    s->known.end = s->known.start;
}

/* The search ends at `limit`, so that a read does not replace the map that the next one needs. */
static int find_data_before(struct nbd_source *s, uint64_t offset, uint64_t limit,
                            struct nbd_source_range *ret, struct why *why)
{
    for (; offset < limit; offset = s->known.end) {
        bool is_known = offset >= s->known.start && offset < s->known.end;
        if (!is_known && fetch_map(s, offset, why) < 0)
            return -1;

        for (uint32_t i = 0; i < s->n_data && s->data[i].start < limit; i++) {
            if (s->data[i].end > offset) {
                ret->start = max_u64(s->data[i].start, offset);
                ret->end = min_u64(s->data[i].end, limit);
                return 0;
            }
        }
    }

    *ret = (struct nbd_source_range){limit, limit};
    return 0;
}

int nbd_source_find_data(struct nbd_source *s, uint64_t offset, struct nbd_source_range *ret,
                         struct why *why)
{
    return find_data_before(s, offset, s->size_bytes, ret, why);
}

static int read_raw_file(const struct nbd_source *s, uint8_t *data, size_t len, uint64_t offset,
                         struct why *why)
{
    for (size_t done = 0; done < len;) {
        ssize_t n = pread(s->raw_fd, data + done, len - done, (off_t)(offset + done));
        if (n <= 0)
            return why_set(why, "%s", n < 0 ? strerror(errno) : "it has become shorter");
        done += (size_t)n;
    }
    return task_check(why);
}

static int request_range(struct nbd_source *s, uint8_t *data, size_t len, uint64_t offset,
                         struct why *why)
{
    nbd_completion_callback reply = {.callback = on_reply, .user_data = s};
    for (size_t done = 0, n; done < len; done += n) {
        n = min_u64(len - done, s->request_bytes);
        int64_t cookie = nbd_aio_pread(s->nbd, data + done, n, offset + done, reply, 0);
        if (await_replies(s, cookie, DEPTH, why) < 0)
            return -1;
    }
    return 0;
}

int nbd_source_read(struct nbd_source *s, uint8_t *data, size_t len, uint64_t offset,
                    struct why *why)
{
    struct nbd_source_range r;

    for (uint64_t at = offset; at < offset + len; at = r.end) {
        if (find_data_before(s, at, offset + len, &r, why) < 0)
            return -1;
        memset(data + (at - offset), 0, r.start - at);

        uint8_t *to = data + (r.start - offset);
        int err = s->raw_fd > 0 ? read_raw_file(s, to, r.end - r.start, r.start, why)
                                : request_range(s, to, r.end - r.start, r.start, why);
        if (err)
            return -1;
    }
    return await_replies(s, 0, 0, why);
}
