/* SPDX-License-Identifier: Apache-2.0 */
/* The start of a call that a pod sends to the relay of a share. The parser stays inside the bytes,
 * and hiding the secret removes it, but changes neither another call nor any data for a file. */
#include "tests/fuzz/fuzz.h"
#include "tools/csi/machine_name.h"
#include "tools/csi/nfs_call.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    const char *bytes = (const char *)data;
    struct nfs_call call = nfs_call_parse(bytes, size);
    MUST(call.name_offset + call.name_len <= call.arguments_offset);
    MUST(call.arguments_offset <= size && call.arguments_offset <= NFS_CALL_HEADER_BYTES);
    MUST(call.kind == NFS_CALL_NAMED || !(call.has_secret || call.is_exchange_id));
    if (size == 0)
        return 0;

    char *hidden = malloc(size);
    MUST(hidden);
    memcpy(hidden, bytes, size);
    nfs_call_hide_secret(hidden, size);

    size_t offset = call.arguments_offset;
    if (!call.has_secret)
        MUST(memcmp(hidden, bytes, size) == 0);
    else if (!call.is_exchange_id)
        MUST(memcmp(hidden + offset, bytes + offset, size - offset) == 0);
    else
        MUST(!memmem(hidden + offset, size - offset, bytes + call.name_offset, MACHINE_NAME_LEN));
    MUST(!nfs_call_parse(hidden, size).has_secret);

    free(hidden);
    return 0;
}
