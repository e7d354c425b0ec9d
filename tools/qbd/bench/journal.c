/* SPDX-License-Identifier: Apache-2.0 */
/* The journal of a verifying run and the stamps in its blocks: see tools/qbd/bench/journal.h. */
#include "tools/qbd/bench/journal.h"

#include "base/util/crc32c.h"

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/util/file.h"

#define MAGIC "qbdbench"
#define VERSION 2u
/* How many recent writes are searched to identify wrong data for an error message. */
#define SEARCH_MAX 100000u
#define STAMP_MAGIC UINT64_C(0x706d617473646271) /* "qbdstamp" */

static_assert(sizeof(struct journal_header) == 4048 &&
                  offsetof(struct journal_header, acked) == 72 &&
                  offsetof(struct journal_header, connects) == 48,
              "a file's format");
#define HEADER_BYTES 4096u

static void read_boot_id(char buf[40])
{
    memset(buf, 0, 40);
    file_read_text(buf, 40, BOOT_ID_PATH);
}

static int map(struct journal *j, size_t bytes, const char *path, struct why *why)
{
    void *p = mmap(NULL, bytes, PROT_READ | PROT_WRITE, MAP_SHARED, j->fd, 0);
    if (p == MAP_FAILED)
        return why_set(why, "cannot map %s: %s", path, strerror(errno));

    j->h = p;
    j->entry = (struct journal_entry *)((uint8_t *)p + HEADER_BYTES);
    j->map_bytes = bytes;
    return 0;
}

uint64_t journal_segments(const struct journal_header *h, uint64_t bytes)
{
    return bytes / BLOCK_SIZE * (h->unaligned ? JOURNAL_SEGMENTS_PER_BLOCK : 1);
}

static size_t bytes_of(const struct journal_header *h)
{
    return HEADER_BYTES + journal_segments(h, h->size) * sizeof(struct journal_entry);
}

int journal_create(struct journal *j, const char *path, const struct journal_header *h,
                   struct why *why)
{
    *j = (struct journal){.fd = open(path, O_RDWR | O_CREAT | O_EXCL | O_CLOEXEC, 0644),
                          .same_boot = true};
    if (j->fd < 0 && errno == EEXIST)
        return why_set(why,
                       "the journal %s already exists; choose another file, or remove it if you no "
                       "longer need it for --check",
                       path);
    if (j->fd < 0)
        return why_set(why, "cannot create %s: %s", path, strerror(errno));

    /* Allocate the space now. On a full file system, a store into a mapped hole kills the
     * process. */
    int err = posix_fallocate(j->fd, 0, (off_t)bytes_of(h));
    if (err)
        why_set(why, "cannot create %s: %s", path, strerror(err));
    if (err || map(j, bytes_of(h), path, why) < 0) {
        journal_close(j);
        unlink(path);
        return -1;
    }

    *j->h = *h;
    j->h->version = VERSION;
    read_boot_id(j->h->boot_id);
    memcpy(j->h->magic, MAGIC, sizeof j->h->magic);
    if (journal_sync(j, why) < 0) {
        journal_close(j);
        unlink(path);
        return -1;
    }
    return 0;
}

static bool header_is_sane(const struct journal_header *h, uint64_t file_bytes)
{
    if (memcmp(h->magic, MAGIC, sizeof h->magic) != 0 || h->version != VERSION)
        return false;

    bool is_aligned = h->size % BLOCK_SIZE == 0 && h->offset % BLOCK_SIZE == 0;
    bool is_in_volume = h->size <= h->volume_bytes && h->offset <= h->volume_bytes - h->size;
    if (h->size == 0 || !is_aligned || !is_in_volume || file_bytes != bytes_of(h))
        return false;

    /* Both strings must be terminated. */
    return memchr(h->uri, 0, sizeof h->uri) && memchr(h->boot_id, 0, sizeof h->boot_id);
}

int journal_open(struct journal *j, const char *path, struct why *why)
{
    struct stat st;
    char boot_id[40];

    *j = (struct journal){.fd = open(path, O_RDWR | O_CLOEXEC)};
    if (j->fd < 0 || fstat(j->fd, &st) < 0) {
        why_set(why, "cannot open %s: %s", path, strerror(errno));
        journal_close(j);
        return -1;
    }

    bool has_header = st.st_size >= (off_t)HEADER_BYTES;
    if (has_header && map(j, (size_t)st.st_size, path, why) < 0) {
        journal_close(j);
        return -1;
    }
    if (!has_header || !header_is_sane(j->h, (uint64_t)st.st_size)) {
        why_set(why, "%s is not a journal of qbd bench --verify", path);
        journal_close(j);
        return -1;
    }

    read_boot_id(boot_id);
    j->same_boot = strcmp(boot_id, j->h->boot_id) == 0;

    /* A restart may have lost the newest entries. Only whole blocks have stamps that identify such
     * writes. */
    if (!j->same_boot && j->h->unaligned) {
        journal_close(j);
        return why_set(why,
                       "%s may be incomplete: it records an unaligned workload, and this machine "
                       "has restarted since",
                       path);
    }
    return 0;
}

