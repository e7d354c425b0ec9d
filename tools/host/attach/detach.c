/* SPDX-License-Identifier: Apache-2.0 */
/* The command qbd detach. It flushes and disconnects the device, closes the socket, and only then
 * releases the attachment. */
#include "tools/host/attach/detach.h"

#include "base/process/child.h"
#include "base/process/shell.h"
#include "tools/host/devices/device.h"
#include "tools/device/disk_user.h"
#include "tools/device/link.h"
#include "tools/device/mapping.h"
#include "tools/device/stock.h"
#include "tools/lib/common/outcome.h"

#include "base/util/json.h"
#include "base/util/parse.h"

#include <errno.h>
#include <fcntl.h>
#include <fnmatch.h>
#include <inttypes.h>
#include <signal.h>
#include <stdio.h>
#include <unistd.h>

#define BRIEF_OPEN_MS 2000u
#define RETRY_MS 200u
#define SILENCE_S 5u
#define EXIT_IN_USE 3

struct detach_arguments {
    struct cluster_option cluster;
    const char *volume;        /* NULL if a device was given. */
    const char *host;          /* NULL for this host. */
    const char *attachment_id; /* NULL for any attachment of that host. */
    uint32_t index;
    bool force;
    bool is_path; /* The volume was given by a path of this host. */
};

/* The command has failed because the device or socket has a user, so a later attempt may work. */
static bool was_in_use;

#define refuse_in_use(why, ...) (was_in_use = true, why_set(why, __VA_ARGS__))

static void parse_command_line(struct detach_arguments *a, int argc, char **argv)
{
    struct why why;
    const struct option_row options[] = {
        {"force", NULL,
         "Detach the device or socket even if it is in use or cannot be flushed. Unflushed writes "
         "are lost, and programs that use the device get errors. If another host has attached the "
         "volume, end its attachment. If a client has the writer's lock, end that lock",
         .flag = &a->force},
        {"host", "HOST",
         "End only the attachment of HOST. For another host, this needs --force. "
         "HOST may also be the name or address of a client that has not joined. At the end of a "
         "migration, a client that is no longer connected needs no --force",
         .text = &a->host},
        {"attachment", "ID",
         "With --host and --force, end the attachment only if it has this attachment_id",
         .valid_name = &a->attachment_id},
        {0},
    };
    struct command_line line = {
        .options = options,
        .arguments = "/dev/nbdN|VOLUME[@SNAPSHOT]",
        .arguments_max = 1,
        .help = "Flush and detach a block device that qbd attach has attached, or close the socket "
                "of qbd attach --socket. Other hosts can then attach the volume."};

    char *arg = *cluster_parse_options(line, argc, argv, &a->cluster);
    if (!arg)
        options_fail("specify the device or the volume: qbd detach /dev/nbdN|VOLUME");
    a->is_path = arg[0] == '/';

    /* The path of a socket, a link or a mapping stands for the volume whose name it contains. */
    if (fnmatch("/*.sock", arg, 0) == 0 && strncmp(arg, LINK_DIR "/", sizeof LINK_DIR) != 0) {
        *strrchr(arg, '.') = '\0';
        arg = strrchr(arg, '/') + 1;
    }
    if (strncmp(arg, LINK_DIR "/", sizeof LINK_DIR) == 0)
        arg += sizeof LINK_DIR;
    else if (strncmp(arg, MAPPING_DIR MAPPING_PREFIX, strlen(MAPPING_DIR MAPPING_PREFIX)) == 0)
        arg += strlen(MAPPING_DIR MAPPING_PREFIX);

    if (attachment_name_is_valid(arg))
        a->volume = arg;
    else if (nbd_device_parse(arg, &a->index, &why) < 0)
        options_fail("%s", why.text);

    if (a->host && (a->is_path || !a->volume || !parse_is_valid_name(a->volume)))
        options_fail("--host needs the name of a volume");
    if (a->host && !attachment_machine_is_valid(a->host))
        options_fail("--host: '%s' is no name of a host or a client; " NAME_RULE, a->host);
    if (a->attachment_id && !(a->host && a->force))
        options_fail("--attachment needs --host and --force");
}

/* Fails if a process keeps the device open for more than BRIEF_OPEN_MS. The wait allows for
 * programs that open it briefly, as udev does after the device was written to. */
