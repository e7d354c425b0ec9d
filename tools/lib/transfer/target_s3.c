/* SPDX-License-Identifier: Apache-2.0 */
/* A target in an S3 bucket. libcurl signs the requests. Version 7.88 signs the URL as it is, so
 * keys have only characters that need no encoding, and queries are sorted and encoded here. */
#include "tools/lib/common/distro.h"
#include "tools/lib/transfer/target.h"

#include <curl/curl.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/util/must.h"
#include "base/util/text.h"
#include "tools/lib/transfer/digest.h"
#include "tools/lib/transfer/s3_xml.h"
#include "tools/lib/transfer/task.h"

#define WORD "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789._-"
#define PREFIX_BYTES 512u
#define CONNECT_S 10L
#define KERNEL_UNSENT_BYTES (128 << 10)
#define STALL_S 60L
#define STALL_BYTES_PER_S 512L
/* These end a listing that a server would continue forever. A page has up to 1000 names. */
#define OBJECT_PAGES_MAX 100000u
#define PAGES_MAX 1000u
#define FIRST_PAUSE_MS 100u
#define LAST_PAUSE_MS 5000u
/* A server that has never answered is more likely a wrong address than an outage. */
#define FIRST_TIMEOUT_MS 3000u
#define RETRY_TIMEOUT_MS 120000u

struct s3 {
    struct target target;
    char bucket_url[1024];     /* It ends with a slash. */
    char prefix[PREFIX_BYTES]; /* It is empty, or ends with a slash. */
    char signing[96];
    const char *access_key, *secret_key;
    struct distro_trust trust, proxy_trust;
    char *token_header;
    _Atomic bool has_answered;
    pthread_mutex_t lock; /* It protects the idle handles, which keep their connections open. */
    CURL *idle[TASK_THREADS + 1];
    unsigned n_idle;
};

struct request {
    const char *method, *key, *query; /* It has either a key or a query. */
    const struct blob *body;
    bool only_if_new;
    curl_off_t moved_bytes; /* The most of any attempt, because a repetition is no progress. */
    /* The result. The status is 0 without a whole reply. The caller frees reply.p. */
    CURLcode result;
    long status;
    struct blob reply;
    size_t room;
    struct s3_error error;
};

static struct s3 *s3_of(struct target *t)
{
    return container_of(t, struct s3, target);
}

/* ---- requests ---- */

static CURL *take_handle(struct s3 *s)
{
    pthread_mutex_lock(&s->lock);
    CURL *curl = s->n_idle ? s->idle[--s->n_idle] : curl_easy_init();
    pthread_mutex_unlock(&s->lock);
    if (!curl)
        must_fail();
    return curl;
}

static void return_handle(struct s3 *s, CURL *curl)
{
    curl_easy_reset(curl);
    pthread_mutex_lock(&s->lock);
    if (s->n_idle < ARRAY_LEN(s->idle))
        s->idle[s->n_idle++] = curl;
    else
        curl_easy_cleanup(curl);
    pthread_mutex_unlock(&s->lock);
}

static size_t on_data(char *data, size_t size, size_t n, void *user)
{
    struct request *r = user;
    if (n == 0 || n > TARGET_FILE_MAX_BYTES - r->reply.len)
        return 0;

    if (r->reply.len + n > r->room) {
        r->room = 2 * (r->reply.len + n);
        r->reply.p = must_realloc(r->reply.p, r->room);
    }
    memcpy(r->reply.p + r->reply.len, data, n);
    r->reply.len += n;
    return n;
}

static int on_progress(void *user, curl_off_t to_receive, curl_off_t received, curl_off_t to_send,
                       curl_off_t sent)
{
    struct request *r = user;
    struct why ignored;
    if (received + sent > r->moved_bytes) {
        r->moved_bytes = received + sent;
        task_advance(0);
    }
    return task_check(&ignored) < 0;
}

/* libcurl counts the bytes that the kernel takes. Without this limit, the kernel could take a whole
 * object at once, and a slow upload would then look stalled. */
