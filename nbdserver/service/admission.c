/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The service's directory of exports. It looks up the volume that a client names, sends the client
 * to that volume's thread, opens the volume and has the holder check the client.
 *
 * Invariants:
 * - Only the label of a serving session admits a client to a volume, and only that of a majority of
 *   the voters admits it to a snapshot. A lookup only says which group to ask.
 * - An admitted client is bound to the label's token, and every later label checks it again.
 * - A standby's connection never opens a volume.
 * - A stranger opens no volume, and gets the same answer whether or not the volume exists.
 */
#include <stdio.h>
#include <stdlib.h>

#include "base/proto/layout.h"
#include "base/rpc/book_json.h"
#include "base/rpc/principal.h"
#include "base/log/log.h"
#include "base/util/must.h"
#include "nbdserver/service/access.h"
#include "nbdserver/service/served.h"
#include "nbdserver/service/threads.h"

#define LOOKUP_RETRY_NS (400 * NS_PER_MS)
#define LISTINGS_MAX 8u

static struct admission *admission_of(struct service *s, struct export_client *client)
{
    if (!client->admission) {
        struct admission *a = client->admission = must_calloc(1, sizeof *a);
        list_init(&a->link);
        a->client = client;
        a->policy = &s->policy;
        a->since_ns = io_now(s->reactor);
        a->found.group = client->asked.standby ? client->asked.group : 0;
        snprintf(a->cause, sizeof a->cause, "the managers and disks have not answered yet");
    }
    return client->admission;
}

/* Returns false with a refusal in *ret if either end of the connection has left the cluster. */
static bool check_hosts(const struct service *s, const struct export_client *c,
                        struct export_answer *ret)
{
    const struct book *book = s->options.book;
    bool has_certificate = c->peer && s->nbd.tls_is_cluster &&
                           memcmp(&c->peer->key, &(struct pki_digest){0}, sizeof c->peer->key) != 0;
    const char *wrong = has_certificate ? principal_check(book, c->peer) : NULL;

    struct node self;

    if (book_find(book, &s->options.identity, &self) && (self.flags & NODE_REMOVED))
        export_answer_code(ret, EXPORT_ELSEWHERE, NBD_REFUSAL_REMOVED,
                           "%s was removed from the cluster; use another front end", self.name);
    else if (wrong)
        export_answer_code(ret, EXPORT_DENIED, NBD_REFUSAL_REMOVED, "%s is refused: %s",
                           c->peer->name, wrong);
    else
        return true;
    return false;
}

/* Applies the rules that need no volume. Returns false with a refusal in *ret. */
static bool check_peer(const struct service *s, const struct export_client *c,
                       struct export_answer *ret)
{
    const struct book_gate *gate = book_gate(s->options.book);
    bool acts_as_frontend = c->asked.standby || c->asked.offer;

    /* While its book gate is closed, a front end admits no client, because it may not know that
     * the client was removed (R1). */
    if (book_gate_is_closed(gate))
        export_answer_set(
            ret, EXPORT_WAIT,
            "%s does not serve until the other hosts have answered it; see qbd status",
            s->options.name);
    else if (!c->peer && !c->binding && book_requires_tls(s->options.book))
        export_answer_set(ret, EXPORT_DENIED, "the setting require-tls is on; " NBD_TLS_ADVICE);
    else if (!check_hosts(s, c, ret))
        return false;
    else if (acts_as_frontend && s->options.cluster_tls && !c->peer_is_cluster_host)
        export_answer_set(ret, EXPORT_FORBIDDEN,
                          "only a front end of the cluster may use +standby or +offer");
    else
        return true;
    return false;
}

/* ---- finding the volume ---- */

static void on_lookup(struct lookup *l)
{
    nbd_client_wake(container_of(l, struct admission, lookup)->client);
}

static void wait_for_lookup(struct service *s, struct admission *a, struct export_answer *ret)
{
    const char *name = a->client->asked.volume;
    if (list_empty(&a->link))
        list_push_back(&s->pending_lookups, &a->link);
    export_answer_set(ret, EXPORT_WAIT, "%s is not available: %s; see qbd status",
                      name[0] ? name : "the list of volumes", a->cause);
}

