/* SPDX-License-Identifier: Apache-2.0 */
/* The names of volumes and snapshots. They are the controller's only memory, so a change of their
 * forms would make it lose track of existing objects (docs/internals/csi.md#names). */
#include <openssl/sha.h>
#include <stdio.h>

#include "tools/csi/controller/controller.h"
#include "base/api/claim.h"
#include "base/api/snapshot_kind.h"

#define HASH_DIGITS 16
#define REQUEST_DIGITS 4
#define TAG_DIGITS (HASH_DIGITS + REQUEST_DIGITS)
#define NAME_CHARS (NAME_MAX_BYTES - 1)
#define NAMESPACE_MIN_CHARS 10
#define SNAPSHOT_PREFIX "csi-"

static bool has_prefix(const char *text, const char *prefix)
{
    return strncmp(text, prefix, strlen(prefix)) == 0;
}

/* Returns the last n characters, or "" if there are fewer. */
static const char *tail(const char *text, size_t n)
{
    return strlen(text) >= n ? text + strlen(text) - n : "";
}

/* Cuts a text, and replaces the characters that a name must not have. */
static const char *fit(struct grpc_call *call, const char *text, size_t max_chars)
{
    char *name = grpc_alloc(call, max_chars + 1);
    for (size_t i = 0; i < max_chars && text[i]; i++) {
        char c = text[i];
        bool alphanumeric =
            (c >= '0' && c <= '9') || (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z');
        name[i] = (char)(alphanumeric || (i > 0 && (c == '-' || c == '.')) ? c : '_');
    }
    return name;
}

static const char *cut_middle(struct grpc_call *call, const char *text, size_t max_chars)
{
    size_t n_first = (max_chars - strlen("..")) / 2, n_last = max_chars - strlen("..") - n_first;
    if (strlen(text) <= max_chars)
        return text;
    return grpc_text(call, "%.*s..%s", (int)n_first, text, tail(text, n_last));
}

const char *names_hash(struct grpc_call *call, const char *csi_name)
{
    unsigned char digest[SHA256_DIGEST_LENGTH];
    char *hash = grpc_alloc(call, HASH_DIGITS + 1);
    SHA256((const unsigned char *)csi_name, strlen(csi_name), digest);

    for (size_t i = 0; i < HASH_DIGITS / 2; i++)
        snprintf(hash + 2 * i, 3, "%02x", digest[i]);
    return hash;
}

const char *names_volume(struct grpc_call *call, const char *csi_name, const char *namespace,
                         const char *claim, const char *request, bool is_encrypted)
{
    const char *prefix = is_encrypted ? CLAIM_LUKS_PREFIX : "";
    const size_t room = NAME_CHARS - strlen(prefix) - 1 - TAG_DIGITS;
    const char *title = csi_name;
    if (namespace && *namespace && claim && *claim) {
        /* The namespace is cut first, because the claims of a StatefulSet differ at their ends. */
        size_t left = room - min_u64(strlen(claim) + 1, room - NAMESPACE_MIN_CHARS);
        const char *start = fit(call, namespace, left);
        title = grpc_text(call, "%s-%s", start, cut_middle(call, claim, room - strlen(start) - 1));
    }

    return grpc_text(call, "%s%s-%s%.*s", prefix, fit(call, title, room),
                     names_hash(call, csi_name), REQUEST_DIGITS, names_hash(call, request));
}

bool names_is_volume(const char *name, const char *hash)
{
    const char *tag = tail(name, 1 + TAG_DIGITS);
    return tag[0] == '-' && has_prefix(tag + 1, hash) &&
           strspn(tag + 1, "0123456789abcdef") == TAG_DIGITS;
}

bool names_have_same_request(const char *a, const char *b)
{
    return strcmp(tail(a, TAG_DIGITS), tail(b, TAG_DIGITS)) == 0 &&
           claim_has_luks_header(a) == claim_has_luks_header(b);
}

const char *names_deleted(struct grpc_call *call, const char *name, const char *id)
{
    int room = NAME_CHARS - (int)(strlen(CLAIM_DELETED_MARK) + strlen(id));
    return grpc_text(call, "%.*s" CLAIM_DELETED_MARK "%s", room, name, id);
}

const char *names_snapshot(struct grpc_call *call, const char *csi_name, const char *title)
{
    const size_t room = NAME_CHARS - strlen(SNAPSHOT_PREFIX) - 1 - HASH_DIGITS;
    return grpc_text(call, SNAPSHOT_PREFIX "%s-%s", fit(call, title ? title : csi_name, room),
                     names_hash(call, csi_name));
}

bool names_is_snapshot(const char *name, const char *hash)
{
    return has_prefix(name, SNAPSHOT_PREFIX) && strcmp(tail(name, HASH_DIGITS), hash) == 0;
}

const char *names_group_snapshot(struct grpc_call *call, const char *csi_name)
{
    return grpc_text(call, SNAPSHOT_CSI_GROUP_PREFIX "%s", names_hash(call, csi_name));
}
