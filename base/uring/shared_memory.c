/* SPDX-License-Identifier: Apache-2.0 */
/* The memory that the ends of a local connection share (conn.shared in base/io/io.h).
 *
 * The accepting end creates a memfd, and its first bytes carry the descriptor. The connecting end
 * looks for it in its first receive. The kernel drops it for a peer that does not look. After any
 * failure here, the connection works without the memory. */
#include "base/uring/conn_internal.h"

#include <fcntl.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/io/shared_pool.h"

#ifndef MADV_COLLAPSE
#define MADV_COLLAPSE 25 /* Linux 6.1 has it, and the C library of Debian 12 lacks the name. */
#endif

/* With these seals, the peer cannot make an access to the mapping raise SIGBUS. */
#define SEALS (F_SEAL_SHRINK | F_SEAL_GROW | F_SEAL_SEAL)

/* A read into small pages needs a segment of the drive's request for each. The memory is therefore
 * allocated and discarded in chunks, which become huge pages where the kernel allows that. */
#define CHUNK_BYTES ((size_t)2 << 20)

struct mapping {
    struct shared_memory memory;
    uint32_t allocated_bytes[SHARED_MEMORY_MAX_BYTES / CHUNK_BYTES];
    int fd; /* -1 at the connecting end, which neither allocates nor discards. */
};

/* A message with room for one descriptor. */
struct descriptor_message {
    struct msghdr msg;
    struct iovec iov;
    _Alignas(struct cmsghdr) uint8_t control[CMSG_SPACE(sizeof(int))];
};

static struct mapping *mapping_of(struct shared_memory *m)
{
    return container_of(m, struct mapping, memory);
}

static int memory_allocate(struct shared_memory *m, size_t off, size_t len)
{
    size_t chunk = off / CHUNK_BYTES, start = chunk * CHUNK_BYTES;
    uint32_t *allocated_bytes = &mapping_of(m)->allocated_bytes[chunk];
    assert(off + len <= start + CHUNK_BYTES);

    if (*allocated_bytes == 0) {
        if (fallocate(mapping_of(m)->fd, 0, (off_t)start, CHUNK_BYTES) < 0)
            return -errno;
        (void)madvise(m->data + start, CHUNK_BYTES, MADV_COLLAPSE);
    }

    *allocated_bytes += (uint32_t)len;
    return 0;
}

/* MADV_REMOVE would fail, because the daemons lock their memory. The first 4 KiB always stay. */
static void memory_discard(struct shared_memory *m, size_t off, size_t len)
{
    size_t chunk = off / CHUNK_BYTES;
    mapping_of(m)->allocated_bytes[chunk] -= (uint32_t)len;
    if (mapping_of(m)->allocated_bytes[chunk] > 0)
        return;

    size_t start = max_u64(chunk * CHUNK_BYTES, BLOCK_SIZE), end = (chunk + 1) * CHUNK_BYTES;
    int mode = FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE;
    (void)fallocate(mapping_of(m)->fd, mode, (off_t)start, (off_t)(end - start));
}

static void memory_close(struct shared_memory *m)
{
    munmap(m->data, m->size_bytes);
    if (mapping_of(m)->fd >= 0)
        close(mapping_of(m)->fd);
    free(mapping_of(m));
}

