/* SPDX-License-Identifier: Apache-2.0 */
/* The contents of a simulated disk, for disk.c and dev.c.
 *
 * All writes cover whole 4 KiB pages. A page has its durable contents, and one version for each
 * completed write that is not durable, oldest first. A read returns the last version. A page of
 * zeroes takes no memory. */
#ifndef QBD_TESTS_SIM_WORLD_DISK_H
#define QBD_TESTS_SIM_WORLD_DISK_H

#include "tests/sim/world/internal.h"

#define SECTOR_SIZE 512u
#define LEAF_PAGES 512u
#define BRANCH_LEAVES 512u
#define BRANCH_PAGES (BRANCH_LEAVES * LEAF_PAGES)

struct sim_version {
    struct sim_version *next;
    uint64_t nth;  /* the write's number */
    uint64_t done; /* place in the order of completions */
    uint8_t *data; /* a page; NULL: zeroes */
    bool discard;  /* it comes from a discard, and nth is unused */
};

struct sim_page {
    uint64_t no;
    uint8_t *data; /* durable; NULL: zeroes */
    struct sim_version *first, *last;
    struct list volatile_node; /* in sim_disk.volatile_pages while there are versions */
    bool spoiled;              /* reads fail until it is written */
    bool refuses;              /* writes fail */
};

/* The pages of 1 GiB of a disk. A leaf is an array of LEAF_PAGES pointers. Any pointer may be NULL.
 */
struct sim_branch {
    struct sim_page **leaves[BRANCH_LEAVES];
};

/* A set of bytes, as sorted ranges that neither overlap nor touch. */
struct sim_spans {
    struct sim_span {
        uint64_t off, end;
    } * at;
    size_t n;
    uint64_t bytes;
};

/* The allocated ranges of a disk (tests/sim/world/space.c). */
struct sim_space {
    struct sim_spans current, durable;
    struct list changes; /* they lead from durable to current, oldest first */
};

struct sim_fault {
    uint32_t after, times;
    int err;
};

/* A write that was in flight when its process was killed and is still on its way. */
struct sim_late {
    struct list node;
    struct sim_event event;
    struct sim_disk *disk;
    uint64_t nth, off, len;
    uint8_t *data;
};

struct sim_cached;

struct sim_disk {
    struct sim_world *world;
    struct sim_dir *dir;
    struct list node;     /* In the world's list. */
    struct list dir_node; /* In the directory's list. */
    uint32_t id;
    char name[NAME_MAX_BYTES];
    uint64_t size_bytes;
    struct sim_branch **branches; /* page n is in branch n / BRANCH_PAGES, which may be NULL */
    uint64_t n_branches;
    struct sim_space space;
    struct list volatile_pages;
    uint64_t done;             /* completions so far */
    struct sim_cached **cache; /* The host's page cache, or NULL if it is empty. */
    struct list in_flight;     /* sim_op, in order of submission */
    struct list late;
    struct sim_dev *holder;
    struct sim_disk_timing timing;
    uint64_t count[SIM_IO_KINDS];
    struct sim_fault fault[SIM_IO_KINDS];
    uint64_t salt; /* The random value that decides which sectors landed in the last crash. */
    uint64_t misdirect_nth, misdirect_off;
    bool (*may_misdirect)(void *user, struct sim_disk *d, const struct sim_io_info *io,
                          uint64_t to_off);
    void *may_misdirect_user;
    uint32_t late_one_in;
    uint64_t late_ns;
    void (*hook)(void *user, struct sim_disk *d, const struct sim_io_info *io);
    void *hook_user;
    bool (*landed)(void *user, struct sim_disk *d, uint64_t nth, uint64_t off);
    void *landed_user;
};

struct sim_drive_queue {
    struct sim_drive drive;
    uint64_t busy_until_ns, flush_begins_ns, flush_ends_ns;
    uint32_t last_disk;
    uint64_t last_end;
};

