/* SPDX-License-Identifier: Apache-2.0 */
/* See attachments.h. */
#include "tools/csi/controller/attachments.h"

#include <openssl/sha.h>
#include <stdio.h>

#include "tools/csi/service.h"
#include "tools/lib/transfer/digest.h"

struct attachment_name attachment_name(const char *id, const char *node)
{
    char text[2 * KUBE_NAME_BYTES];
    unsigned char digest[SHA256_DIGEST_LENGTH];
    snprintf(text, sizeof text, "%s" CSI_DRIVER_NAME "%s", id, node);
    SHA256((const unsigned char *)text, strlen(text), digest);

    struct attachment_name name;
    snprintf(name.s, sizeof name.s, "csi-%s", HEX(digest).s);
    return name;
}

json_t *attachments_list(struct kube *k, struct why *why)
{
    json_auto_t *list = kube_call(k, "GET", NULL, why, ATTACHMENTS_PATH);
    if (!list)
        return NULL;

    json_t *all = json_object_get(list, "items"), *own = json_array(), *item;
    size_t i;
    json_array_foreach(all, i, item)
        if (strcmp(kube_text(item, "spec.attacher"), CSI_DRIVER_NAME) == 0)
            json_array_append(own, item);
    return own;
}
