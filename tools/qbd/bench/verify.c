/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Inspects an export before a run overwrites it, and afterwards checks its data against the
 * journal.
 */
#include "tools/qbd/bench/bench.h"

#include <errno.h>
#include <inttypes.h>
#include <libnbd.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

#define PIECE_BYTES (UINT64_C(1) << 20)
#define SAMPLES 64u
#define HEAD_BYTES (UINT64_C(128) << 10)
#define FAILURES_SHOWN 20u

/* Returns a connected handle, or NULL. Failed attempts are repeated for --reconnect seconds. */
static struct nbd_handle *open_export(const struct bench_options *o, const char *uri,
                                      struct bench_export *e, struct why *why)
{
    struct nbd_handle *nbd;
    for (time_t begin = time(NULL);; usleep(20000)) {
        const char *route = o->uri ? bench_route(o, why) : uri;
        nbd = route ? nbd_create() : NULL;
        if (nbd && nbd_set_uri_allow_local_file(nbd, true) == 0 && nbd_connect_uri(nbd, route) == 0)
            break;

        if (route)
            why_set(why, "cannot connect to %s: %s", uri, nbd_get_error());
        nbd_close(nbd);
        if (o->reconnect_s == 0 || difftime(time(NULL), begin) > o->reconnect_s)
            return NULL;
    }

    int64_t size = nbd_get_size(nbd), block_min = nbd_get_block_size(nbd, LIBNBD_SIZE_MINIMUM);
    if (size < 0) {
        why_set(why, "%s: %s", uri, nbd_get_error());
        nbd_close(nbd);
        return NULL;
    }

    *e = (struct bench_export){
        .size = (uint64_t)size,
        .block_min = block_min > 0 ? (uint64_t)block_min : 1,
        .read_only = nbd_is_read_only(nbd) > 0,
        .can_flush = nbd_can_flush(nbd) > 0,
        .can_fua = nbd_can_fua(nbd) > 0,
    };
    return nbd;
}

static void close_export(struct nbd_handle *nbd)
{
    (void)!nbd_shutdown(nbd, 0);
    nbd_close(nbd);
}

int bench_probe_export(const struct bench_options *o, struct bench_export *ret, struct why *why)
{
    struct nbd_handle *nbd = open_export(o, o->uri, ret, why);
    if (!nbd)
        return -1;
    close_export(nbd);
    return 0;
}

/* ---- describing the contents ---- */

static const struct {
    uint32_t at;
    const char *bytes;
    uint32_t len;
    const char *what;
} signatures[] = {
    {1080, "\x53\xef", 2, "an ext2/3/4 file system"},
    {0, "XFSB", 4, "an XFS file system"},
    {65600, "_BHRfS_M", 8, "a btrfs file system"},
    {0, "LUKS\xba\xbe", 6, "an encrypted volume (LUKS)"},
    {512, "LABELONE", 8, "an LVM physical volume"},
    {512, "EFI PART", 8, "a partition table (GPT)"},
    {4096, "EFI PART", 8, "a partition table (GPT)"},
    {4086, "SWAPSPACE2", 10, "swap space"},
    {3, "NTFS    ", 8, "an NTFS file system"},
    {0, "QFI\xfb", 4, "a qcow2 image"},
    {0, "qbdstamp", 8, "data from an earlier qbd bench --verify"},
    {510, "\x55\xaa", 2, "a partition table or a boot sector"},
};

static const char *recognize(const uint8_t *head, uint64_t len)
{
    for (size_t i = 0; i < ARRAY_LEN(signatures); i++)
        if (signatures[i].at + signatures[i].len <= len &&
            memcmp(head + signatures[i].at, signatures[i].bytes, signatures[i].len) == 0)
            return signatures[i].what;
    return NULL;
}

static bool all_zero(const uint8_t *p, uint64_t n)
{
    return n == 0 || (p[0] == 0 && memcmp(p, p + 1, n - 1) == 0);
}

int bench_describe(const struct bench_options *o, char *buf, size_t cap, struct why *why)
{
    struct bench_export e;
    struct nbd_handle *nbd = open_export(o, o->uri, &e, why);
    if (!nbd)
        return -1;

    uint8_t *head = malloc(HEAD_BYTES);
    int err = head ? 0 : why_set(why, "cannot read %s: %s", o->uri, strerror(ENOMEM));
    unsigned n_with_data = 0, n_sampled = 0;
    uint64_t len = e.size < HEAD_BYTES ? e.size : HEAD_BYTES;
    const char *found = NULL;

    /* Look for the signature of a known format at the start of the volume. */
    if (!err && nbd_pread(nbd, head, len, 0, 0) < 0)
        err = why_set(why, "cannot read %s: %s", o->uri, nbd_get_error());
    if (!err)
        found = recognize(head, len);

    /* Sample blocks evenly over the tested range, to show whether it is in use. */
    for (uint64_t i = 0; !err && i < SAMPLES && o->size >= SAMPLES * BLOCK_SIZE; i++, n_sampled++) {
        uint64_t at = (o->offset + o->size / SAMPLES * i) / BLOCK_SIZE * BLOCK_SIZE;
        if (nbd_pread(nbd, head, BLOCK_SIZE, at, 0) < 0)
            err = why_set(why, "cannot read %s: %s", o->uri, nbd_get_error());
        n_with_data += !all_zero(head, BLOCK_SIZE);
    }

    if (!err) {
        int n = snprintf(buf, cap, "%s of %.64s, bytes %" PRIu64 " to %" PRIu64,
                         units_size(o->size).s, o->volume_name, o->offset, o->offset + o->size - 1);
        if (n_sampled)
            n += snprintf(buf + n, cap - (size_t)n,
                          "; %u blocks were sampled, and %u of them contain data", n_sampled,
                          n_with_data);
        if (found)
            snprintf(buf + n, cap - (size_t)n, "; the volume begins with %s", found);
    }

    free(head);
    close_export(nbd);
    return err;
}

