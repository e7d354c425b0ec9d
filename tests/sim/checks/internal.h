/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The state that the checkers share. A ck_group holds the proposed and the chosen log of one group.
 * A ck_disk holds the durable state of one shard of one disk. A ck_view joins the two: it is one
 * member, as its disk and its messages show it.
 */
#ifndef QBD_TESTS_SIM_CHECKS_INTERNAL_H
#define QBD_TESTS_SIM_CHECKS_INTERNAL_H

#include "base/proto/format.h"
#include "replica/store/common/util.h"
#include "tests/sim/checks/checks.h"
#include "tests/sim/checks/image.h"
#include "tests/sim/checks/model.h"
#include "tests/sim/invariants/invariants.h"
#include "tests/sim/peek.h"

#define CK_STREAMS 1024u
#define CK_ASKED 1024u
#define CK_MEMBERS 64u       /* Of one group in a whole run. */
#define CK_UNSEEN UINT64_MAX /* The value is chosen, but no readable log has it. */

/* An encoded entry in a message or in a WAL. */
struct ck_entry {
    struct entry_format f;
    uint64_t key; /* What the encoding has in place of f.group. */
    struct ballot e;
    const uint8_t *data; /* encoded, unaligned */
    uint32_t bytes;
    uint64_t hash; /* Of the whole entry. */
};

/* The value that was proposed under the name (slot, e). */
struct ck_name {
    struct ck_name *next; /* of the same slot */
    uint64_t hash;
    uint32_t ballot;  /* index */
    uint64_t durable; /* One bit for each replica whose log has ever had it durably. */
    uint32_t bytes;
    uint8_t data[];
};

struct ck_slot {
    struct ck_name *names;
    uint64_t chosen;        /* The hash of the chosen value, CK_UNSEEN, or 0. */
    uint32_t chosen_ballot; /* The first ballot under which it was chosen. */
    uint64_t write; /* A hash of the range and data of a chosen WRITE of several blocks, or 0. */
};

struct ck_ballot {
    struct ballot b;
    uint64_t session_slot; /* of its session start; 0: none proposed yet */
    bool session_chosen, released;
    /* The last slot that each complete disk has acknowledged. A later promise does not lower it. */
    uint64_t acked[CK_MEMBERS];
    uint64_t promised; /* One bit for each disk that was complete when it promised this ballot. */
    /* The slot of the last membership that was sent under this ballot, or 0. */
    uint64_t member_slot;
    struct membership member;
    /* The hashes of the entries sent under this ballot, from slot `first` on. 0 means not sent. */
    uint64_t first, n_sent, cap_sent;
    uint64_t *sent;
    uint64_t next_at_open; /* The proposer's next slot when it last opened a stream. */
    /* The remaining fields are for a further group (wide.c). */
    uint64_t lead_session; /* The slot at which its holder has taken over the lead group, or 0. */
    /* The proposer's next slot at the lead group's last snapshot or rollback, and its last new
     * token. */
    uint64_t next_at_cut, next_at_token;
    uint64_t next_at_takeover; /* The same when another holder got the lead group, or 0. */
    bool has_read_since_token;
};

enum ck_known { CK_UNKNOWN, CK_KNOWN };

struct ck_view_slot {
    uint64_t hash; /* 0: never seen, or gone with damage */
    uint64_t lsn;  /* of the batch that holds its newest record */
};

enum ck_use { CK_DATA, CK_MAP };

/* The last use of a place by a durable checkpoint header. */
struct ck_owner {
    uint64_t checkpoint;          /* 0 if no checkpoint header has used the place. */
    const struct ck_view *member; /* For data. It is NULL if the member is unknown. */
    uint64_t block;
    struct pointer pointer;
    uint32_t audit; /* The number of the audit that found this use. */
    enum ck_use use;
};

/* Whose value a slab holds that a record in the WAL refers to (docs/internals/large-writes.md). */
struct ck_reference {
    const struct ck_view *member;
    uint64_t slot, hash;       /* of the entry; 0: none */
    struct block_range blocks; /* Of the entry. */
    uint32_t index;            /* Of the slab's first block in the entry's payload. */
};

