/* SPDX-License-Identifier: Apache-2.0 */
/* See export.h. It uses libnbd's asynchronous calls, so that a signal or a hung front end ends
 * every wait. */
#include "tools/lib/transfer/export.h"

#include <libnbd.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/tls/pki.h"
#include "base/util/bits.h"
#include "base/util/json.h"
#include "base/util/must.h"
#include "base/util/text.h"
#include "tools/lib/admin/client_nbd.h"
#include "tools/lib/admin/pinned_tls.h"
#include "tools/lib/transfer/task.h"
#include "tools/lib/transfer/tunnel.h"

#define POLL_MS 100
#define CONNECT_MS 5000u
#define SILENCE_MS 45000u /* Longer than a front end waits for a volume. */
/* How long to wait for the cluster. A restore outlasts the reboot of a host. */
#define READER_TIMEOUT_MS 60000u
#define WRITER_TIMEOUT_MS 600000u
/* A front end that has just started may not know the volume. */
#define UNKNOWN_TIMEOUT_MS 20000u
#define PAUSE_MS 250u
#define ATTEMPTS_MIN 3u
#define DEPTH 32

struct export_job {
    const char *verb;
    int (*run)(struct export_link *link, struct export_job *job, struct why *why);
    uint64_t start; /* The offset of the region. */
    struct export_link *link;
    /* For reading and writing. */
    const struct pack *pack;
    const struct mirror_batch *batch;
    uint8_t *data;
    bool writes;
    bool is_sent;      /* The present connection has got all requests of the pack. */
    unsigned n_open;   /* The requests without a reply. */
    unsigned n_behind; /* How many writes run_writes() may leave unfinished. */
    /* For block status. Each array has an element for the allocation, and one for the bitmap. */
    uint64_t end, known_until[2], *bits[2];
};

static int nbd_failed(struct why *why)
{
    const char *text = nbd_get_error();
    return why_set(why, "%s", text ? text : "the connection was closed");
}

static int wait_for_server(struct nbd_handle *nbd, struct why *why)
{
    for (unsigned waited_ms = 0; waited_ms < SILENCE_MS; waited_ms += POLL_MS) {
        if (task_check(why) < 0)
            return -1;
        int n = nbd_poll(nbd, POLL_MS);
        if (n > 0 && nbd_aio_in_flight(nbd) > 0)
            task_advance(0); /* A part of a request or of a reply has moved. */
        if (n > 0)
            return 0;
        if (n < 0 && nbd_get_errno() != EINTR)
            return nbd_failed(why);
    }
    return why_set(why, "the front end does not answer");
}

/* ---- connecting ---- */

/* The next connection gets the unfinished writes again. */
static void disconnect(struct export_link *link)
{
    if (link->nbd && nbd_aio_is_ready(link->nbd))
        nbd_aio_disconnect(link->nbd, 0);
    nbd_close(link->nbd);
    link->nbd = NULL;

    for (unsigned i = 0; i < link->n_unfinished; i++)
        link->unfinished[i]->is_sent = false;
}

static void drop_oldest_write(struct export_link *link)
{
    struct export_job *oldest = link->unfinished[0];
    free((struct pack *)oldest->pack);
    free(oldest->data);
    free(oldest);

    link->n_unfinished--;
    for (unsigned i = 0; i < link->n_unfinished; i++)
        link->unfinished[i] = link->unfinished[i + 1];
}

void export_close(struct export_link *link)
{
    disconnect(link);
    while (link->n_unfinished > 0)
        drop_oldest_write(link);
}

/* Stores the front end that comes `turn` places after the front end of this host in *ret. Returns
 * the number of front ends. */
static unsigned choose_frontend(const struct cluster_handle *c, unsigned turn, struct node *ret)
{
    unsigned n = 0, first = 0;
    for (uint32_t cursor = 0; book_next(c->book, ROLE_FRONTEND, &cursor, ret); n++)
        if (strcmp(ret->host, c->host) == 0 && first == 0)
            first = n;

    for (uint32_t cursor = 0, i = 0; n > 0 && i <= (first + turn) % n; i++)
        book_next(c->book, ROLE_FRONTEND, &cursor, ret);
    return n;
}

