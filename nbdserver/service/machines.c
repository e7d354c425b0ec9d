/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The holder's rules by which a credential writes from one machine (docs/internals/machines.md).
 *
 * The token of each attached host, and the writer's lock, are seats. The label records the machine
 * that has a seat: a boot for a token, and an address for the lock. The same rules pass either kind
 * to another machine.
 *
 * Invariant: times decide only when a seat passes. The label alone decides who may write.
 */
#include "base/util/mark.h"
#include "base/util/parse.h"
#include "base/util/text.h"
#include "nbdserver/service/served.h"

/* The kernel rounds the time of an answer to its clock's tick. */
#define PROOF_MARGIN_NS (100 * NS_PER_MS)
/* A longer time between two reviews means that this process was suspended. */
#define REVIEW_GAP_NS (3 * REPORT_INTERVAL_NS)

struct seat {
    bool is_token;
    bool has_room;           /* The label can record its machine. */
    uint32_t recorded, own;  /* The machine that has it, or 0, and that of the client. */
    struct host_token token; /* If is_token. */
};

static uint64_t now_ns(const struct served_volume *sv)
{
    return io_now(sv->service->reactor);
}

bool machines_have_level(const struct served_volume *sv)
{
    return served_label(sv)->level >= MACHINES_LEVEL ||
           book_settings(sv->service->options.book).level >= MACHINES_LEVEL;
}

/* ---- seats ---- */

/* Returns true for the writer of an attachment's socket, at this or another front end. */
static bool writes_through_socket(const struct export_client *c)
{
    return c->asked.has_token && c->is_local && (c->binding || c->asked.relay) && !c->read_only;
}

static bool names_boot(const struct export_client *c)
{
    return c->boot != 0 && c->standing != BOOT_NO_ATTACHMENT;
}

/* Returns false if the client needs no seat. */
static bool find_seat(const struct served_volume *sv, const struct export_client *c,
                      struct seat *ret)
{
    const struct label *label = served_label(sv);
    if (c->read_only || !machines_have_level(sv))
        return false;

    if (c->asked.has_token) {
        struct host_token t;
        bool can_write = writes_through_socket(c) && !(label->flags & LABEL_READ_ONLY);
        bool is_of_old_host = c->asked.relay && c->boot == 0;
        if (!can_write || !(names_boot(c) || is_of_old_host) ||
            !label_find_token(label, c->asked.token, &t))
            return false;

        /* A host of 0.5 neither takes a seat nor loses one. Only a live rival keeps it out. */
        *ret = is_of_old_host ? (struct seat){.is_token = true, .token = t}
                              : (struct seat){true, t.index < LABEL_BOOTS_MAX, t.boot, c->boot, t};
        return true;
    }

    struct writer_lock lock = label_writer_lock(label);
    *ret = (struct seat){
        .has_room = true, .recorded = label_machines(label)->lock_place, .own = c->claim.place};
    return label_is(label, IS_LOCKED) && writer_equal(&lock.writer, &c->claim.writer);
}

/* Tokens that share an element only make each other's takeovers wait longer. */
static uint64_t *seen_ns_of(struct served_volume *sv, const struct seat *seat)
{
    return &sv->machines
                .seen_ns[seat->is_token ? seat->token.token % LABEL_BOOTS_MAX : LABEL_BOOTS_MAX];
}

/* ---- signs of life ---- */

struct machine_address machines_address_of(const struct served_volume *sv,
                                           const struct export_client *c)
{
    /* The socket of an attachment is on the machine of the front end that relays it. */
    const char *peer = c->is_local ? nbd_client_peer(c) : c->who.address;
    const char *own_host = sv->service->options.host;
    struct machine_address address;
    struct host_port parts;

    if (c->is_local && !c->asked.relay)
        TEXT_SET(address.s, own_host && *own_host ? own_host : sv->service->options.name);
    else
        TEXT_SET(address.s, parse_host_port(peer, &parts) == 0 ? parts.host : peer);
    return address;
}

