/* SPDX-License-Identifier: Apache-2.0 */
/* The routes that attach a volume to one host, and make it shared again (M16). */
#include <inttypes.h>
#include <stdio.h>

#include "base/proto/client_list.h"
#include "base/rpc/draft.h"
#include "manager/routes/routes.h"

#define TOKEN_TEXT_BYTES 17

struct attachment {
    struct api_job job;
    const char *host; /* "" if an operator names none. */
    bool shared, force, restores;
    struct label label; /* The result. The group's own label may already be newer. */
};

static char *token_text(uint64_t token, char text[TOKEN_TEXT_BYTES])
{
    snprintf(text, TOKEN_TEXT_BYTES, "%016" PRIx64, token);
    return text;
}

static void reply(struct api_job *job)
{
    const struct attachment *a = container_of(job, struct attachment, job);
    const char *host = a->label.attached_to;
    char token[TOKEN_TEXT_BYTES];
    bool attaches = job->rq->route->handle == route_attach;
    api_reply(job->rq, 200,
              json_pack("{ss ss ss? ss* ss}", "id", group_key(job->volume->id).text, "name",
                        a->label.name, "attached_to", *host ? host : NULL, "token",
                        attaches ? token_text(a->label.token, token) : NULL, "holder",
                        job->volume->holder.name));
}

/* Every change of the attachment has a new token, which ends the connections of the old one. */
static void set_attachment(struct attachment *a, struct label *label, const char *host)
{
    TEXT_SET(label->attached_to, host);
    label->flags &= ~LABEL_ADMITS_ATTACHED;
    label->token = draw_token(a->job.manager);
    a->job.rq->without_event = false;
}

static int attach(struct change *c, struct membership *m)
{
    struct attachment *a = c->user;
    const char *wanted = a->shared ? "" : a->host, *present = m->label.attached_to;
    bool differs = strcmp(present, wanted) != 0;
    if (!label_is_visible(&m->label))
        return -EIDRM;
    if (a->job.rq->role < API_CSI && !label_admits_name(&m->label, a->host))
        return change_refuse(
            c, -EACCES,
            "its client list does not admit %s; run `qbd volume allow %s %s` on a host with disks",
            a->host, m->label.name, a->host);
    if (name_is_draft(m->label.name) && !a->restores)
        return change_refuse(c, -EPERM, "only a restore may write to it; " DRAFT_ADVICE);
    if (a->restores && a->force) { /* It fences earlier runs, but no user of a finished volume. */
        if (name_is_draft(m->label.name))
            m->label.token = draw_token(c->group->manager);
        a->label = m->label;
        return 0;
    }
    if (*present && differs && !a->force && !book_host_is_removed(a->job.manager->book, present))
        return change_refuse(c, -EPERM,
                             "it is attached exclusively to %s; detach it there, or use --force",
                             present);
    if (differs || (a->force && !a->shared))
        set_attachment(a, &m->label, wanted);
    if (!a->shared && a->job.rq->role > API_CLIENT)
        m->label.flags |= LABEL_ADMITS_ATTACHED;
    a->label = m->label;
    return 0;
}

static int detach(struct change *c, struct membership *m)
{
    struct attachment *a = c->user;
    const char *present = m->label.attached_to, *token = field_text(a->job.rq->query, "token");
    char current[TOKEN_TEXT_BYTES];
    if (!*present && name_is_draft(m->label.name))
        return change_refuse(c, -EPERM, "it is an incomplete restore, and is not attached");
    if (*present && !a->force && strcmp(present, a->host) != 0)
        return change_refuse(c, -EPERM,
                             "it is attached exclusively to %s; detach it there, or use --force",
                             present);
    if (*present && *token && strcmp(token, token_text(m->label.token, current)) != 0)
        return change_refuse(c, -EPERM, "it has been attached to %s again meanwhile", present);
    if (*present)
        set_attachment(a, &m->label, "");
    a->label = m->label;
    return 0;
}

static bool may_act_for(const struct api_request *rq, const char *host, bool force)
{
    return rq->role >= API_CSI || (!force && rq->host && strcmp(rq->host, host) == 0);
}

/* Returns NULL after it has ended the request. */
static struct attachment *start(struct api_request *rq, const char *verb, const char *host,
                                bool force)
{
    struct managed_volume *v = request_volume(rq);
    if (!v)
        return NULL;
    struct attachment *a = job_start(rq, sizeof *a, "%s volume %s", verb, managed_name(v));
    a->host = *host || !rq->host ? host : rq->host;
    a->force = force;
    rq->without_event = true; /* Until the attachment changes. */
    a->job.change.flags = force ? COMMAND_FORCE : 0;
    if (!may_act_for(rq, a->host, force)) {
        job_fail(&a->job, 403, "forbidden",
                 "a client host may act only for itself, and without --force; run `qbd detach "
                 "--force %s` on a host with disks",
                 managed_name(v));
        return NULL;
    }
    job_claim(&a->job, v);
    return a;
}

void route_attach(struct api_request *rq)
{
    const char *host = "";
    int shared = 0, force = 0, restore = 0;
    if (!request_unpack(rq, "{s?s s?b s?b s?b}", "host", &host, "shared", &shared, "force", &force,
                        "restore", &restore))
        return;
    struct attachment *a = start(rq, "attach", host, force);
    if (!a || (!shared && !request_check_name(rq, "host", a->host)))
        return;
    a->shared = shared;
    a->restores = restore && rq->role == API_OPERATOR;
    job_change(&a->job, attach, reply);
}

void route_detach(struct api_request *rq)
{
    struct attachment *a =
        start(rq, "detach", field_text(rq->query, "host"), request_has_flag(rq, "force"));
    if (a)
        job_change(&a->job, detach, reply);
}
