/* SPDX-License-Identifier: Apache-2.0 */
/* Reads the messages between managers and daemons, and checks these rules of
 * docs/internals/cluster.md:
 * - No command drops a member that a live volume still needs.
 * - A volume is deleted only at the operator's request, and stays deleted.
 * - A volume stays in the trash for its whole time.
 * - A member is created once. It votes only after it was listed, and never after it was dropped.
 * - A live volume lists only groups that were created and not dropped (W14).
 * - A fencing token never returns.
 * - The voters of a group are on different hosts, and have the roles that witness.c allows. */
#include <inttypes.h>
#include <stdio.h>

#include "base/util/must.h"
#include "tests/sim/managed/managed.h"

#define REPORT_AGE_NS (10 * NS_PER_S) /* A manager may act on a report of this age. */

struct member {
    struct member *next;
    struct uuid identity;
    bool created, reported, durable, dropped, quarantined;
    /* From its newest report. */
    uint32_t recoveries;
    uint64_t durable_slot;
    uint64_t left_slot; /* The first revision that is known not to list it, or 0. */
};

#define fail_group(s, g, text)                                                                \
    managed_fail(s, "%s (%" PRIu64 "), revision %" PRIu64 ": %s", (g)->membership.label.name, \
                 (g)->id, (g)->membership.slot, text)

static struct group *group_of(struct managed *s, uint64_t id)
{
    struct group **g = &s->groups;
    while (*g && (*g)->id != id)
        g = &(*g)->next;
    if (!*g) {
        *g = must_calloc(1, sizeof **g);
        (*g)->id = id;
        (*g)->lead = *g;
    }
    return *g;
}

static struct member *member_of(struct group *g, const struct uuid *identity)
{
    struct member **m = &g->members;
    while (*m && !uuid_equal(&(*m)->identity, identity))
        m = &(*m)->next;
    if (!*m) {
        *m = must_calloc(1, sizeof **m);
        (*m)->identity = *identity;
    }
    return *m;
}

static bool is_catalog(const struct group *g)
{
    return g->membership.label.flags & LABEL_CATALOG;
}

/* A disk reports a new catalog before it is durable, so a crash can undo its creation.
 * EXEMPT(waiting_and_retrying) */
static bool was_never_founded(const struct managed *s, const struct group *g)
{
    const struct daemon *d = daemon_of_member((struct managed *)s, &g->membership.voter[0]);
    return s->catalog_in_doubt && g->membership.slot == 0 && d && d->machine->ready &&
           !peek_member(d->machine, g->id);
}

struct group *checker_catalog(const struct managed *s)
{
    struct group *newest = NULL;
    for (struct group *g = s->groups; g; g = g->next) {
        uint64_t generation = newest ? newest->membership.label.generation : 0;
        if (is_catalog(g) && g->reported && !was_never_founded(s, g) &&
            (!newest || g->membership.label.generation > generation ||
             (g->membership.label.generation == generation && g->id > newest->id)))
            newest = g;
    }
    return newest;
}

/* The size of a volume tells its index. Only a volume that cannot come back may lose its size. */
struct user_volume *checker_volume_of(struct managed *s, const struct group *g)
{
    if (is_catalog(g) || g->lead != g)
        return NULL;

    const struct label *label = &g->membership.label;
    bool may_have_shrunk = (label->flags & LABEL_HIDDEN) && !label_is_in_trash(label);
    for (unsigned i = 0; may_have_shrunk && i < s->n_volumes; i++)
        if (s->volume[i].group == g)
            return &s->volume[i];
    return &s->volume[g->membership.size_blocks % VOLUMES_MAX];
}

/* EXEMPT(user_deletion) */
bool checker_must_survive(struct managed *s, const struct group *g)
{
    if (is_catalog(g))
        return g == checker_catalog(s);
    const struct label *label = &g->lead->membership.label;
    struct layout layout = layout_of(g->lead->id, label);
    return label->state == LABEL_LIVE && !checker_volume_of(s, g->lead)->forced &&
           layout_index(&layout, g->id) != LAYOUT_NO_INDEX;
}

unsigned checker_count_existing(struct managed *s, const struct group *g)
{
    unsigned n = 0;
    for (const struct member *m = g->members; m; m = m->next)
        n += m->durable && !m->dropped && membership_has_voter(&g->membership, &m->identity) &&
             daemon_of_member(s, &m->identity);
    return n;
}

/* ---- attachments ---- */

static bool is_over(const struct group *g, const struct attachment *a)
{
    const struct membership *now = &g->membership;
    return now->label.state == LABEL_DELETED ||
           (now->slot > a->after_slot && (!label_accepts_token(&now->label, a->token) ||
                                          (now->label.attached_to[0] != 0) != a->exclusive));
}

