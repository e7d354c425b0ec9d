/* SPDX-License-Identifier: Apache-2.0 */
/* `qbd-sim --managers` simulates a whole managed cluster: managers, disks, front ends, several
 * volumes, an operator who uses the API, and client hosts. See tests/sim/README.md.
 *
 * The daemons, the faults and the checkers of consensus and disks are those of the other mode. This
 * folder adds the workload, the faults and the checker of the control plane. */
#ifndef QBD_TESTS_SIM_MANAGED_MANAGED_H
#define QBD_TESTS_SIM_MANAGED_MANAGED_H

#include "base/discovery/discovery.h"
#include "base/io/error.h"
#include "base/proto/client_list.h"
#include "base/proto/layout.h"
#include "base/util/json.h"
#include "base/util/mark.h"
#include "base/util/text.h"
#include "tests/sim/exemptions.h"
#include "tests/sim/faults/guests.h"

#define DAEMONS_MAX 64u /* In a whole run. */
#define CLIENT_HOSTS 3u
#define VOLUMES_MAX 32u
#define WRITES_MAX 64u /* For each volume. Write i goes to block i, so no block is overwritten. */
#define BULK_FIRST_BLOCK 128u /* From here on, clients overwrite and trim at will. */
#define BULK_BLOCKS 128u
#define GROUP_CHUNKS 2u /* In a run with wide volumes. */
#define WITNESS_HOST 2u /* In a run with a witness host. */
#define KEEP_TRASH_S 40u
#define FILLED_BLOCKS 3072u /* These follow, in a run that fills disks. */

/* The faults of lasting.c. */
enum lasting {
    LASTING_NONE,
    LASTING_HANG,
    LASTING_WRITE_HANG,
    LASTING_CRAWL,
    LASTING_CRASHES,
    LASTING_FLAPS,
    LASTING_AWAY,
    LASTING_CUT,
    LASTING_FULL,
};

/* The scenes of lasting.c in which a disk is lost while all disks are nearly full. */
enum tight { TIGHT_NONE, TIGHT_EQUAL_DISK, TIGHT_TEMPORARY_FRAGMENTS, TIGHT_TRASH };

/* A node of the address book. A later daemon may use the machine of a destroyed disk. */
struct daemon {
    struct managed *sim;
    struct machine *machine;   /* For a disk that is not destroyed. */
    struct frontend *frontend; /* For a front end or a manager. */
    unsigned index;            /* Its host's number for the faults. */
    const char *host;          /* Names the process in the simulated network. */
    struct node node;
    unsigned host_number; /* Its failure domain. */
    struct book *book;    /* It survives a restart, like the state directory. */
    uint64_t returns_ns;  /* When it is restarted. */
    enum lasting lasting;
    const struct daemon *cut_from; /* A disk that it never reaches again, or NULL. */
    bool destroyed;
    bool was_given_up; /* A manager has taken the disk for lost. */
    bool has_image;    /* Its disk was restored or copied, so it may fail the check of a stamp. */
};

/* A state of a volume's attachment that a manager has ordered. */
struct attachment {
    struct attachment *next;
    uint64_t token;
    bool exclusive;
    bool over; /* It has been replaced, or can no longer take effect. */
    uint64_t ordered_ns;
    uint64_t after_slot; /* The revision that the command was to replace. */
};

/* What a client presented to a front end, and when it was admitted. */
struct admission {
    uint64_t token; /* 0 for the plain name. */
    uint64_t admitted_ns;
};

/* The facts about a group that the daemons' messages have proved. */
struct group {
    struct group *next;
    struct group *lead; /* The group itself, unless it is a further group. */
    uint64_t id;
    uint64_t created_ns;          /* When a CREATE was last sent. */
    bool abandoned;               /* A manager has dropped a sound member that it lists. */
    bool reported;                /* A disk has listed a member. */
    bool was_complete;            /* All of its voters have existed at some time. */
    bool first_label_ordered;     /* A command to replace the label "creating" was sent. */
    struct membership membership; /* The latest committed membership. */
    uint64_t durable_slot;        /* The latest revision that a majority durably knows. */
    uint64_t demanded_slot;       /* A voter without this slot counts as cut off. */
    struct member *members;
    struct attachment *attachments;
    uint64_t purge_helps_ns; /* When its purge would last have helped to end a shortage, or 0. */
    uint64_t
        needed_purge_token; /* Of the stay in the trash whose end was ordered at such a time. */

