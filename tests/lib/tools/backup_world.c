/* SPDX-License-Identifier: Apache-2.0 */
/* See backup_world.h. */
#include "tests/lib/tools/backup_world.h"

#include <fnmatch.h>
#include <stdlib.h>

#include "base/util/bits.h"
#include "base/util/json.h"
#include "base/util/must.h"
#include "base/util/text.h"
#include "tools/lib/transfer/export.h"
#include "tools/lib/transfer/task.h"
#include "tools/backup/snapshot.h"

/* Declares fake_NAME(), which the linker's --wrap puts in place of NAME(). */
#define WRAP(name) __typeof__(name) fake_##name __asm__("__wrap_" #name)
WRAP(book_cluster);
WRAP(cluster_call);
WRAP(cluster_open);
WRAP(cluster_refresh);
WRAP(export_flush);
WRAP(export_offers_bitmap);
WRAP(export_read);
WRAP(export_status);
WRAP(export_write);
WRAP(export_zero);
WRAP(snapshot_take);
WRAP(target_dir_open);
WRAP(task_run);
WRAP(task_retry_after);

#define REGION_DATA_BLOCKS (WORLD_BLOCKS / 2)
#define FORMAT_INTO(text, format)                  \
    do {                                           \
        va_list ap;                                \
        va_start(ap, format);                      \
        vsnprintf(text, sizeof(text), format, ap); \
        va_end(ap);                                \
    } while (0)

struct world world;
struct plan plan;
char world_output[8192];
static struct world at_fault;

/* ---- commands ---- */

int fake_task_run(uint64_t n, task_step *step, void *user, struct why *why)
{
    for (uint64_t i = 0; i < n; i++)
        if (step(user, i, 0, why) < 0)
            return -1;
    return 0;
}

/* A command that has to wait is interrupted instead. */
int fake_task_retry_after(uint64_t ms, uint64_t began_ms, const char *reason, struct why *why)
{
    return why_set(why, "interrupted");
}

int world_run(const char *words, ...)
{
    char line[256], name[] = "qbd backup", *argv[16] = {name};
    int argc = 1;
    FILE *out = stdout, *err = stderr;
    FORMAT_INTO(line, words);
    for (char *rest = line; rest;)
        argv[argc++] = strsep(&rest, " ");
    world.now_s++;
    stdout = stderr = fmemopen(world_output, sizeof world_output, "w+");
    int status = command_backup(argc, argv);
    fclose(stdout);
    stdout = out;
    stderr = err;
    if (plan.n_operations <= plan.at || plan.fault >= FAULT_DELAY)
        return status;
    if (plan.fault == FAULT_KILL) {
        world = at_fault;
        status = 137;
    }
    plan.fault = FAULT_NONE;
    return status;
}

/* ---- the target ---- */

struct file *world_find(const char *pattern, ...)
{
    char text[TARGET_KEY_BYTES];
    FORMAT_INTO(text, pattern);
    for (struct file *f = world.file; f < world.file + WORLD_FILES; f++)
        if (fnmatch(text, f->key, 0) == 0)
            return f;
    return NULL;
}

static struct file *find_file(const char *key)
{
    for (struct file *f = world.file; f < world.file + WORLD_FILES; f++)
        if (strcmp(key, f->key) == 0)
            return f;
    return NULL;
}

/* Returns the fault of this operation. */
static enum fault begin(enum operation op, struct why *why)
{
    unsigned n = plan.n_operations++;
    if (n < WORLD_OPERATIONS)
        plan.operation[n] = op;
    why_set(why, "operation %u has failed", n);
    if (!plan.fault || n < plan.at || (n > plan.at && plan.fault < FAULT_KILL))
        return FAULT_NONE;
    if (n == plan.at)
        at_fault = world;
    switch (plan.fault) {
    case FAULT_INTERLUDE:
        plan.interlude();
        return FAULT_NONE;
    case FAULT_KILL:
    case FAULT_HANG:
        return n == plan.at && (op == OP_PUT || op == OP_REMOVE) ? FAULT_LOSE_REPLY : FAULT_REFUSE;
    case FAULT_VANISH:
        return op == OP_GET || op == OP_LIST ? FAULT_OMIT : FAULT_NONE;
    case FAULT_FULL:
        return op == OP_PUT ? FAULT_REFUSE : FAULT_NONE;
    case FAULT_NO_REMOVE:
        return op == OP_REMOVE ? FAULT_REFUSE : FAULT_NONE;
    default:
        return plan.fault;
    }
}