static uint64_t retry_timeout_ms(const struct export_spec *s)
{
    return s->writes ? WRITER_TIMEOUT_MS : READER_TIMEOUT_MS;
}

static void format_export_name(const struct export_spec *s, char *name, size_t size)
{
    if (s->observes)
        snprintf(name, size, "%s+id=%s+ro", s->volume, s->volume_id);
    else if (s->token[0] && s->holds_name)
        snprintf(name, size, "%s+token=%s+single", s->volume, s->token);
    else if (s->token[0])
        snprintf(name, size, "%s+id=%s+token=%s%s", s->volume, s->volume_id, s->token,
                 s->writes ? "+single" : "");
    else
        snprintf(name, size, "%s+id=%s+snapshot=%s", s->volume, s->volume_id,
                 HEX(s->snapshot_id).s);
}

/* Returns the front end's certificate if the book records its key. The CA alone proves too little,
 * because a removed host still has a valid certificate, which may name any address. */
static char *fetch_certificate(const struct cluster_handle *c, const struct node *frontend,
                               struct why *why)
{
    struct stream s;
    if (stream_open(&s, frontend->client_address, clock_now_ms() + CONNECT_MS, why) < 0)
        return NULL;

    s.check = task_check;
    stream_use_tls(c->tls); /* The certificate of this host may have been renewed. */
    char *text = client_nbd_fetch_certificate(&s, c->book, clock_now_ms() + SILENCE_MS, why);
    stream_close(&s);
    return text;
}

static int handshake(struct export_link *link, const struct node *frontend, struct why *why)
{
    const struct export_spec *s = link->spec;
    char name[4 * NAME_MAX_BYTES], address[ADDRESS_MAX_BYTES], uri[4 * PATH_MAX];
    format_export_name(s, name, sizeof name);

    char *server = fetch_certificate(s->cluster, frontend, why);
    if (!server)
        return -1;

    __attribute__((cleanup(pinned_tls_close))) struct pinned_tls pinned;
    const char *tls = pinned_tls_open(&pinned, s->cluster->tls, server, why);
    pki_text_free(server);
    if (!tls || tunnel_route(frontend->client_address, address, why) < 0)
        return -1;

    client_nbd_uri(address, name, tls, uri, sizeof uri);
    link->nbd = nbd_create();
    if (!link->nbd || nbd_set_uri_allow_local_file(link->nbd, true) < 0 ||
        nbd_set_pread_initialize(link->nbd, false) < 0 ||
        nbd_add_meta_context(link->nbd, LIBNBD_CONTEXT_BASE_ALLOCATION) < 0 ||
        (s->bitmap[0] && nbd_add_meta_context(link->nbd, s->bitmap) < 0))
        return nbd_failed(why);

    int err = nbd_aio_connect_uri(link->nbd, uri) < 0 ? nbd_failed(why) : 0;
    while (!err && nbd_aio_is_connecting(link->nbd))
        err = wait_for_server(link->nbd, why);
    return !err && !nbd_aio_is_ready(link->nbd) ? nbd_failed(why) : err;
}

/* The failures are in ascending order of their certainty. */
enum answer { ANSWER_READY, ANSWER_NONE, ANSWER_UNKNOWN, ANSWER_REFUSED };

static enum answer connect_to(struct export_link *link, const struct node *frontend,
                              struct why *why)
{
    struct why cause;
    if (handshake(link, frontend, &cause) == 0) {
        if ((uint64_t)nbd_get_size(link->nbd) == link->spec->size_bytes)
            return ANSWER_READY;
        why_set(why, "its size has changed");
        return ANSWER_REFUSED;
    }

