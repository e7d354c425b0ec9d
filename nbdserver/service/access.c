/* SPDX-License-Identifier: Apache-2.0 */
/* The client list, the attachment and the fencing token: see access.h. */
#include "nbdserver/service/access.h"

#include <arpa/inet.h>
#include <stdio.h>

#include "base/process/shell.h"
#include "base/proto/client_list.h"
#include "base/rpc/principal.h"
#include "base/proto/nbd.h"
#include "base/proto/permit.h"

struct access_element access_element_of(const struct client_identity *who)
{
    struct access_element e = {CLIENT_PLAIN "NETWORK/BITS"};
    struct in6_addr a;
    char ip[INET6_ADDRSTRLEN];

    if (who->host[0]) {
        snprintf(e.text, sizeof e.text, "%s", who->host);
    } else if (who->psk[0]) {
        snprintf(e.text, sizeof e.text, CLIENT_PSK "%s", who->psk);
    } else if (client_address_parse(who->address, &a)) {
        bool is_v4 = IN6_IS_ADDR_V4MAPPED(&a);
        inet_ntop(is_v4 ? AF_INET : AF_INET6, a.s6_addr + (is_v4 ? 12 : 0), ip, sizeof ip);
        snprintf(e.text, sizeof e.text, CLIENT_PLAIN "%s/%d", ip, is_v4 ? 32 : 128);
    }
    return e;
}

static bool is_in_networks(const char *list, const struct client_identity *who)
{
    struct in6_addr address;
    return client_address_parse(who->address, &address) && client_list_has_address(list, &address);
}

/* Returns true for a client on the machine of a local cluster, and for any client in a
 * simulation. */
static bool is_local(const struct client_identity *who, const struct access_policy *p)
{
    return !p->has_tls || (p->admits_local && client_address_is_loopback(who->address));
}

static bool has_names(const char *list)
{
    return client_list_count(list, ~(unsigned)(ELEMENT_PLAIN | ELEMENT_ALL)) > 0;
}

/* A client is judged by its strongest credential: its certificate, its key, or else its address. */
static bool list_admits(const struct label *l, const struct client_identity *who,
                        const struct access_policy *p)
{
    if (is_local(who, p) && !has_names(label_clients(l)))
        return true;

    if (who->host[0])
        return label_admits_name(l, who->host);
    if (who->psk[0])
        return client_list_has(label_clients(l), CLIENT_ALL) ||
               client_list_has(label_clients(l), access_element_of(who).text);

    return is_in_networks(label_clients(l), who) && !book_requires_tls(p->book);
}

bool access_is_listed(const struct label *label, const struct client_identity *who,
                      const struct access_policy *p)
{
    return who->is_operator || list_admits(label, who, p);
}

