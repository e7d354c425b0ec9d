/* SPDX-License-Identifier: Apache-2.0 */
/* Restores a backup: see backup.h. The volume gets its name last, so a volume with that name is
 * whole. Until then it is a draft. The draft's name follows from the final one and from this host's
 * name, and a lock admits one command of the host to it. A command that finds the draft continues.
 *
 * qbd recover can take back acknowledged writes, and changes the volume's token. So the restore
 * succeeds only if the token was the same from before the copy until after the rename.
 *
 * For a job of the manager, the draft belongs to no host, and the leader admits one run to it
 * (docs/internals/backup-format.md#restore-jobs). */
#include "tools/backup/restore_internal.h"

#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/process/shell.h"
#include "base/proto/client_list.h"
#include "base/proto/draft.h"
#include "base/proto/erasure.h"
#include "base/util/bits.h"
#include "base/util/json.h"
#include "base/util/must.h"
#include "base/util/text.h"
#include "base/util/units.h"
#include "base/util/uuid.h"
#include "tools/backup/lock.h"
#include "tools/backup/properties.h"
#include "tools/lib/transfer/footprint.h"
#include "tools/lib/transfer/task.h"
#include "tools/lib/transfer/host_lock.h"

#define RETRY_TIMEOUT_MS 600000u /* It outlasts the reboot of a host. */
#define PAUSE_MS 500u
#define IN_USE_TIMEOUT_MS 30000u
#define PASSES_MAX 5u

/* ---- requests to the manager ---- */

/* Pauses and returns true if the last request has failed because of an outage that may end. */
static bool waits_for_retry(const struct restore *r, uint64_t began_ms, struct why *why)
{
    return api_code_is_temporary(r->cluster->api.code) &&
           clock_now_ms() < began_ms + RETRY_TIMEOUT_MS &&
           task_retry_after(PAUSE_MS, began_ms, why->text, why) == 0;
}

json_t *restore_call(struct restore *r, const char *method, const char *suffix, json_t *body,
                     struct why *why)
{
    const char *id = r->draft.volume_id;
    uint64_t began_ms = clock_now_ms();
    json_t *reply;
    char query[128] = "";
    if (r->run[0])
        snprintf(query, sizeof query, "?restore_run=%s&checkpoint=%s", r->run, r->checkpoint);

    do {
        reply = cluster_call(r->cluster, method, json_incref(body), why, "/v1/volumes%s%s%s%s",
                             *id ? "/" : "", id, suffix, query);
    } while (!reply && waits_for_retry(r, began_ms, why));

    json_decref(body);
    r->lacks_space = !reply && strcmp(r->cluster->api.code, "no_space") == 0;
    return reply;
}

/* The front end may not have noticed yet that the connection of this command has ended. */
static json_t *call_when_unused(struct restore *r, const char *method, const char *suffix,
                                json_t *body, struct why *why)
{
    uint64_t until_ms = clock_now_ms() + IN_USE_TIMEOUT_MS;
    json_t *reply;

    export_close(&r->link);
    do {
        reply = restore_call(r, method, suffix, json_incref(body), why);
    } while (!reply && strcmp(r->cluster->api.code, "in_use") == 0 && clock_now_ms() < until_ms &&
             task_sleep(PAUSE_MS, why) == 0);

    json_decref(body);
    return reply;
}

int restore_change_draft(struct restore *r, const char *method, const char *suffix, json_t *body,
                         struct why *why)
{
    json_auto_t *reply = call_when_unused(r, method, suffix, body, why);
    return reply ? 0 : -1;
}

