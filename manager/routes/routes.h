/* SPDX-License-Identifier: Apache-2.0 */
/* The handlers of the API's routes (openapi.json), and what they share. */
#ifndef QBD_MANAGER_ROUTES_ROUTES_H
#define QBD_MANAGER_ROUTES_ROUTES_H

#include "base/proto/writer_lock.h"
#include "base/api/join_token.h"
#include "manager/catalog/token_record.h"
#include "manager/control/rules.h"
#include "manager/watch/proposal.h"
#include "manager/routes/router.h"
#include "manager/mirror/mirrors.h"
#include "manager/watch/watch.h"

#include <route_handlers.h> /* manager/generate_routes declares one for each operation. */

/* ---- principals.c ---- */

/* Like api_reply_when_durable(), and also waits until the daemons that answer know the records of
 * the principal `name`. */
void principals_announce_and_reply(struct api_request *rq, const char *name, unsigned status,
                                   json_t *json);
/* Adds or updates a principal, whose creator is the caller or that of `token`, unless it is NULL.
 * It ends the request if it returns false. */
bool principals_record(struct api_request *rq, const struct node *entry,
                       const struct token_record *token);

/* Sets all but the secret of a zeroed token. The manager of the host `name`, which may be NULL, is
 * the last resort. Returns false if other hosts cannot reach the API. */
bool principals_fill_token(const struct manager *m, const char *name, struct join_token *t);

/* ---- rights.c ---- */

/* Returns true if a client list, an attachment or default-clients has this name. A volume that no
 * disk reports counts as `if_unknown`. */
bool rights_name_is_promised(const struct manager *m, const char *name, bool if_unknown);
/* A client host that manages volumes, and a CSI login, may admit only hosts that have joined. With
 * any other element of a client list, the caller could keep its access after its removal. */
bool rights_may_admit(const struct api_request *rq, const char *element);
#define RIGHTS_ONLY_HOSTS                                                                     \
    "%s is not a host of the cluster, and only an operator may admit other clients; run the " \
    "command on a host with disks"
/* Applies that rule to the elements of `after` that `before` lacks. Returns 0 or -1. */
MUST_USE int rights_check_list(const struct api_request *rq, const char *before, const char *after,
                               struct why *why);
/* Counts a change against the rate of a host. It ends the request if it returns false. */
bool rights_check_rate(struct api_request *rq, const char *host);
bool rights_is_client_host(const struct book *book, const char *name); /* `name` may be NULL. */
/* Returns true if the caller is a client host that manages volumes, and the route is for that. */
bool rights_may_elevate(const struct api_request *rq, const struct api_route *route);
/* Applies the limits of the caller's role to rq->route. It ends the request if it returns false. */
bool rights_check(struct api_request *rq);
/* Likewise for further volumes that an operator's route changes, but that its path does not name.
 */
bool rights_check_volumes(struct api_request *rq, const json_t *ids);

/* ---- logins.c ---- */

struct logins *logins_new(void);
void logins_free(struct logins *l);
/* Sets the role and the user of a request that has a session's token. The manager must lead. */
void logins_identify(struct api_request *rq);

/* ---- snapshots.c ---- */

/* Finds a snapshot in v->snapshots by its name or id. It ends the request if it returns NULL. */
const struct snapshot_row *snapshots_find(struct operation *op, const struct managed_volume *v,
                                          const char *text, bool or_bookmark);
/* For an `edit`. It finds a row by `text` and sets *id, or by *id if an earlier attempt has set
 * that. Returns 0, or -ENOENT and sets *ret to NULL. */
MUST_USE int snapshots_find_for_edit(struct change *c, const char *text, struct uuid *id,
                                     const struct snapshot_row **ret);
/* Returns a Snapshot of openapi.json. `frees_bytes` is that of one member, or NULL if it is
 * unknown. */
json_t *snapshots_describe(const struct managed_volume *v, const struct snapshot_row *row,
                           const uint64_t *frees_bytes);
/* Returns the row that the change will add, without its position. */
struct snapshot_row snapshots_new_row(const struct table_change *wanted,
                                      const struct membership *m);
uint32_t snapshots_owner(const struct api_request *rq);
/* It ends the request if it returns false. */
bool snapshots_check_name(struct api_request *rq, const char *name);
/* For an `edit` that takes a snapshot. They return 0 or a refusal. The second one needs
 * c->table_change, and checks the caller's share of the table and the fill of the disks. */
MUST_USE int snapshots_check_caller(struct change *c, const struct api_request *rq,
                                    const struct label *label, const char *name);
MUST_USE int snapshots_check_room(struct change *c, enum api_role role, bool force);

/* ---- snapshots_together.c ---- */

/* Takes snapshots of 1 to SNAPSHOT_VOLUMES_MAX different volumes at one instant, and ends the
 * request like POST /v1/snapshots. The request must have no operation. The arguments are copied.
 * If `check` is set, it replaces the checks of the caller's rights. It runs in each volume's edit,
 * where c->user is the operation, and returns 0 or the result of change_refuse(). */