static int result_of(enum fault fault)
{
    return fault == FAULT_REFUSE || fault == FAULT_LOSE_REPLY ? -EIO : 0;
}

static size_t copy_data(uint8_t *to, const uint8_t *from, size_t len, enum fault fault)
{
    if (len == 0)
        return 0;
    memcpy(to, from, len);
    to[len / 2] ^= fault == FAULT_LIE;
    return fault == FAULT_TRUNCATE ? len / 2 : len;
}

static int memory_get(struct target *t, const char *key, size_t max_bytes, struct blob *ret,
                      struct why *why)
{
    enum fault fault = begin(OP_GET, why);
    const struct file *f = find_file(key);
    if (result_of(fault) < 0)
        return -EIO;
    if (!f || fault == FAULT_OMIT)
        return -ENOENT;
    ret->p = must_realloc(NULL, f->len + 1);
    ret->len = copy_data(ret->p, f->data, f->len, fault);
    return 0;
}

static int memory_put(struct target *t, const char *key, const struct blob *data,
                      enum put_mode mode, struct why *why)
{
    enum fault fault = begin(OP_PUT, why);
    struct file *f = find_file(key);
    if (fault == FAULT_REFUSE || fault == FAULT_OMIT)
        return result_of(fault);
    if (f && mode == PUT_NEW)
        return -EEXIST;
    f = f ? f : find_file("");
    assert(f && data->len <= sizeof f->data);
    TEXT_SET(f->key, key);
    f->len = copy_data(f->data, data->p, data->len, fault);
    f->modified_s = world.now_s;
    plan.has_spoiled_object |= fault == FAULT_LIE && strstr(key, "objects/");
    return result_of(fault);
}

static int memory_remove(struct target *t, const char *key, struct why *why)
{
    enum fault fault = begin(OP_REMOVE, why);
    struct file *f = find_file(key);
    if (f && fault != FAULT_REFUSE && fault != FAULT_OMIT)
        f->key[0] = '\0';
    return result_of(fault);
}

static int memory_list(struct target *t, const char *prefix, size_t max_files, target_visit *visit,
                       void *user, struct why *why)
{
    enum fault fault = begin(OP_LIST, why);
    const struct world *w = fault == FAULT_DELAY && !strstr(prefix, "locks/") ? &at_fault : &world;
    size_t len = strlen(prefix), n = 0;
    bool lists_manifests = strstr(prefix, "backups/") || strstr(prefix, "copies/");
    size_t digit = lists_manifests && strchr(prefix, '.') ? 0 : 17;

    for (const struct file *f = w->file; f < w->file + WORLD_FILES; f++) {
        char name[TARGET_KEY_BYTES];
        struct target_entry e = {name, f->len, f->modified_s, false};
        if (strncmp(f->key, prefix, len) != 0 || fault == FAULT_OMIT || fault == FAULT_REFUSE ||
            (fault == FAULT_TRUNCATE && n++ > 0) ||
            (fault == FAULT_HIDE && strstr(f->key, w->snapshot[w->n_snapshots - 1].id)))
            continue;
        TEXT_SET(name, f->key + len);
        if (fault == FAULT_LIE) {
            visit(user, &(struct target_entry){name, f->len + 1, INT32_MAX, false});
            name[digit] = 'f'; /* In the name of a manifest, this digit makes it the newest. */
        }
        plan.n_listed_manifests += lists_manifests;
        visit(user, &e);
    }
    return result_of(fault);
}

static int memory_sync(struct target *t, const char *folder, struct why *why)
{
    return result_of(begin(OP_SYNC, why));
}