/* A request to a member. */
struct ck_request {
    uint32_t conn; /* On which the reply is sent. */
    uint64_t cookie;
    uint64_t open_until; /* The count of messages at the reply, or UINT64_MAX before it. */
};

struct ck_holding {
    struct ck_view *member;
    struct model_fragment fragment;
    struct pointer data, page[3]; /* A read of the data needs these pages of the map. */
    unsigned supplied;            /* One bit for each position that some disk can still read. */
};

/* The data blocks of one durable checkpoint header (deletions.c). */
struct ck_holdings {
    struct ck_holding *at;
    uint32_t n, cap;
    struct pointer path[IMAGE_BLOCK + 1]; /* The pointers above the last item, by their level. */
};

struct ck_disk {
    struct checks *ck;
    const struct machine *node;
    const struct sim_shard *shard;
    unsigned number;       /* The machine's count of disks when it got this one. */
    struct ck_view *views; /* The newest member of each group. */
    struct sim_disk *wal, *meta;
    uint64_t wal_bytes;
    uint8_t salt[16];
    /* All batches below `lsn` are durable and have been read. */
    uint64_t lsn, seq, prev_lsn;
    uint32_t prev_crc;
    uint64_t incarnation, start_lsn;
    /* The newest durable checkpoint header that has been audited. */
    uint64_t durable_checkpoint, checkpoint_tail_lsn;
    struct ck_owner *owner; /* For each place. */
    uint32_t n_owners, audits;
    /* Of that checkpoint header, and of the one that is being audited. */
    struct ck_holdings held, audited;
    struct ck_reference *reference; /* For each slab, the newest record that refers to it. */
    uint32_t n_references;
    unsigned starts;
    bool want_start;  /* The running process's START batch has not been read yet. */
    bool damaged;     /* Durable data may be lost, so missing data proves nothing. */
    bool gone;        /* The disk was removed, or `lost` is set. */
    const char *lost; /* How it has lost durable state, or NULL. */
};

struct ck_view {
    struct ck_view *next; /* On the same disk. */
    struct ck_group *group;
    struct ck_disk *disk;
    const struct machine *node;
    unsigned index; /* In the group's arrays and masks. */
    struct uuid identity;
    uint64_t key; /* From member_key(). */

    /* The state according to the durable WAL and checkpoint header. */
    bool dropped, replaced;
    uint64_t created_lsn;
    /* From its CREATE, or NULL. A late founder gets the voters and the size of its time (M25). */
    struct membership *founded;
    uint64_t earliest_lsn; /* A group page that was created earlier belongs to a predecessor. */
    struct ballot promised;
    uint64_t promised_lsn, max_lease_ns;
    uint64_t last, commit;
    struct ck_view_slot *slot;
    uint64_t cap_slots;
    uint64_t agreed;       /* The slots through this one equal the chosen log. */
    uint64_t resync_start; /* The log begins here. Earlier data came from a resync. */
    /* The checkpoint header or a record demands a resync. */
    bool checkpoint_incomplete, record_incomplete;
    bool told; /* The process knows that this record is durable. */
    uint64_t checkpoint_applied, record_slot;
    /* A resync has begun, and the blocks are exact only through checkpoint_since. */
    bool checkpoint_resyncs;
    uint64_t checkpoint_since;
    bool checkpoint_lacks_blocks; /* No source of its resync could read them (V5). */
    /* Present or stale in the last audit. The second bitmap is of the temporary fragments. */
    uint64_t audited_chunks[2][REGION_CHUNKS / 64];

    /* The state according to the messages. */
    struct ballot answered; /* The highest ballot of its promises and acknowledgements. */
    struct ballot ack;
    uint64_t ack_through;
    uint64_t ack_checked;  /* The slots through this one equal the log of `ack`. */
    struct log_pos opened; /* The start of its last stream. */
    struct ballot opened_ballot;
    uint32_t stream_conn; /* The connection of that stream, or 0 if its state is unknown. */
    uint64_t catchups, catchups_at_open;
    uint64_t caught_up_at;                         /* The count of messages at its last CATCHUP. */
    struct ck_request reader[MODEL_SNAPSHOTS_MAX]; /* The last request for each snapshot. */
    struct ck_request drop;
    uint64_t verify_id;   /* Of the last VERIFY that has named it as a former member. */
    uint64_t evidence_ns; /* When that verification began, or else when its drop was ordered. */
};

