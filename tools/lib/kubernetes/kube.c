/* SPDX-License-Identifier: Apache-2.0 */
/* See kube.h. */
#include "tools/lib/kubernetes/kube.h"

#include <curl/curl.h>
#include <errno.h>
#include <limits.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/util/file.h"
#include "base/util/must.h"

#define ACCOUNT_DIR "/var/run/secrets/kubernetes.io/serviceaccount"
#define CONNECT_S 10L
#define REQUEST_S 30L
#define TOKEN_BYTES 8192u
#define PATH_BYTES 2048u
#define TEMPLATE_BYTES 65536u

struct request {
    const char *method, *content_type, *body;
    char path[PATH_BYTES];
};

int kube_open(struct kube *k, struct why *why)
{
    const char *host = getenv("KUBERNETES_SERVICE_HOST"), *port = getenv("KUBERNETES_SERVICE_PORT");
    if (!host || !port)
        return why_set(why, "KUBERNETES_SERVICE_%s is not set, so this is no pod of Kubernetes",
                       host ? "PORT" : "HOST");

    const char *dir = getenv("QBD_SERVICE_ACCOUNT");
    *k = (struct kube){.account_dir = dir ? dir : ACCOUNT_DIR};
    if (!file_read_text(k->namespace, sizeof k->namespace, "%s/namespace", k->account_dir))
        return why_set(why, "cannot read %s/namespace: %s; the pod needs a service account",
                       k->account_dir, strerror(errno));

    bool is_ipv6 = strchr(host, ':');
    snprintf(k->server, sizeof k->server, is_ipv6 ? "https://[%s]:%s" : "https://%s:%s", host,
             port);
    k->curl = curl_easy_init();
    return k->curl ? 0 : why_set(why, "libcurl cannot be initialized");
}

void kube_close(struct kube *k)
{
    curl_easy_cleanup(k->curl);
    k->curl = NULL;
}

/* ---- requests ---- */

static CURLcode transfer(struct kube *k, const struct request *rq, const char *token, FILE *reply)
{
    char url[sizeof k->server + PATH_BYTES], authority[PATH_MAX];
    snprintf(url, sizeof url, "%s%s", k->server, rq->path);
    snprintf(authority, sizeof authority, "%s/ca.crt", k->account_dir);
    struct curl_slist header = {.data = (char *)rq->content_type};

    CURL *curl = k->curl;
    curl_easy_setopt(curl, CURLOPT_URL, url);
    curl_easy_setopt(curl, CURLOPT_CUSTOMREQUEST, rq->method);
    curl_easy_setopt(curl, CURLOPT_HTTPHEADER, &header);
    if (rq->body)
        curl_easy_setopt(curl, CURLOPT_POSTFIELDS, rq->body);
    curl_easy_setopt(curl, CURLOPT_WRITEDATA, reply);

    curl_easy_setopt(curl, CURLOPT_HTTPAUTH, CURLAUTH_BEARER);
    curl_easy_setopt(curl, CURLOPT_XOAUTH2_BEARER, token);
    curl_easy_setopt(curl, CURLOPT_CAINFO, authority);
    curl_easy_setopt(curl, CURLOPT_CAPATH, NULL);
    curl_easy_setopt(curl, CURLOPT_PROXY, "");

    /* With HTTP/2, a dead connection would stay in use after a request has timed out on it. */
    curl_easy_setopt(curl, CURLOPT_HTTP_VERSION, (long)CURL_HTTP_VERSION_1_1);
    curl_easy_setopt(curl, CURLOPT_NOSIGNAL, 1L);
    curl_easy_setopt(curl, CURLOPT_CONNECTTIMEOUT, CONNECT_S);
    curl_easy_setopt(curl, CURLOPT_TIMEOUT, REQUEST_S);

    CURLcode result = curl_easy_perform(curl);
    if (result == CURLE_OK)
        curl_easy_getinfo(curl, CURLINFO_RESPONSE_CODE, &k->status);
    curl_easy_reset(curl);
    return result;
}

