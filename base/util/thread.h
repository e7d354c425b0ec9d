/* SPDX-License-Identifier: Apache-2.0 */
/* Threads for system calls that may sleep, which a reactor's thread must not make. */
#ifndef QBD_BASE_UTIL_THREAD_H
#define QBD_BASE_UTIL_THREAD_H

#include "base/util/types.h"

/* Runs fn(arg) in a new detached thread with all signals blocked, so that the reactor's signalfd
 * receives them. Returns 0 or -errno. */
MUST_USE int thread_start(void *(*fn)(void *arg), void *arg);

#endif
