/* SPDX-License-Identifier: Apache-2.0 */
/* gRPC's framing on top of nghttp2. Each stream carries one call.
 *
 * A stream is freed when nghttp2 has closed it and its handler has returned. These two events come
 * in any order. nghttp2 has at most one response for a stream. */
#include "tools/csi/connection.h"

#include <endian.h>
#include <errno.h>
#include <nghttp2/nghttp2.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/util/list.h"
#include "base/log/log.h"

#define CONTENT_TYPE "application/grpc"

struct grpc_connection {
    nghttp2_session *session;
    const struct grpc_route *routes;
    const struct grpc_transport *transport;
    void *user;
    struct list streams;
};

enum stream_state { STREAM_RECEIVING, STREAM_RUNNING, STREAM_ANSWERED };

struct stream {
    struct grpc_call call;
    struct list link;
    struct grpc_connection *connection; /* NULL after the stream was closed. */
    int32_t id;
    enum stream_state state;
    bool is_post, is_grpc;
    char path[128]; /* A longer path is cut, and then names no method. */
    uint8_t prefix[GRPC_PREFIX_BYTES];
    size_t prefix_received, request_received, response_sent;
};

static void stream_free(struct stream *s)
{
    grpc_call_clear(&s->call);
    free(s);
}

static void close_stream(struct stream *s)
{
    list_remove(&s->link);
    s->connection = NULL;
    s->call.cancelled = true;

    /* A running handler still uses the call, so grpc_connection_reply() frees the stream. */
    if (s->state != STREAM_RUNNING)
        stream_free(s);
}

/* ---- responses ---- */

static nghttp2_nv header(const char *name, const char *value)
{
    return (nghttp2_nv){(uint8_t *)name, (uint8_t *)value, strlen(name), strlen(value), 0};
}

/* Encodes a text for the header grpc-message. HTTP/2 allows no space at either end of a value. */
static const char *percent_encode(struct grpc_call *call, const char *text)
{
    char *encoded = grpc_alloc(call, 3 * strlen(text) + 1), *to = encoded;
    for (const char *p = text; *p; p++) {
        uint8_t c = (uint8_t)*p;
        bool is_outer_space = c == ' ' && (p == text || !p[1]);
        bool is_printable = c >= ' ' && c <= '~';
        if (!is_printable || c == '%' || is_outer_space)
            to += sprintf(to, "%%%02X", c);
        else
            *to++ = *p;
    }
    return encoded;
}

/* nghttp2 calls this for each piece of the response's body. */
static ssize_t read_response(nghttp2_session *session, int32_t id, uint8_t *to, size_t capacity,
                             uint32_t *flags, nghttp2_data_source *source, void *user)
{
    struct stream *s = source->ptr;
    size_t n = min_u64(capacity, s->call.response_bytes - s->response_sent);
    memcpy(to, s->call.response + s->response_sent, n);
    s->response_sent += n;

    if (s->response_sent == s->call.response_bytes) {
        nghttp2_nv trailer = header("grpc-status", "0");

        /* The data ends here, but the stream must stay open for the trailer with the status. */
        *flags |= NGHTTP2_DATA_FLAG_EOF | NGHTTP2_DATA_FLAG_NO_END_STREAM;
        if (nghttp2_submit_trailer(session, id, &trailer, 1) != 0)
            return NGHTTP2_ERR_TEMPORAL_CALLBACK_FAILURE;
    }
    return (ssize_t)n;
}

/* A success has headers, the message and a trailer. A failure has only headers. */
static void submit_response(struct stream *s)
{
    struct grpc_call *call = &s->call;
    nghttp2_session *session = s->connection->session;
    nghttp2_data_provider body = {.source.ptr = s, .read_callback = read_response};

    const char *http_status = "200";
    if (!s->is_post)
        http_status = "405";
    else if (!s->is_grpc)
        http_status = "415";

    nghttp2_nv headers[4] = {
        header(":status", http_status),
        header("content-type", CONTENT_TYPE),
    };
    size_t n = 2;
    if (!call->response) {
        headers[n++] = header("grpc-status", grpc_text(call, "%d", (int)call->code));
        headers[n++] = header("grpc-message", percent_encode(call, call->message.text));
    }

    if (nghttp2_submit_response(session, s->id, headers, n, call->response ? &body : NULL) != 0)
        nghttp2_submit_rst_stream(session, NGHTTP2_FLAG_NONE, s->id, NGHTTP2_INTERNAL_ERROR);
}

void grpc_connection_reply(struct grpc_call *call)
{
    struct stream *s = container_of(call, struct stream, call);
    assert(s->state != STREAM_ANSWERED && (call->code == GRPC_OK) == (call->response != NULL));
    s->state = STREAM_ANSWERED;

    if (call->code != GRPC_OK)
        log_warning("%s has failed with %s: %s", call->method ? call->method->name : "a call",
                    grpc_code_name(call->code), call->message.text);

    if (s->connection)
        submit_response(s);
    else
        stream_free(s);
}

