/* SPDX-License-Identifier: Apache-2.0 */
/* Restores a backup: see backup.h. The volume gets its name last, so a volume with that name is
 * always whole. The temporary name follows from the final one and from this host's name, and a lock
 * admits one command of the host to it. A command that has the lock and finds that volume thus
 * knows that an earlier command was killed, and deletes the volume. */
#include "tools/backup/backup.h"

#include <errno.h>
#include <unistd.h>

#include "base/util/json.h"
#include "base/util/log.h"
#include "base/util/text.h"
#include "tools/backup/copy.h"
#include "tools/backup/task.h"
#include "tools/common/process.h"

/* The holder may need this long to see that the connections have ended. */
#define CLOSING_MS 10000u

struct draft {
    char name[NAME_MAX_BYTES];
    char id[NAME_MAX_BYTES]; /* Empty while the volume is not known to exist. */
};

/* Stores the id of the volume, or "" if there is none. */
static int look_up(struct cluster_handle *c, const char *name, char id[NAME_MAX_BYTES],
                   struct why *why)
{
    json_t *list = cluster_call(c, "GET", NULL, why, "/v1/volumes?name=%s&poll=false", name);
    text_set(id, json_text_or(json_array_get(list, 0), "id", ""), NAME_MAX_BYTES);
    json_decref(list);
    return list ? 0 : -1;
}

static int discard(struct cluster_handle *c, const struct draft *d, struct why *why)
{
    for (uint64_t until_ms = now_ms() + CLOSING_MS;; sleep_ms(100)) {
        json_t *reply = cluster_call(c, "DELETE", NULL, why, "/v1/volumes/%s", d->id);
        json_decref(reply);
        if (reply || strcmp(c->api.code, "not_found") == 0)
            return 0;
        if (strcmp(c->api.code, "in_use") != 0 || now_ms() > until_ms)
            return -1;
    }
}

static int clear_the_way(struct cluster_handle *c, const char *name, struct draft d,
                         struct why *why)
{
    if (look_up(c, name, d.id, why) < 0)
        return -1;
    if (d.id[0])
        return because(why, "the volume %s already exists; choose another name", name);
    if (look_up(c, d.name, d.id, why) < 0)
        return -1;
    if (d.id[0] && discard(c, &d, why) < 0)
        return why_append(why, "an earlier restore to %s has left that volume", name);
    return 0;
}

static int create_draft(struct cluster_handle *c, struct draft *d, const struct manifest *m,
                        int n_replicas, struct why *why)
{
    json_t *body =
        json_pack("{s:s, s:I, s:I, s:i}", "name", d->name, "size_bytes", (json_int_t)m->size_bytes,
                  "sector_size_bytes", (json_int_t)m->sector_bytes, "replicas", n_replicas);
    json_t *volume = cluster_call(c, "POST", body, why, "/v1/volumes");
    /* Only a new volume is known to read as zeroes. */
    if (volume && c->api.status == 201)
        TEXT_SET(d->id, json_text_or(volume, "id", ""));
    else if (volume)
        because(why, "another restore has just created the volume %s", d->name);
    else if (strcmp(c->api.code, "outcome_unknown") == 0)
        why_append(why, "the empty volume %s may exist, and a repetition deletes it", d->name);
    json_decref(volume);
    return d->id[0] ? 0 : -1;
}

static int fill(struct cluster_handle *c, struct repo *r, const struct manifest *m,
                const struct draft *d, struct why *why)
{
    struct export_spec spec = {.cluster = c, .size_bytes = m->size_bytes};
    TEXT_SET(spec.title, d->name);
    snprintf(spec.name, sizeof spec.name, "%s+id=%s", d->name, d->id);
    return copy_in(r, m, &spec, why);
}

static int restore_through(struct draft d, struct cluster_handle *c, struct repo *r,
                           const struct manifest *m, const char *name, int n_replicas,
                           json_t **ret_volume, struct why *why)
{
    struct why second;
    if (clear_the_way(c, name, d, why) < 0 || task_check(why) < 0 ||
        create_draft(c, &d, m, n_replicas, why) < 0)
        return why_append(why, "nothing was restored");
    if (fill(c, r, m, &d, why) < 0) {
        if (discard(c, &d, &second) < 0)
            why_append(why, "the volume %s is left, and a repetition deletes it", d.name);
        return why_append(why, "nothing was restored");
    }
    json_t *volume =
        cluster_call(c, "PATCH", json_pack("{s:s}", "name", name), why, "/v1/volumes/%s", d.id);
    if (!volume)
        return why_append(why,
                          "all data is restored; if the volume still has the name %s, rename it "
                          "with qbd volume rename%s",
                          d.name, c->option);
    *ret_volume = volume;
    return 0;
}

int backup_restore(struct cluster_handle *c, struct repo *r, const struct manifest *m,
                   const char *name, int n_replicas, json_t **ret_volume, struct why *why)
{
    char owner[3 * NAME_MAX_BYTES], cluster[37];
    struct draft d = {0};
    snprintf(owner, sizeof owner, "%s %.63s %.63s", uuid_format(book_cluster(c->book), cluster),
             c->host, name);
    struct digest hash = digest_sha256(owner, strlen(owner));
    snprintf(d.name, sizeof d.name, "incomplete-restore-%.8s-%.32s", HEX(hash).s, name);
    int lock = process_lock("qbd/%s", d.name);
    if (lock == -EADDRINUSE)
        return because(why,
                       "another restore to %s is running on this host; wait for it, or choose "
                       "another name; nothing was restored",
                       name);
    if (lock < 0)
        return because(why, "cannot take a lock: %s; nothing was restored", strerror(-lock));
    int err = restore_through(d, c, r, m, name, n_replicas, ret_volume, why);
    close(lock);
    return err;
}
