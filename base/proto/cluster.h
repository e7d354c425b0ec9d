/* SPDX-License-Identifier: Apache-2.0 */
/* The bodies of the messages that manage a cluster (docs/internals/cluster.md).
 *
 * Each struct is also the byte layout on the wire. A text is NUL-terminated and free of control
 * characters. The encoder pads it with NULs. Reserved fields are zero. */
#ifndef QBD_BASE_PROTO_CLUSTER_H
#define QBD_BASE_PROTO_CLUSTER_H

#include "base/proto/msg.h"
#include "base/proto/traffic.h"

/* Returns the shard that handles a request. The first shard handles those about the whole disk. */
static inline unsigned shard_of_message(uint16_t type, uint64_t group, unsigned n_shards)
{
    bool whole_disk =
        type == MSG_STATUS || type == MSG_SCRUB || type == MSG_BOOK || type == MSG_FIND;
    return whole_disk ? 0 : shard_of_group(group, n_shards);
}

/* ---- BOOK: any daemon or tool asks any daemon for its address book ---- */

enum node_flag {
    NODE_REMOVED = 1, /* The node has left the cluster. This is final. */
};

enum principal_role {
    PRINCIPAL_NONE,
    PRINCIPAL_NBD, /* An NBD client that has not joined. It has no role in the API. */
    PRINCIPAL_CLIENT,
    PRINCIPAL_STORAGE,
    PRINCIPAL_MANAGER,
};

#define PRINCIPAL_TIME_MAX_S (UINT64_C(1) << 40)

/* The record of a host or of an NBD client (base/rpc/principal.h). */
struct principal {
    uint8_t key[32];           /* The SHA-256 hash of its SubjectPublicKeyInfo (RFC 5280). */
    uint64_t role;             /* enum principal_role. It can only rise. */
    uint64_t life_s;           /* The life of each new certificate. */
    uint64_t expires_s;        /* Of the certificate that it uses, since the epoch. */
    char rack[NAME_MAX_BYTES]; /* The rack with which a host has joined, or "". */
};

/* One daemon, or with ROLE_TOOL one principal. A principal has no addresses, and its `host` is
 * empty unless it is a host. */
struct node {
    struct uuid identity;          /* For a replica, the identity of its disk. */
    uint64_t version;              /* The daemon raises it whenever it changes its entry. */
    uint16_t role;                 /* enum node_role */
    uint16_t flags;                /* enum node_flag */
    uint16_t level_min, level_max; /* The format levels that its build supports. */
    char name[NAME_MAX_BYTES];
    char host[NAME_MAX_BYTES];
    char address[ADDRESS_MAX_BYTES]; /* Where it speaks this protocol. */
    /* A front end's NBD address, a manager's API address, or "". */
    char client_address[ADDRESS_MAX_BYTES];
    struct principal principal; /* All zero for a daemon. */
};
static_assert(sizeof(struct node) == 504, "node has no padding");

static inline bool node_is_principal(const struct node *n)
{
    return n->role == ROLE_TOOL;
}

#define NODE_VERSION_MAX ((uint64_t)INT64_MAX)
void node_make_canonical(struct node *n); /* Pads its texts with NULs. */
bool node_is_valid(const struct node *n);

/* The combined effect of the settings require-tls and encrypt-data. */
enum tls_scope {
    TLS_SCOPE_HOSTS,   /* All connections between the daemons of different hosts use TLS. */
    TLS_SCOPE_ALL,     /* NBD clients must use it too. */
    TLS_SCOPE_CONTROL, /* Data connections use it only for the handshake and HELLO. */
};

/* The settings that all daemons need. The higher (generation, version) replaces the lower. */
struct cluster_settings {
    uint64_t generation; /* That of the catalog which holds the settings. */
    uint64_t version;
    /* The bounds of a replica's resync rate. 0 selects the default. */
    uint64_t resync_floor_bytes_per_s, resync_ceiling_bytes_per_s;
    uint32_t lease_ms;
    uint16_t level;
    uint16_t require_tls; /* enum tls_scope */
};
static_assert(sizeof(struct cluster_settings) == 40, "cluster_settings has no padding");

bool cluster_settings_are_valid(const struct cluster_settings *s);

