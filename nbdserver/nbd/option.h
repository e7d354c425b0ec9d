/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Helpers for the handlers of NBD options: access to an option's data, and replies. See "Option
 * types" and "Option reply types" in the NBD specification.
 */
#ifndef QBD_NBDSERVER_NBD_OPTION_H
#define QBD_NBDSERVER_NBD_OPTION_H

#include "nbdserver/nbd/conn_internal.h"

struct bytes {
    const uint8_t *at;
    size_t len;
};

static inline uint32_t option_take_be32(const uint8_t *p)
{
    uint32_t v;
    memcpy(&v, p, sizeof v);
    return be32toh(v);
}

static inline uint16_t option_take_be16(const uint8_t *p)
{
    uint16_t v;
    memcpy(&v, p, sizeof v);
    return be16toh(v);
}

/* ---- nbdserver/nbd/handshake.c ---- */
void option_reply(struct nbd_conn *c, uint32_t option, uint32_t type, const void *p, size_t len);
void option_reply_2(struct nbd_conn *c, uint32_t option, uint32_t type, struct bytes a,
                    struct bytes b);
void option_ack(struct nbd_conn *c, uint32_t option);
/* "All error replies MAY have some data set, ... an error message string suitable for display". */
void option_error(struct nbd_conn *c, uint32_t option, uint32_t type, const char *why);
/*
 * Checks the rules of "Conventions": a string is UTF-8, MUST NOT contain NUL and MUST be no longer
 * than 4096 bytes. Returns NULL if s is valid, and otherwise a description of the fault.
 */
const char *option_check_string(struct bytes s);

/* ---- nbdserver/nbd/select.c: EXPORT_NAME, INFO, GO and LIST ---- */
void option_export_name(struct nbd_conn *c, uint32_t option, struct bytes name);
void option_info_or_go(struct nbd_conn *c, uint32_t option, struct bytes d);
void option_list(struct nbd_conn *c, uint32_t option, struct bytes data);
/* Asks the directory for the export `name`, and answers the option when it has decided. */
void option_select_export(struct nbd_conn *c, const struct nbd_go *go, struct bytes name);
/* Sends an error reply, or closes the connection if the option is EXPORT_NAME. */
void option_refuse(struct nbd_conn *c, uint32_t option, uint32_t type, const char *why);

/* ---- nbdserver/nbd/meta_context.c: LIST_META_CONTEXT and SET_META_CONTEXT ---- */
void option_meta_context(struct nbd_conn *c, uint32_t option, struct bytes data);
/* Answers either option. `a` is the directory's admission to a snapshot, or NULL. */
void meta_context_answer(struct nbd_conn *c, uint32_t option, const struct nbd_queries *q,
                         const struct export_answer *a);

#endif
