/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The holder's part in the commands of managers that concern the writer's lock, such as the steps
 * of a live migration (docs/internals/writer-lock.md). Only the holder knows who is connected.
 */
#include "base/process/shell.h"
#include "base/util/mark.h"
#include "nbdserver/service/served.h"

static bool has_attached_writer(const struct served_volume *sv)
{
    list_for_each(n, &sv->admissions) {
        const struct export_client *c = admission_client(n);
        if (nbd_client_is_active(c) && nbd_client_writes(c) && c->asked.has_token)
            return true;
    }
    return false;
}

/* L9: the machine that remains gets the lock in the same entry, even if it has not written. */
static bool end_multi_writer(const struct served_volume *sv, struct label *to, struct why *why)
{
    struct writing_machines machines = locking_find_machines(sv);
    struct host_token host;
    bool has_host = locking_find_attached_host(sv, to, &host);

    if (machines.second || (machines.first && has_host)) {
        const struct export_client *a = machines.first, *b = machines.second;
        why_set(why,
                "two machines have volume %s open for writing: %s at %s, and %s%s%s; disconnect or "
                "detach one first, or if it is unreachable, run `%s`",
                to->name, writer_whole_name(to, &a->claim.writer).s, machines_address_of(sv, a).s,
                b ? writer_whole_name(to, &b->claim.writer).s : host.host, b ? " at " : "",
                b ? machines_address_of(sv, b).s : "",
                shell_command("qbd detach %s --host NAME --force", to->name).s);
        return false;
    }
    if (!label_has_room_for_lock(to)) {
        why_set(why, "the list of clients leaves no room for the writer's lock; shorten it first");
        return false;
    }

    /* The same command may fence that machine. Without any, the remembered writer has the lock. */
    const struct writer_claim *claim = machines.first ? &machines.first->claim : NULL;
    struct writer_lock lock = label_writer_lock(to);
    if (claim && !writer_lock_bars(&lock, &claim->writer)) {
        MARK("lock: given to the machine that remains");
        locking_take(sv, to, claim);
    } else if (has_host && (!to->attached_to[0] || has_attached_writer(sv))) {
        writer_lock_break(to);
    } else if (writer_lock_is_held(&lock) && label_machines(to)->lock_place == 0) {
        MARK("lock: the owner after a migration is unknown");
        struct writer_name name = writer_whole_name(to, &lock.writer);
        why_set(why,
                "%s or another machine may be between two connections to volume %s; let the right "
                "one read from it first. If none uses it, run `%s`",
                name.s, to->name,
                shell_command("qbd detach %s --host %s --force", to->name, name.s).s);
        return false;
    }
    return true;
}

/* Returns a live connection for which the lock of `label` gives this answer, or NULL. */
static const struct export_client *find_judged(const struct served_volume *sv,
                                               const struct label *label, bool may_write)
{
    list_for_each(n, &sv->admissions) {
        const struct export_client *c = admission_client(n);
        bool is_live = nbd_client_is_active(c) && !machines_is_silent(sv, c);
        if (is_live && locking_is_contender(sv, admission_at(n)) &&
            (writer_lock_judge(label, &c->claim) != WRITER_REFUSED) == may_write)
            return c;
    }
    return NULL;
}

/* H6, L8: a change of the attachments without force cuts off no client. */
static bool spares_clients(const struct served_volume *sv, const struct label *to, struct why *why)
{
    const struct export_client *loser = find_judged(sv, to, false);
    if (loser)
        why_set(why, "volume %s is open for writing by %s at %s; disconnect that machine first",
                to->name, writer_whole_name(served_label(sv), &loser->claim.writer).s,
                machines_address_of(sv, loser).s);
    return !loser;
}

/* H6: a host stands only beside a client that runs. */
static bool allows_attachment(const struct served_volume *sv, const struct label *to,
                              struct why *why)
{
    struct writer_lock lock = label_writer_lock(to);
    bool joins_writer = to->attached_to[0] && !served_label(sv)->attached_to[0];
    if (joins_writer && !find_judged(sv, to, true)) {
        why_set(why, "%s has no token for volume %s, and does not have it open for writing",
                writer_whole_name(to, &lock.writer).s, to->name);
        return false;
    }
    return spares_clients(sv, to, why);
}

bool lock_changes_check(const struct served_volume *sv, struct group_command *command,
                        struct why *why)
{
    const struct label *from = served_label(sv);
    struct label *to = &command->membership.label;
    bool keeps_clients = from->token == to->token;

    if ((from->flags & ~to->flags & LABEL_MULTI_WRITER) && !end_multi_writer(sv, to, why))
        return false;

    bool attaches = label_count_attachments(to) > label_count_attachments(from);
    if (attaches && keeps_clients && !allows_attachment(sv, to, why))
        return false;

    struct writer_lock old = label_writer_lock(from), lock = label_writer_lock(to);
    bool ends_lock = label_is(from, IS_LOCKED) && !writer_lock_is_held(&lock);
    bool dismisses_client =
        ends_lock && from->attached_to[0] && !writer_lock_bars(&lock, &old.writer);
    if (dismisses_client && !(command->flags & COMMAND_FORCE) && !spares_clients(sv, to, why))
        return false;

    /* C1: the writer may connect again by name, and reach the next volume that gets this name. */
    bool is_renamed = strcmp(from->name, to->name) != 0;
    if (is_renamed && label_is(from, IS_LOCKED) && !locking_has_connection(sv)) {
        permit_explain(IS_LOCKED, from, why);
        return false;
    }
    return true;
}

void lock_changes_follow(struct served_volume *sv, const struct label *from)
{
    const struct label *to = served_label(sv);
    bool was_given = (from->flags & ~to->flags & LABEL_MULTI_WRITER) ||
                     (to->attached_to[0] && !from->attached_to[0]);
    bool has_passed = writer_lock_may_exclude(from, to);

    /* A command may give the next lock to the same machine. Its old departure must not end it. */
    bool is_host_alone = to->attached_to[0] && !label_is(to, IS_LOCKED);
    if (is_host_alone || !writer_lock_applies(to))
        sv->departure = (struct departure){0};

    list_for_each(n, &sv->admissions) {
        struct admission *a = container_of(n, struct admission, link);
        const struct writer_claim *claim = &a->client->claim;
        if (!a->is_claimant || !nbd_client_is_active(a->client))
            continue;

        bool may_write = writer_lock_judge(to, claim) == WRITER_MAY_WRITE;
        a->was_given_lock |= was_given && may_write;

        /* L2: the writes that have passed the gate must get no slot. An idle connection stays open,
         * because its client would connect again and keep its cache (L3). */
        struct nbd_waiters waiters = {0};
        nbd_client_count(a->client, &waiters);
        bool has_lost = has_passed && !may_write && writer_lock_is_held_by(from, claim);
        if (has_lost && waiters.oldest_ns != 0)
            nbd_client_drop(a->client, "the writer's lock has passed to another machine");
    }
}
