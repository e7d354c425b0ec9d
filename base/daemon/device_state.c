/* SPDX-License-Identifier: Apache-2.0 */
/* See device_state.h. */
#include "base/daemon/device_state.h"

#include <fcntl.h>
#include <stdio.h>
#include <sys/stat.h>

#define BYTES_PER_INDEX 32
#define LAST_FLAG DEVICES_PLUGIN
/* A mark has the index, which has at most 20 bits, above this many bits of an inode number. */
#define MARK_INODE_BITS 44

static struct flock lock_of(short type, uint32_t index, unsigned flag)
{
    return (struct flock){.l_type = type,
                          .l_whence = SEEK_SET,
                          .l_start = (off_t)index * BYTES_PER_INDEX + __builtin_ctz(flag),
                          .l_len = 1};
}

unsigned device_flags(int dir, uint32_t index)
{
    unsigned flags = 0;
    for (unsigned flag = 1; flag <= LAST_FLAG; flag <<= 1) {
        struct flock lock = lock_of(F_WRLCK, index, flag);
        if (fcntl(dir, F_OFD_GETLK, &lock) == 0 && lock.l_type != F_UNLCK)
            flags |= flag;
    }
    return flags;
}

void device_flag_set(int dir, uint32_t index, unsigned flag, bool is_set)
{
    assert(__builtin_popcount(flag) == 1);
    struct flock lock = lock_of(is_set ? F_RDLCK : F_UNLCK, index, flag);
    fcntl(dir, F_OFD_SETLK, &lock);
}

/* The driver creates this file at each attachment, and sysfs gives each new file a new number. */
uint64_t device_mark(uint32_t index)
{
    char path[64];
    struct stat st;
    snprintf(path, sizeof path, "/sys/block/nbd%u/pid", (unsigned)index);
    if (stat(path, &st) < 0)
        return 0;
    return (uint64_t)index << MARK_INODE_BITS | st.st_ino % (UINT64_C(1) << MARK_INODE_BITS);
}

bool device_mark_is_current(uint64_t mark)
{
    return mark != 0 && device_mark((uint32_t)(mark >> MARK_INODE_BITS)) == mark;
}