struct book_request {
    struct node sender; /* All zero from a tool. A manager may also announce a principal. */
    uint64_t digest;    /* Of the sender's book. If it is equal, the reply lists no nodes. */
    uint64_t first;     /* The index of the first node to list. */
};

#define BOOK_REPLY_NODES 128u
struct book_reply {
    struct cluster_settings settings;
    uint32_t n;
    uint32_t more; /* 1 if further nodes follow those listed. */
    struct node node[];
};

/* ---- INVENTORY: a manager or a tool asks one shard of a disk for its members ---- */

enum member_flag {
    MEMBER_COMPLETE = 1 << 0,    /* It needs no resync. */
    MEMBER_BEHIND = 1 << 1,      /* It lacks committed entries, or has a LOST value. */
    MEMBER_IN_STREAM = 1 << 2,   /* A holder streams entries to it. */
    MEMBER_CHANGING = 1 << 3,    /* Its log has an uncommitted membership. */
    MEMBER_QUARANTINED = 1 << 4, /* It keeps its data, but answers "unknown". */
    MEMBER_DIVERGED = 1 << 5,    /* Other voters contradict its log, and it does not vote (D3). */
    MEMBER_UNUSED = 1 << 6,      /* Its log has never had anything but session starts. */
    /* It or a front end's report has a fault to describe. STATUS for this group has the text. */
    MEMBER_HAS_PROBLEM = 1 << 7,
    MEMBER_DROPPED = 1 << 8, /* The shard no longer has it. `group` is its member_key(). */
    /* With MEMBER_HAS_PROBLEM: a front end reports that requests wait or fail. */
    MEMBER_CLIENTS_WAIT = 1 << 9,
    /* A front end with clients has stopped reporting. That is harmless if it has restarted. */
    MEMBER_FRONTEND_SILENT = 1 << 10,
    /* A witness or a member of a coded group keeps blocks for its peers until
     * a holder announces a higher stable slot (T11). */
    MEMBER_AWAITS_STABLE = 1 << 11,
    /* It cannot read some blocks, and no member that it could ask has supplied them. */
    MEMBER_LACKS_BLOCKS = 1 << 12,
    /* It is a witness that has left out no block, so a recovery can make it a copy (T12). */
    MEMBER_CAN_BECOME_COPY = 1 << 13,
    /* It has applied its whole log, and no block has changed since a mirror's newest snapshot. */
    MEMBER_UNCHANGED = 1 << 14,
    /* With MEMBER_BEHIND: its files are copies, so it does not vote until it is proven current. */
    MEMBER_UNPROVEN = 1 << 15,
};

struct member_row {
    uint64_t group;
    struct uuid identity;
    uint32_t flags;          /* enum member_flag */
    uint32_t n_clients;      /* The NBD clients that front ends report. */
    uint64_t durable_slot;   /* The newest membership of which it durably knows the commit. */
    uint64_t commit, last;   /* Slots of its log. */
    uint64_t used_bytes;     /* The volume's present data. */
    uint64_t snapshot_bytes; /* The data that only its snapshots hold. */
    uint32_t n_snapshots, n_pins;
    union {
        uint64_t resync_done_bytes; /* Without MEMBER_COMPLETE. */
        /* With that flag: the temporary fragments of a coded group. used_bytes and snapshot_bytes
         * count the member's own fragments, which are half of the data. */
        uint64_t temporary_bytes;
    };
    uint64_t resync_left_bytes;
    /* The front end that has its lease, or that had it last and did not release it. Else "". */
    char holder[NAME_MAX_BYTES];
    uint32_t leased; /* 1 if that lease has not expired. */
    /* Bit i is set if the holder has recently heard membership.voter[i]. */
    uint32_t voters_heard;
    struct membership membership; /* Committed. size_blocks is never 0. */
};
static_assert(sizeof(struct member_row) == 168 + sizeof(struct membership),
              "member_row has no padding");

static inline uint64_t member_row_resynced_bytes(const struct member_row *row)
{
    return row->flags & MEMBER_COMPLETE ? 0 : row->resync_done_bytes;
}

/* See docs/internals/full-volume.md#space-in-the-trash. */
enum space_notice {
    SPACE_PROMISED = 1, /* The leader will free space on this shard when it becomes nearly full. */
    SPACE_WITHDRAWN = 2,
};
#define SPACE_PROMISE_NS (30 * NS_PER_S) /* A promise outlasts a change of the leader. */