static int on_socket(void *user, curl_socket_t fd, curlsocktype purpose)
{
    (void)setsockopt(fd, IPPROTO_TCP, TCP_NOTSENT_LOWAT, &(int){KERNEL_UNSENT_BYTES}, sizeof(int));
    return CURL_SOCKOPT_OK;
}

static struct curl_slist *add_header(struct curl_slist *list, const char *header)
{
    list = curl_slist_append(list, header);
    if (!list)
        must_fail();
    return list;
}

static struct curl_slist *headers_of(const struct s3 *s, const struct request *r)
{
    char hash[128];
    struct digest d = r->body ? digest_sha256(r->body->p, r->body->len) : digest_sha256("", 0);
    snprintf(hash, sizeof hash, "x-amz-content-sha256: %s", HEX(d).s);

    struct curl_slist *list = add_header(NULL, hash);
    if (s->token_header)
        list = add_header(list, s->token_header);
    if (r->body)
        list = add_header(list, "Content-Type: application/octet-stream");
    return r->only_if_new ? add_header(list, "If-None-Match: *") : list;
}

static void set_server(CURL *curl, const struct s3 *s)
{
    curl_easy_setopt(curl, CURLOPT_AWS_SIGV4, s->signing);
    curl_easy_setopt(curl, CURLOPT_USERNAME, s->access_key);
    curl_easy_setopt(curl, CURLOPT_PASSWORD, s->secret_key);
    /* The defaults of libcurl are the paths of the system on which it was built. */
    curl_easy_setopt(curl, CURLOPT_CAINFO, s->trust.file);
    curl_easy_setopt(curl, CURLOPT_CAPATH, s->trust.dir);
    curl_easy_setopt(curl, CURLOPT_PROXY_CAINFO, s->proxy_trust.file);
    curl_easy_setopt(curl, CURLOPT_PROXY_CAPATH, s->proxy_trust.dir);
    curl_easy_setopt(curl, CURLOPT_NOSIGNAL, 1L);
    curl_easy_setopt(curl, CURLOPT_CONNECTTIMEOUT, CONNECT_S);
    curl_easy_setopt(curl, CURLOPT_LOW_SPEED_LIMIT, STALL_BYTES_PER_S);
    curl_easy_setopt(curl, CURLOPT_LOW_SPEED_TIME, STALL_S);
    curl_easy_setopt(curl, CURLOPT_UPLOAD_BUFFERSIZE, 1L << 19);
    curl_easy_setopt(curl, CURLOPT_BUFFERSIZE, 1L << 19);
    curl_easy_setopt(curl, CURLOPT_XFERINFOFUNCTION, on_progress);
    curl_easy_setopt(curl, CURLOPT_SOCKOPTFUNCTION, on_socket);
    curl_easy_setopt(curl, CURLOPT_NOPROGRESS, 0L);
}

static void transfer(struct s3 *s, struct request *r)
{
    char url[4 * S3_TEXT_BYTES + 4096], error[CURL_ERROR_SIZE] = "";
    struct curl_slist *headers = headers_of(s, r);
    CURL *curl = take_handle(s);
    snprintf(url, sizeof url, "%s%s%s", s->bucket_url, r->key ? s->prefix : "?",
             r->key ? r->key : r->query);

    set_server(curl, s);
    curl_easy_setopt(curl, CURLOPT_URL, url);
    curl_easy_setopt(curl, CURLOPT_CUSTOMREQUEST, r->method);
    curl_easy_setopt(curl, CURLOPT_HTTPHEADER, headers);
    if (r->body) {
        curl_easy_setopt(curl, CURLOPT_POSTFIELDSIZE_LARGE, (curl_off_t)r->body->len);
        curl_easy_setopt(curl, CURLOPT_POSTFIELDS, r->body->len ? (const char *)r->body->p : "");
    }

    curl_easy_setopt(curl, CURLOPT_WRITEFUNCTION, on_data);
    curl_easy_setopt(curl, CURLOPT_WRITEDATA, r);
    curl_easy_setopt(curl, CURLOPT_XFERINFODATA, r);
    curl_easy_setopt(curl, CURLOPT_ERRORBUFFER, error);

    r->reply.len = 0;
    r->status = 0;
    r->error = (struct s3_error){0};
    r->result = curl_easy_perform(curl);
    if (r->result == CURLE_OK)
        curl_easy_getinfo(curl, CURLINFO_RESPONSE_CODE, &r->status);
    else
        TEXT_SET(r->error.message, error[0] ? error : curl_easy_strerror(r->result));

    if (r->status >= 300)
        r->error = s3_xml_error(&r->reply);

    return_handle(s, curl);
    curl_slist_free_all(headers);
}

