/* SPDX-License-Identifier: Apache-2.0 */
/* See host.h. */
#include "tools/host/setup/host.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <libgen.h>
#include <pwd.h>
#include <stdlib.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/daemon/minority.h"
#include "base/io/error.h"
#include "base/rpc/book_json.h"
#include "base/util/json.h"
#include "base/log/log.h"
#include "base/util/parse.h"
#include "base/util/text.h"
#include "base/util/uuid.h"
#include "base/util/version.h"
#include "tools/lib/admin/cluster.h"

#define BOOK_WAIT_MS 6000u
#define BOOK_POLL_MS 100u

struct host_path host_path(const struct host *h, const char *format, ...)
{
    struct host_path p;
    va_list ap;
    size_t n = (size_t)snprintf(p.s, sizeof p.s, "%s/", h->dir);
    va_start(ap, format);
    vsnprintf(p.s + n, sizeof p.s - n, format, ap);
    va_end(ap);
    return p;
}

int host_resolve(const char *path, struct host_path *ret, struct why *why)
{
    char parent[HOST_DIR_MAX], last[HOST_DIR_MAX];
    TEXT_SET(parent, path);
    TEXT_SET(last, path);
    if (!path[0] || strcmp(parent, path) != 0)
        return why_set(why, "the path '%.100s' is empty, too long or has control characters",
                       parent);

    FILE_PIN pin = file_pin(path);
    if (pin.fd < 0 || !realpath(pin.path, ret->s)) {
        if (errno != ENOENT || strcmp(path, ".") == 0)
            return why_set(why, "cannot use %s: %s", path, error_text(-errno));

        /* The last part does not exist, so it is appended to the resolved parent. */
        if (host_resolve(dirname(parent), ret, why) < 0)
            return -1;
        size_t n = ret->s[1] ? strlen(ret->s) : 0;
        snprintf(ret->s + n, sizeof ret->s - n, "/%s", basename(last));
    }

    return strlen(ret->s) < HOST_DIR_MAX ? 0
                                         : why_set(why, "the path %.100s... is too long", ret->s);
}

int host_make_dir(const char *path, mode_t mode, struct why *why)
{
    struct host_path copy;
    if (access(path, F_OK) == 0)
        return 0;

    TEXT_SET(copy.s, path);
    const char *parent = dirname(copy.s);
    if (errno == ENOENT && host_make_dir(parent, 0755, why) < 0)
        return -1;

    /* The umask must not hide the directory from the user of the daemons. */
    mode_t mask = umask(0);
    int err = file_make_dir(path, mode);
    umask(mask);
    return err && err != -EEXIST ? why_set(why, "cannot create %s: %s", path, error_text(err)) : 0;
}

static int find_user(const char *name, struct passwd *ret, struct why *why)
{
    const struct passwd *user = name[0] ? getpwnam(name) : &(struct passwd){0};
    if (!user)
        return why_set(why, "the user %s does not exist; create it and try again", name);
    *ret = *user;
    return 0;
}

int host_make_daemon_dir(const struct host *h, const char *path, mode_t mode, struct why *why)
{
    struct passwd owner = {0}, group = {0};

    /* If the manager has a user of its own, that user reads tls/ through the directory's group. */
    bool is_managers = strcmp(path, host_path(h, "ca").s) == 0 ||
                       strcmp(path, host_path(h, HOST_NEW_MANAGER).s) == 0;
    bool is_shared =
        strcmp(path, host_path(h, "tls").s) == 0 && strcmp(h->user, h->manager_user) != 0;
    const char *user = is_managers ? h->manager_user : h->user;

    if (find_user(user, &owner, why) < 0 ||
        find_user(is_shared ? h->manager_user : user, &group, why) < 0 ||
        host_make_dir(path, mode, why) < 0)
        return -1;

    /* Only root can give a directory away. If the daemons run as root, it takes a foreign one. */
    if (geteuid() != 0 || !(user[0] || file_is_foreign(path)))
        return 0;

    FILE_PIN dir = file_pin(path);
    if (dir.fd < 0 || fchownat(dir.fd, ".", owner.pw_uid, group.pw_gid, 0) < 0 ||
        (is_shared && chmod(dir.path, FILE_SHARED_DIR_MODE) < 0))
        return why_set(why, "cannot give %s to the user %s: %s", path, user[0] ? user : "root",
                       error_text(-errno));
    return 0;
}

