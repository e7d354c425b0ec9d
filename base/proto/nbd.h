/* SPDX-License-Identifier: Apache-2.0 */
/* The constants and fixed messages of the NBD protocol. The names and the quoted section titles
 * come from doc/proto.md of NetworkBlockDevice/nbd.
 *
 * All fields are big-endian, as on the wire. Convert them with htobe32(), be32toh() and the like.
 * Messages can arrive at any alignment, so copy them into these structs before reading them. */
#ifndef QBD_BASE_PROTO_NBD_H
#define QBD_BASE_PROTO_NBD_H

#include <endian.h>

#include "base/util/types.h"

#define NBD_PACKED __attribute__((packed))

/* ---- handshake ---- */

#define NBD_MAGIC UINT64_C(0x4e42444d41474943)        /* "NBDMAGIC" */
#define NBD_OPTION_MAGIC UINT64_C(0x49484156454f5054) /* "IHAVEOPT" */
#define NBD_REPLY_MAGIC UINT64_C(0x0003e889045565a9)

#define NBD_STRING_MAX 4096u /* the maximum length of a string ("Conventions") */

enum nbd_handshake_flag { NBD_FLAG_FIXED_NEWSTYLE = 1u << 0, NBD_FLAG_NO_ZEROES = 1u << 1 };
enum nbd_client_flag { NBD_FLAG_C_FIXED_NEWSTYLE = 1u << 0, NBD_FLAG_C_NO_ZEROES = 1u << 1 };

enum nbd_option_type {
    NBD_OPT_EXPORT_NAME = 1,
    NBD_OPT_ABORT = 2,
    NBD_OPT_LIST = 3,
    NBD_OPT_PEEK_EXPORT = 4, /* withdrawn */
    NBD_OPT_STARTTLS = 5,
    NBD_OPT_INFO = 6,
    NBD_OPT_GO = 7,
    NBD_OPT_STRUCTURED_REPLY = 8,
    NBD_OPT_LIST_META_CONTEXT = 9,
    NBD_OPT_SET_META_CONTEXT = 10,
    NBD_OPT_EXTENDED_HEADERS = 11,
    /* Not in the specification. A client host asks for the managers (docs/internals/trust.md). */
    NBD_OPT_QBD_MANAGERS = 0x7161,
    NBD_OPT_QBD_BOOT = 0x7162, /* Not in the specification. Its data is struct nbd_boot. */
};

enum nbd_option_reply_type {
    NBD_REP_ACK = 1,
    NBD_REP_SERVER = 2,
    NBD_REP_INFO = 3,
    NBD_REP_META_CONTEXT = 4,
    NBD_REP_QBD_NODE = 0x7161, /* Not in the specification. It has an entry of the book as JSON. */
};
#define NBD_REP_ERR(n) ((UINT32_C(1) << 31) + (n))
#define NBD_REP_ERR_UNSUP NBD_REP_ERR(1)
#define NBD_REP_ERR_POLICY NBD_REP_ERR(2)
#define NBD_REP_ERR_INVALID NBD_REP_ERR(3)
#define NBD_REP_ERR_PLATFORM NBD_REP_ERR(4)
#define NBD_REP_ERR_TLS_REQD NBD_REP_ERR(5)
#define NBD_REP_ERR_UNKNOWN NBD_REP_ERR(6)
#define NBD_REP_ERR_SHUTDOWN NBD_REP_ERR(7)
#define NBD_REP_ERR_BLOCK_SIZE_REQD NBD_REP_ERR(8)
#define NBD_REP_ERR_TOO_BIG NBD_REP_ERR(9)
#define NBD_REP_ERR_EXT_HEADER_REQD NBD_REP_ERR(10)

enum nbd_info_type {
    NBD_INFO_EXPORT = 0,
    NBD_INFO_NAME = 1,
    NBD_INFO_DESCRIPTION = 2,
    NBD_INFO_BLOCK_SIZE = 3,
    /* Not in the specification. It precedes the refusal of a relay connection, and has the name of
     * the front end that holds the volume. */
    NBD_INFO_QBD_HOLDER = 0x7161,
    NBD_INFO_QBD_TOKEN = 0x7162,  /* Not in the specification. Only a relay connection gets it. */
    NBD_INFO_QBD_LIMIT = 0x7163,  /* Not in the specification. qbd attach asks for it. */
    NBD_INFO_QBD_SECTOR = 0x7164, /* Not in the specification. qbd attach asks for it. */
    /* Not in the specification. It gives a relay connection the 16-bit code of its refusal. */
    NBD_INFO_QBD_REFUSAL = 0x7165,
    NBD_INFO_QBD_LOCK = 0x7166 /* Not in the specification. It follows NBD_INFO_QBD_TOKEN. */
};

