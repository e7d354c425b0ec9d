/* SPDX-License-Identifier: Apache-2.0 */
/* Tells the administrator what the failover has done, with Events of Kubernetes. */
#include <openssl/sha.h>
#include <stdio.h>
#include <time.h>

#include "base/log/log.h"
#include "base/util/units.h"
#include "tools/csi/controller/failover_internal.h"
#include "tools/lib/transfer/digest.h"

void event_report(struct kube *k, json_t *object, struct event e)
{
    json_auto_t *owned = object;
    struct why why;

    /* The name follows from the contents, so the server refuses a repetition. */
    char contents[2 * WHY_MAX];
    unsigned char digest[SHA256_DIGEST_LENGTH];
    snprintf(contents, sizeof contents, "%s %s", e.key, e.message);
    SHA256((const unsigned char *)contents, strlen(contents), digest);

    struct unit_text now = units_time((uint64_t)time(NULL));
    json_t *body =
        json_pack("{s{ss+} sO s{ss} ss ss so ss ss si}", "metadata", "name", "qbd-", HEX(digest).s,
                  "involvedObject", owned, "source", "component", "qbd-csi", "type", e.type,
                  "reason", e.reason, "message", json_lossy_string(e.message), "firstTimestamp",
                  now.s, "lastTimestamp", now.s, "count", 1);
    json_auto_t *stored = kube_call(k, "POST", body, &why, "/api/v1/namespaces/%s/events",
                                    json_text_or(owned, "namespace", "default"));
    if (k->status == KUBE_CONFLICT)
        return;

    log_warning("%s", e.message);
    if (!stored)
        log_warning("cannot store that as an event: %s", why.text);
}