static int check_unused(const char *device, struct why *why)
{
    const char *disk = device + strlen("/dev/");
    struct disk_user u;
    for (uint64_t until = clock_now_ms() + BRIEF_OPEN_MS; disk_user_find(disk, &u);
         clock_sleep_ms(20))
        if (clock_now_ms() > until)
            return refuse_in_use(why,
                                 "%s is in use: %s (pid %d) has it open; stop that process first",
                                 device, u.name, (int)u.pid);
    return 0;
}

/* Forks a child that explains the delay after SILENCE_S seconds. While no front end serves the
 * device, the flush blocks in the kernel and no signal can interrupt it, so this process cannot
 * print the message itself. */
static pid_t start_reminder(const struct cluster_handle *c, uint32_t index, const char *device)
{
    pid_t child = child_fork((struct child_setup){0});
    if (child != 0)
        return child;

    sleep(SILENCE_S);
    fprintf(stderr,
            "qbd detach: still waiting to flush %s: %s, or discard the unflushed writes with %s\n",
            device,
            device_service_flags(c, index) & DEVICE_KEPT
                ? "check qbd attach --list and qbd status"
                : "run qbd attach again to reconnect the device",
            shell_command("qbd detach --force %s", device).s);
    _exit(0);
}

static void end_reminder(pid_t child)
{
    if (child < 0)
        return;
    kill(child, SIGKILL);
    child_wait(child, CHILD_NO_TIMEOUT, NULL);
}

/* Fails with a message that names the user of a busy device, or says `otherwise` if none is found.
 */
static int explain_use(const char *device, const char *otherwise, struct why *why)
{
    char user[PATH_MAX];
    uint32_t index;
    if (nbd_device_parse(device, &index, why) == 0 && disk_swap_find(index, user))
        return refuse_in_use(why, "%s is in use as swap; run %s first", device,
                             shell_command("swapoff %s", user).s);
    if (disk_stacked_find(device, user))
        return refuse_in_use(
            why,
            "%s is in use by %s; unmount and remove that device first, with losetup -d, "
            "vgchange -an or mdadm --stop",
            device, user);
    return refuse_in_use(why, "%s is in use: %s (see %s)", device, otherwise,
                         shell_command("lsblk %s", device).s);
}

static int flush(int fd, uint32_t index, const char *device, struct why *why)
{
    if (fsync(fd) < 0) {
        int error = errno;
        link_note_lost_writes(index);
        return why_set(why, "cannot flush %s: %s; use --force to discard the unflushed writes",
                       device, strerror(error));
    }

    if (link_has_lost_writes(index))
        return why_set(why,
                       "an earlier flush of %s has failed, so the volume lacks some writes; check "
                       "its contents, and use --force to detach it",
                       device);
    return 0;
}

/* Opens the device exclusively and flushes its writes to the front end. Returns the descriptor, or
 * -1. The device cannot be mounted until the caller closes the descriptor. */
static int quiesce(uint32_t index, const char *device, struct why *why)
{
    int fd = open(device, O_RDONLY | O_EXCL | O_CLOEXEC);
    if (fd < 0 && errno == EBUSY)
        return explain_use(device, "unmount it first, also in containers", why);
    if (fd < 0)
        return why_set(why, "cannot open %s: %s", device, strerror(errno));

    if (check_unused(device, why) == 0 && flush(fd, index, device, why) == 0)
        return fd;
    close(fd);
    return -1;
}

static int close_mapping(uint32_t index, struct why *why)
{
    struct mapping m;
    if (!mapping_find(index, &m))
        return 0;
    int fd = quiesce(index, m.device.s, why);
    if (fd < 0)
        return -1;
    close(fd);
    return mapping_close(index, false, why);
}

static int disconnect_unused(struct nbd_driver *d, uint32_t index, const char *device,
                             struct why *why)
{
    int rc = -EBUSY;
    for (unsigned i = 0; rc == -EBUSY && i < BRIEF_OPEN_MS / RETRY_MS; i++) {
        clock_sleep_ms(i ? RETRY_MS : 0);
        if (!nbd_device_is_attached(index))
            return 0;

        int fd = quiesce(index, device, why);
        if (fd < 0)
            return -1;
        rc = nbd_driver_disconnect_unused(d, index, fd);
    }

