/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The holder's rules for the writer's lock (docs/internals/writer-lock.md): who a writer is, who
 * may connect while the lock is held, and when the lock is taken and released. The volume holds
 * back the writes, and commits the changes (nbdserver/volume/write_gate.c).
 */
#include <arpa/inet.h>

#include "base/process/shell.h"
#include "base/proto/permit.h"
#include "base/uring/name_cache.h"
#include "base/util/mark.h"
#include "base/util/parse.h"
#include "base/util/text.h"
#include "nbdserver/service/served.h"

/* The DISC of the last writer may still be on its way, so a new client waits this long for it. */
#define DISC_WAIT_NS NS_PER_S
/* It waits this long for a writer that is known to leave. */
#define RELEASE_WAIT_NS (10 * NS_PER_S)

static const struct label *label_of(const struct served_volume *sv)
{
    return &volume_membership(sv->volume)->label;
}

static const struct admission *admission_at(const struct list *link)
{
    return container_of(link, struct admission, link);
}

static bool has_level(const struct served_volume *sv)
{
    return label_of(sv)->level >= WRITER_LOCK_LEVEL ||
           book_settings(sv->service->options.book).level >= WRITER_LOCK_LEVEL;
}

/* ---- who a writer is ---- */

/* Finds the front end that the client has connected to. */
static bool find_entrance(const struct service *s, const struct export_client *c, struct node *ret)
{
    return c->asked.standby ? book_find_name(s->options.book, c->asked.via, ret)
                            : book_find(s->options.book, &s->options.identity, ret);
}

static bool has_address(const struct service *s, const struct node *frontend,
                        const struct in6_addr *wanted)
{
    struct in6_addr address;
    if (client_address_parse(frontend->client_address, &address))
        return IN6_ARE_ADDR_EQUAL(&address, wanted);

    /* The host was set up with a name. */
    struct host_port parts;
    struct name_ips ips;
    if (parse_host_port(frontend->client_address, &parts) < 0 || !s->options.recall_name ||
        !s->options.recall_name(parts.host, &ips))
        return false;

    for (unsigned i = 0; i < ips.n; i++)
        if (client_ip_parse(ips.ip[i], &address) && IN6_ARE_ADDR_EQUAL(&address, wanted))
            return true;
    return false;
}

static bool find_by_address(const struct service *s, const char *peer, struct node *ret)
{
    struct in6_addr wanted;
    if (!client_address_parse(peer, &wanted))
        return false;

    for (uint32_t cursor = 0; book_next(s->options.book, ROLE_FRONTEND, &cursor, ret);)
        if (has_address(s, ret, &wanted))
            return true;
    return false;
}

/* A storage host is one writer, whether it uses its certificate, its address or loopback. */
static struct access_element identify(const struct service *s, const struct export_client *c)
{
    struct access_element element = access_element_of(&c->who);
    bool is_on_loopback = client_address_is_loopback(c->who.address);
    struct node frontend;
    if (c->who.host[0] || c->who.psk[0])
        return element;

    bool is_storage_host = is_on_loopback ? find_entrance(s, c, &frontend)
                                          : find_by_address(s, c->who.address, &frontend);
    if (is_storage_host && frontend.host[0] && !client_address_is_loopback(frontend.client_address))
        TEXT_SET(element.text, frontend.host);
    else if (is_on_loopback)
        TEXT_SET(element.text, WRITER_ON_LOOPBACK);
    return element;
}

void locking_identify(const struct service *s, struct export_client *c)
{
    c->claim = (struct writer_claim){.reconnects = c->asked.single};
    if (!c->asked.has_token && !c->read_only)
        c->claim.writer = writer_of_element(identify(s, c).text);
}

/* ---- the connections of a volume ---- */

/* Returns true if the lock lets this admitted connection write, now or after a first write. */
static bool is_contender(const struct served_volume *sv, const struct admission *a)
{
    return a->is_claimant && writer_lock_judge(label_of(sv), &a->client->claim) != WRITER_REFUSED;
}

/* Counts the connections that keep the lock held, or only those whose client has hung up. */
static unsigned count_owners(const struct served_volume *sv, bool only_hung_up)
{
    unsigned n = 0;
    if (!label_is(label_of(sv), IS_LOCKED))
        return 0;

    list_for_each(l, &sv->admissions) {
        const struct admission *a = admission_at(l);
        n += is_contender(sv, a) && (!only_hung_up || nbd_client_has_hung_up(a->client));
    }
    return n;
}

bool locking_has_connection(const struct served_volume *sv)
{
    return count_owners(sv, false) > 0;
}