int restore_reserve(struct restore *r, uint64_t data_bytes, uint64_t written_bytes, struct why *why)
{
    struct why cause;
    json_t *body = json_pack("{sI sI sb}", "data_bytes", (json_int_t)data_bytes, "written_bytes",
                             (json_int_t)written_bytes, "force", r->rq->force);
    json_auto_t *reply = restore_call(r, "PUT", "/reservation", body, &cause);

    /* If the draft is missing, the next step fails. */
    if (reply || strcmp(r->cluster->api.code, "not_found") == 0)
        return 0;
    if (!r->lacks_space)
        return why_set(why, "%s", cause.text);

    bool may_force = r->rq->backup && !r->rq->force;
    return why_set(why, "there is no room for the %s of data of %s: %s; free space or add a disk%s",
                   units_size(data_bytes).s, r->rq->name, cause.text,
                   may_force ? ", or let it use all free space with --force" : "");
}

int restore_check_name(struct restore *r, struct why *why)
{
    const char *name = r->rq->name;
    if (draft_reserves_name(name))
        return why_set(why, "names that begin with " DRAFT_PREFIX " are reserved; choose another");

    json_auto_t *list =
        cluster_call(r->cluster, "GET", NULL, why, "/v1/volumes?name=%s&poll=false", name);
    size_t n = json_array_size(list);
    if (n > 0)
        return why_set(why, "the volume %s already exists; choose another name", name);
    return list ? 0 : -1;
}

/* The rename repeats the list, because an earlier command may have created the draft. */
static json_t *with_clients(const struct restore *r, json_t *body)
{
    if (r->rq->clients)
        json_object_set_new(body, "clients", client_list_split(r->rq->clients));
    return body;
}

/* The properties of the backup that a draft is to get, unless the request has its own. */
enum { LIKE_CLASS = 1, LIKE_LAYOUT = 2 };

static unsigned inherited_properties(const struct restore_request *rq)
{
    if (rq->configured)
        return 0;

    const struct manifest *m = &rq->backup->manifest;
    bool inherits_class = !rq->disk_class && m->disk_class[0];
    bool inherits_layout = !rq->n_replicas && !rq->erasure && (m->n_replicas || m->is_coded);
    return (inherits_class ? LIKE_CLASS : 0) | (inherits_layout ? LIKE_LAYOUT : 0);
}

/* The manager answers with an existing volume if that has the same properties. */
static json_t *create_draft(struct restore *r, unsigned like, struct why *why)
{
    const struct restore_request *rq = r->rq;
    const struct manifest *m = &rq->backup->manifest;
    json_int_t n_replicas = like & LIKE_LAYOUT ? (int)m->n_replicas : rq->n_replicas;

    json_t *body =
        json_pack("{s:s, s:I, s:I, s:o*, s:s*, s:s*}", "name", r->draft.volume, "size_bytes",
                  (json_int_t)r->draft.size_bytes, "sector_size_bytes", (json_int_t)m->sector_bytes,
                  "replicas", n_replicas ? json_integer(n_replicas) : NULL, "class",
                  like & LIKE_CLASS ? m->disk_class : rq->disk_class, "erasure",
                  (like & LIKE_LAYOUT) && m->is_coded ? ERASURE_NAME : rq->erasure);

    if (rq->template)
        json_put_text(body, "schedule", rq->template);
    if (rq->force)
        json_put_flag(body, "force", true);

    json_t *volume = restore_call(r, "POST", "", with_clients(r, body), why);
    if (!volume && r->lacks_space && !rq->force)
        why_append(why, "with --force, the restore may use all free space");
    return volume;
}

/* The cluster may lack the hosts or the disks for a property. An earlier
 * command may have left a draft without the property for that reason. */
static bool may_work_with_less(const char *code)
{
    return strcmp(code, "too_few_hosts") == 0 || strcmp(code, "refused") == 0 ||
           strcmp(code, "invalid") == 0 || strcmp(code, "name_taken") == 0;
}

/* The attempts with fewer properties would otherwise hide this cause behind another one. */
static int check_template(struct restore *r, struct why *why)
{
    json_auto_t *all = cluster_call(r->cluster, "GET", NULL, why, "/v1/schedule-templates");
    if (!all)
        return -1;

    for (size_t i = 0; i < json_array_size(all); i++)
        if (json_text_is(json_array_get(all, i), "name", r->rq->template))
            return 0;
    return why_set(
        why, "there is no schedule template with the name %s; see qbd schedule list --templates",
        r->rq->template);
}

