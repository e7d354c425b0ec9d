/* SPDX-License-Identifier: Apache-2.0 */
/* The routes that give a host a token for a volume, and end it (docs/internals/fencing.md). */
#include <inttypes.h>
#include <stdio.h>

#include "base/api/attachment_id.h"
#include "base/proto/client_list.h"
#include "base/rpc/principal.h"
#include "manager/space/admission.h"
#include "manager/routes/routes.h"
#include "manager/watch/writers.h"

#define TOKEN_TEXT_BYTES 17

struct attachment {
    struct operation op;
    const char *host;       /* "" if an operator names none. */
    const char *beside;     /* The other host or client that may still write, or NULL. */
    const char *migrate_to; /* The client that may write beside the host from now on, or NULL. */
    bool shared, force, restores;
    bool is_only;                 /* Even with force, the request detaches no other host. */
    bool was_found;               /* An attempt has found the token that the request ends. */
    char subject[NAME_MAX_BYTES]; /* The host that was attached or detached, or "". */
    struct writer fenced;         /* The writer whose lock the request ends. Its id may be 0. */
    struct writer_name fenced_name;
    uint64_t token;     /* The result. */
    struct label label; /* The result. The group's own label may already be newer. */
};

static char *token_text(uint64_t token, char text[TOKEN_TEXT_BYTES])
{
    snprintf(text, TOKEN_TEXT_BYTES, "%016" PRIx64, token);
    return text;
}

static void reply(struct operation *op)
{
    const struct attachment *a = container_of(op, struct attachment, op);
    const char *host = a->label.attached_to;
    char token[TOKEN_TEXT_BYTES];
    bool attaches = op->rq->route->handle == route_attach;
    api_reply(op->rq, 200,
              json_pack("{ss* ss ss ss? ss* ss so*}", "host", a->subject[0] ? a->subject : NULL,
                        "id", group_key(op->volume->id).text, "name", a->label.name, "attached_to",
                        *host ? host : NULL, "token", attaches ? token_text(a->token, token) : NULL,
                        "holder", op->volume->holder.name, "barred_client",
                        a->fenced.id != 0 ? writer_element(a->fenced_name.s) : NULL));
}

/* Keeps the results for the reply. A request that leaves the label as it is writes no event. */
static int finish_edit(struct attachment *a, const struct label *before, const struct label *after)
{
    struct host_token own;
    a->op.rq->without_event &= memcmp(before, after, sizeof *after) == 0 || a->restores;

    a->label = *after;
    a->token =
        !a->restores && label_find_attachment(after, a->host, &own) ? own.token : after->token;
    return 0;
}

static int refuse_exclusive(struct change *c, const char *host)
{
    return change_refuse(c, -EPERM,
                         "it is attached exclusively to %s; detach it there, or " DO_FORCE, host);
}

static void note_fenced_writer(struct attachment *a, const struct label *l)
{
    a->fenced = label_writer_lock(l).writer;
    a->fenced_name = principal_writer_name(a->op.manager->book, l, &a->fenced);
}

/* H6: the source of a migration may be a client without a token. Unless it is already beside a
 * host, no host may have the volume, and the holder demands that the client is connected. */
static bool has_client_as_source(const struct attachment *a, const struct label *l)
{
    if (a->shared || !writer_is_meant(a->op.manager->book, l, a->beside))
        return false;

    bool has_lock =
        label_is(l, IS_LOCKED) && label_writer_lock(l).writer.id == writer_of_text(a->beside).id;
    return label_count_attachments(l) == 0 || (l->attached_to[0] && has_lock);
}

/* H5: a client that stands beside the hosts is a third machine too. */
static int fence_third_client(struct change *c, struct label *l)
{
    struct attachment *a = c->user;
    if (!l->attached_to[0] || !label_is(l, IS_LOCKED))
        return 0;

    note_fenced_writer(a, l);
    if (a->op.rq->role <= API_CLIENT)
        return change_refuse(c, -EPERM,
                             "%s may also write to it; " DO_FENCE_HOST " on a host with disks",
                             a->fenced_name.s, l->name, a->fenced_name.s, c->group->id);

    writer_lock_bar(l, &a->fenced);
    c->flags |= COMMAND_FORCE;
    return 0;
}