    if (rc == -EBUSY)
        return explain_use(device, "a container or the kernel has it open; stop that user first",
                           why);
    if (rc == -EPERM)
        return why_set(why, "detaching a device needs root (CAP_SYS_ADMIN)");
    return rc < 0 ? why_set(why, "the kernel cannot detach %s: %s", device, strerror(-rc)) : 0;
}

static int detach_device(const struct cluster_handle *c, struct nbd_driver *d, uint32_t index,
                         bool force, bool keeps_mapping, struct why *why)
{
    char device[24];
    snprintf(device, sizeof device, "/dev/nbd%u", (unsigned)index);
    if (!nbd_device_is_attached(index))
        return why_set(why, "%s is not attached", device);

    outcome_if_interrupted("%s may still be attached. It is safe to run the same command again",
                           device);
    if (!force) {
        pid_t child = start_reminder(c, index, device);
        int err = close_mapping(index, why) < 0 ? -1 : disconnect_unused(d, index, device, why);
        end_reminder(child);
        if (err || nbd_device_is_attached(index)) /* The number may have a new user already. */
            return err;
        link_remove(index);
        return device_service_pause(c, index, why);
    }

    /* The service would reconnect a device that is still open. */
    if (device_service_pause(c, index, why) < 0)
        return -1;
    link_remove(index);

    int rc = nbd_driver_disconnect(d, index);
    if (rc == -EPERM)
        return why_set(why, "detaching a device needs root (CAP_SYS_ADMIN)");
    if (rc < 0)
        return why_set(why, "the kernel cannot detach %s: %s", device, strerror(-rc));

    /* A process that still has the device open keeps the device's name in use. Make sure that this
     * process gets errors, regardless of the state of the network. */
    if (nbd_device_is_attached(index) && (rc = nbd_driver_void(d, index)) < 0 && rc != -EINVAL)
        return why_set(why,
                       "%s is in use, and the kernel cannot release it (%s); unmount it or stop "
                       "the program that uses it (see %s)",
                       device, strerror(-rc), shell_command("lsblk %s", device).s);
    if (!keeps_mapping && mapping_close(index, true, why) < 0)
        return -1;

    for (uint64_t until = clock_now_ms() + BRIEF_OPEN_MS;
         nbd_device_is_attached(index) && clock_now_ms() < until;)
        clock_sleep_ms(10);

    if (nbd_device_is_attached(index))
        fprintf(stderr,
                "qbd detach: programs that still use %s now get I/O errors; it can be attached "
                "again after they close it (see %s)\n",
                device, shell_command("lsblk %s", device).s);
    return 0;
}

/* Warns if the volume's systemd unit is enabled. Detaching stops the unit but does not disable
 * it. */
static void warn_of_next_boot(const char *volume)
{
    char link[256];
    snprintf(link, sizeof link, "/etc/systemd/system/multi-user.target.wants/qbd-attach@%s.service",
             volume);
    if (access(link, F_OK) == 0)
        fprintf(stderr,
                "qbd detach: this host will attach %s again at the next boot. To prevent that, run "
                "%s and remove its file system from /etc/fstab\n",
                volume, shell_command("systemctl disable qbd-attach@%s", volume).s);
}

static int disconnect(const struct cluster_handle *c, uint32_t index, bool force,
                      bool keeps_mapping, struct why *why)
{
    struct nbd_driver d;
    if (nbd_driver_open(&d, why) < 0)
        return -1;
    int err = detach_device(c, &d, index, force, keeps_mapping, why);
    nbd_driver_close(&d);
    return err;
}

/* Returns false if the request has ended no writer's lock. */
static bool print_ended_lock(const char *volume, json_t *reply)
{
    const char *client = json_text_or(reply, "barred_client", NULL);
    if (client)
        printf("ended the writer's lock of %s on %s. That machine cannot write until you have "
               "stopped its old users of the volume, and run: %s\n",
               json_text(reply, "host"), volume,
               shell_command("qbd volume allow %s %s", volume, client).s);
    return client;
}

/* An operator who repeats the command would otherwise bar the machine that has taken over. */
static int confirm_end_of_lock(json_t *volume, struct why *why)
{
    struct why loss;
    if (!json_flag(volume, "writer_connected") || !isatty(STDIN_FILENO))
        return 0;

    why_set(&loss,
            "ends the writer's lock of %s, which is still connected or has died only just now",
            json_text(volume, "writer"));
    return command_confirm(loss.text, why);
}

