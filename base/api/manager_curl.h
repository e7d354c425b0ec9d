/* SPDX-License-Identifier: Apache-2.0 */
/* Sets libcurl up for a request to a manager. The functions are inline, so that only their callers
 * link libcurl. */
#ifndef QBD_BASE_API_MANAGER_CURL_H
#define QBD_BASE_API_MANAGER_CURL_H

#include <curl/curl.h>
#include <openssl/evp.h>
#include <unistd.h>

#include "base/rpc/principal.h"
#include "base/tls/pki_dir.h"
#include "base/uring/name_cache.h"
#include "base/util/parse.h"

/* It must live as long as the transfer. */
struct manager_route {
    char text[ADDRESS_MAX_BYTES + 2];
    char ips[ADDRESS_MAX_BYTES + NAME_IPS_MAX * (NAME_IP_BYTES + 3)];
    struct curl_slist list, ips_list;
};

/* Gives libcurl the addresses of a host name, so that it asks no name server itself. Returns NULL
 * if there are none. libcurl then reports the failure. */
static inline struct curl_slist *manager_curl_resolve(const char *address, struct manager_route *r)
{
    struct host_port parts;
    struct name_ips found;
    if (parse_host_port(address, &parts) < 0 || name_cache_resolve(parts.host, &found) < 0)
        return NULL;

    size_t len = (size_t)snprintf(r->ips, sizeof r->ips, "%s", address);
    unsigned n = 0;
    for (unsigned i = 0; i < found.n; i++) {
        /* An IP address needs no entry, and libcurl refuses one with an interface. */
        const char *ip = found.ip[i];
        if (strcmp(ip, parts.host) != 0 && !strchr(ip, '%'))
            len += (size_t)snprintf(r->ips + len, sizeof r->ips - len,
                                    strchr(ip, ':') ? "%c[%s]" : "%c%s", n++ ? ',' : ':', ip);
    }

    r->ips_list = (struct curl_slist){.data = r->ips};
    return n > 0 ? &r->ips_list : NULL;
}

/* Connects directly to the address, and trusts none of the system's authorities. It blocks like
 * name_cache_resolve(), so the lookup does not count against the time limits of the transfer. */
static inline void manager_curl_route(CURL *curl, const char *address, struct manager_route *r)
{
    snprintf(r->text, sizeof r->text, "::%s", address);
    r->list = (struct curl_slist){.data = r->text};
    curl_easy_setopt(curl, CURLOPT_CONNECT_TO, &r->list);
    curl_easy_setopt(curl, CURLOPT_RESOLVE, manager_curl_resolve(address, r));
    curl_easy_setopt(curl, CURLOPT_PROXY, "");
    curl_easy_setopt(curl, CURLOPT_NOSIGNAL, 1L);
    curl_easy_setopt(curl, CURLOPT_CAPATH, NULL);
    curl_easy_setopt(curl, CURLOPT_CAINFO, NULL);
}

/* Ends a transfer after this time with almost no bytes. A long reply may thus take longer. */
static inline void manager_curl_limit_silence(CURL *curl, long seconds)
{
    curl_easy_setopt(curl, CURLOPT_LOW_SPEED_LIMIT, 512L); /* bytes per second */
    curl_easy_setopt(curl, CURLOPT_LOW_SPEED_TIME, seconds);
}

static inline bool manager_curl_has_operator_key(const char *dir)
{
    return dir && access(pki_path(dir, PKI_OPERATOR_CERT).s, F_OK) == 0 &&
           access(pki_path(dir, PKI_OPERATOR_KEY).s, R_OK) == 0;
}

/* Gives libcurl the CA, a certificate and its key. With `operates`, it prefers the host's operator
 * key, if this user may read it. */
static inline bool manager_curl_credentials(CURL *curl, const char *dir, bool operates,
                                            struct why *why)
{
    operates = operates && manager_curl_has_operator_key(dir);
    const struct {
        CURLoption option;
        const char *name;
    } files[] = {{CURLOPT_CAINFO_BLOB, "ca-cert"},
                 {CURLOPT_SSLCERT_BLOB, operates ? PKI_OPERATOR_CERT : "client-cert"},
                 {CURLOPT_SSLKEY_BLOB, operates ? PKI_OPERATOR_KEY : "client-key"}};

    /* The files are passed as contents, because the directory may belong to another user, and
     * libcurl itself would follow links. */
    for (size_t i = 0; i < ARRAY_LEN(files); i++) {
        char *text = pki_read(dir, files[i].name, why);
        if (!text)
            return false;
        struct curl_blob blob = {text, strlen(text), CURL_BLOB_COPY};
        curl_easy_setopt(curl, files[i].option, &blob);
        pki_text_free(text);
    }
    return true;
}

/* Accepts only the recorded key of the manager on `host`, or those of all managers for NULL,
 * because a removed manager still has a valid certificate. Returns false if no such key is
 * recorded. */
static inline bool manager_curl_pin(CURL *curl, const struct book *book, const char *host)
{
    char pins[1024], base64[48];
    size_t len = 0;
    struct node n;

    for (uint32_t cursor = 0;
         len + 2 * sizeof base64 < sizeof pins && principal_next(book, &cursor, &n);) {
        if (n.principal.role != PRINCIPAL_MANAGER || (host && strcmp(n.name, host) != 0))
            continue;

        EVP_EncodeBlock((unsigned char *)base64, n.principal.key, sizeof n.principal.key);
        len +=
            (size_t)snprintf(pins + len, sizeof pins - len, "%ssha256//%s", len ? ";" : "", base64);
    }

    return len > 0 && curl_easy_setopt(curl, CURLOPT_PINNEDPUBLICKEY, pins) == CURLE_OK;
}

#endif