/* No property of the backup may prevent a restore. The class is given up before the layout. */
static json_t *create_draft_like_backup(struct restore *r, struct why *why)
{
    if (r->rq->template && check_template(r, why) < 0)
        return NULL;

    unsigned all = inherited_properties(r->rq);

    /* The loop tries each subset of these properties, from all down to none. */
    for (unsigned like = all;; like = (like - 1) & all) {
        json_t *volume = create_draft(r, like, why);
        if (volume || like == 0 || !may_work_with_less(r->cluster->api.code))
            return volume;
    }
}

/* Returns an array with a text for each property of the backup that the volume lacks. */
static json_t *list_differences(const struct restore_request *rq, json_t *volume)
{
    const struct manifest *m = &rq->backup->manifest;
    unsigned all = inherited_properties(rq);
    struct manifest own = {0};
    char layout[32] = "the erasure code " ERASURE_NAME;
    json_t *texts = json_array();

    manifest_take_layout(&own, volume);
    if (!m->is_coded)
        snprintf(layout, sizeof layout, "%u replica%s", m->n_replicas,
                 m->n_replicas == 1 ? "" : "s");

    if ((all & LIKE_LAYOUT) && own.n_replicas && own.n_replicas != m->n_replicas)
        json_array_append_new(
            texts, json_sprintf("this cluster could not give %s %s, which the original had, so it "
                                "has %u replica%s; --replicas or --erasure selects another layout",
                                rq->name, layout, own.n_replicas, own.n_replicas == 1 ? "" : "s"));

    if ((all & LIKE_CLASS) && !json_text_is(volume, "class", m->disk_class))
        json_array_append_new(
            texts, json_sprintf("too few hosts had a disk of the class %s, so %s has the default "
                                "class; %s changes that",
                                m->disk_class, rq->name,
                                shell_command("qbd volume set %s class CLASS", rq->name).s));
    return texts;
}

/* Creates the draft, or finds the one that an earlier command has left. Only a new one is blank. */
static int open_draft(struct restore *r, bool warns, struct why *why)
{
    json_auto_t *volume = create_draft_like_backup(r, why);
    json_auto_t *differences = volume && warns ? list_differences(r->rq, volume) : NULL;
    for (size_t i = 0; i < json_array_size(differences); i++)
        fprintf(stderr, "qbd backup restore: warning: %s\n",
                json_string_value(json_array_get(differences, i)));

    if (!volume && strcmp(r->cluster->api.code, "name_taken") == 0)
        return why_append(why, "an earlier restore to %s has left that volume, and %s deletes it",
                          r->rq->name,
                          cluster_command(r->cluster, "qbd volume delete %s", r->draft.volume).s);

    /* The status 201 means that this request has created the volume. */
    r->copy.is_blank = r->cluster->api.status == 201;
    TEXT_SET(r->draft.volume_id, json_text_or(volume, "id", ""));
    TEXT_SET(r->checkpoint, r->draft.volume_id);
    return volume ? 0 : -1;
}

int restore_update_token(struct restore *r, struct why *why)
{
    cluster_admit_self(r->cluster, strtoull(r->draft.volume_id, NULL, 10));
    json_t *body = json_pack("{s:b, s:b}", "shared", true, "restore", true);
    json_auto_t *reply = restore_call(r, "POST", "/attachment", body, why);
    if (!reply)
        return -1;

    bool differs = strcmp(r->draft.token, json_text_or(reply, "token", "")) != 0;
    TEXT_SET(r->draft.token, json_text_or(reply, "token", ""));

    /* Under another name, clients could use the volume while it is incomplete. */
    bool is_exposed = !r->may_be_renamed && !draft_has_name(json_text_or(reply, "name", ""));
    if (is_exposed)
        return why_set(why, "%s was renamed during the restore; give it that name again",
                       r->draft.volume);
    return differs;
}