    uint32_t n_pins;       /* From the last report of a complete member that is up to date. */
    uint64_t pin_revision; /* Of a clone: the earliest revision of its origin with its pin, or 0. */
    bool unpinned;         /* Of a clone: an UNPIN was sent. */
};

enum write_state {
    WRITE_IN_DOUBT,
    WRITE_PRESENT, /* It was acknowledged or read. */
    WRITE_FENCED,  /* It must never take effect. */
};

/* A volume that the operator has asked for. Its size in blocks, modulo VOLUMES_MAX, is its index.
 * A client can therefore tell which volume a name has led to. */
struct user_volume {
    struct group *group;          /* NULL until it is live. */
    bool refused;                 /* The API has said that it was not created. */
    bool lacked_hosts;            /* It was refused because of the hosts or of its name. */
    unsigned n_deletes;           /* The unrefused requests to destroy it, and its expiry. */
    bool trashed;                 /* A request may have moved it to the trash. */
    bool forced;                  /* One of them used force. */
    bool deleted;                 /* One of them has succeeded. */
    uint64_t token[CLIENT_HOSTS]; /* What each host has got from its last attach, or 0. */
    bool in_family;               /* Only family.c or writers.c writes it and deletes it. */
    bool has_guests;              /* Only the guests write it, and it is never deleted. */
    bool pin_ordered;             /* It is a clone, and a PIN was sent for it. */
    bool may_have_one_copy;       /* The operator has asked for that. */
    unsigned n_filled;            /* The blocks that clients_fill() has written. */
    unsigned shift_blocks;        /* Clients add it to each address, to reach several groups. */
    bool lacks_intact_copy; /* One of two copies has an unreadable block, and the other fails. */
    unsigned n_writes;
    struct write {
        enum write_state state;
        struct admission admission;
    } write[WRITES_MAX];
};

struct managed {
    struct trial trial;
    struct sim_world *world;
    const struct run_options *options;
    struct run_result *result;
    struct fault_rng rng; /* Each action starts a new stream, so that actions can be left out. */
    struct cluster *cluster;
    struct daemon daemon[DAEMONS_MAX];
    unsigned n_daemons, n_addresses;
    struct user_volume volume[VOLUMES_MAX];
    unsigned n_volumes;
    struct group *groups;
    struct client *clients;
    struct family *family;      /* NULL in the half of the runs that take no snapshots. */
    struct race *race;          /* NULL without --writers. */
    struct group *guests;       /* The volume of the guests. NULL in three quarters of the runs. */
    struct uuid lost_disk;      /* The last disk that has lost its data, or zero. */
    struct uuid destroyed_disk; /* The last disk that will never answer again, or zero. */
    bool has_lasting_faults, fills_disks; /* See lasting.c. */
    enum tight tight;
    bool has_keys; /* The address books have a key for each host. */
    bool is_wide;  /* Volumes have up to ten groups. Otherwise each has one. */
    bool has_witnesses, has_witness_host; /* See witness.c. */
    bool has_code;              /* Volumes with an even index, and thus an even size, are coded. */
    uint64_t converts_until_ns; /* A request for a single copy may take effect until then. */
    bool fails_reads;           /* witness.c has planted read errors after the random faults. */
    bool lost_to_damage;    /* Damage has made a disk refuse to start, or take a new identity. */
    bool may_have_orphans;  /* A member may have outlasted its tombstone. */
    bool catalog_in_doubt;  /* The newest catalog may have a single voter that has not reported. */
    uint64_t delays_end_ns; /* When the last delayed message arrives. */
    uint64_t busy_until_ns; /* The clients send bulk requests without a pause until then. */
    /* The fault hits the sender of the next message of this type. */
    struct trap {
        uint16_t type;
        struct fault_rng rng;
        struct daemon *sender;
    } trap;
};

static inline uint64_t pick(struct managed *s, uint64_t min, uint64_t max)
{
    return fault_draw(&s->rng, min, max);
}

static inline bool chance(struct managed *s, uint32_t one_in)
{
    return fault_chance(&s->rng, one_in);
}

#define for_each_daemon(d, s) \
    for (struct daemon *d = (s)->daemon; d < (s)->daemon + (s)->n_daemons; d++)

