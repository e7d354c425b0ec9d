/* SPDX-License-Identifier: Apache-2.0 */
/* A volume session: the export of one volume, its proposer(s), its links to replicas.
 *
 * Writes become entries of whole blocks (sub-block ends are read, modified and written under a lock
 * of their block), reads go to an up-to-date replica with a watermark and are verified here. */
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
    const char *frontend_name; /* told to others as the holder */
    uint64_t retain_bytes;     /* entries kept for slow replicas; default 64 MiB */
    uint64_t inflight_bytes;   /* 0: as proposer_params has it */
    struct tls *tls;           /* towards replicas; NULL: plain text */
    uint64_t fail_after_ns;    /* without a majority, or an intact copy: 0 = wait for ever, else
                                  requests fail with EIO after this */
};

struct volume_callbacks {
    void (*on_state)(void *user,
                     struct volume *v); /* attached, waiting (export->state says for whom) */
    /* P7: all requests failed; close the clients' connections. The volume goes on to attach anew as
     * a NEW session. */
    void (*on_fenced)(void *user, struct volume *v);
    void *user;
};

MUST_USE int volume_open(struct reactor *r, const struct volume_options *o,
                         const struct volume_callbacks *cb, struct volume **ret);
struct export *volume_export(struct volume *v);
/* The name of another live front end that has the volume, or NULL. */
const char *volume_holder(const struct volume *v);

/* The state of a volume's NBD clients. Times are those of io_now(), and 0 means "none". */
struct volume_clients {
    const struct export
        *export; /* the export that they use: its state says why it does not serve */
    uint32_t n_connected;
    uint64_t oldest_ns; /* since when the oldest request or handshake has waited */
    bool waits_for_memory;
    uint64_t failed_ns; /* when a request last failed */
    int error;          /* ... and its errno */
    int accept_error;   /* as in struct report */
};
/* Probes the replicas and sends them a health report (base/proto/report.h). Call it every
 * REPORT_INTERVAL_NS, and after on_state. */
void volume_report(struct volume *v, const struct volume_clients *clients);

/* Releases the leases; done when that was sent. */
void volume_close(struct volume *v, void (*done)(void *user), void *user);
void volume_free(struct volume *v);
/* ---- who its replicas are (docs/internals/resync.md section 6); the control socket's ---- */

/* This identity lives there: for learners, and for voters that the configuration does not name. 0,
 * or -ENOSPC. */
MUST_USE int volume_learn_address(struct volume *v, const struct uuid *identity, const char *name,
                                  const char *address);

/* LEARN and FORGET: of m->learner[0], or the only voter that m names. GROW and SHRINK:
 * m->size_blocks. Each may be asked for again. Returns 0 or -errno at once, with *text a sentence
 * why; but for CHANGE, GROW and SHRINK that could be begun -EINPROGRESS: then done(user, err, text)
 * follows once, never from inside, when the voters, or the size, are these by a committed
 * membership (err 0), or when they can't be (text says why: a new voter is not complete (-ENODATA),
 * not in the stream (-ENOLINK), does not catch up within a second in which writes wait (-EAGAIN),
 * another change is not committed (-EBUSY)); -ETIMEDOUT: proposed, and not known how it ends: the
 * status shows it, and asking again goes on. text lives during the call. */
MUST_USE int volume_members(struct volume *v, enum members_verb verb, const struct membership *m,
                            void (*done)(void *user, int err, const char *text), void *user,
                            const char **text);

/* JSON text of the session's state (proposer, links, latencies) into buf; returns its length. With
 * little room it is less: the trace's samples go first, then its sums, the replicas' counters, the
 * replicas. */
size_t volume_status(const struct volume *v, char *buf, size_t cap);

#endif