int restore_rename(struct restore *r, const char *name, struct why *why)
{
    json_decref(r->volume);
    r->may_be_renamed = true;
    json_t *body = json_pack("{s:s, s:s*}", "name", name, "restored_from",
                             draft_has_name(name) ? NULL : r->rq->origin);
    r->volume = call_when_unused(r, "PATCH", "", with_clients(r, body), why);
    return r->volume ? 0 : -1;
}

/* ---- the restore ---- */

enum pass_result { PASS_DONE, PASS_AGAIN, PASS_FAILED };

/* Copies the backup, and gives the draft its final name. If the token has changed meanwhile, writes
 * may have been lost, so another pass must compare the data. */
static enum pass_result run_pass(struct restore *r, struct why *why)
{
    struct why interruption;
    bool is_copied = copy_in(&r->copy, &r->rq->backup->manifest, why) == 0;
    export_close(&r->link);
    r->copy.is_blank = false;

    if (!is_copied) {
        if (task_check(&interruption) < 0 || !r->link.was_refused)
            return PASS_FAILED;
        /* The token may be out of date, or the volume may have been unavailable. */
        return restore_update_token(r, why) < 0 ? PASS_FAILED : PASS_AGAIN;
    }

    /* A limit would have slowed the copy, and no client may find the volume without its list. */
    properties_give_to_draft(r->cluster, r->draft.volume_id, r->rq->name, r->properties,
                             r->warnings);
    if (task_check(why) < 0)
        return PASS_FAILED;

    /* With this checkpoint, a later run of a job can tell that the copy was complete, and under
     * which token. */
    snprintf(r->checkpoint, sizeof r->checkpoint, "%.20s-%.16s", r->draft.volume_id,
             r->copy.lost.n > 0 ? "salvaged" : r->draft.token);

    /* The token must be unchanged both before and after the rename. */
    int differs = restore_update_token(r, why);
    if (differs == 0)
        differs = restore_rename(r, r->rq->name, why) < 0 ? -1 : restore_update_token(r, why);
    if (differs <= 0)
        return differs == 0 ? PASS_DONE : PASS_FAILED;

    /* The volume must become a draft again before the next pass writes to it. */
    if (r->may_be_renamed &&
        (restore_rename(r, r->draft.volume, why) < 0 || restore_update_token(r, why) < 0))
        return PASS_FAILED;
    r->may_be_renamed = false;
    why_set(why, "the volume was recovered or attached during the restore");
    return PASS_AGAIN;
}

/* The restore also works without the journal. Its entries must come from this user. */
static int open_journal(const char *path)
{
    struct stat st;
    int fd = open(path, O_RDWR | O_CREAT | O_APPEND | O_NOFOLLOW | O_NONBLOCK | O_CLOEXEC, 0600);
    if (fd < 0)
        return -errno;

    if (fstat(fd, &st) == 0 && S_ISREG(st.st_mode) && st.st_uid == geteuid() && st.st_nlink == 1)
        return fd;
    close(fd);
    return -EACCES;
}

static int delete_draft(struct restore *r)
{
    struct why ignored;
    task_ignore_signal(true);
    return restore_change_draft(r, "DELETE", "", NULL, &ignored);
}

struct chunk_count {
    struct lineage lineage;
    const struct manifest *manifest;
    _Atomic uint64_t n_chunks;
};

static int count_chunks(void *user, uint64_t i, unsigned thread, struct why *why)
{
    struct chunk_count *c = user;
    const struct region_ref *region = &c->manifest->region[i];
    struct region_map map;
    int err = repo_get_map(&c->lineage, &region->map,
                           manifest_region_blocks(c->manifest, region->index), &map, why);
    if (err) /* The copy reports the damage. */
        return repo_is_damage(err) ? 0 : -1;

    uint64_t has_data[MAP_BLOCKS / CHUNK_BLOCKS / 64] = {0};
    for (uint32_t k = 0; k < map.n_packs; k++)
        for (uint32_t block = 0; block < map.pack[k].n_blocks; block++)
            if (map.pack[k].place[block] != PLACE_NONE)
                bit_set(has_data, map.pack[k].place[block] / CHUNK_BLOCKS);

    c->n_chunks += bits_count(has_data, MAP_BLOCKS / CHUNK_BLOCKS);
    region_map_clear(&map);
    return 0;
}

