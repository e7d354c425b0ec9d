/* SPDX-License-Identifier: Apache-2.0 */
/* Reads and writes the objects that the pods keep in Kubernetes. */
#include <openssl/evp.h>
#include <stdlib.h>

#include "base/tls/pki.h"
#include "base/util/must.h"
#include "base/util/text.h"
#include "tools/host/pod/pod_internal.h"

/* Helm owns this ConfigMap. The DaemonSet cannot be the owner, because a drain ignores each pod
 * that a DaemonSet owns, and must not ignore a guard. */
#define OWNER_MAP "qbd-pod-templates"
#define SHORT_NAME_LEN (HOST_NAME_LEN_MAX - 4)
#define HASH_DIGITS 8

struct node_label pod_short_name(const char *node)
{
    struct node_label name;
    if (strlen(node) <= SHORT_NAME_LEN) {
        TEXT_SET(name.s, node);
        return name;
    }

    /* A long name is cut to the start of its first label, and a hash keeps it unique. */
    char hash[PKI_DIGEST_TEXT_BYTES];
    struct pki_digest digest = pki_digest(node, strlen(node));
    int len = (int)min_u64(strcspn(node, "."), SHORT_NAME_LEN - HASH_DIGITS - 1);
    snprintf(name.s, sizeof name.s, "%.*s-%.*s", len, node, HASH_DIGITS,
             pki_digest_text(&digest, hash));
    return name;
}

json_t *pod_apply_template(struct pod *p, const char *file, json_t *values, const char *path,
                           struct why *why)
{
    json_auto_t *all = values;
    json_auto_t *owner =
        kube_call(&p->kube, "GET", NULL, why, MAP_PATH, p->kube.namespace, OWNER_MAP);
    if (!owner)
        return NULL;
    json_put_text(all, "OWNER", kube_text(owner, "metadata.uid"));

    char template[PATH_MAX];
    snprintf(template, sizeof template, POD_TEMPLATE_DIR "/%s", file);
    char *yaml = kube_fill_template(template, json_incref(all), why);
    json_t *object = yaml ? kube_apply(&p->kube, yaml, why, "%s", path) : NULL;
    free(yaml);
    return object;
}

static json_t *decode_base64(const char *text)
{
    size_t len = strlen(text);
    char *plain = must_calloc(len + 1, 1);

    /* OpenSSL decodes the padding as zero bytes, which end the string. */
    bool is_valid = EVP_DecodeBlock((uint8_t *)plain, (const uint8_t *)text, (int)len) >= 0;
    json_t *string = is_valid ? json_string(plain) : NULL;
    free(plain);
    return string;
}

json_t *pod_read_secret(struct pod *p, const char *name, struct why *why)
{
    json_auto_t *secret =
        kube_call(&p->kube, "GET", NULL, why, SECRET_PATH, p->kube.namespace, name);
    if (!secret && p->kube.status != KUBE_NOT_FOUND)
        return NULL;

    json_t *entries = json_object(), *data = json_object_get(secret, "data"), *value;
    const char *key;
    json_object_foreach(data, key, value)
        json_object_set_new(entries, key, decode_base64(json_text(data, key)));
    return entries;
}

int pod_write_secret(struct pod *p, const char *name, json_t *entries, json_t *present,
                     struct why *why)
{
    if (json_equal(entries, present))
        return 0;

    char *text = json_dumps(entries, JSON_COMPACT), path[PATH_MAX];
    if (!text)
        must_fail();
    json_t *values = json_pack("{ss ss}", "NAME", name, "ENTRIES", text);
    free(text);

    snprintf(path, sizeof path, SECRET_PATH, p->kube.namespace, name);
    json_auto_t *secret = pod_apply_template(p, "secret.yaml", values, path, why);
    return secret ? 0 : -1;
}