static bool have_same_address(const struct served_volume *sv, const struct export_client *a,
                              const struct export_client *b)
{
    return strcmp(machines_address_of(sv, a).s, machines_address_of(sv, b).s) == 0;
}

/* B2: the watcher speaks for the sockets of its machine, because its pings never wait behind data.
 * With `by_address`, the boot alone does not identify that machine. */
static struct signs_of_life find_signs(const struct served_volume *sv,
                                       const struct export_client *c, bool by_address)
{
    struct signs_of_life signs = nbd_client_probe(c);
    if (!c->asked.relay || !c->is_local)
        return signs;

    list_for_each(n, &sv->admissions) {
        const struct export_client *w = admission_client(n);
        bool is_of_host = w->asked.watcher && nbd_client_is_active(w) && w->boot == c->boot &&
                          strcmp(export_client_sender(w), export_client_sender(c)) == 0;
        if (!is_of_host || (by_address && !have_same_address(sv, w, c)))
            continue;

        struct signs_of_life more = nbd_client_probe(w);
        signs.heard_ns = max_u64(signs.heard_ns, more.heard_ns);
        signs.alive_ns = max_u64(signs.alive_ns, more.alive_ns);
    }
    return signs;
}

/* B4: silence counts only while this front end serves, because no machine can reach it otherwise.
 */
static void check_listening(struct served_volume *sv)
{
    struct machine_watch *w = &sv->machines;
    bool serves = sv->relay.own && volume_has_lease(sv->volume);
    if (!serves || w->checked_ns == 0 || now_ns(sv) > w->checked_ns + REVIEW_GAP_NS)
        w->listens_since_ns = now_ns(sv);
    w->checked_ns = serves ? now_ns(sv) : 0;
}

static bool is_silent_since(const struct served_volume *sv, uint64_t heard_ns)
{
    return now_ns(sv) >= max_u64(heard_ns, sv->machines.listens_since_ns) + MACHINE_SILENCE_NS;
}

bool machines_is_silent(const struct served_volume *sv, const struct export_client *c)
{
    return is_silent_since(sv, find_signs(sv, c, c->boot == 0).heard_ns);
}

/* ---- the decision ---- */

/* Returns true if `other` writes with the seat that `c` wants, from another machine. */
static bool is_rival(const struct served_volume *sv, const struct export_client *other,
                     const struct export_client *c, const struct seat *seat)
{
    if (other == c || !nbd_client_is_active(other))
        return false;

    if (!seat->is_token)
        return seat->recorded != seat->own && other->claim.place != c->claim.place &&
               locking_is_contender(sv, other->admission);

    if (!writes_through_socket(other) || other->asked.token != c->asked.token)
        return false;

    /* A host of 0.5 names no boot, and does not take part in B5. */
    if (other->boot == 0 || c->boot == 0)
        return other->boot != c->boot;

    /* A copy of a running machine has its boot id. */
    return other->boot == c->boot ? !have_same_address(sv, other, c) : seat->recorded != seat->own;
}

static const struct export_client *
find_rival(const struct served_volume *sv, const struct export_client *c, const struct seat *seat)
{
    list_for_each(n, &sv->admissions)
        if (is_rival(sv, admission_client(n), c, seat))
            return admission_client(n);
    return NULL;
}

/* B1: a rival that has answered since the client came is another machine. */
static enum seat_verdict judge_rivals(const struct admission *a, const struct seat *seat)
{
    const struct export_client *c = a->client;
    enum seat_verdict verdict = SEAT_IS_FREE;

    list_for_each(n, &a->volume->admissions) {
        const struct export_client *rival = admission_client(n);
        if (!is_rival(a->volume, rival, c, seat))
            continue;

        bool by_address = rival->boot == 0 || rival->boot == c->boot;
        struct signs_of_life signs = find_signs(a->volume, rival, by_address);
        if (signs.alive_ns > max_u64(a->joined_ns, a->rival_heard_ns) + PROOF_MARGIN_NS)
            return SEAT_IS_TAKEN;
        if (!is_silent_since(a->volume, signs.heard_ns))
            verdict = SEAT_IS_IN_DOUBT;
    }
    return verdict;
}

