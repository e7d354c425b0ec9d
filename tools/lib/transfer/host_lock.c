/* SPDX-License-Identifier: Apache-2.0 */
/* See host_lock.h. */
#include "tools/lib/transfer/host_lock.h"

#include <errno.h>
#include <fcntl.h>
#include <stdarg.h>
#include <sys/file.h>
#include <unistd.h>

#include "base/util/file.h"
#include "tools/lib/transfer/digest.h"

/* A directory allows only shared locks on its bytes. The byte is therefore tested first, and
 * flock() makes the two steps atomic. */
static int lock_byte(int dir, off_t offset)
{
    struct flock other = {.l_type = F_WRLCK, .l_start = offset, .l_len = 1};
    struct flock own = {.l_type = F_RDLCK, .l_start = offset, .l_len = 1};

    if (flock(dir, LOCK_EX) < 0 || fcntl(dir, F_OFD_GETLK, &other) < 0)
        return -errno;
    if (other.l_type != F_UNLCK)
        return -EWOULDBLOCK;
    return fcntl(dir, F_OFD_SETLK, &own) < 0 || flock(dir, LOCK_UN) < 0 ? -errno : 0;
}

int host_lock_take(const char *tls_dir, const char *name_format, ...)
{
    char name[4 * NAME_MAX_BYTES];
    va_list ap;
    va_start(ap, name_format);
    vsnprintf(name, sizeof name, name_format, ap);
    va_end(ap);

    uint64_t hash;
    struct digest digest = digest_sha256(name, strlen(name));
    memcpy(&hash, &digest, sizeof hash);

    int dir = file_open(tls_dir, O_RDONLY | O_DIRECTORY);
    if (dir < 0)
        return -1;

    int err = lock_byte(dir, (off_t)(hash >> 2));
    if (!err)
        return dir;

    close(dir);
    errno = -err;
    return -1;
}