/* Ends an attachment of which this host has no file: that of another host, or one whose qbd attach
 * was interrupted. */
static int detach_unrecorded(struct cluster_handle *c, const struct attachment *attachment,
                             bool force, struct why *why)
{
    json_auto_t *list =
        cluster_call(c, "GET", NULL, why, "/v1/volumes?name=%s", attachment->volume);
    if (force && confirm_end_of_lock(json_array_get(list, 0), why) < 0)
        return -1;

    const char *host = json_text_or(json_array_get(list, 0), "attached_to", NULL);
    json_auto_t *reply =
        list ? cluster_call(c, "DELETE", NULL, why, "/v1/volumes/%" PRIu64 "/attachment?%s%s",
                            attachment->id, force ? "force=true" : "host=", force ? "" : c->host)
             : NULL;
    int err = reply ? 0 : -1;
    if (print_ended_lock(attachment->volume, reply)) {
        if (host)
            printf("ended the attachment of %s to %s\n", attachment->volume, host);
        return 0;
    }

    const char *writer = json_text_or(json_array_get(list, 0), "writer", NULL);
    const char *sharing_host = json_string_value(
        json_array_get(json_object_get(json_array_get(list, 0), "attached_hosts"), 0));
    host = json_text_or(reply, "host", host);
    if (reply && host)
        printf("ended the attachment of %s to %s\n", attachment->volume, host);
    else if (reply && force && sharing_host) /* The caller must not take this for a fence. */
        err = why_set(why,
                      "%s is shared and not attached to this host, so nothing was changed; to "
                      "fence one of its hosts, add an option such as --host %s",
                      attachment->volume, sharing_host);
    else if (reply && writer && !force)
        printf("%s is not attached to this host; nothing was changed. %s has the writer's lock, "
               "which --force ends\n",
               attachment->volume, writer);
    else if (reply)
        printf("%s is not attached to this host, and no other host has it exclusively; nothing was "
               "changed\n",
               attachment->volume);
    return err;
}

/* Ends a migration with a client that has not joined, on a volume that is exclusive to a host. */
static int dismiss_client(struct cluster_handle *c, const struct detach_arguments *a,
                          json_t *volume, struct why *why)
{
    if (!json_text_or(volume, "writer", NULL)) {
        printf("%s cannot write to %s; nothing was changed\n", a->host, a->volume);
        return 0;
    }

    json_auto_t *reply = cluster_call(c, "DELETE", NULL, why, "/v1/volumes/%s/attachment?client=%s",
                                      json_text(volume, "id"), a->host);
    if (reply)
        printf("ended the writer's lock of %s on %s\n", a->host, a->volume);
    return reply ? 0 : -1;
}

static bool is_exclusive_to_others(json_t *volume, const char *host)
{
    json_t *hosts = json_object_get(volume, "attached_hosts");
    for (size_t i = 0; i < json_array_size(hosts); i++)
        if (strcmp(json_string_value(json_array_get(hosts, i)), host) == 0)
            return false;
    return strcmp(json_text_or(volume, "attached_to", host), host) != 0;
}

static int detach_other_host(struct cluster_handle *c, const struct detach_arguments *a,
                             struct why *why)
{
    struct attachment attachment;
    if (attachment_of_volume(c, a->volume, &attachment, why) < 0)
        return -1;

    json_auto_t *volume =
        a->force ? NULL : cluster_call(c, "GET", NULL, why, "/v1/volumes/%" PRIu64, attachment.id);
    if (!a->force && !volume)
        return -1;
    if (!a->force && is_exclusive_to_others(volume, a->host))
        return dismiss_client(c, a, volume, why);

    /* The user of a host that is cut off, or whose front end restarts, has no connection. */
    if (!a->force)
        return why_set(why,
                       "only %s can tell whether it still uses %s; run qbd detach there, or fence "
                       "that host with --force",
                       a->host, a->volume);

    json_auto_t *reply = cluster_call(
        c, "DELETE", NULL, why, "/v1/volumes/%" PRIu64 "/attachment?only=%s&force=true%s%s",
        attachment.id, a->host, a->attachment_id ? "&attachment_id=" : "",
        a->attachment_id ? a->attachment_id : "");

    if (reply && !print_ended_lock(a->volume, reply))
        printf("ended the attachment of %s to %s\n", a->volume, a->host);
    return reply ? 0 : -1;
}

