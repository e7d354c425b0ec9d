/* SPDX-License-Identifier: Apache-2.0 */
/* The files and the API calls of attachments: see attachment.h. */
#include "tools/qbd/attach/attachment.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <fnmatch.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/daemon/node_dir.h"
#include "base/io/error.h"
#include "base/proto/table.h"
#include "base/util/json.h"
#include "base/util/log.h"
#include "base/util/parse.h"
#include "base/util/text.h"

/* After a device is detached, the holder may need this long to see its connections end. */
#define CLOSING_MS 10000u
#define REFUSAL_MS 3000u /* A front end that has just refused a client answers at once. */

struct path {
    char s[PATH_MAX + 80];
};

static struct path directory(const struct cluster_handle *c)
{
    struct path p;
    snprintf(p.s, sizeof p.s, "%s/attach", c->root);
    return p;
}

static bool take_number(json_t *json, const char *key, int base, uint64_t *ret)
{
    const char *text = json_text_or(json, key, "");
    char *end;
    errno = 0;
    *ret = strtoull(text, &end, base);
    return !errno && end != text && !*end;
}

bool attachment_name_is_valid(const char *name)
{
    char volume[NAME_MAX_BYTES], snapshot[NAME_MAX_BYTES];
    return name_is_valid(name) || parse_snapshot_name(name, volume, snapshot);
}

bool attachment_is_same(const struct attachment *a, const struct attachment *b)
{
    return a->id == b->id && uuid_equal(&a->snapshot, &b->snapshot);
}

/* ---- files ---- */

struct file_name {
    char s[64];
};

static struct file_name file_name(const struct attachment *a)
{
    struct file_name name;
    bool is_snapshot = !uuid_is_zero(&a->snapshot);
    snprintf(name.s, sizeof name.s, "%" PRIu64 "%s%s.json", a->id, is_snapshot ? "@" : "",
             is_snapshot ? snapshot_id_text(&a->snapshot).s : "");
    return name;
}

bool attachment_from_json(json_t *json, struct attachment *ret)
{
    struct attachment a = {.index = ATTACHMENT_NO_DEVICE,
                           .owner = (uid_t)json_number_or(json, "owner", 0),
                           .fail_after_s = (uint32_t)json_number_or(json, "fail_after_s", 0),
                           .shared = json_is_true(json_object_get(json, "shared"))};
    const char *device = json_text_or(json, "device", NULL);
    const char *name = json_text_or(json, "volume", "");
    struct why ignored;
    if (strchr(name, '@') && !snapshot_id_parse(json_text_or(json, "snapshot", ""), &a.snapshot))
        return false;
    if (!attachment_name_is_valid(name) || !take_number(json, "id", 10, &a.id) || a.id == 0 ||
        !take_number(json, "token", 16, &a.token) ||
        (device && nbd_device_parse(device, &a.index, &ignored) < 0))
        return false;
    TEXT_SET(a.volume, name);
    TEXT_SET(a.socket, json_text_or(json, "socket", ""));
    snprintf(a.staged_at, sizeof a.staged_at, "%s", json_text_or(json, "staged_at", ""));
    a.is_raw = json_is_true(json_object_get(json, "raw"));
    a.is_encrypted = json_is_true(json_object_get(json, "encrypted"));
    *ret = a;
    return true;
}

static json_t *export_name(const struct attachment *a)
{
    const char *device = a->index != ATTACHMENT_NO_DEVICE ? "+device" : "";
    char limit[32] = "";
    if (a->fail_after_s)
        snprintf(limit, sizeof limit, "+fail-after=%" PRIu32, a->fail_after_s);
    if (uuid_is_zero(&a->snapshot))
        return json_sprintf("%s+id=%" PRIu64 "+token=%" PRIx64 "%s%s", a->volume, a->id, a->token,
                            device, limit);
    return json_sprintf("%s+id=%" PRIu64 "+snapshot=%s%s%s", a->volume, a->id,
                        snapshot_id_text(&a->snapshot).s, device, limit);
}