int host_set_dir(struct host *h, const char *dir, struct why *why)
{
    struct host_path p;
    const char *variable = getenv("QBD_ROOT");
    if (!dir)
        dir = variable && variable[0] ? variable : HOST_DIR_DEFAULT;

    if (host_resolve(dir, &p, why) < 0)
        return -1;
    TEXT_SET(h->dir, strcmp(dir, HOST_DIR_DEFAULT) == 0 ? dir : p.s);
    return 0;
}

bool host_has_joined(const struct host *h)
{
    return access(host_path(h, "host.json").s, F_OK) == 0 || errno != ENOENT;
}

bool host_is(const struct host *h, const char *role)
{
    return strcmp(h->role, role) == 0;
}

int host_lock(const struct host *h, struct why *why)
{
    return host_take_lock(h, why) < 0 ? -1 : 0;
}

int host_take_lock(const struct host *h, struct why *why)
{
    /* The pid files would hide the pod's daemons from this process. */
    if (h->kubernetes_node[0] && !node_runs_in_pod())
        return why_set(why,
                       "%s belongs to a pod of qbd's Helm chart; run the command in that pod, with "
                       "kubectl exec",
                       h->dir);
    if (host_make_dir(h->dir, 0755, why) < 0)
        return -1;

    /* The owner of these directories controls the daemons' users, and the files that this command
     * writes. */
    static const char *const dirs[] = {"", "nodes", "logs", "run"};
    for (size_t i = 0; i < ARRAY_LEN(dirs); i++)
        if (file_is_foreign(host_path(h, "%s", dirs[i]).s))
            return why_set(why,
                           "%s/%s belongs to another user; run the command as that user, or chown "
                           "the directory if you trust its contents",
                           h->dir, dirs[i]);

    /* The file is private, because any user who can open it can hold the lock. */
    int fd = open(host_path(h, "lock").s, O_RDWR | O_CREAT | O_CLOEXEC, 0600);
    if (fd >= 0 && flock(fd, LOCK_EX | LOCK_NB) == 0)
        return fd;

    why_set(why, "cannot lock %s: %s", h->dir,
            errno == EWOULDBLOCK ? "another qbd command is changing it; wait for that command"
                                 : strerror(errno));
    if (fd >= 0)
        close(fd);
    return -1;
}

static bool host_from_json(struct host *h, json_t *json)
{
    const char *cluster, *name, *role, *rack, *user, *ip;
    int fixed, systemd, founding;
    if (json_unpack(json, "{s:s, s:s, s:s, s:s, s:s, s:s, s:b, s:b, s:b}", "cluster", &cluster,
                    "host", &name, "role", &role, "rack", &rack, "user", &user, "address", &ip,
                    "fixed_address", &fixed, "systemd", &systemd, "founding", &founding) < 0)
        return false;

    TEXT_SET(h->name, name);
    TEXT_SET(h->role, role);
    TEXT_SET(h->rack, rack);
    TEXT_SET(h->user, user);
    TEXT_SET(h->manager_user, json_text_or(json, "manager_user", user));
    TEXT_SET(h->ip, ip);
    TEXT_SET(h->kubernetes_node, json_text(json, "kubernetes_node"));
    h->fixed_address = fixed;
    h->systemd = systemd;
    h->founding = founding;
    h->witness = json_is_true(json_object_get(json, "witness"));

    return parse_is_valid_name(name) && uuid_parse(cluster, &h->cluster) == 0;
}

int host_load(struct host *h, struct why *why)
{
    json_auto_t *json = NULL;
    int err = node_json_load(h->dir, "host.json", &json, why);
    if (err == -ENOENT)
        return why_set(why,
                       "%s belongs to no cluster; run qbd cluster init or qbd cluster join first",
                       h->dir);

    node_names_load(h->dir);
    bool is_loaded =
        /* Only the file of a local cluster has the member "directory". */
        !err && h->local == !!json_object_get(json, "directory") && host_from_json(h, json);
    if (!err && !is_loaded)
        why_set(why,
                "%s was not set up by qbd cluster init or join; for a local cluster, use qbd local",
                h->dir);
    return is_loaded ? 0 : -1;
}

