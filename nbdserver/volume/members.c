/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The volume's membership: links to learners and to voters that the configuration does not name,
 * changes of the voters (docs/internals/resync.md#6-membership), and changes of the size
 * (docs/guide/resize.md).
 *
 * Invariants:
 * - The first n_configured links come from the configuration and last as long as the volume. The
 *   other links come and go. Link i of the volume is link i of every proposer.
 * - A link that is being removed is in `removing` until its connection is gone. No proposer knows
 *   it during that time.
 * - At most one change is pending. While it waits for the entries in flight to be chosen, no write
 *   gets a slot. CHANGE_BLOCKS_WRITES_NS limits this wait.
 * - A request to change the voters must name the slot of the current membership. Otherwise the
 *   later of two commands would undo the earlier.
 * - A request's `done` is called once, and never from inside the call that made the request.
 */
#include "nbdserver/volume/volume_internal.h"

#include <stdio.h>

#include "base/util/mark.h"

#define CHANGE_BLOCKS_WRITES_NS                                      \
    (1000 * NS_PER_MS) /* writes wait at most this long for a change \
                        */
/* After this time, the caller is told that the outcome is unknown. */
#define CHANGE_TIMEOUT_NS (30 * NS_PER_S)

/* ---- links ---- */

uint32_t volume_find_link(const struct volume *v, const struct uuid *identity)
{
    for (uint32_t i = 0; i < v->n_links; i++)
        if (v->link[i].replica && !(v->removing >> i & 1) &&
            uuid_equal(&v->link[i].replica->identity, identity))
            return i;
    return VOLUME_LINKS_MAX;
}

static const struct replica_config *find_address(const struct volume *v,
                                                 const struct uuid *identity)
{
    for (uint32_t i = 0; i < v->n_known; i++)
        if (uuid_equal(&v->known[i].identity, identity))
            return &v->known[i];
    return config_find_identity(v->options.config, identity);
}

void volume_link_init(struct volume *v, uint32_t i, const struct replica_config *replica)
{
    v->health.link[i] = (struct link_progress){0};
    v->peer[i] = *replica;
    replica_link_init(&v->link[i], v->reactor, &v->peer[i], &v->options.config->id,
                      &volume_link_handler, v, i);
    v->link[i].volume = v->name;
    v->link[i].tls = v->options.tls;
}

/*
 * Returns the index of the link, or VOLUME_LINKS_MAX if the replica's address is unknown or there
 * are too many links.
 */
static uint32_t make_link(struct volume *v, const struct uuid *identity, bool learner)
{
    uint32_t i = volume_find_link(v, identity);
    bool fresh = i == VOLUME_LINKS_MAX;
    if (fresh) {
        const struct replica_config *c = find_address(v, identity);
        for (i = v->n_configured; i < v->n_links && v->link[i].replica;)
            i++;
        if (!c || i == VOLUME_LINKS_MAX)
            return VOLUME_LINKS_MAX;
        volume_link_init(v, i, c);
        if (i == v->n_links)
            v->n_links++;
    }
    if (learner)
        v->learners |= 1u << i;
    for (uint32_t k = 0; k < v->n_groups; k++)
        volume_group_step(&v->group[k], (struct proposer_event){.type = PROPOSER_ADD_LINK,
                                                                .link = i,
                                                                .identity = *identity,
                                                                .learner = v->learners >> i & 1});
    if (fresh)
        replica_link_start(&v->link[i], &v->proposer_id, v->frontend_name);
    return i;
}

static bool is_voter(const struct volume *v, const struct uuid *identity)
{
    for (uint32_t i = 0; i < v->n_groups; i++) {
        const struct proposer *p = v->group[i].proposer;
        if ((p->has_membership && membership_has_voter(&p->committed, identity)) ||
            (p->has_uncommitted && membership_has_voter(&p->uncommitted, identity)))
            return true;
    }
    return false;
}

static void remove_link(struct volume *v, uint32_t i)
{
    for (uint32_t k = 0; k < v->n_groups; k++) {
        volume_group_step(&v->group[k],
                          (struct proposer_event){.type = PROPOSER_REMOVE_LINK, .link = i});
        read_link_down(&v->group[k], i);
    }
    v->removing |= 1u << i;
    replica_link_stop(&v->link[i]);
}

void volume_link_removed(struct volume *v, uint32_t i)
{
    v->removing &= ~(1u << i);
    v->unknown_at &= ~(1u << i);
    memset(&v->link[i], 0, sizeof v->link[i]);
}

void members_wanted(struct volume *v, const struct uuid *identity)
{
    for (uint32_t i = 0; i < v->n_wanted; i++)
        if (uuid_equal(&v->wanted[i], identity))
            return;
    if (v->n_wanted < ARRAY_LEN(v->wanted))
        v->wanted[v->n_wanted++] = *identity;
}

void members_link_wanted(struct volume *v)
{
    uint32_t n = v->n_wanted;
    struct uuid wanted[ARRAY_LEN(v->wanted)];
    memcpy(wanted, v->wanted, n * sizeof wanted[0]);
    v->n_wanted = 0;
    for (uint32_t i = 0; i < n; i++) {
        char text[37];
        if (make_link(v, &wanted[i], false) < VOLUME_LINKS_MAX) {
            MARK("volume: link to a voter that the volume's configuration does not name");
            continue;
        }
        if (!uuid_equal(&v->said_missing, &wanted[i]))
            log_warning("volume %s: the address of voter %s is unknown; add a [replica] section "
                        "with this identity to the configuration",
                        v->name, uuid_format(&wanted[i], text));
        v->said_missing = wanted[i];
    }
}

/* A new session's proposer knows only the configured links, and no learners. */
void members_begin(struct volume *v, struct volume_group *g)
{
    for (uint32_t i = 0; i < v->n_links; i++)
        if (v->link[i].replica && !(v->removing >> i & 1))
            volume_group_step(g, (struct proposer_event){.type = PROPOSER_ADD_LINK,
                                                         .link = i,
                                                         .identity = v->link[i].replica->identity,
                                                         .learner = v->learners >> i & 1});
}

/*
 * Returns the index in v->known for this replica's address. If the table is full, it reuses the
 * entry of a replica that neither votes nor has a link.
 */
static uint32_t place_for_address(const struct volume *v, const struct uuid *identity)
{
    for (uint32_t i = 0; i < v->n_known; i++)
        if (uuid_equal(&v->known[i].identity, identity))
            return i;
    if (v->n_known < ARRAY_LEN(v->known))
        return v->n_known;
    uint32_t i = 0;
    while (i < v->n_known && (is_voter(v, &v->known[i].identity) ||
                              volume_find_link(v, &v->known[i].identity) < VOLUME_LINKS_MAX))
        i++;
    return i;
}

int volume_learn_address(struct volume *v, const struct uuid *identity, const char *name,
                         const char *address)
{
    uint32_t i = place_for_address(v, identity);
    if (i == ARRAY_LEN(v->known) || uuid_is_zero(identity) || strlen(address) >= CONFIG_ADDRESS_MAX)
        return -ENOSPC;
    struct replica_config *c = &v->known[i];
    v->n_known += i == v->n_known;
    c->identity = *identity;
    snprintf(c->name, sizeof c->name, "%s", name);
    snprintf(c->address, sizeof c->address, "%s", address);
    uint32_t k = volume_find_link(v, identity);
    if (k < VOLUME_LINKS_MAX && strcmp(v->peer[k].address, address) != 0) {
        memcpy(v->peer[k].address, c->address, sizeof c->address);
        replica_link_drop(&v->link[k], "its address has changed");
    }
    if (k == VOLUME_LINKS_MAX && is_voter(v, identity))
        members_wanted(v, identity);
    volume_pump(v);
    return 0;
}

/* ---- changes ---- */

/* A voter stops being a learner, so that it is sent nothing if it is voted out later. */
static void learners_vote(struct volume *v)
{
    for (uint32_t i = 0; i < v->n_links; i++)
        if ((v->learners >> i & 1) && is_voter(v, &v->link[i].replica->identity)) {
            v->learners &= ~(1u << i);
            for (uint32_t k = 0; k < v->n_groups; k++)
                volume_group_step(&v->group[k], (struct proposer_event){
                                                    .type = PROPOSER_ADD_LINK,
                                                    .link = i,
                                                    .identity = v->link[i].replica->identity});
        }
}

/*
 * Removes the links to replicas that were voted out and do not answer. Otherwise repeated
 * replacements would use up all links. A replica that answers keeps its link and so learns that it
 * is retired.
 */
static void forget_gone(struct volume *v)
{
    for (uint32_t i = v->n_configured; i < v->n_links; i++) {
        bool here = v->link[i].replica && !(v->removing >> i & 1);
        if (!here || (v->learners >> i & 1) || replica_link_is_up(&v->link[i]) ||
            is_voter(v, &v->link[i].replica->identity))
            continue;
        MARK("volume: a replica that was voted out and is gone is forgotten");
        remove_link(v, i);
    }
}

static void change_end(struct volume *v, int err, const char *text)
{
    if (err == 0) {
        learners_vote(v);
        forget_gone(v);
    }
    struct member_change *c = &v->change;
    assert(c->state != CHANGE_NONE && c->state != CHANGE_TELLING);
    /* The pump calls `done` in its next pass, so that the callback may make another request. */
    c->state = CHANGE_TELLING;
    c->err = err;
    snprintf(c->text, sizeof c->text, "%s", text);
    if (err == 0)
        log_info("volume %s: %s", v->name, c->text);
    else
        log_warning("volume %s: %s not changed: %s", v->name,
                    c->membership.n_voters ? "voters" : "size", c->text);
    v->pump_again = true;
}

/* Returns the current membership with the requested voters or size. */
static struct membership wanted(const struct volume *v)
{
    const struct membership *now = &v->group[0].proposer->committed, *c = &v->change.membership;
    struct membership m = c->n_voters ? *c : *now;
    m.size_blocks = c->n_voters ? now->size_blocks : c->size_blocks;
    return m;
}

static bool is_committed(const struct volume *v)
{
    const struct proposer *p = v->group[0].proposer;
    struct membership m = wanted(v);
    return p->has_membership && !p->has_uncommitted && membership_same_voters(&p->committed, &m) &&
           membership_size(&p->committed, p->size_blocks) == membership_size(&m, p->size_blocks);
}

/*
 * A change is done when it is committed and a majority of the new voters knows that. They record it
 * at once. Until then, the old voters may be needed to find it out. The front end also needs a
 * lease: without it, it may have been replaced, and the membership may have changed again.
 */
static bool is_done(const struct volume *v)
{
    const struct proposer *p = v->group[0].proposer;
    uint64_t watermark;
    if (!proposer_can_read(p, io_now(v->reactor), &watermark) || !is_committed(v))
        return false;
    unsigned n = 0;
    for (unsigned i = 0; i < p->committed.n_voters; i++) {
        uint32_t link = volume_find_link(v, &p->committed.voter[i]);
        n += link < VOLUME_LINKS_MAX && p->replica[link].beat_commit >= p->committed.slot;
    }
    return n >= membership_majority(&p->committed);
}

static void propose(struct volume *v)
{
    struct member_change *c = &v->change;
    struct volume_group *g = &v->group[0];
    struct entry *e = entry_new(v->reactor->arena, ENTRY_MEMBER, 0, 0, NULL, 0);
    e->u[0].membership = wanted(v);
    int rc = group_propose(g, e);
    if (rc == 0) {
        c->state = CHANGE_PROPOSED;
        log_info("volume %s: a change of its %s is proposed (slot %llu)", v->name,
                 c->membership.n_voters ? "voters" : "size", (unsigned long long)e->slot);
    } else {
        entry_unref(e);
    }
}

/* ---- the size ---- */

uint64_t members_size_bytes(const struct volume *v)
{
    const struct member_change *c = &v->change;
    uint64_t size = proposer_size_blocks(v->group[0].proposer), next = c->membership.size_blocks;
    bool open =
        c->state == CHANGE_EMPTYING || c->state == CHANGE_WAITING || c->state == CHANGE_PROPOSED;
    return (open && next != 0 && next < size ? next : size) * BLOCK_SIZE;
}

static void on_trimmed(struct export_request *r)
{
    struct volume *v = r->user;
    if (v->change.state != CHANGE_EMPTYING)
        return; /* members_fail() has already ended the change. */
    if (r->error) {
        change_end(v, -r->error,
                   "trimming the data beyond the new end failed; part of that data may already be "
                   "discarded");
        return;
    }
    v->change.state = CHANGE_WAITING;
    v->change.since_ns = io_now(v->reactor);
    v->pump_again = true;
}

/*
 * S4: trims the range beyond the new end, so that it reads as zeroes if the volume grows again. New
 * requests beyond that end are already refused. Earlier requests must finish first, because a write
 * that got its slot after the trim would remain.
 */
static void empty_the_rest(struct volume *v)
{
    struct member_change *c = &v->change;
    uint64_t from = c->membership.size_blocks * BLOCK_SIZE,
             to = proposer_size_blocks(v->group[0].proposer) * BLOCK_SIZE;
    if (c->trim.done || !v->export.attached || v->export.size_bytes > from)
        return;
    list_for_each(l, &v->requests) {
        const struct export_request *r = container_of(l, struct export_request, link);
        if (r->offset + r->length <= from ||
            (r->op != EXPORT_WRITE && r->op != EXPORT_TRIM && r->op != EXPORT_ZERO))
            continue;
        MARK("volume: shrinking waits for requests beyond its new end");
        if (io_now(v->reactor) - c->since_ns > CHANGE_TIMEOUT_NS)
            change_end(v, -ETIMEDOUT, "writes beyond the new end are still waiting for replicas");
        return;
    }
    c->trim = (struct export_request){
        .op = EXPORT_TRIM, .offset = from, .length = to - from, .done = on_trimmed, .user = v};
    v->export.submit(&v->export, &c->trim);
}

static int check_size(const struct volume *v, enum members_verb verb, struct member_change *c,
                      const char **text)
{
    const struct proposer *p = v->group[0].proposer;
    *text = "the volume is not being served";
    if (p->state != PROPOSER_SERVING)
        return -ENOTCONN;
    *text = "another change is proposed and not yet committed";
    if (p->has_uncommitted)
        return -EBUSY;
    uint64_t now = membership_size(&p->committed, p->size_blocks);
    *text = verb == MEMBERS_GROW
                ? "the volume is larger than the requested size; use --shrink to make it smaller"
                : "the volume is already smaller than the requested size";
    if (verb == MEMBERS_GROW ? c->membership.size_blocks < now : c->membership.size_blocks > now)
        return -EINVAL;
    if (c->membership.size_blocks < now)
        c->state = CHANGE_EMPTYING;
    return 0;
}

static int check_voters(const struct membership *m, const char **text)
{
    *text = "the list of voters is invalid";
    return membership_is_valid(m) ? 0 : -EINVAL;
}

/* ---- the change under way ---- */

/* This runs before any write gets a slot. */
void members_pump(struct volume *v)
{
    struct member_change *c = &v->change;
    const char *why = "";
    uint64_t now = io_now(v->reactor);
    if (c->state == CHANGE_TELLING) {
        void (*done)(void *, int, const char *) = c->done;
        c->state = CHANGE_NONE;
        if (done)
            done(c->user, c->err, c->text);
        return;
    }
    if (c->state == CHANGE_EMPTYING)
        empty_the_rest(v);
    if (c->state == CHANGE_NONE || c->state == CHANGE_EMPTYING || c->state == CHANGE_TELLING)
        return;
    if (is_done(v)) {
        static const char *const done[2][2] = {
            {"the volume already has this size", "the size has changed"},
            {"the volume already has these voters", "the voters have changed"}};
        change_end(v, 0, done[c->membership.n_voters > 0][c->state == CHANGE_PROPOSED]);
        return;
    }
    if (now - c->since_ns > CHANGE_TIMEOUT_NS) {
        change_end(v, -ETIMEDOUT,
                   c->state == CHANGE_PROPOSED
                       ? "the change is not yet committed, because no majority of the old or of "
                         "the new voters answers; it may still take effect"
                       : "the volume is not being served");
        return;
    }
    if (c->state == CHANGE_PROPOSED)
        return;
    if (is_committed(v))
        return; /* is_done() becomes true when enough voters know of the commit. */
    const struct proposer *p = v->group[0].proposer;
    if (c->membership.n_voters && p->has_membership && p->committed.slot != c->membership.slot) {
        MARK("volume: voters are to be changed by one who does not know those in force");
        change_end(v, -ESTALE,
                   "the volume's voters or size changed after the command read them; run the "
                   "command again");
        return;
    }
    struct membership m = wanted(v);
    int rc = proposer_may_change(p, &m, &why);
    c->why = why;
    if (rc == 0) {
        propose(v);
    } else if (rc == -EAGAIN) {
        if (c->blocking_since_ns == 0)
            c->blocking_since_ns = now;
        MARK("volume: writes wait for a change of the voters");
        if (now - c->blocking_since_ns > CHANGE_BLOCKS_WRITES_NS)
            change_end(v, -EAGAIN, why);
    } else if (rc != -ENOTCONN) { /* While the volume is not served, the change waits. */
        change_end(v, rc, why);
    }
}

bool members_block_writes(const struct volume *v)
{
    return v->change.state == CHANGE_WAITING && v->change.blocking_since_ns != 0;
}

/* P7: the change that this session proposed is not in the log of its new ballot. */
void members_unplaced(struct volume *v)
{
    if (v->change.state == CHANGE_PROPOSED)
        change_end(v, -ECANCELED,
                   "the front end had to start a new session, which cancelled the change; nothing "
                   "was changed");
}

void members_fail(struct volume *v, const char *text)
{
    if (v->change.state != CHANGE_NONE && v->change.state != CHANGE_TELLING)
        change_end(v, -ESHUTDOWN, text);
    if (v->change.state == CHANGE_TELLING)
        members_pump(v);
}

static const struct uuid *learner_of(const struct membership *m)
{
    return m->n_learners == 1                       ? &m->learner[0]
           : m->n_learners == 0 && m->n_voters == 1 ? &m->voter[0]
                                                    : NULL;
}

static int stream_to(struct volume *v, const struct uuid *identity, const char **text)
{
    *text = "the request must name exactly one learner";
    if (!identity)
        return -EINVAL;
    *text = "the front end does not know the replica's address, or has too many replicas";
    uint32_t before = v->learners;
    uint32_t i = make_link(v, identity, true);
    if (i == VOLUME_LINKS_MAX)
        return -EHOSTUNREACH;
    *text = "the replica is a learner";
    if (v->learners != before)
        log_info("volume %s: %s (%s) is now a learner", v->name, v->peer[i].name,
                 v->peer[i].address);
    return 0;
}

static int stop_streaming(struct volume *v, const struct uuid *identity, const char **text)
{
    *text = "the request must name exactly one learner";
    if (!identity)
        return -EINVAL;
    uint32_t i = volume_find_link(v, identity);
    *text = "the replica is not a learner";
    if (i == VOLUME_LINKS_MAX)
        return 0;
    v->learners &= ~(1u << i);
    if (i >= v->n_configured && !is_voter(v, identity)) {
        *text = "the replica is no longer a learner";
        remove_link(v, i);
        return 0;
    }
    for (uint32_t k = 0; k < v->n_groups; k++)
        volume_group_step(
            &v->group[k],
            (struct proposer_event){.type = PROPOSER_ADD_LINK, .link = i, .identity = *identity});
    return 0;
}

int volume_members(struct volume *v, enum members_verb verb, const struct membership *m,
                   void (*done)(void *user, int err, const char *text), void *user,
                   const char **text)
{
    int rc = -EINVAL;
    *text = "unknown request";
    if (v->closing) {
        *text = "the volume is being released";
        return -ESHUTDOWN;
    }
    if (verb == MEMBERS_LEARN) {
        rc = stream_to(v, learner_of(m), text);
    } else if (verb == MEMBERS_FORGET) {
        rc = stop_streaming(v, learner_of(m), text);
    } else if (verb >= MEMBERS_CHANGE && verb <= MEMBERS_SHRINK) {
        struct member_change c = {.state = CHANGE_WAITING,
                                  .membership = *m,
                                  .since_ns = io_now(v->reactor),
                                  .why = "",
                                  .done = done,
                                  .user = user};
        c.membership.n_learners = 0;
        memset(c.membership.learner, 0, sizeof c.membership.learner);
        *text =
            v->change.state == CHANGE_EMPTYING
                ? "the volume is shrinking, and the data beyond its new end is still being trimmed"
                : "another change is in progress";
        if (v->change.state != CHANGE_NONE)
            return -EBUSY;
        rc = verb == MEMBERS_CHANGE ? check_voters(&c.membership, text)
                                    : check_size(v, verb, &c, text);
        if (rc < 0)
            return rc;
        *text = "";
        v->change = c;
        /* Continue from the timer, so that `done` is not called from inside this function. */
        timer_set(v->reactor, &v->tick, io_now(v->reactor));
        return -EINPROGRESS;
    }
    volume_pump(v);
    return rc;
}