/* Gives the host a token while `beside` keeps its own, or its lock, as the migration of a guest
 * needs. The tokens of all further hosts end, which only a caller above a client host may ask for.
 */
static int attach_beside(struct change *c, struct membership *m)
{
    const struct attachment *a = c->user;
    const struct label before = m->label;
    bool is_attached = label_find_attachment(&before, a->host, NULL);
    bool is_operator = a->op.rq->role > API_CLIENT;

    if (a->shared && before.attached_to[0])
        return refuse_exclusive(c, before.attached_to);

    /* The guest of a fenced host must not escape from the fence by migrating. */
    bool is_beside_client = has_client_as_source(a, &before);
    if (!is_beside_client && !label_find_attachment(&before, a->beside, NULL))
        return change_refuse(c, -EPERM,
                             "%s has no token for it, because it is detached or fenced, or shares "
                             "the volume's token; " SEE_VOLUME,
                             a->beside, before.name);
    if (!a->shared && !before.attached_to[0] && !is_beside_client)
        return change_refuse(c, -EPERM,
                             "%s has attached it as shared, and it cannot become exclusive while "
                             "that lasts; " DO_SHARE,
                             a->beside);

    int err = is_beside_client ? writer_admit_beside_host(c, &m->label, a->beside)
                               : fence_third_client(c, &m->label);
    if (err < 0)
        return err;

    for (struct host_token t = {0}; label_next_attachment(&before, &t);) {
        if (strcmp(t.host, a->host) == 0 || strcmp(t.host, a->beside) == 0)
            continue;

        if (!is_operator)
            return change_refuse(c, -EPERM,
                                 "it is also attached to %s; detach it there, or " DO_FENCE_HOST
                                 " on a host with disks",
                                 t.host, before.name, t.host, c->group->id);

        label_remove_attachment(&m->label, t.host, manager_draw_token(a->op.manager));
        c->flags |= COMMAND_FORCE;
    }

    if (!is_attached && !membership_add_attachment(m, a->host, is_operator && !a->shared))
        return change_refuse(c, -EINVAL,
                             "its list of clients leaves no room for a second token; shorten it");
    if (is_beside_client && !m->label.attached_to[0])
        TEXT_SET(m->label.attached_to, a->host);
    return 0;
}

/* Lets a client without a token write beside the host, as the target of a migration. */
static int admit_target(struct change *c, struct label *l)
{
    const struct attachment *a = c->user;
    bool is_only_host = strcmp(l->attached_to, a->host) == 0 && label_count_attachments(l) == 1;
    struct node host;

    if (!is_only_host)
        return change_refuse(c, -EPERM, "it is not attached exclusively to %s alone; " SEE_VOLUME,
                             a->host, l->name);
    if (principal_find_host(a->op.manager->book, a->migrate_to, &host))
        return change_refuse(c, -EINVAL,
                             "%s is a host of the cluster, so attach the volume there, beside %s",
                             a->migrate_to, a->host);

    struct writer target = writer_of_text(a->migrate_to);
    json_auto_t *element = writer_element(a->migrate_to);
    if (!writer_is_listed(&target, label_clients(l)))
        return change_refuse(c, -EACCES, "its client list does not admit %s; " DO_ALLOW_CLIENT,
                             a->migrate_to, l->name, json_string_value(element), c->group->id);

    snprintf(a->op.rq->event_note, sizeof a->op.rq->event_note,
             "; %s may write too, for a migration", a->migrate_to);
    return writer_admit_beside_host(c, l, a->migrate_to);
}

/* A host that shares the volume may be disconnected only for a moment, and have unwritten data. The
 * nodes that use a volume of the CSI driver are in its client list, and other tokens are left over.
 */
static int check_no_sharer(struct change *c, const struct label *l)
{
    const struct attachment *a = c->user;
    if (!(permission_conditions(c->group->volume, l) & CONDITION(IS_SHARED)))
        return 0;

    for (struct host_token t = {0}; label_next_attachment(l, &t);) {
        if (strcmp(t.host, a->host) == 0 || book_host_is_removed(a->op.manager->book, t.host))
            continue;
        if (label_attachment_is_in_use(l, &t))
            return change_refuse(c, -EPERM,
                                 "%s has attached it as shared; detach it there, " DO_SHARE
                                 ", or " DO_FORCE,
                                 t.host);
    }

    return 0;
}

