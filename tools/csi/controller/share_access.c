/* SPDX-License-Identifier: Apache-2.0 */
/* See share_access.h. */
#include "tools/csi/controller/share_access.h"

#include <openssl/evp.h>
#include <openssl/rand.h>
#include <stdio.h>

#include "base/util/must.h"
#include "tools/csi/controller/share_server.h"
#include "tools/csi/service.h"
#include "tools/lib/transfer/digest.h"

#define CONTEXT "status.attachmentMetadata."
#define KEY_PATH "/api/v1/namespaces/%s" SHARE_NAMESPACE_SUFFIX "/secrets/qbd-key"
#define EMPTY_SECRET "{apiVersion: v1, kind: Secret, metadata: {name: qbd-key}}"
#define KEY_BYTES 33u /* Its Base64 needs no padding. */

const char *share_access_address(json_t *user)
{
    return kube_text(user, share_access_lacks_secret(user) ? CONTEXT CSI_SHARE_OPEN_ADDRESS
                                                           : CONTEXT CSI_SHARE_ADDRESS);
}

bool share_access_lacks_secret(json_t *user)
{
    return kube_text(user, CONTEXT CSI_SHARE_OPEN_ADDRESS)[0];
}

/* Returns the Secret with the key. It creates an empty Secret first, and then adds the key, so that
 * the version keeps a second controller from replacing it. */
static json_t *load_key(struct kube *k, struct why *why)
{
    json_auto_t *secret = kube_call(k, "GET", NULL, why, KEY_PATH, k->namespace);
    if (!secret && k->status == KUBE_NOT_FOUND)
        secret = kube_apply(k, EMPTY_SECRET, why, KEY_PATH, k->namespace);
    if (!secret || kube_text(secret, "data.key")[0])
        return json_incref(secret);

    unsigned char key[KEY_BYTES], text[2 * KEY_BYTES];
    if (RAND_bytes(key, sizeof key) != 1)
        must_fail();
    EVP_EncodeBlock(text, key, sizeof key);

    json_t *patch = json_pack("{s{ss} s{ss}}", "metadata", "resourceVersion",
                              kube_text(secret, "metadata.resourceVersion"), "data", "key", text);
    return kube_call(k, "PATCH", patch, why, KEY_PATH, k->namespace);
}

/* A kernel uses the name of its oldest mount of a server for all others. That mount may outlive its
 * VolumeAttachment, so a node gets the same name for as long as the server exists. */
static int derive_name(struct kube *k, const char *node, const char *id, struct machine_name *ret,
                       struct why *why)
{
    json_auto_t *secret = load_key(k, why);
    if (!secret)
        return -1;

    json_auto_t *volume =
        kube_call(k, "GET", NULL, why, "/api/v1/persistentvolumes/" SHARE_NAME_PREFIX "%s", id);
    if (!volume && k->status != KUBE_NOT_FOUND)
        return -1;

    char subject[2 * KUBE_NAME_BYTES];
    snprintf(subject, sizeof subject, "%s %s %s", id, kube_text(volume, "metadata.uid"), node);
    *ret = machine_name_derive(kube_text(secret, "data.key"), subject);
    return 0;
}

int share_access_name(struct kube *k, json_t *user, const char *id, struct machine_name *ret,
                      struct why *why)
{
    /* A mount cannot change its name, even if the key was lost. */
    const char *name = kube_text(user, CONTEXT CSI_SHARE_MACHINE_NAME);
    if (!machine_name_is_valid(name, strlen(name)))
        return derive_name(k, kube_text(user, "spec.nodeName"), id, ret, why);

    snprintf(ret->s, sizeof ret->s, "%s", name);
    return 0;
}

static void add_line(json_t **text, const char *line)
{
    json_auto_t *old = *text;
    *text = json_sprintf("%s%s\n", json_string_value(old), line);
}

json_t *share_access_list(struct kube *k, json_t *users, const char *id, struct why *why)
{
    json_auto_t *text = json_string("");
    json_t *user;
    size_t i;
    json_array_foreach(users, i, user) {
        if (share_access_lacks_secret(user)) {
            add_line(&text, MACHINE_NAME_ANY);
            continue;
        }

        struct machine_name name;
        if (share_access_name(k, user, id, &name, why) < 0)
            return NULL;
        struct digest digest = digest_sha256(name.s, strlen(name.s));
        add_line(&text, HEX(digest).s);
    }
    return json_incref(text);
}
