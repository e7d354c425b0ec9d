/* SPDX-License-Identifier: Apache-2.0 */
/* A managed cluster of the product's daemons on the simulated world, for scripted scenarios.
 *
 * The hosts h1 to h3 each have a disk, a front end and a manager, such as d1, fe1 and m1. Functions
 * that take `names` accept a list of daemons and hosts, such as "d1 h2". All times are virtual. */
#ifndef QBD_TESTS_LIB_MANAGER_CLUSTER_RIG_H
#define QBD_TESTS_LIB_MANAGER_CLUSTER_RIG_H

#include "base/util/json.h"
#include "tests/lib/test.h"
#include "tests/sim/peek.h"

#define RIG_DISK_BYTES (64 * SIM_MIB)
#define RIG_TOOL "192.0.2.9" /* The host of the tools and of the client. */

struct rig_daemon {
    struct node node;
    struct book *book;
    struct discovery *discovery; /* Valid while the daemon runs. */
    struct machine *machine;     /* For a disk. */
    struct frontend *frontend;   /* For a front end or a manager. */
};

extern struct cluster *cluster;
extern uint64_t rig_disk_bytes; /* The size of the disks that rig_start() makes. */
extern uint64_t db;             /* The id of the volume "db", which is on d1, d2 and d3. */

/* m1 leads, and rebalancing is off. */
int rig_setup(void **state);
/* Volumes get groups of 2 MiB, and db has four of them. */
int rig_setup_wide(void **state);
/* Starts the cluster without a volume. group_chunks is the size of new groups in MiB, or 0. */
void rig_start(uint32_t group_chunks, uint16_t level, struct launcher *launcher);
int rig_teardown(void **state);
/* Switches all functions to the first or the second of two clusters, which have their own worlds
 * and clocks. Each needs its own rig_start(). The faults of messages and the model are common. */
void rig_select(unsigned site);

struct rpc *rig_rpc(void); /* The client of a tool. */
void pass_s(unsigned seconds);
struct rig_daemon *daemon_named(const char *name);
const char *leader(void); /* Returns "" if no manager leads. */
/* The disks are named d4, d5 and so on. */
void add_disk(const char *host, uint64_t capacity_bytes);
/* Gives each host a key, as a join does. Only then do the daemons need half of the hosts. */
void rig_record_hosts(void);
void power_off(const char *names);
void start(const char *names);
void cut(const char *names, const char *other_names);
/* Lets only small packets pass in one direction. */
void lower_mtu(const char *from_names, const char *to_names);
void repair_network(void);

/* These functions affect the messages of one type that the daemons `from` send to the daemons `to`
 * from now on. NULL selects all daemons. Each returns a counter of these messages, which keeps
 * counting until the test ends. */
#define ANY_MESSAGE 0
const unsigned *count_messages(const char *from, const char *to, uint16_t type);
const unsigned *drop(const char *from, const char *to, uint16_t type);
/* Messages of other types overtake the held ones. */
const unsigned *hold(const char *from, const char *to, uint16_t type);
/* `edit` may inspect or change each message. */
const unsigned *tamper(const char *from, const char *to, uint16_t type,
                       void (*edit)(struct msg *m));
/* For `edit`, if the message has a payload. The data must outlive the call of `edit`. */
void replace_payload(const void *data, uint32_t length);
void select_messages_of(uint64_t group);   /* The faults spare other groups, unless it is 0. */
void await_message(const unsigned *count); /* Runs until the counter is not zero. */
/* Ends all these faults, and sends the held messages whose connections still exist. */
void release_messages(void);

/* Returns an operator's request for router_submit(). Its end sets *done. */
struct api_request *parse_request(const char *request, bool *done);
/* Submits such a request to the leader, and waits for its end. */
void submit_request(struct api_request *rq);
/* Sends a request such as "POST /v1/volumes {'name':'a'}" to a manager, and returns its reply. */
json_t *ask_manager(const char *manager, const char *request);
/* Sends a request to the leader. It must succeed. */
json_t *ask(const char *format, ...) PRINTF_LIKE(1, 2);
uint64_t id_of(const json_t *volume);
/* These functions do what the commands `qbd status`, `qbd rebuild` and `qbd scrub` do. */
json_t *status(void);
void rebuild(const char *disk);
void scrub(const char *names);

/* Waits for a problem whose advice has these words, and returns it. `subject` may be NULL. */
json_t *expect_problem(const char *code, const char *subject, const char *advice);
/* Waits until these are the codes of all problems, in their order. */
void expect_only(const char *codes);
void expect_healthy(void);
/* The client writes once a second for this long, and the health must never be `error`. */
void expect_service_for(unsigned seconds);
/* Returns the messages of the events with this code. */
json_t *events(const char *code);

/* Sets multi-writer on db, for a test whose client stands for an attachment but has no token. */
void turn_lock_off(void);
/* There is one client. It closes its earlier connection. */
void connect_client(const char *frontend, const char *volume);
void connect_reader(const char *frontend, const char *export); /* For a read-only export. */
bool try_client(const char *frontend, const char *export);     /* Returns false if it is refused. */
bool try_reader(const char *frontend, const char *export);
void disconnect_client(void);
uint64_t client_size_bytes(void);
/* Sends one NBD request. Returns 0, an NBD error, or -1 if it has waited for so many seconds. */
int transfer(uint16_t type, uint64_t offset, void *data, uint32_t length, unsigned seconds);
void attach_client(const char *frontend); /* Connects to db, as `qbd attach` does. */
void attach_client_with_token(const char *frontend, const char *token); /* From the API. */
/* Writes the byte 'x'. Returns 0, an NBD error, or -1 if a request has waited for three seconds. */
int write_bytes(uint64_t offset, uint64_t length);
int zero_without_hole(uint64_t offset, uint32_t length); /* The result is the same. */
/* Waits for the reply after write_bytes() has returned -1. The result is the same. */
int await_reply(unsigned seconds);

/* A model has the acknowledged writes, zeroes and trims of the client, by export name. */
void write_data(uint64_t offset, uint64_t length);     /* Each block is unique. It must succeed. */
void rig_model_reset(void);                            /* Forgets all data. */
void copy_model(const char *volume, const char *copy); /* For a snapshot or a clone. */
/* Flips a bit in each stored copy of the block that write_data() has put at this offset. */
void corrupt(const char *disks, uint64_t offset);
/* Reads whole blocks of "db", or of its first snapshot such as "db@s", from one disk's store, and
 * compares them with the model. Returns 0, -EBADMSG for damage, which starts a repair, or -EIO for
 * a lost block. */
int read_copy(const char *disk, const char *export, uint64_t offset, uint64_t length);
/* The next two functions connect the client to fe1, unless it already uses the volume. This one
 * overwrites 32 KiB at offset 512 KiB until no WAL has an earlier entry. */
void write_until_logs_wrap(const char *volume);
void expect_data(const char *volume); /* Reads all written ranges, and compares them. */

#endif