static json_t *send_request(struct kube *k, const struct request *rq, struct why *why)
{
    /* kubelet replaces the token before it expires. */
    char token[TOKEN_BYTES];
    k->status = 0;
    if (!file_read_text(token, sizeof token, "%s/token", k->account_dir)) {
        why_set(why, "cannot read %s/token: %s", k->account_dir, strerror(errno));
        return NULL;
    }

    char *text;
    size_t len;
    FILE *stream = open_memstream(&text, &len);
    if (!stream)
        must_fail();
    CURLcode result = transfer(k, rq, token, stream);
    fclose(stream);
    json_t *reply = result == CURLE_OK ? json_loadb(text, len, 0, NULL) : NULL;
    free(text);

    if (reply && k->status / 100 == 2)
        return reply;
    if (result != CURLE_OK)
        why_set(why, "the Kubernetes API at %s does not answer: %s", k->server,
                curl_easy_strerror(result));
    else
        why_set(why, "the Kubernetes API answers %s %.300s with status %ld: %.500s", rq->method,
                rq->path, k->status, json_text(reply, "message"));
    json_decref(reply);
    return NULL;
}

json_t *kube_call(struct kube *k, const char *method, json_t *body, struct why *why,
                  const char *path_format, ...)
{
    char *text = body ? json_dumps(body, JSON_COMPACT) : NULL;
    if (body && !text)
        must_fail();
    json_decref(body);

    struct request rq = {method, "Content-Type: application/json", text, ""};
    if (strcmp(method, "PATCH") == 0)
        rq.content_type = "Content-Type: application/merge-patch+json";

    va_list arguments;
    va_start(arguments, path_format);
    vsnprintf(rq.path, sizeof rq.path, path_format, arguments);
    va_end(arguments);

    json_t *reply = send_request(k, &rq, why);
    free(text);
    return reply;
}

json_t *kube_apply(struct kube *k, const char *yaml, struct why *why, const char *path_format, ...)
{
    struct request rq = {"PATCH", "Content-Type: application/apply-patch+yaml", yaml, ""};
    char path[PATH_BYTES / 2];

    va_list arguments;
    va_start(arguments, path_format);
    vsnprintf(path, sizeof path, path_format, arguments);
    va_end(arguments);

    snprintf(rq.path, sizeof rq.path, "%s?fieldManager=qbd&force=true", path);
    return send_request(k, &rq, why);
}

/* ---- templates ---- */

char *kube_fill_template(const char *path, json_t *values, struct why *why)
{
    json_auto_t *owned = values;
    char template[TEMPLATE_BYTES];
    if (!file_read_text(template, sizeof template, "%s", path)) {
        why_set(why, "cannot read the chart's template %s: %s", path, strerror(errno));
        return NULL;
    }

    char *text;
    size_t len;
    FILE *stream = open_memstream(&text, &len);
    if (!stream)
        must_fail();

    for (const char *p = template; *p;) {
        size_t key_len = strncmp(p, "${", 2) == 0 ? strcspn(p + 2, "}") : 0;
        bool is_variable = key_len > 0 && p[2 + key_len] == '}';
        json_t *value = is_variable ? json_object_getn(owned, p + 2, key_len) : NULL;
        if (json_is_string(value)) {
            fputs(json_string_value(value), stream);
            p += key_len + strlen("${}");
        } else {
            fputc(*p++, stream);
        }
    }

    fclose(stream);
    return text;
}

/* ---- objects ---- */

bool kube_is_name(const char *text)
{
    size_t len = strspn(text, "abcdefghijklmnopqrstuvwxyz0123456789-.");
    return len > 0 && len < KUBE_NAME_BYTES && !text[len] && text[0] != '.';
}

json_t *kube_member(json_t *object, const char *path)
{
    for (size_t len; *path; path += len + (path[len] == '.')) {
        len = strcspn(path, ".");
        object = json_object_getn(object, path, len);
    }
    return object;
}

const char *kube_text(json_t *object, const char *path)
{
    const char *text = json_string_value(kube_member(object, path));
    return text ? text : "";
}

json_t *kube_condition(json_t *object, const char *type)
{
    json_t *conditions = kube_member(object, "status.conditions"), *condition;
    size_t i;
    json_array_foreach(conditions, i, condition)
        if (json_text_is(condition, "type", type))
            return condition;
    return NULL;
}

bool kube_is_ready(json_t *object)
{
    return json_text_is(kube_condition(object, "Ready"), "status", "True");
}

bool kube_is_terminating(json_t *object)
{
    return kube_text(object, "metadata.deletionTimestamp")[0];
}
