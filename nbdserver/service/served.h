/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Declarations that the files of a service share.
 *
 * - service.c: listeners, starting and stopping.
 * - served.c: opening and releasing volumes.
 * - admission.c: finding, opening and checking the volume that a client has named.
 * - writers.c: the holder's rules that keep abandoned writes from arriving late.
 * - locking.c: the holder's rules for the writer's lock.
 * - lock_changes.c: its part in the managers' commands that concern that lock.
 * - machines.c: the holder's rules by which a credential writes from one machine.
 * - forward.c: the directory of a client host, which replaces admission.c there.
 * - snapshots.c: the exports of snapshots.
 * - commands.c: the managers' commands.
 * - status.c: the answer to STATUS.
 */
#ifndef QBD_NBDSERVER_SERVICE_SERVED_H
#define QBD_NBDSERVER_SERVICE_SERVED_H

#include "base/proto/permit.h"
#include "base/rpc/lookup.h"
#include "nbdserver/volume/common/limiter.h"
#include "nbdserver/service/relay.h"
#include "nbdserver/service/service.h"
#include "nbdserver/volume/snapshot/resolver.h"

/* A relay allows half the burst, so that its requests rarely wait again at the holder. */
#define RELAY_BURST_NS (LIMITER_BURST_NS / 2)

/* The last connection of a writer that was ended on purpose. All zeroes mean "none". */
struct departure {
    uint32_t writer_id;
    uint64_t joined_ns;
};

/* A machine that has ended a connection on purpose while the volume has multi-writer (L9). */
struct farewell {
    struct writer_claim claim; /* Its writer's id is 0 if there is none. */
    bool has_written;
};

/* A machine that has not answered for this long loses its seat to another one that wants it. */
#define MACHINE_SILENCE_NS (10 * NS_PER_S)
/* The status names two machines for this long after the last refusal. */
#define MACHINE_CONFLICT_NS (600 * NS_PER_S)

struct machine_address {
    char s[ADDRESS_MAX_BYTES];
};

/* Two machines that have presented one credential. All zeroes mean "none". */
struct machine_conflict {
    uint64_t at_ns;
    uint64_t token; /* 0 if the credential is a certificate or a key. */
    char credential[NAME_MAX_BYTES];
    struct machine_address owner; /* "" if that machine is not connected. */
    struct machine_address refused;
    bool has_one_boot; /* Both have named the same boot. */
};

/* The holder's knowledge of the machines that have seats (machines.c). */
struct machine_watch {
    uint64_t listens_since_ns; /* It has served without a break since then. */
    uint64_t checked_ns;       /* When that was last found to be so, or 0. */
    uint64_t recorded_ns;      /* When a seat last changed in the label. */
    /* When the owner of each seat was last heard. The last element is that of the lock. */
    uint64_t seen_ns[LABEL_BOOTS_MAX + 1];
    struct machine_conflict conflict;
};

/* A volume that the service has open, as its holder or as a standby. */
struct served_volume {
    struct list link; /* service->volumes or service->closing */
    struct service *service;
    uint64_t group;
    struct volume *volume;
    struct relay relay;
    struct limiter limiter; /* For all its clients at this front end. */
    /* The reasons to keep it open. */
    struct list admissions;
    uint32_t n_clients;  /* The admissions, except those of the standbys' watchers. */
    uint32_t n_commands; /* The unanswered commands. */
    uint64_t client_until_ns, command_until_ns;
    bool is_kept; /* See service_keep_open(). */
    /* When it was last served, here or through the holder, or last had no client that wanted it. */
    uint64_t served_ns;
    /* The search for members that have moved. */
    struct lookup lookup;
    uint64_t next_lookup_ns;
    uint64_t missed_ns; /* The time when a lookup last found no trace of the volume, or 0. */
    /* It was released for another front end. No command opens it again before this time. */
    uint64_t yielded_until_ns;
    bool is_closing, is_closed;
    uint32_t clients_at_stop;
    uint64_t book_digest; /* The digest of the book that admission_drop_removed() has applied. */
    /* The label and the size at the last change of the volume's state. */
    struct label label;
    uint64_t size_bytes;
    uint64_t n_tickets;
    struct departure departure;
    struct farewell farewell;
    struct machine_watch machines;
    /* The requests in the last interval, its length, and the time at which it ended. */
    struct traffic traffic;
    uint64_t read_bytes, written_bytes; /* The sums of all intervals. */
    uint64_t interval_ns, measured_ns;
    /* The standby that should hold the volume, or "", and the time since which that is so. */
    char successor[NAME_MAX_BYTES];
    uint64_t successor_since_ns;
};

