/* SPDX-License-Identifier: Apache-2.0 */
/* The command qbd volume creates a volume's group on the replicas that the configuration names, or
 * resizes a volume (docs/guide/resize.md).
 *
 * CREATE is idempotent for the same content, so an interrupted creation is simply repeated. This is
 * safe only until the first write. After that, a replica without the group has lost it. If the
 * group were created again there, the replica would vote as if it had never promised or
 * acknowledged anything. */
#include <argp.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/daemon/config.h"
#include "base/util/log.h"
#include "tools/admin/client.h"
#include "tools/common/outcome.h"
#include "tools/admin/rebuild.h"

#define TIMEOUT_MS 5000u

enum { OPT_SHRINK = 256, OPT_FRONTEND };

static const struct argp_option options[] = {
    {"shrink", OPT_SHRINK, NULL, 0,
     "Allow a smaller size, which discards the data beyond the new end (for resize)", 1},
    {"frontend", OPT_FRONTEND, "ADDR", 0,
     "Contact the volume's holder at this --status address (for resize; repeatable; not needed for "
     "a local cluster)",
     1},
    {0},
};

struct arguments {
    struct which_cluster which;
    struct rebuild_frontends frontends;
    const char *verb, *name, *size;
    uint64_t size_bytes; /* for resize: the new size, or the increase if `size` starts with '+' */
    bool shrink;
};

static void check_arguments(struct arguments *a, const struct argp_state *state)
{
    bool resize = a->verb && strcmp(a->verb, "resize") == 0,
         create = a->verb && strcmp(a->verb, "create") == 0;
    if (!a->name || (resize ? !a->size : !create || a->size))
        usage_error(state, "expected qbd volume create NAME or qbd volume resize NAME SIZE, with "
                           "--dir DIR or --cluster FILE");
    if (!resize)
        return;
    if (config_parse_size(a->size + (a->size[0] == '+'), &a->size_bytes) < 0 ||
        a->size_bytes == 0 || a->size_bytes % BLOCK_SIZE)
        usage_error(state,
                    "the size must be a multiple of 4K, such as 2T, or an increase, such as +10G, "
                    "not \"%s\"",
                    a->size);
    if (a->shrink && a->size[0] == '+')
        usage_error(state, "--shrink needs an absolute size");
}

static error_t parse(int key, char *arg, struct argp_state *state)
{
    struct arguments *a = state->input;
    switch (key) {
    case OPT_SHRINK:
        a->shrink = true;
        return 0;
    case OPT_FRONTEND:
        rebuild_take_frontend(&a->frontends, arg, state);
        return 0;
    case ARGP_KEY_ARG:
        if (state->arg_num > 2)
            usage_error(state, "unexpected argument '%s'", arg);
        *(const char **[]){&a->verb, &a->name, &a->size}[state->arg_num] = arg;
        return 0;
    case ARGP_KEY_END:
        check_arguments(a, state);
        return 0;
    default:
        return which_cluster_parse(key, arg, state, &a->which);
    }
}

static const struct argp argp = {
    .options = options,
    .parser = parse,
    .args_doc = "create NAME\nresize NAME SIZE",
    .doc = "Create or resize a volume.\n\n`create` creates a volume that the cluster's "
           "configuration describes. All its replicas must be running.\n\n`resize` sets the size "
           "to SIZE bytes (such as 2T) or adds to it (such as +10G) while the volume stays in "
           "service. New connections see the new size.",
    .children = which_cluster_children,
};

static bool same_members(json_t *voters, const struct cluster_config *conf,
                         const struct volume_config *v)
{
    uint32_t n = 0;
    for (uint32_t i = 0; i < v->n_replicas; i++) {
        char id[37];
        size_t k;
        json_t *voter;
        uuid_format(&conf->replicas[v->replica[i]].identity, id);
        json_array_foreach(voters, k, voter)
            n += json_is_string(voter) && strcmp(json_string_value(voter), id) == 0;
    }
    return n == v->n_replicas && n == json_array_size(voters);
}

