/* SPDX-License-Identifier: Apache-2.0 */
/* See device_state.h. */
#include "base/daemon/device_state.h"

#include <fcntl.h>

#define BYTES_PER_INDEX 32
#define LAST_FLAG DEVICES_PLUGIN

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
