/* SPDX-License-Identifier: Apache-2.0 */
/* A set of problems. A problem is identified by its code and its subject, so a cause that affects
 * many volumes is one problem. The first description of a problem is kept. */
#ifndef QBD_MANAGER_HEALTH_COMMON_PROBLEMS_H
#define QBD_MANAGER_HEALTH_COMMON_PROBLEMS_H

#include "base/api/remedy.h"
#include "base/proto/cluster.h"
#include "base/status/status.h"

#define PROBLEM_VOLUMES_NAMED 5u

enum health_level {
    HEALTH_OK,
    HEALTH_WARNING, /* Requests are served, and something needs attention. */
    HEALTH_ERROR,   /* Requests wait or fail. */
};

/* A zeroed struct is an empty set. */
struct problems {
    struct problem **all;
    size_t n;
    json_t *index;           /* A code and a subject -> the place in `all`. */
    enum health_level level; /* That of the worst problem. */
    uint64_t n_added;        /* Counts the calls of problems_add(). */
    bool covers_cluster;     /* The figures in a message are sums over all volumes. */
    /* The volume that new problems affect, or NULL. */
    const char *volume;
    uint64_t volume_id;
    uint32_t part, n_parts; /* If n_parts is above 1, they affect only this part of the volume. */
    enum health_level volume_level; /* That of the worst problem since problems_select(). */
};

/* Returns "ok", "warning" or "error". */
const char *health_level_name(enum health_level level);

/* Attributes the following problems to this volume. `name` is not copied, and may be NULL. */
void problems_select(struct problems *p, uint64_t id, const char *name);
/* `subject` is the name of a daemon or a host, or "". The advice may name remedies. */
void problems_add(struct problems *p, enum health_level level, const char *code,
                  const char *subject, const char *advice, const char *fmt, ...) PRINTF_LIKE(6, 7);
/* Says that the problems since the volume had the level `before` leave it available. */
void problems_keep_available(struct problems *p, enum health_level before);
bool problems_have(const struct problems *p, const char *code, const char *subject);
/* Records that a problem only follows from another one, if the set has both. Returns true then. */
bool problems_set_cause(struct problems *p, const char *code, const char *subject,
                        const char *cause_code, const char *cause_subject);
/* Records that a problem follows from the silence of this disk, unless it has a cause already. If
 * the finished set has a problem for that silence, the advice of that one replaces its own.
 * `way_out` is "" or sentences that this advice then gains, for the case that the silence lasts. */
void problems_blame_silence(struct problems *p, const char *code, const char *subject,
                            const struct node *disk, const char *way_out);
/* Returns the host of the disk that the problem is blamed on, or "". */
const char *problems_blamed_host(const struct problems *p, const char *code, const char *subject);
/* A further volume of the problem lacks `disk` of that host, or with NULL no disk of that host. The
 * problem then keeps only a cause that explains all its volumes. */
void problems_narrow_blame(struct problems *p, const char *code, const char *subject,
                           const struct node *disk);
/* Adds the problems from a daemon's status as warnings. */
void problems_add_reported(struct problems *p, const char *subject,
                           const struct reported_problem *reported, size_t n);
/* Adds a warning that a daemon's status cannot be read, unless `bad_key` is NULL. */
void problems_add_bad_key(struct problems *p, const char *subject, const char *bad_key);
/* Returns the problems as an array, and frees the set's memory. Each cause directly precedes its
 * effects. The errors and their causes come first. */
json_t *problems_finish(struct problems *p);
/* Frees the set's memory, for a caller that needs only the levels. */
void problems_free(struct problems *p);

struct advice {
    char s[768];
};
struct advice advice_format(const char *fmt, ...) PRINTF_LIKE(1, 2);

#endif