enum nbd_transmission_flag {
    NBD_FLAG_HAS_FLAGS = 1u << 0,
    NBD_FLAG_READ_ONLY = 1u << 1,
    NBD_FLAG_SEND_FLUSH = 1u << 2,
    NBD_FLAG_SEND_FUA = 1u << 3,
    NBD_FLAG_ROTATIONAL = 1u << 4,
    NBD_FLAG_SEND_TRIM = 1u << 5,
    NBD_FLAG_SEND_WRITE_ZEROES = 1u << 6,
    NBD_FLAG_SEND_DF = 1u << 7,
    NBD_FLAG_CAN_MULTI_CONN = 1u << 8,
    NBD_FLAG_SEND_CACHE = 1u << 10,
    NBD_FLAG_SEND_FAST_ZERO = 1u << 11,
    NBD_FLAG_BLOCK_STATUS_PAYLOAD = 1u << 12,
};

struct nbd_greeting {
    uint64_t magic;
    uint64_t option_magic;
    uint16_t flags;
} NBD_PACKED;
static_assert(sizeof(struct nbd_greeting) == 18, "as on the wire");

struct nbd_option_header {
    uint64_t magic;
    uint32_t option;
    uint32_t length;
} NBD_PACKED;
static_assert(sizeof(struct nbd_option_header) == 16, "as on the wire");

struct nbd_option_reply {
    uint64_t magic;
    uint32_t option;
    uint32_t type;
    uint32_t length;
} NBD_PACKED;
static_assert(sizeof(struct nbd_option_reply) == 20, "as on the wire");

/* The answer to EXPORT_NAME; the zeroes are left out when NO_ZEROES was negotiated. */
struct nbd_export_name_reply {
    uint64_t size_bytes;
    uint16_t flags;
    uint8_t zeroes[124];
} NBD_PACKED;
static_assert(sizeof(struct nbd_export_name_reply) == 134, "as on the wire");

struct nbd_info_export {
    uint16_t type;
    uint64_t size_bytes;
    uint16_t flags;
} NBD_PACKED;
static_assert(sizeof(struct nbd_info_export) == 12, "NBD_INFO_EXPORT: length MUST be 12");

struct nbd_info_block_size {
    uint16_t type;
    uint32_t minimum;
    uint32_t preferred;
    uint32_t maximum_payload;
} NBD_PACKED;
static_assert(sizeof(struct nbd_info_block_size) == 14, "NBD_INFO_BLOCK_SIZE: length MUST be 14");

/* The refusals of an export on which a program acts. Other processes read these numbers. */
enum nbd_refusal {
    NBD_REFUSAL_OTHER = 0,         /* There is no refusal, or it has no code. */
    NBD_REFUSAL_STALE_TOKEN = 1,   /* The token will never be valid again. */
    NBD_REFUSAL_NOT_LISTED = 2,    /* The volume's list of clients lacks the client. */
    NBD_REFUSAL_NO_VOLUME = 3,     /* No disk has a volume with this id. */
    NBD_REFUSAL_NO_SNAPSHOT = 4,   /* A majority has confirmed that the snapshot does not exist. */
    NBD_REFUSAL_REMOVED = 5,       /* The client's host or its front end has left the cluster. */
    NBD_REFUSAL_OTHER_MACHINE = 6, /* The token is valid, but belongs to another machine. */
    /* The same boot writes from another address. Only a relay connection gets this code. */
    NBD_REFUSAL_OTHER_ADDRESS = 7,
};

/* Returns true if the refusal proves that this machine can never write with its token again. */
static inline bool nbd_refusal_ends_attachment(enum nbd_refusal code)
{
    return code == NBD_REFUSAL_STALE_TOKEN || code == NBD_REFUSAL_OTHER_MACHINE;
}

/* What a machine knows about its right to the token of an attachment, since it has booted
 * (docs/internals/machines.md). Later builds read these numbers. */
enum boot_standing {
    BOOT_NO_ATTACHMENT = 0, /* The connection is not that of an attachment. */
    BOOT_IS_NEW = 1,        /* It may take the token over from an earlier boot. */
    BOOT_HAS_WRITTEN = 2,   /* It was admitted for writing, so any other boot is a later one. */
    BOOT_IS_COPY = 3,       /* It was refused because of another machine. */
};

