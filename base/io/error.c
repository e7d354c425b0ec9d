/* SPDX-License-Identifier: Apache-2.0 */
/* See error.h. */
#include "base/io/error.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/util/crc32c.h"
#include "base/io/io.h"

const char *error_text(int err)
{
    switch (-err) {
    case EMFILE:
        return "Too many open files (raise the process's limit: ulimit -n, LimitNOFILE= in the "
               "unit)";
    case ENFILE:
        return "Too many open files in system (raise sysctl fs.file-max)";
    case EFBIG:
        return "File too large (for the file system, or for the process's limit: ulimit -f, "
               "LimitFSIZE= in the unit)";
    case ENOMEM:
        return "Cannot allocate memory (free some, or raise the process's limit: ulimit -v, "
               "LimitAS= in the unit)";
    case EDQUOT:
        return "Disk quota exceeded (raise the quota of the daemon's user, group or project)";
    case EROFS:
        return "Read-only file system (check the mount options, ReadWritePaths= in the unit, and "
               "the kernel log for disk errors)";
    case EACCES:
        return "Permission denied (check the owner and mode of the file and of the directories "
               "above it)";
    case EMLINK: /* See file_open(). */
        return "Refused a link, a special file or a private file of a third user in another user's "
               "directory (find out who put it there, and remove it)";
    default:
        return strerror(-err);
    }
}

const char *error_text_thread(int err)
{
    if (err == -EAGAIN)
        return "cannot start a thread (raise the limit of processes: ulimit -u, LimitNPROC= and "
               "TasksMax= in the unit; or of memory: ulimit -v)";
    return error_text(err);
}

const char *error_text_dev_open(int err)
{
    switch (-err) {
    case EINVAL:
        return "the file system has no direct I/O (O_DIRECT); use ext4 or xfs";
    case ENOTBLK:
        return "it is neither a regular file nor a block device";
    default:
        return error_text(err);
    }
}

/* The errors of parsing an address and resolving its host (base/io/io.h). */
static const char *address_text(int err)
{
    switch (-err) {
    case EINVAL:
        return "it is not a valid address (use unix:PATH, HOST:PORT or [IPV6]:PORT; a link-local "
               "IPv6 address needs %INTERFACE)";
    case ENAMETOOLONG:
        return "the path is too long for a unix socket (at most 107 bytes)";
    case ENXIO:
        return "its host name cannot be resolved: the name is not known";
    case EREMOTEIO:
        return "its host name cannot be resolved: no name server answers";
    case EAFNOSUPPORT:
        return "this address family is disabled (in the kernel, or by RestrictAddressFamilies= in "
               "the unit)";
    default:
        return error_text(err);
    }
}

const char *error_text_listen(int err)
{
    switch (-err) {
    case EADDRINUSE:
        return "it is in use by another process, or this daemon was given it twice (ss -lp shows "
               "the process)";
    case EADDRNOTAVAIL:
        return "no network interface of this machine has that address";
    case ENOTSOCK:
        return "a file that is not a socket has that name; remove it, or choose another path";
    case ENOENT:
        return "the socket's directory does not exist";
    case EACCES:
        return "Permission denied (a port below 1024 needs CAP_NET_BIND_SERVICE; a unix socket "
               "needs write access to its directory)";
    default:
        return address_text(err);
    }
}

const char *error_text_connect(int err)
{
    switch (-err) {
    case ECONNREFUSED:
        return "Connection refused (no daemon listens there, or a firewall rejects the connection)";
    case ENOENT:
        return "the socket does not exist (the daemon is not running, or listens elsewhere)";
    case EADDRNOTAVAIL:
        return "Cannot assign requested address (this machine has no free port, or no address of "
               "that family)";
    case EAGAIN: /* from the thread that looks up the host's name */
        return error_text_thread(err);
    case EPERM:
        return "Operation not permitted (a firewall or a security policy on this machine forbids "
               "the connection)";
    default:
        return address_text(err);
    }
}

const char *error_text_timeout(const struct conn *c, bool established, bool tls)
{
    if (c->why)
        return c->why;
    if (!established)
        return "the connection attempt timed out (the host is down, or a firewall drops the "
               "packets)";
    if (tls && !c->identity)
        return "it accepts the connection but does not complete the TLS handshake (the daemon is "
               "stopped or hangs, or the network drops large packets)";
    return "it accepts the connection but does not answer (the daemon is stopped or hangs, or "
           "another program listens there)";
}

bool error_filter_admits(struct error_filter *f, uint64_t now_ns, const char *text)
{
    uint32_t hash = crc32c(text, strlen(text));
    unsigned slot = 0;
    bool known = false;

    /* Find the entry of this text, or else the entry that expires first. */
    for (unsigned i = 0; i < ERROR_FILTER_CAUSES && !known; i++) {
        known = f->cause[i].hash == hash && now_ns < f->cause[i].until_ns;
        if (known || f->cause[i].until_ns < f->cause[slot].until_ns)
            slot = i;
    }

    f->cause[slot].hash = hash;
    f->cause[slot].until_ns = now_ns + ERROR_FILTER_FORGET_NS;
    return !known;
}
