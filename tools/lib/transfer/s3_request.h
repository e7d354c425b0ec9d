/* SPDX-License-Identifier: Apache-2.0 */
/* Sends requests to an S3 server, and repeats them during an outage. Several threads may use a
 * server at the same time.
 *
 * libcurl signs the requests. Version 7.88 signs the URL as it is, so keys must have only
 * characters that need no encoding, and queries must be sorted and encoded. */
#ifndef QBD_TOOLS_LIB_TRANSFER_S3_REQUEST_H
#define QBD_TOOLS_LIB_TRANSFER_S3_REQUEST_H

#include <curl/curl.h>
#include <pthread.h>

#include "base/input/secret.h"
#include "tools/lib/common/distro.h"
#include "tools/lib/transfer/s3_xml.h"
#include "tools/lib/transfer/task.h"

#define S3_PREFIX_BYTES 512u
/* It has room for a prefix and a key or a token, with three bytes for each character. */
#define S3_QUERY_BYTES (4 * S3_TEXT_BYTES + 2048)

struct s3_server {
    char bucket_url[1024];        /* It ends with a slash. */
    char prefix[S3_PREFIX_BYTES]; /* It is empty, or ends with a slash. */
    char signing[96];
    struct secret access_key, secret_key;
    struct distro_trust trust, proxy_trust;
    char *token_header; /* From malloc(), or NULL. */

    /* The remaining fields are private. The owner initializes the lock, and zeroes the others. */
    _Atomic bool has_answered;
    pthread_mutex_t lock; /* It protects the idle handles, which keep their connections open. */
    CURL *idle[TASK_THREADS + 1];
    unsigned n_idle;
};

struct s3_request {
    const char *method, *key, *query; /* It has either a key below the prefix, or a query. */
    const struct blob *body;
    bool only_if_new;
    size_t max_reply_bytes; /* For a success. An error has a limit of its own. */

    /* The result. The status is 0 without a whole reply. The caller frees reply.p. */
    long status;
    struct blob reply;
    struct s3_error error;
    bool is_too_large;      /* The reply was a success with more than max_reply_bytes. */
    bool has_delete_marker; /* The bucket keeps the versions of the key. */

    /* The remaining fields are private. */
    CURL *curl;
    CURLcode result;
    curl_off_t moved_bytes; /* The most of any attempt, because a repetition is no progress. */
    size_t room, header_bytes;
};

/* The request must be safe to repeat. Returns 0 for a status of success, and otherwise -EIO. */
MUST_USE int s3_request_perform(struct s3_server *s, struct s3_request *r, struct why *why);
/* Closes the connections, and frees token_header. */
void s3_server_clear(struct s3_server *s);

#endif