static bool have_two_writers(const struct served_volume *sv, bool only_from_before_level)
{
    const struct writer *first = NULL;
    list_for_each(l, &sv->admissions) {
        const struct admission *a = admission_at(l);
        bool counts = is_contender(sv, a) && nbd_client_is_active(a->client) &&
                      (a->predates_lock || !only_from_before_level);
        if (counts && first && !writer_equal(first, &a->client->claim.writer))
            return true;
        if (counts)
            first = &a->client->claim.writer;
    }
    return false;
}

static bool needs_multi_writer(const struct served_volume *sv)
{
    return label_of(sv)->level < WRITER_LOCK_LEVEL && have_two_writers(sv, true);
}

bool locking_is_off(const struct served_volume *sv)
{
    return (label_of(sv)->flags & LABEL_MULTI_WRITER) || needs_multi_writer(sv);
}

/* ---- admission ---- */

void locking_check_bar(const struct served_volume *sv, const struct export_client *c,
                       struct export_answer *ret)
{
    const struct label *label = label_of(sv);
    struct writer_lock lock = label_writer_lock(label);
    if (c->claim.writer.id == 0 || c->read_only || !writer_lock_bars(&lock, &c->claim.writer))
        return;

    MARK("lock: a barred writer is refused");
    export_answer_set(
        ret, EXPORT_FORBIDDEN, "fenced; stop its old users, and run `%s`, or use %s+ro",
        shell_command("qbd volume allow %s %s", label->name, identify(sv->service, c).text).s,
        label->name);
}

static bool may_end_soon(const struct admission *a)
{
    const struct served_volume *sv = a->volume;
    bool is_leaving = locking_is_releasing(sv) || count_owners(sv, true) > 0;
    uint64_t waited_ns = io_now(sv->service->reactor) - a->joined_ns;
    return waited_ns < (is_leaving ? RELEASE_WAIT_NS : DISC_WAIT_NS);
}

/* L4: NBD does not tell whether a client means to write, so a refusal would keep readers out too.
 * Only +single declares a writer. */
static bool admit_beside_lock(struct admission *a, const struct writer *owner,
                              struct export_answer *ret)
{
    struct export_client *c = a->client;
    const char *volume = label_of(a->volume)->name;
    bool waits = !volume_has_lease(a->volume->volume) || (!c->only_asks && may_end_soon(a));

    if (waits || (c->asked.single && !c->only_asks)) {
        MARK_IF(!waits, "lock: a second writer is refused");
        export_answer_set(ret, waits ? EXPORT_WAIT : EXPORT_FORBIDDEN,
                          "%s has the writer's lock; if it is dead, run `%s`; to read, use %s+ro",
                          owner->name, shell_command("qbd detach %s --force", volume).s, volume);
        return false;
    }

    MARK("lock: a second client may only read");
    if (!c->only_asks)
        nbd_client_log(c, LOG_WARNING,
                       " may only read %s, because %s has the writer's lock; if that machine is "
                       "dead, run `%s`",
                       volume, owner->name, shell_command("qbd detach %s --force", volume).s);
    c->read_only = c->asked.read_only = true;
    return true;
}

bool locking_admit(struct admission *a, struct export_answer *ret)
{
    struct export_client *c = a->client;
    struct writer_lock lock = label_writer_lock(label_of(a->volume));
    if (c->claim.writer.id == 0 || c->read_only)
        return true;

    /* L3: a new relay connection continues the client's connection, which keeps its serial. */
    if (c->asked.is_bound) {
        c->claim.serial = (uint32_t)c->asked.lock_serial;
        c->has_sent_write = c->asked.has_written;
        return true;
    }

    /* A holder that was replaced has an old serial, with which the client could never write. */
    bool is_in_force = has_level(a->volume) && !(label_of(a->volume)->flags & LABEL_MULTI_WRITER);
    if (is_in_force && !c->only_asks && !volume_has_lease(a->volume->volume))
        return false;

    c->claim.serial = lock.serial;
    bool is_locked_out =
        writer_lock_is_held(&lock) && !writer_equal(&lock.writer, &c->claim.writer);
    return !is_locked_out || admit_beside_lock(a, &lock.writer, ret);
}

void locking_enter(struct admission *a)
{
    a->is_claimant = a->client->claim.writer.id != 0 && nbd_client_writes(a->client);
    a->predates_lock = !has_level(a->volume);
}

/* ---- taking and releasing ---- */