/* A client from its first question to the directory until it leaves. */
struct admission {
    /* In service->pending_lookups, or in the admissions of a volume or snapshot. It is in no list
     * while the client migrates to another thread. */
    struct list link;
    struct export_client *client;
    const struct access_policy *policy;
    uint64_t since_ns;
    struct lookup lookup;
    uint64_t next_lookup_ns;
    char cause[120];          /* The reason why the client waits, for messages. */
    bool was_misled;          /* A hint was wrong, so the disks are asked once more. */
    bool needs_manager;       /* Too few disks have answered to tell that the name is unused. */
    struct found_group found; /* Its group is 0 until the volume is found. */
    struct served_volume *volume;
    uint64_t joined_ns;
    uint64_t rival_heard_ns;  /* When the lock's owner first answered after that, or 0 (B2). */
    uint64_t barrier_session; /* The session in which it has retired relay connections, or 0. */
    bool is_claimant;         /* It is admitted for writing, and has a claim. */
    bool was_given_lock;      /* A command has given it the lock, which counts as a write (L5). */
    bool awaits_seat;         /* The label is about to record its machine. */
    bool predates_lock;       /* It was admitted before the cluster had WRITER_LOCK_LEVEL. */
    /* The resolvers fetch the table of a snapshot's volume, or the tables for LIST. */
    struct resolver *resolver;
    uint32_t n_resolvers;
};

static inline const struct label *served_label(const struct served_volume *sv)
{
    return &volume_membership(sv->volume)->label;
}

static inline const struct admission *admission_at(const struct list *link)
{
    return container_of(link, struct admission, link);
}

/* Returns the client of an element of a list of admissions. */
static inline struct export_client *admission_client(struct list *link)
{
    return container_of(link, struct admission, link)->client;
}

/* ---- nbdserver/service/service.c ---- */
/* Returns a relay without a volume that has the service's settings, ready for relay_open(). */
struct relay service_relay(const struct service *s, void (*on_state)(void *, struct relay *),
                           void *user);
/* Returns the errno that keeps new clients out of the front end, or 0. */
int service_accept_error(const struct service *s);
/* Ends service_stop() if all volumes are closed. */
void service_check_stopped(struct service *s);

/* ---- nbdserver/service/served.c ---- */
/* Opens the volume unless it is open. Returns 0, or logs the error and returns -errno. */
MUST_USE int served_open(struct service *s, uint64_t group, const struct membership *hint,
                         struct served_volume **ret);
struct nbd_waiters served_waiters(const struct served_volume *sv);
/* Sends the volume's health report, which includes the state of its clients, to the replicas. */
void served_report(struct served_volume *sv);
/* Releases the volumes that are no longer needed, and frees those that are closed. */
void served_close_unused(struct service *s);
void served_close_unused_soon(struct service *s);
/* Does the periodic work, which may release the volume. Call it about once a second. */
void served_review(struct served_volume *sv);
/* Returns true if the volume was probably deleted while this front end could not hear of it. */
bool served_is_missing(const struct served_volume *sv);
/* Returns true if a client uses the volume or waits for it. */
bool served_is_wanted(const struct served_volume *sv);
/* Releases a volume that has no client here, so that another front end can take it. */
void served_yield(struct served_volume *sv);
bool served_was_yielded(const struct service *s, uint64_t group);
void served_close(struct served_volume *sv);
void served_free(struct served_volume *sv);

/* ---- nbdserver/service/admission.c ---- */
extern const struct export_directory admission_directory;
/* Wakes the waiting clients, and disconnects those that the label no longer admits. */
void admission_review(struct served_volume *sv);
/* Disconnects the clients that the hosts and the settings in the book no longer admit. */
void admission_drop_removed(struct served_volume *sv);
/* Disconnects the clients that are in the transmission phase. */
void admission_drop_all(struct served_volume *sv, const char *why);
/* Disconnects an active client if the label or the book no longer admits it. */
void admission_check_again(const struct service *s, struct export_client *c,
                           const struct label *label);

/* ---- nbdserver/service/writers.c ---- */
/*
 * Call this for a writer that the label admits. Returns true and gives the client its ticket when
 * no abandoned write can overwrite its data. Otherwise the client is woken later.
 */
bool writers_admit(struct admission *a);
/* Returns true if the holder should release the volume. Call it about once a second. */
bool writers_want_handover(struct served_volume *sv);

/* ---- nbdserver/service/locking.c ---- */
/* Sets the writer of the client's claim, if the lock concerns the client. */
void locking_identify(const struct service *s, struct export_client *c);
/* Sets a refusal in *ret if the client's lock was broken. */
void locking_check_bar(const struct served_volume *sv, const struct export_client *c,
                       struct export_answer *ret);
/* For a client that the label admits at the holder: completes its claim, or makes it a reader.
 * Returns false with a wait or a refusal in *ret. */
bool locking_admit(struct admission *a, struct export_answer *ret);
/* Call these when a client was admitted by any holder, and before it leaves its volume. */
void locking_enter(struct admission *a);
void locking_leave(struct admission *a);
/* Returns true if the lock lets this admitted connection write, now or after a first write. */
bool locking_is_contender(const struct served_volume *sv, const struct admission *a);
/* Two connections of different machines without a token that may write. Each may be NULL. */
struct writing_machines {
    const struct export_client *first, *second;
};
struct writing_machines locking_find_machines(const struct served_volume *sv);
/* Finds a host whose attachment keeps such machines from taking the lock of `label` (L8). */
bool locking_find_attached_host(const struct served_volume *sv, const struct label *label,
                                struct host_token *ret);