    /* libnbd does not pass on the server's own words, and has no errno for a policy. Its text may
     * include the name of the export, but no name has a space. */
    if (strstr(cause.text, "server policy")) {
        why_set(why, "this host is not allowed to use it; check the volume's list of clients%s",
                link->spec->writes ? ", and that it is not attached" : "");
        return ANSWER_REFUSED;
    }

    if (strstr(cause.text, "no export")) {
        why_set(why, "it was deleted or is unavailable; run %s",
                cluster_command(link->spec->cluster, "qbd status").s);
        return ANSWER_UNKNOWN;
    }

    why_set(why, "the front end %s has failed: %s; run %s", frontend->name, cause.text,
            cluster_command(link->spec->cluster, "qbd status").s);
    return ANSWER_NONE;
}

/* Returns ANSWER_READY when a front end serves the export, and otherwise the most certain failure.
 */
static enum answer try_all_frontends(struct export_link *link, struct why *why)
{
    enum answer best = ANSWER_NONE;
    struct node frontend;
    struct why cause;
    why_set(why, "the cluster has no front end");

    for (unsigned i = 0; i < choose_frontend(link->spec->cluster, link->turn, &frontend);
         i++, link->turn++) {
        if (task_check(why) < 0)
            break;

        enum answer answer = connect_to(link, &frontend, &cause);
        if (answer == ANSWER_READY)
            return answer;

        disconnect(link);
        if (answer >= best) {
            best = answer;
            *why = cause;
        }
    }
    return best;
}

static int connect_link(struct export_link *link, struct why *why)
{
    struct why cause;
    for (uint64_t began_ms = clock_now_ms(), silent_ms = began_ms;;) {
        enum answer answer = try_all_frontends(link, &cause);
        link->was_refused = answer != ANSWER_READY && (answer != ANSWER_NONE || link->was_refused);

        if (answer == ANSWER_READY)
            return 0;

        if (answer == ANSWER_NONE)
            silent_ms = clock_now_ms();
        why_set(why, "cannot open %s: %s", link->spec->title, cause.text);

        if (answer == ANSWER_REFUSED)
            return -1;

        /* Front ends that answer, but do not know the export, get a shorter time. */
        bool stays_unknown = clock_now_ms() >= silent_ms + UNKNOWN_TIMEOUT_MS;
        if (stays_unknown || clock_now_ms() >= began_ms + retry_timeout_ms(link->spec))
            return -1;

        if (task_retry_after(PAUSE_MS, began_ms, why->text, why) < 0)
            return -1;
    }
}

int export_offers_bitmap(struct export_link *link, struct why *why)
{
    export_close(link);
    return connect_link(link, why) < 0 ? -1
                                       : nbd_can_meta_context(link->nbd, link->spec->bitmap) == 1;
}

/* ---- requests ---- */

static int on_done(void *user, int *error)
{
    struct export_job *job = user;
    job->n_open--;
    if (!job->link->error)
        job->link->error = *error;
    return 1;
}

static nbd_completion_callback completion(struct export_job *job)
{
    job->n_open++;
    return (nbd_completion_callback){.callback = on_done, .user_data = job};
}

/* Waits until at most `depth` requests are in flight. `cookie` is that of the latest request. */
static int drain(struct export_link *link, int64_t cookie, int depth, struct why *why)
{
    if (cookie < 0)
        return nbd_failed(why);
    while (!link->error && nbd_aio_in_flight(link->nbd) > depth)
        if (wait_for_server(link->nbd, why) < 0)
            return -1;
    return link->error ? why_set(why, "%s", strerror(link->error)) : 0;
}

/* Runs a job, and repeats it through the next front end if it fails. Every job is safe to repeat: a
 * snapshot does not change, and a restore gives a block only one value. */
