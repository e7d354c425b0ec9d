/* SPDX-License-Identifier: Apache-2.0 */
/* NBD clients with pipelined requests, for scenarios of the front end on cluster_rig.h.
 *
 * The volume db has DB_BYTES. Offsets and lengths are in bytes. Clients and requests live until the
 * test ends. A function that waits fails the test after a virtual minute. */
#ifndef QBD_TESTS_LIB_NBDSERVER_CLIENT_RIG_H
#define QBD_TESTS_LIB_NBDSERVER_CLIENT_RIG_H

#include "base/proto/nbd.h"
#include "base/util/text.h"
#include "tests/lib/manager/cluster_rig.h"
#include "tests/sim/workload/nbd_client.h"

#define MIB SIM_MIB
#define DB_BYTES (4 * MIB)
#define ALL_DISKS "d1 d2 d3"
#define UNANSWERED (-1) /* The result of a request whose connection has ended. */

struct request {
    struct nbd_io io;
    bool is_done;
    int result; /* 0, an NBD error or UNANSWERED. */
    uint64_t sent_ns, took_ns;
};

/* No front end has db open at first. It has the property multi-writer only with the first. */
int clients_setup(void **state);
int clients_setup_with_lock(void **state);
int clients_setup_before_upgrade(void **state); /* The cluster has the lowest format level. */
/* Ends all faults and clients. The front ends must then release all volumes and requests. */
int clients_teardown(void **state);

void pass_ms(unsigned ms);
uint64_t now_ns(void);
struct service *service_of(const char *frontend);
struct volume *db_at(const char *frontend); /* NULL unless it is open there. */
const char *holder(void);                   /* The front end that has the leases of db, or "". */
void suspend(const char *daemon);
void resume(const char *daemon);
/* Sets the time that these disks need to make a write durable. */
void slow_writes(const char *disks, unsigned ms);
/* These functions give a change of db to its holder, past the rules of the managers. */
struct group_command draft_change(void);
const struct command_reply *begin_change(const struct group_command *command);
int await_change(void); /* Returns the errno of the reply. */
int run_change(const struct group_command *command);

/* Later clients run on the machine with this address, and may get a read-only export. */
void use_machine(const char *name);
/* `where` is the name of a front end for TCP, or any address. dial() does not wait. */
struct nbd_client *dial(const char *where, const char *export);
bool is_admitted(struct nbd_client *c); /* Waits for the end of the handshake. */
struct nbd_client *enter(const char *where, const char *export);
const char *local(const char *frontend); /* Returns the address of its unix socket. */
void expect_refusal(const char *where, const char *export, uint32_t type, const char *words);
void hang_up(struct nbd_client *c);
/* Sends DISC and hangs up without waiting for replies, as the kernel does at a detachment. */
void leave(struct nbd_client *c);
void expect_disconnected(struct nbd_client *c);

struct request *send_io(struct nbd_client *c, struct nbd_io io);
struct request *send_request(struct nbd_client *c, uint16_t type, uint64_t offset, uint32_t length);
struct request *send_write(struct nbd_client *c, uint64_t offset, uint32_t length, uint8_t value);
int result_of(struct request *q); /* Waits for it. */
int run_request(struct nbd_client *c, uint16_t type, uint64_t offset, uint32_t length);
/* These functions write or read the same value in each byte, and must succeed. */
void fill(struct nbd_client *c, uint64_t offset, uint32_t length, uint8_t value);
void expect_bytes(struct nbd_client *c, uint64_t offset, uint32_t length, uint8_t value);

#endif