static enum seat_verdict judge(const struct admission *a, const struct seat *seat)
{
    struct served_volume *sv = a->volume;
    const struct export_client *c = a->client;
    bool is_of_other = seat->recorded != 0 && seat->recorded != seat->own;

    /* B3: a boot that has had the token never gets it back. */
    unsigned standing = !seat->is_token ? BOOT_IS_NEW
                        : c->binding    ? c->binding->standing
                                        : c->standing;
    if (standing == BOOT_IS_COPY || (is_of_other && standing != BOOT_IS_NEW))
        return SEAT_IS_LOST;

    enum seat_verdict verdict = judge_rivals(a, seat);
    if (verdict != SEAT_IS_FREE)
        return verdict;
    if (c->only_asks || !seat->has_room || seat->recorded == seat->own)
        return SEAT_IS_OWN;

    /* B6: a delayed handshake may be that of a boot which has ended, or has written since. */
    uint64_t known_since_ns = max_u64(sv->machines.listens_since_ns, sv->machines.recorded_ns);
    if (seat->is_token && is_of_other && nbd_client_probe(c).alive_ns < known_since_ns)
        return SEAT_NEEDS_NEW_CONNECTION;

    return !is_of_other || is_silent_since(sv, *seen_ns_of(sv, seat)) ? SEAT_IS_FREE
                                                                      : SEAT_IS_IN_DOUBT;
}

static void note_conflict(struct served_volume *sv, const struct export_client *c,
                          const struct seat *seat)
{
    struct machine_conflict *conflict = &sv->machines.conflict;
    const struct export_client *owner = find_rival(sv, c, seat);

    *conflict = (struct machine_conflict){.at_ns = now_ns(sv),
                                          .token = seat->is_token ? c->asked.token : 0,
                                          .refused = machines_address_of(sv, c)};
    TEXT_SET(conflict->credential,
             seat->is_token ? seat->token.host : access_element_of(&c->who).text);
    if (owner)
        conflict->owner = machines_address_of(sv, owner);
    conflict->has_one_boot = seat->is_token && owner && owner->boot == c->boot;
}

/* Each rival has been silent, and must not continue when its network returns. The lock needs no
 * such step, because it judges each write. */
static void drop_rivals(struct served_volume *sv, const struct export_client *c,
                        const struct seat *seat)
{
    list_for_each(n, &sv->admissions) {
        if (!seat->is_token || !is_rival(sv, admission_client(n), c, seat))
            continue;
        MARK("machines: a silent connection makes way");
        nbd_client_drop(admission_client(n), "it is silent, and another machine has its token");
    }
}

enum seat_verdict machines_seat(struct admission *a)
{
    struct served_volume *sv = a->volume;
    struct seat seat;
    a->awaits_seat = false;
    if (!find_seat(sv, a->client, &seat))
        return SEAT_IS_OWN;

    /* A holder that was replaced has an old label, and the machines have left it. */
    check_listening(sv);
    enum seat_verdict verdict = judge(a, &seat);
    if (verdict != SEAT_IS_OWN && !volume_has_lease(sv->volume))
        return SEAT_IS_IN_DOUBT;

    /* B2: TCP takes the delayed bytes of a dead machine for an answer, so only a later one counts.
     */
    if (verdict == SEAT_IS_TAKEN && !seat.is_token && a->rival_heard_ns < a->joined_ns) {
        a->rival_heard_ns = now_ns(sv);
        verdict = SEAT_IS_IN_DOUBT;
    }

    if (verdict == SEAT_IS_TAKEN || verdict == SEAT_IS_LOST)
        note_conflict(sv, a->client, &seat);
    if ((verdict == SEAT_IS_OWN || verdict == SEAT_IS_FREE) && !a->client->only_asks)
        drop_rivals(sv, a->client, &seat);
    if (verdict == SEAT_IS_OWN && !a->client->only_asks && seat.own != 0)
        *seen_ns_of(sv, &seat) = now_ns(sv);

