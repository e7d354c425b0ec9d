/* SPDX-License-Identifier: Apache-2.0 */
/* The client list, the attachment and the fencing token: see access.h. */
#include "nbdserver/service/access.h"

#include "base/rpc/draft.h"
#include "base/proto/nbd.h"

static bool element_is(const char *element, size_t len, const char *name)
{
    return len > 0 && strlen(name) == len && memcmp(element, name, len) == 0;
}

static bool list_admits(const struct label *label, const struct client_identity *who)
{
    if (!label->clients[0])
        return true;
    for (const char *at = label->clients; *at;) {
        size_t len = strcspn(at, ",");
        if (strncmp(at, "psk:", 4) == 0 ? element_is(at + 4, len - 4, who->psk)
                                        : element_is(at, len, who->host))
            return true;
        at += len + (at[len] == ',');
    }
    return false;
}

bool access_is_listed(const struct label *label, const struct client_identity *who)
{
    return who->is_operator || list_admits(label, who);
}

static const char *describe(const struct export_client *c, char text[TLS_SUBJECT_MAX])
{
    static const struct tls_identity anonymous;
    if (c->peer && !c->asked.standby)
        return tls_identity_text(c->peer, text);
    if (c->who.host[0])
        return c->who.host;
    return c->who.psk[0] ? c->who.psk : tls_identity_text(&anonymous, text);
}

static void check_exclusive(const struct label *l, const struct export_client *c, bool has_tls,
                            struct export_answer *ret)
{
    char text[TLS_SUBJECT_MAX];
    if (!c->asked.has_token)
        export_answer_set(
            ret, EXPORT_FORBIDDEN,
            "%s is attached exclusively to %s; use %s+ro to read it, or detach it there", l->name,
            l->attached_to, l->name);
    else if (has_tls && strcmp(c->who.host, l->attached_to) != 0)
        export_answer_set(ret, EXPORT_DENIED,
                          "%s is attached exclusively to %s, so its token is not valid for %s",
                          l->name, l->attached_to, describe(c, text));
}

/*
 * The writers of a shared volume have no token of their own, so only the list can fence one of
 * them. It must therefore hold for a storage host too.
 */
static void check_writer(const struct label *l, const struct export_client *c, bool has_tls,
                         struct export_answer *ret)
{
    char text[TLS_SUBJECT_MAX];
    if (l->attached_to[0])
        check_exclusive(l, c, has_tls, ret);
    else if (name_is_draft(l->name) && !c->asked.has_token)
        export_answer_set(ret, EXPORT_FORBIDDEN, "only a restore may write to %s; " DRAFT_ADVICE,
                          l->name);
    else if (!list_admits(l, &c->who))
        export_answer_code(ret, EXPORT_DENIED, NBD_REFUSAL_NOT_LISTED,
                           "writing to volume %s is denied for %s, which is not in its list of "
                           "clients; see qbd volume set --help",
                           l->name, describe(c, text));
}

void access_check(const struct label *l, const struct export_client *c, bool has_tls,
                  struct export_answer *ret)
{
    const struct export_name *n = &c->asked;
    char text[TLS_SUBJECT_MAX];
    bool by_name = export_name_selects_by_name(n) && !n->is_bound;
    bool renamed = by_name && strcmp(n->volume, l->name) != 0;
    ret->verdict = EXPORT_ADMIT;
    if (!label_is_exported(l) || renamed)
        export_answer_set(ret, EXPORT_UNKNOWN,
                          "no such export: volume %s was deleted or renamed; see qbd volume list",
                          n->volume[0] ? n->volume : l->name);
    else if (!access_is_listed(l, &c->who))
        export_answer_code(ret, EXPORT_DENIED, NBD_REFUSAL_NOT_LISTED,
                           "access to volume %s is denied for %s", l->name, describe(c, text));
    else if (export_name_has_snapshot(n))
        return;
    else if (l->job == LABEL_JOB_ROLLBACK && !n->watcher)
        export_answer_set(ret, EXPORT_FORBIDDEN,
                          "%s is being rolled back to a snapshot; connect again when that has "
                          "finished (see qbd volume show %s)",
                          l->name, l->name);
    else if ((n->has_token && n->token != l->token) || (n->is_bound && n->bound_token != l->token))
        export_answer_code(
            ret, EXPORT_FORBIDDEN, NBD_REFUSAL_STALE_TOKEN,
            "stale token: the attachment of %s has changed, and it is now %s%s; detach the device "
            "and attach the volume again",
            l->name, l->attached_to[0] ? "attached exclusively to " : "shared", l->attached_to);
    else if (!n->read_only && !n->watcher)
        check_writer(l, c, has_tls, ret);
}