bool checker_may_write(const struct group *g, const struct admission *admission)
{
    for (const struct attachment *a = g->attachments; a; a = a->next)
        if (!a->over && a->ordered_ns <= admission->admitted_ns &&
            (admission->token ? admission->token == a->token : !a->exclusive))
            return true;
    return false;
}

static void note_token(struct managed *s, struct group *g, const struct membership *wanted,
                       uint64_t token)
{
    struct attachment *a = must_calloc(1, sizeof *a);
    *a = (struct attachment){.next = g->attachments,
                             .token = token,
                             .exclusive = wanted->label.attached_to[0] != 0,
                             .ordered_ns = sim_now(s->world),
                             .after_slot = wanted->slot};
    for (const struct attachment *old = g->attachments; old; old = old->next)
        if (old->over && old->token == a->token && wanted->slot >= g->membership.slot)
            fail_group(s, g, "a token returns, and would admit the devices that it once fenced");
    a->over = is_over(g, a);
    g->attachments = a;
}

static void note_attachment(struct managed *s, struct group *g, const struct membership *wanted)
{
    if (label_is_further(&wanted->label))
        return;
    if (!wanted->label.attached_to[0])
        note_token(s, g, wanted, wanted->label.token);
    for (struct host_token t = {0}; label_next_attachment(&wanted->label, &t);)
        note_token(s, g, wanted, t.token);
}

/* ---- committed memberships ---- */

static void tell_membership(struct managed *s, const struct group *g)
{
    const struct membership *m = &g->membership;
    char text[400] = "";
    for (unsigned i = 0, len = 0; s->options->say_faults && i < m->n_voters + m->n_learners; i++) {
        const struct uuid *id = i < m->n_voters ? &m->voter[i] : &m->learner[i - m->n_voters];
        const struct daemon *d = daemon_of_member(s, id);
        len += (unsigned)snprintf(text + len, sizeof text - len, " %s%s/%02x%s",
                                  i < m->n_voters ? "" : "+", d ? d->host : "lost", id->b[14],
                                  member_is_witness(id) ? "w" : "");
    }
    managed_tell(s, "  %s (%" PRIu64 ") revision %u.%" PRIu64 ", state %u, attached to '%s':%s",
                 m->label.name, g->id, m->label.recoveries, m->slot, m->label.state,
                 m->label.attached_to, text);
}

static void check_voters(struct managed *s, struct group *g, const struct membership *old)
{
    const struct membership *m = &g->membership;
    const char *wrong = witness_check_roles(s, g, old);
    if (wrong)
        fail_group(s, g, wrong);
    for (unsigned i = 0; i < m->n_voters; i++) {
        const struct daemon *d = daemon_of_member(s, &m->voter[i]);
        const struct member *voter = member_of(g, &m->voter[i]);
        for (unsigned k = 0; d && k < i; k++) {
            const struct daemon *other = daemon_of_member(s, &m->voter[k]);
            if (other && strcmp(other->node.host, d->node.host) == 0)
                fail_group(s, g, "two voters are on one host");
        }
        if (voter->dropped && !voter->quarantined && !membership_has_voter(old, &voter->identity) &&
            checker_must_survive(s, g))
            fail_group(s, g, "a member has become a voter after the command to drop it");
    }
}

/* M20: an entry leaves the trash early only if that ends a shortage. */
static void check_trash(struct managed *s, struct group *g, const struct label *old)
{
    struct user_volume *v = checker_volume_of(s, g);
    const struct label *label = &g->membership.label;
    bool is_purged = !label_is_in_trash(label) && (label->flags & LABEL_HIDDEN);
    uint64_t age_ns = 0;
    if (label_is_in_trash(label) && !v->trashed)
        fail_group(s, g, "it is in the trash without the operator's request");
    if (!is_purged || (!label_is_in_trash(old) && (old->flags & LABEL_HIDDEN)))
        return;
    for (const struct attachment *a = g->attachments; a; a = a->next)
        if (a->token == old->token)
            age_ns = max_u64(age_ns, sim_now(s->world) - a->ordered_ns);
    /* The monotonic clock of a manager may run a little fast. */
    bool has_expired = age_ns >= old->trash.keep_s * NS_PER_S / 10 * 9;
    if (label_is_in_trash(old) && (has_expired || g->needed_purge_token == old->token))
        v->n_deletes++;
    else if (v->n_deletes == 0)
        fail_group(s, g, "it has left the trash before its time, and that has ended no shortage");
}