int attachment_save(const struct cluster_handle *c, const struct attachment *a, struct why *why)
{
    json_t *json =
        json_pack("{ss so so sb sI ss sI so}", "volume", a->volume, "id",
                  json_sprintf("%" PRIu64, a->id), "token", json_sprintf("%016" PRIx64, a->token),
                  "shared", a->shared, "fail_after_s", (json_int_t)a->fail_after_s, "socket",
                  a->socket, "owner", (json_int_t)a->owner, "export", export_name(a));
    if (a->index != ATTACHMENT_NO_DEVICE)
        json_object_set_new(json, "device", json_string(device_path(a).s));
    if (!uuid_is_zero(&a->snapshot))
        json_object_set_new(json, "snapshot", json_string(snapshot_id_text(&a->snapshot).s));
    if (a->is_encrypted)
        json_object_set_new(json, "encrypted", json_true());
    int err = 0;
    if (a->staged_at[0] &&
        json_object_update_new(
            json, json_pack("{ss sb}", "staged_at", a->staged_at, "raw", a->is_raw)) < 0)
        err = because(why, "the staging path of %s is not valid UTF-8", a->volume);
    if (!err)
        err = json_file_save(directory(c).s, file_name(a).s, json, why);
    json_decref(json);
    return err ? -1 : 0;
}

/* Returns 1, 0 if another process has just removed the file, or -1. */
static int load(const char *dir, const char *name, struct attachment *ret, struct why *why)
{
    json_t *json;
    int err = json_file_load(dir, name, &json, why);
    if (err)
        return err == -ENOENT ? 0 : -1;
    bool is_valid = attachment_from_json(json, ret);
    json_decref(json);
    return is_valid ? 1
                    : because(why, "%s/%s is damaged; remove it, and attach that volume again", dir,
                              name);
}

int attachment_list(const struct cluster_handle *c, struct attachment **ret, size_t *ret_n,
                    struct why *why)
{
    struct path path = directory(c);
    struct why ignored;
    int err = 0;
    *ret = NULL;
    *ret_n = 0;
    DIR *dir = opendir(path.s);
    if (!dir)
        return errno == ENOENT ? 0 : because(why, "cannot read %s: %s", path.s, strerror(errno));
    for (const struct dirent *e; (e = readdir(dir));) {
        if (fnmatch("*.json", e->d_name, 0) != 0)
            continue;
        *ret = realloc_must(*ret, (*ret_n + 1) * sizeof **ret);
        int loaded = load(path.s, e->d_name, *ret + *ret_n, err ? &ignored : why);
        if (loaded < 0)
            err = -1;
        else
            *ret_n += (size_t)loaded;
    }
    closedir(dir);
    return err;
}

/*
 * Finds an attachment that has the name, the id or the device of `key`. An unreadable file is an
 * error only if no other file matches, because then it may be the one.
 */
static int find(const struct cluster_handle *c, struct attachment key, struct attachment *ret,
                struct why *why)
{
    struct attachment *all;
    size_t n;
    int found = attachment_list(c, &all, &n, why);
    for (const struct attachment *a = all; n > 0 && found != 1; a++, n--)
        if (attachment_is_same(a, &key) ||
            (key.index != ATTACHMENT_NO_DEVICE && a->index == key.index) ||
            strcmp(a->volume, key.volume) == 0) {
            *ret = *a;
            found = 1;
        }
    free(all);
    return found;
}

/* Lets a front end that runs as another user read the files, but not change them. */
static bool share_directory(int fd, const struct host_frontend *f)
{
    struct stat st;
    return fstat(fd, &st) == 0 && (st.st_uid == f->user ||
                                   (fchown(fd, st.st_uid, f->group) == 0 && fchmod(fd, 0750) == 0));
}