/* A device of another cluster must be detached there, or its volume would stay exclusive. */
static int detach_unknown_device(const struct cluster_handle *c, const struct detach_arguments *a,
                                 struct why *why)
{
    if (nbd_device_is_attached(a->index) && !a->force)
        return why_set(why,
                       "%s/attach has no attachment for /dev/nbd%u; name its cluster with --dir or "
                       "--root, or use --force",
                       c->host_dir, (unsigned)a->index);
    return disconnect(c, a->index, a->force, false, why);
}

static int check_socket_unused(const struct cluster_handle *c, const struct attachment *attachment,
                               struct why *why)
{
    struct host_frontend f;
    struct socket_state state;
    if (frontend_find(c, &f, why) < 0)
        return -1;

    for (uint64_t until = clock_now_ms() + BRIEF_OPEN_MS;; clock_sleep_ms(20)) {
        if (attachment_sync(&f, attachment, &state, why) < 0)
            return why_append(why,
                              "a client of %s may be waiting to reconnect; if none is, use --force",
                              attachment->volume);

        /* A process that has lost its connection still counts as a user, unless the token has
         * ended. */
        if (state.clients == 0 &&
            (!state.absent_pid ||
             attachment_check_token(&f, attachment, FRONTEND_SYNC_MS) == TOKEN_ENDED))
            return 0;

        if (state.clients == 0 && clock_now_ms() > until)
            return refuse_in_use(why,
                                 "%s is in use: process %d has lost its connection to %s, and may "
                                 "connect again; stop it first, or use --force",
                                 attachment->volume, state.absent_pid,
                                 frontend_path(&f, attachment->socket).s);
        if (clock_now_ms() > until)
            return refuse_in_use(
                why, "%s is in use: a client is connected to %s; stop it first, or use --force",
                attachment->volume, frontend_path(&f, attachment->socket).s);
    }
}

/* A device of nbd-client uses the socket even while it has no connection. Without `force`, this
 * fails if one still works. Otherwise it ends them, because the front end may not be running. */
static int end_stock_devices(const struct cluster_handle *c, const struct attachment *attachment,
                             bool force, struct why *why)
{
    FILE_WALK w = nbd_device_walk();
    for (struct attachment device; stock_next(c, &w, attachment, &device);) {
        struct device_path path = attachment_device(&device);
        if (force && device_disable(NULL, &device, why) < 0)
            return -1;
        if (force)
            continue;

        /* nbd-client -d may have run a moment ago. */
        for (uint64_t until_ms = clock_now_ms() + BRIEF_OPEN_MS;
             attachment_has_device(c, &device) &&
             !(device_service_flags(c, device.index) & DEVICE_FENCED);
             clock_sleep_ms(20))
            if (clock_now_ms() > until_ms)
                return refuse_in_use(why,
                                     "%s is in use: %s is connected to its socket; unmount it and "
                                     "run %s first, or use --force",
                                     attachment->volume, path.s,
                                     shell_command("nbd-client -d %s", path.s).s);
    }
    return 0;
}

/* Makes sure that the socket has no user left. */
static int end_socket_users(const struct cluster_handle *c, struct attachment *attachment,
                            bool force, struct why *why)
{
    /* The driver cannot disconnect while it waits to send a request, so the socket closes first. */
    if (force && attachment_close_socket(c, attachment, why) < 0)
        return -1;
    if (end_stock_devices(c, attachment, force, why) < 0)
        return -1;
    return attachment->socket[0] ? check_socket_unused(c, attachment, why) : 0;
}

int detach_end_device(const struct cluster_handle *c, struct attachment *attachment, bool force,
                      struct why *why)
{
    if (!nbd_device_is_attached(attachment->index)) {
        link_remove(attachment->index);
        return device_service_pause(c, attachment->index,
                                    why); /* qbd attach may wait for a connection. */
    }

    if (!attachment_has_device(c, attachment))
        return 0;

    /* The driver cannot disconnect while it waits to send a request, so the front end closes the
     * connection first. The service pauses before that, so that no resize is in progress. */
    if (force && (device_service_pause(c, attachment->index, why) < 0 ||
                  attachment_close_socket(c, attachment, why) < 0))
        return -1;

    /* A pod may have a node with the mapping's number, which no other volume may get. qbd-csi
     * closes the mapping when that pod is gone. */
    return disconnect(c, attachment->index, force, attachment->is_raw, why);
}

