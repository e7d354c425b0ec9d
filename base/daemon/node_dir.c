/* SPDX-License-Identifier: Apache-2.0 */
/* See node_dir.h. */
#include "base/daemon/node_dir.h"

#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/io/error.h"
#include "base/io/io.h"
#include "base/proto/disk_class.h"
#include "base/rpc/book_json.h"
#include "base/uring/name_cache.h"
#include "base/util/file.h"
#include "base/util/text.h"
#include "base/util/uuid.h"

#define SHORT_PATH_MAX 48u

static int fail(struct why *why, int err, const char *verb, const char *dir, const char *name,
                const char *cause)
{
    why_set(why, "cannot %s %.600s/%s: %s", verb, dir, name, cause ? cause : error_text(err));
    return err;
}

static bool join_path(char path[PATH_MAX], const char *dir, const char *name)
{
    if (snprintf(path, PATH_MAX, "%s/%s", dir, name) < PATH_MAX)
        return true;
    errno = ENAMETOOLONG;
    return false;
}

static int load(const char *dir, const char *name, json_t **ret, struct stat *ret_st,
                struct why *why)
{
    char path[PATH_MAX];
    json_error_t error;
    FILE *f = join_path(path, dir, name) ? file_open_stream(path) : NULL;
    if (!f)
        return fail(why, -errno, "read", dir, name, NULL);

    json_t *json = json_loadf(f, 0, &error);
    int err = ferror(f) || fstat(fileno(f), ret_st) < 0 ? -errno : 0;
    fclose(f);

    if (err) {
        json_decref(json);
        return fail(why, err, "read", dir, name, NULL);
    }
    if (!json)
        return fail(why, -EBADMSG, "parse", dir, name, error.text);
    *ret = json;
    return 0;
}

int node_json_load(const char *dir, const char *name, json_t **ret, struct why *why)
{
    return load(dir, name, ret, &(struct stat){0}, why);
}

int node_json_save(const char *dir, const char *name, const json_t *value, struct why *why)
{
    char *text = json_dumps(value, JSON_INDENT(2));
    int err = text ? file_replace(dir, name, 0644, "%s\n", text) : -EINVAL;
    free(text);
    return err ? fail(why, err, "write", dir, name, NULL) : 0;
}

static bool resolve_path(char ret[PATH_MAX], const char *dir, const char *path)
{
    if (path[0] && path[0] != '/')
        return join_path(ret, dir, path);
    return snprintf(ret, PATH_MAX, "%s", path) < PATH_MAX;
}

/* Fills *c from the contents of node.json. Returns NULL, or a description of the fault. */
static const char *config_from_json(json_t *json, const char *dir, struct node_config *c)
{
    const char *cluster, *tls, *data = "", *sockets = "", *disk_class = "";
    json_t *node;
    json_int_t threads = 0;
    int follow = 0, page = 0, local = 0;

    const char *invalid = "a field is missing or invalid";
    if (json_unpack(json, "{s:s, s:o, s?b, s?b, s?b, s?I, s:s, s?s, s?s, s?s}", "cluster", &cluster,
                    "node", &node, "follow_address", &follow, "loopback_page", &page,
                    "admits_local", &local, "threads", &threads, "tls", &tls, "data", &data,
                    "sockets", &sockets, "class", &disk_class) < 0)
        return invalid;
    c->allows_volatile = json_is_true(json_object_get(json, "allows_volatile"));
    if (!class_is_valid(disk_class) || uuid_parse(cluster, &c->cluster) < 0)
        return invalid;
    if (threads < 0 || threads > REACTORS_MAX)
        return invalid;
    if (!resolve_path(c->tls, dir, tls) || !resolve_path(c->data, dir, data) ||
        !resolve_path(c->sockets, dir, sockets))
        return invalid;

    /* The path of a socket must be short, so it should not contain "..". */
    char real[PATH_MAX];
    FILE_PIN pin = file_pin(sockets[0] == '.' ? c->sockets : "");
    if (realpath(pin.path, real))
        memcpy(c->sockets, real, strlen(real) + 1);

    TEXT_SET(c->disk_class, disk_class);
    c->follow_address = follow;
    c->loopback_page = page;
    c->admits_local = local;
    c->threads = (uint32_t)threads;
    return book_node_from_json(node, &c->node);
}

/*
 * Returns true if the file's owner is root, this process's user, or the owner of the parent
 * directory. A daemon could replace its node.json, and root acts on the role and the paths in it.
 */
static bool is_from_setup(const char *dir, uid_t writer)
{
    char path[PATH_MAX];
    struct stat nodes;
    if (writer == 0 || writer == geteuid())
        return true;

    return join_path(path, dir, "..") && stat(path, &nodes) == 0 && writer == nodes.st_uid;
}

int node_config_load(const char *dir, struct node_config *ret, struct why *why)
{
    struct node_config c = {0};
    json_auto_t *json = NULL;
    struct stat st = {0};
    int err = load(dir, "node.json", &json, &st, why);
    if (err)
        return err;

    const char *wrong =
        is_from_setup(dir, st.st_uid)
            ? config_from_json(json, dir, &c)
            : "the daemon's user may have replaced it; check its contents, and give it to root";
    if (wrong)
        return fail(why, -EBADMSG, "use", dir, "node.json", wrong);

    *ret = c;
    return 0;
}

int node_config_save(const char *dir, const struct node_config *c, struct why *why)
{
    char id[37];
    json_auto_t *json =
        json_pack("{s:s, s:o, s:b, s:b, s:b, s:i, s:s, s:s, s:s, s:s}", "cluster",
                  uuid_format(&c->cluster, id), "node", book_node_to_json(&c->node),
                  "follow_address", c->follow_address, "loopback_page", c->loopback_page,
                  "admits_local", c->admits_local, "threads", (int)c->threads, "tls", c->tls,
                  "data", c->data, "sockets", c->sockets, "class", c->disk_class);
    if (!json)
        return fail(why, -EINVAL, "write", dir, "node.json", "a path is not valid UTF-8");
    if (c->allows_volatile)
        json_object_set_new(json, "allows_volatile", json_true());
    return node_json_save(dir, "node.json", json, why);
}

int node_short_path(const char *dir, char ret[PATH_MAX])
{
    int fd = strlen(dir) > SHORT_PATH_MAX ? file_open(dir, O_PATH | O_DIRECTORY) : -1;
    if (fd >= 0)
        snprintf(ret, PATH_MAX, "/proc/self/fd/%d", fd);
    else
        snprintf(ret, PATH_MAX, "%s", dir);
    return fd;
}

int node_book_load(const char *dir, struct book *b, struct why *why)
{
    json_auto_t *json = NULL;
    int err = node_json_load(dir, "book.json", &json, why);
    if (err)
        return err;
    const char *wrong = book_merge_json(b, json);
    return wrong ? fail(why, -EBADMSG, "use", dir, "book.json", wrong) : 0;
}

int node_book_save(const char *dir, const struct book *b, struct why *why)
{
    json_auto_t *json = book_to_json(b);
    return node_json_save(dir, "book.json", json, why);
}

void node_names_load(const char *host_dir)
{
    FILE_WALK w = file_walk("%s/nodes", host_dir);
    while (file_walk_next(&w)) {
        json_auto_t *answers = NULL;
        if (node_json_load(w.path, NODE_NAMES_FILE, &answers, &(struct why){0}) == 0)
            name_cache_import(answers);
    }
}

bool node_runs_in_pod(void)
{
    return getenv(NODE_VARIABLE) != NULL;
}