int attachment_lock(const struct cluster_handle *c, struct why *why)
{
    struct path path = directory(c);
    struct host_frontend f;
    if (frontend_find(c, &f, why) < 0)
        return -1;
    /* The directory is private, because a token gives access to a volume. */
    if (mkdir(path.s, 0700) == 0 ? file_sync_dir(c->root) < 0 : errno != EEXIST)
        return because(why, "cannot create %s: %s", path.s, strerror(errno));
    int fd = open(path.s, O_RDONLY | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC);
    if (fd >= 0 && share_directory(fd, &f) && flock(fd, LOCK_EX) == 0)
        return fd;
    because(why, "cannot lock %s: %s", path.s, strerror(errno));
    if (fd >= 0)
        close(fd);
    return -1;
}

int attachment_of_device(const struct cluster_handle *c, uint32_t index, struct attachment *ret,
                         struct why *why)
{
    return find(c, (struct attachment){.index = index}, ret, why);
}

int attachment_of_id(const struct cluster_handle *c, uint64_t volume_id, struct attachment *ret,
                     struct why *why)
{
    return find(c, (struct attachment){.id = volume_id, .index = ATTACHMENT_NO_DEVICE}, ret, why);
}

static int resolve_snapshot(struct cluster_handle *c, struct attachment *a, const char *name,
                            struct why *why)
{
    json_t *reply =
        cluster_call(c, "GET", NULL, why, "/v1/volumes/%" PRIu64 "/snapshots/%s", a->id, name);
    int err = reply ? 0 : -1;
    if (reply && (strcmp(json_text_or(reply, "state", ""), "live") != 0 ||
                  !snapshot_id_parse(json_text_or(reply, "id", ""), &a->snapshot)))
        err = because(why, "the snapshot %s was deleted", a->volume);
    json_decref(reply);
    a->shared = true;
    return err;
}

int attachment_of_volume(struct cluster_handle *c, const char *name, struct attachment *ret,
                         struct why *why)
{
    struct attachment key = {.index = ATTACHMENT_NO_DEVICE};
    TEXT_SET(key.volume, name);
    int found = find(c, key, ret, why);
    if (found != 0)
        return found;
    int len = (int)strcspn(name, "@");
    json_t *list = cluster_call(c, "GET", NULL, why, "/v1/volumes?name=%.*s", len, name);
    if (!list)
        return -1;
    bool exists = take_number(json_array_get(list, 0), "id", 10, &key.id);
    json_decref(list);
    if (!exists)
        return because(why, "the cluster has no volume %.*s; see qbd volume list%s", len, name,
                       c->option);
    if (name[len] && resolve_snapshot(c, &key, name + len + 1, why) < 0)
        return -1;
    found = find(c, key, ret, why);
    if (found == 0)
        *ret = key;
    return found;
}

/* ---- the device ---- */

struct device_path device_path(const struct attachment *a)
{
    struct device_path p;
    snprintf(p.s, sizeof p.s, "/dev/nbd%" PRIu32, a->index);
    return p;
}

void attachment_backend(const struct cluster_handle *c, const struct attachment *a,
                        char ret[NBD_BACKEND_BYTES])
{
    char id[37];
    snprintf(ret, NBD_BACKEND_BYTES, "qbd %.36s %s", uuid_format(book_cluster(c->book), id),
             a->volume);
}

bool attachment_has_device(const struct cluster_handle *c, const struct attachment *a)
{
    char ours[NBD_BACKEND_BYTES], backend[NBD_BACKEND_BYTES];
    attachment_backend(c, a, ours);
    nbd_device_backend(a->index, backend);
    return nbd_device_is_attached(a->index) && strcmp(backend, ours) == 0;
}

/* ---- the socket ---- */

/* Only the agent of a device can use the short form of the directory. */
static bool socket_fits(const struct host_frontend *f, const struct attachment *a)
{
    const char *dir = a->index == ATTACHMENT_NO_DEVICE ? f->sockets : f->short_dir;
    return sizeof "unix:/" + strlen(dir) + strlen(a->socket) <= ADDRESS_MAX_BYTES;
}