int host_save(const struct host *h, struct why *why)
{
    char id[37];
    json_auto_t *json = json_pack(
        "{s:s, s:s, s:s, s:s, s:s, s:s, s:s, s:b, s:b, s:b, s:b}", "cluster",
        uuid_format(&h->cluster, id), "host", h->name, "role", h->role, "rack", h->rack, "user",
        h->user, "manager_user", h->manager_user, "address", h->ip, "fixed_address",
        h->fixed_address, "systemd", h->systemd, "witness", h->witness, "founding", h->founding);

    if (h->local && json_object_set_new(json, "directory", json_string(h->dir)) < 0)
        return why_set(why, "the path %s is not valid UTF-8; use another --dir", h->dir);
    if (h->kubernetes_node[0])
        json_put_text(json, "kubernetes_node", h->kubernetes_node);

    /* After a downgrade, the file may have members that the next upgrade needs again. */
    json_auto_t *old = NULL;
    if (node_json_load(h->dir, "host.json", &old, &(struct why){0}) == 0)
        json_object_update_missing(json, old);
    int err = node_json_save(h->dir, "host.json", json, why);
    return err ? -1 : 0;
}

static int is_node(const struct dirent *e)
{
    return parse_is_valid_name(e->d_name) && strcmp(e->d_name, HOST_RENEWER) != 0;
}

static int visit_node(const struct host *h, const char *name, host_node_fn *fn, void *user,
                      struct why *why)
{
    struct node_config c;
    int err = node_config_load(host_path(h, "nodes/%s", name).s, &c, why);
    if (err) /* Only root and the manager can read the manager's state. */
        return err == -EACCES && h->manager_user[0] && geteuid() != 0 ? 0 : -1;

    if (strcmp(c.node.name, name) != 0)
        return why_set(why, "%s/nodes/%s has the node.json of %s; move it back", h->dir, name,
                       c.node.name);
    return fn(user, &c, why);
}

int host_each_node(const struct host *h, host_node_fn *fn, void *user, struct why *why)
{
    struct dirent **entries;
    int err = 0, n = scandir(host_path(h, "nodes").s, &entries, is_node, versionsort);
    if (n < 0)
        return errno == ENOENT ? 0
                               : why_set(why, "cannot read %s/nodes: %s", h->dir, strerror(errno));

    for (int i = 0; i < n; i++) {
        if (!err)
            err = visit_node(h, entries[i]->d_name, fn, user, why);
        free(entries[i]);
    }
    free(entries);
    return err ? -1 : 0;
}

struct book *host_book(const struct host *h)
{
    struct why why;
    struct book *book = book_new(&h->cluster);
    cluster_load_books(h->dir, book, &why);
    return book;
}

bool host_node_is_removed(const struct book *book, const char *name)
{
    struct node n;
    for (uint32_t i = 0; book_get(book, i, &n); i++)
        if (!node_is_principal(&n) && strcmp(n.name, name) == 0)
            return !book_find_name(book, name, &n);
    return false;
}

bool host_node_has_left(const struct book *book, const struct node *own)
{
    struct node n;
    return book_find_name(book, own->name, &n) ? strcmp(n.host, own->host) != 0
                                               : host_node_is_removed(book, own->name);
}

int host_take_book(struct book *book, json_t *json, const char *dir, struct why *why)
{
    const char *wrong = book_merge_json(book, json);
    if (wrong)
        return why_set(why, "the manager has sent an invalid address book: %s", wrong);
    return node_book_save(dir, book, why) < 0 ? -1 : 0;
}

static json_t *fetch_book(const struct host *h, const struct book *known, struct why *why)
{
    struct host_path tls = host_path(h, "tls");
    struct api_client api = {.book = known, .tls_dir = tls.s};
    return api_client_call(&api, "GET", "/v1/book", NULL, why);
}