/*
 * All disks of a volume may be among the silent ones, so only a manager can speak for them. Not
 * even that is enough for an id, because a refusal would disconnect the clients of a client host.
 */
static bool proves_absence(const struct lookup *l)
{
    bool all_disks_answered = l->n_disks_answered == l->n_disks;
    bool manager_decides = l->manager_answered && l->request.group == 0;
    return lookup_is_conclusive(l) && (all_disks_answered || manager_decides);
}

static bool may_see(const struct access_policy *p, const struct export_client *c,
                    const struct label *label)
{
    return access_sees_all(c, p) || access_is_listed(label, &c->who, p);
}

static bool may_see_found(const struct lookup *l, const struct label *label)
{
    const struct admission *a = container_of(l, struct admission, lookup);
    return may_see(a->policy, a->client, label);
}

/* A lookup of all volumes can take megabytes, so each host may have only a few at a time. */
static bool may_start_lookup(const struct service *s, const struct export_client *c)
{
    unsigned n_listings = 0;
    if (c->asked.volume[0] || c->asked.group != 0 || c->who.is_operator)
        return true;

    list_for_each(n, &s->pending_lookups) {
        const struct admission *a = container_of(n, struct admission, link);
        const struct lookup *l = &a->lookup;
        bool is_listing = l->reactor && !l->request.name[0] && l->request.group == 0;
        n_listings += is_listing && strcmp(a->client->who.host, c->who.host) == 0;
    }
    return n_listings < LISTINGS_MAX;
}

/* Returns true when a->lookup has a result. It repeats a lookup that too few daemons answer. */
static bool look_up(struct service *s, struct admission *a, struct export_answer *ret)
{
    struct lookup *l = &a->lookup;
    const char *name = a->client->asked.volume;
    uint64_t group = a->client->asked.group, now = io_now(s->reactor);

    /* A match is enough for one volume. A list needs the answers of enough daemons. */
    bool has_match = l->n_candidates > 0 && (name[0] || group != 0 || lookup_is_conclusive(l));
    if (l->is_done && (proves_absence(l) || has_match))
        return true;

    if (l->is_done) {
        snprintf(a->cause, sizeof a->cause, "no manager %s, and only %u of %u disks answer",
                 group != 0 ? "has found it" : "leads", l->n_disks_answered, l->n_disks);
        if (a->next_lookup_ns == 0 && l->failure[0])
            nbd_client_log(a->client, LOG_WARNING, " waits: %s; %s", a->cause, l->failure);
        a->next_lookup_ns = now + LOOKUP_RETRY_NS;
        a->needs_manager = group == 0;
        lookup_end(l);
    }

    /* A lookup has a reactor only while it runs or holds a result. */
    if (!l->reactor && now >= a->next_lookup_ns && may_start_lookup(s, a->client)) {
        *l = (struct lookup){.reactor = s->reactor,
                             .rpc = s->rpc,
                             .book = s->options.book,
                             .skips_managers = a->was_misled && !a->needs_manager,
                             .accepts = may_see_found,
                             .done = on_lookup};
        l->request.group = group;
        if (group == 0)
            memcpy(l->request.name, name, sizeof l->request.name);
        lookup_start(l);
    }

    wait_for_lookup(s, a, ret);
    return false;
}

/* Explains why the finished lookup has not found exactly one volume that may be exported. */
static void refuse_name(const struct lookup *l, struct export_answer *ret)
{
    const char *name = l->request.name;
    if (l->request.group != 0)
        export_answer_code(ret, EXPORT_UNKNOWN, NBD_REFUSAL_NO_VOLUME,
                           "no such export: no volume with the id %llu was found; see qbd status",
                           (unsigned long long)l->request.group);
    else if (!name[0])
        export_answer_set(
            ret, EXPORT_UNKNOWN,
            "there is no default export, because the cluster has %s; see qbd volume list",
            l->n_candidates ? "several volumes" : "no volume");
    else if (l->n_candidates > 1)
        export_answer_set(
            ret, EXPORT_FORBIDDEN,
            "the volumes with the ids %llu and %llu are both named %s; see qbd status",
            (unsigned long long)l->candidate[0].found.group,
            (unsigned long long)l->candidate[1].found.group, name);
    else
        export_answer_set(ret, EXPORT_UNKNOWN,
                          "no such export: the cluster has no volume %s; see qbd volume list",
                          name);
}