/* A huge page needs an aligned address, so the file is mapped into a larger reserved range. */
static void *map_aligned(int fd, size_t size_bytes)
{
    size_t range_bytes = size_bytes + CHUNK_BYTES;
    uint8_t *range = mmap(NULL, range_bytes, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    if (range == MAP_FAILED)
        return MAP_FAILED;

    size_t before = (CHUNK_BYTES - (uintptr_t)range % CHUNK_BYTES) % CHUNK_BYTES;
    void *data =
        mmap(range + before, size_bytes, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_FIXED, fd, 0);
    if (data == MAP_FAILED) {
        munmap(range, range_bytes);
        return MAP_FAILED;
    }

    if (before > 0)
        munmap(range, before);
    munmap(range + before + size_bytes, CHUNK_BYTES - before);
    return data;
}

/* Returns NULL on failure. The mapping does not own the descriptor yet. */
static struct mapping *mapping_new(int fd, size_t size_bytes)
{
    static const struct shared_memory_ops ops = {memory_allocate, memory_discard, memory_close};
    void *data = map_aligned(fd, size_bytes);
    if (data == MAP_FAILED)
        return NULL;

    struct mapping *m = uconn_must(malloc(sizeof *m));
    *m = (struct mapping){.memory = {&ops, data, size_bytes}, .fd = -1};
    return m;
}

/* ---- the accepting end ---- */

static bool prepare_memfd(int fd)
{
    return uring_descriptor_is_spare(fd) && ftruncate(fd, SHARED_MEMORY_MAX_BYTES) == 0 &&
           fallocate(fd, 0, 0, BLOCK_SIZE) == 0 && fcntl(fd, F_ADD_SEALS, SEALS) == 0;
}

void uring_conn_offer_memory(struct conn *conn)
{
    int fd = memfd_create("qbd-reads", MFD_CLOEXEC | MFD_ALLOW_SEALING);
    if (fd < 0)
        return;

    struct mapping *m = prepare_memfd(fd) ? mapping_new(fd, SHARED_MEMORY_MAX_BYTES) : NULL;
    if (!m) {
        close(fd);
        return;
    }

    m->fd = fd;
    conn->shared = &m->memory;
    uconn_of(conn)->offers_memory = true;
}

ssize_t uconn_send_with_memory(struct uconn *c, const struct msghdr *bytes, int flags)
{
    struct descriptor_message d = {.msg = *bytes};
    d.msg.msg_control = d.control;
    d.msg.msg_controllen = sizeof d.control;

    struct cmsghdr *header = CMSG_FIRSTHDR(&d.msg);
    *header = (struct cmsghdr){
        .cmsg_len = CMSG_LEN(sizeof(int)), .cmsg_level = SOL_SOCKET, .cmsg_type = SCM_RIGHTS};
    memcpy(CMSG_DATA(header), &mapping_of(c->conn.shared)->fd, sizeof(int));

    /* The kernel limits the descriptors that a user has in transit. */
    ssize_t n = sendmsg(c->fd, &d.msg, flags);
    return n < 0 && errno == ETOOMANYREFS ? sendmsg(c->fd, bytes, flags) : n;
}

/* ---- the connecting end ---- */

void uconn_expect_memory(struct uconn *c)
{
    c->in.first = uconn_must(malloc(sizeof *c->in.first));
}

void uconn_prep_first_recv(struct uconn *c, struct io_uring_sqe *sqe, void *to, size_t len)
{
    struct descriptor_message *d = c->in.first;
    *d = (struct descriptor_message){.iov = {to, len}};
    d->msg = (struct msghdr){.msg_iov = &d->iov,
                             .msg_iovlen = 1,
                             .msg_control = d->control,
                             .msg_controllen = CMSG_LEN(sizeof(int))};
    io_uring_prep_recvmsg(sqe, c->fd, &d->msg, MSG_CMSG_CLOEXEC);
}

/* Returns the size of a memfd that is safe to map, or 0. */
static size_t usable_bytes(int fd)
{
    struct stat st;
    int seals = fcntl(fd, F_GET_SEALS);
    if (seals < 0 || (seals & SEALS) != SEALS || fstat(fd, &st) < 0)
        return 0;
    return st.st_size < SHARED_SLOT_BYTES ? 0
                                          : min_u64((uint64_t)st.st_size, SHARED_MEMORY_MAX_BYTES);
}

void uconn_end_first_recv(struct uconn *c)
{
    const struct cmsghdr *header = CMSG_FIRSTHDR(&c->in.first->msg);
    bool has_descriptor = header && header->cmsg_level == SOL_SOCKET &&
                          header->cmsg_type == SCM_RIGHTS &&
                          header->cmsg_len == CMSG_LEN(sizeof(int));
    if (has_descriptor) {
        int fd;
        memcpy(&fd, CMSG_DATA(header), sizeof fd);
        size_t size_bytes = usable_bytes(fd);
        struct mapping *m = size_bytes > 0 ? mapping_new(fd, size_bytes) : NULL;
        c->conn.shared = m ? &m->memory : NULL;
        close(fd);
    }

    free(c->in.first);
    c->in.first = NULL;
}