/* A relay connection names the boot of its front end's machine. */
struct NBD_PACKED nbd_boot {
    uint32_t boot;     /* A hash of the kernel's boot id, which is not 0. */
    uint32_t standing; /* enum boot_standing */
};

/* The fencing token and the ticket with which the holder has admitted a relay connection. */
struct NBD_PACKED nbd_info_token {
    uint16_t type;
    uint64_t token;
    uint64_t session, serial;
};
static_assert(sizeof(struct nbd_info_token) == 26, "nbd_info_token has no padding");

/* The serial of the client's struct writer_claim. It is not sent while it is 0. */
struct NBD_PACKED nbd_info_lock {
    uint16_t type;
    uint32_t serial;
};
static_assert(sizeof(struct nbd_info_lock) == 6, "nbd_info_lock has no padding");

/* The volume's struct rate_limit. It is sent only if there is a limit. */
struct NBD_PACKED nbd_info_limit {
    uint16_t type;
    uint32_t iops, kib_per_s;
};
static_assert(sizeof(struct nbd_info_limit) == 10, "nbd_info_limit has no padding");

/* The sector size for a device of this export. It does not constrain requests. */
struct NBD_PACKED nbd_info_sector {
    uint16_t type;
    uint32_t sector_bytes;
};
static_assert(sizeof(struct nbd_info_sector) == 6, "nbd_info_sector has no padding");

/* The size constraints that this server advertises. They are the specification's defaults, so the
 * server need not refuse clients that do not ask for them. */
#define NBD_BLOCK_MINIMUM 1u
#define NBD_BLOCK_PREFERRED BLOCK_SIZE
#define NBD_PAYLOAD_MAX (32u << 20)
static_assert((NBD_BLOCK_MINIMUM & (NBD_BLOCK_MINIMUM - 1)) == 0 && NBD_BLOCK_MINIMUM <= 65536,
              "Size constraints: the minimum is a power of 2 and at most 64 KiB");
static_assert((NBD_BLOCK_PREFERRED & (NBD_BLOCK_PREFERRED - 1)) == 0 &&
                  NBD_BLOCK_PREFERRED >= 512 && NBD_BLOCK_PREFERRED >= NBD_BLOCK_MINIMUM,
              "Size constraints: preferred is a power of 2, at least the minimum and 512");
static_assert(NBD_PAYLOAD_MAX >= NBD_BLOCK_PREFERRED && NBD_PAYLOAD_MAX >= 1u << 25,
              "Size constraints: a payload of 32 MiB is no denial of service");

/* ---- transmission ---- */

#define NBD_REQUEST_MAGIC 0x25609513u
#define NBD_SIMPLE_REPLY_MAGIC 0x67446698u
#define NBD_STRUCTURED_REPLY_MAGIC 0x668e33efu
#define NBD_EXTENDED_REQUEST_MAGIC 0x21e41c71u
#define NBD_EXTENDED_REPLY_MAGIC 0x6e8a278cu

enum nbd_command {
    NBD_CMD_READ = 0,
    NBD_CMD_WRITE = 1,
    NBD_CMD_DISC = 2,
    NBD_CMD_FLUSH = 3,
    NBD_CMD_TRIM = 4,
    NBD_CMD_CACHE = 5,
    NBD_CMD_WRITE_ZEROES = 6,
    NBD_CMD_BLOCK_STATUS = 7,
};

enum nbd_command_flag {
    NBD_CMD_FLAG_FUA = 1u << 0,
    NBD_CMD_FLAG_NO_HOLE = 1u << 1,
    NBD_CMD_FLAG_DF = 1u << 2,
    NBD_CMD_FLAG_REQ_ONE = 1u << 3,
    NBD_CMD_FLAG_FAST_ZERO = 1u << 4,
    NBD_CMD_FLAG_PAYLOAD_LEN = 1u << 5, /* extended headers only */
};

#define NBD_REPLY_FLAG_DONE 1u
#define NBD_REPLY_TYPE_NONE 0u
#define NBD_REPLY_TYPE_OFFSET_DATA 1u
#define NBD_REPLY_TYPE_OFFSET_HOLE 2u
#define NBD_REPLY_TYPE_BLOCK_STATUS 5u
#define NBD_REPLY_TYPE_BLOCK_STATUS_EXT 6u
#define NBD_REPLY_TYPE_ERROR ((1u << 15) + 1)
#define NBD_REPLY_TYPE_ERROR_OFFSET ((1u << 15) + 2)