/* Gives the lock of `next` to the claim's machine. */
void locking_take(const struct served_volume *sv, struct label *next,
                  const struct writer_claim *claim);
/* Returns true if the lock is held, and its writer is connected. */
bool locking_has_connection(const struct served_volume *sv);
/* Returns true if the lock is about to be released. The volume must stay open until then. */
bool locking_is_releasing(const struct served_volume *sv);
/* Returns true if the volume has the property multi-writer, or gets it with WRITER_LOCK_LEVEL. */
bool locking_is_off(const struct served_volume *sv);
/* Has the lock taken or released if that is due. Call it about once a second. */
void locking_review(struct served_volume *sv);
/* See edit_lock in struct volume_callbacks. */
bool locking_edit(void *served_volume, const struct writer_claim *waiter, struct label *next);

/* ---- nbdserver/service/lock_changes.c ---- */
/* Completes the lock in the label of a command. Returns false with a refusal in `why`. */
bool lock_changes_check(const struct served_volume *sv, struct group_command *command,
                        struct why *why);
/* Call it when the volume's label has replaced `from`. */
void lock_changes_follow(struct served_volume *sv, const struct label *from);

/* ---- nbdserver/service/machines.c ---- */
enum seat_verdict {
    SEAT_IS_OWN,               /* The client's machine has the seat, or needs none. */
    SEAT_IS_FREE,              /* It gets the seat soon, and the client is woken then. */
    SEAT_IS_IN_DOUBT,          /* Another machine has it, and may still answer. */
    SEAT_NEEDS_NEW_CONNECTION, /* The client's handshake is older than the label. */
    SEAT_IS_TAKEN,             /* Another machine has it, and has answered since the client came. */
    SEAT_IS_LOST,              /* The client's boot may not take it. */
};
/* For a client that the label admits at the holder: decides whether its machine may write. */
enum seat_verdict machines_seat(struct admission *a);
/* Does that for a client with a token. Returns false with a wait or a refusal in *ret. */
bool machines_admit_token(struct admission *a, struct export_answer *ret);
/* Sets a refusal in *ret if the token of an admitted client has passed to another boot. */
void machines_check_boot(const struct served_volume *sv, const struct export_client *c,
                         struct export_answer *ret);
/* Returns true after it has given a seat in `next`, which is a copy of the label, to a machine. */
bool machines_edit(struct served_volume *sv, struct label *next);
/* Call it when the volume's label has replaced `from`. */
void machines_follow_label(struct served_volume *sv, const struct label *from);
/* Notes which machines still answer. Call it about once a second. */
void machines_review(struct served_volume *sv);
bool machines_have_level(const struct served_volume *sv);
bool machines_is_silent(const struct served_volume *sv, const struct export_client *c);
/* Returns true if the client's token, which is then in *ret, has no seat. */
bool machines_lacks_boot(const struct served_volume *sv, const struct export_client *c,
                         struct host_token *ret);
/* Returns the address of the client's machine without a port, or the name of this host. */
struct machine_address machines_address_of(const struct served_volume *sv,
                                           const struct export_client *c);

/* ---- nbdserver/service/forward.c ---- */
extern const struct export_directory forward_directory;
/* Closes the exports that are no longer needed, and frees those that are closed. */
void forward_prune(struct service *s);
bool forward_is_idle(const struct service *s);

/* ---- nbdserver/service/snapshots.c ---- */
/* Gets the table of a->found into a->resolver. Returns true when that has succeeded or failed. */
bool snapshots_resolve(struct service *s, struct admission *a);
/* Does the same for the volumes of a->lookup that may have snapshots. */
bool snapshots_resolve_listed(struct service *s, struct admission *a);
void snapshots_forget_tables(struct admission *a);
/* Adds the snapshots of the resolved tables to the reply to LIST. */
void snapshots_list(const struct service *s, struct admission *a);
/* Admits the client to its snapshot in the resolved table, or answers that there is none. */
void snapshots_admit(struct service *s, struct admission *a, struct export_answer *ret);
/* Follows the volumes' labels. Call it about once a second. */
void snapshots_review(struct service *s);
/* Frees the snapshots that have no clients. */
void snapshots_close_unused(struct service *s);
/* Fails all requests, so that the service's RPC client can be freed. */
void snapshots_close(struct service *s);

/* ---- commands.c and status.c: callbacks of the admin listener and of volumes ---- */
void commands_request(struct caller *c, const struct msg *m);
bool commands_allow_change(void *served_volume, struct group_command *command, struct why *why);
void commands_evict_clients(void *served_volume, const struct group_command *command);
/* Measures the traffic that the status reports. Call it about once a second. */
void status_measure(struct served_volume *sv);
void status_request(struct caller *c, const struct msg *m);
/* Returns the answer to STATUS at once, without the parts of the front end's other services. The
 * caller owns the reference. */
struct json_t *status_peek(const struct service *s);

#endif
