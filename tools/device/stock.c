/* SPDX-License-Identifier: Apache-2.0 */
/* See stock.h. */
#include "tools/device/stock.h"

#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/daemon/node_dir.h"
#include "base/proto/table.h"
#include "base/util/json.h"
#include "base/util/must.h"
#include "base/util/uuid.h"
#include "tools/device/device_service.h"

#define RECORD_DIR "/run"

struct text {
    char s[64 + NAME_MAX_BYTES];
};

static struct text file_of(const char *prefix, uint32_t index, const char *suffix)
{
    struct text name;
    snprintf(name.s, sizeof name.s, "%sqbd-stock-nbd%" PRIu32 "%s", prefix, index, suffix);
    return name;
}

/* Hosts with different host directories may share a kernel. */
static struct text owner_of(const struct cluster_handle *c)
{
    struct text owner;
    char id[37];
    snprintf(owner.s, sizeof owner.s, "%s/%s", uuid_format(book_cluster(c->book), id), c->host);
    return owner;
}

/* A mark can return after a reboot, and some containers keep /run. The text is empty in the sandbox
 * of a unit, whose /run is a tmpfs. */
static struct text boot_id(void)
{
    struct text id;
    file_read_text(id.s, sizeof id.s, BOOT_ID_PATH);
    return id;
}

bool stock_load(const struct cluster_handle *c, uint32_t index, struct attachment *ret)
{
    json_auto_t *json = NULL;
    struct why ignored;
    uint64_t mark = device_mark(index);
    if (!mark || node_json_load(RECORD_DIR, file_of("", index, "").s, &json, &ignored) < 0)
        return false;

    struct text boot = boot_id();
    bool is_of_this_boot = !boot.s[0] || json_text_is(json, "boot", boot.s);
    bool is_current = is_of_this_boot && strtoull(json_text(json, "mark"), NULL, 16) == mark;
    bool is_ours = !c || json_text_is(json, "host", owner_of(c).s);
    if (!is_current || !is_ours || !attachment_from_json(json, ret))
        return false;

    ret->index = index;
    ret->mark = mark;
    return true;
}

bool stock_next(const struct cluster_handle *c, struct file_walk *w, const struct attachment *of,
                struct attachment *ret)
{
    for (uint32_t index; nbd_device_next(w, &index);)
        if (stock_load(c, index, ret) && (!of || attachment_is_same(ret, of)))
            return true;
    return false;
}

bool stock_find_writer(const struct cluster_handle *c, struct attachment *a)
{
    FILE_WALK w = nbd_device_walk();
    for (struct attachment device; stock_next(c, &w, a, &device);) {
        char read_only[4];
        file_read_text(read_only, sizeof read_only, "/sys/block/nbd%u/ro", (unsigned)device.index);
        if (strcmp(read_only, "0") == 0 &&
            !(device_service_flags(c, device.index) & DEVICE_FENCED)) {
            *a = device;
            return true;
        }
    }
    return false;
}

void stock_append(const struct cluster_handle *c, struct attachment **all, size_t *n)
{
    FILE_WALK w = nbd_device_walk();
    for (struct attachment device; stock_next(c, &w, NULL, &device);) {
        *all = must_realloc(*all, (*n + 1) * sizeof **all);
        (*all)[(*n)++] = device;
    }
}

bool stock_is_foreign(uint32_t index)
{
    char backend[NBD_BACKEND_BYTES];
    if (!nbd_device_is_attached(index))
        return false;

    nbd_device_backend(index, backend);
    bool is_of_qbd = strncmp(backend, "qbd ", strlen("qbd ")) == 0;
    return !is_of_qbd && !stock_load(NULL, index, &(struct attachment){0});
}

bool stock_has_foreign(void)
{
    FILE_WALK w = nbd_device_walk();
    for (uint32_t index; nbd_device_next(&w, &index);)
        if (stock_is_foreign(index))
            return true;
    return false;
}

/* Nothing tells which device has the connection of nbd-client -nonetlink. */
bool stock_has_unkept(const struct socket_state *socket)
{
    return socket->unproven > 0 && stock_has_foreign();
}

int stock_prepare(const struct cluster_handle *c, const struct attachment *device, struct why *why)
{
    json_auto_t *json = json_pack(
        "{ss so ss ss ss sI so ss ss}", "volume", device->volume, "id",
        json_sprintf("%" PRIu64, device->id), "snapshot", snapshot_id_text(&device->snapshot).s,
        "token", "0", "socket", device->socket, "fail_after_s", (json_int_t)device->fail_after_s,
        "mark", json_sprintf("%" PRIx64, device->mark), "boot", boot_id().s, "host", owner_of(c).s);
    return node_json_save(RECORD_DIR, file_of("", device->index, ".next").s, json, why) < 0 ? -1
                                                                                            : 0;
}

int stock_commit(const struct attachment *device, struct why *why)
{
    struct text path = file_of(RECORD_DIR "/", device->index, "");
    if (rename(file_of(RECORD_DIR "/", device->index, ".next").s, path.s) == 0)
        return 0;
    return why_set(why, "cannot write %s: %s", path.s, strerror(errno));
}