static void check_state(struct managed *s, struct group *g, const struct label *old)
{
    struct user_volume *v = checker_volume_of(s, g);
    uint8_t state = g->membership.label.state;
    check_trash(s, g, old);
    if (old->state == LABEL_DELETED && state != LABEL_DELETED)
        fail_group(s, g, "a deleted volume has returned");
    if (state == LABEL_DELETED && v->group == g && v->n_deletes == 0)
        fail_group(s, g, "it was deleted without the operator's request");
    if (state != LABEL_LIVE)
        return;
    if (v->refused || (v->group && v->group != g))
        fail_group(s, g, "it is live, although its creation was refused or has happened before");
    v->group = g;
}

static void check_groups(struct managed *s, const struct group *lead)
{
    struct layout layout = layout_of(lead->id, &lead->membership.label);
    for (uint32_t i = 0; checker_must_survive(s, lead) && i < layout.n_groups; i++) {
        struct group *g = group_of(s, layout_group(&layout, i));
        if (i > 0 && (g->lead != lead || g->abandoned))
            fail_group(s, lead, "it lists a group that was never created, or was dropped");
    }
}

static void learn(struct managed *s, struct group *g, const struct membership *m)
{
    if (m->n_voters == 0 || (g->membership.n_voters && !membership_is_later(m, &g->membership)))
        return;
    struct membership old = g->membership;
    bool recovered = m->label.recoveries != old.label.recoveries;
    g->membership = *m;
    g->lead = group_of(s, label_volume(&m->label, g->id));
    if (recovered)
        g->durable_slot = 0;
    tell_membership(s, g);
    for (struct member *each = g->members; each; each = each->next) {
        bool listed = membership_lists(m, &each->identity);
        if (recovered)
            each->left_slot = 0;
        if (listed && each->left_slot)
            fail_group(s, g, "an identity has returned to the membership");
        if (!listed && !each->left_slot)
            each->left_slot = m->slot;
    }
    for (struct attachment *a = g->attachments; a; a = a->next)
        a->over |= is_over(g, a);
    /* EXEMPT(recovery) */
    if (!recovered)
        check_voters(s, g, &old);
    if (!checker_volume_of(s, g))
        return;
    check_state(s, g, &old.label);
    check_groups(s, g);
}

bool checker_keeps_former_member(const struct group *g)
{
    for (const struct member *each = g->members; each; each = each->next)
        if (each->left_slot && !each->dropped)
            return true;
    return false;
}

/* Notes whether a majority of the voters of m durably knows m. */
static void note_durability(struct group *g, const struct membership *m)
{
    unsigned n = 0;
    if (m->label.recoveries != g->membership.label.recoveries || m->slot <= g->durable_slot)
        return;
    for (const struct member *each = g->members; each; each = each->next)
        n += each->recoveries == m->label.recoveries && each->durable_slot >= m->slot &&
             membership_has_voter(m, &each->identity);
    if (n > m->n_voters / 2u)
        g->durable_slot = m->slot;
}

static void on_row(struct managed *s, const struct member_row *row)
{
    struct group *g = group_of(s, row->group);
    g->reported = true;
    learn(s, g, &row->membership);
    struct member *member = member_of(g, &row->identity);
    /* The CREATE of a learner or a further group may arrive after the tombstone has gone (M14).
     */
    s->may_have_orphans |=
        !member->reported && g->lead->membership.label.state == LABEL_DELETED &&
        (g != g->lead || membership_has_learner(&row->membership, &row->identity));
    member->reported = true;
    /* A power failure erases a new member whose first record is not durable. */
    member->durable |= (row->flags & MEMBER_COMPLETE) || row->commit > 0;
    g->was_complete = g->was_complete || checker_count_existing(s, g) == g->membership.n_voters;
    if ((row->flags & MEMBER_COMPLETE) && !membership_is_later(&g->membership, &row->membership))
        g->n_pins = row->n_pins;
    member->quarantined |= (row->flags & MEMBER_QUARANTINED) != 0;
    member->recoveries = row->membership.label.recoveries;
    member->durable_slot = row->durable_slot;
    note_durability(g, &row->membership);
    /* EXEMPT(recovery) */
    if ((row->flags & MEMBER_DIVERGED) && !is_catalog(g))
        fail_group(s, g, "the logs of its members contradict each other");
}

/* ---- commands ---- */

static void on_create(struct managed *s, struct group *g, const struct msg *m)
{
    if (!g->attachments)
        note_attachment(s, g, m->u.create.membership);
    learn(s, g, m->u.create.membership);
    struct member *member = member_of(g, &m->target);
    if (member->created)
        fail_group(s, g, "CREATE was sent twice for one identity");
    member->created = true;
    g->created_ns = sim_now(s->world);
}