void journal_close(struct journal *j)
{
    if (j->map_bytes)
        munmap(j->h, j->map_bytes);
    if (j->fd >= 0)
        close(j->fd);
    *j = (struct journal){.fd = -1};
}

/* The finalizer of SplitMix64, which turns a number into a pseudorandom one. */
static uint64_t mix(uint64_t x)
{
    x = (x ^ x >> 30) * UINT64_C(0xbf58476d1ce4e5b9);
    x = (x ^ x >> 27) * UINT64_C(0x94d049bb133111eb);
    return x ^ x >> 31;
}

uint64_t journal_address(const struct journal *j, uint64_t segment)
{
    if (!j->h->unaligned)
        return j->h->offset + segment * BLOCK_SIZE;

    uint64_t block = segment / JOURNAL_SEGMENTS_PER_BLOCK, x = mix(j->h->run + block);

    /* The borders are pseudorandom, but follow from the run and the block. The second segment is
     * short, often a single byte. Half of the last segments begin at a sector border. */
    uint64_t border[JOURNAL_SEGMENTS_PER_BLOCK] = {0, 1 + x % 1024};
    border[2] = border[1] + 1 + (x >> 10) % (1u << (x >> 20) % 11);
    border[3] = x >> 63 ? 2560 + (x >> 40) % 3 * 512 : 2049 + (x >> 40) % 2047;

    return j->h->offset + block * BLOCK_SIZE + border[segment % JOURNAL_SEGMENTS_PER_BLOCK];
}

unsigned journal_pending(const struct journal *j, uint64_t segment)
{
    unsigned n = 0;
    while (n < JOURNAL_PENDING_MAX && j->entry[segment].pending[n])
        n++;
    return n;
}

/* The stores here and in resolve() are ordered, so that a kill between two of them never forbids
 * correct contents. */
uint64_t journal_issue(struct journal *j, uint64_t first, uint64_t n, bool zeroes)
{
    assert(first + n <= journal_segments(j->h, j->h->size));

    uint64_t seq = zeroes ? JOURNAL_ZEROES : ++j->h->last_seq;
    for (uint64_t i = first; i < first + n; i++) {
        unsigned used = journal_pending(j, i);
        assert(used < JOURNAL_PENDING_MAX);
        __atomic_store_n(&j->entry[i].pending[used], seq, __ATOMIC_RELEASE);
    }
    return seq;
}

/* Makes `seq` the only content that the segment may have. */
static void resolve(struct journal *j, uint64_t segment, uint64_t seq)
{
    struct journal_entry *e = &j->entry[segment];
    __atomic_store_n(&e->acked, seq, __ATOMIC_RELEASE);
    for (unsigned i = journal_pending(j, segment); i > 0; i--)
        __atomic_store_n(&e->pending[i - 1], 0, __ATOMIC_RELEASE);
}

void journal_ack(struct journal *j, uint64_t first, uint64_t n, uint64_t seq)
{
    for (uint64_t i = first; i < first + n; i++)
        resolve(j, i, seq);
    __atomic_store_n(&j->h->acked, j->h->acked + 1, __ATOMIC_RELEASE);
}

int journal_sync(struct journal *j, struct why *why)
{
    return fdatasync(j->fd) < 0 ? why_set(why, "cannot sync the journal: %s", strerror(errno)) : 0;
}

/* ---- stamps ---- */

struct stamp_format {
    uint64_t magic, run, address, seq;
    uint32_t crc; /* of the whole block, with this field zero */
    uint32_t reserved;
};

void journal_stamp_fill(uint8_t *block, uint64_t run, uint64_t address, uint64_t seq)
{
    struct stamp_format s = {.magic = STAMP_MAGIC, .run = run, .address = address, .seq = seq};
    uint64_t x = run ^ address * UINT64_C(0x9e3779b97f4a7c15) ^ seq * UINT64_C(0xbf58476d1ce4e5b9);
    memcpy(block, &s, sizeof s);

    /* Pseudorandom data cannot be compressed or mistaken for the data of another write. */
    for (size_t i = sizeof s; i < BLOCK_SIZE; i += sizeof x) {
        x ^= x << 13;
        x ^= x >> 7;
        x ^= x << 17;
        memcpy(block + i, &x, sizeof x);
    }

    s.crc = crc32c(block, BLOCK_SIZE);
    memcpy(block, &s, sizeof s);
}

static bool is_zero(const uint8_t *block)
{
    return block[0] == 0 && memcmp(block, block + 1, BLOCK_SIZE - 1) == 0;
}

struct stamp_read journal_stamp_decode(const uint8_t *block, uint64_t run, uint64_t address)
{
    struct stamp_format s;
    memcpy(&s, block, sizeof s);
    if (s.magic != STAMP_MAGIC)
        return (struct stamp_read){.kind = is_zero(block) ? STAMP_ZEROES : STAMP_NONE};

    uint32_t crc = s.crc;
    s.crc = 0;
    if (crc32c_extend(crc32c(&s, sizeof s), block + sizeof s, BLOCK_SIZE - sizeof s) != crc)
        return (struct stamp_read){.kind = STAMP_NONE};

