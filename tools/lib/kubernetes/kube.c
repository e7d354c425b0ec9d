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
#define REPLY_MAX_MIB 16u /* Kubernetes stores no object of more than 1.5 MiB. */
#define LIST_MAX_MIB 128u
#define PAGE_ITEMS 500u
#define PAGES_MAX 1000u

struct request {
    const char *method, *content_type, *body;
    char path[PATH_BYTES];
    size_t reply_bytes; /* How much of the reply has arrived. */
};

struct download {
    struct request *request;
    FILE *stream;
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

/* A short result makes libcurl end the transfer. */
static size_t store_reply(char *data, size_t size, size_t n, void *user)
{
    struct download *d = user;
    d->request->reply_bytes += size * n;
    return d->request->reply_bytes > REPLY_MAX_MIB << 20 ? 0 : fwrite(data, size, n, d->stream);
}

static CURLcode transfer(struct kube *k, struct request *rq, const char *token, FILE *reply)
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
    struct download download = {rq, reply};
    curl_easy_setopt(curl, CURLOPT_WRITEFUNCTION, store_reply);
    curl_easy_setopt(curl, CURLOPT_WRITEDATA, &download);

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

static json_t *send_request(struct kube *k, struct request *rq, struct why *why)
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
    if (rq->reply_bytes > REPLY_MAX_MIB << 20)
        why_set(why, "the Kubernetes API answers %s %.300s with more than %u MiB", rq->method,
                rq->path, REPLY_MAX_MIB);
    else if (result != CURLE_OK)
        why_set(why, "the Kubernetes API at %s does not answer: %s", k->server,
                curl_easy_strerror(result));
    else
        why_set(why, "the Kubernetes API answers %s %.300s with status %ld: %.500s", rq->method,
                rq->path, k->status, json_text(reply, "message"));
    json_decref(reply);
    return NULL;
}

/* After the API's version, a path has pairs of a resource and a name. A list lacks the last name.
 */
static bool is_list(const char *path)
{
    size_t n_segments = 0;
    for (const char *p = path; *p && *p != '?'; p++)
        n_segments += *p == '/';

    bool has_group = strncmp(path, "/apis/", strlen("/apis/")) == 0;
    size_t n_prefix = has_group ? 3 : 2;
    return n_segments > n_prefix && (n_segments - n_prefix) % 2 == 1;
}

/* `token` is "" for the first page. It adds the size of the reply to *total_bytes. */
static json_t *get_page(struct kube *k, const struct request *list, const char *token,
                        size_t *total_bytes, struct why *why)
{
    struct request rq = *list;
    char *escaped = curl_easy_escape(k->curl, token, 0);
    if (!escaped)
        must_fail();
    int len = snprintf(rq.path, sizeof rq.path, "%s%climit=%u%s%s", list->path,
                       strchr(list->path, '?') ? '&' : '?', PAGE_ITEMS, *token ? "&continue=" : "",
                       escaped);
    curl_free(escaped);
    if (len >= (int)sizeof rq.path) {
        why_set(why, "the Kubernetes API continues %.300s with a token that is too long",
                list->path);
        return NULL;
    }

    json_t *page = send_request(k, &rq, why);
    *total_bytes += rq.reply_bytes;
    return page;
}

/* Returns the first page with the items of all pages, which show one moment. It never returns a
 * part of a list, because a caller would take the missing objects for deleted. */
static json_t *get_list(struct kube *k, const struct request *rq, struct why *why)
{
    size_t total_bytes = 0;
    json_auto_t *list = get_page(k, rq, "", &total_bytes, why);

    for (unsigned n_pages = 1; kube_text(list, "metadata.continue")[0]; n_pages++) {
        if (n_pages == PAGES_MAX || total_bytes > LIST_MAX_MIB << 20) {
            why_set(why, "the Kubernetes API lists more than %u pages or %u MiB for %.300s",
                    PAGES_MAX, LIST_MAX_MIB, rq->path);
            return NULL;
        }

        json_auto_t *page =
            get_page(k, rq, kube_text(list, "metadata.continue"), &total_bytes, why);
        if (!page)
            return NULL;
        if (!json_is_array(json_object_get(list, "items")))
            json_object_set_new(list, "items", json_array());
        json_array_extend(json_object_get(list, "items"), json_object_get(page, "items"));
        json_put_text(json_object_get(list, "metadata"), "continue",
                      kube_text(page, "metadata.continue"));
    }
    return json_incref(list);
}

json_t *kube_call(struct kube *k, const char *method, json_t *body, struct why *why,
                  const char *path_format, ...)
{
    char *text = body ? json_dumps(body, JSON_COMPACT) : NULL;
    if (body && !text)
        must_fail();
    json_decref(body);

    struct request rq = {method, "Content-Type: application/json", text, "", 0};
    if (strcmp(method, "PATCH") == 0)
        rq.content_type = "Content-Type: application/merge-patch+json";

    va_list arguments;
    va_start(arguments, path_format);
    vsnprintf(rq.path, sizeof rq.path, path_format, arguments);
    va_end(arguments);

    bool has_pages = strcmp(method, "GET") == 0 && is_list(rq.path);
    json_t *reply = has_pages ? get_list(k, &rq, why) : send_request(k, &rq, why);
    free(text);
    return reply;
}

json_t *kube_apply(struct kube *k, const char *yaml, struct why *why, const char *path_format, ...)
{
    struct request rq = {"PATCH", "Content-Type: application/apply-patch+yaml", yaml, "", 0};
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