/* The leader holds the catalog itself, so it may know more about it than any message has shown. */
static void on_member_command(struct managed *s, struct group *g,
                              const struct member_command *command)
{
    struct member *member = member_of(g, &command->identity);
    if (command->recoveries < g->membership.label.recoveries)
        return;
    member->dropped = true;
    g->abandoned |= !member->quarantined && membership_lists(&g->membership, &command->identity);
    /* EXEMPT(restored_disk) */
    if (is_catalog(g) || member->quarantined || !checker_must_survive(s, g))
        return;
    if (membership_lists(&g->membership, &command->identity))
        fail_group(s, g, "a listed member of a live volume is dropped");
    else if (g->durable_slot < member->left_slot)
        fail_group(s, g, "a member is dropped before a majority durably knows that it has left");
}

static void on_message(struct managed *s, const struct msg *m)
{
    if (m->type == MSG_INVENTORY_REPLY) {
        for (uint32_t i = 0; i < m->u.inventory_reply->n; i++)
            if (!(m->u.inventory_reply->row[i].flags & MEMBER_DROPPED))
                on_row(s, &m->u.inventory_reply->row[i]);
        return;
    }
    struct group *g = group_of(s, m->group);
    if (m->type == MSG_CREATE) {
        on_create(s, g, m);
    } else if (m->type == MSG_MEMBER_COMMAND) {
        on_member_command(s, g, m->u.member_command);
    } else if (m->type == MSG_COMMAND && m->u.command->verb == COMMAND_CHANGE) {
        note_attachment(s, g, &m->u.command->membership);
        if (g->purge_helps_ns && sim_now(s->world) - g->purge_helps_ns < REPORT_AGE_NS)
            g->needed_purge_token = m->u.command->membership.label.token;
        g->first_label_ordered |= g->membership.label.state == LABEL_CREATING;
    } else if (m->type == MSG_TABLE_REPLY) {
        learn(s, g, &m->u.table_reply->membership);
    } else if (m->type == MSG_COMMAND_REPLY) {
        learn(s, g, &m->u.command_reply->membership);
        if (m->u.command_reply->error == 0)
            g->durable_slot = max_u64(g->durable_slot, m->u.command_reply->membership.slot);
    }
}

static void note_lost_disks(struct managed *s, const struct frontend *leader)
{
    for_each_daemon(d, s)
        d->was_given_up |= d->machine && peek_takes_for_lost(leader, &d->node.identity);
}

/* A frame's header and body are always sent as one segment. */
static void on_sent(void *user, const char *host, const struct segment *segs, unsigned n)
{
    static _Alignas(8) uint8_t body[WIRE_BODY_MAX];
    struct managed *s = ((struct trial *)user)->managed;
    struct wire_header h;
    struct msg m;
    if (n != 1 || segs->len < sizeof h)
        return;
    memcpy(&h, segs->ptr, sizeof h);
    if ((h.magic != WIRE_MAGIC && h.magic != WIRE_MAGIC_PACKED) ||
        segs->len != sizeof h + h.body_len ||
        (h.type != MSG_INVENTORY_REPLY && h.type != MSG_CREATE && h.type != MSG_MEMBER_COMMAND &&
         h.type != MSG_COMMAND && h.type != MSG_COMMAND_REPLY && h.type != MSG_TABLE_REPLY))
        return;
    const uint8_t *sent = (const uint8_t *)segs->ptr + sizeof h;
    memcpy(body, sent, h.body_len);
    const char *wrong = h.magic == WIRE_MAGIC_PACKED ? wire_unpack(&h, sent, body) : NULL;
    if (!wrong)
        wrong = wire_decode(NULL, &h, body, &m);
    if (wrong) {
        managed_fail(s, "%s has sent %s", host, wrong);
        return;
    }
    m.group = group_of_key(m.group);
    if (m.type == MSG_COMMAND)
        note_lost_disks(s, daemon_of_host(s, host)->frontend);
    on_message(s, &m);
    if (m.type == MSG_INVENTORY_REPLY && daemon_of_host(s, host))
        trash_watch(daemon_of_host(s, host));
    if (s->family)
        pins_on_message(s, &m);
    if (h.type == s->trap.type && (h.type != MSG_COMMAND || m.u.command->verb == COMMAND_CHANGE))
        managed_spring_trap(s, host);
}

static bool must_survive(void *user, uint64_t id)
{
    struct managed *s = ((struct trial *)user)->managed;
    const struct group *g = group_of(s, id);
    return checker_must_survive(s, g);
}

void checker_start(struct managed *s)
{
    s->trial.checks = checks_new(s->cluster);
    s->cluster->on_sent = on_sent;
    s->cluster->must_survive = must_survive;
}