struct ck_stream {
    uint32_t conn;
    uint32_t have, need;          /* The received and the total bytes of header and body. */
    uint32_t skip;                /* The payload bytes that remain to be skipped. */
    bool foreign;                 /* not our protocol */
    const struct machine *node;   /* The replica that has accepted the connection. */
    const struct machine *sender; /* NULL unless a replica sends. */
    uint8_t *buf;
    uint32_t cap;
};

/* A READ in flight. */
struct ck_asked {
    uint64_t cookie, group, watermark;
    struct uuid snapshot;
    uint32_t conn; /* The answering end of the connection. */
};

/* The last OPEN of a connection. */
struct ck_open {
    uint32_t conn; /* The answering end of the connection. */
    struct ballot b;
    struct log_pos at;
    uint64_t sent_at; /* The count of messages at that time. */
    bool answered;
};

/* Which front ends have proposed a block with this checksum. */
struct ck_crc {
    uint64_t group; /* 0 if several groups have such a block. */
    uint32_t crc;
    uint32_t slot : 30;     /* The lowest slot, or 0 if the element is free. */
    uint32_t like_page : 1; /* Such a block looks like a page of a map or of a table. */
};

struct ck_group {
    struct ck_group *next;
    struct checks *checks;
    struct cluster *cluster;
    uint64_t id;
    bool is_private; /* See groups.c. */
    bool forked;     /* `qbd recover` was attempted, which gives up agreement on purpose. */
    struct model *model;
    struct ck_view *view[CK_MEMBERS];
    unsigned n_views;
    struct ck_members {
        struct membership m;
        uint32_t ballot; /* The index of the ballot that has chosen it. */
    } * members;         /* The first membership, and then the chosen ones. */
    uint32_t n_members, cap_members;
    struct ck_ballot **ballot;
    uint32_t n_ballots, cap_ballots, last_ballot;
    struct ck_slot *slot;
    uint64_t cap_slots;
    uint64_t chosen_through, names_floor;
    /* The highest slot that any process has treated as stable, by ck_position(). */
    uint64_t stable[POSITION_PARITY + 1];
    bool has_new_fragments; /* A checkpoint or the voters have changed since the last sample. */
    struct ballot serving;  /* The highest ballot whose session start is chosen. */
    uint64_t forced_until_ns;
    struct ck_open *open;
    uint32_t n_open, cap_open;
    /* For a further group: the newest holder in its log, and the change number of the lead
     * group's last cut. */
    uint64_t lead_session, cut_change_number;
    /* The chunks whose map was ever damaged on some member, by their index in the region. */
    uint64_t damaged_maps[REGION_CHUNKS / 64];
};

struct checks {
    struct cluster *cluster;
    bool over;
    uint64_t n_messages;
    uint64_t damaged_ns; /* The last call of checks_damage(). */
    struct ck_stream stream[CK_STREAMS];
    struct ck_disk *disk[SIM_NODES_MAX][SIM_SHARDS]; /* The newest of each machine, or NULL. */
    struct ck_group *volumes;                        /* All groups that are not private. */
    struct ck_group *first;                          /* SIM_GROUP, or NULL in a managed cluster. */
    struct models models;
    struct ck_crc *by_crc;
    uint32_t n_by_crc, cap_by_crc;
    struct ck_asked asked[CK_ASKED];
    _Alignas(8) uint8_t desc[128u << 10];
    struct invariants invariants;
};

#define LLU(x) ((unsigned long long)(x))
#define CK_FAIL(ck, ...) cluster_fail((ck)->cluster, "check: " __VA_ARGS__)
#define GROUP_FAIL(grp, fmt, ...)                                                        \
    CK_FAIL(grp, "%s (%llu): " fmt, (grp)->model->membership.label.name, LLU((grp)->id), \
            __VA_ARGS__)
