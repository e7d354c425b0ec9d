/* SPDX-License-Identifier: Apache-2.0 */
/* See s3_request.h. */
#include "tools/lib/transfer/s3_request.h"

#include <netinet/in.h>
#include <netinet/tcp.h>
#include <openssl/err.h>
#include <openssl/evp.h>
#include <stdio.h>
#include <stdlib.h>
#include <strings.h>

#include "base/redact/redact.h"
#include "base/util/must.h"
#include "base/util/text.h"
#include "tools/lib/transfer/digest.h"

#define CONNECT_S 10L
#define KERNEL_UNSENT_BYTES (128 << 10)
#define STALL_S 60L
#define STALL_BYTES_PER_S 512L
#define HEADERS_MAX_BYTES (64u << 10)
#define ERROR_MAX_BYTES (64u << 10)
#define FIRST_PAUSE_MS 100u
#define LAST_PAUSE_MS 5000u
/* A server that has never answered is more likely a wrong address than an outage. */
#define FIRST_TIMEOUT_MS 3000u
#define RETRY_TIMEOUT_MS 120000u

static CURL *take_handle(struct s3_server *s)
{
    pthread_mutex_lock(&s->lock);
    CURL *curl = s->n_idle ? s->idle[--s->n_idle] : curl_easy_init();
    pthread_mutex_unlock(&s->lock);
    if (!curl)
        must_fail();
    return curl;
}

static void return_handle(struct s3_server *s, CURL *curl)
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
    struct s3_request *r = user;
    long status = 0;
    curl_easy_getinfo(r->curl, CURLINFO_RESPONSE_CODE, &status);

    bool is_success = status / 100 == 2;
    size_t max_bytes = is_success ? r->max_reply_bytes : ERROR_MAX_BYTES;
    if (n == 0)
        return 0;
    if (n > max_bytes - r->reply.len) {
        r->is_too_large = is_success;
        return 0;
    }

    if (r->reply.len + n > r->room) {
        r->room = min_u64(2 * (r->reply.len + n), max_bytes);
        r->reply.p = must_realloc(r->reply.p, r->room);
    }
    memcpy(r->reply.p + r->reply.len, data, n);
    r->reply.len += n;
    return n;
}

static size_t on_header(char *line, size_t size, size_t n, void *user)
{
    static const char marker[] = "x-amz-delete-marker: true";
    struct s3_request *r = user;
    if (n >= strlen(marker) && strncasecmp(line, marker, strlen(marker)) == 0)
        r->has_delete_marker = true;

    r->header_bytes += n;
    return r->header_bytes <= HEADERS_MAX_BYTES ? n : 0;
}