/* L8: a new shared attachment and the writer's lock exclude each other. */
static int exclude_lock(struct change *c, struct label *l, bool gets_own_token)
{
    const struct attachment *a = c->user;
    bool has_level = book_settings(a->op.manager->book).level >= MACHINES_LEVEL;
    if (!has_level || !writer_lock_applies(l) || label_find_attachment(l, a->host, NULL))
        return 0;

    if (!gets_own_token && label_is(l, IS_LOCKED)) {
        permit_explain(IS_LOCKED, l, &c->why);
        return -EPERM;
    }
    if (writer_yield_to_host(c, l, a->host, a->op.rq) < 0)
        return -EPERM;

    /* L3: a client that is between two relay connections must not write after this host has. */
    if (gets_own_token && label_has_room_for_lock(l))
        writer_lock_outdate_claims(l);
    return 0;
}

static int attach_alone_or_shared(struct change *c, struct membership *m)
{
    struct attachment *a = c->user;
    struct label *l = &m->label;
    bool is_exclusive = l->attached_to[0];
    bool gets_own_token = a->shared && !a->restores && parse_is_valid_name(a->host);

    /* A reset ends all present tokens. It is not needed if the request adds a sharer to a shared
     * volume, or repeats the host's own exclusive attachment. */
    bool resets =
        a->force ||
        (a->shared ? is_exclusive : !is_exclusive || !label_find_attachment(l, a->host, NULL));

    /* The common token of a shared volume may be retired, and only a reset draws a new one. */
    if (a->shared && !gets_own_token && !resets && label_machines(l)->token_is_retired) {
        if (check_no_sharer(c, l) < 0)
            return -EPERM;
        resets = true;
    }

    /* Without force, an exclusive attachment ends only if its host has left the cluster. */
    for (struct host_token t = {0}; resets && is_exclusive && label_next_attachment(l, &t);)
        if (!a->force && !book_host_is_removed(a->op.manager->book, t.host))
            return refuse_exclusive(c, t.host);

    if (!a->force && !a->shared && !is_exclusive && check_no_sharer(c, l) < 0)
        return -EPERM;

    if (resets && !a->force && writer_yield_to_host(c, l, a->host, a->op.rq) < 0)
        return -EPERM;

    if (!resets && a->shared && exclude_lock(c, l, gets_own_token) < 0)
        return -EPERM;

    if (label_is(l, IS_LOCKED) && resets)
        note_fenced_writer(a, l);
    if (resets)
        label_reset_attachments(l, a->shared ? "" : a->host, manager_draw_token(a->op.manager));

    /* A host that an operator or the CSI driver attaches needs no entry in the client list. */
    if (!a->shared && a->op.rq->role > API_CLIENT && strcmp(l->attached_to, a->host) == 0)
        l->flags |= LABEL_ADMITS_ATTACHED;

    bool needs_own_token = gets_own_token && !label_find_attachment(l, a->host, NULL);
    if (needs_own_token && !membership_add_attachment(m, a->host, false))
        return change_refuse(c, -ENOSPC,
                             "its list of clients and its other attachments leave no room for a "
                             "token of %s; shorten the list, or detach other hosts",
                             a->host);
    return 0;
}

static int attach(struct change *c, struct membership *m)
{
    struct attachment *a = c->user;
    const struct label before = m->label;

    /* A shared attachment may only take the label's token, and change nothing. */
    int err = permission_ask(c, &before, ACTION_ATTACH);
    if (err < 0)
        return err;

    if (a->op.rq->role < API_CSI && !label_admits_name(&before, a->host))
        return change_refuse(c, -EACCES,
                             "its client list does not admit %s; " DO_ALLOW_CLIENT
                             " on a host with disks",
                             a->host, before.name, a->host, c->group->id);
    if (!a->shared && !rights_may_admit(a->op.rq, a->host))
        return change_refuse(c, -EACCES, RIGHTS_ONLY_HOSTS, a->host);

    if (a->restores && a->force) {
        /* This fences the earlier runs of the restore, but no client of a finished volume. */
        if (label_is(&before, IS_RESTORING))
            m->label.token = manager_draw_token(c->group->manager);
    } else if (a->migrate_to) {
        err = admit_target(c, &m->label);
    } else {
        err = a->beside ? attach_beside(c, m) : attach_alone_or_shared(c, m);
    }

    return err < 0 ? err : finish_edit(a, &before, &m->label);
}