#define VIEW_FAIL(v, fmt, ...) GROUP_FAIL((v)->group, "%s: " fmt, (v)->node->host, __VA_ARGS__)
#define DISK_FAIL(disk, fmt, ...) CK_FAIL((disk)->ck, "%s: " fmt, (disk)->node->host, __VA_ARGS__)

#define ck_for_each_view(v, disk) for (struct ck_view *v = (disk)->views; v; v = v->next)

static inline bool ck_is_gone(const struct ck_view *v)
{
    return v->replaced || v->disk->gone;
}

/* Returns POSITION_COPY for all members of a group that is not coded. */
static inline unsigned ck_position(const struct ck_group *grp, const struct uuid *member)
{
    return model_fragment(grp->model, member, 0).position;
}

/* Returns true if the rules of consensus apply. A private group has no replica to survive damage.
 * EXEMPT(recovery), EXEMPT(single_copy)
 */
static inline bool ck_is_followed(const struct ck_view *v)
{
    return v && !v->group->forked && !(v->group->is_private && v->disk->damaged);
}

/* A forced takeover and a stopped clock both break the promise of a lease. EXEMPT(broken_lease) */
static inline bool ck_leases_hold(const struct ck_group *grp)
{
    return sim_now(grp->cluster->world) >=
           max_u64(grp->forced_until_ns, grp->cluster->false_leases_until_ns);
}

/* ---- checks.c ---- */
bool ck_has_snapshots(const struct checks *ck);

/* ---- groups.c ---- */
struct ck_disk *ck_disk_of(struct checks *ck, const struct sim_shard *shard);
/* Adds the group if it is new. Returns NULL for a private group. */
struct ck_group *ck_note_volume(struct checks *ck, uint64_t id, const struct membership *m,
                                uint64_t size_blocks);
void ck_member_created(struct ck_disk *disk, const struct wal_group *g, uint64_t lsn);
/* Returns the connection's element, or a new one that is all zero. */
struct ck_open *ck_open_of(struct ck_group *grp, uint32_t conn);
/* These functions return NULL if they find nothing. */
struct ck_group *ck_find_volume(const struct checks *ck, uint64_t id);
struct ck_view *ck_view_on(const struct ck_disk *disk, uint64_t key);
struct ck_view *ck_view_of_page(const struct ck_disk *disk, const struct group_page *g);
struct ck_view *ck_view_of_sender(struct ck_disk *disk, uint64_t key);

/* ---- slots.c ---- */
bool ck_entry_parse(const uint8_t *p, size_t len, struct ck_entry *ret);
struct ck_slot *ck_slot(struct ck_group *grp, uint64_t slot);
uint32_t ck_ballot_index(struct ck_group *grp, const struct ballot *b);
struct ck_ballot *ck_ballot(struct ck_group *grp, const struct ballot *b);
/* Returns the hash of the entry that the ballot's proposer has sent for the slot, or 0. */
uint64_t ck_sent(const struct ck_ballot *b, uint64_t slot);
/* Returns NULL if the entry was never proposed, or is forgotten (slot <= names_floor). */
struct ck_name *ck_name_find(struct ck_group *grp, const struct ck_entry *e);
/* Records an entry that is sent under ballot b. The run fails if b cannot have this entry. */
void ck_proposed(struct ck_group *grp, const struct ck_entry *e, const struct ballot *b);
/* Checks that an entry that a replica sends or logs was proposed with these contents. */
struct ck_name *ck_seen(struct ck_group *grp, const struct ck_entry *e, const char *who,
                        const char *what);
/* Slot chosen_through + 1 is chosen. */
void ck_choose(struct ck_group *grp, uint64_t slot, uint64_t hash, uint32_t ballot);
/* The block's checksum at an applied slot. */
enum ck_known ck_block_at(const struct ck_group *grp, struct model_fragment f, uint64_t slot,
                          uint32_t *ret_crc);

/* ---- members.c ---- */
/* These functions return the newest chosen membership, and a later one in the log of b's proposer,
 * or NULL. */
