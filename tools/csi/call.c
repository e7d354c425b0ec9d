/* SPDX-License-Identifier: Apache-2.0 */
/* A call's memory, status and messages. Nothing is freed before the call ends, so messages may
 * share their parts. */
#include "tools/csi/call_internal.h"

#include <endian.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/util/utf8.h"

struct allocation {
    struct allocation *next;
    size_t bytes;
    max_align_t data[];
};

struct deferred {
    struct deferred *next;
    void (*fn)(void *arg);
    void *arg;
};

/* ---- memory ---- */

void *grpc_alloc(struct grpc_call *call, size_t bytes)
{
    struct allocation *a = bytes < SIZE_MAX / 2 ? calloc(1, sizeof *a + bytes) : NULL;
    if (!a)
        abort();

    a->next = call->allocations;
    a->bytes = bytes;
    call->allocations = a;
    return a->data;
}

void grpc_call_clear(struct grpc_call *call)
{
    while (call->allocations) {
        struct allocation *a = call->allocations;
        call->allocations = a->next;
        free(a);
    }
}

void grpc_defer(struct grpc_call *call, void (*fn)(void *arg), void *arg)
{
    struct deferred *d = grpc_alloc(call, sizeof *d);
    *d = (struct deferred){call->deferred, fn, arg};
    call->deferred = d;
}

/* Returns the length of the longest prefix that is valid UTF-8 and contains no NUL. */
static size_t valid_prefix(const char *text, size_t len)
{
    size_t at = 0, n;
    while (at < len && text[at] && (n = utf8_sequence((const uint8_t *)text + at, len - at)))
        at += n;
    return at;
}

/* Replaces each byte that is not valid UTF-8 with '?', in place. */
static char *make_valid(char *text)
{
    size_t len = strlen(text);
    for (size_t at = 0; (at += valid_prefix(text + at, len - at)) < len;)
        text[at] = '?';
    return text;
}

char *grpc_text(struct grpc_call *call, const char *fmt, ...)
{
    va_list ap;
    va_start(ap, fmt);
    int len = vsnprintf(NULL, 0, fmt, ap);
    va_end(ap);
    assert(len >= 0);

    char *text = grpc_alloc(call, (size_t)len + 1);
    va_start(ap, fmt);
    vsnprintf(text, (size_t)len + 1, fmt, ap);
    va_end(ap);
    return make_valid(text);
}

/* ---- status ---- */

void *grpc_state(const struct grpc_call *call)
{
    return call->state;
}

int grpc_fail(struct grpc_call *call, enum grpc_code code, const char *fmt, ...)
{
    struct why message;
    va_list ap;
    assert(code != GRPC_OK);

    va_start(ap, fmt);
    vsnprintf(message.text, sizeof message.text, fmt, ap);
    va_end(ap);

    call->code = code;
    return why_set(&call->message, "%s", make_valid(message.text));
}

enum grpc_code grpc_code(const struct grpc_call *call)
{
    return call->code;
}

const char *grpc_message(const struct grpc_call *call)
{
    return call->message.text;
}

bool grpc_is_cancelled(const struct grpc_call *call)
{
    return call->cancelled;
}

const char *grpc_code_name(enum grpc_code code)
{
    static const char *const names[] = {
        [GRPC_OK] = "OK",
        [GRPC_CANCELLED] = "CANCELLED",
        [GRPC_INVALID_ARGUMENT] = "INVALID_ARGUMENT",
        [GRPC_DEADLINE_EXCEEDED] = "DEADLINE_EXCEEDED",
        [GRPC_NOT_FOUND] = "NOT_FOUND",
        [GRPC_ALREADY_EXISTS] = "ALREADY_EXISTS",
        [GRPC_PERMISSION_DENIED] = "PERMISSION_DENIED",
        [GRPC_RESOURCE_EXHAUSTED] = "RESOURCE_EXHAUSTED",
        [GRPC_FAILED_PRECONDITION] = "FAILED_PRECONDITION",
        [GRPC_ABORTED] = "ABORTED",
        [GRPC_OUT_OF_RANGE] = "OUT_OF_RANGE",
        [GRPC_UNIMPLEMENTED] = "UNIMPLEMENTED",
        [GRPC_INTERNAL] = "INTERNAL",
        [GRPC_UNAVAILABLE] = "UNAVAILABLE",
        [GRPC_UNAUTHENTICATED] = "UNAUTHENTICATED",
    };
    assert(code < ARRAY_LEN(names) && names[code]);
    return names[code];
}