static int run_with_retries(struct export_link *link, struct export_job *job, struct why *why)
{
    struct why cause;
    uint64_t until_ms = clock_now_ms() + retry_timeout_ms(link->spec);
    job->link = link;
    for (unsigned attempt = 1;; attempt++, link->turn++) {
        if (!link->nbd && connect_link(link, why) < 0)
            return -1;

        link->error = 0;
        if (job->run(link, job, &cause) == 0) {
            task_advance(0);
            return 0;
        }

        int error = link->error;
        bool is_unreadable = error == EIO && job->pack && !job->writes;
        if (!is_unreadable || nbd_aio_in_flight(link->nbd) > 0)
            disconnect(link); /* No request may refer to the job any longer. */
        if (is_unreadable)
            return EXPORT_UNREADABLE;

        link->lacks_space |= error == ENOSPC;
        bool is_final = error == ENOSPC || error == EPERM;
        if (is_final || (attempt >= ATTEMPTS_MIN && clock_now_ms() >= until_ms))
            return why_set(why, "cannot %s %s: %s; run %s", job->verb, link->spec->title,
                           cause.text, cluster_command(link->spec->cluster, "qbd status").s);

        if (task_sleep(PAUSE_MS * min_u64(attempt, 8), why) < 0)
            return -1;
    }
}

static int send_pack(struct export_link *link, struct export_job *job, struct why *why)
{
    const struct pack *p = job->pack;
    job->n_open = 0;
    for (uint32_t i = 0, n; i < p->n_blocks; i += n ? n : 1) {
        n = (uint32_t)min_u64(pack_run(p, i), ENTRY_MAX_BLOCKS);
        if (n == 0)
            continue;

        uint8_t *at = job->data + (size_t)i * BLOCK_SIZE;
        uint64_t offset = job->start + (uint64_t)p->place[i] * BLOCK_SIZE;
        size_t len = (size_t)n * BLOCK_SIZE;
        int64_t cookie = job->writes
                             ? nbd_aio_pwrite(link->nbd, at, len, offset, completion(job), 0)
                             : nbd_aio_pread(link->nbd, at, len, offset, completion(job), 0);
        if (drain(link, cookie, DEPTH, why) < 0)
            return -1;
    }

    job->is_sent = true;
    return 0;
}

static int run_writes(struct export_link *link, struct export_job *job, struct why *why)
{
    for (unsigned i = 0; i < link->n_unfinished; i++)
        if (!link->unfinished[i]->is_sent && send_pack(link, link->unfinished[i], why) < 0)
            return -1;

    while (!link->error) {
        while (link->n_unfinished > 0 && link->unfinished[0]->n_open == 0)
            drop_oldest_write(link);

        /* libnbd sends only during its calls, so the socket must have taken all data. */
        bool is_sending = nbd_aio_get_direction(link->nbd) & LIBNBD_AIO_DIRECTION_WRITE;
        if (link->n_unfinished <= job->n_behind && !is_sending)
            return 0;
        if (wait_for_server(link->nbd, why) < 0)
            return -1;
    }
    return why_set(why, "%s", strerror(link->error));
}

/* After a failure, the link has no unfinished write. */
static int await_writes(struct export_link *link, unsigned n_behind, struct why *why)
{
    struct export_job job = {.verb = "write to", .run = run_writes, .n_behind = n_behind};
    if (link->n_unfinished == 0 || run_with_retries(link, &job, why) == 0)
        return 0;

    export_close(link);
    return -1;
}

/* A job sees the effect of all earlier writes, and their errors are not taken for its own. */
static int perform(struct export_link *link, struct export_job *job, struct why *why)
{
    return await_writes(link, 0, why) < 0 ? -1 : run_with_retries(link, job, why);
}

static int run_read(struct export_link *link, struct export_job *job, struct why *why)
{
    return send_pack(link, job, why) < 0 ? -1 : drain(link, 0, 0, why);
}