/* Returns true if the failure may be temporary, so that the request is worth repeating. */
static bool is_transient(const struct request *r)
{
    if (r->result != CURLE_OK)
        return r->result != CURLE_PEER_FAILED_VERIFICATION && r->result != CURLE_WRITE_ERROR &&
               r->result != CURLE_SSL_CACERT_BADFILE && r->result != CURLE_URL_MALFORMAT;

    /* 501 is "Not Implemented", and 507 is "Insufficient Storage". */
    bool is_outage = r->status >= 500 && r->status != 501 && r->status != 507;
    bool is_busy = r->status == 408 || r->status == 409 || r->status == 429;
    bool is_bad_transfer = strcmp(r->error.code, "RequestTimeout") == 0 ||
                           strcmp(r->error.code, "XAmzContentSHA256Mismatch") == 0;
    return is_outage || is_busy || is_bad_transfer;
}

static const char *advice_for(const struct request *r)
{
    if (r->result == CURLE_PEER_FAILED_VERIFICATION || r->result == CURLE_SSL_CACERT_BADFILE)
        return "; set AWS_CA_BUNDLE to the certificate of the server's authority";
    if (r->result != CURLE_OK)
        return "; check the server and AWS_ENDPOINT_URL";
    if (strcmp(r->error.code, "NoSuchBucket") == 0)
        return "; create the bucket first";
    if (r->status == 507 || strstr(r->error.code, "Quota"))
        return "; qbd backup list shows what the target holds, and qbd backup prune frees space";
    if (r->status == 301 || r->status == 400 || r->status == 403)
        return "; check the credentials, the bucket's policy and AWS_REGION";
    return "";
}

/* Every request is safe to repeat. Returns 0 for a status of success, and otherwise -EIO. */
static int perform(struct s3 *s, struct request *r, struct why *why)
{
    uint64_t until_ms = 0;
    for (uint64_t pause_ms = FIRST_PAUSE_MS;; pause_ms = min_u64(2 * pause_ms, LAST_PAUSE_MS)) {
        transfer(s, r);
        if (r->status)
            s->has_answered = true;
        if (r->status / 100 == 2)
            return 0;

        if (!until_ms)
            until_ms = clock_now_ms() + (s->has_answered ? RETRY_TIMEOUT_MS : FIRST_TIMEOUT_MS);
        if (!is_transient(r) || clock_now_ms() >= until_ms || task_sleep(pause_ms, why) < 0)
            break;
    }

    if (is_transient(r)) /* The cleanup must not wait for the same outage again. */
        s->has_answered = false;
    if (task_check(why) < 0)
        return -EIO;

    char status[96] = "";
    if (r->status)
        snprintf(status, sizeof status, "HTTP %ld %s: ", r->status, r->error.code);
    why_set(why, "%s %s%s%s failed: %s%s%s", r->key ? r->method : "listing", s->bucket_url,
            s->prefix, r->key ? r->key : "", status, r->error.message, advice_for(r));
    return -EIO;
}

static bool is_missing(const struct request *r)
{
    return r->status == 404 && strcmp(r->error.code, "NoSuchKey") == 0;
}

/* ---- operations ---- */

static int s3_get(struct target *t, const char *key, struct blob *ret, struct why *why)
{
    struct request r = {.method = "GET", .key = key};
    if (perform(s3_of(t), &r, why) == 0) {
        *ret = r.reply;
        return 0;
    }
    free(r.reply.p);
    return is_missing(&r) ? -ENOENT : r.result == CURLE_WRITE_ERROR ? -EBADMSG : -EIO;
}