/* ---- building a response ---- */

static void *member(ProtobufCMessage *m, unsigned offset)
{
    return (char *)m + offset;
}

static void *new_message(struct grpc_call *call, const ProtobufCMessageDescriptor *type)
{
    void *m = grpc_alloc(call, type->sizeof_message);
    protobuf_c_message_init(type, m);
    return m;
}

static const ProtobufCFieldDescriptor *find_field(const ProtobufCMessage *m, const char *name,
                                                  ProtobufCType type)
{
    const ProtobufCFieldDescriptor *f =
        protobuf_c_message_descriptor_get_field_by_name(m->descriptor, name);
    assert(f && f->type == type);
    return f;
}

/* The array doubles whenever its length is a power of two, so it needs no field for its size. */
static void append(struct grpc_call *call, ProtobufCMessage *m, const ProtobufCFieldDescriptor *f,
                   void *item)
{
    size_t *n = member(m, f->quantifier_offset);
    void ***items = member(m, f->offset);
    assert(f->label == PROTOBUF_C_LABEL_REPEATED);

    if ((*n & (*n - 1)) == 0) {
        void **larger = grpc_alloc(call, max_u64(1, 2 * *n) * sizeof *larger);
        if (*n)
            memcpy(larger, *items, *n * sizeof *larger);
        *items = larger;
    }

    (*items)[(*n)++] = item;
}

void *grpc_child(struct grpc_call *call, ProtobufCMessage *m, const char *field)
{
    const ProtobufCFieldDescriptor *f = find_field(m, field, PROTOBUF_C_TYPE_MESSAGE);
    void *child = new_message(call, f->descriptor);
    if (f->label == PROTOBUF_C_LABEL_REPEATED)
        append(call, m, f, child);
    else
        *(void **)member(m, f->offset) = child;

    /* In a oneof, the quantifier holds the id of the selected field. */
    if (f->flags & PROTOBUF_C_FIELD_FLAG_ONEOF)
        *(uint32_t *)member(m, f->quantifier_offset) = f->id;

    return child;
}

void grpc_add_text(struct grpc_call *call, ProtobufCMessage *m, const char *field, const char *text)
{
    append(call, m, find_field(m, field, PROTOBUF_C_TYPE_STRING), grpc_text(call, "%s", text));
}

void grpc_put(struct grpc_call *call, ProtobufCMessage *m, const char *field, const char *key,
              const char *value)
{
    struct grpc_pair *pair = grpc_child(call, m, field);

    assert(pair->base.descriptor->sizeof_message == sizeof *pair);
    pair->key = grpc_text(call, "%s", key);
    pair->value = grpc_text(call, "%s", value);
}

const char *grpc_get(const struct grpc_pair *const *map, size_t n, const char *key)
{
    while (n--) /* Of equal keys, the last one counts. */
        if (strcmp(map[n]->key, key) == 0)
            return map[n]->value;
    return NULL;
}

/* ---- running a call ---- */

int grpc_call_route(struct grpc_call *call, const struct grpc_route *routes, const char *path)
{
    for (const struct grpc_route *r = routes; r->methods; r++) {
        for (const struct grpc_method *m = r->methods; m->name; m++) {
            char known[128];
            snprintf(known, sizeof known, "/%s/%s", m->service->name, m->name);
            if (strcmp(path, known) != 0)
                continue;

            call->method = protobuf_c_service_descriptor_get_method_by_name(m->service, m->name);
            assert(call->method);
            call->handler = m->handler;
            call->state = r->state;
            return 0;
        }
    }

    return grpc_fail(call, GRPC_UNIMPLEMENTED, "this process does not serve the method %s", path);
}

