/* SPDX-License-Identifier: Apache-2.0 */
/* The last report of each host (HostReport in openapi.json). The leader keeps them in memory. */
#ifndef QBD_MANAGER_HEALTH_COMMON_HOST_REPORT_H
#define QBD_MANAGER_HEALTH_COMMON_HOST_REPORT_H

#include "base/proto/cluster.h"
#include "base/util/json.h"

#define FINDING_TEXT_BYTES 400

struct reported_attachment {
    uint64_t volume, token;
    const char *state; /* A constant. */
};

struct host_report {
    char host[NAME_MAX_BYTES];
    uint64_t received_ns; /* Or 0. */
    bool is_missing;      /* The last leader has missed the reports, and none has come since. */
    char version[FINDING_TEXT_BYTES];
    struct reported_attachment *attachment;
    size_t n_attachments;

    /* See base/rpc/findings.h. Only qbd-renew reports findings. A text is "" while all is well. */
    bool has_findings;
    char book[FINDING_TEXT_BYTES], state[FINDING_TEXT_BYTES];
    char renewal[FINDING_TEXT_BYTES], key[FINDING_TEXT_BYTES], values[FINDING_TEXT_BYTES];
    json_t *ports, *unmounted, *failed, *cloned; /* Each maps a name to a text, or is NULL. */
};

/* A zeroed struct is empty. */
struct host_reports {
    struct host_report *at;
    size_t n;
    json_t *index; /* A host -> the place in `at`. */
};

/* Returns an empty report if the host has none. */
const struct host_report *host_reports_find(const struct host_reports *all, const char *host);
/* Replaces the host's report with one that is decoded from `body`, which may be NULL. */
struct host_report *host_reports_put(struct host_reports *all, const char *host, json_t *body,
                                     uint64_t received_ns);
void host_reports_clear(struct host_reports *all);

/* Returns what the host says about a volume, or NULL. */
const struct reported_attachment *host_report_attachment(const struct host_report *r,
                                                         uint64_t volume);

#endif