    /* B5: the refused address may have been a new one of the same machine. */
    struct machine_conflict *conflict = &sv->machines.conflict;
    if (verdict == SEAT_IS_OWN && conflict->has_one_boot && conflict->token == seat.token.token &&
        strcmp(conflict->refused.s, machines_address_of(sv, a->client).s) == 0)
        *conflict = (struct machine_conflict){0};

    /* The silence would begin anew for a client that gives up early, if the volume closed. */
    if (verdict == SEAT_IS_IN_DOUBT)
        sv->client_until_ns = now_ns(sv) + 2 * MACHINE_SILENCE_NS;

    a->awaits_seat = verdict == SEAT_IS_FREE;
    if (a->awaits_seat)
        volume_review_lock(sv->volume);
    return verdict;
}

/* ---- tokens ---- */

static void refuse_token(const struct admission *a, enum seat_verdict verdict,
                         struct export_answer *ret)
{
    const struct export_client *c = a->client;
    const struct machine_conflict *conflict = &a->volume->machines.conflict;
    struct seat seat;
    find_seat(a->volume, c, &seat);

    const struct export_client *owner = find_rival(a->volume, c, &seat);
    bool may_be_itself = verdict == SEAT_IS_TAKEN && c->asked.relay && owner->boot == c->boot;
    MARK_IF(verdict == SEAT_IS_TAKEN, "machines: a copy is refused");
    MARK_IF(verdict == SEAT_IS_LOST, "machines: a boot that has lost its token is refused");

    export_answer_code(
        ret, EXPORT_FORBIDDEN,
        may_be_itself ? NBD_REFUSAL_OTHER_ADDRESS : NBD_REFUSAL_OTHER_MACHINE,
        "another machine%s%s has attached %s as the host %s, so one of the two is a copy; stop the "
        "volume's users here, and detach it. A copy must join the cluster under its own name",
        owner ? " at " : "", conflict->owner.s, served_label(a->volume)->name, seat.token.host);
}

bool machines_admit_token(struct admission *a, struct export_answer *ret)
{
    enum seat_verdict verdict = a->client->asked.has_token ? machines_seat(a) : SEAT_IS_OWN;

    if (verdict == SEAT_IS_TAKEN || verdict == SEAT_IS_LOST)
        refuse_token(a, verdict, ret);
    else if (verdict != SEAT_IS_OWN)
        export_answer_set(ret,
                          verdict == SEAT_NEEDS_NEW_CONNECTION ? EXPORT_ELSEWHERE : EXPORT_WAIT,
                          "%s is not available: the machine that has used this attachment before "
                          "may still run",
                          served_label(a->volume)->name);
    return verdict == SEAT_IS_OWN;
}

void machines_check_boot(const struct served_volume *sv, const struct export_client *c,
                         struct export_answer *ret)
{
    struct seat seat;
    if (find_seat(sv, c, &seat) && seat.is_token && seat.recorded != 0 && seat.recorded != seat.own)
        export_answer_set(ret, EXPORT_FORBIDDEN, "its token has passed to another machine");
}

bool machines_lacks_boot(const struct served_volume *sv, const struct export_client *c,
                         struct host_token *ret)
{
    const struct label *label = served_label(sv);
    bool needs_boot = machines_have_level(sv) && writes_through_socket(c) &&
                      !(label->flags & LABEL_READ_ONLY) &&
                      label_find_token(label, c->asked.token, ret);
    return needs_boot && (!names_boot(c) || ret->index >= LABEL_BOOTS_MAX);
}

/* ---- passing a seat ---- */

/* Returns true if the client has connected before the cluster had the level. */
static bool uses_unrecorded_seat(const struct admission *a, struct seat *ret)
{
    const struct export_client *c = a->client;
    return nbd_client_is_active(c) && find_seat(a->volume, c, ret) && ret->has_room &&
           ret->recorded == 0 && (ret->is_token || locking_is_contender(a->volume, a));
}

