/* SPDX-License-Identifier: Apache-2.0 */
/* See device.h.
 *
 * Invariants:
 * - The attachment's file exists before the device does, and until no mount refers to the device.
 *   It reserves the device's number, so that an old mount never leads to another volume.
 * - qbd attach finds the token in that file, so it never asks a manager for one.
 * - The supervisor starts a device service if the host has none. It does not wait for any call. */
#include "tools/csi/node/device.h"

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <sys/mount.h>
#include <sys/stat.h>
#include <sys/sysmacros.h>
#include <unistd.h>

#include "base/proto/nbd.h"
#include "base/tls/pki_dir.h"
#include "base/util/file.h"
#include "base/util/json.h"
#include "base/log/log.h"
#include "base/util/thread.h"
#include "tools/device/device_service.h"
#include "tools/lib/common/program.h"

#define CLOSE_ATTEMPTS 20u /* udev opens a device briefly after it was written to. */
#define CLOSE_RETRY_MS 200u
#define MANAGER_MS 5000u /* It delays each staging while no manager leads. */
#define SUPERVISE_INTERVAL_MS 1000u
#define REMINDER_MS 60000u /* Between two messages about a fault that needs an administrator. */

bool device_is_usable(const struct devices *d, const struct attachment *a)
{
    struct nbd_driver driver;
    struct why ignored;
    if (!attachment_has_device(&d->cluster, a))
        return false;

    /* The device service knows whether a device that it keeps was fenced. Otherwise, ask the
     * kernel. */
    unsigned flags = device_service_flags(&d->cluster, a->index);
    if (flags & DEVICE_KEPT)
        return !(flags & DEVICE_FENCED);
    if (nbd_driver_open(&driver, &ignored) < 0)
        return true;
    bool is_disabled = nbd_driver_is_disabled(&driver, a->index);
    nbd_driver_close(&driver);
    return !is_disabled;
}

struct mapping device_top(const struct attachment *a)
{
    struct mapping m = {0};
    if (!a->is_encrypted)
        return (struct mapping){.device = attachment_device(a),
                                .size_bytes = nbd_device_size_bytes(a->index)};

    mapping_find(a->index, &m);
    return m;
}

int device_close_leftover(uint64_t volume_id, const struct mounts *mounts, struct why *why)
{
    char path[64], disk[16];
    struct mapping m;
    struct stat st;

    snprintf(path, sizeof path, MAPPING_DIR MAPPING_PREFIX "csi-%" PRIu64, volume_id);
    if (stat(path, &st) < 0)
        return 0;

    /* Close the mapping only if it still has this volume's name, and no mount uses it. */
    snprintf(disk, sizeof disk, "dm-%u", minor(st.st_rdev));
    uint32_t index = mapping_index(disk);
    if (!mapping_find(index, &m) || strcmp(m.name, basename(path)) != 0 ||
        mounts_of(mounts, index, NULL))
        return 0;
    return mapping_close(index, false, why);
}

int device_ask_size(struct devices *d, uint64_t volume_id, uint64_t *ret_bytes)
{
    struct api_client api = d->cluster.api;
    struct why ignored;
    char path[64];

    api.wait_ms = MANAGER_MS;
    cluster_refresh(&d->cluster);
    snprintf(path, sizeof path, "/v1/volumes/%" PRIu64, volume_id);
    json_auto_t *volume = api_client_call(&api, "GET", path, NULL, &ignored);

    int64_t size_bytes = json_number_or(volume, "size_bytes", 0);
    if (size_bytes <= 0)
        return strcmp(api.code, "not_found") == 0 ? 0 : -1;
    *ret_bytes = (uint64_t)size_bytes;
    return 1;
}

/* ---- attaching and detaching ---- */

static int run_qbd(const struct devices *d, const char *command, const struct attachment *a,
                   const char *option, struct why *why)
{
    const char *argv[] = {d->qbd, command, a->volume, "--root", d->cluster.host_dir, option, NULL};
    return program_run(argv, why) == 0 ? 0 : -1;
}

static int connect_device(const struct devices *d, const struct attachment *a, struct why *why)
{
    return run_qbd(d, "attach", a, a->shared ? "--shared" : NULL, why);
}

