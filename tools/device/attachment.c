/* SPDX-License-Identifier: Apache-2.0 */
/* The files and the API calls of attachments: see attachment.h. */
#include "tools/device/attachment.h"

#include <errno.h>
#include <fcntl.h>
#include <fnmatch.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/daemon/device_state.h"
#include "base/daemon/node_dir.h"
#include "base/proto/client_list.h"
#include "base/proto/table.h"
#include "base/util/json.h"
#include "base/util/must.h"
#include "base/util/parse.h"
#include "base/util/text.h"
#include "base/util/uuid.h"
#include "tools/device/record_fallback.h"
#include "tools/lib/admin/client_nbd.h"

/* After a device is detached, the holder may need this long to see its connections end. */
#define CLOSING_MS 10000u
#define REFUSAL_MS 3000u /* A front end that has just refused a client answers at once. */
#define BRIEF_MS 3000u   /* The wait for a manager, where a command can also do without it. */

struct path {
    char s[PATH_MAX + 80];
};

static struct path directory(const struct cluster_handle *c)
{
    struct path p;
    snprintf(p.s, sizeof p.s, "%s/attach", c->host_dir);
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
    return parse_is_valid_name(name) || parse_snapshot_name(name, volume, snapshot);
}

bool attachment_machine_is_valid(const char *name)
{
    struct in6_addr ignored;
    bool is_key = client_element_kind(name) == ELEMENT_PSK;
    return parse_is_valid_name(is_key ? name + strlen(CLIENT_PSK) : name) ||
           client_ip_parse(name, &ignored);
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
    TEXT_SET(a.tag, json_text_or(json, "tag", ""));
    snprintf(a.staged_at, sizeof a.staged_at, "%s", json_text_or(json, "staged_at", ""));
    a.is_raw = json_is_true(json_object_get(json, "raw"));
    a.is_encrypted = json_is_true(json_object_get(json, "encrypted"));
    a.is_guest = json_is_true(json_object_get(json, "guest"));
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

/* Writes a record and its fallback. Only a new token must be durable. After a reboot, the old
 * record serves for any other change. */
static int store(const struct cluster_handle *c, const char *file, json_t *json, struct why *why)
{
    json_auto_t *old = NULL;
    (void)!node_json_load(directory(c).s, file, &old, why);

    int err = json_equal(old, json) ? 0 : node_json_save(directory(c).s, file, json, why);

    /* If the token stays, a fallback that is marked "unsaved" can stand in for the record. */
    bool keeps_token = json_equal(json_object_get(old, "token"), json_object_get(json, "token"));
    if (err && !keeps_token)
        return -1;
    if (err)
        json_object_set_new(json, "unsaved", json_true());

    return record_fallback_save(c, file, json) || !err ? 0 : -1;
}

int attachment_save(const struct cluster_handle *c, const struct attachment *a, struct why *why)
{
    json_auto_t *json =
        json_pack("{ss so so sb sI ss sI so}", "volume", a->volume, "id",
                  json_sprintf("%" PRIu64, a->id), "token", json_sprintf("%016" PRIx64, a->token),
                  "shared", a->shared, "fail_after_s", (json_int_t)a->fail_after_s, "socket",
                  a->socket, "owner", (json_int_t)a->owner, "export", export_name(a));

    if (a->index != ATTACHMENT_NO_DEVICE)
        json_object_set_new(json, "device", json_string(attachment_device(a).s));
    if (!uuid_is_zero(&a->snapshot))
        json_object_set_new(json, "snapshot", json_string(snapshot_id_text(&a->snapshot).s));
    if (a->tag[0])
        json_object_set_new(json, "tag", json_string(a->tag));
    if (a->is_encrypted)
        json_object_set_new(json, "encrypted", json_true());
    if (a->is_guest)
        json_object_set_new(json, "guest", json_true());
    if (a->staged_at[0] &&
        json_object_update_new(
            json, json_pack("{ss sb}", "staged_at", a->staged_at, "raw", a->is_raw)) < 0)
        return why_set(why, "the staging path of %s is not valid UTF-8", a->volume);

    return store(c, file_name(a).s, json, why);
}

int attachment_watch(const struct cluster_handle *c, const struct attachment *a)
{
    return record_fallback_open(c, file_name(a).s);
}

bool attachment_was_saved_since(int watch)
{
    struct stat st;
    return watch >= 0 && fstat(watch, &st) == 0 && st.st_nlink == 0;
}

void attachment_ensure_fallback(const struct cluster_handle *c, const struct attachment *a)
{
    struct why ignored;
    json_auto_t *fallbacks = record_fallback_load_all(c);
    json_auto_t *record = NULL;
    if (!json_object_get(json_object_get(fallbacks, file_name(a).s), "unsaved") &&
        node_json_load(directory(c).s, file_name(a).s, &record, &ignored) == 0 &&
        attachment_from_json(record, &(struct attachment){0}))
        (void)!record_fallback_save(c, file_name(a).s, record);
}

/* Returns 1, 0 if another process has just removed the file, or -1. */
static int load(const char *dir, const char *name, struct attachment *ret, struct why *why)
{
    json_t *json;
    int err = node_json_load(dir, name, &json, why);
    if (err)
        return err == -ENOENT ? 0 : -1;

    bool is_valid = attachment_from_json(json, ret);
    json_decref(json);
    return is_valid ? 1
                    : why_set(why,
                              "%s/%s is damaged; attach or detach the volume with that id again, "
                              "or remove the file",
                              dir, name);
}

static int remove_record(const struct cluster_handle *c, const struct attachment *a,
                         struct why *why)
{
    struct path file;
    snprintf(file.s, sizeof file.s, "%s/attach/%s", c->host_dir, file_name(a).s);
    int err = unlink(file.s) < 0 ? -errno : file_sync_dir(directory(c).s);
    if (err && err != -ENOENT)
        return why_set(why, "%s cannot be removed: %s", file.s, strerror(-err));
    record_fallback_remove(c, file_name(a).s);
    return 0;
}

struct records {
    struct attachment *all;
    size_t n;
    json_t *damaged; /* It maps the name of each unreadable file to the reason. */
};

static void append(struct records *r, const struct attachment *a)
{
    r->all = must_realloc(r->all, (r->n + 1) * sizeof *r->all);
    r->all[r->n++] = *a;
}

/* Lets a fallback override a record that could not be written, or restore a missing record. */
static void apply_fallback(const struct cluster_handle *c, struct records *r, json_t *fallback)
{
    struct attachment a;
    struct why ignored;
    bool is_recorded = false;

    if (!attachment_from_json(fallback, &a))
        return;

    for (size_t i = 0; i < r->n; i++) {
        bool is_same = attachment_is_same(&r->all[i], &a);
        is_recorded |= is_same || strcmp(r->all[i].volume, a.volume) == 0;
        if (is_same && json_object_get(fallback, "unsaved"))
            r->all[i] = a;
    }

    if (is_recorded || !a.socket[0])
        return;

    /* A killed command can leave a fallback behind, so only the device or the socket proves that
     * the attachment still exists. */
    bool still_exists = a.index == ATTACHMENT_NO_DEVICE
                            ? json_is_true(json_object_get(fallback, "has_socket_file"))
                            : attachment_has_device(c, &a);
    if (!still_exists)
        return;

    (void)!attachment_save(c, &a, &ignored);
    json_object_del(r->damaged, file_name(&a).s);
    append(r, &a);
}

/* It fails only if the directory is unreadable. The caller always frees both members of *r. */
static int read_records(const struct cluster_handle *c, struct records *r, struct why *why)
{
    struct path path = directory(c);
    struct attachment a;
    struct why damage;
    const char *file;
    *r = (struct records){.damaged = json_object()};

    FILE_WALK w = file_walk("%s", path.s);
    if (!w.dir && errno != ENOENT)
        return why_set(why, "cannot read %s: %s", path.s, strerror(errno));

    while (file_walk_next(&w)) {
        int loaded = fnmatch("*.json", w.name, 0) == 0 ? load(path.s, w.name, &a, &damage) : 0;
        if (loaded < 0)
            json_object_set_new(r->damaged, w.name, json_lossy_string(damage.text));
        else if (loaded)
            append(r, &a);
    }

    json_t *fallbacks = record_fallback_load_all(c), *fallback;
    json_object_foreach(fallbacks, file, fallback)
        apply_fallback(c, r, fallback);
    json_decref(fallbacks);
    return 0;
}

int attachment_list(const struct cluster_handle *c, struct attachment **ret, size_t *ret_n,
                    struct why *why)
{
    struct records r;
    int err = read_records(c, &r, why);

    json_t *reason = json_object_iter_value(json_object_iter(r.damaged));
    if (reason)
        err = why_set(why, "%s", json_string_value(reason));
    json_decref(r.damaged);
    *ret = r.all;
    *ret_n = r.n;
    return err;
}

bool attachment_has_sockets(const struct attachment *all, size_t n)
{
    for (size_t i = 0; i < n; i++)
        if (all[i].index == ATTACHMENT_NO_DEVICE && all[i].socket[0])
            return true;
    return false;
}

/* Finds an attachment that has the name or the id of `key`. With `is_strict`, an unreadable file
 * with that id is an error. */
static int find(const struct cluster_handle *c, const struct attachment *key, bool is_strict,
                struct attachment *ret, struct why *why)
{
    struct records r;
    int found = read_records(c, &r, why);
    const char *damage = json_text_or(r.damaged, file_name(key).s, NULL);

    for (size_t i = 0; i < r.n && !found; i++)
        if (key->id ? attachment_is_same(&r.all[i], key)
                    : strcmp(r.all[i].volume, key->volume) == 0) {
            *ret = r.all[i];
            found = 1;
        }

    if (damage && is_strict)
        found = why_set(why, "%s", damage);

    json_decref(r.damaged);
    free(r.all);
    return found;
}

int attachment_lock(const struct cluster_handle *c, struct why *why)
{
    struct path path = directory(c);
    struct host_frontend f;
    if (frontend_find(c, &f, why) < 0)
        return -1;
    file_close(&f.short_fd);

    /* The directory is private, because a token gives access to a volume. */
    if (mkdir(path.s, 0700) == 0 ? file_sync_dir(c->host_dir) < 0 : errno != EEXIST)
        return why_set(why, "cannot create %s: %s", path.s, strerror(errno));

    int fd = open(path.s, O_RDONLY | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC);
    if (fd >= 0 && frontend_share_directory(&f, fd) && flock(fd, LOCK_EX) == 0)
        return fd;

    why_set(why, "cannot lock %s: %s", path.s, strerror(errno));
    if (fd >= 0)
        close(fd);
    return -1;
}

int attachment_of_device(const struct cluster_handle *c, uint32_t index, struct attachment *ret,
                         struct why *why)
{
    struct attachment *all;
    size_t n;
    int found = attachment_list(c, &all, &n, why);

    /* Several records may prefer the same number. A record that is staged or has the device wins.
     * Any other record counts only as the first match, and only while the number is free. */
    for (size_t i = 0; i < n; i++) {
        if (all[i].index != index)
            continue;

        bool owns_number = all[i].staged_at[0] || attachment_has_device(c, &all[i]);
        if (owns_number || (found != 1 && !nbd_device_is_attached(index))) {
            *ret = all[i];
            found = 1;
        }
    }

    free(all);
    return found;
}

int attachment_of_id(const struct cluster_handle *c, uint64_t volume_id, struct attachment *ret,
                     struct why *why)
{
    return find(c, &(struct attachment){.id = volume_id}, true, ret, why);
}

int attachment_of_name(const struct cluster_handle *c, const char *name, struct attachment *ret,
                       struct why *why)
{
    struct attachment key = {0};
    TEXT_SET(key.volume, name);
    return find(c, &key, false, ret, why);
}

/* ---- names ---- */

static int resolve_snapshot(struct cluster_handle *c, struct attachment *a, const char *name,
                            struct why *why)
{
    json_auto_t *reply =
        cluster_call(c, "GET", NULL, why, "/v1/volumes/%" PRIu64 "/snapshots/%s", a->id, name);
    int err = reply ? 0 : -1;
    if (reply && (strcmp(json_text_or(reply, "state", ""), "live") != 0 ||
                  !snapshot_id_parse(json_text_or(reply, "id", ""), &a->snapshot)))
        err = why_set(why, "the snapshot %s was deleted", a->volume);
    a->shared = true;
    return err;
}

/* Asks a manager for the ids of VOLUME or VOLUME@NAME, and stores them in a new *key. */
static int resolve(struct cluster_handle *c, const char *name, struct attachment *key,
                   struct why *why)
{
    *key = (struct attachment){.index = ATTACHMENT_NO_DEVICE};
    TEXT_SET(key->volume, name);

    int len = (int)strcspn(name, "@");
    json_auto_t *list = cluster_call(c, "GET", NULL, why, "/v1/volumes?name=%.*s", len, name);
    if (!list)
        return -1;

    bool exists = take_number(json_array_get(list, 0), "id", 10, &key->id);
    if (!exists)
        return why_set(why, "the cluster has no volume %.*s; see %s", len, name,
                       cluster_command(c, "qbd volume list").s);
    return name[len] ? resolve_snapshot(c, key, name + len + 1, why) : 0;
}

int attachment_of_volume(struct cluster_handle *c, const char *name, struct attachment *ret,
                         struct why *why)
{
    struct attachment key;
    int found = resolve(c, name, &key, why) < 0 ? -1 : find(c, &key, false, ret, why);
    if (found == 0)
        *ret = key;
    return found;
}

enum name_state attachment_check_name(struct cluster_handle *c, const struct attachment *a,
                                      struct why *why)
{
    struct api_client saved = c->api;
    struct attachment key;
    struct found_group group;

    c->api.command = NULL;
    c->api.wait_ms = BRIEF_MS;
    c->api.answer_ms = BRIEF_MS;
    int err = resolve(c, a->volume, &key, why);
    bool has_answered = c->api.status == 200 || c->api.status == 404;
    c->api = saved;

    if (!err)
        return attachment_is_same(a, &key) ? NAME_CURRENT : NAME_REUSED;

    if (has_answered)
        return NAME_UNUSED;

    /* The disks know the names too, but they answer only a storage host. */
    key.volume[strcspn(key.volume, "@")] = '\0';
    if (strcmp(c->role, "client") != 0 &&
        cluster_find_volume_briefly(c, key.volume, &group, why) == 0 && group.group != a->id)
        return NAME_REUSED;
    return NAME_UNKNOWN;
}

bool attachment_find_second_host(struct cluster_handle *c, const struct attachment *a,
                                 char ret[NAME_MAX_BYTES])
{
    struct api_client saved = c->api;
    struct why ignored;
    const char *first, *second;

    c->api.command = NULL;
    c->api.wait_ms = c->api.answer_ms = BRIEF_MS;
    json_auto_t *volume = cluster_call(c, "GET", NULL, &ignored, "/v1/volumes/%" PRIu64, a->id);
    c->api = saved;

    first = json_text_or(volume, "attached_to", NULL);
    second = json_text_or(volume, "writer", NULL);
    if (!first ||
        (!second && json_unpack(volume, "{s[ss]}", "attached_hosts", &first, &second) < 0))
        return false;

    bool is_first = strcmp(first, c->host) == 0;
    text_set(ret, is_first ? second : first, NAME_MAX_BYTES);
    return is_first || strcmp(second, c->host) == 0;
}

/* ---- the device ---- */

struct device_path attachment_device(const struct attachment *a)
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

/* Hosts with different host directories may share a kernel, and give their devices for one volume
 * the same backend. This file says "BACKEND/HOST". */
#define OWNER_FILE "qbd-owner-nbd%" PRIu32

void attachment_note_device_owner(const struct cluster_handle *c, const struct attachment *a)
{
    char file[32], backend[NBD_BACKEND_BYTES];
    attachment_backend(c, a, backend);
    snprintf(file, sizeof file, OWNER_FILE, a->index);
    (void)!file_replace("/run", file, 0644, "%s/%s\n", backend, c->host);
}

static bool is_of_other_host(const struct cluster_handle *c, uint32_t index, const char *backend)
{
    char text[NBD_BACKEND_BYTES + NAME_MAX_BYTES + 2], *host = text;
    file_read_text(text, sizeof text, "/run/" OWNER_FILE, index);
    return strcmp(strsep(&host, "/"), backend) == 0 && host && strcmp(host, c->host) != 0;
}

bool attachment_has_device(const struct cluster_handle *c, const struct attachment *a)
{
    if (a->mark)
        return device_mark_is_current(a->mark);

    char ours[NBD_BACKEND_BYTES], backend[NBD_BACKEND_BYTES];
    attachment_backend(c, a, ours);
    nbd_device_backend(a->index, backend);
    return nbd_device_is_attached(a->index) && strcmp(backend, ours) == 0 &&
           !is_of_other_host(c, a->index, ours);
}

/* ---- the socket ---- */

/* Only a device can use the short form of the directory. */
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
    return why_set(why,
                   "the path of a socket for %s in %s would be too long; use a shorter name or a "
                   "shorter root directory",
                   a->volume, f->sockets);
}