/* An outage or a deleted snapshot can also cause EIO, but then the block status fails too. */
int export_read(struct export_link *link, uint64_t region, const struct pack *pack, uint8_t *data,
                struct why *why)
{
    struct export_job job = {"read", run_read, region * MAP_BYTES, .pack = pack, .data = data};
    int result = EXPORT_UNREADABLE;
    for (unsigned attempt = 0; attempt < 2 && result == EXPORT_UNREADABLE; attempt++) {
        uint64_t allocated = 0, dirty = 0;
        result = perform(link, &job, why);
        if (result == EXPORT_UNREADABLE &&
            export_status(link, region, 1, &allocated, &dirty, why) < 0)
            return -1;
    }
    return result;
}

int export_write(struct export_link *link, uint64_t region, const struct pack *pack, uint8_t *data,
                 struct why *why)
{
    struct pack *copy = must_realloc(NULL, sizeof *copy);
    struct export_job *job = must_realloc(NULL, sizeof *job);
    *copy = *pack;
    *job = (struct export_job){
        .start = region * MAP_BYTES, .link = link, .pack = copy, .data = data, .writes = true};

    link->unfinished[link->n_unfinished++] = job;
    return await_writes(link, EXPORT_WRITES_BEHIND, why);
}

static int run_zero(struct export_link *link, struct export_job *job, struct why *why)
{
    return drain(link,
                 nbd_aio_zero(link->nbd, job->end - job->start, job->start, completion(job), 0), 0,
                 why);
}

int export_zero(struct export_link *link, uint64_t region, uint32_t first, uint32_t n_blocks,
                struct why *why)
{
    uint64_t start = region * MAP_BYTES + (uint64_t)first * BLOCK_SIZE;
    struct export_job job = {"write to", run_zero, start,
                             .end = start + (uint64_t)n_blocks * BLOCK_SIZE};
    return perform(link, &job, why);
}

static int run_batch(struct export_link *link, struct export_job *job, struct why *why)
{
    const struct mirror_batch *b = job->batch;
    const uint8_t *data = job->data;
    for (uint32_t i = 0, n; i < b->n; i += n) {
        n = mirror_batch_run(b, i);

        uint64_t offset = b->block[i] * BLOCK_SIZE;
        size_t len = (size_t)n * BLOCK_SIZE;
        int64_t cookie = 0;
        if (b->state[i] == BATCH_DATA) {
            cookie = nbd_aio_pwrite(link->nbd, data, len, offset, completion(job), 0);
            data += len;
        } else if (b->state[i] == BATCH_ZERO) {
            cookie = nbd_aio_zero(link->nbd, len, offset, completion(job), 0);
        }

        if (drain(link, cookie, DEPTH, why) < 0)
            return -1;
    }

    return drain(link, 0, 0, why);
}

int export_write_batch(struct export_link *link, const struct mirror_batch *batch,
                       const uint8_t *data, struct why *why)
{
    struct export_job job = {"write to", run_batch, .batch = batch, .data = (uint8_t *)data};
    return perform(link, &job, why);
}

static int run_flush(struct export_link *link, struct export_job *job, struct why *why)
{
    return drain(link, nbd_aio_flush(link->nbd, completion(job), 0), 0, why);
}

int export_flush(struct export_link *link, struct why *why)
{
    return perform(link, &(struct export_job){.verb = "flush", .run = run_flush}, why);
}

/* libnbd passes pairs of a length and flags. This sets a bit for each block that is dirty or, in
 * the context of the allocation, not known to be zero. */
static int on_extents(void *user, const char *context, uint64_t offset, uint32_t *entries, size_t n,
                      int *error)
{
    struct export_job *job = user;
    bool is_bitmap = strcmp(context, LIBNBD_CONTEXT_BASE_ALLOCATION) != 0;
    for (size_t i = 0; i + 1 < n && offset < job->end; i += 2) {
        uint64_t end = min_u64(offset + entries[i], job->end);
        if (is_bitmap ? entries[i + 1] & 1 : !(entries[i + 1] & LIBNBD_STATE_ZERO))
            for (uint64_t b = (offset - job->start) / BLOCK_SIZE; b * BLOCK_SIZE < end - job->start;
                 b++)
                bit_set(job->bits[is_bitmap], b);
        offset = end;
    }

    job->known_until[is_bitmap] = max_u64(job->known_until[is_bitmap], offset);
    return 0;
}