const struct membership *ck_members(const struct ck_group *grp);
const struct membership *ck_members_open(const struct ck_group *grp, const struct ck_ballot *b);
/* Returns true if the disks in `mask` are a quorum for this ballot's proposer. */
bool ck_is_quorum(const struct ck_group *grp, const struct ck_ballot *b, uint64_t mask);
/* The highest slot through which a quorum acknowledged. */
uint64_t ck_quorum_acked(const struct ck_group *grp, const struct ck_ballot *b);
/* These functions are called when a membership entry is sent, first proposed, and chosen. */
void ck_member_sent(struct ck_ballot *b, const struct ck_entry *e);
void ck_member_proposed(struct ck_group *grp, const char *host, const struct ck_entry *e);
void ck_member_chosen(struct ck_group *grp, uint64_t slot, const uint8_t *data, uint32_t bytes,
                      uint32_t ballot);
/* Checks that the blocks of a chosen entry lie within the volume's size at that slot (S1, S3). */
void ck_range_chosen(struct ck_group *grp, const struct entry_format *f);
/*
 * A checkpoint header has the voters as of its applied position (ST1), also after a resync begins.
 */
void ck_members_kept(struct ck_view *v, const struct group_page *g);
/* Checks that a quorum has promised ballot b before its session start is proposed (P2). */
void ck_session_proposed(struct ck_group *grp, const char *host, const struct ck_ballot *b);

/* ---- resync.c ---- */
/* Returns true if the durable state demands a resync (docs/internals/resync.md "State"). */
bool ck_is_incomplete(struct ck_view *v);
/* Checks a replica's claim to be complete or incomplete. */
void ck_says_complete(struct ck_view *v, uint32_t needs_resync, const char *what);
/* The blocks that it serves to peers for a resync or a repair. */
void ck_serves(struct ck_view *v, const struct wire_header *h, const uint8_t *body);

/* ---- wal.c ---- */
/* Reads the WAL batches that have become durable. */
void ck_advance(struct ck_disk *disk);
/* Notes that a replica's process is active. Its START batch must be durable before it answers. */
void ck_note_process(struct ck_disk *disk);
void ck_require_start(struct ck_disk *disk, const char *what);
/* A batch is about to be written. */
void ck_wal_written(struct ck_disk *disk, const uint8_t *data, uint64_t len);
/* Looks whether there is a newer durable checkpoint header. */
void ck_look_at_checkpoint(struct ck_disk *disk);
/* Compares the replica's log with the chosen entries. If they differ, it fails the run and returns
 * false. */
bool ck_view_agree(struct ck_view *v, uint64_t through, const char *what);
static inline uint64_t ck_view_hash(const struct ck_view *v, uint64_t slot)
{
    return slot > 0 && slot <= v->last ? v->slot[slot].hash : 0;
}

/* ---- messages.c ---- */
/* Checks one frame that a host sends. `body` must be aligned. */
void ck_message(struct checks *ck, const char *host, const struct ck_stream *s,
                const struct wire_header *h, const uint8_t *body);
/* Its slot is chosen. */
void ck_committed_is_chosen(struct ck_view *v, uint64_t slot, const char *what);
static inline struct ballot ck_ballot_of(const struct wire_header *h)
{
    struct ballot b = {.counter = h->ballot_round};
    memcpy(b.proposer.b, h->ballot_proposer, 16);
    return b;
}
bool ck_any_damaged(const struct ck_group *grp);

/* ---- reads.c ---- */
void ck_note_read(struct ck_group *grp, uint32_t conn, const struct wire_header *h,
                  const struct wire_read *r);
/* A request to v, which may be NULL, says that `slot` is committed. */
void ck_note_reader(struct ck_view *v, uint32_t conn, const struct wire_header *h, uint64_t slot);
/* Returns true if a reader of the snapshot in `slot` may have reached the replica after the message
 * with the number `since`. */
bool ck_reader_came(const struct ck_view *v, uint64_t slot, uint64_t since);
/* Accepts any message of a replica. */
void ck_answers_read(struct ck_view *v, uint32_t conn, const struct wire_header *h,
                     const uint8_t *body);