int detach_attachment(struct cluster_handle *c, struct attachment *attachment, bool force,
                      struct why *why)
{
    bool is_device = attachment->index != ATTACHMENT_NO_DEVICE;
    if (is_device && detach_end_device(c, attachment, force, why) < 0)
        return -1;
    if (!is_device && end_socket_users(c, attachment, force, why) < 0)
        return -1;

    outcome_if_interrupted(
        "%s may still be exclusive to this host. It is safe to run the same command again",
        attachment->volume);
    return attachment_release(c, attachment, why);
}

/* The recorded name comes first, because qbd attach --list shows it, and it needs no manager. */
static int find_by_name(struct cluster_handle *c, const struct detach_arguments *a,
                        struct attachment *attachment, struct why *why)
{
    int found = attachment_of_name(c, a->volume, attachment, why);
    if (found == 0)
        return attachment_of_volume(c, a->volume, attachment, why);

    /* With --force, the user may mean the volume that has the name now, and not the recorded
     * volume. */
    bool is_forced_by_name = a->force && !a->is_path;
    if (found > 0 && is_forced_by_name && !attachment->staged_at[0] &&
        attachment_check_name(c, attachment, why) == NAME_REUSED)
        return why_set(why,
                       "%s is now the name of another volume than the one that this host has "
                       "attached, so nothing was changed. To detach the old one, omit --force, or "
                       "give its path from qbd attach --list",
                       a->volume);
    return found;
}

/* A socket outlives a record that is lost or damaged. Returns 1 if there was one, 0, or -1. */
static int end_leftovers(const struct cluster_handle *c, struct attachment *attachment, bool force,
                         struct why *why)
{
    struct host_frontend f;
    struct socket_state state = {0};
    if (frontend_find(c, &f, why) == 0)
        (void)!attachment_sync(&f, attachment, &state, why);

    if (state.clients && !force)
        return refuse_in_use(
            why, "%s is in use: a client is connected to its socket; stop it first, or use --force",
            attachment->volume);
    return attachment_forget(c, attachment, why) < 0 && state.is_open ? -1 : state.is_open;
}

static int detach(struct cluster_handle *c, const struct detach_arguments *a, struct why *why)
{
    struct attachment attachment;

    /* A device can outlive the directory of a local cluster. */
    if (cluster_open(c, &a->cluster, why) < 0)
        return a->force && !a->volume ? disconnect(c, a->index, true, false, why) : -1;
    c->api.command = "qbd detach";

    if (a->attachment_id || (a->host && strcmp(a->host, c->host) != 0))
        return detach_other_host(c, a, why);

    int found = a->volume ? find_by_name(c, a, &attachment, why)
                          : attachment_of_device(c, a->index, &attachment, why);
    struct attachment stock;
    if (!a->volume && !found && !a->force && stock_load(c, a->index, &stock))
        return why_set(why, "nbd-client has connected %s; unmount it, and run %s and %s",
                       attachment_device(&stock).s,
                       shell_command("nbd-client -d %s", attachment_device(&stock).s).s,
                       shell_command("qbd detach %s", stock.volume).s);
    if (!a->volume && (!found || (found < 0 && a->force)))
        return detach_unknown_device(c, a, why);

    int leftovers = found ? 0 : end_leftovers(c, &attachment, a->force, why);
    if (found < 0 || leftovers < 0)
        return -1;
    if (!found && !uuid_is_zero(&attachment.snapshot))
        return leftovers ? 0 : why_set(why, "%s is not attached to this host", a->volume);

    /* A path, or a socket without a record, concerns only this host. It fences no other one. */
    bool may_fence = a->force && !a->is_path && !a->host && !leftovers;
    if (!found)
        return detach_unrecorded(c, &attachment, may_fence, why);

    if (detach_attachment(c, &attachment, a->force, why) < 0)
        return -1;
    warn_of_next_boot(attachment.volume);
    return 0;
}

int command_detach(int argc, char **argv)
{
    struct detach_arguments a = {0};
    struct cluster_handle cluster;
    struct why why;
    parse_command_line(&a, argc, argv);
    int err = detach(&cluster, &a, &why);
    cluster_close(&cluster);
    int status = command_end("qbd detach", err, &why);
    return err && was_in_use ? EXIT_IN_USE : status;
}
