/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Lets a device of nbd-client survive the upgrade from version 0.4, whose front end cannot
 * recognize a read (docs/internals/attach.md#the-upgrade-from-04). See adopt.h.
 */
#include "tools/host/devices/adopt.h"

#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/daemon/node_dir.h"
#include "base/daemon/socket_user_format.h"
#include "tools/lib/admin/client_nbd.h"

#define ASK_MS 3000u
#define INITIAL_PID_NAMESPACE 0xEFFFFFFCu /* PROC_PID_INIT_INO of the kernel. */
/* The running front end fills its table from the start, and never reads the file again. The rows
 * from here on therefore stay as they are for the next front end. */
#define FIRST_RESERVED_ROW 4096u

static int open_table(const struct host_frontend *f, int flags)
{
    return file_open(frontend_path(f, NODE_SOCKET_USERS).s, flags);
}

static off_t offset_of_row(uint32_t row)
{
    return (off_t)sizeof(struct socket_user) * (1 + row);
}

/* Returns true if exactly one row has the pid that has attached the device. */
static bool find_row(int table, uint32_t index, struct socket_user *ret)
{
    pid_t pid = nbd_device_pid(index);
    unsigned n_found = 0;
    struct socket_user row;
    for (uint32_t i = 0;
         i < FIRST_RESERVED_ROW && pread(table, &row, sizeof row, offset_of_row(i)) == sizeof row;
         i++)
        if (row.key.group && row.process.pid == pid) {
            *ret = row;
            n_found++;
        }
    return pid > 0 && n_found == 1;
}

/* The driver reports the pids of the initial namespace, and the front end those of its own. */
static bool pid_identifies_device(uint32_t index)
{
    struct stat namespace;
    if (stat("/proc/self/ns/pid", &namespace) < 0 || namespace.st_ino != INITIAL_PID_NAMESPACE)
        return false;

    FILE_WALK w = nbd_device_walk();
    for (uint32_t other; nbd_device_next(&w, &other);)
        if (other != index && nbd_device_pid(other) == nbd_device_pid(index))
            return false;
    return true;
}

static bool has_size_of_volume(const struct host_frontend *f, const struct attachment *device)
{
    char address[ADDRESS_MAX_BYTES];
    struct nbd_export export;
    struct why ignored;
    frontend_address(f, device->socket, address);

    /* The volume may have grown since nbd-client has connected. */
    return client_nbd_ask_name(address, ASK_MS, &export, &ignored) == 0 &&
           export.size_bytes >= nbd_device_size_bytes(device->index);
}

/* The front end keeps the row of a process that has exited only while its connection is open. */
bool handover_is_proven(const struct host_frontend *f, const struct attachment *device)
{
    struct socket_user row;
    FILE_FD table = open_table(f, O_RDONLY);
    if (table < 0 || !find_row(table, device->index, &row))
        return false;

    bool is_of_attachment = row.key.group == device->id && row.key.token == device->token &&
                            uuid_equal(&row.key.snapshot, &device->snapshot) && !row.is_fenced;
    bool has_exited = kill((pid_t)row.process.pid, 0) < 0 && errno == ESRCH;
    return is_of_attachment && has_exited && pid_identifies_device(device->index) &&
           has_size_of_volume(f, device);
}

int handover_reserve_place(const struct host_frontend *f, const struct attachment *device,
                           struct why *why)
{
    struct socket_user row;
    FILE_FD table = open_table(f, O_RDWR);
    if (table < 0 || !find_row(table, device->index, &row))
        return why_set(why, "the front end no longer lists its connection");
    if (device->index >= SOCKET_USERS_MAX - FIRST_RESERVED_ROW)
        return why_set(why, "its number is too high for the table of the front end");

    row.process.serial = device->mark;
    row.is_device = true;
    row.is_read_only = !device->shared && !row.is_writer;
    if (pwrite(table, &row, sizeof row, offset_of_row(FIRST_RESERVED_ROW + device->index)) < 0)
        return why_set(why, "cannot write to the table of the front end: %s", strerror(errno));
    return 0;
}