/* Finds the attachment that a request names. With force, a token alone is enough. */
static bool find_named(const struct attachment *a, const struct label *l, const char *token,
                       struct host_token *ret)
{
    char text[TOKEN_TEXT_BYTES];
    bool any_host_matches = *token && a->force && !a->is_only;

    for (*ret = (struct host_token){0}; label_next_attachment(l, ret);) {
        bool token_matches = !*token || strcmp(token, token_text(ret->token, text)) == 0;
        if (token_matches && (strcmp(ret->host, a->host) == 0 || any_host_matches))
            return true;
    }
    return false;
}

/* Returns true if the request has an id, and the host has an attachment with another one. */
static bool has_other_id(const struct attachment *a, const struct label *l)
{
    const json_t *id = json_object_get(a->op.rq->query, "attachment_id");
    struct host_token t;
    return id && label_find_attachment(l, a->host, &t) &&
           strcmp(json_string_value(id), attachment_id_of_token(t.token).text) != 0;
}

/* L6: a forced request ends the lock of the writer that it names, or of any if it names nothing. A
 * later attempt keeps to that writer, because another machine may have taken the lock since. */
static void fence_writer(struct attachment *a, struct label *l)
{
    json_t *query = a->op.rq->query;
    struct writer_lock lock = label_writer_lock(l);
    bool names_nothing = !json_object_get(query, "host") && !json_object_get(query, "token");
    bool names_client = a->is_only && !json_object_get(query, "attachment_id");
    bool is_first_fence = a->force && a->fenced.id == 0;
    struct writer named = names_client ? writer_of_text(a->host) : (struct writer){0};

    /* Without the lock, any client of the list may be writing, such as the source of a migration.
     */
    bool has_named_lock = writer_lock_is_held(&lock) && lock.writer.id == named.id;
    bool is_unlocked_writer = names_client && !writer_lock_applies(l) &&
                              label_has_room_for_lock(l) &&
                              writer_is_meant(a->op.manager->book, l, a->host);

    if (is_first_fence && (has_named_lock || is_unlocked_writer)) {
        a->fenced = named;
        TEXT_SET(a->fenced_name.s, a->host);
    } else if (is_first_fence && !a->is_only && names_nothing && label_is(l, IS_LOCKED)) {
        note_fenced_writer(a, l);
    }

    if (is_first_fence && a->fenced.id != 0) {
        a->was_found = true;
        TEXT_SET(a->subject, a->fenced_name.s);
    }
    if (a->fenced.id != 0 && label_has_room_for_lock(l))
        writer_lock_bar(l, &a->fenced);
}

/* H6: the end of a migration takes the lock from the client that does not run the guest. That needs
 * no bar, because the holder refuses while the client is connected. */
static int dismiss_client(struct change *c, struct membership *m)
{
    struct attachment *a = c->user;
    const struct label before = m->label;
    const char *client = json_text(a->op.rq->query, "client");

    bool may_ask = a->op.rq->role >= API_CSI || label_find_attachment(&before, a->host, NULL);
    if (!before.attached_to[0] || !may_ask)
        return change_refuse(c, -EPERM, "it is not attached exclusively to %s; " SEE_VOLUME,
                             may_ask ? "a host" : a->host, before.name);
    if (!label_is(&before, IS_LOCKED))
        return finish_edit(a, &before, &m->label);

    if (label_writer_lock(&before).writer.id != writer_of_text(client).id)
        return change_refuse(c, -EPERM, "%s has the writer's lock, and not %s; " SEE_VOLUME,
                             principal_locked_writer(a->op.manager->book, &before).s, client,
                             before.name);

    TEXT_SET(a->subject, client);
    writer_lock_break(&m->label);
    return finish_edit(a, &before, &m->label);
}

