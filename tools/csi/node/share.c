/* SPDX-License-Identifier: Apache-2.0 */
/* The Node service for a share (docs/internals/csi.md#shares). Each target is an NFS mount of its
 * own, so nothing is staged. The kernel uses one connection and one cache for all of them.
 *
 * A system call on a hard mount waits for as long as the server is away. The driver waits for its
 * calls before it stops, and the server may need this node's next driver to start. Such system
 * calls therefore run in a child process, which is killed after a time limit. */
#include "tools/csi/node/node.h"

#include <arpa/inet.h>
#include <errno.h>
#include <sched.h>
#include <signal.h>
#include <stdio.h>
#include <sys/mman.h>
#include <sys/mount.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/log/log.h"
#include "base/util/must.h"
#include "tools/csi/machine_name.h"

#define NFS_TYPE "nfs4"
#define MOUNT_MS 90000u /* kubelet waits two minutes for a call. */
#define MOUNT_PAUSE_MS 1000u
#define ANSWER_MS 10000u
#define KILL_MS 2000u
#define POLL_MS 10u

/* The memory that a call shares with its child process. */
struct job {
    char path[PATH_MAX], source[64], options[128];
    struct machine_name name; /* It is empty if version 0.4 has published the share. */
    unsigned long flags;
    struct statvfs usage;
    int error; /* An errno, or 0. */
};

/* ---- system calls that may wait for the server ---- */

/* The kernel copies the host name of the mounting process, and sends it with each call. */
static int job_mount(struct job *job)
{
    const char *name = job->name.s;
    if (*name && (unshare(CLONE_NEWUTS) < 0 || sethostname(name, strlen(name)) < 0))
        return -1;
    return mount(job->source, job->path, NFS_TYPE, job->flags, job->options);
}

static int job_unmount(struct job *job)
{
    return umount2(job->path, UMOUNT_NOFOLLOW);
}

static int job_measure(struct job *job)
{
    return statvfs(job->path, &job->usage);
}

static void free_job(void *job)
{
    munmap(job, sizeof(struct job));
}

static struct job *new_job(struct grpc_call *call)
{
    struct job *job =
        mmap(NULL, sizeof *job, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    if (job == MAP_FAILED)
        must_fail();
    grpc_defer(call, free_job, job);
    return job;
}

static bool has_ended(pid_t child)
{
    return waitpid(child, NULL, WNOHANG) != 0;
}

/* Runs the system call in a child process, which it kills at `until_ms` or if the call is canceled.
 * Returns 0, the errno of the system call, or ETIMEDOUT. */
static int run_job(struct grpc_call *call, int (*step)(struct job *), struct job *job,
                   uint64_t until_ms)
{
    job->error = ETIMEDOUT;
    pid_t child = fork();
    if (child < 0)
        return errno;
    if (child == 0) {
        close_range(0, ~0u, 0); /* It must not keep the driver's sockets and locks. */
        job->error = step(job) < 0 ? errno : 0;
        _exit(0);
    }

    while (clock_now_ms() < until_ms && !grpc_is_cancelled(call)) {
        if (has_ended(child))
            return job->error;
        clock_sleep_ms(POLL_MS);
    }

    kill(child, SIGKILL);
    for (until_ms = clock_now_ms() + KILL_MS; !has_ended(child) && clock_now_ms() < until_ms;)
        clock_sleep_ms(POLL_MS);
    return ETIMEDOUT;
}

/* ---- the mount table ---- */

enum target { TARGET_FREE, TARGET_WRITABLE, TARGET_READ_ONLY, TARGET_FOREIGN };

static int examine(struct grpc_call *call, const char *path, enum target *ret)
{
    struct mounts mounts;
    struct why why;
    if (mounts_read(&mounts, &why) < 0)
        return grpc_fail(call, GRPC_INTERNAL, "%s", why.text);

    const struct mount_entry *m = mounts_at(&mounts, path);
    if (!m)
        *ret = TARGET_FREE;
    else if (strcmp(m->type, NFS_TYPE) != 0)
        *ret = TARGET_FOREIGN;
    else
        *ret = m->read_only ? TARGET_READ_ONLY : TARGET_WRITABLE;
    mounts_free(&mounts);
    return 0;
}

static bool is_share(enum target target)
{
    return target == TARGET_WRITABLE || target == TARGET_READ_ONLY;
}

/* ---- publishing ---- */

static int parse_server(struct grpc_call *call, const Csi__V1__NodePublishVolumeRequest *request,
                        struct job *job)
{
    const char *address = GRPC_GET(request, publish_context, CSI_SHARE_ADDRESS);
    const char *name = GRPC_GET(request, publish_context, CSI_SHARE_MACHINE_NAME);
    if (!address)
        address = GRPC_GET(request, publish_context, CSI_SHARE_OPEN_ADDRESS);
    else if (name && machine_name_is_valid(name, strlen(name)))
        snprintf(job->name.s, sizeof job->name.s, "%s", name);
    else
        return grpc_fail(call, GRPC_INVALID_ARGUMENT,
                         "publish_context has no valid secret for the NFS server");

    struct in6_addr ignored;
    bool is_ipv6 = address && inet_pton(AF_INET6, address, &ignored) == 1;
    if (!is_ipv6 && !(address && inet_pton(AF_INET, address, &ignored) == 1))
        return grpc_fail(call, GRPC_INVALID_ARGUMENT,
                         "publish_context has no valid address of an NFS server; "
                         "ControllerPublishVolume must come first");