/* ---- requests ---- */

/* Returns the stream if it still waits for a part of its request. */
static struct stream *receiving_stream(nghttp2_session *session, int32_t id)
{
    struct stream *s = nghttp2_session_get_stream_user_data(session, id);
    return s && s->state == STREAM_RECEIVING ? s : NULL;
}

static bool begins_request(const nghttp2_frame *frame)
{
    return frame->hd.type == NGHTTP2_HEADERS && frame->headers.cat == NGHTTP2_HCAT_REQUEST;
}

static int on_begin_headers(nghttp2_session *session, const nghttp2_frame *frame, void *user)
{
    if (!begins_request(frame))
        return 0;

    struct stream *s = calloc(1, sizeof *s);
    if (!s || nghttp2_session_set_stream_user_data(session, frame->hd.stream_id, s) != 0) {
        free(s);
        return NGHTTP2_ERR_TEMPORAL_CALLBACK_FAILURE;
    }

    s->connection = user;
    s->id = frame->hd.stream_id;
    list_push_back(&s->connection->streams, &s->link);
    return 0;
}

static bool is_grpc_type(const char *type)
{
    size_t len = strcspn(type, ";");
    return (len == strlen(CONTENT_TYPE) || len == strlen(CONTENT_TYPE "+proto")) &&
           strncasecmp(type, CONTENT_TYPE "+proto", len) == 0;
}

/* The header grpc-timeout needs no code, because a client resets the stream at its deadline. */
static int on_header(nghttp2_session *session, const nghttp2_frame *frame,
                     const uint8_t *name_bytes, size_t name_len, const uint8_t *value_bytes,
                     size_t value_len, uint8_t flags, void *user)
{
    struct stream *s = receiving_stream(session, frame->hd.stream_id);
    const char *name = (const char *)name_bytes, *value = (const char *)value_bytes;
    if (!s || !begins_request(frame))
        return 0;

    /* A NUL would cut the text short, so such a header is ignored. */
    if (strlen(name) != name_len || strlen(value) != value_len)
        return 0;

    if (strcmp(name, ":method") == 0)
        s->is_post = strcmp(value, "POST") == 0;
    else if (strcmp(name, ":path") == 0)
        snprintf(s->path, sizeof s->path, "%s", value);
    else if (strcmp(name, "content-type") == 0)
        s->is_grpc = is_grpc_type(value);
    return 0;
}

/* The next four functions return 0, or -1 after grpc_fail(). */

static int take_headers(struct stream *s)
{
    if (!s->is_post || !s->is_grpc)
        return grpc_fail(&s->call, GRPC_INTERNAL,
                         "a request must have the method POST and the type " CONTENT_TYPE);
    return grpc_call_route(&s->call, s->connection->routes, s->path);
}

static int take_prefix(struct stream *s)
{
    uint32_t length;
    memcpy(&length, s->prefix + 1, sizeof length);
    length = be32toh(length);

    if (s->prefix[0] != 0)
        return grpc_fail(&s->call, GRPC_UNIMPLEMENTED, "compressed requests are not supported");
    if (length > GRPC_REQUEST_MAX_BYTES)
        return grpc_fail(&s->call, GRPC_RESOURCE_EXHAUSTED,
                         "the request has %u bytes, but the limit is %u", length,
                         GRPC_REQUEST_MAX_BYTES);

    s->call.request = grpc_alloc(&s->call, length);
    s->call.request_bytes = length;
    return 0;
}

static int take_data(struct stream *s, const uint8_t *data, size_t len)
{
    /* The prefix may arrive in pieces. Once it is complete, the request gets its buffer. */
    for (; len > 0 && !s->call.request; len--) {
        s->prefix[s->prefix_received++] = *data++;
        if (s->prefix_received == GRPC_PREFIX_BYTES && take_prefix(s) < 0)
            return -1;
    }

    if (len > s->call.request_bytes - s->request_received)
        return grpc_fail(&s->call, GRPC_INTERNAL, "the request has more than one message");

    if (len > 0)
        memcpy(s->call.request + s->request_received, data, len);
    s->request_received += len;
    return 0;
}

static int take_end(struct stream *s)
{
    struct grpc_connection *c = s->connection;
    if (!s->call.request || s->request_received < s->call.request_bytes)
        return grpc_fail(&s->call, GRPC_INTERNAL, "the request has no complete message");

    s->state = STREAM_RUNNING;
    return c->transport->start(c->user, &s->call);
}

static int on_data(nghttp2_session *session, uint8_t flags, int32_t id, const uint8_t *data,
                   size_t len, void *user)
{
    struct stream *s = receiving_stream(session, id);
    if (s && take_data(s, data, len) < 0)
        grpc_connection_reply(&s->call);
    return 0;
}

static bool ends_stream(const nghttp2_frame *frame)
{
    return (frame->hd.type == NGHTTP2_HEADERS || frame->hd.type == NGHTTP2_DATA) &&
           (frame->hd.flags & NGHTTP2_FLAG_END_STREAM);
}