struct sim_dir {
    struct sim_drive_queue own_queue, *queue;
    struct sim_world *world;
    struct list node;
    struct list disks;
    char path[256];
    uint64_t capacity_bytes, refused, creates;
    struct dir_finding finding; /* planted for dir_check() */
    int check_err;
    void (*hook)(void *user, struct sim_disk *d, const struct sim_io_info *io);
    void *hook_user;
};

/* off and len are whole pages. */
void sim_media_read(const struct sim_disk *d, uint64_t off, uint8_t *to, uint64_t len);
int sim_media_spoiled(const struct sim_disk *d, uint64_t off, uint64_t len);
bool sim_media_refuses(const struct sim_disk *d, uint64_t off, uint64_t len);
void sim_media_write(struct sim_disk *d, uint64_t nth, uint64_t off, const uint8_t *from,
                     uint64_t len, bool durable);
/* Writes only the sectors that have landed, and not durably. */
void sim_media_write_torn(struct sim_disk *d, uint64_t nth, uint64_t off, const uint8_t *from,
                          uint64_t len);
/* The range reads as zeroes and loses its space. Neither is durable yet. */
void sim_media_discard(struct sim_disk *d, uint64_t off, uint64_t len);
bool sim_media_is_blank(const struct sim_disk *d); /* the whole disk reads as zeroes */
/* Everything completed up to `done` is durable. */
void sim_media_flush(struct sim_disk *d, uint64_t done);
/* Keeps or discards each write that is not durable. */
void sim_media_settle(struct sim_disk *d);
/* Late writes land now. */
void sim_media_land_late(struct sim_disk *d);
void sim_media_add_late(struct sim_disk *d, uint64_t nth, uint64_t off, uint64_t len, uint8_t *data,
                        uint64_t at_ns);
void sim_disk_free(struct sim_disk *d);

/* Host space (tests/sim/world/space.c). */
void sim_space_free(struct sim_disk *d);
void sim_space_copy(struct sim_disk *to, const struct sim_disk *from);
/* Returns the number of bytes of the range that are not allocated. */
uint64_t sim_space_missing(const struct sim_disk *d, uint64_t off, uint64_t len);
/* Returns 0, or ENOSPC after it has allocated nothing or a part of the range. */
int sim_space_allocate(struct sim_disk *d, uint64_t off, uint64_t len);
/* These two record completion number d->done: a discard, and a durable write. */
void sim_space_release(struct sim_disk *d, uint64_t off, uint64_t len);
void sim_space_keep(struct sim_disk *d, uint64_t off, uint64_t len);
void sim_space_flush(struct sim_disk *d, uint64_t done);
/* Whether the allocation or discard with this completion number survives the power cut. */
bool sim_space_survives(const struct sim_disk *d, uint64_t done);
/* A power cut: each change that is not durable survives or is undone. */
void sim_space_settle(struct sim_disk *d);
/* Allocates a range durably, whatever the capacity. No change may be pending. */
void sim_space_force(struct sim_disk *d, uint64_t off, uint64_t len);
uint64_t sim_dir_room(const struct sim_dir *d); /* free bytes; UINT64_MAX for NULL */

bool sim_cache_has(const struct sim_disk *d, uint64_t off, uint64_t len);
/* Copies a range from the host's page cache. Returns false unless all of it is cached. */
bool sim_cache_get(const struct sim_disk *d, uint64_t off, uint8_t *to, uint64_t len);
/* A cached read of these pages is over. */
void sim_cache_fill(struct sim_disk *d, uint64_t off, uint64_t len);
/* Write number nth begins or is over. */
void sim_cache_drop(struct sim_disk *d, uint64_t nth, uint64_t off, uint64_t len);
/* Drops every page of the range. None stays behind. */
void sim_cache_discard(struct sim_disk *d, uint64_t off, uint64_t len);
void sim_cache_clear(struct sim_disk *d);

#endif
