/* SPDX-License-Identifier: Apache-2.0 */
/* A call that runs on another reactor's thread, and then returns to the caller's thread. */
#ifndef QBD_BASE_IO_CALL_H
#define QBD_BASE_IO_CALL_H

#include "base/io/io.h"

struct reactor_call;
typedef void reactor_call_fn(struct reactor_call *c);

/* The caller embeds this struct, and sets all fields except `msg`. */
struct reactor_call {
    struct reactor *from, *to;
    void *caller, *callee;  /* The objects that live on these two reactors. */
    uint32_t *n_calls;      /* The caller's count of its calls that have not returned. */
    reactor_call_fn *there; /* Runs on `to`. It must call reactor_return(), at once or later. */
    reactor_call_fn *back;  /* Runs afterwards on `from`. */
    struct reactor_msg msg;
};

/* Starts the call. If `to` is `from`, both functions may run before it returns. */
void reactor_call(struct reactor_call *c);
void reactor_return(struct reactor_call *c);

#endif
