/* SPDX-License-Identifier: Apache-2.0 */
/*
 * An open volume: its export, and the group sessions (group/session.h) that serve the requests.
 *
 * Writes become log entries of whole blocks. A partial block is read, modified and written under a
 * lock on that block. Reads go to an up-to-date replica with a watermark, and the front end
 * verifies the returned data.
 */
#ifndef QBD_NBDSERVER_VOLUME_VOLUME_H
#define QBD_NBDSERVER_VOLUME_VOLUME_H

#include <jansson.h>

#include "base/rpc/rpc.h"
#include "nbdserver/volume/common/export.h"
#include "base/util/why.h"
#include "nbdserver/volume/group/command.h"
#include "nbdserver/volume/group/connection_pool.h"

struct volume;

/*
 * A common limit for the entries that the volumes of one reactor keep for slow replicas. While it
 * is exceeded, each volume that keeps entries gets an equal share. Set only limit_bytes.
 */
struct volume_budget {
    uint64_t limit_bytes, used_bytes;
    uint32_t n_users;
};

struct volume_options {
    const struct book *book; /* Gives addresses and the lease. It must outlive the volume. */
    /* For further groups, a clone's base and rewrites, until volume_close(). The catalog needs
     * none. */
    struct rpc *rpc;
    struct connection_pool *pool; /* It must outlive the volume. */
    uint64_t group;
    /*
     * Any committed membership of the group, with its size. It is copied. It says whom to ask
     * first, and the log decides who the members are.
     */
    const struct membership *hint;
    const char *frontend_name; /* The name that other front ends see as the holder. */
    /* How many bytes of entries are kept for slow replicas. 0 selects 64 MiB. */
    uint64_t retain_bytes;
    struct volume_budget *budget; /* Optional. It must outlive the volume. */
    uint64_t inflight_bytes;      /* See struct proposer_params, also for the meaning of 0. */
    /*
     * A request fails with EIO after waiting this long for a majority or for an intact block. With
     * 0, it waits forever.
     */
    uint64_t fail_after_ns;
    uint64_t further_idle_ns; /* An unused further group closes after this time. 0 selects 5
                                   minutes. */
};

/* All callbacks are optional. None is called from volume_open() or after volume_close(). */
struct volume_callbacks {
    /*
     * Called when the export's attached, refused or size_bytes has changed, or the result of
     * volume_membership(), volume_admits() or volume_needs_hint(). export->state says what the
     * volume is waiting for.
     */
    void (*on_state)(void *user, struct volume *v);
    /*
     * Called when another front end has taken over (P7), or a write has changed in memory. All
     * requests have failed with ESHUTDOWN. The volume then attaches again as a new session.
     */
    void (*on_fenced)(void *user, struct volume *v);
    /*
     * Called once before a command changes the token, or deletes or hides the volume.
     * volume_admits() is false from this call until the outcome is known.
     *
     * Close all client connections, and submit no further requests of theirs. The volume then fails
     * the requests that have no slot with ESHUTDOWN (P11).
     */
    void (*evict_clients)(void *user, const struct group_command *command);
    /* Called before each change, and may complete the writer's lock in its label. To refuse the
     * change, describe the clients in `why` and return false. */
    bool (*allows_change)(void *user, struct group_command *command, struct why *why);
    /*
     * Called when the label may change, while a write of `waiter` needs the lock or a bar, or
     * after volume_review_lock(). `waiter` may be NULL. Return true after editing `next`, which is
     * a copy of the label. An owner whose clients have claims needs this callback.
     */
    bool (*edit_lock)(void *user, const struct writer_claim *waiter, struct label *next);
    void *user;
};

/* Starts to attach the volume. Returns 0, -EINVAL if the hint is not valid, or -ENOMEM. */
MUST_USE int volume_open(struct reactor *r, const struct volume_options *o,
                         const struct volume_callbacks *cb, struct volume **ret);
struct export *volume_export(struct volume *v);
/* Returns the name of another live front end that holds the volume, or NULL. */
const char *volume_holder(const struct volume *v);

/*
 * Returns the committed membership and label while the export is attached. At other times it
 * returns the latest that a member or a hint has reported. Its size_blocks is never 0. The export's
 * name, description and read_only follow the label.
 */
const struct membership *volume_membership(const struct volume *v);
/* Returns true if the volume serves and has leases from a quorum at this moment (P8). */
bool volume_has_lease(const struct volume *v);
/* Fences the session soon, because another front end has the leases or is about to take them. */
void volume_end_session(struct volume *v);
/* Starts no session before this time, so that another front end can take the volume first. */
void volume_defer_start(struct volume *v, uint64_t until_ns);
/* Returns true while the requests of a lost session are failed, just before on_fenced. */
bool volume_is_fencing(const struct volume *v);
/* Returns true in on_fenced if the session has ended because a write has changed in memory. The
 * owner must then repeat no write from its own buffers. */