/* The state of the group on the replicas before any CREATE is sent. */
struct found {
    /* The name of a replica whose log has entries, and of a replica without the group. Each is NULL
     * if there is no such replica. */
    const char *written, *missing;
};

/* Checks the group's state on one replica. All replicas are checked before any CREATE is sent,
 * because a new disk under an old name would create an empty group beside the real group. */
static int check_on(const struct cluster_config *conf, const struct replica_config *r,
                    const struct volume_config *v, struct found *f, struct why *why)
{
    json_t *status = client_status(r->address, &conf->id, &r->identity, v->group, TIMEOUT_MS, why),
           *g;
    size_t i;
    int err = 0;
    bool exists = false;
    if (!status)
        return -1;
    const char *state = json_string_value(json_object_get(status, "state"));
    if (state && strcmp(state, "up") != 0)
        err = because(why, "its state is \"%s\"", state);
    json_array_foreach(json_object_get(status, "groups"), i, g) {
        if (err || (uint64_t)json_integer_value(json_object_get(g, "group")) != v->group)
            continue;
        exists = true;
        if (json_number_or(g, "last", 0) > 0)
            f->written = r->name;
        uint64_t size = (uint64_t)json_integer_value(json_object_get(g, "size_bytes"));
        if (size != v->size_bytes)
            err = because(why,
                          "the volume's group %llu already exists there with %llu bytes, not %llu",
                          (unsigned long long)v->group, (unsigned long long)size,
                          (unsigned long long)v->size_bytes);
        else if (!same_members(json_object_get(g, "voters"), conf, v))
            err = because(why, "the volume's group %llu already exists there with other voters",
                          (unsigned long long)v->group);
    }
    if (!exists)
        f->missing = r->name;
    json_decref(status);
    return err;
}

static int create_on(const struct cluster_config *conf, const struct replica_config *r,
                     const struct msg *create, struct why *why)
{
    struct client c;
    if (client_open(&c, r->address, &conf->id, &r->identity, TIMEOUT_MS, why) < 0)
        return -1;
    struct msg m = *create, answer;
    m.target = r->identity;
    int err = client_call(&c, &m, MSG_CREATED, &answer, why);
    if (err == 0 && answer.u.created.error)
        err = because(
            why, "%s",
            answer.u.created.error == EEXIST
                ? "the volume's group already exists there with another size or other voters"
                : strerror(abs(answer.u.created.error)));
    client_close(&c);
    return err;
}

static int create(const struct arguments *a, struct why *why)
{
    static struct cluster_dir dir;
    struct why cause;
    struct found found = {0};
    if (which_cluster_load(&a->which, &dir, why) < 0)
        return -1;
    const struct volume_config *v = config_find_volume(&dir.conf, a->name);
    if (!v)
        return because(why, "%s has no volume %s", a->which.file ? a->which.file : a->which.dir,
                       a->name);
    outcome_if_interrupted("nothing was changed");
    struct msg m = {
        .type = MSG_CREATE, .group = v->group, .u.create.size_blocks = v->size_bytes / BLOCK_SIZE};
    m.u.create.membership.n_voters = (uint8_t)v->n_replicas;
    for (uint32_t i = 0; i < v->n_replicas; i++)
        m.u.create.membership.voter[i] = dir.conf.replicas[v->replica[i]].identity;
    for (uint32_t i = 0; i < v->n_replicas; i++) {
        const struct replica_config *r = &dir.conf.replicas[v->replica[i]];
        if (check_on(&dir.conf, r, v, &found, &cause) < 0)
            return because(why, "%s cannot be created: %s: %.300s; nothing was changed", v->name,
                           r->name, cause.text);
    }
    if (found.written && found.missing)
        return because(
            why,
            "%s already exists and has data on %s, but %s has lost it; format the disk of %s with "
            "a new identity, then run qbd rebuild --lost %s; nothing was changed",
            v->name, found.written, found.missing, found.missing, found.missing);
    static const char unfinished[] = "the volume may exist on some of its replicas. It is safe to "
                                     "run the same command again; do so before using the volume";
    outcome_if_interrupted("%s", unfinished);
    for (uint32_t i = 0; i < v->n_replicas; i++) {
        const struct replica_config *r = &dir.conf.replicas[v->replica[i]];
        if (create_on(&dir.conf, r, &m, &cause) < 0)
            return because(why, "%s has not confirmed the creation of %s: %.300s; %s", r->name,
                           v->name, cause.text, unfinished);
    }
    printf("volume %s (group %llu, %llu bytes) exists on %u replicas\n", v->name,
           (unsigned long long)v->group, (unsigned long long)v->size_bytes, v->n_replicas);
    if (found.written)
        printf("the volume already contains data; for an empty volume, use a group number that was "
               "never used\n");
    return 0;
}

