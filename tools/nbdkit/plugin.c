/* SPDX-License-Identifier: Apache-2.0 */
/* The plugin with which nbdkit serves a backup (nbdkit-plugin(3)). Only qbd backup open starts it.
 * That command has chosen the backup, holds its lock, and passes it as open.h describes. */
#define NBDKIT_API_VERSION 2
#include <nbdkit-plugin.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

#include "tools/nbdkit/scratch.h"
#include "tools/backup/open.h"

/* Before version 1.34, nbdkit aborts if a client hangs up while several threads answer it. That
 * would end the backup for all other clients, so each connection then gets only one thread. */
#if NBDKIT_VERSION_MAJOR == 1 && NBDKIT_VERSION_MINOR < 34
#define THREAD_MODEL NBDKIT_THREAD_MODEL_SERIALIZE_REQUESTS
#else
#define THREAD_MODEL NBDKIT_THREAD_MODEL_PARALLEL
#endif

/* A client repeats a read that has failed, and would otherwise flood the terminal. */
#define REPORT_PAUSE_MS 5000u

static struct repo repo;
static struct manifest manifest;
static struct reader reader;
static struct scratch scratch;

/* Sets up the reader from the data that qbd backup open has passed: a header and the manifest. */
static int take_handover(const struct open_handover *handover, size_t bytes, struct why *why)
{
    bool is_same_version =
        bytes > sizeof *handover && strncmp(handover->version, QBD_VERSION, NAME_MAX_BYTES) == 0;
    if (!is_same_version)
        return why_set(why, "this plugin belongs to qbd " QBD_VERSION "; install qbd again");

    struct blob encoded = {(uint8_t *)(handover + 1), bytes - sizeof *handover};
    if (!manifest_decode(&encoded, &manifest))
        return why_set(why, "the plugin has not received a valid manifest");
    ranges_merge(&manifest.lost);

    repo = (struct repo){.target = repo_open_target(handover->target, why),
                         .keys = handover->keys,
                         .had_config = handover->had_config,
                         .is_paused = handover->is_paused};

    /* A target that has never answered gets little time, because its name may be wrong. This
     * request therefore lets the first read wait as long as the later ones. */
    if (!repo.target || repo_check_present(&repo, why) < 0)
        return -1;

    reader_init(&reader, &(struct lineage){&repo, handover->lineage}, &manifest,
                READER_CACHE_BYTES);

    const char *directory = getenv("TMPDIR");
    return scratch_init(&scratch, &reader, directory && *directory ? directory : "/var/tmp", why) <
                   0
               ? -1
               : 0;
}

static int plugin_get_ready(void)
{
    struct stat st;
    void *handover = MAP_FAILED;
    if (fstat(OPEN_HANDOVER_FD, &st) == 0)
        handover = mmap(NULL, (size_t)st.st_size, PROT_READ, MAP_PRIVATE, OPEN_HANDOVER_FD, 0);
    if (handover == MAP_FAILED) {
        nbdkit_error("this plugin works only under qbd backup open");
        return -1;
    }

    struct why why;
    int err = take_handover(handover, (size_t)st.st_size, &why);
    munmap(handover, (size_t)st.st_size);
    close(OPEN_HANDOVER_FD);

    if (err)
        nbdkit_error("%s", why.text);
    return err;
}

static void *plugin_open(int is_read_only)
{
    return NBDKIT_HANDLE_NOT_NEEDED;
}

static int64_t plugin_get_size(void *handle)
{
    return (int64_t)manifest.size_bytes;
}

static int plugin_can(void *handle)
{
    return 1;
}

/* Turns the result of a request into that of nbdkit. */
static int finish(int err, const char *request, uint64_t offset, const struct why *why)
{
    static _Atomic uint64_t next_report_ms;
    if (!err)
        return 0;

    uint64_t now_ms = clock_now_ms(), due_ms = next_report_ms;
    if (now_ms >= due_ms &&
        atomic_compare_exchange_strong(&next_report_ms, &due_ms, now_ms + REPORT_PAUSE_MS))
        nbdkit_error("a %s of %s at offset %llu has failed: %s", request,
                     manifest_name(&manifest).s, (unsigned long long)offset, why->text);

    nbdkit_set_error(-err);
    return -1;
}

static int plugin_pread(void *handle, void *buffer, uint32_t length, uint64_t offset,
                        uint32_t flags)
{
    struct why why;
    return finish(scratch_read(&scratch, buffer, offset, length, &why), "read", offset, &why);
}

static int plugin_pwrite(void *handle, const void *buffer, uint32_t length, uint64_t offset,
                         uint32_t flags)
{
    struct why why;
    return finish(scratch_write(&scratch, buffer, offset, length, &why), "write", offset, &why);
}

static int plugin_zero(void *handle, uint32_t length, uint64_t offset, uint32_t flags)
{
    return plugin_pwrite(handle, NULL, length, offset, flags);
}

/* The writes end with the server, so a flush has nothing to do. */
static int plugin_flush(void *handle, uint32_t flags)
{
    return 0;
}

/* qemu asks for one extent of a long range at a time, so the loop looks no further than it must. A
 * hole may span several regions. */
static int plugin_extents(void *handle, uint32_t length, uint64_t offset, uint32_t flags,
                          struct nbdkit_extents *extents)
{
    uint64_t end = offset + length;
    struct reader_extent extent;
    do {
        extent = scratch_extent(&scratch, offset, end - offset);
        uint32_t type = extent.is_hole ? NBDKIT_EXTENT_HOLE | NBDKIT_EXTENT_ZERO : 0;
        if (nbdkit_add_extent(extents, offset, extent.length, type) < 0)
            return -1;

        offset += extent.length;
    } while (offset < end &&
             (!(flags & NBDKIT_FLAG_REQ_ONE) || (extent.is_hole && offset % MAP_BYTES == 0)));
    return 0;
}

static struct nbdkit_plugin plugin = {
    .name = "qbd",
    .version = QBD_VERSION,
    .description = "Serves a backup for qbd backup open",
    .get_ready = plugin_get_ready,
    .open = plugin_open,
    .get_size = plugin_get_size,
    .can_multi_conn = plugin_can,
    .can_fast_zero = plugin_can,
    .pread = plugin_pread,
    .pwrite = plugin_pwrite,
    .zero = plugin_zero,
    .trim = plugin_zero,
    .flush = plugin_flush,
    .extents = plugin_extents,
};

/* The macro defines this function, which is the only one that the plugin exports. */
__attribute__((visibility("default"))) struct nbdkit_plugin *plugin_init(void);
NBDKIT_REGISTER_PLUGIN(plugin)
