/* SPDX-License-Identifier: Apache-2.0 */
/* The gRPC server of qbd-csi, with a handler for every method of the protocol.
 *
 * An input whose first byte is odd is one request: a byte that selects the method, and a protobuf
 * message. Any other input is what a client sends after its preface. Its first byte has the flags
 * of enum behavior. */
#include <errno.h>
#include <nghttp2/nghttp2.h>

#include "base/log/log.h"
#include "base/util/utf8.h"
#include "tests/fuzz/fuzz.h"
#include "tools/csi/connection.h"
#include "tools/csi/registration.pb-c.h"
#include "tools/csi/service.h"

#define FRAME_HEADER_BYTES 9u
#define PENDING_MAX 4u

enum behavior {
    ONE_REQUEST = 1,
    SMALL_READS = 2,
    SLOW_CLIENT = 4,   /* Every second send fails, and the others are short. */
    SLOW_HANDLERS = 8, /* Calls end after the whole input. */
    FREE_EARLY = 16,   /* The connection ends before its calls. */
    STOP_HALFWAY = 32,
};

struct peer {
    uint8_t behavior;
    unsigned sends, n_pending;
    struct grpc_call *pending[PENDING_MAX];
    FILE *output;
};

static struct grpc_method methods[64];
static size_t n_methods;
static const struct grpc_route routes[] = {{methods, NULL}, {0}};

/* ---- handlers ---- */

static void check_text(const char *text)
{
    uint64_t volume;
    struct uuid snapshot;
    size_t len = strlen(text);
    for (size_t at = 0, n; at < len; at += n)
        MUST((n = utf8_sequence((const uint8_t *)text + at, len - at)) > 0);
    if (csi_volume_id_parse(text) || csi_snapshot_id_parse(text, &volume, &snapshot))
        MUST(text[0] != '0' && strspn(text, "0123456789abcdef@") == len);
}

/* Reads every part of a request, as the real handlers may. Returns its last text. */
static const char *visit(const ProtobufCMessage *m, const char *last)
{
    struct csi_access access;
    struct why why;
    if (m->descriptor == &csi__v1__volume_capability__descriptor &&
        csi_access_parse((const Csi__V1__VolumeCapability *)m, &access, &why) == 0)
        MUST((access.block || access.read_only || !access.shared) && strlen(access.fs_type) <= 4);
    for (unsigned i = 0; i < m->descriptor->n_fields; i++) {
        const ProtobufCFieldDescriptor *f = &m->descriptor->fields[i];
        const void *quantifier = (const char *)m + f->quantifier_offset;
        void *const *items = (const void *)((const char *)m + f->offset);
        bool repeated = f->label == PROTOBUF_C_LABEL_REPEATED;
        bool oneof = f->flags & PROTOBUF_C_FIELD_FLAG_ONEOF;
        size_t n = repeated ? *(const size_t *)quantifier
                            : !oneof || *(const uint32_t *)quantifier == f->id;
        for (size_t k = 0; k < n; k++) {
            if (f->type != PROTOBUF_C_TYPE_STRING && f->type != PROTOBUF_C_TYPE_MESSAGE)
                break;
            const void *item = repeated ? ((void *const *)*items)[k] : *items;
            MUST(item || (f->type == PROTOBUF_C_TYPE_MESSAGE && !repeated && !oneof));
            if (f->type == PROTOBUF_C_TYPE_STRING)
                check_text(last = item);
            else if (item)
                last = visit(item, last);
        }
    }
    return last;
}

static int handle(struct grpc_call *call, const void *request, void *response)
{
    const char *text = visit(request, "");
    if (csi_lock(call, "%s", text) < 0)
        MUST(!"an earlier call has kept its lock");
    if (call->method->output == &csi__v1__list_volumes_response__descriptor)
        ((Csi__V1__ListVolumesResponse *)response)->next_token = grpc_text(call, "%20000s", text);
    else if (strlen(text) % 2)
        return grpc_fail(call, GRPC_NOT_FOUND, "%s", text);
    return 0;
}

static void ignore_log(void *user, enum log_level level, const char *text)
{
}

static void set_up(void)
{
    const ProtobufCServiceDescriptor *services[] = {
        &csi__v1__identity__descriptor, &csi__v1__controller__descriptor,
        &csi__v1__node__descriptor, &pluginregistration__registration__descriptor};
    log_set_sink(ignore_log, NULL);
    for (size_t i = 0; i < ARRAY_LEN(services); i++)
        for (unsigned k = 0; k < services[i]->n_methods; k++)
            methods[n_methods++] =
                (struct grpc_method){services[i], services[i]->methods[k].name, handle};
    MUST(n_methods < ARRAY_LEN(methods));
}

static void run_request(struct input *in)
{
    const struct grpc_method *m = &methods[input_byte(in) % n_methods];
    struct grpc_call call = {.request_bytes = in->left};
    call.request = grpc_alloc(&call, call.request_bytes);
    input_take(in, call.request, call.request_bytes);
    const char *path = grpc_text(&call, "/%s/%s", m->service->name, m->name);
    MUST(grpc_call_route(&call, routes, path) == 0);
    grpc_call_run(&call);
    MUST((call.code == GRPC_OK) == (call.response != NULL));
    check_text(grpc_message(&call));
    grpc_call_clear(&call);
}