struct socket_state attachment_peek(const struct host_frontend *f, const struct attachment *a)
{
    char request[sizeof(struct file_name) + sizeof NODE_CONTROL_PEEK];
    struct socket_state state;
    struct why ignored;
    snprintf(request, sizeof request, "%s" NODE_CONTROL_PEEK, file_name(a).s);
    (void)!frontend_sync(f, request, REFUSAL_MS, &state, &ignored);
    return state;
}

struct request {
    char s[NODE_CONTROL_REQUEST_BYTES];
};

static struct request request_of(const struct attachment *a, const char *suffix)
{
    struct request r;
    int len = snprintf(r.s, sizeof r.s, "%s%s", file_name(a).s, suffix);
    if (a->mark)
        snprintf(r.s + len, sizeof r.s - (size_t)len, " %" PRIx64, a->mark);
    return r;
}

int attachment_sync(const struct host_frontend *f, const struct attachment *a,
                    struct socket_state *state, struct why *why)
{
    struct request r = request_of(a, a->mark ? NODE_CONTROL_DEVICE : "");
    return frontend_sync(f, r.s, FRONTEND_SYNC_MS, state, why);
}

int attachment_expect_read(const struct host_frontend *f, const struct attachment *a,
                           uint64_t offset, uint64_t length, struct socket_state *state,
                           struct why *why)
{
    assert(a->mark);
    struct request r = request_of(a, NODE_CONTROL_EXPECT);
    size_t len = strlen(r.s);
    snprintf(r.s + len, sizeof r.s - len, " %d %" PRIu64 " %" PRIu64, (int)nbd_device_pid(a->index),
             offset, length);
    return frontend_sync(f, r.s, FRONTEND_SYNC_MS, state, why);
}

