/* SPDX-License-Identifier: Apache-2.0 */
/* What the files of the pod failover share.
 *
 * A function that takes a call and returns int returns 0, or -1 after grpc_fail(). Every JSON value
 * and every text that it stores belongs to the call. */
#ifndef QBD_TOOLS_CSI_CONTROLLER_FAILOVER_INTERNAL_H
#define QBD_TOOLS_CSI_CONTROLLER_FAILOVER_INTERNAL_H

#include "tools/csi/controller/attachments.h"
#include "tools/csi/controller/failover.h"

/* The label of a VolumeAttachment whose pods must be deleted, even if its node returns. */
#define FAILOVER_LABEL CSI_DRIVER_NAME "/failover"

/* ---- failover_heartbeats.c: which nodes are silent ---- */

MUST_USE int heartbeats_start(unsigned heartbeat_ms, struct why *why);
/* Takes the reference to an object whose keys are the nodes that have a volume. Such a node counts
 * as silent if it has no Lease. */
void heartbeats_expect(json_t *nodes);
/* Returns an object that the caller owns. Its keys are the nodes that may be dead, and its values
 * say for how many milliseconds that has been so. It is empty during an outage. */
json_t *heartbeats_suspects(void);

/* ---- failover_groups.c: the pods and the volumes of one node ---- */

/* Pods that share a volume have the same `group`, and so have all their volumes. */
struct group_pod {
    json_t *json;
    size_t group;
    bool uses_qbd;
    const char *obstacle; /* Why it must not be deleted, or NULL. */
};

/* An exclusive qbd volume. */
struct group_volume {
    struct group_volume *next;
    size_t group;
    const char *id;              /* Its volume_id. */
    const char *attachment_name; /* That of its VolumeAttachment for this node. */
    json_t *attachment;          /* NULL if there is none. */
};

struct groups {
    struct grpc_call *call;
    struct kube *kube;
    const char *node;

    struct group_pod *pods;
    size_t n_pods;
    struct group_volume *volumes;
    size_t n_groups; /* Each group has a lower number. Some numbers are unused. */
};

/* Needs the first three fields, and fills in the others. A volume that is attached to the node, and
 * that none of its pods uses, gets a group without pods. */
MUST_USE int groups_read(struct groups *g);

/* ---- failover_move.c ---- */

/* Returns true if a move has labeled this VolumeAttachment, and has not yet deleted it. */
bool attachment_is_moving(json_t *attachment);

/* Finishes the moves that have begun on a node, and begins others if it is dead. It logs its
 * failures. With `has_moves` false, it reads nothing more about a node that is alive. */
void move_pods(struct managers *managers, struct kube *k, const char *node, bool has_moves);

/* ---- failover_event.c ---- */

struct event {
    const char *type, *reason, *message;
    const char *key; /* An event is dropped if Kubernetes has one with this key and message. */
};

/* Logs the event, and stores it for `object`. It takes the reference to that ObjectReference. */
void event_report(struct kube *k, json_t *object, struct event e);

#endif