/* ---- run.c ---- */

#define managed_fail(s, ...) cluster_fail((s)->cluster, __VA_ARGS__)
#define managed_tell(s, ...) fault_tell(&(s)->trial, __VA_ARGS__)
/* Runs until *flag is set, the time has passed or the run has failed. `flag` may be NULL. */
void managed_wait(struct managed *s, const bool *flag, uint64_t ns);
/* A former holder needs more than a lease to conclude that it was fenced. Until then it refuses
 * new clients, and then it closes its connections. A final read is repeated after this time. */
#define FENCE_NOTICE_NS (2 * LEASE_DEFAULT_MS * NS_PER_MS)

/* ---- daemons.c ---- */

/* Creates the cluster and starts its first daemons. */
void daemons_start(struct managed *s, bool for_guests);
/* Adds a disk on the host with this number. Returns NULL if no machine is free. */
struct daemon *daemon_add_disk(struct managed *s, unsigned host);
/* Replaces the disk with an empty one on the same host, so that healing finds a place. */
void daemon_replace_disk(struct daemon *d);
/* Opens the socket of the guests' volume at a running front end. */
void daemon_attach_guests(struct daemon *d);
/* The daemon returns by itself after outage_ns. */
void daemon_crash(struct daemon *d, enum sim_crash how, uint64_t outage_ns);
void daemon_new_address(struct daemon *d);
/* Returns a daemon with this role that is not destroyed. */
struct daemon *daemon_draw(struct managed *s, enum node_role role);
/* Returns a manager that runs and believes that it leads, or else any manager. */
struct daemon *daemon_leader(struct managed *s);
struct daemon *daemon_of_member(struct managed *s, const struct uuid *member); /* May be NULL. */
struct daemon *daemon_of_host(struct managed *s, const char *host);            /* May be NULL. */
bool daemon_is_in_cluster(const struct daemon *d);
/* Ends all outages of daemons and links. */
void daemons_end_outages(struct managed *s);

/* ---- checker.c ---- */

void checker_start(struct managed *s);
struct group *checker_catalog(const struct managed *s); /* The newest catalog, or NULL. */
/* Returns NULL for a catalog and for a further group. */
struct user_volume *checker_volume_of(struct managed *s, const struct group *g);
/* Returns true for the newest catalog, and for the listed groups of a live volume that was not
 * deleted by force. */
bool checker_must_survive(struct managed *s, const struct group *g);
/* Returns true if a member has left the group, and no manager has ordered its drop. */
bool checker_keeps_former_member(const struct group *g);
/* Counts the voters that are durable, were not dropped, and are on a disk that still exists. */
unsigned checker_count_existing(struct managed *s, const struct group *g);
/* Returns false once a connection with this admission is certain to have been fenced. */
bool checker_may_write(const struct group *g, const struct admission *a);

/* ---- operator.c ---- */

/* Sends a request, such as "GET /v1/status", and waits. It takes the reference to `body`. Returns
 * the body of a successful reply, or NULL. */
json_t *operator_ask(struct managed *s, json_t *body, const char *format, ...) PRINTF_LIKE(3, 4);
/* Like operator_ask(), but it does not wait. The response is valid when *done is set. */
struct operator_call {
    const bool *done;
    const struct api_response *response;
};
struct operator_call operator_send(struct managed *s, json_t *body, const char *format, ...)
    PRINTF_LIKE(3, 4);
/* Completes the body that creates v, and returns it. In a run with coded volumes, it chooses the
 * redundancy. It turns the writer's lock off, because several client hosts write to each volume. */
json_t *operator_complete_body(struct managed *s, const struct user_volume *v, json_t *body);
/* Each function sends one request and does not wait. */
void operator_create(struct managed *s);
void operator_act(struct managed *s);
/* Asks for a volume with a new name, and waits. It has room for clients_fill() with so many blocks.
 * Returns NULL if the run has too many volumes. */
struct user_volume *operator_create_now(struct managed *s, unsigned filled_blocks);
/* Returns true if the status has a problem with this code or subject, or no manager answers. */
/* For the key "advice", `value` is a part of the text. */
bool operator_sees_problem(struct managed *s, const char *key, const char *value);
/* Sets the settings of the simulation. Returns false if the request failed. */
bool operator_configure(struct managed *s);
/* Removes a disk that is dead or empty. Returns false if the leader refuses. */
bool operator_remove_disk(struct managed *s, const char *id);
/* Does what the status advises: removes lost disks and orphans, and ends drains and maintenance. */
void operator_clean_up(struct managed *s);