int attachment_start_closer(const struct host_frontend *f, const struct attachment *a)
{
    return frontend_start_closer(f, request_of(a, NODE_CONTROL_LEND).s, a->index);
}

int attachment_drop_clients(const struct host_frontend *f, const struct attachment *a)
{
    struct socket_state state;
    struct why ignored;
    struct request r = request_of(a, NODE_CONTROL_DROP_DEVICE);
    if (!a->mark)
        snprintf(r.s, sizeof r.s, NODE_CONTROL_DROP "%s", file_name(a).s);
    (void)!frontend_sync(f, r.s, FRONTEND_SYNC_MS, &state, &ignored);
    return state.is_open ? 0 : -EIO;
}

enum nbd_refusal attachment_refusal(const struct host_frontend *f, const struct attachment *a)
{
    struct socket_state state;
    struct why ignored;
    (void)!frontend_sync(f, file_name(a).s, REFUSAL_MS, &state, &ignored);
    return state.refusal;
}

enum token_state attachment_check_token(const struct host_frontend *f, const struct attachment *a,
                                        unsigned timeout_ms)
{
    char address[ADDRESS_MAX_BYTES];
    struct socket_state state;
    struct stream s = {.fd = -1};
    struct nbd_export x;
    struct why ignored;

    frontend_address(f, a->socket, address);
    if (frontend_sync(f, file_name(a).s, timeout_ms, &state, &ignored) < 0 || !state.is_open)
        return TOKEN_UNKNOWN;

    if (client_nbd_ask(&s, address, timeout_ms, &x, &ignored) == 0) {
        stream_close(&s);
        return TOKEN_VALID;
    }

    /* If only its exclusive attachment has admitted a client host, a fence ends that admission too.
     * The host is then refused before it can show its token. */
    enum nbd_refusal code = attachment_refusal(f, a);
    bool has_ended =
        code == NBD_REFUSAL_STALE_TOKEN || (code == NBD_REFUSAL_NOT_LISTED && !a->shared);
    return has_ended ? TOKEN_ENDED : TOKEN_UNKNOWN;
}