static int on_progress(void *user, curl_off_t to_receive, curl_off_t received, curl_off_t to_send,
                       curl_off_t sent)
{
    struct s3_request *r = user;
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

/* A bucket with Object Lock refuses an upload without a checksum, and only MD5 is known to all
 * servers. It protects no secret here, so it may also come from outside a FIPS module. */
static struct curl_slist *add_checksum(struct curl_slist *list, const struct blob *body)
{
    char header[64] = "Content-MD5: ";
    uint8_t md5[EVP_MAX_MD_SIZE];
    size_t len;
    if (!EVP_Q_digest(NULL, "MD5", "-fips", body->p, body->len, md5, &len)) {
        ERR_clear_error(); /* The system has no MD5, and most buckets need none. */
        return list;
    }

    EVP_EncodeBlock((uint8_t *)header + strlen(header), md5, (int)len);
    return add_header(list, header);
}

static struct curl_slist *headers_of(const struct s3_server *s, const struct s3_request *r)
{
    char hash[128];
    struct digest d = r->body ? digest_sha256(r->body->p, r->body->len) : digest_sha256("", 0);
    snprintf(hash, sizeof hash, "x-amz-content-sha256: %s", HEX(d).s);

    struct curl_slist *list = add_header(NULL, hash);
    if (s->token_header)
        list = add_header(list, s->token_header);
    if (r->body)
        list = add_checksum(add_header(list, "Content-Type: application/octet-stream"), r->body);
    return r->only_if_new ? add_header(list, "If-None-Match: *") : list;
}

static void set_server(CURL *curl, const struct s3_server *s)
{
    curl_easy_setopt(curl, CURLOPT_AWS_SIGV4, s->signing);
    curl_easy_setopt(curl, CURLOPT_USERNAME, s->access_key.text);
    curl_easy_setopt(curl, CURLOPT_PASSWORD, s->secret_key.text);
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

/* libcurl quotes the variable of a proxy that it cannot use, with or without a scheme. */
static const char *describe_failure(CURLcode result, const char *error)
{
    if (result == CURLE_WRITE_ERROR)
        return "the reply is too long";
    if (strstr(error, "Unsupported proxy"))
        return "the proxy in https_proxy, http_proxy or all_proxy is not valid";
    return error[0] ? error : curl_easy_strerror(result);
}

/* A server may quote the request that it refuses. The error's room may end inside the quotation, so
 * the reply is masked before it is parsed. */
static void mask_credentials(const struct s3_server *s, struct blob *reply)
{
    const char *token = s->token_header ? strchr(s->token_header, ' ') + 1 : "";
    const char *const secrets[] = {token, s->secret_key.text};
    for (size_t i = 0; reply->p && i < ARRAY_LEN(secrets); i++)
        redact_value((char *)reply->p, reply->len, secrets[i]);
}

static void transfer(struct s3_server *s, struct s3_request *r)
{
    char url[sizeof s->bucket_url + S3_QUERY_BYTES], error[CURL_ERROR_SIZE] = "";
    struct curl_slist *headers = headers_of(s, r);
    CURL *curl = r->curl = take_handle(s);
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
    curl_easy_setopt(curl, CURLOPT_HEADERFUNCTION, on_header);
    curl_easy_setopt(curl, CURLOPT_HEADERDATA, r);
    curl_easy_setopt(curl, CURLOPT_XFERINFODATA, r);
    curl_easy_setopt(curl, CURLOPT_ERRORBUFFER, error);

    r->reply.len = r->header_bytes = 0;
    r->status = 0;
    r->error = (struct s3_error){0};
    r->result = curl_easy_perform(curl);
    if (r->result == CURLE_OK)
        curl_easy_getinfo(curl, CURLINFO_RESPONSE_CODE, &r->status);
    else
        TEXT_SET(r->error.message, describe_failure(r->result, error));

    if (r->status >= 300) {
        mask_credentials(s, &r->reply);
        r->error = s3_xml_error(&r->reply);
    }

    return_handle(s, curl);
    curl_slist_free_all(headers);
}

/* Returns true if the failure may be temporary, so that the request is worth repeating. */
static bool is_transient(const struct s3_request *r)
{
    if (r->result != CURLE_OK)
        return r->result != CURLE_PEER_FAILED_VERIFICATION && r->result != CURLE_WRITE_ERROR &&
               r->result != CURLE_SSL_CACERT_BADFILE && r->result != CURLE_URL_MALFORMAT;

    /* 501 is "Not Implemented", and 507 is "Insufficient Storage". */
    bool is_outage = r->status >= 500 && r->status != 501 && r->status != 507;
    bool is_busy = r->status == 408 || r->status == 409 || r->status == 429;
    bool is_bad_transfer = strcmp(r->error.code, "RequestTimeout") == 0 ||
                           strcmp(r->error.code, "BadDigest") == 0 ||
                           strcmp(r->error.code, "XAmzContentSHA256Mismatch") == 0;
    return is_outage || is_busy || is_bad_transfer;
}

static const char *advice_for(const struct s3_request *r)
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

int s3_request_perform(struct s3_server *s, struct s3_request *r, struct why *why)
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

void s3_server_clear(struct s3_server *s)
{
    while (s->n_idle)
        curl_easy_cleanup(s->idle[--s->n_idle]);
    secret_clear(&s->access_key);
    secret_clear(&s->secret_key);
    free(s->token_header);
}
