/* SPDX-License-Identifier: Apache-2.0 */
/* What the files that make a plan share. A function that returns an int returns 0, or the result
 * of planning_refuse(). */
#ifndef QBD_MANAGER_CONFIG_PLAN_INTERNAL_H
#define QBD_MANAGER_CONFIG_PLAN_INTERNAL_H

#include "manager/config/plan.h"

struct planning {
    struct manager *manager;
    const struct api_request *rq;
    struct config_plan *plan;
    struct why *why;
    /* The result of config_describe(), as the changes so far would leave it. */
    json_t *state;
    bool requires_tls;  /* While the clients are set. */
    json_t *placements; /* Its keys are the layouts for which the cluster has enough hosts. */
    json_t *drafts;     /* Maps the beginning of a final name to the name of its draft. */
    json_t *trash;      /* Its keys are the former names of the volumes in the trash. */
};

/* A path in the document. The document itself is NULL. */
struct place {
    const struct place *parent;
    const char *key;
};
#define PLACE(parent, key) (&(const struct place){parent, key})

/* ---- planning.c ---- */

/* Sets the reason, which begins with the place. Returns -1. */
int planning_refuse(struct planning *p, const struct place *at, const char *format, ...)
    PRINTF_LIKE(3, 4);
/* JSON_TRUE stands for a boolean. The value may be NULL, and is then accepted. */
MUST_USE int planning_check_type(struct planning *p, const struct place *at, const json_t *value,
                                 json_type type);
/* Checks that the value is an object, and that the place's key is a valid name. */
MUST_USE int planning_check_entry(struct planning *p, const struct place *at, const json_t *value);
/* `known` is an array with the names of the possible members. The call takes its reference. */
int planning_refuse_member(struct planning *p, const struct place *at, json_t *known);

/* Adds a change. `before` is NULL for a new subject. `volume` is NULL except for a
 * schedule. All arguments stay the caller's. */
void planning_add_change(struct planning *p, const char *kind, const char *name, const char *volume,
                         json_t *before, json_t *after);
/* Adds a change of some members of `present`, and makes it there. `members` may be empty. */
void planning_change_members(struct planning *p, const char *kind, const char *name,
                             json_t *present, json_t *members);
void planning_note(struct planning *p, const char *format, ...) PRINTF_LIKE(2, 3);

/* ---- plan_volumes.c, plan_schedules.c: the argument is a member of the document, or NULL ---- */

MUST_USE int plan_volumes(struct planning *p, json_t *volumes);
MUST_USE int plan_templates(struct planning *p, json_t *templates);
MUST_USE int plan_schedules(struct planning *p, json_t *volumes);

/* ---- plan_reductions.c ---- */

/* Compares the present protections with those of p->state. */
void plan_reductions(struct planning *p);

#endif