/* ---- clients.c ---- */

void clients_start(struct managed *s);
/* Makes the clients work hard on the volume in focus for so long. */
void clients_hurry(struct managed *s, uint64_t ns);
void clients_stop(struct managed *s);
void clients_resume(struct managed *s);
/* Writes new blocks after the bulk blocks, until there are so many. Returns false if that fails. */
bool clients_fill(struct managed *s, struct user_volume *v, unsigned n_blocks);
/* Reads the whole volume through a front end, and checks it. */
void clients_verify(struct managed *s, struct user_volume *v);

/* ---- family.c ---- */

void family_start(struct managed *s);
void family_act(struct managed *s);
void family_check_end(struct managed *s);

/* ---- writers.c ---- */

/* Takes the place of the random actions of a run. */
void writers_play(struct managed *s);
void writers_check_end(struct managed *s);

/* ---- copies.c ---- */

/* A machine and its copy race for a new volume of a healthy cluster. It must be the last step. */
void copies_play(struct managed *s);

/* ---- hypervisors.c ---- */

/* Hosts attach a new volume of a healthy cluster, and are fenced. It must be the last step. */
void hypervisors_play(struct managed *s);

/* ---- last_copy.c ---- */

/* Takes the place of the random actions of a run. */
void last_copy_play(struct managed *s);

/* ---- lasting.c ---- */

/* Injects faults that never end into a healthy cluster, and waits until it has healed. */
void lasting_play(struct managed *s);
/* Returns true if a missing voter fits on the disk only after a purge of the trash. */
bool lasting_needs_purge(const struct daemon *disk);
/* Returns true if only a replaced disk may have some block of the volume intact. */
bool lasting_awaits_former_member(struct managed *s, const struct user_volume *v);

/* ---- locality.c ---- */

/* A new volume of a healthy cluster must follow its user. It must be the last step. */
void locality_play(struct managed *s);

/* ---- trash.c ---- */

/* Returns the bytes of all deleted volumes on the disk. */
uint64_t trash_bytes_on(const struct daemon *disk);
/* Sets purge_helps_ns of the volumes whose space this disk needs now. */
void trash_watch(const struct daemon *disk);

/* ---- witness.c ---- */

bool witness_only(const struct daemon *disk);
unsigned witness_count_data_hosts(struct managed *s);
void witness_set_replicas(struct managed *s, struct user_volume *v, int n);
/* Asks for another number of replicas, unless the volume might not survive that. */
void witness_convert(struct managed *s, struct user_volume *v);
/* Returns true if the volume has a single copy, and that disk may be failing its reads now. */
bool witness_only_copy_fails(struct managed *s, const struct user_volume *v);
/* These functions return NULL, or say what is wrong. */
const char *witness_check_roles(struct managed *s, const struct group *g,
                                const struct membership *old);
const char *witness_check_end(struct managed *s, const struct group *g);
/* A copy of a new volume leaves a healthy cluster, and the operator takes a way out of T7. */
void witness_play(struct managed *s);

/* ---- pins.c ---- */

/* It is called after the checker has learned the message's memberships. */
void pins_on_message(struct managed *s, const struct msg *m);
/* Returns NULL, or says what work on the volume is unfinished. */
const char *pins_check_end(const struct managed *s, const struct group *g);

/* ---- faults.c ---- */

void managed_faults_start(struct managed *s);
/* Injects a fault of the control plane. */
void managed_fault(struct managed *s);
/* Interrupts a daemon for a while, now or at its next command. No data is damaged. */
void managed_disturb(struct managed *s);
/* Injects a few faults of tests/sim/faults/, while the clients are busy. */
void managed_data_faults(struct managed *s);
/* Does nothing if a volume that must survive could lose its majority. */
void managed_destroy_disk(struct managed *s, struct daemon *d);
/* Returns true if no disk has damage, and no group has a voter that has lost its data. */
bool managed_is_undamaged(struct managed *s);
void managed_rebuild_catalog(struct managed *s);
void managed_spring_trap(struct managed *s, const char *sender);

#endif
