/* SPDX-License-Identifier: Apache-2.0 */
/* Writes the frames of the sample messages, or checks those that a release has written.
 *
 *   compat-messages write > FILE
 *   compat-messages check < FILE
 *
 * The samples set their fields by name, so a frame stays the same only if each field keeps its
 * place and its encoding. test_wire shows that decoding such a frame yields those fields again.
 * Payloads are left out, because they are plain blocks. */
#include <err.h>
#include <stdio.h>
#include <stdlib.h>

#include "tests/lib/base/wire_samples.h"

#define STORED_MAX_BYTES (16u << 10) /* Longer samples only have longer lists. */

static _Alignas(8) uint8_t frame[FRAME_MAX], packed[FRAME_MAX], body[WIRE_BODY_MAX];

static void write_frames(void)
{
    for (const struct sample *s = samples; s < samples + n_samples; s++) {
        size_t len = wire_encode(&s->m, s->payload_len, frame);
        if (len > STORED_MAX_BYTES)
            continue;
        fwrite(frame, 1, len, stdout);
        if (wire_may_pack(s->m.type))
            fwrite(packed, 1, wire_pack(frame, packed), stdout);
    }
}

static const char *read_body(struct wire_header *h)
{
    bool is_packed = h->magic == WIRE_MAGIC_PACKED;
    struct msg m = {0};
    const char *wrong = wire_check_header(h);
    if (!wrong && fread(is_packed ? packed : body, 1, h->body_len, stdin) != h->body_len)
        wrong = "a truncated frame";
    if (!wrong && is_packed)
        wrong = wire_unpack(h, packed, body);
    if (!wrong)
        wrong = wire_decode(arena, h, body, &m);
    if (!wrong)
        entry_unref(wire_msg_entry(&m));
    return wrong;
}

/* Each sample has its own cookie. */
static void compare_with_sample(const struct wire_header *h)
{
    const char *name = wire_type_name(h->type);
    const struct sample *s = samples;
    while (s->m.cookie != h->cookie)
        if (++s == samples + n_samples)
            errx(1, "wire_samples.c has lost a stored %s; add new samples only at the end", name);
    wire_encode(&s->m, s->payload_len, frame);
    for (uint32_t i = 0; i < h->body_len; i++)
        if (frame[sizeof *h + i] != body[i])
            errx(1, "byte %u in the body of %s differs from the stored message", i, name);
    if (memcmp(frame, h, sizeof *h) != 0)
        errx(1, "the header or the length of %s differs from the stored message", name);
}

static void check_frames(void)
{
    static bool has_sample[UINT16_MAX + 1];
    for (struct wire_header h; fread(&h, sizeof h, 1, stdin) == 1;) {
        const char *wrong = read_body(&h);
        if (wrong)
            errx(1, "a stored message of type %u is refused as %s", h.type, wrong);
        compare_with_sample(&h);
    }
    for (const struct sample *s = samples; s < samples + n_samples; s++)
        has_sample[s->m.type] = true;
    for (unsigned type = 0; type <= UINT16_MAX; type++)
        if (wire_type_name((uint16_t)type) && !has_sample[type])
            errx(1, "the next release would store no %s; add one to wire_samples.c",
                 wire_type_name((uint16_t)type));
}

int main(int argc, char **argv)
{
    samples_setup(NULL);
    if (argc == 2 && strcmp(argv[1], "write") == 0)
        write_frames();
    else if (argc == 2 && strcmp(argv[1], "check") == 0)
        check_frames();
    else
        errx(2, "usage: compat-messages write|check");
    return samples_teardown(NULL);
}