/* ---- checking against the journal ---- */

struct check {
    struct journal *j;
    /* In segments: with an acknowledged write, with an unanswered one, and with the data of the
     * latest unanswered one. */
    uint64_t acked, uncertain, appeared;
    uint64_t blocks, wrong; /* The blocks that were read, and those with wrong data. */
};

/* Checks each segment of a block. Only the first wrong segment of a block is printed. */
static void check_block(struct check *c, uint64_t block, const uint8_t *data)
{
    struct journal *j = c->j;
    uint64_t n = journal_segments(j->h, BLOCK_SIZE);
    bool good = true;
    for (uint64_t i = block * n; i < (block + 1) * n; i++) {
        char text[256];
        uint64_t address = journal_address(j, i);
        const uint8_t *got = data + address % BLOCK_SIZE;
        unsigned pending = journal_pending(j, i);
        bool shown = good && c->wrong < FAILURES_SHOWN;

        c->acked += j->entry[i].acked != 0;
        c->uncertain += pending > 0;
        c->appeared += pending > 0 && journal_holds(j, i, got, j->entry[i].pending[pending - 1]);

        if (journal_check(j, i, got, text, shown ? sizeof text : 0))
            continue;
        if (shown)
            fprintf(stderr, "qbd bench: byte %" PRIu64 ": %s\n", address, text);
        good = false;
    }

    c->blocks++;
    c->wrong += !good;
}

/* Blocks that were never written are read too, because a misdirected write may be there. */
static int check_range(struct check *c, struct nbd_handle *nbd, struct why *why)
{
    const struct journal_header *h = c->j->h;
    uint8_t *buf = malloc(PIECE_BYTES);
    if (!buf)
        return why_set(why, "out of memory");

    int err = 0;
    for (uint64_t at = 0; !err && at < h->size; at += PIECE_BYTES) {
        uint64_t n = h->size - at < PIECE_BYTES ? h->size - at : PIECE_BYTES;
        if (nbd_pread(nbd, buf, n, h->offset + at, 0) < 0)
            err = why_set(why, "cannot read %" PRIu64 " bytes at byte %" PRIu64 ": %s", n,
                          h->offset + at, nbd_get_error());
        for (uint64_t i = 0; !err && i < n; i += BLOCK_SIZE)
            check_block(c, (at + i) / BLOCK_SIZE, buf + i);
    }

    free(buf);
    return err;
}

static void report_check(const struct bench_options *o, const struct check *c)
{
    if (o->json) {
        printf("{\"good\": %s, \"acknowledged_writes\": %" PRIu64
               ", \"segments_acknowledged\": %" PRIu64 ", \"segments_unanswered\": %" PRIu64
               ", \"unanswered_found\": %" PRIu64 ", \"blocks_read\": %" PRIu64
               ", \"blocks_wrong\": %" PRIu64 "}\n",
               c->wrong ? "false" : "true", c->j->h->acked, c->acked, c->uncertain, c->appeared,
               c->blocks, c->wrong);
        return;
    }

    printf("%s: %" PRIu64 " writes were acknowledged; %s read back.\n", c->wrong ? "WRONG" : "good",
           c->j->h->acked, units_size(c->blocks * BLOCK_SIZE).s);
    if (c->uncertain)
        printf("%" PRIu64 " segments have an unanswered write, and %" PRIu64
               " of them hold its data. Both outcomes are correct.\n",
               c->uncertain, c->appeared);
    if (!c->j->same_boot)
        printf("This machine has restarted since the run, so writes whose journal records were not "
               "yet durable are not checked.\n");
    if (c->wrong)
        printf("%" PRIu64 " blocks contain wrong data%s.\n", c->wrong,
               c->wrong > FAILURES_SHOWN ? "; the first of them are listed above" : "");
}

int bench_check(const struct bench_options *o, struct why *why)
{
    struct journal j;
    struct bench_export e;
    if (journal_open(&j, o->journal_path, why) < 0)
        return -1;

    struct check c = {.j = &j};
    struct nbd_handle *nbd = open_export(o, o->uri ? o->uri : j.h->uri, &e, why);
    int err = nbd ? 0 : -1;
    if (!err && e.size < j.h->offset + j.h->size)
        err = why_set(why,
                      "the volume has %" PRIu64
                      " bytes, but the journal %s is for a volume of %" PRIu64 " bytes",
                      e.size, o->journal_path, j.h->volume_bytes);

    if (!err)
        err = check_range(&c, nbd, why);
    if (!err) {
        report_check(o, &c);
        err = c.wrong ? 1 : 0;
    }

    if (nbd)
        close_export(nbd);
    journal_close(&j);
    return err;
}