/* Sets a->index to a device number that no attachment, device or mount uses. */
static int choose_index(const struct devices *d, struct attachment *a, struct why *why)
{
    struct attachment *all;
    struct mounts mounts = {0};
    bool is_reserved[DEVICES_MAX] = {0};
    size_t n;

    /* The device or the mounts of a damaged record still reserve its number. */
    (void)!attachment_list(&d->cluster, &all, &n, why);
    for (size_t i = 0; i < n; i++)
        if (all[i].index < DEVICES_MAX)
            is_reserved[all[i].index] = true;
    free(all);

    if (mounts_read(&mounts, why) < 0)
        return -1;

    bool is_free = false;
    for (uint32_t i = 0, first = d->first_index; i < DEVICES_MAX && !is_free; i++) {
        a->index = (first + i) % DEVICES_MAX;
        is_free = !is_reserved[a->index] && !nbd_device_is_attached(a->index) &&
                  !mounts_of(&mounts, a->index, NULL);
    }
    mounts_free(&mounts);

    return is_free ? 0 : why_set(why, "all %u nbd devices are in use", DEVICES_MAX);
}

static int reserve(const struct devices *d, struct attachment *a, struct why *why)
{
    int lock = attachment_lock(&d->cluster, why);
    if (lock < 0)
        return -1;
    int err = choose_index(d, a, why) < 0 ? -1 : attachment_save(&d->cluster, a, why);
    close(lock);
    return err;
}

/* The caller has flushed the device. --force only keeps qbd detach from waiting for its I/O. */
static int disconnect(struct devices *d, const struct attachment *a, struct why *why)
{
    return run_qbd(d, "detach", a, "--force", why);
}

int device_set_read_only(struct device_path path, bool read_only, struct why *why)
{
    FILE_FD fd = open(path.s, O_RDONLY | O_CLOEXEC);
    int value = read_only;
    if (fd < 0 || ioctl(fd, BLKROSET, &value) < 0)
        return why_set(why, "cannot make %s %s: %s%s", path.s, read_only ? "read-only" : "writable",
                       strerror(errno),
                       errno == ENOENT ? "; the driver needs the host's /dev" : "");
    return 0;
}

/* Returns true if a front end refuses the attachment because this node has lost the volume. */
static bool was_denied(const struct devices *d, const struct attachment *a)
{
    struct host_frontend frontend;
    struct why ignored;
    if (frontend_find(&d->cluster, &frontend, &ignored) < 0)
        return false;

    enum nbd_refusal code = attachment_refusal(&frontend, a);
    if (frontend.short_fd >= 0)
        close(frontend.short_fd);
    return nbd_refusal_ends_attachment(code) || code == NBD_REFUSAL_NOT_LISTED;
}

enum device_result device_attach(struct devices *d, struct attachment *a, struct why *why)
{
    struct why second;

    /* The name stays valid when the volume is renamed, and the id selects the export. */
    snprintf(a->volume, sizeof a->volume, "csi-%" PRIu64, a->id);
    if (reserve(d, a, why) < 0)
        return DEVICE_FAILED;
    if (connect_device(d, a, why) == 0 &&
        device_set_read_only(attachment_device(a), false, why) == 0)
        return DEVICE_DONE;

    bool is_denied = was_denied(d, a);

    /* The kernel refuses a free device while a process has it open. The next call takes another. */
    if (strstr(why->text, strerror(EBUSY)))
        d->first_index = a->index + 1;

    if (disconnect(d, a, &second) < 0)
        why_append(why, "%s", second.text);
    return is_denied ? DEVICE_DENIED : DEVICE_FAILED;
}

static enum device_result flush(const struct attachment *a, struct device_path path,
                                struct why *why)
{
    int fd = open(path.s, O_RDONLY | O_EXCL | O_CLOEXEC);
    if (fd < 0 && errno == EBUSY) {
        why_set(why,
                "%s is still mounted or claimed, perhaps in another container or by LVM; see "
                "lsblk on the node",
                path.s);
        return DEVICE_BUSY;
    }
    if (fd < 0) {
        why_set(why, "cannot open %s: %s", path.s, strerror(errno));
        return DEVICE_FAILED;
    }

    /* The kernel has dropped the pages that it could not write, so a second try would not help. */
    if (fsync(fd) < 0)
        log_warning("volume %" PRIu64 ": cannot flush %s: %s; writes that were not synced are lost",
                    a->id, path.s, strerror(errno));
    program_close(fd);
    return DEVICE_DONE;
}

/* A loop device or a process of another container may have the device open without O_EXCL. */
static bool disconnect_if_unused(const struct attachment *a, struct why *why)
{
    struct nbd_driver driver;
    if (nbd_driver_open(&driver, why) < 0)
        return false;

    int rc = -EBUSY;
    for (unsigned i = 0; rc == -EBUSY && i < CLOSE_ATTEMPTS; i++) {
        clock_sleep_ms(i ? CLOSE_RETRY_MS : 0);
        int fd = open(attachment_device(a).s, O_RDONLY | O_CLOEXEC);
        rc = fd < 0 ? -errno : nbd_driver_disconnect_unused(&driver, a->index, fd);
    }
    nbd_driver_close(&driver);

    if (rc < 0)
        why_set(why, "cannot disconnect %s: %s; see losetup and fuser on the node",
                attachment_device(a).s, strerror(-rc));
    return rc == 0;
}

