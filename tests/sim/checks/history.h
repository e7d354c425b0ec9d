/* SPDX-License-Identifier: Apache-2.0 */
/* Records the clients' operations, and checks that each cell is linearizable.
 *
 * A cell is a few bytes inside one block. Every write puts a unique value into each of its
 * cells, so a read identifies the write that it saw. The check is then exact and fast (Gibbons
 * and Korach, "Testing shared memories", 1997). A write and its reads form a cluster with the
 * zone [earliest response, latest invocation]. The history is linearizable exactly if no two
 * forward zones overlap, no backward zone lies inside a forward zone, and no read ended before
 * its write began. Zeroes are not unique, so a read of zeroes is assigned to a write only if
 * there is a single candidate.
 *
 * A session lasts from the moment when a front end begins to serve until it is fenced or ends.
 * Its operations take effect before a session with a higher ballot serves, or never. That moment
 * is therefore a second deadline for each operation. An unanswered write that appears later is a
 * violation, which is called a ghost. So is a successful operation that began later.
 *
 * Each connection belongs to one session, because a front end admits clients only while it
 * serves, and closes all connections when it is fenced (P7). A client reads the session from the
 * cluster at the end of its handshake. If the front end was fenced meanwhile, that session may
 * be too new, but the connection's requests then never run. The client reports any reply to a
 * request that it sent after the end of its session. */
#ifndef QBD_TESTS_SIM_CHECKS_HISTORY_H
#define QBD_TESTS_SIM_CHECKS_HISTORY_H

#include "base/proto/membership.h"

struct history;

struct history *history_new(uint32_t n_cells);
void history_free(struct history *h);

/* Records that a session begins to serve. Its number must be new and positive. */
void history_session(struct history *h, uint64_t now, uint32_t session,
                     const struct ballot *ballot);
/* The session's clock had stopped until now. Its further reads may be stale, and it may still write
 * while its successor serves (docs/internals/consistency.md). */
void history_excuse_session(struct history *h, uint32_t session);
/* Records the start of a write or zeroing of n cells. Returns its positive number, which is the
 * value that reads see. They see 0 after a zeroing. */
uint32_t history_write(struct history *h, uint64_t now, uint32_t session, uint32_t first,
                       uint32_t n, bool zero);
/* It was answered with success. A write never answered (or with an error) is simply never passed
 * here. */
void history_written(struct history *h, uint64_t now, uint32_t write);
/* Records a reply that rules out any effect of the write. */
void history_refused(struct history *h, uint32_t write);
/* A read that began at `began` and was answered now saw value[i] in cell first + i. */
void history_read(struct history *h, uint64_t began, uint64_t now, uint32_t session, uint32_t first,
                  uint32_t n, const uint32_t *value);

/* Returns NULL, or a text that names the cell and the operations at fault. `h` owns the text. */
const char *history_check(struct history *h);

uint64_t history_writes(const struct history *h);
uint64_t history_reads(const struct history *h);

#endif