bool volume_has_damaged_write(const struct volume *v);
/* Returns true if a majority of the voters answers large messages. */
bool volume_reaches_majority(const struct volume *v);
/* Does the same for a further group, which a standby may ask too. The first call begins to
 * connect, so repeat it at least once a second. It returns false if there is no further group
 * with this index. */
bool volume_reaches_part(struct volume *v, uint64_t index);
/* Returns the index of a further group that this holder needs and has not reached for `for_ns`,
 * or 0. It chooses at random, because another front end may reach only some of them. */
uint32_t volume_find_cut_off_part(struct volume *v, uint64_t for_ns);
/*
 * Returns true if the owner may check a new client by the label. Otherwise the client must wait:
 * the export is not attached, or a change of the label is under way. The label itself may still
 * refuse the client, for example because its state is not LABEL_LIVE.
 */
bool volume_admits(const struct volume *v);

/* Has edit_lock called soon, until it has nothing left to change. */
void volume_review_lock(struct volume *v);

/* Returns true if this session flattens, rolls back, settles or trims the volume. The owner should
 * keep it open. */
bool volume_has_own_work(const struct volume *v);

/*
 * Returns true if a majority of the known voters is unreachable or does not have the volume. The
 * owner should then ask where the volume is, about once a second, and call volume_hint().
 */
bool volume_needs_hint(const struct volume *v);
/* Offers a committed membership. It is ignored unless it is later than volume_membership(). */
void volume_hint(struct volume *v, const struct membership *hint);
/* Asks the members for the lease again now, for example because the holder has released it. */
void volume_retry(struct volume *v);

/*
 * Executes a command (base/proto/cluster.h). `done` is called once, never from inside this call,
 * and at the latest from inside volume_close(). The reply is valid during the callback.
 *
 * COMMAND_OPEN takes the membership as a hint. It succeeds when the volume serves and a majority
 * durably knows the committed membership. It fails with EREMOTE if there is another holder, and
 * with ENOTCONN if there is no majority. Any number of these commands may be pending.
 *
 * Only one COMMAND_CHANGE may be pending (EBUSY). Besides the errors of struct command_reply:
 * - EINVAL: the change is not allowed. For example, a new voter is not a listed learner.
 * - EIDRM: the volume is deleted.
 * - EUSERS: a callback refused, or the command deletes, hides or rolls back a volume that is
 *   attached to a host.
 * - EAGAIN: for example, a new voter does not have all data yet.
 */
void volume_command(struct volume *v, const struct group_command *command, command_reply_fn *done,
                    void *user);
/* Like volume_command(), for any group of the volume. It fails with ENOENT if the lead group does
 * not list the group. */
void volume_group_command(struct volume *v, uint64_t group, const struct group_command *command,
                          command_reply_fn *done, void *user);
/* Cancels the callbacks of the commands with this `user`. The commands themselves continue. */
void volume_command_cancel(struct volume *v, void *user);

/* The state of a volume's NBD clients. Times are those of io_now(), and 0 means "none". */
struct volume_clients {
    /* The export that the clients use. Its state says why it does not serve. */
    const struct export *export;
    uint32_t n_connected;
    uint64_t oldest_ns; /* The time since which the oldest request or handshake has waited. */
    bool waits_for_memory, waits_for_space;
    uint64_t failed_ns; /* The time when a request last failed. */
    int error;          /* The errno of that failure. */
    int accept_error;   /* See struct report. */
};
/* Sends the replicas a health report (base/proto/report.h). Call it every
 * REPORT_INTERVAL_NS, and after on_state. */
void volume_report(struct volume *v, const struct volume_clients *clients);
/* Returns the newest report, whether or not it has reached a replica. */
const struct report *volume_last_report(const struct volume *v);

/*
 * Fails all requests and commands, and releases the leases. It may be called from any callback.
 * When the release has been sent, `done` is called from a timer, and may call volume_free().
 */
void volume_close(struct volume *v, void (*done)(void *user), void *user);
void volume_free(struct volume *v);

/*
 * Returns the session's state (proposer, links, latencies). To keep the compact text below `cap`
 * bytes, it omits parts in this order: the trace's samples, the trace's sums, the replicas'
 * counters, the replicas.
 */
json_t *volume_status(const struct volume *v, size_t cap);

#endif