/* Takes the hint from an open volume of this name, if there is exactly one. */
static bool find_open(struct service *s, struct admission *a)
{
    const struct export_name *asked = &a->client->asked;
    const struct served_volume *match = NULL;
    list_for_each(n, &s->volumes) {
        const struct served_volume *sv = container_of(n, struct served_volume, link);
        const struct label *label = &volume_membership(sv->volume)->label;

        /* A manager also opens volumes whose name belongs to another volume. */
        if (!served_is_wanted(sv) || served_is_missing(sv) || !label_is_exported(label))
            continue;

        bool is_asked_for =
            asked->group != 0 ? sv->group == asked->group : strcmp(label->name, asked->volume) == 0;
        if (!is_asked_for)
            continue;

        if (match || !may_see(a->policy, a->client, label))
            return false;
        match = sv;
    }

    if (match)
        a->found = (struct found_group){match->group, *volume_membership(match->volume)};
    return match;
}

/* Sets a->found to the client's volume. Returns false with a wait or a refusal in *ret. */
static bool find_volume(struct service *s, struct admission *a, struct export_answer *ret)
{
    if (a->was_misled || !find_open(s, a)) {
        if (!look_up(s, a, ret))
            return false;

        /* A stranger must not learn whether the volume exists. */
        if (a->lookup.n_candidates == 0 && !access_sees_all(a->client, a->policy)) {
            access_deny(a->client->asked.volume, a->client, ret);
            return false;
        }

        if (a->lookup.n_candidates != 1 ||
            !label_is_exported(&a->lookup.candidate[0].found.membership.label)) {
            refuse_name(&a->lookup, ret);
            return false;
        }

        a->found = a->lookup.candidate[0].found;
    }

    lookup_end(&a->lookup);
    list_remove(&a->link);
    return true;
}

/* ---- joining and leaving the volume ---- */

static bool is_rolling_back(const struct served_volume *sv)
{
    return volume_has_own_work(sv->volume) &&
           volume_membership(sv->volume)->label.rewrite == LABEL_REWRITE_ROLLBACK;
}

/* Returns the volume for a standby. A volume without other clients is released instead. */
static struct served_volume *offer_to_standby(struct service *s, uint64_t group,
                                              struct export_answer *ret)
{
    struct served_volume *sv = hash_get(&s->by_group, group);

    /*
     * A rollback admits no client, so moving it to the standby would gain nothing. A debt would be
     * forgotten, so that a client could escape the volume's limit by changing front ends.
     */
    if (sv && (served_is_wanted(sv) || limiter_has_debt(&sv->limiter) || is_rolling_back(sv)))
        return sv;

    if (sv && (sv->n_commands > 0 || locking_is_releasing(sv))) {
        export_answer_set(ret, EXPORT_WAIT, "it is changing the volume's label");
        return NULL;
    }

    if (sv)
        served_yield(sv);
    export_answer_set(ret, EXPORT_ELSEWHERE, "it has released the volume");
    return NULL;
}

/* A standby's watcher does not. The watcher of a client host represents that host's clients. */
static bool keeps_volume_open(const struct export_client *c)
{
    return !c->asked.watcher || !c->asked.standby;
}

/*
 * Adds the client to its volume, and opens the volume if the client may do so. A relay must not
 * reopen a volume that was just released for another front end. Returns false with a wait or a
 * refusal in *ret.
 */
