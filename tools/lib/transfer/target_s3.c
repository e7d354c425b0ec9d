/* SPDX-License-Identifier: Apache-2.0 */
/* A target in an S3 bucket. */
#include "tools/lib/transfer/target.h"

#include <stdio.h>
#include <stdlib.h>

#include "base/util/must.h"
#include "base/util/text.h"
#include "tools/lib/transfer/s3_request.h"

#define WORD "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789._-"
/* A page has up to 1000 keys of up to 1 KiB. */
#define PAGE_MAX_BYTES (4u << 20)
/* A page is short or even empty if the server has skipped many deleted keys. The limit of files
 * cannot end a listing of such pages, so they have their own. */
#define SHORT_PAGE_KEYS 100u
#define SHORT_PAGES_MAX 2000u
/* The reply to an upload or a removal is usually empty. */
#define RECEIPT_MAX_BYTES (64u << 10)

struct s3 {
    struct target target;
    struct s3_server server;
};

static struct s3_server *server_of(struct target *t)
{
    return &container_of(t, struct s3, target)->server;
}

/* ---- listings ----
 *
 * libcurl 8.14 signs a '+' in a query as a space, and most of Amazon's continuation tokens have
 * one. A listing therefore continues after its last key. Only a page without keys is
 * continued with its token. If the server then refuses the signature, the listing goes on with
 * version 1 of the request, whose pages always name a key to continue after. */

struct listing {
    char prefix[S3_PREFIX_BYTES + TARGET_KEY_BYTES];
    char after[S3_TEXT_BYTES], token[S3_TEXT_BYTES]; /* The position. A token takes precedence. */
    bool uses_version_1;
};

/* The caller adds the parameters in the order of their names. An empty one is left out. */
static void add_parameter(char query[S3_QUERY_BYTES], const char *name, const char *value)
{
    size_t len = strlen(query);
    char *encoded = curl_easy_escape(NULL, value, 0);
    if (!encoded)
        must_fail();

    if (*value)
        snprintf(query + len, S3_QUERY_BYTES - len, "%s%s=%s", len ? "&" : "", name, encoded);
    curl_free(encoded);
}

static void write_query(const struct listing *l, char query[S3_QUERY_BYTES])
{
    query[0] = '\0';
    if (l->uses_version_1) {
        add_parameter(query, "delimiter", "/"); /* Amazon sends NextMarker only with one. */
        add_parameter(query, "marker", l->after);
        add_parameter(query, "prefix", l->prefix);
        return;
    }

    add_parameter(query, "continuation-token", l->token);
    add_parameter(query, "list-type", "2");
    add_parameter(query, "prefix", l->prefix);
    add_parameter(query, "start-after", *l->token ? "" : l->after);
}

/* Moves the listing beyond the page. Returns false if it would get the same page again. */
static bool advance(struct listing *l, struct s3_page *page)
{
    /* A key with a '+' is not qbd's. The next character, ',', skips only more of such keys. */
    char *plus = strchr(page->last_key, '+');
    if (plus)
        memcpy(plus, ",", 2);

    if (*page->last_key) {
        bool is_new = strcmp(page->last_key, l->after) != 0;
        TEXT_SET(l->after, page->last_key);
        l->token[0] = '\0';
        return is_new;
    }

    bool is_new = !l->uses_version_1 && strcmp(page->token, l->token) != 0;
    TEXT_SET(l->token, page->token);
    return is_new;
}

static int list_page(struct s3_server *s, struct listing *l, target_visit *visit, void *user,
                     struct s3_page *page, struct why *why)
{
    char query[S3_QUERY_BYTES];
    struct s3_request r = {.method = "GET", .query = query, .max_reply_bytes = PAGE_MAX_BYTES};
    write_query(l, query);
    int err = s3_request_perform(s, &r, why);

    if (r.status == 403 && strchr(l->token, '+')) {
        l->uses_version_1 = true;
        write_query(l, query);
        err = s3_request_perform(s, &r, why);
    }