static void memory_close(struct target *t)
{
}

struct target *fake_target_dir_open(const char *path, struct why *why)
{
    static const struct target_ops ops = {memory_get,  memory_put,  memory_remove,
                                          memory_list, memory_sync, memory_close};
    static struct target target = {.ops = &ops, .name = "T"};
    return &target;
}

/* ---- the managers ---- */

const struct uuid *fake_book_cluster(const struct book *b)
{
    static struct uuid id; /* It is random, so that two runs of the test share no lock. */
    if (uuid_is_zero(&id))
        command_random_uuid(&id);
    memcpy(&id, &world.cluster, 1);
    return &id;
}

int fake_cluster_open(struct cluster_handle *c, const struct cluster_option *o, struct why *why)
{
    TEXT_SET(c->host_dir, "/dev/null");
    TEXT_SET(c->tls, "."); /* Only the locks use it. */
    return 0;
}

void fake_cluster_refresh(struct cluster_handle *c)
{
}

struct world_snapshot *world_take_snapshot(const char *name)
{
    struct uuid id;
    assert(world.n_snapshots < ARRAY_LEN(world.snapshot));
    struct world_snapshot *s = &world.snapshot[world.n_snapshots++];
    *s = (struct world_snapshot){
        .state = "live", .position = ++world.position, .year = world.year, .image = world.volume};
    command_random_uuid(&id);
    TEXT_SET(s->id, HEX(id).s);
    TEXT_SET(s->name, name);
    return s;
}

json_t *fake_snapshot_take(struct cluster_handle *c, const char *volume_id, const char *name,
                           const struct uuid *id, bool freeze, struct why *why)
{
    struct world_snapshot *s = world_take_snapshot(name);
    TEXT_SET(s->id, HEX(*id).s);
    return json_object();
}

/* The text contains the snapshot's id or its name. */
static struct world_snapshot *find_snapshot(const char *text)
{
    for (struct world_snapshot *s = world.snapshot; s < world.snapshot + world.n_snapshots; s++)
        if (s->state && (strstr(text, s->id) || strstr(text, s->name)))
            return s;
    return NULL;
}

static json_t *describe(const struct world_snapshot *s)
{
    return json_pack("{ss ss ss si sI so}", "id", s->id, "name", s->name, "state", s->state,
                     "position", s->position, "size_bytes",
                     (json_int_t)MAP_BYTES + (json_int_t)REGION_DATA_BLOCKS * BLOCK_SIZE,
                     "created_at", json_sprintf("%d-01-01T00:00:00Z", 2000 + s->year));
}

/* The path has the id of the newer snapshot, and its query has that of the older one. */
static json_t *answer_for_changes(const char *path)
{
    char front[256];
    snprintf(front, sizeof front, "%.*s", (int)strcspn(path, "?"), path);
    const struct world_snapshot *newer = find_snapshot(front);
    const struct world_snapshot *older = find_snapshot(strchr(path, '?'));
    if (!newer || !older)
        return NULL;

    json_t *extents = json_array();
    for (unsigned i = 0; i < WORLD_BLOCKS; i++) {
        uint64_t block = i / REGION_DATA_BLOCKS * MAP_BLOCKS + i % REGION_DATA_BLOCKS;
        if (newer->image.block[i] != older->image.block[i])
            json_array_append_new(extents,
                                  json_pack("{sI si}", "offset", (json_int_t)block * BLOCK_SIZE,
                                            "length", BLOCK_SIZE));
    }
    return json_pack("{so sn}", "extents", extents, "next_offset");
}

static json_t *answer_for_snapshots(const char *method, const char *path)
{
    struct world_snapshot *s = find_snapshot(path);
    if (!strstr(path, "/snapshots/")) {
        json_t *all = json_array();
        for (s = world.snapshot; s < world.snapshot + world.n_snapshots; s++)
            if (s->state && strcmp(s->state, "live") == 0)
                json_array_append_new(all, describe(s));
        return all;
    }
    json_t *reply = s ? describe(s) : NULL;
    if (s && strcmp(method, "DELETE") == 0)
        s->state = strstr(path, "bookmark") ? "bookmark" : NULL;
    return reply;
}