static int on_frame_received(nghttp2_session *session, const nghttp2_frame *frame, void *user)
{
    struct stream *s = receiving_stream(session, frame->hd.stream_id);
    if (!s)
        return 0;

    bool has_failed = begins_request(frame) && take_headers(s) < 0;
    if (!has_failed && ends_stream(frame))
        has_failed = take_end(s) < 0;

    if (has_failed)
        grpc_connection_reply(&s->call);
    return 0;
}

/* After an early refusal, the client must stop sending the rest of its request. */
static int on_frame_sent(nghttp2_session *session, const nghttp2_frame *frame, void *user)
{
    int32_t id = frame->hd.stream_id;
    if (ends_stream(frame) && nghttp2_session_get_stream_remote_close(session, id) == 0)
        nghttp2_submit_rst_stream(session, NGHTTP2_FLAG_NONE, id, NGHTTP2_NO_ERROR);
    return 0;
}

static int on_stream_closed(nghttp2_session *session, int32_t id, uint32_t error, void *user)
{
    struct stream *s = nghttp2_session_get_stream_user_data(session, id);
    if (s) {
        nghttp2_session_set_stream_user_data(session, id, NULL);
        close_stream(s);
    }
    return 0;
}

/* ---- the connection ---- */

static ssize_t on_send(nghttp2_session *session, const uint8_t *bytes, size_t len, int flags,
                       void *user)
{
    struct grpc_connection *c = user;
    ssize_t n = c->transport->send(c->user, bytes, len);
    if (n >= 0)
        return n;
    return n == -EAGAIN ? NGHTTP2_ERR_WOULDBLOCK : NGHTTP2_ERR_CALLBACK_FAILURE;
}

struct grpc_connection *grpc_connection_new(const struct grpc_route *routes,
                                            const struct grpc_transport *transport, void *user)
{
    struct grpc_connection *c = malloc(sizeof *c);
    nghttp2_settings_entry limit = {NGHTTP2_SETTINGS_MAX_CONCURRENT_STREAMS, GRPC_STREAMS_MAX};
    nghttp2_session_callbacks *callbacks;
    nghttp2_option *option;
    if (!c || nghttp2_session_callbacks_new(&callbacks) != 0 || nghttp2_option_new(&option) != 0)
        abort();

    *c = (struct grpc_connection){.routes = routes, .transport = transport, .user = user};
    list_init(&c->streams);

    nghttp2_session_callbacks_set_send_callback(callbacks, on_send);
    nghttp2_session_callbacks_set_on_begin_headers_callback(callbacks, on_begin_headers);
    nghttp2_session_callbacks_set_on_header_callback(callbacks, on_header);
    nghttp2_session_callbacks_set_on_data_chunk_recv_callback(callbacks, on_data);
    nghttp2_session_callbacks_set_on_frame_recv_callback(callbacks, on_frame_received);
    nghttp2_session_callbacks_set_on_frame_send_callback(callbacks, on_frame_sent);
    nghttp2_session_callbacks_set_on_stream_close_callback(callbacks, on_stream_closed);

    /* Some clients send the socket's path as :authority, which the rules of HTTP do not allow. */
    nghttp2_option_set_no_http_messaging(option, 1);
    nghttp2_option_set_no_closed_streams(option, 1);

    if (nghttp2_session_server_new2(&c->session, callbacks, c, option) != 0 ||
        nghttp2_submit_settings(c->session, NGHTTP2_FLAG_NONE, &limit, 1) != 0)
        abort();

    nghttp2_option_del(option);
    nghttp2_session_callbacks_del(callbacks);
    return c;
}

void grpc_connection_free(struct grpc_connection *c)
{
    nghttp2_session_del(c->session); /* It does not report the streams as closed. */
    list_for_each_safe(link, &c->streams)
        close_stream(container_of(link, struct stream, link));
    free(c);
}

bool grpc_connection_receive(struct grpc_connection *c, const uint8_t *bytes, size_t len)
{
    ssize_t n = nghttp2_session_mem_recv(c->session, bytes, len);
    if (n < 0)
        log_warning("a client was disconnected for an HTTP/2 error: %s", nghttp2_strerror((int)n));
    return n >= 0;
}

bool grpc_connection_flush(struct grpc_connection *c)
{
    return nghttp2_session_send(c->session) == 0 &&
           (nghttp2_session_want_read(c->session) || nghttp2_session_want_write(c->session));
}

bool grpc_connection_has_output(const struct grpc_connection *c)
{
    return nghttp2_session_want_write(c->session);
}

void grpc_connection_stop(struct grpc_connection *c)
{
    int32_t last = nghttp2_session_get_last_proc_stream_id(c->session);
    nghttp2_submit_goaway(c->session, NGHTTP2_FLAG_NONE, last, NGHTTP2_NO_ERROR, NULL, 0);
    list_for_each(link, &c->streams)
        container_of(link, struct stream, link)->call.cancelled = true;
}