    snprintf(job->source, sizeof job->source, is_ipv6 ? "[%s]:/" : "%s:/", address);
    snprintf(job->options, sizeof job->options, "vers=4.1,hard,proto=%s,addr=%s,port=%d",
             is_ipv6 ? "tcp6" : "tcp", address, CSI_SHARE_PORT);
    return 0;
}

/* The options of the file system are for the server's mount, so only the general flags count. */
static int parse_flags(struct grpc_call *call, const Csi__V1__NodePublishVolumeRequest *request,
                       struct job *job)
{
    struct csi_access access;
    struct mount_options options;
    if (node_require_access(call, csi_share_capability(call, request->volume_capability), &access,
                            &options) < 0)
        return -1;
    if (access.block)
        return grpc_fail(call, GRPC_INVALID_ARGUMENT, CSI_SHARE_IS_NO_DEVICE, request->volume_id);

    job->flags = options.flags | (request->readonly || options.read_only ? MS_RDONLY : 0);
    return 0;
}

/* The first pod of a claim waits here until the server has started. */
static int mount_share(struct grpc_call *call, const char *id, struct job *job)
{
    if (mkdir(job->path, 0750) < 0 && errno != EEXIST)
        return grpc_fail(call, GRPC_FAILED_PRECONDITION, "cannot create %s: %s", job->path,
                         strerror(errno));

    uint64_t until_ms = clock_now_ms() + MOUNT_MS;
    int error = run_job(call, job_mount, job, until_ms);
    while (error && error != ENODEV) { /* Waiting does not help if the kernel lacks NFS. */
        bool has_time = clock_now_ms() + MOUNT_PAUSE_MS < until_ms;
        if (!has_time || grpc_is_cancelled(call))
            break;

        clock_sleep_ms(MOUNT_PAUSE_MS);
        error = run_job(call, job_mount, job, until_ms);
    }

    if (error == ENODEV)
        return grpc_fail(call, GRPC_FAILED_PRECONDITION,
                         "volume %s needs the kernel's NFS client; load the module nfsv4 on the "
                         "node",
                         id);
    if (error)
        return grpc_fail(
            call, GRPC_UNAVAILABLE,
            "volume %s cannot be mounted from %s: %s; check that the pod qbd-%s-0 "
            "runs, that its log has no refusal, and that its NetworkPolicy admits this node",
            id, job->source, strerror(error), id);
    log_info("volume %s is published at %s, from %s", id, job->path, job->source);
    return 0;
}

int node_share_publish(struct grpc_call *call, const Csi__V1__NodePublishVolumeRequest *request)
{
    struct job *job = new_job(call);
    enum target target = TARGET_FREE;
    if (NODE_REQUIRE_PATH(call, request, target_path, job->path) < 0 ||
        parse_flags(call, request, job) < 0 || parse_server(call, request, job) < 0 ||
        csi_lock(call, "the target %.900s", job->path) < 0 || examine(call, job->path, &target) < 0)
        return -1;

    /* The target may have a mount already, from an earlier call. */
    if (target == TARGET_FREE)
        return mount_share(call, request->volume_id, job);
    if (target != (job->flags & MS_RDONLY ? TARGET_READ_ONLY : TARGET_WRITABLE))
        return grpc_fail(call, GRPC_ALREADY_EXISTS,
                         "%s has another mount, or the same one with another access", job->path);
    return 0;
}

int node_share_unpublish(struct grpc_call *call, const Csi__V1__NodeUnpublishVolumeRequest *request)
{
    struct job *job = new_job(call);
    enum target target = TARGET_FREE;
    if (NODE_REQUIRE_PATH(call, request, target_path, job->path) < 0 ||
        csi_lock(call, "the target %.900s", job->path) < 0 || examine(call, job->path, &target) < 0)
        return -1;

    /* The kernel removes the mount first, and then waits to end its session with the server. */
    if (is_share(target)) {
        int error = run_job(call, job_unmount, job, clock_now_ms() + ANSWER_MS);
        if (examine(call, job->path, &target) < 0)
            return -1;
        if (is_share(target))
            return grpc_fail(call, GRPC_UNAVAILABLE, "volume %s cannot be unmounted from %s: %s",
                             request->volume_id, job->path, strerror(error ? error : EBUSY));
        log_info("volume %s was unmounted from %s", request->volume_id, job->path);
    }

    if (target == TARGET_FREE && rmdir(job->path) < 0 && errno != ENOENT)
        return grpc_fail(call, GRPC_INTERNAL, "cannot remove %s: %s", job->path, strerror(errno));
    return 0;
}

/* ---- statistics ---- */

int node_share_stats(struct grpc_call *call, const Csi__V1__NodeGetVolumeStatsRequest *request,
                     Csi__V1__NodeGetVolumeStatsResponse *response)
{
    struct job *job = new_job(call);
    enum target target = TARGET_FREE;
    if (mounts_resolve(request->volume_path, job->path) && examine(call, job->path, &target) < 0)
        return -1;
    if (!is_share(target))
        return grpc_fail(call, GRPC_NOT_FOUND, "volume %s is not published at %.300s",
                         request->volume_id, request->volume_path);

    /* kubelet ignores a response without any usage, so a failure reports zeros. */
    int error = run_job(call, job_measure, job, clock_now_ms() + ANSWER_MS);
    node_report_usage(call, response, error ? &(struct statvfs){0} : &job->usage);

    Csi__V1__VolumeCondition *condition = GRPC_SET(call, response, volume_condition);
    condition->abnormal = error != 0;
    if (error)
        condition->message = grpc_text(call, "the NFS server fails: %s; check the pod qbd-%s-0",
                                       strerror(error), request->volume_id);
    else
        condition->message = grpc_text(call, "the NFS server answers");
    return 0;
}