static void count_request(void)
{
    if (++plan.n_requests != plan.recovers_at)
        return;
    world.token++;
    world.restored = (struct image){0};
}

json_t *fake_cluster_call(struct cluster_handle *c, const char *method, json_t *body,
                          struct why *why, const char *format, ...)
{
    char path[256];
    FORMAT_INTO(path, format);
    count_request();
    TEXT_SET(c->api.code, "not_found");
    c->api.status = world.restored_name[0] ? 200 : 201;
    if (!world.restored_name[0])
        world.restored = (struct image){0};
    if (json_object_get(body, "name"))
        TEXT_SET(world.restored_name, json_text_or(body, "name", ""));
    json_decref(body);
    if (strstr(path, "/changes?"))
        return answer_for_changes(path);
    if (strstr(path, "/snapshots"))
        return answer_for_snapshots(method, path);
    if (strstr(path, "?name="))
        return strstr(path, "=db&") ? json_pack("[{ss}]", "id", "1") : json_array();
    return json_pack("{ss ss so}", "id", "2", "name", world.restored_name, "token",
                     json_sprintf("%d", world.token));
}

/* ---- the front ends ---- */

static uint8_t *blocks_of(const struct export_link *l, uint64_t region)
{
    struct image *image =
        l->spec->token[0] ? &world.restored : &find_snapshot(HEX(l->spec->snapshot_id).s)->image;
    return image->block + region * REGION_DATA_BLOCKS;
}

int fake_export_offers_bitmap(struct export_link *l, struct why *why)
{
    const struct world_snapshot *since = find_snapshot(l->spec->bitmap);
    return since && since < find_snapshot(HEX(l->spec->snapshot_id).s);
}

int fake_export_status(struct export_link *l, uint64_t region, uint32_t n_blocks,
                       uint64_t *allocated, uint64_t *dirty, struct why *why)
{
    const struct world_snapshot *since = find_snapshot(l->spec->bitmap);
    const uint8_t *block = blocks_of(l, region);
    for (unsigned i = 0; i < REGION_DATA_BLOCKS; i++) {
        bit_assign(allocated, i, block[i]);
        if (since)
            bit_assign(dirty, i, block[i] != since->image.block[region * REGION_DATA_BLOCKS + i]);
    }
    return 0;
}

int fake_export_read(struct export_link *l, uint64_t region, const struct pack *p, uint8_t *data,
                     struct why *why)
{
    for (size_t i = 0; i < p->n_blocks; i++) {
        if (p->place[i] == PLACE_NONE)
            continue;
        if (world.unreadable >> (region * REGION_DATA_BLOCKS + p->place[i]) & 1)
            return EXPORT_UNREADABLE;
        memset(data + i * BLOCK_SIZE, blocks_of(l, region)[p->place[i]], BLOCK_SIZE);
    }
    return 0;
}

int fake_export_flush(struct export_link *l, struct why *why)
{
    count_request();
    l->was_refused = strtol(l->spec->token, NULL, 10) != world.token;
    return l->was_refused ? why_set(why, "the token is stale") : 0;
}

int fake_export_write(struct export_link *l, uint64_t region, const struct pack *p, uint8_t *data,
                      struct why *why)
{
    for (size_t i = 0; i < p->n_blocks; i++) {
        const uint8_t *block = data + i * BLOCK_SIZE;
        if (p->place[i] == PLACE_NONE)
            continue;
        assert(p->place[i] < REGION_DATA_BLOCKS && memcmp(block, block + 1, BLOCK_SIZE - 1) == 0);
        blocks_of(l, region)[p->place[i]] = block[0];
    }
    free(data);
    return fake_export_flush(l, why);
}

int fake_export_zero(struct export_link *l, uint64_t region, uint32_t first, uint32_t n_blocks,
                     struct why *why)
{
    memset(blocks_of(l, region) + first, 0, n_blocks);
    return fake_export_flush(l, why);
}