enum device_result device_detach(struct devices *d, const struct attachment *a, struct why *why)
{
    struct why ignored;
    bool has_device = attachment_has_device(&d->cluster, a);
    struct mapping top = {.device = attachment_device(a)};
    bool has_mapping = has_device && mapping_find(a->index, &top);

    enum device_result result = has_device ? flush(a, top.device, why) : DEVICE_DONE;
    if (result != DEVICE_DONE)
        return result;
    if (has_mapping && mapping_close(a->index, false, why) < 0)
        return DEVICE_BUSY;

    /* The kernel would keep the flag for the next user of this number. */
    bool may_be_read_only = a->is_raw || a->shared;
    if (may_be_read_only && (has_device || !nbd_device_is_attached(a->index)))
        (void)!device_set_read_only(attachment_device(a), false, &ignored);

    if (device_is_usable(d, a) && !disconnect_if_unused(a, why))
        return DEVICE_BUSY;
    return disconnect(d, a, why) < 0 ? DEVICE_FAILED : DEVICE_DONE;
}

/* ---- the supervisor ---- */

/* Makes sure that a device service keeps a staged device, and reports a device that was fenced.
 * Returns false after it has logged a problem. */
static bool supervise_device(const struct devices *d, const struct attachment *a, bool may_log)
{
    struct why why;
    if (!a->staged_at[0] || !attachment_has_device(&d->cluster, a))
        return true;

    int err = device_service_start(&d->cluster, a, &why);
    if (!err && device_service_flags(&d->cluster, a->index) & DEVICE_FENCED)
        err = why_set(&why,
                      "%s returns I/O errors, because this node has lost the volume; delete the "
                      "pods that use it",
                      attachment_device(a).s);

    if (!err || !may_log)
        return true;
    log_error("volume %" PRIu64 ": %s", a->id, why.text);
    return false;
}

static void *supervise(void *user)
{
    struct devices *d = user;
    int dir = -1;
    for (uint64_t next_complaint_ms = 0;; clock_sleep_ms(SUPERVISE_INTERVAL_MS)) {
        struct attachment *all;
        struct why why;
        size_t n;
        bool may_log = clock_now_ms() >= next_complaint_ms;

        if (dir < 0) /* The first attachment creates the directory. */
            dir = device_service_open(&d->cluster);
        device_flag_set(dir, DEVICES_HOST, DEVICES_PLUGIN, true);

        if (attachment_list(&d->cluster, &all, &n, &why) < 0 && may_log) {
            log_error("cannot supervise every device: %s", why.text);
            next_complaint_ms = clock_now_ms() + REMINDER_MS;
        }

        for (size_t i = 0; i < n; i++)
            if (!supervise_device(d, &all[i], may_log))
                next_complaint_ms = clock_now_ms() + REMINDER_MS;
        free(all);
        program_reap_inherited();
    }
    return NULL;
}

/* After a reboot, kubelet does not unstage the volumes of pods that were deleted meanwhile. */
static int forget_leftovers(struct devices *d, struct why *why)
{
    struct attachment *all;
    struct mounts mounts = {0};
    size_t n;
    int err = attachment_list(&d->cluster, &all, &n, why) < 0 ? -1 : mounts_read(&mounts, why);

    for (size_t i = 0; !err && i < n; i++) {
        const struct attachment *a = &all[i];
        if (!a->staged_at[0] || attachment_has_device(&d->cluster, a) ||
            mounts_of(&mounts, a->index, NULL))
            continue;

        log_info("volume %" PRIu64 " is no longer staged, because its device is gone", a->id);
        err = device_detach(d, a, why) == DEVICE_DONE ? 0 : -1;
    }

    mounts_free(&mounts);
    free(all);
    return err;
}

int devices_start(struct devices *d, const struct cluster_option *o, struct why *why)
{
    if (cluster_open(&d->cluster, o, why) < 0 || program_find(NULL, "qbd", d->qbd, why) < 0)
        return -1;

    unsetenv("NOTIFY_SOCKET"); /* qbd attach would then wait for a front end without a limit. */
    /* cryptsetup would wait forever for the host's udev, which is in another IPC namespace. */
    setenv("DM_DISABLE_UDEV", "1", 1);

    if (forget_leftovers(d, why) < 0)
        log_warning("%s", why->text);

    int err = thread_start(supervise, d);
    return err ? why_set(why, "cannot start a thread: %s", strerror(-err)) : 0;
}