static int s3_put(struct target *t, const char *key, const struct blob *data, enum put_mode mode,
                  struct why *why)
{
    struct request r = {.method = "PUT", .key = key, .body = data, .only_if_new = mode == PUT_NEW};
    int err = perform(s3_of(t), &r, why);
    if (r.status == 501 && r.only_if_new) { /* Some servers have no conditional writes. */
        r.only_if_new = false;
        err = perform(s3_of(t), &r, why);
    }
    free(r.reply.p);
    return r.status == 412 ? -EEXIST : err;
}

static int s3_remove(struct target *t, const char *key, struct why *why)
{
    struct request r = {.method = "DELETE", .key = key};
    int err = perform(s3_of(t), &r, why);
    free(r.reply.p);
    return is_missing(&r) ? 0 : err;
}

static int list_page(struct s3 *s, const char *prefix, char token[S3_TEXT_BYTES],
                     target_visit *visit, void *user, struct why *why)
{
    char query[4 * S3_TEXT_BYTES + 2048], next[S3_TEXT_BYTES] = "";
    char *safe_prefix = curl_easy_escape(NULL, prefix, 0);
    char *safe_token = curl_easy_escape(NULL, token, 0);
    if (!safe_prefix || !safe_token)
        must_fail();

    snprintf(query, sizeof query, "%s%s%slist-type=2&prefix=%s",
             *token ? "continuation-token=" : "", safe_token, *token ? "&" : "", safe_prefix);
    curl_free(safe_prefix);
    curl_free(safe_token);

    struct request r = {.method = "GET", .query = query};
    int err = perform(s, &r, why);

    /* A page that repeats its own token would make the listing endless. */
    if (!err && (!s3_xml_page(&r.reply, prefix, visit, user, next) ||
                 (*next && strcmp(next, token) == 0))) {
        why_set(why, "the listing of %s%s is not valid; check AWS_ENDPOINT_URL", s->bucket_url,
                prefix);
        err = -EIO;
    }

    memcpy(token, next, sizeof next);
    free(r.reply.p);
    return err;
}

static int s3_list(struct target *t, const char *prefix, target_visit *visit, void *user,
                   struct why *why)
{
    char whole[PREFIX_BYTES + TARGET_KEY_BYTES], token[S3_TEXT_BYTES] = "";
    snprintf(whole, sizeof whole, "%s%s", s3_of(t)->prefix, prefix);

    bool names_objects = strstr(prefix, "objects/") || strstr(prefix, "damaged/");
    for (unsigned i = 0; i < (names_objects ? OBJECT_PAGES_MAX : PAGES_MAX); i++) {
        int err = list_page(s3_of(t), whole, token, visit, user, why);
        if (err || !*token)
            return err;
    }

    why_set(why, "the listing of %s/%s does not end; check the server", t->name, prefix);
    return -EIO;
}

static int s3_sync(struct target *t, const char *folder, struct why *why)
{
    return 0; /* S3 answers a request when its effect is durable. */
}

static void s3_close(struct target *t)
{
    struct s3 *s = s3_of(t);
    while (s->n_idle)
        curl_easy_cleanup(s->idle[--s->n_idle]);
    free(s->token_header);
    free(s);
}

/* ---- the configuration ---- */

static const char *variable_or(const char *name, const char *otherwise)
{
    const char *value = getenv(name);
    return value && *value ? value : otherwise;
}

/* Copies the path's parts to s->prefix. It refuses a part that has an invalid character, or has
 * only dots. */
static bool take_prefix(struct s3 *s, const char *path)
{
    size_t used = 0;
    for (size_t n; *(path += strspn(path, "/")); path += n) {
        n = strspn(path, WORD);
        if (strspn(path, ".") == n || used + n + 2 > sizeof s->prefix)
            return false;
        used += (size_t)snprintf(s->prefix + used, n + 2, "%.*s/", (int)n, path);
    }
    return true;
}