/* The manifest gives an upper bound for the chunks with data. Only if that does not fit are the
 * maps read twice. */
static int reserve_for_backup(struct restore *r, struct why *why)
{
    const struct manifest *m = &r->rq->backup->manifest;
    struct footprint need = {.n_blocks = m->data_bytes / BLOCK_SIZE};
    need.n_chunks = min_u64(need.n_blocks, m->n_regions * (MAP_BLOCKS / CHUNK_BLOCKS));
    if (restore_reserve(r, footprint_bytes(&need), 0, why) == 0)
        return 0;

    struct chunk_count count = {.lineage = {r->rq->repo, r->rq->backup->lineage}, .manifest = m};
    bool bound_is_exact = footprint_bytes(&need) == m->data_bytes;
    if (!r->lacks_space || bound_is_exact || task_run(m->n_regions, count_chunks, &count, why) < 0)
        return -1;

    need.n_chunks = count.n_chunks;
    return restore_reserve(r, footprint_bytes(&need), 0, why);
}

/* A draft that has data from an earlier command stays, so that the restore can continue later. */
static int reserve_or_give_up(struct restore *r, struct why *why)
{
    if (reserve_for_backup(r, why) == 0)
        return 0;
    if (r->copy.is_blank && delete_draft(r) == 0)
        return why_append(why, "nothing was restored");
    return why_append(why, "%s deletes the incomplete volume",
                      cluster_command(r->cluster, "qbd volume delete %s", r->draft.volume).s);
}

static int fill_draft(struct restore *r, struct why *why)
{
    if (reserve_or_give_up(r, why) < 0)
        return -1;

    char journal[PATH_MAX + 2 * NAME_MAX_BYTES];
    const char *dir = getenv("QBD_JOURNAL_DIR");
    enum pass_result result = restore_update_token(r, why) < 0 ? PASS_FAILED : PASS_AGAIN;
    snprintf(journal, sizeof journal, "%s/%s.journal", dir && *dir ? dir : r->cluster->host_dir,
             r->draft.volume);
    r->copy.journal_fd = open_journal(journal);

    for (unsigned i = 0; i < PASSES_MAX && result == PASS_AGAIN; i++)
        result = run_pass(r, why);

    /* The other volumes need the space of a restore that has run out of it. */
    bool has_run_out = result != PASS_DONE && (r->lacks_space || r->link.lacks_space);
    bool is_deleted = has_run_out && !r->may_be_renamed && delete_draft(r) == 0;

    if (r->copy.journal_fd >= 0) {
        /* The journal stays only if it has entries that a repetition can use. */
        if (result == PASS_DONE || is_deleted || lseek(r->copy.journal_fd, 0, SEEK_END) == 0)
            unlink(journal);
        close(r->copy.journal_fd);
    }

    if (result == PASS_DONE)
        return 0;
    if (is_deleted)
        return why_append(why, "the incomplete volume was deleted to free its space; free space or "
                               "add a disk, and repeat the restore");
    if (r->may_be_renamed)
        return why_append(why,
                          "all data was written to the volume with the id %s; if it still has the "
                          "name %s, repeat the command, or rename it with %s",
                          r->draft.volume_id, r->draft.volume,
                          cluster_command(r->cluster, "qbd volume rename").s);
    return why_append(why, "the restore is incomplete; repeat %s to continue, or run %s",
                      r->run[0] ? "the job" : "it on this host",
                      cluster_command(r->cluster, "qbd volume delete %s", r->draft.volume).s);
}

/* ---- jobs of the manager ---- */