/* Returns the client that gets a seat next, or NULL. A connected client comes before a new one. */
static const struct admission *find_next_owner(const struct served_volume *sv, struct seat *ret)
{
    list_for_each(n, &sv->admissions)
        if (uses_unrecorded_seat(admission_at(n), ret))
            return admission_at(n);

    /* The last owner may have returned since the client was judged. */
    list_for_each(n, &sv->admissions) {
        const struct admission *a = admission_at(n);
        bool waits = a->awaits_seat && !nbd_client_has_hung_up(a->client);
        if (waits && find_seat(sv, a->client, ret) && judge(a, ret) == SEAT_IS_FREE)
            return a;
    }
    return NULL;
}

bool machines_edit(struct served_volume *sv, struct label *next)
{
    struct seat seat;
    check_listening(sv);
    const struct admission *a = find_next_owner(sv, &seat);
    if (!a)
        return false;

    MARK_IF(seat.recorded != 0 && seat.is_token, "machines: a token passes to a new boot");
    MARK_IF(seat.recorded != 0 && !seat.is_token, "machines: a lock passes to a new address");
    if (seat.recorded != 0)
        log_info("volume %s: %s has restarted or moved, and now writes from %s", next->name,
                 seat.is_token ? seat.token.host : a->client->claim.writer.name,
                 machines_address_of(sv, a->client).s);

    if (seat.is_token)
        label_record_boot(next, &seat.token, seat.own);
    else if (seat.recorded == 0)
        writer_lock_record_place(next, seat.own);
    else
        writer_lock_take(next, &a->client->claim.writer, seat.own);
    return true;
}

void machines_follow_label(struct served_volume *sv, const struct label *from)
{
    const struct label *to = served_label(sv);
    if (memcmp(label_machines(from), label_machines(to), sizeof to->machines) == 0)
        return;

    /* A new owner gets its time to connect, also if its handshake has ended meanwhile. */
    sv->machines.recorded_ns = now_ns(sv);
    for (struct host_token t = {0}, old; label_next_attachment(to, &t);)
        if (!label_find_token(from, t.token, &old) || old.boot != t.boot)
            *seen_ns_of(sv, &(struct seat){.is_token = true, .token = t}) = now_ns(sv);
    if (label_machines(from)->lock_place != label_machines(to)->lock_place)
        *seen_ns_of(sv, &(struct seat){0}) = now_ns(sv);
}

/* ---- the periodic review ---- */

static void review_client(struct served_volume *sv, const struct admission *a)
{
    const struct export_client *c = a->client;
    struct seat seat;
    if (!nbd_client_is_active(c) || !find_seat(sv, c, &seat))
        return;

    uint64_t heard_ns = find_signs(sv, c, false).heard_ns;
    bool is_second_machine = !seat.is_token && seat.recorded != 0 && c->has_sent_write &&
                             heard_ns > sv->machines.recorded_ns;

    if (seat.recorded != 0 && seat.recorded == seat.own) {
        *seen_ns_of(sv, &seat) = max_u64(*seen_ns_of(sv, &seat), heard_ns);
    } else if (uses_unrecorded_seat(a, &seat)) {
        volume_review_lock(sv->volume);
    } else if (is_second_machine) {
        /* Both machines have connected while the lock was free, or this one has returned. */
        note_conflict(sv, c, &seat);
    }
}

void machines_review(struct served_volume *sv)
{
    struct machine_conflict *conflict = &sv->machines.conflict;
    check_listening(sv);

    bool has_token_ended =
        conflict->token && !label_accepts_token(served_label(sv), conflict->token);
    if (has_token_ended || !sv->relay.own || now_ns(sv) > conflict->at_ns + MACHINE_CONFLICT_NS)
        *conflict = (struct machine_conflict){0};

    if (sv->relay.own)
        list_for_each(n, &sv->admissions)
            review_client(sv, admission_at(n));
}