static int take_location(struct s3 *s, const char *url, struct why *why)
{
    const char *region = variable_or("AWS_REGION", variable_or("AWS_DEFAULT_REGION", "us-east-1"));
    const char *server = variable_or("AWS_ENDPOINT_URL_S3", variable_or("AWS_ENDPOINT_URL", NULL));
    const char *bucket = url + strlen("s3://"), *cn = strncmp(region, "cn-", 3) == 0 ? ".cn" : "";
    int n = (int)strspn(bucket, WORD);

    bool is_bucket_valid = n > 0 && n <= 255 && (!bucket[n] || bucket[n] == '/');
    if (!is_bucket_valid || !take_prefix(s, bucket + n))
        return why_set(why,
                       "\"%.200s\" is not a valid target; expected s3://BUCKET/PREFIX with "
                       "letters, digits, '.', '_', '-' and '/'",
                       url);

    if (region[strspn(region, WORD)] || strlen(region) > 64)
        return why_set(why, "\"%.100s\" is not a valid region; check AWS_REGION", region);
    snprintf(s->signing, sizeof s->signing, "aws:amz:%s:s3", region);

    if (!server) {
        /* Amazon's certificates do not cover a host name that has a bucket with dots. */
        if (memchr(bucket, '.', (size_t)n))
            snprintf(s->bucket_url, sizeof s->bucket_url, "https://s3.%s.amazonaws.com%s/%.*s/",
                     region, cn, n, bucket);
        else
            snprintf(s->bucket_url, sizeof s->bucket_url, "https://%.*s.s3.%s.amazonaws.com%s/", n,
                     bucket, region, cn);
        return 0;
    }

    int len = (int)strnlen(server, 512);
    if ((strncmp(server, "http://", 7) != 0 && strncmp(server, "https://", 8) != 0) || server[len])
        return why_set(why, "AWS_ENDPOINT_URL must be like https://HOST[:PORT], not \"%.100s\"",
                       server);
    snprintf(s->bucket_url, sizeof s->bucket_url, "%.*s/%.*s/", len - (server[len - 1] == '/'),
             server, n, bucket);
    return 0;
}

static int take_credentials(struct s3 *s, struct why *why)
{
    const char *token = variable_or("AWS_SESSION_TOKEN", NULL);
    s->access_key = variable_or("AWS_ACCESS_KEY_ID", NULL);
    s->secret_key = variable_or("AWS_SECRET_ACCESS_KEY", NULL);
    if (!s->access_key || !s->secret_key)
        return why_set(why, "%s needs credentials; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
                       s->target.name);

    if (token && strpbrk(token, "\r\n"))
        return why_set(why, "AWS_SESSION_TOKEN must not contain a line break");
    if (token && asprintf(&s->token_header, "x-amz-security-token: %s", token) < 0)
        must_fail();
    return 0;
}

static int take_trust(struct s3 *s, struct why *why)
{
    const char *bundle = variable_or("AWS_CA_BUNDLE", NULL);
    s->proxy_trust = distro_find_trust();
    s->trust = bundle ? (struct distro_trust){.file = bundle} : s->proxy_trust;

    bool uses_tls = strncmp(s->bucket_url, "https://", 8) == 0;
    if (!uses_tls || s->trust.file || s->trust.dir)
        return 0;
    return why_set(why,
                   "%s needs TLS, but this system has no certificate authorities; %s, or set "
                   "AWS_CA_BUNDLE to the certificate of the server's authority",
                   s->target.name, distro_trust_advice(distro_current()).text);
}

struct target *target_s3_open(const char *url, struct why *why)
{
    static const struct target_ops ops = {s3_get, s3_put, s3_remove, s3_list, s3_sync, s3_close};
    struct s3 *s = must_calloc(1, sizeof *s);
    s->target.ops = &ops;
    TEXT_SET(s->target.name, url);
    pthread_mutex_init(&s->lock, NULL);
    if (take_location(s, url, why) < 0 || take_credentials(s, why) < 0 || take_trust(s, why) < 0) {
        s3_close(&s->target);
        return NULL;
    }
    return &s->target;
}