/* Any manager answers with its book, but only the leader's is sure to have the latest change. The
 * other managers are asked only if the leader does not answer. */
static json_t *fetch_latest_book(const struct host *h, const struct book *known, struct why *why)
{
    struct host_path tls = host_path(h, "tls");
    struct api_client api = {.book = known, .tls_dir = tls.s};
    struct node leader;

    json_auto_t *catalog = api_client_call(&api, "GET", "/v1/catalog", NULL, why);
    if (!catalog && api.status == 0)
        return NULL;

    if (book_find_name(known, json_text_or(catalog, "leader", ""), &leader))
        TEXT_SET(api.manager, leader.client_address);
    return api_client_call(&api, "GET", "/v1/book", NULL, why);
}

int host_await_book(const struct host *h, const struct book *wanted, struct why *why)
{
    for (uint64_t until = clock_now_ms() + BOOK_WAIT_MS; clock_now_ms() < until;
         clock_sleep_ms(BOOK_POLL_MS)) {
        struct book *book = host_book(h);

        /* The saved books have everything if a merge of `wanted` changes nothing. */
        uint64_t saved = book_digest(book);
        book_take_all(book, wanted, 0);
        bool has_all = book_digest(book) == saved;
        book_free(book);

        if (has_all)
            return 0;
    }
    return why_set(why, "the daemons of %s do not have the manager's address book yet", h->name);
}

int host_refresh_book(const struct host *h, struct why *why)
{
    struct book *book = host_book(h);
    json_auto_t *reply = fetch_latest_book(h, book, why);
    const char *wrong = reply ? book_merge_json(book, reply) : NULL;
    if (wrong)
        why_set(why, "the manager has sent an invalid address book: %s", wrong);

    int err = reply && !wrong ? host_await_book(h, book, why) : -1;
    book_free(book);
    return err;
}

int host_allow_minority(const struct host *h, struct why *why)
{
    struct uuid random;
    uint32_t id;
    if (host_is(h, "client"))
        return why_set(why, "%s is a client host; use --minority on the storage hosts", h->name);

    command_random_uuid(&random);
    memcpy(&id, random.b, sizeof id);
    return minority_save(h->dir, (int64_t)id + 1, why) < 0 ? -1 : 0;
}

/* A host that was away must learn the level from a manager, because the other daemons refuse it. */
int host_check_level(const struct host *h, struct why *why)
{
    if (host_is(h, "client"))
        return 0;

    struct book *book = host_book(h);
    json_auto_t *reply = fetch_book(h, book, &(struct why){0});
    const char *wrong = reply ? book_merge_json(book, reply) : NULL;
    if (wrong)
        log_warning("the manager has sent an invalid address book: %s", wrong);
    unsigned level = book_settings(book).level;
    book_free(book);

    if (level <= LEVEL_MAX)
        return 0;
    return why_set(why,
                   "the cluster is at format level %u, but this build supports only levels %d to "
                   "%d; install the newer version on %s now, because no daemon can start there",
                   level, LEVEL_MIN, LEVEL_MAX, h->name);
}

int host_check_not_removed(const struct host *h, struct why *why)
{
    struct host_path tls = host_path(h, "tls");
    struct book *book = host_book(h);
    struct api_client api = {.book = book, .tls_dir = tls.s};
    json_decref(api_client_call(&api, "GET", "/v1/book", NULL, why));
    book_free(book);

    /* Any other failure passes, because a host must be able to start while no manager runs. */
    if (strcmp(api.code, "host_removed") != 0)
        return 0;
    return why_set(why,
                   "the host %s was removed from the cluster; run qbd cluster stop, move %s away, "
                   "and join with a new --name and the same disks (docs/guide/maintenance.md)",
                   h->name, h->dir);
}

json_t *host_call(const struct host *h, const char *method, const char *path, json_t *body,
                  struct why *why)
{
    struct host_path tls = host_path(h, "tls");
    struct book *book = host_book(h);
    struct api_client api = {.book = book, .tls_dir = tls.s, .wait_ms = API_CLIENT_WAIT_MS};
    json_t *reply = api_client_call(&api, method, path, body, why);
    book_free(book);
    return reply;
}
