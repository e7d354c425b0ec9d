/* SPDX-License-Identifier: Apache-2.0 */
/* Records frames in the format of tests/fuzz/common/frames.h. They have no payload, and `flags`
 * holds the connection and the pause before the frame. */
#include "tests/lib/base/record.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/wire/wire.h"

#define FILE_MAX_BYTES (16u << 10)
#define WAIT_UNIT_NS 100000u

/* Returns NULL if recording is off. */
static FILE *open_input(const char *fuzzer, const char *name)
{
    char path[512];
    const char *dir = getenv("QBD_RECORD");
    if (!dir)
        return NULL;
    snprintf(path, sizeof path, "%s/%s/%s", dir, fuzzer, name);
    FILE *f = fopen(path, "we");
    if (!f) {
        perror(path);
        exit(1);
    }
    return f;
}

void record_input(const char *fuzzer, const char *name, const void *p, size_t len)
{
    FILE *f = open_input(fuzzer, name);
    if (!f)
        return;
    fwrite(p, 1, len, f);
    fclose(f);
}

/* ---- conversations ---- */

struct recording {
    struct sim_world *world;
    const struct record_rule *rules;
    unsigned n_rules;
    FILE *file;
    size_t written;
    uint64_t last_ns;
};

/* Returns the binary logarithm of the time since the previous frame. */
static unsigned wait_of(struct recording *r)
{
    uint64_t now = sim_now(r->world), units = (now - r->last_ns) / WAIT_UNIT_NS;
    r->last_ns = now;
    unsigned n = 0;
    while (n < 11 && units >> n)
        n++;
    return n;
}

static void keep(struct recording *r, const struct segment *s, unsigned link)
{
    struct wire_header h;
    if (s->len < sizeof h)
        return;
    memcpy(&h, s->ptr, sizeof h);
    /* This is a payload, or the recording is full. */
    if (h.magic != WIRE_MAGIC || s->len != sizeof h + h.body_len ||
        r->written + s->len > FILE_MAX_BYTES)
        return;
    h.link = (uint16_t)(link | wait_of(r) << 8);
    fwrite(&h, sizeof h, 1, r->file);
    fwrite((const uint8_t *)s->ptr + sizeof h, h.body_len, 1, r->file);
    r->written += s->len;
}

static void on_sent(void *user, const char *host, uint32_t conn, const char *address,
                    const struct segment *segs, unsigned n)
{
    struct recording *r = user;
    for (unsigned i = 0; i < r->n_rules; i++) {
        const struct record_rule *rule = &r->rules[i];
        if (strcmp(address, rule->address) == 0 && rule->answers == (conn & 1) && n > 0)
            keep(r, &segs[0], rule->link + conn / 2 % rule->n_links);
    }
}

void record_frames(struct sim_world *w, const char *fuzzer, const struct record_rule *rules,
                   unsigned n_rules)
{
    static struct recording r; /* Only one world is recorded at a time. */
    static unsigned n;
    char name[128];
    if (r.file)
        fclose(r.file);
    snprintf(name, sizeof name, "%s-%03u", program_invocation_short_name, ++n);
    r = (struct recording){
        .world = w, .rules = rules, .n_rules = n_rules, .file = open_input(fuzzer, name)};
    if (r.file)
        sim_set_tap(w, &(struct sim_tap){.sent = on_sent, .user = &r});
}
