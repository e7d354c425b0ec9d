/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The state that the device service shares with the other processes of its host
 * (docs/internals/attach.md#shared-state).
 *
 * Each flag is a read lock on one byte of the directory HOST_DIR/attach. A flag therefore needs no
 * writable disk, is visible in containers, and ends with the process that has set it. `dir` is a
 * descriptor of that directory. It does not see the flags that were set through itself.
 */
#ifndef QBD_BASE_DAEMON_DEVICE_STATE_H
#define QBD_BASE_DAEMON_DEVICE_STATE_H

#include "base/util/types.h"

/* The flags of /dev/nbd<index>. Different builds share these numbers. */
enum {
    DEVICE_KEPT = 1 << 0,    /* The service watches the device. */
    DEVICE_WAITING = 1 << 1, /* It has no connection, or has completed no request for seconds. */
    DEVICE_FENCED = 1 << 2,  /* It was disconnected for good, and returns I/O errors. */
    DEVICE_SWAP = 1 << 3,    /* The host swaps to it. */
    DEVICE_PAUSED = 1 << 4,  /* A command changes it, so the service must leave it alone. */
    DEVICE_EXAMINED =
        1 << 5, /* It is of another NBD client, and the service has tried to adopt it. */
};

/* The flags of the whole host have this index, which no device can have. */
#define DEVICES_HOST (1u << 24)
enum {
    DEVICES_SERVED = 1 << 0,        /* The host's service runs. */
    DEVICES_STAGED_SERVED = 1 << 1, /* A service for only the devices of qbd-csi runs. */
    DEVICES_CALLED = 1 << 2,        /* A command waits for the service to read the records. */
    DEVICES_RESTART = 1 << 3,       /* A command waits for the host's service to exit. */
    DEVICES_SHUTDOWN = 1 << 4,      /* The host is shutting down. */
    DEVICES_PLUGIN = 1 << 5,        /* qbd-csi runs. A service of 0.4 needs that to resize. */
};

/* Returns the flags that are set, or 0 if `dir` is not valid. It never waits. */
unsigned device_flags(int dir, uint32_t index);
/* Sets or clears one flag. The flag also ends when the last copy of `dir` is closed. */
void device_flag_set(int dir, uint32_t index, unsigned flag, bool is_set);

/*
 * Returns the mark of /dev/nbd<index>, or 0 if it is not attached. A mark names one attachment of
 * a device to the kernel, and never returns until the host reboots. It never waits.
 */
uint64_t device_mark(uint32_t index);
/* Returns true if the device that had this mark still has it. */
bool device_mark_is_current(uint64_t mark);

#endif
