/* SPDX-License-Identifier: Apache-2.0 */
/* The NBD handshake: the input is all that a client sends. Each option that came whole gets exactly
 * one final reply, in order, until the client enters transmission or the connection ends. */
#include "tests/fuzz/common/nbd.h"

struct replies {
    const uint8_t *p;
    size_t left;
};

static bool take_reply_header(struct replies *in, struct nbd_option_reply *ret)
{
    if (in->left < sizeof *ret)
        return false;
    memcpy(ret, in->p, sizeof *ret);
    *ret = (struct nbd_option_reply){be64toh(ret->magic), be32toh(ret->option), be32toh(ret->type),
                                     be32toh(ret->length)};
    MUST(ret->magic == NBD_REPLY_MAGIC);
    MUST(ret->length <= 64u << 10);
    if (in->left - sizeof *ret < ret->length)
        return false;
    in->p += sizeof *ret + ret->length;
    in->left -= sizeof *ret + ret->length;
    return true;
}

/* The final reply to this option; 0: none came. */
static uint32_t final_reply(struct replies *in, uint32_t option)
{
    struct nbd_option_reply r;
    do {
        if (!take_reply_header(in, &r))
            return 0;
        MUST(r.option == option);
    } while (r.type != NBD_REP_ACK && !(r.type >> 31));
    return r.type;
}

/* What was answered, against what was asked. */
static void check(const struct client *c, const uint8_t *sent, size_t len)
{
    struct replies in = {c->in, c->len};
    if (in.left < sizeof(struct nbd_greeting)) {
        MUST(c->gone); /* it was closed before it had read that */
        return;
    }
    in.p += sizeof(struct nbd_greeting);
    in.left -= sizeof(struct nbd_greeting);
    for (size_t at = 4; len >= at + sizeof(struct nbd_option_header);) {
        struct nbd_option_header o;
        memcpy(&o, sent + at, sizeof o);
        uint32_t option = be32toh(o.option), n = be32toh(o.length);
        at += sizeof o;
        if (be64toh(o.magic) != NBD_OPTION_MAGIC) {
            MUST(c->gone && in.left == 0);
            return;
        }
        if (n > len - at)
            break;
        at += n;
        if (option == NBD_OPT_EXPORT_NAME)
            return; /* transmission, or the end */
        uint32_t type = final_reply(&in, option);
        if (type == 0) {
            MUST(c->gone);
            return;
        }
        if (type == NBD_REP_ACK &&
            (option == NBD_OPT_GO || option == NBD_OPT_ABORT || option == NBD_OPT_STARTTLS))
            return;
    }
    MUST(in.left == 0); /* nothing is said that was not asked for */
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct harness h;
    struct client c;
    if (size < 1)
        return 0;
    nbd_fuzz_open(&h, data[0] ? 64u << 10 : 16);
    data++;
    size--;
    client_open(&c, &h);
    client_send(&c, data, size);
    run_ms(&h, 50);
    MUST(h.server.payload_bytes <= h.server.payload_limit_bytes);
    check(&c, data, size);
    client_close(&c);
    harness_close(&h); /* nothing of it is left */
    return 0;
}
