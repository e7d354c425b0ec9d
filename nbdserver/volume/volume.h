/* SPDX-License-Identifier: Apache-2.0 */
/*
 * A volume session: the export of one volume, its proposers and its links to the replicas.
 *
 * Writes become log entries of whole blocks. A partial block is read, modified and written under a
 * lock on that block. Reads go to an up-to-date replica with a watermark, and the front end
 * verifies the returned data.
 */
#ifndef QBD_NBDSERVER_VOLUME_VOLUME_H
#define QBD_NBDSERVER_VOLUME_VOLUME_H

#include "base/daemon/config.h"
#include "base/io/io.h"
#include "base/proto/msg.h"
#include "nbdserver/nbd/export.h"

struct volume;

struct volume_options {
    const struct cluster_config *config;
    const char *volume_name;
    const char *frontend_name; /* The name that other front ends see as the holder. */
    /* How many bytes of entries are kept for slow replicas. 0 selects 64 MiB. */
    uint64_t retain_bytes;
    uint64_t inflight_bytes; /* See struct proposer_params, also for the meaning of 0. */
    struct tls *tls;         /* The credentials for the replicas. NULL selects plain text. */
    /*
     * A request fails with EIO after waiting this long for a majority or for an intact block. With
     * 0, it waits forever.
     */
    uint64_t fail_after_ns;
};

struct volume_callbacks {
    /*
     * Called when the export's attached, refused or size_bytes has changed. export->state says what
     * the volume is waiting for.
     */
    void (*on_state)(void *user, struct volume *v);
    /*
     * Called when another front end has taken over (P7). All requests have failed, and the owner
     * must close the clients' connections. The volume then attaches again as a new session.
     */
    void (*on_fenced)(void *user, struct volume *v);
    void *user;
};

MUST_USE int volume_open(struct reactor *r, const struct volume_options *o,
                         const struct volume_callbacks *cb, struct volume **ret);
struct export *volume_export(struct volume *v);
/* Returns the name of another live front end that holds the volume, or NULL. */
const char *volume_holder(const struct volume *v);

/* The state of a volume's NBD clients. Times are those of io_now(), and 0 means "none". */
struct volume_clients {
    /* The export that the clients use. Its state says why it does not serve. */
    const struct export *export;
    uint32_t n_connected;
    uint64_t oldest_ns; /* The time since which the oldest request or handshake has waited. */
    bool waits_for_memory;
    uint64_t failed_ns; /* The time when a request last failed. */
    int error;          /* The errno of that failure. */
    int accept_error;   /* See struct report. */
};
/* Probes the replicas and sends them a health report (base/proto/report.h). Call it every
 * REPORT_INTERVAL_NS, and after on_state. */
void volume_report(struct volume *v, const struct volume_clients *clients);

/* Fails all requests and releases the leases. Calls `done` when the release has been sent. */
void volume_close(struct volume *v, void (*done)(void *user), void *user);
void volume_free(struct volume *v);
/* ---- membership, for the operators' socket (docs/internals/resync.md#6-membership) ---- */

/*
 * Records the address of a learner, or of a voter that the configuration does not name. Returns 0
 * or -ENOSPC.
 */
MUST_USE int volume_learn_address(struct volume *v, const struct uuid *identity, const char *name,
                                  const char *address);

/*
 * Executes a MEMBERS request. LEARN and FORGET apply to m->learner[0], or to the only voter in m.
 * GROW and SHRINK use m->size_blocks. Every request may be repeated.
 *
 * Returns 0 or -errno, with an explanation in *text. If a CHANGE, GROW or SHRINK has begun, it
 * returns -EINPROGRESS and calls done(user, err, text) once, never from inside this call. `text` is
 * valid during that callback and explains the result. The values of err include:
 * - 0: a committed membership has the requested voters or size.
 * - -ENODATA: a new voter does not have all data.
 * - -ENOLINK: a new voter is not receiving the stream of entries.
 * - -EAGAIN: a new voter did not catch up within one second, during which writes waited.
 * - -EBUSY: another change is not committed yet.
 * - -ETIMEDOUT: the change may be proposed, and its outcome is unknown. The status shows it, and
 *   repeating the request continues it.
 */
MUST_USE int volume_members(struct volume *v, enum members_verb verb, const struct membership *m,
                            void (*done)(void *user, int err, const char *text), void *user,
                            const char **text);

/*
 * Writes the session's state (proposer, links, latencies) as JSON into buf and returns its length.
 * If cap is too small, it omits parts in this order: the trace's samples, the trace's sums, the
 * replicas' counters, the replicas.
 */
size_t volume_status(const struct volume *v, char *buf, size_t cap);

#endif
