/* SPDX-License-Identifier: Apache-2.0 */
/* Messages: whatever a frame holds, it is refused with a sentence or understood; what was
 * understood is encoded to the same bytes again. */
#include "tests/fuzz/common/frames.h"

#define ARENA_BYTES (UINT64_C(8) << 20)

/* From memory of exactly the body's size, so that the sanitizer sees every step beyond it. */
static const char *decode(struct arena *a, const struct frame *f, struct msg *ret,
                          uint8_t **ret_memory)
{
    *ret_memory = malloc(f->header.body_len);
    MUST(*ret_memory || !f->header.body_len);
    if (f->header.body_len)
        memcpy(*ret_memory, f->body, f->header.body_len);
    return wire_decode(a, &f->header, *ret_memory, ret);
}

static void check(struct arena *a, struct frame *f)
{
    static _Alignas(8) uint8_t again[sizeof(struct wire_header) + WIRE_BODY_MAX];
    struct msg m = {0};
    uint8_t *memory;
    struct wire_header packed = f->header; /* Any body also serves as a packed one. */
    MUST(wire_unpack(&packed, f->body, again + sizeof packed) || packed.body_len <= WIRE_BODY_MAX);
    if (wire_check_header(&f->header))
        return;
    const char *why = decode(a, f, &m, &memory);
    if (!why) {
        size_t n = wire_encode(&m, f->header.payload_len, again);
        MUST(n == sizeof f->header + f->header.body_len);
        MUST(memcmp(again, &f->header, sizeof f->header) == 0);
        MUST(memcmp(again + sizeof f->header, f->body, f->header.body_len) == 0);
        entry_unref(wire_msg_entry(&m));
    }
    free(memory);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct arena *a = arena_new(ARENA_BYTES);
    struct input in = {data, size};
    struct frame f;
    while (frame_next(&in, &f)) {
        check(a, &f);
        MUST(arena_used_bytes(a) == 0);
    }
    arena_free(a);
    return 0;
}