int attachment_forget(const struct cluster_handle *c, struct attachment *a, struct why *why)
{
    a->socket[0] = '\0';
    return remove_record(c, a, why) < 0 ? -1 : attachment_close_socket(c, a, why);
}

int attachment_close_socket(const struct cluster_handle *c, struct attachment *a, struct why *why)
{
    struct host_frontend f;
    struct socket_state state;
    bool was_open = a->socket[0];
    a->socket[0] = '\0';

    if (frontend_find(c, &f, why) < 0)
        return -1;
    FILE_FD short_fd __attribute__((unused)) = f.short_fd;

    /* If the record cannot be written, it is removed. A removal needs no free space, and qbd detach
     * can also end an attachment without a record. */
    if (was_open && attachment_save(c, a, why) < 0 && remove_record(c, a, why) < 0)
        return -1;

    int err = attachment_sync(&f, a, &state, why);
    a->is_copy |= state.is_copy;
    if (!err || state.is_down)
        return 0;
    return why_append(why, "the socket of %s may still be open, so run %s again", a->volume,
                      cluster_command(c, "qbd detach %s", a->volume).s);
}

/* ---- the manager ---- */

int attachment_acquire(struct cluster_handle *c, struct attachment *a, bool force,
                       const char *beside, struct why *why)
{
    json_t *body = json_pack("{ss sb sb ss*}", "host", c->host, "shared", a->shared, "force", force,
                             "beside", beside);
    json_auto_t *reply =
        cluster_call(c, "POST", body, why, "/v1/volumes/%" PRIu64 "/attachment", a->id);
    if (!reply)
        return -1;

    bool has_token = take_number(reply, "token", 16, &a->token);
    return has_token ? 0 : why_set(why, "the manager's reply has no token for %s", a->volume);
}