void snapshots_take_together(struct api_request *rq, struct managed_volume *const *volumes,
                             unsigned n, const char *name, uint32_t owner,
                             int (*check)(struct change *c, const struct membership *m));

/* The volumes of a mirror have equal sizes, so that of a coded secondary is not rounded up. */
#define SECONDARY_SIZE_RULE \
    "a secondary with erasure coding needs a multiple of 8K; enlarge the primary by 4K"

/* ---- volumes.c, disks.c: these functions end the request if they return false ---- */

bool volumes_check_size(struct api_request *rq, json_int_t size_bytes);
bool volumes_check_name(struct api_request *rq, const char *name, bool may_be_draft);
/* Checks each property that the body has (base/api/property.h), except the elements of a list. */
bool volumes_check_properties(struct api_request *rq);
/* Stores the class, and the properties that have a place in the label. */
void volumes_set_properties(const struct api_request *rq, struct label *label);
/* Adds the elements of the array to the list. `clients` may be NULL. */
bool volumes_take_clients(struct operation *op, json_t *clients, char list[LABEL_CLIENTS_BYTES]);
/* For an edit: replaces the label's list of clients, and fences the attached hosts that lose their
 * place in it. With `only_adds`, it refuses to fence. Returns 0 or a refusal of the change. */
MUST_USE int attachment_set_clients(struct change *c, struct label *label, const char *list,
                                    bool only_adds);
/* Returns true if the disk may be removed. Otherwise it ends the request, or gives up the moves to
 * a disk that has failed, and continues with `again` later. */
bool disks_prepare_removal(struct operation *op, const struct inventory_node *disk,
                           operation_step_fn *again);

/* ---- writer.c: the steps of an edit that concern the writer's lock ---- */

/* Before an attachment without force: ends the host's own lock. Returns 0, or a refusal
 * of the change if another machine has the lock. */
MUST_USE int writer_yield_to_host(struct change *c, struct label *label, const char *host,
                                  const struct api_request *rq);
/* Before the label gets this list of clients: ends the lock of a writer that the list removes. */
void writer_follow_list(struct change *c, struct label *label, const char *list);
/* Lifts the bars of these valid elements. Returns a new array of those that the list should get. */
json_t *writer_allow(const struct book *book, struct label *label, json_t *elements);
/* Returns the writer with this name, address or element of a list. Its id is 0 for other texts. */
struct writer writer_of_text(const char *text);
/* Returns the element with which an operator lifts the bar of the writer with this name. */
json_t *writer_element(const char *name);
/* Returns true if `name` may mean a client without an attachment, and not a host without a token.
 */
bool writer_is_meant(const struct book *book, const struct label *label, const char *name);
/* For a migration: gives the lock to the client `name`, so that it can write beside the host of an
 * exclusive attachment. Returns 0 or a refusal of the change. */
MUST_USE int writer_admit_beside_host(struct change *c, struct label *label, const char *name);

/* ---- changes.c, mirror_reads.c: these functions end the request ---- */

/* Lists the blocks of a snapshot that have changed since another one. If `since` is NULL, it lists
 * those with data. The texts must last as long as the request. */
void changes_list(struct api_request *rq, const struct managed_volume *v, const char *snapshot,
                  const char *since, uint64_t first_block);
/* The steps that only read, for a run or for the other site. */
void mirror_step_list(struct api_request *rq, const struct mirror_record *record);
void mirror_step_read(struct api_request *rq, const struct managed_volume *v);

/* ---- mirror_space.c ---- */

/* Answers a step that states the needs of a round, and ends the request. */
void mirror_step_admit(struct api_request *rq);
/* Returns an array with the volume's snapshots that have data, oldest first. It says which of them
 * expire by themselves, and which of them a run may delete to make room. */
json_t *mirror_describe_snapshots(const struct managed_volume *v);

/* ---- progress.c ---- */

/* Names the volumes with a member on the disk, as in "6 volumes and the catalog". */
struct why progress_name_contents(struct manager *m, const struct inventory_node *disk);
/* Describes how far the members have left a disk, as if it were marked as lost or as draining. */
json_t *progress_describe(struct manager *m, const struct inventory_node *disk, bool is_lost);
/* Returns true if the volume needs the disk `from` for n_copies, so a move off it would not end. */
bool progress_move_excludes(const struct managed_volume *v, const struct uuid *from,
                            unsigned n_copies);

/* ---- jobs.c ---- */

/* Marks the job as canceled, if it has a record and still runs. Only then does the request have an
 * event. It ends the request if it returns false. */
bool jobs_ask_to_stop(struct api_request *rq, const char *id);

/* ---- schedules.c ---- */

struct scheduler *schedules_open(struct manager *m, struct launcher *launcher);

/* Ends the turn of a host to restart when that turn has expired. Only the leader calls it. */
void restart_tick(struct manager *m);

#endif
