/* SPDX-License-Identifier: Apache-2.0 */
/* Faults of single messages. wire_send() sends a frame's header and body in one segment, and its
 * payload in the next call, so a filter of sends needs no parser of streams. */
#include <stdlib.h>

#include "base/util/must.h"
#include "tests/lib/manager/rig_internal.h"

enum action { PASS, HOLD, DROP };

struct rule {
    const char *from, *to;
    uint16_t type;
    enum action action;
    void (*edit)(struct msg *m);
    unsigned matches;
};

struct held_bytes {
    struct list node;
    uint32_t flow, len;
    uint8_t data[];
};

static struct {
    struct rule rule[64];
    unsigned n_rules;
    struct list held;
    uint64_t group;
    bool payload_follows, is_replaced;
    struct segment replacement;
    enum action action; /* For the current frame. */
} faults;

void select_messages_of(uint64_t group)
{
    faults.group = group;
}

void replace_payload(const void *data, uint32_t length)
{
    assert_true(faults.payload_follows || length == 0);
    faults.is_replaced = true;
    faults.replacement = (struct segment){.ptr = data, .len = length};
}

static void edit_frame(struct segment *frame, void (*edit)(struct msg *m))
{
    static _Alignas(8) uint8_t body[WIRE_BODY_MAX], edited[CONN_WINDOW];
    struct wire_header h = *(const struct wire_header *)frame->ptr;
    const uint8_t *sent = (const uint8_t *)frame->ptr + sizeof h;
    struct arena *arena = arena_new(SIM_MIB);
    struct msg m;
    if (h.magic == WIRE_MAGIC_PACKED)
        assert_null(wire_unpack(&h, sent, body));
    else
        memcpy(body, sent, h.body_len);
    assert_null(wire_decode(arena, &h, body, &m));
    edit(&m);
    if (faults.is_replaced)
        h.payload_len = faults.replacement.len;
    frame->len = (uint32_t)wire_encode(&m, h.payload_len, edited);
    frame->ptr = edited;
    arena_drop(arena);
}

static void apply_rules(const char *from, const char *to, struct segment *frame)
{
    struct wire_header h;
    faults.action = PASS;
    if (frame->len < sizeof h || wire_check_header(memcpy(&h, frame->ptr, sizeof h)))
        return; /* This is NBD. */
    faults.payload_follows = h.payload_len > 0;
    faults.is_replaced = false;
    if (faults.group && group_of_key(h.group) != faults.group)
        return;
    for (struct rule *r = faults.rule; r < faults.rule + faults.n_rules; r++) {
        if ((r->type != ANY_MESSAGE && r->type != h.type) || !rig_is_among(from, r->from) ||
            !rig_is_among(to, r->to))
            continue;
        r->matches++;
        if (r->edit)
            edit_frame(frame, r->edit);
        if (r->action > faults.action)
            faults.action = r->action;
    }
}

static void filter(const char *from, const char *to, uint32_t flow, const struct segment *segs,
                   unsigned n)
{
    struct segment first = segs[0];
    if (faults.payload_follows && faults.is_replaced) {
        first = faults.replacement;
        n = first.len > 0;
    }
    if (faults.payload_follows)
        faults.payload_follows = false;
    else
        apply_rules(from, to, &first);
    for (unsigned i = 0; i < n; i++) {
        const struct segment *s = i ? &segs[i] : &first;
        if (faults.action == PASS) {
            sim_flow_send(cluster->world, flow, s);
        } else if (faults.action == HOLD) {
            struct held_bytes *held = must_calloc(1, sizeof *held + s->len);
            *held = (struct held_bytes){.flow = flow, .len = s->len};
            memcpy(held->data, s->ptr, s->len);
            list_push_back(&faults.held, &held->node);
        }
    }
}

static const unsigned *add_rule(struct rule rule)
{
    assert_true(faults.n_rules < sizeof faults.rule / sizeof rule);
    sim_config(cluster->world)->filter = filter;
    faults.rule[faults.n_rules] = rule;
    return &faults.rule[faults.n_rules++].matches;
}

const unsigned *drop(const char *from, const char *to, uint16_t type)
{
    return add_rule((struct rule){from, to, type, .action = DROP});
}

const unsigned *hold(const char *from, const char *to, uint16_t type)
{
    return add_rule((struct rule){from, to, type, .action = HOLD});
}

const unsigned *tamper(const char *from, const char *to, uint16_t type, void (*edit)(struct msg *m))
{
    return add_rule((struct rule){from, to, type, .edit = edit});
}

const unsigned *count_messages(const char *from, const char *to, uint16_t type)
{
    return add_rule((struct rule){from, to, type, .action = PASS});
}

static bool is_positive(void *count)
{
    return **(const unsigned **)count > 0;
}

void await_message(const unsigned *count)
{
    assert_true(sim_run_until(cluster->world, is_positive, &count, 120 * NS_PER_S));
}

void release_messages(void)
{
    for (struct rule *r = faults.rule; r < faults.rule + faults.n_rules; r++) {
        r->action = PASS;
        r->edit = NULL;
    }
    for (struct list *l; (l = list_pop_front(&faults.held));) {
        struct held_bytes *held = container_of(l, struct held_bytes, node);
        sim_flow_send(cluster->world, held->flow,
                      &(struct segment){.ptr = held->data, .len = held->len});
        free(held);
    }
}

void rig_messages_reset(void)
{
    memset(&faults, 0, sizeof faults);
    list_init(&faults.held);
}