static void read_job(struct restore *r)
{
    const char *text = getenv("QBD_RESTORE_RUN");
    if (!text || sscanf(text, "%16s %63s", r->run, r->checkpoint) != 2)
        return;

    /* In the restore of a cluster, the checkpoint may belong to any of its volumes. */
    if (r->rq->configured)
        r->checkpoint[0] = '\0';
    snprintf(r->draft.volume_id, sizeof r->draft.volume_id, "%.*s",
             (int)strcspn(r->checkpoint, "-"), r->checkpoint);
}

/* An earlier run of the job has renamed the volume. This succeeds if its checkpoint shows a
 * complete copy under the present token. The volume may be in use by now, so it must not be
 * written. */
static int confirm_finished(struct restore *r, json_t *attachment, struct why *why)
{
    const char *name = json_text_or(attachment, "name", ""), *end = strchr(r->checkpoint, '-');

    /* Before the end of the copy, the checkpoint has only the volume's id. */
    if (!end)
        return why_set(why,
                       "the volume was renamed to %s before the restore was complete; delete it, "
                       "and repeat the job",
                       name);
    if (strcmp(end + 1, "salvaged") == 0)
        return why_set(why,
                       "the volume %s was created, but has zeroes where data could not be read; "
                       "the leader has changed, so restore to another name to list those ranges",
                       name);
    if (strcmp(end + 1, json_text_or(attachment, "token", "")) != 0)
        return why_set(why,
                       "all data was written to the volume %s, but it was attached or recovered "
                       "before the job could confirm that; after qbd recover, restore it again",
                       name);

    r->volume = restore_call(r, "GET", "", NULL, why);
    return r->volume ? 0 : -1;
}

/* A draft gets a new token, which ends the connection of an earlier run. */
static int take_over(struct restore *r, struct why *why)
{
    json_t *body = json_pack("{s:b, s:b, s:b}", "shared", true, "restore", true, "force", true);
    json_auto_t *reply = restore_call(r, "POST", "/attachment", body, why);
    if (!reply)
        return why_append(why, "repeat the job to continue, or run %s",
                          cluster_command(r->cluster, "qbd volume delete %s", r->draft.volume).s);

    return draft_has_name(json_text_or(reply, "name", "")) ? fill_draft(r, why)
                                                           : confirm_finished(r, reply, why);
}

/* ---- the command ---- */

uint64_t restore_size_bytes(const struct restore_request *rq, uint64_t bytes)
{
    uint64_t unit = rq->erasure ? STRIPE_BLOCKS * BLOCK_SIZE : BLOCK_SIZE;

    /* The volume may have grown since its backup. */
    bytes = max_u64(bytes, json_count(rq->configured, "size_bytes"));
    return (bytes + unit - 1) / unit * unit;
}

void restore_name_draft(struct restore *r)
{
    char owner[3 * NAME_MAX_BYTES], cluster[37];
    const char *name = r->rq->name;
    snprintf(owner, sizeof owner, "%s %.63s %.63s%s",
             uuid_format(book_cluster(r->cluster->book), cluster),
             r->run[0] ? "" : r->cluster->host, name, r->rq->backup ? "" : " import");

    struct digest hash = digest_sha256(owner, strlen(owner));
    snprintf(r->draft.volume, sizeof r->draft.volume, DRAFT_PREFIX "%.*s-%.32s", DRAFT_HASH_DIGITS,
             HEX(hash).s, name);
    TEXT_SET(r->draft.title, r->draft.volume);
}

int restore_lock(struct restore *r, struct why *why)
{
    int fd = host_lock_take(r->cluster->tls, "%s", r->draft.volume);
    if (fd < 0 && errno == EWOULDBLOCK)
        return why_set(why,
                       "another %s to %s is running on this host; wait for it, or choose "
                       "another name",
                       r->rq->backup ? "restore" : "import", r->rq->name);
    return fd < 0 ? why_set(why, "cannot take a lock: %s", strerror(errno)) : fd;
}