static bool join_volume(struct service *s, struct admission *a, struct export_answer *ret)
{
    struct served_volume *sv = NULL;
    if (a->client->asked.standby)
        sv = offer_to_standby(s, a->found.group, ret);
    else if (a->client->asked.relay && served_was_yielded(s, a->found.group) &&
             !service_find_group(s, a->found.group))
        export_answer_set(ret, EXPORT_ELSEWHERE, "it has released the volume");
    else if (served_open(s, a->found.group, &a->found.membership, &sv) < 0)
        export_answer_set(ret, EXPORT_ELSEWHERE, "%s cannot open the volume; see its log",
                          s->options.name);

    if (!sv)
        return false;

    locking_identify(s, a->client);
    a->volume = sv;
    a->joined_ns = io_now(s->reactor);
    list_push_back(&sv->admissions, &a->link);
    sv->n_clients += keeps_volume_open(a->client);
    relay_set_wanted(&sv->relay, sv->is_kept || sv->n_clients > 0);
    return true;
}

static void leave_volume(struct admission *a)
{
    struct served_volume *sv = a->volume;
    list_remove(&a->link);
    if (!sv)
        return;

    locking_leave(a);
    a->volume = NULL;
    a->awaits_seat = false;
    relay_leave(a->client);
    if (keeps_volume_open(a->client)) {
        sv->n_clients--;
        sv->client_until_ns =
            max_u64(sv->client_until_ns, io_now(sv->service->reactor) + SERVICE_CLIENT_LINGER_NS);
    }

    relay_set_wanted(&sv->relay, sv->is_kept || sv->n_clients > 0);
    served_close_unused_soon(sv->service);
}

/* ---- the decision ---- */

static void check_label(const struct served_volume *sv, const struct export_client *c,
                        struct export_answer *ret)
{
    access_check(&volume_membership(sv->volume)->label, c, &sv->service->policy, ret);
    if (ret->verdict == EXPORT_ADMIT)
        locking_check_bar(sv, c, ret);
}

/* Decides about a client by the label of this front end's session. *ret stays a wait if it
 * cannot. */
static void check_as_holder(struct admission *a, struct export_answer *ret)
{
    struct served_volume *sv = a->volume;
    struct export_client *c = a->client;
    struct export_answer answer = *ret;

    relay_leave(c); /* An earlier holder may still be asked about this client. */
    check_label(sv, c, &answer);
    bool admits = answer.verdict == EXPORT_ADMIT;

    /*
     * A refusal is final, and an admitted watcher ends a client host's search. Neither must come
     * from a holder that may have been replaced.
     */
    bool needs_lease = !admits || (c->asked.watcher && !c->asked.standby);
    if (needs_lease && !volume_has_lease(sv->volume))
        return;

    if (admits && (!machines_admit_token(a, ret) || !locking_admit(a, ret)))
        return;

    /* C3: a new writer waits until no write of an earlier connection can arrive late. */
    if (admits && nbd_client_writes(c) && !writers_admit(a)) {
        export_answer_set(ret, EXPORT_WAIT,
                          "%s is not available: the writes of an earlier connection have not "
                          "finished; see qbd status",
                          ret->export->name);
        return;
    }

    *ret = answer;
    c->token = volume_membership(sv->volume)->label.token;
    if (admits && ret->export == &sv->relay.export)
        relay_add_own(&sv->relay, c);
}

/* A holder that cannot reach a further group offers the volume to others (W23). A front end accepts
 * the offer by naming itself as the holder. It declines while it still lacks the part for which it
 * has handed the volume over, because it would only hand it over again. */
static void answer_offer(const struct admission *a, struct export_answer *ret)
{
    struct served_volume *sv = a->volume;
    if (sv->relay.lacked_part == 0 && volume_reaches_part(sv->volume, a->client->asked.offer) &&
        volume_reaches_majority(sv->volume)) {
        export_answer_set(ret, EXPORT_ELSEWHERE, "it is taking the volume over");
        ret->holder = sv->service->options.name;
    } else if (io_now(sv->service->reactor) - a->joined_ns >= OFFER_CHECK_NS ||
               a->client->asked.offer >=
                   layout_count_groups(&volume_membership(sv->volume)->label)) {
        export_answer_set(ret, EXPORT_ELSEWHERE, "it cannot reach all parts of the volume");
    }
}

