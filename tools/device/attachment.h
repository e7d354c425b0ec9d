/* SPDX-License-Identifier: Apache-2.0 */
/*
 * This host's attachments. A manager grants an attachment, and the host keeps it in
 * HOST_DIR/attach/ID.json until it is released, so that reconnecting needs no manager. The
 * host's front end reads the same file.
 *
 * The functions that return int return -1 on failure, with the reason in `why`.
 */
#ifndef QBD_TOOLS_DEVICE_ATTACHMENT_H
#define QBD_TOOLS_DEVICE_ATTACHMENT_H

#include "tools/device/frontend.h"
#include "tools/device/driver/netlink.h"

#define ATTACHMENT_NO_DEVICE UINT32_MAX

struct attachment {
    char volume[2 * NAME_MAX_BYTES]; /* VOLUME or VOLUME@NAME, at the time of attaching. */
    /* Zero for the volume itself. A snapshot counts as shared, and has no token. */
    struct uuid snapshot;
    uint64_t id, token;
    uint32_t index; /* N of /dev/nbdN, or ATTACHMENT_NO_DEVICE after --socket. */
    uint64_t mark;  /* It is 0, except for a device of nbd-client on the socket (stock.h). */
    /* The file name of its socket, or "" before it is opened and after it is closed. */
    char socket[ADDRESS_MAX_BYTES];
    uid_t owner;           /* This user may connect to the socket too. */
    uint32_t fail_after_s; /* With 0, requests wait indefinitely. */
    /* The program that has attached it with --tag, or "". Only that program may continue it. */
    char tag[NAME_MAX_BYTES];
    bool shared;
    bool is_guest;     /* This host does not look inside the device, and writes wait for space. */
    bool is_encrypted; /* It is used through a mapping (mapping.h). */
    /*
     * The path at which qbd-csi has staged the volume, or "". The CSI controller grants and ends
     * such an attachment, so this host does neither.
     */
    char staged_at[PATH_MAX];
    bool is_raw; /* It was staged as a raw block volume. */
    /* When the socket was closed, its token belonged to another machine. It is not recorded. */
    bool is_copy;
};

/* Returns true for VOLUME and for VOLUME@NAME. */
bool attachment_name_is_valid(const char *name);
/* Returns true if both are for the same volume, or for the same snapshot. */
/* Accepts the name of a host, and the name, psk:NAME or IP address of a client. */
bool attachment_machine_is_valid(const char *name);
bool attachment_is_same(const struct attachment *a, const struct attachment *b);

/* Decodes the contents of a file. Returns false if they are not valid. */
MUST_USE bool attachment_from_json(json_t *json, struct attachment *ret);
/* Waits until no other command changes attachments. Returns a descriptor that holds the lock. */
MUST_USE int attachment_lock(const struct cluster_handle *c, struct why *why);
/* Lists this host's attachments. Returns -1 if a file is unreadable, but still lists the others.
 * It restores the lost or damaged file from its fallback. The caller always frees *ret. */
MUST_USE int attachment_list(const struct cluster_handle *c, struct attachment **ret, size_t *ret_n,
                             struct why *why);
/* Returns true if one of these attachments has a socket for another NBD client. */
bool attachment_has_sockets(const struct attachment *all, size_t n);
/* These functions return 1 if this host has such an attachment, and 0 if not. */
MUST_USE int attachment_of_device(const struct cluster_handle *c, uint32_t index,
                                  struct attachment *ret, struct why *why);
MUST_USE int attachment_of_id(const struct cluster_handle *c, uint64_t volume_id,
                              struct attachment *ret, struct why *why);
/* The name is the recorded one. In the cluster, it may belong to another volume by now. */
MUST_USE int attachment_of_name(const struct cluster_handle *c, const char *name,
                                struct attachment *ret, struct why *why);
/* It asks a manager which volume has the name now. With 0, *ret has the name and the id. */
MUST_USE int attachment_of_volume(struct cluster_handle *c, const char *name,
                                  struct attachment *ret, struct why *why);