    bool is_valid = !err && s3_xml_page(&r.reply, l->prefix, visit, user, page) &&
                    (page->is_last || advance(l, page));
    free(r.reply.p);
    if (err || is_valid)
        return err;

    why_set(why, "the listing of %s%s is not valid; check AWS_ENDPOINT_URL", s->bucket_url,
            l->prefix);
    return -EIO;
}

static int s3_list(struct target *t, const char *prefix, size_t max_files, target_visit *visit,
                   void *user, struct why *why)
{
    struct listing l = {0};
    struct s3_page page;
    snprintf(l.prefix, sizeof l.prefix, "%s%s", server_of(t)->prefix, prefix);

    for (size_t n_keys = 0, n_short_pages = 0; n_short_pages < SHORT_PAGES_MAX;) {
        int err = list_page(server_of(t), &l, visit, user, &page, why);
        if (err)
            return err;

        n_keys += page.n_keys;
        n_short_pages += page.n_keys < SHORT_PAGE_KEYS;
        if (n_keys > max_files)
            return target_refuse_count(t, prefix, max_files, why);
        if (page.is_last)
            return 0;
    }

    why_set(why, "the listing of %s/%s does not end; check the server", t->name, prefix);
    return -EIO;
}

static void note_exact_key(void *user, const struct target_entry *e)
{
    *(bool *)user |= !e->name[0];
}

/* Asks a listing for one file. Returns 1 if it exists, 0 if not, or a negative errno. */
static int find_in_listing(struct target *t, const char *key, struct why *why)
{
    bool exists = false;
    int err = s3_list(t, key, SHORT_PAGE_KEYS, note_exact_key, &exists, why);
    return err ? err : exists;
}

/* ---- files ---- */

static bool has_error(const struct s3_request *r, long status, const char *code)
{
    return r->status == status && strcmp(r->error.code, code) == 0;
}

static int s3_get(struct target *t, const char *key, size_t max_bytes, struct blob *ret,
                  struct why *why)
{
    struct s3_request r = {.method = "GET", .key = key, .max_reply_bytes = max_bytes};
    if (s3_request_perform(server_of(t), &r, why) == 0) {
        *ret = r.reply;
        return 0;
    }

    free(r.reply.p);
    if (r.is_too_large)
        return target_refuse_size(t, key, max_bytes, why);
    if (has_error(&r, 403, "InvalidObjectState")) {
        why_set(why,
                "%s/%s is archived; bring the target's objects back from the archive, and end the "
                "lifecycle rule that moves them there",
                t->name, key);
        return -TARGET_ARCHIVED;
    }

    /* If the right to list is limited to a prefix, Ceph's RGW denies access to a missing key. */
    struct why ignored;
    bool is_missing = has_error(&r, 404, "NoSuchKey") || (has_error(&r, 403, "AccessDenied") &&
                                                          find_in_listing(t, key, &ignored) == 0);
    return is_missing ? -ENOENT : -EIO;
}

static int s3_put(struct target *t, const char *key, const struct blob *data, enum put_mode mode,
                  struct why *why)
{
    struct s3_request r = {.method = "PUT",
                           .key = key,
                           .body = data,
                           .only_if_new = mode == PUT_NEW,
                           .max_reply_bytes = RECEIPT_MAX_BYTES};
    int err = s3_request_perform(server_of(t), &r, why);
    free(r.reply.p);
    if (r.status != 501 || mode != PUT_NEW)
        return r.status == 412 ? -EEXIST : err;

    /* Backblaze has no conditional writes, so a listing must do. */
    int exists = find_in_listing(t, key, why);
    if (exists != 0)
        return exists < 0 ? exists : -EEXIST;
    return s3_put(t, key, data, PUT_REPLACE, why);
}

static int s3_remove(struct target *t, const char *key, struct why *why)
{
    struct s3_request r = {.method = "DELETE", .key = key, .max_reply_bytes = RECEIPT_MAX_BYTES};
    int err = s3_request_perform(server_of(t), &r, why);
    free(r.reply.p);

    if (!err && r.has_delete_marker)
        t->keeps_versions = true;
    return has_error(&r, 404, "NoSuchKey") ? 0 : err;
}