/* Decides about a client of an open volume: here if this front end holds it, or through the
 * relay. */
static void check_client(struct admission *a, struct export_answer *ret)
{
    struct served_volume *sv = a->volume;
    struct export_client *c = a->client;
    struct export *session = volume_export(sv->volume);
    bool direct = c->asked.holder || c->asked.relay; /* A request is forwarded at most once. */

    /* The client waits unless a branch below decides. */
    ret->export = direct ? session : &sv->relay.export;
    export_answer_set(ret, EXPORT_WAIT, "%s is not available: %s", session->name,
                      ret->export->state);

    if (sv->is_closing || (c->asked.standby && session->refused)) {
        ret->verdict = EXPORT_ELSEWHERE;
    } else if (c->asked.offer != 0) {
        answer_offer(a, ret);
    } else if (sv->relay.own && volume_admits(sv->volume)) {
        check_as_holder(a, ret);
    } else if (sv->missed_ns > a->joined_ns && !a->was_misled && !c->asked.standby) {
        /* A lookup since the client's arrival has found no such volume, so the hint was wrong. */
        ret->verdict = EXPORT_UNKNOWN;
    } else if (direct ? session->refused && relay_holder_stays(&sv->relay) : ret->export->refused) {
        /* Another front end holds the volume, and this one cannot forward the client to it. */
        ret->verdict = EXPORT_ELSEWHERE;
        ret->holder = volume_holder(sv->volume);
    } else if (!direct) {
        relay_admit(&sv->relay, c, ret);
    }
}

/* The members may have moved, or the name may now belong to another volume. */
static void look_up_again(struct service *s, struct admission *a, struct export_answer *ret)
{
    leave_volume(a);
    snapshots_forget_tables(a);
    a->was_misled |= ret->verdict == EXPORT_UNKNOWN;
    a->needs_manager = false;
    a->found.group = 0;
    look_up(s, a, ret);
}

/* Fetches the volume's table of snapshots, and checks the client by the label that comes with
 * it. */
static void select_snapshot(struct service *s, struct admission *a, struct export_answer *ret)
{
    snprintf(a->cause, sizeof a->cause, "no majority of the volume's replicas has answered yet");
    if (!snapshots_resolve(s, a)) {
        wait_for_lookup(s, a, ret);
        return;
    }

    /* The members that the lookup has named did not deliver the table. */
    if (!a->resolver->table) {
        a->next_lookup_ns = io_now(s->reactor) + LOOKUP_RETRY_NS;
        a->was_misled |= a->resolver->was_misled;
        look_up_again(s, a, ret);
        return;
    }

    access_check(&a->resolver->membership.label, a->client, &s->policy, ret);
    if (ret->verdict == EXPORT_ADMIT)
        snapshots_admit(s, a, ret);
    else if (ret->verdict == EXPORT_UNKNOWN && !a->was_misled)
        look_up_again(s, a, ret);
}

/* The NBD server repeats this call until it gets a decision. Each call skips the finished steps. */
static void on_select(struct export_directory *d, struct export_client *c,
                      struct export_answer *ret)
{
    struct service *s = container_of(d, struct service, directory);
    struct admission *a = admission_of(s, c);
    if (!check_peer(s, c, ret) || (a->found.group == 0 && !find_volume(s, a, ret)))
        return;

    /* Only the volume's own thread may open it. */
    struct service *owner = thread_pool_service_of(s, a->found.group);
    if (owner != s) {
        *ret = (struct export_answer){.verdict = EXPORT_MOVE, .server = &owner->nbd};
        return;
    }

    if (export_name_has_snapshot(&c->asked)) {
        select_snapshot(s, a, ret);
        return;
    }

    if (!a->volume && !join_volume(s, a, ret))
        return;

    check_client(a, ret);
    if (ret->verdict == EXPORT_ADMIT) {
        /* Later labels must still have this token, or the client is disconnected. */
        c->asked.is_bound = true;
        c->asked.bound_token = c->token;
        locking_enter(a);
    } else if (ret->verdict == EXPORT_UNKNOWN && !a->was_misled && !c->asked.standby) {
        /* The hint may be outdated, so ask the disks once before refusing the client. */
        look_up_again(s, a, ret);
    }
}

