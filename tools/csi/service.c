/* SPDX-License-Identifier: Apache-2.0 */
/* The checks of arguments that the services share, and the list of busy objects. */
#include "tools/csi/service.h"

#include <errno.h>
#include <inttypes.h>
#include <pthread.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/api/claim.h"
#include "base/proto/table.h"
#include "base/util/list.h"

#define MODE(name) CSI__V1__VOLUME_CAPABILITY__ACCESS_MODE__MODE__##name

int csi_require(struct grpc_call *call, const char *field, const char *value)
{
    return value[0] ? 0 : grpc_fail(call, GRPC_INVALID_ARGUMENT, "%s is missing", field);
}

/* ---- busy objects ---- */

struct lock {
    struct list link;
    const struct grpc_call *owner;
    char key[WHY_MAX];
};

static struct list locks = LIST_INIT(locks);
static pthread_mutex_t locks_mutex = PTHREAD_MUTEX_INITIALIZER;

static void unlock(void *arg)
{
    struct lock *lock = arg;
    pthread_mutex_lock(&locks_mutex);
    list_remove(&lock->link);
    pthread_mutex_unlock(&locks_mutex);
}

int csi_lock(struct grpc_call *call, const char *fmt, ...)
{
    struct lock *lock = grpc_alloc(call, sizeof *lock);
    bool busy = false;
    va_list ap;
    va_start(ap, fmt);
    vsnprintf(lock->key, sizeof lock->key, fmt, ap);
    va_end(ap);
    lock->owner = call;

    pthread_mutex_lock(&locks_mutex);
    list_for_each(link, &locks) {
        const struct lock *other = container_of(link, struct lock, link);
        busy |= other->owner != call && strcmp(other->key, lock->key) == 0;
    }
    if (!busy)
        list_push_back(&locks, &lock->link);
    pthread_mutex_unlock(&locks_mutex);

    if (busy)
        return grpc_fail(call, GRPC_ABORTED, "another call is working on %s; try again", lock->key);
    grpc_defer(call, unlock, lock);
    return 0;
}

/* ---- capabilities ---- */

static int refuse(int err, struct why *why, const char *text)
{
    why_set(why, "%s", text);
    return err;
}

int csi_access_parse(const Csi__V1__VolumeCapability *capability, struct csi_access *ret,
                     struct why *why)
{
    if (!capability)
        return refuse(-EINVAL, why, "the volume capability is missing");
    if (capability->access_type_case == CSI__V1__VOLUME_CAPABILITY__ACCESS_TYPE__NOT_SET)
        return refuse(-EINVAL, why, "the volume capability has neither block nor mount");
    if (!capability->access_mode || capability->access_mode->mode == MODE(UNKNOWN))
        return refuse(-EINVAL, why, "the volume capability has no access mode");

    Csi__V1__VolumeCapability__AccessMode__Mode mode = capability->access_mode->mode;
    bool block = capability->access_type_case == CSI__V1__VOLUME_CAPABILITY__ACCESS_TYPE_BLOCK;
    struct csi_access access = {
        .block = block,
        .fs_type = block ? "" : capability->mount->fs_type,
        .read_only = mode == MODE(SINGLE_NODE_READER_ONLY) || mode == MODE(MULTI_NODE_READER_ONLY),
        .shared = mode == MODE(MULTI_NODE_READER_ONLY) || mode == MODE(MULTI_NODE_SINGLE_WRITER) ||
                  mode == MODE(MULTI_NODE_MULTI_WRITER),
        .single_writer = mode == MODE(SINGLE_NODE_SINGLE_WRITER),
    };

    if ((unsigned)mode > MODE(SINGLE_NODE_MULTI_WRITER))
        return refuse(-ENOTSUP, why, "the access mode is unknown to this driver");
    if (access.shared && !block && !access.read_only)
        return refuse(-ENOTSUP, why,
                      "a file system with a writer can be mounted on only one node; use the access "
                      "mode ReadWriteOnce or ReadOnlyMany, or a raw block volume");
    if (access.fs_type[0] && strcmp(access.fs_type, "ext4") != 0 &&
        strcmp(access.fs_type, "xfs") != 0) {
        why_set(why, "the file system \"%s\" is not supported; use ext4 or xfs", access.fs_type);
        return -ENOTSUP;
    }

    if (ret)
        *ret = access;
    return 0;
}

int csi_require_access(struct grpc_call *call, const Csi__V1__VolumeCapability *capability,
                       struct csi_access *ret)
{
    struct why why;
    if (csi_access_parse(capability, ret, &why) < 0)
        return grpc_fail(call, GRPC_INVALID_ARGUMENT, "%s", why.text);
    return 0;
}

/* ---- ids ---- */

/* Accepts only the shortest form, so that each volume has a single key for csi_lock(). */
static uint64_t parse_id(const char *text, size_t len)
{
    char canonical[24];
    uint64_t id = strtoull(text, NULL, 10);
    size_t n = (size_t)snprintf(canonical, sizeof canonical, "%" PRIu64, id);
    return n == len && memcmp(canonical, text, len) == 0 ? id : 0;
}

uint64_t csi_volume_id_parse(const char *text)
{
    return parse_id(text, strlen(text));
}

bool csi_snapshot_id_parse(const char *text, uint64_t *ret_volume, struct uuid *ret_snapshot)
{
    const char *at = strchr(text, '@');
    uint64_t volume = at ? parse_id(text, (size_t)(at - text)) : 0;
    struct uuid snapshot;
    if (!volume || !snapshot_id_parse(at + 1, &snapshot))
        return false;

    *ret_volume = volume;
    *ret_snapshot = snapshot;
    return true;
}

/* ---- shares ---- */

bool csi_is_share(const char *volume_id)
{
    size_t len = strlen(CLAIM_SHARE_PREFIX);
    return strncmp(volume_id, CLAIM_SHARE_PREFIX, len) == 0 && csi_volume_id_parse(volume_id + len);
}

const char *csi_plain_id(const char *volume_id)
{
    return csi_is_share(volume_id) ? volume_id + strlen(CLAIM_SHARE_PREFIX) : volume_id;
}

bool csi_needs_share(const Csi__V1__VolumeCapability *capability)
{
    if (!capability || !capability->access_mode ||
        capability->access_type_case != CSI__V1__VOLUME_CAPABILITY__ACCESS_TYPE_MOUNT)
        return false;
    return capability->access_mode->mode == MODE(MULTI_NODE_MULTI_WRITER) ||
           capability->access_mode->mode == MODE(MULTI_NODE_SINGLE_WRITER);
}

const Csi__V1__VolumeCapability *csi_share_capability(struct grpc_call *call,
                                                      const Csi__V1__VolumeCapability *capability)
{
    if (!csi_needs_share(capability))
        return capability;

    Csi__V1__VolumeCapability *copy = grpc_alloc(call, sizeof *copy);
    *copy = *capability;
    copy->access_mode = NULL;
    GRPC_SET(call, copy, access_mode)->mode = MODE(SINGLE_NODE_WRITER);
    return copy;
}