static int s3_sync(struct target *t, const char *folder, struct why *why)
{
    return 0; /* S3 answers a request when its effect is durable. */
}

static void s3_close(struct target *t)
{
    s3_server_clear(server_of(t));
    free(container_of(t, struct s3, target));
}

/* ---- the configuration ---- */

static const char *variable_or(const char *name, const char *otherwise)
{
    const char *value = getenv(name);
    return value && *value ? value : otherwise;
}

/* Copies the path's parts to s->prefix. It refuses a part that has an invalid character, or has
 * only dots. */
static bool take_prefix(struct s3_server *s, const char *path)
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

static int take_location(struct s3_server *s, const char *url, struct why *why)
{
    /* A file of variables may have the line ends of Windows. */
    char *region = secret_trim(
        strdupa(variable_or("AWS_REGION", variable_or("AWS_DEFAULT_REGION", "us-east-1"))));
    const char *endpoint =
        variable_or("AWS_ENDPOINT_URL_S3", variable_or("AWS_ENDPOINT_URL", NULL));
    const char *server = endpoint ? secret_trim(strdupa(endpoint)) : NULL;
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

    /* Every later error names the URL, and viewers can read those errors. No message here quotes
     * the value, because a wrong one can have a secret in any place. */
    if (strpbrk(server, "@?#"))
        return why_set(why, "AWS_ENDPOINT_URL must not contain credentials or a query; write it as "
                            "https://HOST[:PORT], and set AWS_ACCESS_KEY_ID and "
                            "AWS_SECRET_ACCESS_KEY");

    int len = (int)strnlen(server, 512);
    if ((strncmp(server, "http://", 7) != 0 && strncmp(server, "https://", 8) != 0) || server[len])
        return why_set(why, "AWS_ENDPOINT_URL must be like https://HOST[:PORT]");
    snprintf(s->bucket_url, sizeof s->bucket_url, "%.*s/%.*s/", len - (server[len - 1] == '/'),
             server, n, bucket);
    return 0;
}

/* An unset variable leaves `ret` empty. */
static int take_secret(const char *variable, struct secret *ret, struct why *why)
{
    const char *value = variable_or(variable, NULL);
    if (value && secret_take(variable, value, SECRET_WORD, ret, why) < 0)
        return -1;
    if (value && strpbrk(ret->text, "\r\n"))
        return why_set(why, "%s must not contain a line break", variable);
    return 0;
}

static int take_credentials(struct s3_server *s, const char *url, struct why *why)
{
    SECRET token = {0};
    if (take_secret("AWS_ACCESS_KEY_ID", &s->access_key, why) < 0 ||
        take_secret("AWS_SECRET_ACCESS_KEY", &s->secret_key, why) < 0 ||
        take_secret("AWS_SESSION_TOKEN", &token, why) < 0)
        return -1;

    if (!s->access_key.text || !s->secret_key.text)
        return why_set(why,
                       "%s needs credentials; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or "
                       "run the command as root on a host that has them in " TARGET_ENV_PATH,
                       url);

    if (token.text && asprintf(&s->token_header, "x-amz-security-token: %s", token.text) < 0)
        must_fail();
    return 0;
}

static int take_trust(struct s3_server *s, const char *url, struct why *why)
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
                   url, distro_trust_advice(distro_current()).text);
}

struct target *target_s3_open(const char *url, struct why *why)
{
    static const struct target_ops ops = {s3_get, s3_put, s3_remove, s3_list, s3_sync, s3_close};
    struct s3 *s = must_calloc(1, sizeof *s);
    s->target.ops = &ops;
    TEXT_SET(s->target.name, url);
    pthread_mutex_init(&s->server.lock, NULL);
    if (take_location(&s->server, url, why) < 0 || take_credentials(&s->server, url, why) < 0 ||
        take_trust(&s->server, url, why) < 0) {
        s3_close(&s->target);
        return NULL;
    }
    return &s->target;
}