    enum stamp_verdict kind = s.run != run           ? STAMP_OTHER_RUN
                              : s.address != address ? STAMP_MISPLACED
                                                     : STAMP_OF_RUN;
    return (struct stamp_read){.kind = kind, .seq = s.seq, .address = s.address};
}

static void describe(const struct stamp_read *s, char *buf, size_t cap)
{
    switch (s->kind) {
    case STAMP_OF_RUN:
        snprintf(buf, cap, "write %" PRIu64, s->seq);
        return;
    case STAMP_MISPLACED:
        snprintf(buf, cap, "write %" PRIu64 " of address %" PRIu64, s->seq, s->address);
        return;
    case STAMP_OTHER_RUN:
        snprintf(buf, cap, "another run's data");
        return;
    case STAMP_ZEROES:
        snprintf(buf, cap, "zeroes");
        return;
    default:
        snprintf(buf, cap, "a damaged block or data that this run did not write");
    }
}

/* ---- checking ---- */

void journal_fill(const struct journal *j, uint64_t seq, uint64_t address, uint8_t *to,
                  uint64_t len)
{
    uint8_t block[BLOCK_SIZE];
    if (seq == JOURNAL_ZEROES) {
        memset(to, 0, len);
        return;
    }

    for (uint64_t n; len > 0; to += n, address += n, len -= n) {
        uint64_t skip = address % BLOCK_SIZE;
        n = BLOCK_SIZE - skip < len ? BLOCK_SIZE - skip : len;
        journal_stamp_fill(block, j->h->run, address - skip, seq);
        /* Scramble the stamp, so that even the first byte differs from write to write. */
        if (j->h->unaligned)
            for (size_t i = 0; i < sizeof(struct stamp_format); i++)
                block[i] ^= block[i + sizeof(struct stamp_format)];
        memcpy(to, block + skip, n);
    }
}

bool journal_holds(const struct journal *j, uint64_t segment, const uint8_t *data, uint64_t seq)
{
    uint8_t want[BLOCK_SIZE];
    uint64_t address = journal_address(j, segment), len = journal_address(j, segment + 1) - address;
    journal_fill(j, seq, address, want, len);
    return memcmp(data, want, len) == 0;
}

/* Finds out which write the data is from. A part of a block has no readable stamp, so its data is
 * compared with that of recent writes. */
static struct stamp_read identify(const struct journal *j, uint64_t segment, const uint8_t *data)
{
    if (!j->h->unaligned)
        return journal_stamp_decode(data, j->h->run, journal_address(j, segment));

    if (journal_holds(j, segment, data, JOURNAL_ZEROES))
        return (struct stamp_read){.kind = STAMP_ZEROES};
    for (uint64_t seq = j->h->last_seq; seq > 0 && j->h->last_seq - seq < SEARCH_MAX; seq--)
        if (journal_holds(j, segment, data, seq))
            return (struct stamp_read){.kind = STAMP_OF_RUN, .seq = seq};
    return (struct stamp_read){.kind = STAMP_NONE};
}

/* Returns true if the segment may contain this data although the journal has no record of it. */
static bool allows_unrecorded(const struct journal *j, uint64_t segment, const uint8_t *data)
{
    const struct journal_entry *e = &j->entry[segment];
    /* The segment may still contain the data from before the run. */
    bool unknown = e->acked == 0 && !j->h->zeroed;
    if (j->h->unaligned)
        return unknown;

    struct stamp_read s = identify(j, segment, data);
    if (s.kind == STAMP_OF_RUN) /* A restart of this machine may have lost the newest entries. */
        return !j->same_boot && s.seq > e->acked && s.seq > e->pending[0];
    return unknown && s.kind != STAMP_MISPLACED;
}

bool journal_check(struct journal *j, uint64_t segment, const uint8_t *data, char *buf, size_t cap)
{
    const struct journal_entry *e = &j->entry[segment];
    uint64_t acked = e->acked == 0 && j->h->zeroed ? JOURNAL_ZEROES : e->acked;
    unsigned pending = journal_pending(j, segment);

    /* The segment may hold the acknowledged write, or any pending write. */
    for (unsigned i = 0; i <= pending; i++) {
        uint64_t seq = i == 0 ? acked : e->pending[i - 1];
        if (seq == 0 || !journal_holds(j, segment, data, seq))
            continue;
        if (pending && j->h->unaligned)
            resolve(j, segment, seq);
        return true;
    }

    if (allows_unrecorded(j, segment, data))
        return true;
    if (cap == 0)
        return false;

    char got[128], later[64] = "";
    struct stamp_read s = identify(j, segment, data);
    describe(&s, got, sizeof got);
    if (pending)
        snprintf(later, sizeof later, " (and %u more sent)", pending);

    if (acked == 0)
        snprintf(buf, cap, "no write was acknowledged%s, but the volume contains %s", later, got);
    else if (acked == JOURNAL_ZEROES)
        snprintf(buf, cap, "zeroes are expected%s, but the volume contains %s", later, got);
    else
        snprintf(buf, cap, "write %" PRIu64 " was acknowledged%s, but the volume contains %s",
                 acked, later, got);
    return false;
}
