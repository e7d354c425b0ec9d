/* SPDX-License-Identifier: Apache-2.0 */
/* Prints a readable trace of a run. It shows messages, durable and chosen entries, faults, and
 * the clients' requests and replies. */
#ifndef QBD_TESTS_SIM_TRACE_H
#define QBD_TESTS_SIM_TRACE_H

#include "tests/sim/run.h"

struct trial;
struct request;
struct trace;

/* Returns NULL if tracing is off. The other functions accept NULL. */
struct trace *trace_new(struct trial *r, const struct run_options *o);
void trace_free(struct trace *t);
/* Prints the changes in the daemons since the last call. */
void trace_look(struct trace *t);
/* A client's request: ASKED, ANSWERED (also with an error), or LOST with its connection. */
enum trace_request { TRACE_ASKED, TRACE_ANSWERED, TRACE_LOST };
void trace_request(struct trace *t, const struct request *q, enum trace_request what);

#endif