static int detach(struct change *c, struct membership *m)
{
    struct attachment *a = c->user;
    const struct label before = m->label;
    const char *token = json_text(a->op.rq->query, "token");
    bool is_exclusive = before.attached_to[0];
    struct host_token t;

    if (has_other_id(a, &before))
        return change_refuse(c, -EPERM, "the attachment of %s has another id; " SEE_VOLUME, a->host,
                             before.name);

    /* The CSI controller unpublishes a shared volume without force, and expects a fence. */
    if (!is_exclusive && !a->is_only && client_list_count(label_clients(&before), ELEMENT_CSI) > 0)
        c->flags |= COMMAND_FORCE;

    fence_writer(a, &m->label);

    bool detaches_all = is_exclusive && a->force && !a->is_only && !*token;
    if (detaches_all) {
        label_reset_attachments(&m->label, "", manager_draw_token(a->op.manager));
    } else if (find_named(a, &before, token, &t)) {
        label_remove_attachment(&m->label, t.host, manager_draw_token(a->op.manager));
        a->was_found = true;
        TEXT_SET(a->subject, t.host);
    } else if (a->is_only && !a->was_found) {
        return change_refuse(c, -ENOENT, "%s has no token for it; " SEE_VOLUME "%s", a->host,
                             before.name,
                             is_exclusive ? "" : ", or " DO_TAKE_OVER ", which fences all hosts");
    } else if (is_exclusive && !a->was_found) {
        /* The request names no present attachment, and no earlier attempt has ended one. */
        if (!a->force && !label_find_attachment(&before, a->host, NULL))
            return refuse_exclusive(c, before.attached_to);
        return change_refuse(c, -EPERM, "it has been attached to %s again meanwhile",
                             a->force ? before.attached_to : a->host);
    }

    return finish_edit(a, &before, &m->label);
}

/* ---- a new list of clients ---- */

/* Returns true if the old list had writers, and the new one keeps none of them. */
static bool replaces_all_writers(const struct book *book, const char *from, const char *to)
{
    json_auto_t *elements = client_list_split(from);
    json_t *element;
    size_t i;
    bool had_writer = false;

    /* A list that admits more than named hosts has writers that cannot be compared. */
    if (!principal_list_limits_storage(book, from) ||
        client_list_count(from, ELEMENT_ALL | ELEMENT_PLAIN | ELEMENT_CSI) > 0)
        return false;

    json_array_foreach(elements, i, element) {
        const char *name = json_string_value(element);
        if (client_element_kind(name) == ELEMENT_STORAGE_LIMIT)
            continue;
        if (writers_list_admits(book, to, name))
            return false;
        had_writer = true;
    }

    return had_writer;
}

int attachment_set_clients(struct change *c, struct label *l, const char *list, bool only_adds)
{
    struct manager *m = c->group->manager;
    const struct label before = *l;
    const char *old = label_clients(&before);

    writer_follow_list(c, l, list);

    for (struct host_token t = {0}; label_next_attachment(&before, &t);) {
        /* A host that may write by the old list, but not by the new one, is fenced. */
        bool was_listed =
            t.admits ? client_list_has(old, t.host) : writers_list_admits(m->book, old, t.host);
        if (!was_listed || writers_list_admits(m->book, list, t.host))
            continue;

        if (only_adds)
            return change_refuse(
                c, -EINVAL,
                "a list that names a storage host excludes the others, which "
                "would fence %s; name all attached hosts in one command, or detach it",
                t.host);

        MARK("manager: a list of clients ends a token");
        label_remove_attachment(l, t.host, manager_draw_token(m));
        c->flags |= COMMAND_FORCE;
    }

    /* Hosts without a token of their own share that of the label, and can lose it only together. */
    bool has_only_label_token = !label_next_attachment(l, &(struct host_token){0});
    bool is_being_filled = label_is(l, IS_RESTORING) || label_is(l, IS_ROLLING_BACK);
    if (has_only_label_token && !is_being_filled && replaces_all_writers(m->book, old, list)) {
        label_reset_attachments(l, "", manager_draw_token(m));
        c->flags |= COMMAND_FORCE;
    }

    if (!label_set_clients(l, list))
        return change_refuse(c, -EINVAL,
                             "the tokens of its attached hosts leave no room for such a long list "
                             "of clients; remove some clients, or use all");
    return 0;
}

/* ---- the requests ---- */