enum name_state {
    NAME_CURRENT, /* The recorded volume or snapshot still has the recorded name. */
    NAME_REUSED,  /* Another one has it. */
    NAME_UNUSED,  /* None that this host may see has it, and `why` says so. */
    NAME_UNKNOWN, /* No manager has answered within a few seconds. */
};
enum name_state attachment_check_name(struct cluster_handle *c, const struct attachment *a,
                                      struct why *why);
/* Finds the machine that has an exclusive volume beside this host. Returns false if there is none,
 * or if no manager answers within a few seconds. */
bool attachment_find_second_host(struct cluster_handle *c, const struct attachment *a,
                                 char ret[NAME_MAX_BYTES]);

struct device_path {
    char s[24];
};

struct device_path attachment_device(const struct attachment *a);
/* Writes the text by which the kernel's device identifies the volume. */
void attachment_backend(const struct cluster_handle *c, const struct attachment *a,
                        char ret[NBD_BACKEND_BYTES]);
/* Notes that the device which is about to be connected belongs to this host. */
void attachment_note_device_owner(const struct cluster_handle *c, const struct attachment *a);
/* Returns true if the attachment's device is attached, and not to something else. */
bool attachment_has_device(const struct cluster_handle *c, const struct attachment *a);

/* Sets a->socket. */
MUST_USE int attachment_name_socket(const struct host_frontend *f, struct attachment *a,
                                    struct why *why);
/* Asks the front end why it has refused the most recent client of the attachment's socket. */
enum nbd_refusal attachment_refusal(const struct host_frontend *f, const struct attachment *a);
/* Asks the front end for the state of the socket, and changes nothing. */
struct socket_state attachment_peek(const struct host_frontend *f, const struct attachment *a);
/* Calls frontend_sync() for the attachment's file. With a mark, it only asks about that device. */
MUST_USE int attachment_sync(const struct host_frontend *f, const struct attachment *a,
                             struct socket_state *state, struct why *why);
/* Tells the front end of the next read on a device with a mark. The length 0 announces none. */
MUST_USE int attachment_expect_read(const struct host_frontend *f, const struct attachment *a,
                                    uint64_t offset, uint64_t length, struct socket_state *state,
                                    struct why *why);
enum token_state { TOKEN_VALID, TOKEN_ENDED, TOKEN_UNKNOWN };
/* Presents the token to the cluster through the socket, which needs no manager. */
enum token_state attachment_check_token(const struct host_frontend *f, const struct attachment *a,
                                        unsigned timeout_ms);
/* Removes the file and the socket that a damaged or lost record has left. */
MUST_USE int attachment_forget(const struct cluster_handle *c, struct attachment *a,
                               struct why *why);
/* Calls frontend_start_closer() for the attachment's device. */
MUST_USE int attachment_start_closer(const struct host_frontend *f, const struct attachment *a);
/* Disconnects a device from its socket, which stays open. Returns 0 or -EIO. */
MUST_USE int attachment_drop_clients(const struct host_frontend *f, const struct attachment *a);
/* Closes the socket for good, which disconnects its clients. */
MUST_USE int attachment_close_socket(const struct cluster_handle *c, struct attachment *a,
                                     struct why *why);

/* Gets a->token from a manager. `beside` is the only other machine that may still write, or NULL.
 */
MUST_USE int attachment_acquire(struct cluster_handle *c, struct attachment *a, bool force,
                                const char *beside, struct why *why);
/* Lets a client that has not joined write beside this host, as the target of a migration. */
MUST_USE int attachment_admit_target(struct cluster_handle *c, const struct attachment *a,
                                     const char *client, struct why *why);
/* Saves the fallback of a record that has no current one. It ignores failures. */
void attachment_ensure_fallback(const struct cluster_handle *c, const struct attachment *a);
MUST_USE int attachment_save(const struct cluster_handle *c, const struct attachment *a,
                             struct why *why);
/* Returns a descriptor with which attachment_was_saved_since() detects the next save or removal of
 * the record, even if its contents stay the same. With -1, it detects nothing. */
int attachment_watch(const struct cluster_handle *c, const struct attachment *a);
bool attachment_was_saved_since(int watch);
/* Closes the socket, ends the token if it is still valid, and removes the file. */
MUST_USE int attachment_release(struct cluster_handle *c, struct attachment *a, struct why *why);

#endif