/* L5: the last connection to end decides. */
void locking_leave(struct admission *a)
{
    struct served_volume *sv = a->volume;
    const struct export_client *c = a->client;
    bool counts = sv->relay.own && is_contender(sv, a);
    a->is_claimant = false;
    if (!counts)
        return;

    /* A reboot leaves connections behind, which end late and by a reset. They have been silent
     * since the machine connected again. */
    bool is_left_over = nbd_client_heard_ns(c) < sv->departure.joined_ns;
    bool may_return = !c->has_left && !is_left_over;

    /* A connection that has not written may be a mere `qemu-img info`, while the writer is between
     * two connections. */
    if (c->has_left && c->has_sent_write)
        sv->departure = (struct departure){c->claim.writer.id, a->joined_ns};
    else if (may_return && sv->departure.writer_id == c->claim.writer.id)
        sv->departure = (struct departure){0};
    volume_review_lock(sv->volume);
}

bool locking_is_releasing(const struct served_volume *sv)
{
    struct writer_lock lock = label_writer_lock(label_of(sv));
    return writer_lock_is_held(&lock) && lock.writer.id == sv->departure.writer_id &&
           !locking_has_connection(sv);
}

/* Returns the oldest connected client that has sent a write and lacks the lock, or NULL. It may
 * have written before the cluster had the level, or while the volume had the property multi-writer.
 */
static const struct writer *find_unlocked_writer(const struct served_volume *sv)
{
    list_for_each(l, &sv->admissions) {
        const struct admission *a = admission_at(l);
        const struct export_client *c = a->client;
        bool has_written = a->is_claimant && c->has_sent_write && nbd_client_is_active(c);
        if (has_written && writer_lock_judge(label_of(sv), &c->claim) == WRITER_NEEDS_LOCK)
            return &c->claim.writer;
    }
    return NULL;
}

bool locking_edit(void *served_volume, const struct writer_claim *waiter, struct label *next)
{
    struct served_volume *sv = served_volume;
    if (!has_level(sv) || (next->flags & LABEL_MULTI_WRITER))
        return false;

    if (waiter && writer_lock_needs_bar(next, waiter)) {
        MARK("lock: a writer that connects again is barred");
        log_warning("volume %s: %s is barred, because it has tried to write on a connection that "
                    "was open during another machine's lock",
                    next->name, waiter->writer.name);
        writer_lock_bar(next, &waiter->writer);
        return true;
    }

    /* L2: no write of the old writer may follow the release. */
    if (label_is(next, IS_LOCKED)) {
        bool releases = locking_is_releasing(sv) && volume_export(sv->volume)->n_disowned == 0;
        MARK_IF(releases, "lock: released");
        if (releases)
            writer_lock_release(next);
        return releases;
    }

    const struct writer *writer = find_unlocked_writer(sv);
    if (!writer && waiter)
        writer = &waiter->writer;

    /* L7: the upgrade must not stop a cluster file system, or a volume that can have no lock. */
    if (needs_multi_writer(sv) || (writer && !label_has_room_for_lock(next))) {
        log_warning("volume %s gets the property multi-writer, because %s", next->name,
                    label_has_room_for_lock(next)
                        ? "two machines have it open for writing"
                        : "its list of clients leaves no room for the writer's lock");
        next->flags |= LABEL_MULTI_WRITER;
        writer_lock_follow_flag(next);
        return true;
    }

    MARK_IF(writer, "lock: taken");
    if (writer)
        writer_lock_take(next, writer);
    return writer;
}

void locking_review(struct served_volume *sv)
{
    bool has_work = locking_is_releasing(sv) || needs_multi_writer(sv) || find_unlocked_writer(sv);
    if (has_work && has_level(sv) && sv->relay.own)
        volume_review_lock(sv->volume);
}

/* ---- the commands of managers ---- */

bool locking_allows_change(const struct served_volume *sv, const struct label *to, struct why *why)
{
    const struct label *from = label_of(sv);
    bool ends_multi_writer = from->flags & ~to->flags & LABEL_MULTI_WRITER;
    if (ends_multi_writer && have_two_writers(sv, false)) {
        why_set(why, "two machines have volume %s open for writing; disconnect one first",
                from->name);
        return false;
    }
    if (ends_multi_writer && !label_has_room_for_lock(to)) {
        why_set(why, "the list of clients leaves no room for the writer's lock; shorten it first");
        return false;
    }

    /* C1: the writer may connect again by name, and reach the next volume that gets this name. */
    bool is_renamed = strcmp(from->name, to->name) != 0;
    if (is_renamed && label_is(from, IS_LOCKED) && !locking_has_connection(sv)) {
        permit_explain(IS_LOCKED, from, why);
        return false;
    }
    return true;
}
