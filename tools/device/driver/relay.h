/* SPDX-License-Identifier: Apache-2.0 */
/*
 * A relay between the kernel and the front end that can hold back the reply to one read. A device
 * uses it only during a resize (docs/internals/attach.md#resizing).
 *
 * It repeats no request. If one connection ends, it ends the other one, and the kernel repeats its
 * requests on the next connection.
 */
#ifndef QBD_TOOLS_DEVICE_DRIVER_RELAY_H
#define QBD_TOOLS_DEVICE_DRIVER_RELAY_H

#include "base/util/types.h"

struct resize_relay;

struct resize_relay_state {
    bool is_broken; /* A connection has ended. A reply that is held can still be released. */
    bool is_holding;
    unsigned n_waiting; /* The requests that the front end has not answered completely. */
    uint64_t moved_ms;  /* When the last request or reply has passed, by clock_now_ms(). */
};

/* Takes both sockets, which must be in the transmission phase. `index` is the device's number. A
 * failure yields a broken relay. */
struct resize_relay *resize_relay_open(int kernel, int frontend, uint32_t index);
/* Releases a reply that is held, closes both sockets, and frees the relay. With `is_drained`, the
 * queue must be frozen, and that reply must belong to its only request. */
void resize_relay_close(struct resize_relay *relay, bool is_drained);
struct resize_relay_state resize_relay_state(struct resize_relay *relay);

/* Makes the relay hold the next successful reply to a read at this offset. */
void resize_relay_hold(struct resize_relay *relay, uint64_t offset_bytes);
/* Sends the header of that reply. The kernel then waits for the data, and ignores the request's
 * timer. No other reply passes until resize_relay_finish_release(). */
void resize_relay_begin_release(struct resize_relay *relay);
void resize_relay_finish_release(struct resize_relay *relay);

#endif