/* Lists only the volumes and snapshots that the client may use. */
static void on_list(struct export_directory *d, struct export_client *c, struct export_answer *ret)
{
    struct service *s = container_of(d, struct service, directory);
    struct admission *a = admission_of(s, c);
    if (!check_peer(s, c, ret) || !look_up(s, a, ret))
        return;

    if (!snapshots_resolve_listed(s, a)) {
        wait_for_lookup(s, a, ret);
        return;
    }

    for (uint32_t i = 0; i < a->lookup.n_candidates; i++) {
        const struct label *label = &a->lookup.candidate[i].found.membership.label;
        if (access_is_listed(label, &c->who, &s->policy))
            nbd_client_list(c, label->name, NULL);
    }

    snapshots_list(s, a);
    ret->verdict = EXPORT_ADMIT;
}

static void on_leave(struct export_directory *d, struct export_client *c)
{
    struct admission *a = c->admission;
    if (!a)
        return;

    leave_volume(a);
    lookup_end(&a->lookup);
    snapshots_forget_tables(a);
    free(a);
    c->admission = NULL;
}

/* Lists the managers for a host of the cluster. A front end answers this even while its book gate
 * is closed, as it answers BOOK (R1). */
static json_t *on_managers(struct export_directory *d, const struct tls_identity *peer)
{
    const struct service *s = container_of(d, struct service, directory);
    const struct book *book = s->options.book;
    struct node n;
    if (!s->nbd.tls_is_cluster || principal_check(book, peer) ||
        principal_role_of(peer->unit) < PRINCIPAL_CLIENT)
        return NULL;

    json_t *entries = json_array();
    for (uint32_t i = 0; book_get(book, i, &n); i++)
        if (n.role == ROLE_MANAGER || n.principal.role == PRINCIPAL_MANAGER)
            json_array_append_new(entries, book_node_to_json(&n));
    return entries;
}

const struct export_directory admission_directory = {
    .select = on_select, .list = on_list, .leave = on_leave, .managers = on_managers};

void admission_check_again(const struct service *s, struct export_client *c,
                           const struct label *label)
{
    struct export_answer answer;
    if (!nbd_client_is_active(c))
        return;

    if (check_peer(s, c, &answer))
        access_check(label, c, &s->policy, &answer);
    if (answer.verdict != EXPORT_ADMIT)
        nbd_client_drop(c, answer.why.text);
}

void admission_review(struct served_volume *sv)
{
    list_for_each(n, &sv->admissions) {
        struct export_client *c = admission_client(n);
        struct export_answer answer;
        nbd_client_wake(c);

        if (!nbd_client_is_active(c) || !volume_admits(sv->volume))
            continue;

        check_label(sv, c, &answer);
        if (answer.verdict == EXPORT_ADMIT)
            machines_check_boot(sv, c, &answer);
        if (answer.verdict != EXPORT_ADMIT)
            nbd_client_drop(c, answer.why.text);
    }
}

void admission_drop_removed(struct served_volume *sv)
{
    uint64_t digest = book_digest(sv->service->options.book);
    if (digest == sv->book_digest)
        return;
    sv->book_digest = digest;

    list_for_each(n, &sv->admissions) {
        struct export_client *c = admission_client(n);
        struct export_answer answer;

        /* The label is not reliable while the volume admits no clients, so only the book counts
         * then. */
        if (volume_admits(sv->volume))
            admission_check_again(sv->service, c, &volume_membership(sv->volume)->label);
        else if (nbd_client_is_active(c) && !check_peer(sv->service, c, &answer))
            nbd_client_drop(c, answer.why.text);
    }
}

void admission_drop_all(struct served_volume *sv, const char *why)
{
    list_for_each(n, &sv->admissions) {
        struct export_client *c = admission_client(n);
        if (nbd_client_is_active(c))
            nbd_client_drop(c, why);
    }
}