/* ---- what the server has sent ---- */

/* Returns true if the headers have a status. */
static bool check_headers(nghttp2_hd_inflater *inflater, const uint8_t *p, size_t len)
{
    bool has_status = false;
    for (int flags = 0; !(flags & NGHTTP2_HD_INFLATE_FINAL);) {
        nghttp2_nv nv;
        ssize_t n = nghttp2_hd_inflate_hd2(inflater, &nv, &flags, p, len, 1);
        MUST(n >= 0);
        p += n;
        len -= (size_t)n;
        if (!(flags & NGHTTP2_HD_INFLATE_EMIT))
            continue;
        has_status |= strcmp((char *)nv.name, "grpc-status") == 0;
        MUST(nghttp2_check_header_value_rfc9113(nv.value, nv.valuelen));
        for (size_t i = 0; i < nv.valuelen; i++)
            MUST(nv.value[i] >= ' ' && nv.value[i] <= '~');
    }
    nghttp2_hd_inflate_end_headers(inflater);
    return has_status;
}

/* Each response ends once, with a status. The last frame may be incomplete. */
static void check_output(const uint8_t *p, size_t size)
{
    nghttp2_hd_inflater *inflater;
    uint32_t *ended = calloc(size / FRAME_HEADER_BYTES + 1, sizeof *ended);
    size_t n_ended = 0;
    MUST(ended && nghttp2_hd_inflate_new(&inflater) == 0);
    for (size_t len; size >= FRAME_HEADER_BYTES; p += len, size -= len) {
        len = FRAME_HEADER_BYTES + (size_t)(p[0] << 16 | p[1] << 8 | p[2]);
        if (len > size)
            break;
        if (p[3] != NGHTTP2_HEADERS && p[3] != NGHTTP2_DATA)
            continue;
        uint32_t stream = (uint32_t)(p[5] << 24 | p[6] << 16 | p[7] << 8 | p[8]);
        bool has_status = p[3] == NGHTTP2_HEADERS &&
                          check_headers(inflater, p + FRAME_HEADER_BYTES, len - FRAME_HEADER_BYTES);
        MUST(has_status == (p[4] & NGHTTP2_FLAG_END_STREAM));
        for (size_t i = 0; i < n_ended; i++)
            MUST(ended[i] != stream);
        if (has_status)
            ended[n_ended++] = stream;
    }
    nghttp2_hd_inflate_del(inflater);
    free(ended);
}

/* ---- the transport ---- */

static ssize_t send_bytes(void *user, const uint8_t *bytes, size_t len)
{
    struct peer *peer = user;
    if (peer->behavior & SLOW_CLIENT) {
        if (peer->sends++ % 2)
            return -EAGAIN;
        len = min_u64(len, 20);
    }
    return (ssize_t)fwrite(bytes, 1, len, peer->output);
}

static int start_call(void *user, struct grpc_call *call)
{
    struct peer *peer = user;
    if (peer->n_pending == PENDING_MAX)
        return grpc_fail(call, GRPC_UNAVAILABLE, "too many calls");
    peer->pending[peer->n_pending++] = call;
    return 0;
}

static void finish_calls(struct peer *peer)
{
    while (peer->n_pending > 0) {
        struct grpc_call *call = peer->pending[--peer->n_pending];
        grpc_call_run(call);
        grpc_connection_reply(call);
    }
}

static void run_connection(struct input *in, uint8_t behavior)
{
    static const struct grpc_transport transport = {send_bytes, start_call};
    char *output;
    size_t output_bytes, half = behavior & STOP_HALFWAY ? in->left / 2 : 0;
    struct peer peer = {.behavior = behavior, .output = open_memstream(&output, &output_bytes)};
    struct grpc_connection *c = grpc_connection_new(routes, &transport, &peer);
    bool open =
        grpc_connection_receive(c, (const uint8_t *)NGHTTP2_CLIENT_MAGIC, NGHTTP2_CLIENT_MAGIC_LEN);
    MUST(open && peer.output);
    while (open && in->left > 0) {
        uint8_t part[100];
        size_t n = min_u64(in->left, behavior & SMALL_READS ? 3 : sizeof part);
        input_take(in, part, n);
        open = grpc_connection_receive(c, part, n);
        if (in->left < half) {
            grpc_connection_stop(c);
            half = 0;
        }
        if (!(behavior & SLOW_HANDLERS))
            finish_calls(&peer);
        open = open && grpc_connection_flush(c);
    }
    if (open && !(behavior & FREE_EARLY)) {
        finish_calls(&peer);
        /* Output that never ends would keep the server's loop spinning. */
        while (grpc_connection_has_output(c) && grpc_connection_flush(c))
            ;
    }
    grpc_connection_free(c);
    for (unsigned i = 0; i < peer.n_pending; i++)
        MUST(grpc_is_cancelled(peer.pending[i]));
    finish_calls(&peer);
    fclose(peer.output);
    check_output((const uint8_t *)output, output_bytes);
    free(output);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct input in = {data, size};
    uint8_t behavior = input_byte(&in);
    if (n_methods == 0)
        set_up();
    if (behavior & ONE_REQUEST)
        run_request(&in);
    else
        run_connection(&in, behavior);
    return 0;
}