/* The leader tells a shard these facts. A field that is zero changes nothing. */
struct shard_notice {
    uint64_t space;                    /* enum space_notice */
    char disk_class[DISK_CLASS_BYTES]; /* The disk keeps it for the case of a lost catalog. */
};

/* The message's group is the number of the shard. */
struct inventory_request {
    uint64_t epoch, cursor : 63; /* Those of the previous reply, or 0. */
    uint64_t is_routine : 1;     /* The figures of busy members may be 30 s old (W18). */
    /* The newest stamp that the sender has of this shard. The shard checks it before it replies. */
    struct stamp stamp;
    struct shard_notice notice;
};

enum shard_flag {
    SHARD_FULL = 1 << 0,
    SHARD_HAS_PROBLEM = 1 << 1,   /* STATUS has the text. */
    SHARD_STORAGE_LOST = 1 << 2,  /* Its members do not vote. */
    SHARD_WENT_BACK = 1 << 3,     /* The disk has failed the check of a stamp. */
    SHARD_LOG_ABANDONED = 1 << 4, /* Uncommitted entries without a holder fill 1/4 of its log. */
    /* The drop of a member is not durable yet. Listings omit it, but a crash can restore it. */
    SHARD_DROPPING = 1 << 5,
};

struct shard_summary {
    struct stamp stamp;
    /* The identity that the disk gave up because it had gone back in time, or zero. */
    struct uuid former_identity;
    /* The space for volumes, as limited by --capacity and the file system, and its used part. */
    uint64_t capacity_bytes, used_bytes;
    /* The capacity counts only the shard's share of the file system's free space. This counts all.
     */
    uint64_t limit_bytes;
    uint32_t regions, regions_max;
    uint32_t groups, groups_max;
    uint32_t flags; /* enum shard_flag */
    uint32_t n_shards;
    uint64_t resynced_bytes; /* Since the replica started. */
};

/* Tells an operator where a disk is. A text is empty if it is unknown. */
struct drive {
    char directory[176];
    char device[32];
    char serial[80];
    char disk_class[DISK_CLASS_BYTES]; /* The catalog may override it. */
};

#define ROWS_PER_MESSAGE 41u
/* Lists the rows that changed after the request's cursor. `epoch` is the listing id. If it differs
 * from the request's, the listing starts again, and the requester forgets the rows that the new
 * listing lacks. */
struct inventory_reply {
    uint64_t epoch, cursor;
    struct shard_summary shard;
    struct drive drive;
    struct traffic traffic; /* Of the shard, since the replica started. */
    uint32_t n;
    uint32_t more; /* 1 if further rows have changed. */
    struct member_row row[];
};

/* ---- FIND: a front end asks a manager or a disk where a volume is. The answer is a hint. ---- */

/* The message's group is 0. A disk answers for all its shards. */
struct find_request {
    uint64_t group;            /* The group to find, or 0 to find by name. */
    char name[NAME_MAX_BYTES]; /* With neither a group nor a name, any live volumes are listed. */
    uint64_t first; /* In such a listing, the number of volumes to skip. Only a manager does so. */
};

struct found_group {
    uint64_t group;
    struct membership membership; /* The latest that the sender knows. size_blocks is never 0. */
};

struct find_reply {
    uint32_t n; /* At most ROWS_PER_MESSAGE. */
    /* 1 if the sender cannot tell, like a manager that does not lead. */
    uint32_t unsure;
    struct found_group found[];
};

/* ---- COMMAND: a manager asks a front end to open the message's group, or to change it ---- */

/* A command for a further group needs a front end that has its volume open, and otherwise fails
 * with ENOTCONN. It can change only the members, and the label's level and n_replicas. */