/* Ends the message with a command that has an absolute size. Repeating a relative size could grow
 * the volume twice. */
static int suggest_resize(const struct arguments *a, uint64_t size_blocks, struct why *why)
{
    char frontends[WHY_MAX] = "";
    for (size_t i = 0, used = 0; i < a->frontends.n && used < sizeof frontends; i++)
        used += (size_t)snprintf(frontends + used, sizeof frontends - used, " --frontend %s",
                                 shell_word(a->frontends.address[i]).s);
    return why_append(why, "%sthis command is safe to repeat: qbd volume resize %s %llu%s %s %s%s",
                      a->size[0] == '+' ? "do not repeat the relative size; " : "", a->name,
                      (unsigned long long)size_blocks * BLOCK_SIZE, a->shrink ? " --shrink" : "",
                      a->which.file ? "--cluster" : "--dir",
                      shell_word(a->which.file ? a->which.file : a->which.dir).s, frontends);
}

static int resize_volume(struct rebuild *b, const struct arguments *a, struct why *why)
{
    struct resize_request request = {.size_blocks = a->size_bytes / BLOCK_SIZE,
                                     .relative = a->size[0] == '+',
                                     .shrink = a->shrink};
    struct why cause;
    if (rebuild_resize(b, &request, &cause) == 0) {
        printf("volume %s has %llu bytes\n", a->name,
               (unsigned long long)request.size_blocks * BLOCK_SIZE);
        if (rebuild_record(b, &cause) == 0)
            return 0;
        because(why, "%s is resized, but the configuration is not updated: %.500s", a->name,
                cause.text);
    } else if (b->change_sent) {
        because(why, "the resize of %s is not confirmed: %.500s; it may still take effect%s",
                a->name, cause.text,
                a->shrink ? ", and the data beyond the new end may be gone already" : "");
    } else {
        return because(why, "%s cannot be resized: %s; nothing was changed by this command",
                       a->name, cause.text);
    }
    return suggest_resize(a, request.size_blocks, why);
}

static int resize(const struct arguments *a, struct why *why)
{
    static struct rebuild b = {.session = -1};
    if (rebuild_load(&b, &a->which, &a->frontends, why) < 0)
        return -1;
    b.volume = config_find_volume(&b.conf, a->name);
    if (!b.volume)
        return because(why, "%s has no volume %s", a->which.file ? a->which.file : a->which.dir,
                       a->name);
    rebuild_catch_signals();
    int err = resize_volume(&b, a, why);
    rebuild_session_end(&b, err);
    for (uint32_t i = 0; i < b.conf.n_replicas; i++)
        replica_view_drop(&b.view[i]);
    return err;
}

int command_volume(int argc, char **argv)
{
    struct arguments a = {0};
    struct why why;
    parse_arguments(&argp, argc, argv, &a);
    return command_end("qbd volume", a.size ? resize(&a, &why) : create(&a, &why), &why);
}