/* A client host can list the volumes in the API, and its front end acts on the exact refusal. */
bool access_sees_all(const struct export_client *c, const struct access_policy *p)
{
    bool is_client_host = c->asked.relay && c->peer && strcmp(c->peer->unit, "client") == 0;
    return c->who.is_operator || is_local(&c->who, p) || is_client_host;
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

/* nbd-client prints only the first 95 characters of a refusal, so the command comes first. */
void access_deny(const char *volume, const struct export_client *c, struct export_answer *ret)
{
    char text[TLS_SUBJECT_MAX];

    if (c->asked.has_token) {
        export_answer_code(ret, EXPORT_DENIED, NBD_REFUSAL_NOT_LISTED,
                           ACCESS_ENDED "; access is denied for %.80s", describe(c, text));
        return;
    }

    export_answer_code(ret, EXPORT_DENIED, NBD_REFUSAL_NOT_LISTED,
                       "not admitted; run `%s` if that volume exists; access is denied for %.80s",
                       shell_command("qbd volume allow %s %s", *volume ? volume : "VOLUME",
                                     access_element_of(&c->who).text)
                           .s,
                       describe(c, text));
}

/* A writer of an exclusive volume needs a valid token, and must be the host that owns that
 * token. During a migration, the writer that has the lock needs none (H6). */
static void check_exclusive(const struct label *l, const struct export_client *c, bool has_tls,
                            struct export_answer *ret)
{
    char text[TLS_SUBJECT_MAX];
    struct host_token owner;
    struct writer_lock lock = label_writer_lock(l);
    if (writer_lock_is_held(&lock) && writer_equal(&lock.writer, &c->claim.writer))
        return;

    if (!c->asked.has_token || !label_find_token(l, c->asked.token, &owner))
        export_answer_set(
            ret, EXPORT_FORBIDDEN,
            "%s is attached exclusively to %s; use %s+ro to read it, or detach it there", l->name,
            l->attached_to, l->name);
    else if (has_tls && strcmp(c->who.host, owner.host) != 0)
        export_answer_set(ret, EXPORT_DENIED,
                          "%s is attached exclusively to %s, so its token is not valid for %s",
                          l->name, owner.host, describe(c, text));
}

/* Refuses in *ret a client that may read the volume, but may not write to it. */
static void check_writer(const struct label *l, const struct export_client *c,
                         const struct access_policy *p, struct export_answer *ret)
{
    char text[TLS_SUBJECT_MAX];

    if (l->attached_to[0])
        check_exclusive(l, c, p->has_tls, ret);
    else if (!label_is(l, IS_RESTORING) && !list_admits(l, &c->who, p) &&
             principal_list_limits_storage(p->book, label_clients(l)))
        export_answer_code(ret, EXPORT_DENIED, NBD_REFUSAL_NOT_LISTED,
                           "not admitted; run `%s`; writing is denied for %.80s, which is not in "
                           "the volume's list of clients",
                           shell_command("qbd volume allow %s %s", l->name, c->who.host).s,
                           describe(c, text));
}

/*
 * Refuses an action that a condition of the volume forbids. A client with a token is exempt,
 * because only the restore of a draft and the round of a mirror have the token of such a volume.
 */
static bool conditions_allow(const struct label *l, const struct export_name *asked,
                             enum volume_action action, struct export_answer *ret)
{
    struct why why;
    if (permit_check(l, label_conditions(l), asked->has_token ? CONDITIONS_ALL : 0, action, &why) ==
        0)
        return true;
    export_answer_set(ret, EXPORT_FORBIDDEN, "%s: %s", l->name, why.text);
    return false;
}

void access_check(const struct label *l, const struct export_client *c,
                  const struct access_policy *p, struct export_answer *ret)
{
    const struct export_name *asked = &c->asked;
    bool is_listed = access_is_listed(l, &c->who, p);
    bool is_stale = (asked->has_token && !label_accepts_token(l, asked->token)) ||
                    (asked->is_bound && asked->bound_token != l->token);
    bool by_name = export_name_selects_by_name(asked) && !asked->is_bound;
    bool renamed = by_name && strcmp(asked->volume, l->name) != 0;

    /* The order matters: a stranger gets the first refusal, which reveals nothing about the
     * volume. */
    ret->verdict = EXPORT_ADMIT;
    if (!is_listed && !access_sees_all(c, p))
        access_deny(asked->volume, c, ret);
    else if (!label_is_exported(l) || renamed)
        export_answer_set(ret, EXPORT_UNKNOWN,
                          "no such export: volume %s was deleted or renamed; see qbd volume list",
                          asked->volume[0] ? asked->volume : l->name);
    /* A host that only its attachment has admitted must learn that the attachment has ended. */
    else if (!is_listed && (!is_stale || export_name_has_snapshot(asked)))
        access_deny(l->name, c, ret);
    else if (export_name_has_snapshot(asked))
        conditions_allow(l, asked, ACTION_READ_SNAPSHOT, ret);
    else if (is_stale)
        export_answer_code(
            ret, EXPORT_FORBIDDEN, NBD_REFUSAL_STALE_TOKEN,
            "stale token: the attachment of %s has changed, and it is now %s%s; detach the device "
            "and attach the volume again",
            l->name, l->attached_to[0] ? "attached exclusively to " : "shared", l->attached_to);
    else if (!asked->watcher && conditions_allow(l, asked, ACTION_CONNECT, ret) &&
             !asked->read_only)
        check_writer(l, c, p, ret);
}