int attachment_name_socket(const struct host_frontend *f, struct attachment *a, struct why *why)
{
    if (snprintf(a->socket, sizeof a->socket, "%s.sock", a->volume) < (int)sizeof a->socket &&
        socket_fits(f, a))
        return 0;
    /* The ids replace a name that is too long. No name begins with "@". */
    struct file_name ids = file_name(a);
    snprintf(a->socket, sizeof a->socket, "@%.*s.sock", (int)strcspn(ids.s, "."), ids.s);
    if (socket_fits(f, a))
        return 0;
    return because(why,
                   "the path of a socket for %s in %s would be too long; use a shorter name or a "
                   "shorter root directory",
                   a->volume, f->sockets);
}

int attachment_sync(const struct host_frontend *f, const struct attachment *a,
                    struct socket_state *state, struct why *why)
{
    return frontend_sync(f, file_name(a).s, FRONTEND_SYNC_MS, state, why);
}

enum nbd_refusal attachment_refusal(const struct host_frontend *f, const struct attachment *a)
{
    struct socket_state state;
    struct why ignored;
    (void)!frontend_sync(f, file_name(a).s, REFUSAL_MS, &state, &ignored);
    return state.refusal;
}

int attachment_close_socket(const struct cluster_handle *c, struct attachment *a, struct why *why)
{
    struct host_frontend f;
    struct socket_state state;
    bool was_open = a->socket[0];
    a->socket[0] = '\0';
    if (frontend_find(c, &f, why) < 0 || (was_open && attachment_save(c, a, why) < 0))
        return -1;
    if (attachment_sync(&f, a, &state, why) == 0 || state.is_down)
        return 0;
    return why_append(why, "the socket of %s may still be open, so run qbd detach %s%s again",
                      a->volume, a->volume, c->option);
}

/* ---- the manager ---- */

int attachment_acquire(struct cluster_handle *c, struct attachment *a, bool force, struct why *why)
{
    json_t *body = json_pack("{ss sb sb}", "host", c->host, "shared", a->shared, "force", force);
    json_t *reply = cluster_call(c, "POST", body, why, "/v1/volumes/%" PRIu64 "/attachment", a->id);
    if (!reply)
        return -1;
    bool has_token = take_number(reply, "token", 16, &a->token);
    json_decref(reply);
    return has_token ? 0 : because(why, "the manager's reply has no token for %s", a->volume);
}

static int make_shared(struct cluster_handle *c, const struct attachment *a, struct why *why)
{
    for (uint64_t until_ms = now_ms() + CLOSING_MS;; sleep_ms(100)) {
        json_t *reply = cluster_call(c, "DELETE", NULL, why,
                                     "/v1/volumes/%" PRIu64 "/attachment?host=%s&token=%016" PRIx64,
                                     a->id, c->host, a->token);
        /* There is nothing to release if the volume was deleted or is no longer attached here. The
         * manager releases the volumes of a removed host itself. */
        bool is_over = reply || strcmp(c->api.code, "not_found") == 0 ||
                       strcmp(c->api.code, "attached") == 0 ||
                       strcmp(c->api.code, "not_admitted") == 0 ||
                       strcmp(c->api.code, "host_removed") == 0;
        json_decref(reply);
        if (is_over)
            return 0;
        if (strcmp(c->api.code, "in_use") != 0 || now_ms() > until_ms)
            return -1;
    }
}

int attachment_release(struct cluster_handle *c, struct attachment *a, struct why *why)
{
    struct path file;
    struct why cause;
    if (attachment_close_socket(c, a, why) < 0)
        return -1;
    if (!a->shared && !a->staged_at[0] && make_shared(c, a, &cause) < 0)
        return because(why,
                       "%s is detached here, but may still be exclusive to this host: %s. Run "
                       "qbd detach %s%s later",
                       a->volume, cause.text, a->volume, c->option);
    snprintf(file.s, sizeof file.s, "%s/attach/%s", c->root, file_name(a).s);
    int err = unlink(file.s) < 0 && errno != ENOENT ? -errno : file_sync_dir(directory(c).s);
    return err ? because(why, "%s is detached, but %s cannot be removed: %s", a->volume, file.s,
                         strerror(-err))
               : 0;
}