enum command_verb {
    /* Holds the volume for a while even without clients. `membership` says where its members are.
     * The reply follows when the front end serves, or knows why it cannot. */
    COMMAND_OPEN = 1,
    /* A compare-and-swap on a volume that the front end holds. `membership` is the wanted state.
     * Its slot and label.recoveries must be those of the committed membership. */
    COMMAND_CHANGE = 2,
    /* The remaining verbs are like a COMMAND_CHANGE that takes a snapshot
     * (docs/internals/snapshots.md#several-volumes). This one only makes all checks. It also serves
     * the dry run of another change. */
    COMMAND_CHECK = 3,
    /* It also pauses the writes. The reply has the pause's ticket in place of job_total_bytes. */
    COMMAND_PAUSE = 4,
    /* Takes the snapshot and ends the pause, whose ticket is in place of table_change.clone. With
     * TABLE_KEEP, it only ends the pause, and answers ECANCELED. */
    COMMAND_RESUME = 5,
};
/* A pause expires unless COMMAND_RESUME arrives in this time. */
#define COMMAND_PAUSE_NS NS_PER_S

enum command_flag {
    COMMAND_FORCE = 1, /* Change the token although writers are connected. */
};

struct group_command {
    uint32_t verb;  /* enum command_verb */
    uint32_t flags; /* enum command_flag */
    struct membership membership;
    /* For COMMAND_CHANGE. The holder sets the label's table_version, rollback_from, rollback_state,
     * change_number, unsettled_from and handled_recoveries. */
    struct table_change table_change;
};

struct command_reply {
    /* 0 or an errno:
     * - ESTALE: the committed membership is not the one that the command names.
     * - EREMOTE: the front end `holder` holds the volume.
     * - ENOTCONN: this front end does not serve the volume.
     * - EUSERS: connected clients prevent the change.
     * - EEXIST, ENOENT, EMLINK, EDQUOT: see table_check(). EMLINK also refuses the deletion of a
     *   volume that has pins, and the flattening of a clone that has snapshots.
     * - EINPROGRESS: a flatten or a rollback prevents the change.
     * - EAGAIN, EBUSY: the command may succeed later.
     * - ETIMEDOUT: the outcome is unknown. After every other error, the membership is unchanged. */
    int32_t error;
    /* The progress of the label's rewrite at this holder. A new holder begins at 0, and quickly
     * passes the finished part. job_error is 0, or the errno of a failure after which the rewrite
     * tries again. EDQUOT means that a rollback with ROLLBACK_RECHECKING needs more than its room.
     */
    int32_t job_error;
    uint64_t job_done_bytes, job_total_bytes;
    char text[DONE_TEXT_BYTES];
    char holder[NAME_MAX_BYTES];
    /* The committed membership, or all zero. If error is 0, a majority durably knows it. */
    struct membership membership;
};

/* ---- MEMBER_COMMAND: a manager asks a disk to remove its member of the message's group ---- */

enum member_verb {
    MEMBER_DROP = 1,
    MEMBER_DROP_UNUSED = 2, /* Refused with ENOTEMPTY unless the member is MEMBER_UNUSED. */
    MEMBER_QUARANTINE = 3,
};

/* The command succeeds without effect if the disk has no member with this identity. It is refused
 * with ESTALE if the member's count of recoveries differs. */
struct member_command {
    uint32_t verb; /* enum member_verb */
    uint32_t recoveries;
    struct uuid identity;
};

/* ---- VERIFY: a manager asks a copy to read all its data (docs/internals/verification.md) ---- */

#define FORMER_MAX 16u

/* The manager repeats the request to get the progress. A member that cannot begin answers NACK. */
struct verify_request {
    uint64_t id; /* It is random and not 0. A new id discards the former result. */
    /* The member must have this count of recoveries, and must have applied this slot. */
    uint64_t slot;
    uint32_t recoveries;
    uint8_t is_urgent; /* Healing may wait for the drop. This may change under the same id. */
    /* The former members, which may supply the blocks that the copy cannot read. Each identity
     * begins like the present one of its disk, which may have changed (docs/internals/stamps.md).
     */
    uint8_t n_former;
    uint16_t same_log; /* Bit i is set if the log of former[i] has not forked from the group's. */
    struct uuid former[FORMER_MAX];
};
static_assert(sizeof(struct verify_request) == 280, "verify_request has no padding");

struct verify_reply {
    uint64_t n_steps; /* Of the whole shard. It rises as long as any verification makes progress. */
    /* The remaining fields describe the last result, and are 0 before the first one. */
    uint64_t unreadable_blocks;
    uint32_t needed; /* Bit i is set if former[i] may have one of those blocks. */
    uint32_t has_result;
};

#endif