int attachment_admit_target(struct cluster_handle *c, const struct attachment *a,
                            const char *client, struct why *why)
{
    json_t *body = json_pack("{ss so}", "host", c->host, "migrate_to", json_lossy_string(client));
    json_auto_t *reply =
        cluster_call(c, "POST", body, why, "/v1/volumes/%" PRIu64 "/attachment", a->id);
    return reply ? 0 : -1;
}

static int end_token(struct cluster_handle *c, const struct attachment *a, struct why *why)
{
    for (uint64_t until_ms = clock_now_ms() + CLOSING_MS;; clock_sleep_ms(100)) {
        json_auto_t *reply = cluster_call(
            c, "DELETE", NULL, why, "/v1/volumes/%" PRIu64 "/attachment?host=%s&token=%016" PRIx64,
            a->id, c->host, a->token);
        /* There is nothing to release if the volume was deleted or is no longer attached here. The
         * manager releases the volumes of a removed host itself. */
        bool is_over = reply || strcmp(c->api.code, "not_found") == 0 ||
                       strcmp(c->api.code, "attached") == 0 ||
                       strcmp(c->api.code, "not_admitted") == 0 ||
                       strcmp(c->api.code, "host_removed") == 0;
        if (is_over)
            return 0;

        if (strcmp(c->api.code, "in_use") != 0 || clock_now_ms() > until_ms)
            return -1;
    }
}