/* The reservations of the earlier drafts count against the later ones. */
int backup_check_room(struct cluster_handle *c, const struct restore_request *rq, unsigned n,
                      struct why *why)
{
    struct restore *all = must_calloc(n, sizeof *all);
    int *locks = must_calloc(n, sizeof *locks), err = 0;
    unsigned n_begun = 0;

    /* Create a draft for each restore and reserve its space. The new drafts are deleted again
     * below. */
    for (; n_begun < n && err == 0; n_begun++) {
        struct restore *r = &all[n_begun];
        const struct manifest *m = &rq[n_begun].backup->manifest;
        *r = (struct restore){.cluster = c, .rq = &rq[n_begun], .link.spec = &r->draft};
        r->draft.size_bytes = restore_size_bytes(r->rq, m->size_bytes);
        restore_name_draft(r);
        locks[n_begun] = restore_lock(r, why);
        if (locks[n_begun] < 0 || open_draft(r, false, why) < 0 || reserve_for_backup(r, why) < 0)
            err = why_append(why, "nothing was restored");
    }

    for (unsigned i = 0; i < n_begun; i++) {
        /* If that fails, the restore continues with the empty draft. */
        if (all[i].copy.is_blank)
            delete_draft(&all[i]);
        if (locks[i] >= 0)
            close(locks[i]);
    }
    free(locks);
    free(all);
    return err;
}

int backup_restore(struct cluster_handle *c, const struct restore_request *rq, json_t **ret_volume,
                   struct ranges *ret_lost, struct why *why)
{
    assert(backup_is_loaded(rq->backup));
    struct lineage lineage = {rq->repo, rq->backup->lineage};
    struct lock lock = {0};
    json_auto_t *warnings = json_array();
    json_auto_t *properties =
        rq->configured ? json_incref(rq->configured) : properties_select_safe(c, rq, warnings);
    struct restore r = {
        .cluster = c,
        .rq = rq,
        .properties = properties,
        .warnings = warnings,
        .draft = {.cluster = c,
                  .writes = true,
                  .holds_name = true,
                  .size_bytes = restore_size_bytes(rq, rq->backup->manifest.size_bytes)},
        .link.spec = &r.draft,
        .copy = {.lineage = &lineage, .link = &r.link, .salvages = rq->salvage}};

    read_job(&r);
    restore_name_draft(&r);

    bool is_job = r.run[0], has_volume = r.draft.volume_id[0];

    /* A job needs no lock on this host, because the leader admits only one run to its draft. */
    int fd = is_job ? -1 : restore_lock(&r, why), err;
    bool is_ready = (is_job || fd >= 0) && (has_volume || restore_check_name(&r, why) >= 0);
    is_ready =
        is_ready && lock_take(&lock, &lineage, LOCK_READER, why) >= 0 && task_check(why) >= 0;
    if (!is_ready || (!has_volume && open_draft(&r, true, why) < 0))
        err = why_append(why, "nothing was restored");
    else
        err = is_job ? take_over(&r, why) : fill_draft(&r, why);

    lock_release(&lock);
    if (fd >= 0)
        close(fd);
    if (err) {
        json_decref(r.volume);
        ranges_clear(&r.copy.lost);
        return -1;
    }

    task_ignore_signal(true); /* The volume has its name, so it must get the rest too. */
    properties_give_to_volume(c, r.draft.volume_id, rq->name, properties, warnings);
    for (size_t i = 0; !rq->configured && i < json_array_size(warnings); i++)
        fprintf(stderr, "qbd backup restore: warning: %s\n", json_text_at(warnings, i));

    /* A job of the manager shows only its result, so the warnings are a part of that. */
    json_auto_t *differences = list_differences(rq, r.volume);
    json_array_extend(warnings, differences);
    if (!rq->configured) /* No client host has joined such a cluster yet. */
        json_array_extend(warnings, json_object_get(r.volume, "warnings"));
    json_object_set(r.volume, "warnings", warnings);

    *ret_volume = r.volume;
    *ret_lost = r.copy.lost;
    return 0;
}
