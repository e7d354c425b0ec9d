/* SPDX-License-Identifier: Apache-2.0 */
/* A client of the Kubernetes API, for a program that runs in a pod with a service account. It finds
 * the server and its credentials as "Accessing the Kubernetes API from a Pod" describes.
 *
 * Each request has a limit on its time and on its reply, and none is repeated. One thread at a time
 * may use a client. */
#ifndef QBD_TOOLS_LIB_KUBERNETES_KUBE_H
#define QBD_TOOLS_LIB_KUBERNETES_KUBE_H

#include "base/util/json.h"
#include "base/util/why.h"

#define KUBE_NAME_BYTES 254u /* The longest name of an object, with its terminator. */

enum { KUBE_UNAUTHORIZED = 401, KUBE_FORBIDDEN = 403, KUBE_NOT_FOUND = 404, KUBE_CONFLICT = 409 };

struct kube {
    char namespace[KUBE_NAME_BYTES]; /* The namespace of this pod. */
    long status; /* The HTTP status of the last reply, or 0 if the server has not answered. */

    const char *account_dir;
    char server[320];
    void *curl; /* It keeps the connection. */
};

/* Sends no request. $QBD_SERVICE_ACCOUNT may name another directory with the files token, ca.crt
 * and namespace. Returns 0 or -1. */
MUST_USE int kube_open(struct kube *k, struct why *why);
void kube_close(struct kube *k);

/* Sends a request, and takes the reference to `body`, which may be NULL. The body of a PATCH is a
 * JSON merge patch. A list is read in pages, and returned whole. Returns the reply, which the
 * caller owns, or NULL. */
json_t *kube_call(struct kube *k, const char *method, json_t *body, struct why *why,
                  const char *path_format, ...) PRINTF_LIKE(5, 6);
/* Creates the object at that path, or sets the given fields of it ("Server-Side Apply"). A field
 * that an earlier call has set, and that `yaml` lacks, is removed. JSON is also valid YAML. */
json_t *kube_apply(struct kube *k, const char *yaml, struct why *why, const char *path_format, ...)
    PRINTF_LIKE(4, 5);

/* Reads a file of the chart, and replaces each ${KEY} by that string of the object `values`. The
 * values are not quoted, so they must be trusted. It takes the reference to `values`. Returns a
 * text that the caller frees, or NULL. */
char *kube_fill_template(const char *path, json_t *values, struct why *why);

/* Returns true if the text can be the name of a claim or a volume, and is thus safe in a path. */
bool kube_is_name(const char *text);
/* Returns a nested member, such as "metadata.name", or NULL. `object` keeps the reference. */
json_t *kube_member(json_t *object, const char *path);
/* Does the same for a string, and returns "" if it is missing. */
const char *kube_text(json_t *object, const char *path);
/* Returns the entry of status.conditions with that type, or NULL. */
json_t *kube_condition(json_t *object, const char *type);
/* Returns true if a node or a pod has the condition Ready. */
bool kube_is_ready(json_t *object);
/* Returns true if the deletion of the object has begun. */
bool kube_is_terminating(json_t *object);

#endif