/* The standard metadata context, and its status flags ("Metadata querying"). */
#define NBD_BASE_NAMESPACE "base:"
#define NBD_BASE_ALLOCATION "base:allocation"
#define NBD_BASE_ALLOCATION_ID 1u
enum nbd_state_flag { NBD_STATE_HOLE = 1u << 0, NBD_STATE_ZERO = 1u << 1 };
/* From qemu's docs/interop/nbd.rst. The name of a bitmap follows the prefix. */
#define NBD_QEMU_NAMESPACE "qemu:"
#define NBD_DIRTY_BITMAP_PREFIX "qemu:dirty-bitmap:"
#define NBD_STATE_DIRTY 1u

/* The eight errors that NBD allows ("Error values"). They equal Linux's errno values and are the
 * same on every system. */
enum nbd_error {
    NBD_SUCCESS = 0,
    NBD_EPERM = 1,
    NBD_EIO = 5,
    NBD_ENOMEM = 12,
    NBD_EINVAL = 22,
    NBD_ENOSPC = 28,
    NBD_EOVERFLOW = 75,
    NBD_ENOTSUP = 95,
    NBD_ESHUTDOWN = 108,
};

struct nbd_request_header {
    uint32_t magic;
    uint16_t flags;
    uint16_t type;
    uint64_t cookie; /* opaque: never byte-swapped and never used as a key */
    uint64_t offset;
    uint32_t length;
} NBD_PACKED;
static_assert(sizeof(struct nbd_request_header) == 28, "as on the wire");

/* In a WRITE and with NBD_CMD_FLAG_PAYLOAD_LEN, `length` is the payload's length. Otherwise it is
 * the length of the affected range of the export. */
struct nbd_extended_request {
    uint32_t magic;
    uint16_t flags;
    uint16_t type;
    uint64_t cookie;
    uint64_t offset;
    uint64_t length;
} NBD_PACKED;
static_assert(sizeof(struct nbd_extended_request) == 32, "as on the wire");

/* The payload of BLOCK_STATUS, if it names one context. */
struct nbd_status_payload {
    uint64_t length;
    uint32_t context;
} NBD_PACKED;
static_assert(sizeof(struct nbd_status_payload) == 12, "as on the wire");

struct nbd_simple_reply {
    uint32_t magic;
    uint32_t error;
    uint64_t cookie;
} NBD_PACKED;
static_assert(sizeof(struct nbd_simple_reply) == 16, "as on the wire");

struct nbd_chunk {
    uint32_t magic;
    uint16_t flags;
    uint16_t type;
    uint64_t cookie;
    uint32_t length;
} NBD_PACKED;
static_assert(sizeof(struct nbd_chunk) == 20, "as on the wire");

struct nbd_extended_chunk {
    uint32_t magic;
    uint16_t flags;
    uint16_t type;
    uint64_t cookie;
    uint64_t offset; /* the offset of the request */
    uint64_t length;
} NBD_PACKED;
static_assert(sizeof(struct nbd_extended_chunk) == 32, "as on the wire");

/* The following structs begin a chunk's payload, depending on the chunk's type. */
struct nbd_offset_data {
    uint64_t offset;
} NBD_PACKED;
static_assert(sizeof(struct nbd_offset_data) == 8, "as on the wire");

struct nbd_offset_hole {
    uint64_t offset;
    uint32_t size_bytes;
} NBD_PACKED;
static_assert(sizeof(struct nbd_offset_hole) == 12, "as on the wire");

struct nbd_error_chunk {
    uint32_t error;
    uint16_t message_length;
} NBD_PACKED;
static_assert(sizeof(struct nbd_error_chunk) == 6, "as on the wire");

struct nbd_block_status {
    uint32_t context;
} NBD_PACKED;
static_assert(sizeof(struct nbd_block_status) == 4, "as on the wire");

/* An array of these follows struct nbd_block_status. */
struct nbd_extent {
    uint32_t length;
    uint32_t status;
} NBD_PACKED;
static_assert(sizeof(struct nbd_extent) == 8, "as on the wire");

struct nbd_block_status_ext {
    uint32_t context;
    uint32_t n;
} NBD_PACKED;
static_assert(sizeof(struct nbd_block_status_ext) == 8, "as on the wire");

struct nbd_extent_ext {
    uint64_t length;
    uint64_t status;
} NBD_PACKED;
static_assert(sizeof(struct nbd_extent_ext) == 16, "as on the wire");

#endif
