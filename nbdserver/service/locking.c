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

static bool has_level(const struct served_volume *sv)
{
    return served_label(sv)->level >= WRITER_LOCK_LEVEL ||
           book_settings(sv->service->options.book).level >= WRITER_LOCK_LEVEL;
}

static bool remembers_writer(const struct label *label)
{
    struct writer_lock lock = label_writer_lock(label);
    return writer_lock_is_held(&lock) && !writer_lock_applies(label);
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

/* Returns the element that stands for the client's machine, whatever credential it has. A storage
 * host is one machine, whether it uses its address or loopback. */
static struct access_element locate(const struct service *s, const struct export_client *c)
{
    struct client_identity anonymous = {0};
    TEXT_SET(anonymous.address, c->who.address);
    struct access_element element = access_element_of(&anonymous);

    struct node frontend;
    bool is_on_loopback = client_address_is_loopback(c->who.address);
    bool is_storage_host = is_on_loopback ? find_entrance(s, c, &frontend)
                                          : find_by_address(s, c->who.address, &frontend);
    if (is_storage_host && frontend.host[0] && !client_address_is_loopback(frontend.client_address))
        TEXT_SET(element.text, frontend.host);
    else if (is_on_loopback)
        TEXT_SET(element.text, WRITER_ON_LOOPBACK);
    return element;
}

static struct access_element identify(const struct service *s, const struct export_client *c)
{
    return c->who.host[0] || c->who.psk[0] ? access_element_of(&c->who) : locate(s, c);
}

void locking_identify(const struct service *s, struct export_client *c)
{
    c->claim = (struct writer_claim){.reconnects = c->asked.single};
    if (c->asked.has_token || c->read_only)
        return;

    c->claim.writer = writer_of_element(identify(s, c).text);
    c->claim.place = writer_place_of(locate(s, c).text);
}

/* ---- the connections of a volume ---- */

bool locking_is_contender(const struct served_volume *sv, const struct admission *a)
{
    return a->is_claimant &&
           writer_lock_judge(served_label(sv), &a->client->claim) != WRITER_REFUSED;
}

static bool is_active_contender(const struct served_volume *sv, const struct admission *a)
{
    return locking_is_contender(sv, a) && nbd_client_is_active(a->client);
}

/* Counts the connections that keep the lock held, or only those whose client has hung up. */
static unsigned count_owners(const struct served_volume *sv, bool only_hung_up)
{
    unsigned n = 0;
    list_for_each(l, &sv->admissions) {
        const struct admission *a = admission_at(l);
        bool is_owner = locking_is_contender(sv, a) &&
                        writer_lock_is_held_by(served_label(sv), &a->client->claim);
        n += is_owner && (!only_hung_up || nbd_client_has_hung_up(a->client));
    }
    return n;
}

bool locking_has_connection(const struct served_volume *sv)
{
    return count_owners(sv, false) > 0;
}

/* Returns true for a silent connection whose credential is now in use at another address. */
static bool is_left_behind(const struct served_volume *sv, const struct export_client *c)
{
    list_for_each(l, &sv->admissions) {
        const struct export_client *other = admission_at(l)->client;
        bool has_other_address = writer_equal(&other->claim.writer, &c->claim.writer) &&
                                 other->claim.place != c->claim.place;
        if (has_other_address && is_active_contender(sv, admission_at(l)) &&
            !machines_is_silent(sv, other))
            return machines_is_silent(sv, c);
    }
    return false;
}

static struct writing_machines find_machines(const struct served_volume *sv,
                                             bool only_from_before_level)
{
    struct writing_machines found = {0};
    bool tells_places = machines_have_level(sv) && !only_from_before_level;

    list_for_each(l, &sv->admissions) {
        const struct admission *a = admission_at(l);
        const struct export_client *c = a->client;
        if (!is_active_contender(sv, a) || (only_from_before_level && !a->predates_lock))
            continue;

        bool is_known = found.first && writer_equal(&found.first->claim.writer, &c->claim.writer) &&
                        (!tells_places || found.first->claim.place == c->claim.place);
        if (is_known || (tells_places && is_left_behind(sv, c)))
            continue;
        if (found.first)
            return (struct writing_machines){found.first, c};
        found.first = c;
    }
    return found;
}

struct writing_machines locking_find_machines(const struct served_volume *sv)
{
    return find_machines(sv, false);
}

/* Returns true if the client writes with the token that all hosts of a shared volume may use. */
static bool uses_common_token(const struct served_volume *sv, const struct export_client *c)
{
    return c->asked.has_token && !c->read_only &&
           !label_find_token(served_label(sv), c->asked.token, NULL);
}

bool locking_find_attached_host(const struct served_volume *sv, const struct label *label,
                                struct host_token *ret)
{
    if (!machines_have_level(sv))
        return false;

    for (*ret = (struct host_token){0}; label_next_attachment(label, ret);)
        if (label->attached_to[0] || label_attachment_is_in_use(label, ret))
            return true;

    /* The label does not name the users of the common token. */
    list_for_each(l, &sv->admissions) {
        const struct export_client *c = admission_at(l)->client;
        if (!nbd_client_is_active(c) || !uses_common_token(sv, c) || machines_is_silent(sv, c))
            continue;
        TEXT_SET(ret->host, c->who.host[0] ? c->who.host : machines_address_of(sv, c).s);
        return true;
    }
    return false;
}

static bool needs_multi_writer(const struct served_volume *sv)
{
    return served_label(sv)->level < WRITER_LOCK_LEVEL && find_machines(sv, true).second;
}

bool locking_is_off(const struct served_volume *sv)
{
    return (served_label(sv)->flags & LABEL_MULTI_WRITER) || needs_multi_writer(sv);
}

/* ---- admission ---- */

void locking_check_bar(const struct served_volume *sv, const struct export_client *c,
                       struct export_answer *ret)
{
    const struct label *label = served_label(sv);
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
 * Only +single and a token declare a writer. */
static bool admit_as_reader(struct admission *a, bool may_end, const struct why *obstacle,
                            struct export_answer *ret)
{
    struct export_client *c = a->client;
    const char *volume = served_label(a->volume)->name;
    bool waits = !volume_has_lease(a->volume->volume) || (!c->only_asks && may_end);

    if (waits || c->asked.has_token || (c->asked.single && !c->only_asks)) {
        MARK_IF(!waits, "lock: a second writer is refused");
        export_answer_set(ret, waits ? EXPORT_WAIT : EXPORT_FORBIDDEN, "%s; to read, use %s+ro",
                          obstacle->text, volume);
        return false;
    }

    MARK("lock: a second client may only read");
    if (!c->only_asks)
        nbd_client_log(c, LOG_WARNING, " may only read %s, because %s", volume, obstacle->text);
    c->read_only = c->asked.read_only = true;
    return true;
}

static bool admit_beside_lock(struct admission *a, struct export_answer *ret)
{
    const struct label *label = served_label(a->volume);
    struct writer_lock lock = label_writer_lock(label);
    struct why obstacle;
    why_set(&obstacle, "%s has the writer's lock; if it is dead, run `%s`",
            writer_whole_name(label, &lock.writer).s,
            shell_command("qbd detach %s --force", label->name).s);
    return admit_as_reader(a, may_end_soon(a), &obstacle, ret);
}

/* L8 */
static bool admit_beside_host(struct admission *a, const char *host, struct export_answer *ret)
{
    struct why obstacle;
    MARK("lock: a shared attachment keeps a writer out");
    why_set(&obstacle,
            "%s has attached the volume as shared; detach it there, or turn multi-writer on", host);
    return admit_as_reader(a, may_end_soon(a), &obstacle, ret);
}

/* B1: the lock's own credential may come from another machine. */
static bool admit_lock_owner(struct admission *a, struct export_answer *ret)
{
    const struct machine_conflict *conflict = &a->volume->machines.conflict;
    enum seat_verdict verdict = machines_seat(a);
    struct why obstacle;
    if (verdict == SEAT_IS_OWN)
        return true;

    if (verdict != SEAT_IS_TAKEN) {
        export_answer_set(ret, EXPORT_WAIT,
                          "%s is not available: the same credential has written from another "
                          "address, and that machine may still run",
                          served_label(a->volume)->name);
        return false;
    }

    MARK("lock: a second machine has the writer's credential");
    why_set(&obstacle, "%s has the writer's lock at %s; give each machine its own certificate",
            conflict->credential, conflict->owner.s);
    return admit_as_reader(a, false, &obstacle, ret);
}

bool locking_admit(struct admission *a, struct export_answer *ret)
{
    struct served_volume *sv = a->volume;
    struct export_client *c = a->client;
    const struct label *label = served_label(sv);
    struct writer_lock lock = label_writer_lock(label);

    if (uses_common_token(sv, c) && machines_have_level(sv) && label_is(label, IS_LOCKED))
        return admit_beside_lock(a, ret);
    if (c->claim.writer.id == 0 || c->read_only)
        return true;

    /* L3: a new relay connection continues the client's connection, which keeps its serial. */
    if (c->asked.is_bound) {
        c->claim.serial = (uint32_t)c->asked.lock_serial;
        c->has_sent_write = c->asked.has_written;
        return true;
    }

    /* A holder that was replaced has an old serial, with which the client could never write. */
    bool is_in_force = has_level(sv) && writer_lock_applies(label);
    if (is_in_force && !c->only_asks && !volume_has_lease(sv->volume))
        return false;

    struct host_token host;
    c->claim.serial = lock.serial;
    if (label_is(label, IS_LOCKED))
        return writer_equal(&lock.writer, &c->claim.writer) ? admit_lock_owner(a, ret)
                                                            : admit_beside_lock(a, ret);
    if (is_in_force && locking_find_attached_host(sv, label, &host))
        return admit_beside_host(a, host.host, ret);
    return true;
}

void locking_enter(struct admission *a)
{
    a->is_claimant = a->client->claim.writer.id != 0 && nbd_client_writes(a->client);
    a->predates_lock = !has_level(a->volume);

    /* B2: an idle client must have been probed by the time that another machine asks. */
    if (a->is_claimant)
        nbd_client_probe(a->client);

    if (a->is_claimant && a->volume->relay.own && remembers_writer(served_label(a->volume)))
        volume_review_lock(a->volume->volume);
}

/* ---- taking and releasing ---- */

/* L5: the last connection to end decides. */
void locking_leave(struct admission *a)
{
    struct served_volume *sv = a->volume;
    const struct export_client *c = a->client;
    bool counts = sv->relay.own && locking_is_contender(sv, a);
    bool has_written = c->has_sent_write || a->was_given_lock;
    a->is_claimant = a->was_given_lock = false;
    if (!counts)
        return;

    if (!writer_lock_applies(served_label(sv))) {
        if (c->has_left && remembers_writer(served_label(sv))) {
            sv->farewell = (struct farewell){c->claim, has_written};
            volume_review_lock(sv->volume);
        }
        return;
    }

    /* A reboot leaves connections behind, which end late and by a reset. They have been silent
     * since the machine connected again. */
    bool is_left_over = nbd_client_heard_ns(c) < sv->departure.joined_ns;
    bool may_return = !c->has_left && !is_left_over;

    /* A connection that has not written may be a mere `qemu-img info`, while the writer is between
     * two connections. */
    if (c->has_left && has_written)
        sv->departure = (struct departure){c->claim.writer.id, a->joined_ns};
    else if (may_return && sv->departure.writer_id == c->claim.writer.id)
        sv->departure = (struct departure){0};
    volume_review_lock(sv->volume);
}

bool locking_is_releasing(const struct served_volume *sv)
{
    const struct label *label = served_label(sv);
    return label_is(label, IS_LOCKED) &&
           label_writer_lock(label).writer.id == sv->departure.writer_id &&
           !locking_has_connection(sv);
}

/* Returns the oldest connected client that has sent a write and lacks the lock, or NULL. It may
 * have written before the cluster had the level, or while the volume had the property multi-writer.
 */
static const struct writer_claim *find_unlocked_writer(const struct served_volume *sv)
{
    list_for_each(l, &sv->admissions) {
        const struct admission *a = admission_at(l);
        const struct export_client *c = a->client;
        bool has_written = a->is_claimant && c->has_sent_write && nbd_client_is_active(c);
        if (has_written && writer_lock_judge(served_label(sv), &c->claim) == WRITER_NEEDS_LOCK)
            return &c->claim;
    }
    return NULL;
}

void locking_take(const struct served_volume *sv, struct label *next,
                  const struct writer_claim *claim)
{
    writer_lock_take(next, &claim->writer, machines_have_level(sv) ? claim->place : 0);
}

/* L2: no write of the old writer may follow the release. */
static bool edit_held_lock(struct served_volume *sv, struct label *next)
{
    if (!locking_is_releasing(sv) || volume_export(sv->volume)->n_disowned > 0)
        return false;

    MARK("lock: released");
    writer_lock_release(next);
    return true;
}

/* L9: returns true if the label does not show yet that the guest may be on another machine. */
static bool has_unrecorded_doubt(const struct served_volume *sv)
{
    const struct label *label = served_label(sv);
    if (!remembers_writer(label) || label_machines(label)->lock_place == 0)
        return false;

    struct writing_machines m = locking_find_machines(sv);
    return m.second || (m.first && !writer_lock_is_held_by(label, &m.first->claim));
}

static bool is_still_connected(const struct served_volume *sv, const struct writer_claim *claim)
{
    list_for_each(l, &sv->admissions) {
        const struct writer_claim *other = &admission_at(l)->client->claim;
        if (is_active_contender(sv, admission_at(l)) && other->place == claim->place &&
            writer_equal(&other->writer, &claim->writer))
            return true;
    }
    return false;
}

/* L9: the machine that remains after a migration is remembered, and the doubt ends. */
static bool follow_farewell(struct served_volume *sv, struct label *next)
{
    struct farewell farewell = sv->farewell;
    sv->farewell = (struct farewell){0};
    if (farewell.claim.writer.id == 0 || is_still_connected(sv, &farewell.claim))
        return false;

    struct writing_machines remaining = locking_find_machines(sv);
    bool was_remembered = writer_lock_is_held_by(next, &farewell.claim);
    bool is_certain = label_machines(next)->lock_place != 0;

    if (remaining.first && !remaining.second) {
        bool stays = writer_lock_is_held_by(next, &remaining.first->claim);
        if (stays ? is_certain : !was_remembered)
            return false;
        MARK_IF(!stays, "lock: the target of a migration is remembered");
        locking_take(sv, next, &remaining.first->claim);
        return true;
    }

    /* Several machines remain of a cluster file system, and none of a guest that has shut down. */
    bool is_over = remaining.second || (is_certain && farewell.has_written);
    if (was_remembered && is_over)
        writer_lock_release(next);
    return was_remembered && is_over;
}

static bool edit_remembered_writer(struct served_volume *sv, struct label *next)
{
    if (follow_farewell(sv, next))
        return true;
    if (!has_unrecorded_doubt(sv))
        return false;

    writer_lock_record_place(next, 0);
    return true;
}

static bool edit_free_lock(struct served_volume *sv, const struct writer_claim *waiter,
                           struct label *next)
{
    const struct writer_claim *claim = find_unlocked_writer(sv);
    struct host_token host;
    if (!claim)
        claim = waiter;

    /* L7: the upgrade must not stop a cluster file system, or a volume that can have no lock. */
    if (needs_multi_writer(sv) || (claim && !label_has_room_for_lock(next))) {
        log_warning("volume %s gets the property multi-writer, because %s", next->name,
                    label_has_room_for_lock(next)
                        ? "two machines have it open for writing"
                        : "its list of clients leaves no room for the writer's lock");
        next->flags |= LABEL_MULTI_WRITER;
        writer_lock_follow_flag(next);
        return true;
    }
    if (!claim)
        return false;

    /* L8: the client was admitted before the attachment, or before the cluster had the level. */
    if (locking_find_attached_host(sv, next, &host)) {
        log_warning("volume %s: %s gets no writer's lock, because %s has attached the volume as "
                    "shared",
                    next->name, claim->writer.name, host.host);
        writer_lock_outdate_claims(next);
    } else {
        MARK("lock: taken");
        locking_take(sv, next, claim);
    }
    return true;
}

bool locking_edit(void *served_volume, const struct writer_claim *waiter, struct label *next)
{
    struct served_volume *sv = served_volume;
    struct writer_lock lock = label_writer_lock(next);
    if (!has_level(sv))
        return false;
    if (!remembers_writer(next))
        sv->farewell = (struct farewell){0};

    if (waiter && writer_lock_needs_bar(next, waiter)) {
        MARK("lock: a writer that connects again is barred");
        log_warning("volume %s: %s is barred, because it has tried to write on a connection that "
                    "was open during another machine's lock",
                    next->name, waiter->writer.name);
        writer_lock_bar(next, &waiter->writer);
        return true;
    }

    if (machines_edit(sv, next))
        return true;
    if (remembers_writer(next))
        return edit_remembered_writer(sv, next);
    if (writer_lock_is_held(&lock))
        return edit_held_lock(sv, next);
    return writer_lock_applies(next) && edit_free_lock(sv, waiter, next);
}

void locking_review(struct served_volume *sv)
{
    bool has_work = locking_is_releasing(sv) || needs_multi_writer(sv) ||
                    find_unlocked_writer(sv) || has_unrecorded_doubt(sv) ||
                    sv->farewell.claim.writer.id != 0;
    if (has_work && has_level(sv) && sv->relay.own)
        volume_review_lock(sv->volume);
}