/* protobuf-c neither checks a string nor reports its length. Without this check, a NUL would cut a
 * name or a path short. The length follows from the size of the string's allocation. */
static bool string_is_valid(const char *text)
{
    if (text == protobuf_c_empty_string)
        return true;
    size_t len = container_of(text, struct allocation, data)->bytes - 1;
    return valid_prefix(text, len) == len;
}

/* Checks all strings. It also drops the unknown fields, so that a handler cannot confirm them by
 * returning a part of the request. No type contains itself, which limits the recursion. */
static int check_message(struct grpc_call *call, ProtobufCMessage *m)
{
    m->n_unknown_fields = 0;
    for (unsigned i = 0; i < m->descriptor->n_fields; i++) {
        const ProtobufCFieldDescriptor *f = &m->descriptor->fields[i];
        if (f->type != PROTOBUF_C_TYPE_STRING && f->type != PROTOBUF_C_TYPE_MESSAGE)
            continue;

        void **items = member(m, f->offset);
        size_t n = 1;
        if (f->label == PROTOBUF_C_LABEL_REPEATED) {
            n = *(size_t *)member(m, f->quantifier_offset);
            items = *items;
        } else if (f->flags & PROTOBUF_C_FIELD_FLAG_ONEOF) {
            n = *(uint32_t *)member(m, f->quantifier_offset) == f->id;
        }

        for (size_t k = 0; k < n; k++) {
            if (f->type == PROTOBUF_C_TYPE_STRING && !string_is_valid(items[k]))
                return grpc_fail(call, GRPC_INVALID_ARGUMENT,
                                 "the field %s of %s contains a NUL or is not UTF-8", f->name,
                                 m->descriptor->name);
            if (f->type == PROTOBUF_C_TYPE_MESSAGE && items[k] && check_message(call, items[k]) < 0)
                return -1;
        }
    }

    return 0;
}

static void *allocate(void *call, size_t bytes)
{
    return grpc_alloc(call, bytes);
}

/* The allocator frees nothing, because all memory is freed together with the call. */
static void free_nothing(void *call, void *memory)
{
}

static ProtobufCMessage *decode(struct grpc_call *call)
{
    const ProtobufCMessageDescriptor *type = call->method->input;
    ProtobufCAllocator allocator = {allocate, free_nothing, call};
    ProtobufCMessage *request =
        protobuf_c_message_unpack(type, &allocator, call->request_bytes, call->request);

    if (!request)
        grpc_fail(call, GRPC_INTERNAL, "the request is not a valid %s", type->name);
    return request && check_message(call, request) == 0 ? request : NULL;
}

static void encode(struct grpc_call *call, const ProtobufCMessage *response)
{
    size_t bytes = protobuf_c_message_get_packed_size(response);
    uint32_t length = htobe32((uint32_t)bytes);

    /* The prefix begins with the flag for compression, which stays 0. */
    call->response_bytes = GRPC_PREFIX_BYTES + bytes;
    call->response = grpc_alloc(call, call->response_bytes);
    memcpy(call->response + 1, &length, sizeof length);

    protobuf_c_message_pack(response, call->response + GRPC_PREFIX_BYTES);
    call->code = GRPC_OK; /* The handler may have recovered from a failure. */
}

static void run_deferred(const struct grpc_call *call)
{
    for (const struct deferred *d = call->deferred; d; d = d->next)
        d->fn(d->arg);
}

void grpc_call_run(struct grpc_call *call)
{
    const ProtobufCMessage *request = decode(call);
    if (!request)
        return;

    ProtobufCMessage *response = new_message(call, call->method->output);
    if (call->handler(call, request, response) == 0)
        encode(call, response);
    else if (call->code == GRPC_OK)
        grpc_fail(call, GRPC_INTERNAL, "the call has failed without a reason; report this bug");

    run_deferred(call);
}

void grpc_call_locally(void *state, void (*fn)(struct grpc_call *call, void *arg), void *arg)
{
    struct grpc_call call = {.state = state};
    fn(&call, arg);
    run_deferred(&call);
    grpc_call_clear(&call);
}