/* A leftover token does not keep other hosts from a shared volume, so a failure is only reported.
 */
static void end_shared_token(struct cluster_handle *c, const struct attachment *a)
{
    struct api_client saved = c->api;
    struct why why;
    c->api.wait_ms = BRIEF_MS;
    if (end_token(c, a, &why) < 0)
        fprintf(stderr,
                "qbd: %s is detached, but the cluster may still list this host: %s. Run %s later\n",
                a->volume, why.text, cluster_command(c, "qbd detach %s", a->volume).s);
    c->api = saved;
}

int attachment_release(struct cluster_handle *c, struct attachment *a, struct why *why)
{
    struct why cause;

    if (attachment_close_socket(c, a, why) < 0)
        return -1;

    /* The end of the token would fence the machine that has it, if that is between two connections.
     * The CSI controller ends the token of a staged volume, and a snapshot has no token. */
    bool ends_token = !a->is_copy && !a->staged_at[0] && uuid_is_zero(&a->snapshot);
    if (a->is_copy)
        fprintf(stderr,
                "qbd: %s is detached here, and stays attached to the other machine named %s\n",
                a->volume, c->host);

    /* This machine has closed its socket, so a connection may be that of its original. */
    if (ends_token && !a->shared && end_token(c, a, &cause) < 0)
        return why_set(
            why, "%s is detached here, but may still be exclusive to this host: %s. %s %s later",
            a->volume, cause.text,
            strcmp(c->api.code, "in_use") == 0 ? "Unless this machine is a copy of that one, run"
                                               : "Run",
            cluster_command(c, "qbd detach %s", a->volume).s);
    if (ends_token && a->shared)
        end_shared_token(c, a);

    if (remove_record(c, a, &cause) < 0)
        fprintf(stderr, "qbd: %s is detached, but stays in qbd attach --list, because %s\n",
                a->volume, cause.text);
    return 0;
}