/* The replies for the two contexts may have different lengths. */
static int run_status(struct export_link *link, struct export_job *job, struct why *why)
{
    nbd_extent_callback extents = {.callback = on_extents, .user_data = job};
    for (uint64_t at; (at = min_u64(job->known_until[0], job->known_until[1])) < job->end;) {
        int64_t cookie =
            nbd_aio_block_status(link->nbd, job->end - at, at, extents, completion(job), 0);
        if (drain(link, cookie, 0, why) < 0)
            return -1;

        if (min_u64(job->known_until[0], job->known_until[1]) == at)
            return why_set(why, "the front end no longer reports which blocks have changed");
    }
    return 0;
}

int export_status(struct export_link *link, uint64_t region, uint32_t n_blocks, uint64_t *allocated,
                  uint64_t *dirty, struct why *why)
{
    uint64_t start = region * MAP_BYTES, end = start + (uint64_t)n_blocks * BLOCK_SIZE;
    struct export_job job = {.verb = "get the block status of",
                             .run = run_status,
                             .start = start,
                             .end = end,
                             .known_until = {start, link->spec->bitmap[0] ? start : end},
                             .bits = {allocated, dirty}};
    return perform(link, &job, why);
}

static int on_first_extent(void *user, const char *context, uint64_t offset, uint32_t *entries,
                           size_t n, int *error)
{
    struct export_job *job = user;
    if (strcmp(context, LIBNBD_CONTEXT_BASE_ALLOCATION) == 0 && n >= 2 &&
        entries[1] & LIBNBD_STATE_ZERO)
        job->known_until[0] = min_u64(offset + entries[0], job->end);
    return 0;
}

static int run_first_extent(struct export_link *link, struct export_job *job, struct why *why)
{
    nbd_extent_callback extent = {.callback = on_first_extent, .user_data = job};
    job->known_until[0] = job->start;
    int64_t cookie = nbd_aio_block_status(link->nbd, job->end - job->start, job->start, extent,
                                          completion(job), LIBNBD_CMD_FLAG_REQ_ONE);
    return drain(link, cookie, 0, why);
}

int export_count_empty(struct export_link *link, uint64_t region, uint8_t *ret_n, struct why *why)
{
    struct export_job job = {
        .verb = "get the block status of",
        .run = run_first_extent,
        .start = region * MAP_BYTES,
        .end = min_u64((region + EXPORT_SCAN_REGIONS) * MAP_BYTES, link->spec->size_bytes)};

    if (perform(link, &job, why) < 0)
        return -1;
    *ret_n = (uint8_t)((job.known_until[0] - job.start) / MAP_BYTES);
    return 0;
}

int export_read_start(const struct cluster_handle *c, const json_t *volume, uint32_t n_blocks,
                      uint8_t *data, struct why *why)
{
    struct export_spec spec = {
        .cluster = c, .observes = true, .size_bytes = json_count(volume, "size_bytes")};
    struct export_link link = {.spec = &spec};
    TEXT_SET(spec.title, json_text(volume, "name"));
    TEXT_SET(spec.volume, json_text(volume, "name"));
    TEXT_SET(spec.volume_id, json_text(volume, "id"));

    assert(n_blocks <= PACK_BLOCKS);
    struct pack pack = {.n_blocks = (uint32_t)min_u64(n_blocks, spec.size_bytes / BLOCK_SIZE)};
    for (uint32_t i = 0; i < pack.n_blocks; i++)
        pack.place[i] = i;

    task_begin(PROGRESS_NONE, 0);
    int err = export_read(&link, 0, &pack, data, why);
    export_close(&link);
    if (err == EXPORT_UNREADABLE)
        return why_set(why, "no replica can read the start of the volume %s; see %s", spec.title,
                       cluster_command(c, "qbd status").s);
    return err;
}
