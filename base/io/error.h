/* SPDX-License-Identifier: Apache-2.0 */
/* Error texts for operators, and a filter that keeps repeated failures out of the log.
 *
 * strerror() alone often hides the cause: EINVAL from open() means that the file system has no
 * direct I/O, and EMFILE does not say which limit to raise. The functions here take a negative
 * errno and return a static string with the cause and, where there is one, the remedy. */
#ifndef QBD_BASE_IO_ERROR_H
#define QBD_BASE_IO_ERROR_H

#include "base/util/types.h"

struct conn;

/* For any system call. Explains the resource limits, and falls back to strerror(). */
const char *error_text(int err);
/* For pthread_create(). */
const char *error_text_thread(int err);
/* For uring_dev_open(). */
const char *error_text_dev_open(int err);
/* For io_listen(). */
const char *error_text_listen(int err);
/* For io_connect(), and for a connection that closed before it was established. */
const char *error_text_connect(int err);
/* Names the step at which an outgoing connection is stuck when its owner stops waiting for the
 * greeting. `established`: on_open was called. */
const char *error_text_timeout(const struct conn *c, bool established, bool tls);

#define ERROR_FILTER_CAUSES 8u
#define ERROR_FILTER_FORGET_NS (60 * NS_PER_S)

/* Remembers several recent causes, because one fault can show up as alternating errors: a dead host
 * gives both timeouts and "No route to host". A zeroed struct is an empty filter. */
struct error_filter {
    struct {
        uint32_t hash;
        uint64_t until_ns;
    } cause[ERROR_FILTER_CAUSES];
};

/* Records a failure. Returns true if it should be logged, that is, if the same text did not occur
 * in the last ERROR_FILTER_FORGET_NS. */
bool error_filter_admits(struct error_filter *f, uint64_t now_ns, const char *text);

#endif