static bool may_act_for(const struct api_request *rq, const char *host, bool force)
{
    return rq->role >= API_CSI || (!force && rq->host && strcmp(rq->host, host) == 0);
}

/* Accepts the name of a host, or that of a client as the status shows it. */
static bool check_machine_name(struct api_request *rq, const char *name)
{
    bool is_address_or_key = strpbrk(name, ":.") && writer_of_text(name).id != 0;
    return is_address_or_key || request_check_name(rq, "host", name);
}

/* Returns NULL after it has ended the request. */
static struct attachment *start(struct api_request *rq, const char *verb, const char *host,
                                bool force)
{
    struct managed_volume *v = request_volume(rq);
    if (!v)
        return NULL;

    struct attachment *a = operation_start(rq, sizeof *a, "%s volume %s", verb, managed_name(v));
    a->host = *host || !rq->host ? host : rq->host;
    a->force = force;
    rq->without_event = true; /* Until the attachment changes. */
    a->op.change.flags = force ? COMMAND_FORCE : 0;

    if (!may_act_for(rq, a->host, force)) {
        /* The fence of all machines would also stop the guest of a migration. */
        struct why remedy;
        if (json_object_get(rq->query, "only") && writer_of_text(a->host).id != 0)
            why_set(&remedy, DO_FENCE_HOST, managed_name(v), a->host, v->id);
        else
            why_set(&remedy, DO_FENCE_ALL, managed_name(v), v->id);

        operation_fail(&a->op, 403, "forbidden",
                       "a client host may act only for itself, and without force; %s on a host "
                       "with disks",
                       remedy.text);
        return NULL;
    }

    operation_bind_volume(&a->op, v);
    return a;
}

void route_attach(struct api_request *rq)
{
    const char *host = "", *beside = NULL, *migrate_to = NULL;
    int shared = 0, force = 0, restore = 0;
    if (!request_unpack(rq, "{s?s s?b s?b s?b s?s s?s}", "host", &host, "shared", &shared, "force",
                        &force, "restore", &restore, "beside", &beside, "migrate_to", &migrate_to))
        return;

    if (migrate_to &&
        (shared || force || restore || beside || writer_of_text(migrate_to).id == 0)) {
        api_fail(rq, 400, "invalid",
                 "migrate_to needs the name or address of one client, and takes no other member "
                 "than host");
        return;
    }

    struct attachment *a = start(rq, "attach", host, force);
    if (!a)
        return;
    bool needs_host_name = !shared || beside;
    if (needs_host_name && !request_check_name(rq, "host", a->host))
        return;
    if (beside && !check_machine_name(rq, beside))
        return;

    a->beside = beside;
    a->migrate_to = migrate_to;
    TEXT_SET(a->subject, parse_is_valid_name(a->host) ? a->host : "");
    a->shared = shared;
    a->restores = restore && rq->role == API_OPERATOR;
    a->op.change.owned = a->restores ? CONDITION(IS_RESTORING) : 0;

    /* With force, a job of the manager takes over the draft. It states its need after that. */
    const struct inventory_node *full = admission_stopping_disk(a->op.volume);
    if (a->restores && !force && full) {
        api_fail(rq, 507, "no_space", "the manager has stopped the copy, because %s",
                 admission_explain_stop(full).text);
        return;
    }

    operation_change(&a->op, attach, reply);
}

void route_detach(struct api_request *rq)
{
    bool is_only = json_object_get(rq->query, "only");
    const char *host = json_text(rq->query, is_only ? "only" : "host");
    if (!is_only && json_object_get(rq->query, "attachment_id")) {
        api_fail(rq, 400, "invalid", "attachment_id needs the parameter only");
        return;
    }

    const char *client = json_string_value(json_object_get(rq->query, "client"));
    bool force = request_has_flag(rq, "force");
    if (client && (force || *host || json_object_get(rq->query, "token"))) {
        api_fail(rq, 400, "invalid", "client takes none of host, only, token and force");
        return;
    }

    struct attachment *a = start(rq, "detach", host, force);
    if (!a || (is_only && !check_machine_name(rq, host)) ||
        (client && !check_machine_name(rq, client)))
        return;
    a->is_only = is_only;
    operation_change(&a->op, client ? dismiss_client : detach, reply);
}