/* ---- frontend.c ---- */
/* `to` is the receiving member, or NULL. */
/* Returns false unless the frame is an ACCEPT or a CHAINED with a valid entry. */
bool ck_parse_proposal(const struct wire_header *h, const uint8_t *body, struct ck_entry *ret);
void ck_from_frontend(struct ck_group *grp, struct ck_view *to, const char *host, uint32_t conn,
                      const struct wire_header *h, const uint8_t *body);

/* ---- wide.c ---- */
/* `f` is the sender, or NULL if that is no front end. */
void ck_wide_sent(struct ck_group *grp, const struct frontend *f, const struct wire_header *h,
                  const uint8_t *body);
/* The model has applied an entry, which ballot b has proposed first. */
void ck_wide_chosen(struct ck_group *grp, const struct ck_ballot *b, const struct entry_format *f);

/* ---- witness.c ---- */
/* Checks that every data voter beside a witness is durably exact through the stable slot. */
void ck_check_copies(struct ck_group *grp, const char *when);
void ck_note_stable(struct ck_group *grp, const struct uuid *member, uint64_t slot,
                    const char *when);
/* Checks a member's empty entry, and gives it the hash of the entry that it stands for. */
void ck_resolve_empty(struct ck_group *grp, const struct uuid *member, struct ck_entry *e);
/* Checks the membership that has just been chosen. */
void ck_check_roles(struct ck_group *grp);

/* ---- fragments.c ---- */

/* Gives an entry from a coded member's WAL the hash of the entry that it decodes to. */
void ck_resolve_split(const struct ck_view *v, struct ck_entry *e);
/* Checks the membership that has just been chosen. */
void ck_check_positions(struct ck_group *grp);
/* Checks that the superblock has the format level of a new coded member. */
void ck_check_level(const struct ck_view *v);
/* Checks that any two voters can decode each view from their durable state. */
void ck_sample_fragments(struct ck_group *grp);

/* ---- audit.c ---- */
/* Checks a durable checkpoint header and notes what it uses each place for. It reads a sample of
 * the data, or all data if `thorough` is true. */
void ck_audit_checkpoint(struct ck_disk *disk, const struct root *r, bool thorough);
void ck_audit_disk(struct ck_disk *disk);

/* ---- deletions.c ---- */
/* The audit passes each item of a checkpoint header, and then has the checkpoint header compared
 * with the previous one. `member` is NULL for a dropped member, and for one that the checkers do
 * not follow. */
void ck_note_holding(struct ck_holdings *h, struct ck_view *member, const struct image_item *item);
/* Returns the version that the block had at its birth, or NULL. */
struct model_version *ck_version_of(const struct ck_holding *h);
void ck_check_deletions(struct ck_disk *disk);
void ck_note_verify(struct ck_group *grp, const struct verify_request *order);

/* ---- disk.c ---- */
void ck_note_crcs(struct checks *ck, const struct ck_entry *e);
/* Notes the contents of a proposed block, after ck_note_crcs(). */
void ck_note_block(struct checks *ck, uint32_t crc, const uint8_t *data);
/* The pointer is valid until the next call. */
struct ck_owner *ck_owner(struct ck_disk *disk, uint64_t place);
/* A durable record refers to the slab. */
void ck_refer(struct ck_view *v, uint32_t slab, const struct ck_entry *e, uint32_t index);
void ck_refer_no_more(struct ck_view *v, uint64_t slot);
void ck_extent_written(struct ck_disk *disk, const struct sim_disk *d, uint64_t off,
                       const uint8_t *data, uint64_t len, unsigned flags);
void ck_extent_discarded(struct ck_disk *disk, const struct sim_disk *d, uint64_t off,
                         uint64_t len);

/* ---- steps.c ---- */
/* For sim_after_steps(). `user` is the struct checks. */
void ck_after_step(void *user, struct sim_reactor *r);

/* ---- memory.c ---- */
void ck_sample_memory(struct checks *ck);
/* Checks that WAL space is reused only up to the tail of the durable checkpoint. */
void ck_sample_tail(struct ck_disk *disk);
/* Checks that the replicas have granted the leases that the front ends rely on. */
void ck_sample_leases(struct ck_group *grp);

#endif
