/* SPDX-License-Identifier: Apache-2.0 */
/* The notes of the status, which are facts that do not affect the health. */
#include "manager/health/totals_internal.h"

#include <stdarg.h>

#include "base/rpc/principal.h"

/* An empty message adds no note. */
PRINTF_LIKE(3, 4) static void add_note(json_t *notes, const char *code, const char *format, ...)
{
    char message[2048];
    va_list args;
    va_start(args, format);
    vsnprintf(message, sizeof message, format, args);
    va_end(args);
    if (!*message)
        return;

    json_t *note = json_pack("{ss}", "code", code);
    remedy_put(note, "message", message);
    json_array_append_new(notes, note);
}

static void note_volatile_disks(json_t *notes, const struct inventory *inv)
{
    const char *example = NULL;
    unsigned n = 0;
    for (uint32_t i = 0; i < inv->disks.n; i++) {
        const struct inventory_node *disk = inv->disks.at[i];
        if (inventory_is_removed(disk) || !(disk->shard[0].symptoms & SYMPTOM_VOLATILE))
            continue;
        example = example ? example : disk->node.name;
        n++;
    }

    if (example)
        add_note(notes, "volatile_disks",
                 "disks that can lose acknowledged writes in a reboot or a power cut: %u, such as "
                 "%s; use them only for tests",
                 n, example);
}

/* Each plain connection leads to a disk, which ends it once it knows that encrypt-data is on. The
 * disks therefore show whether any data is still unencrypted. */
static void note_unencrypted_data(json_t *notes, const struct inventory *inv)
{
    const struct inventory_node *late = NULL;
    for (uint32_t i = 0; i < inv->disks.n && !late; i++) {
        const struct inventory_node *disk = inv->disks.at[i];
        if (!inventory_is_removed(disk) && (disk->shard[0].symptoms & SYMPTOM_UNENCRYPTED))
            late = disk;
    }

    if (!book_encrypts_data(inv->book))
        add_note(notes, "unencrypted_data",
                 "encrypt-data is off, so anyone with access to the storage network can read and "
                 "change the volumes");
    else if (late)
        add_note(notes, "unencrypted_data",
                 "disk %s has not confirmed that it encrypts data again; if this lasts, check that "
                 "it runs and reaches the managers",
                 late->node.name);
}

static void note_deleted_volumes(json_t *notes, const struct totals *t)
{
    if (t->n_hidden > 0)
        add_note(notes, "hidden_volumes",
                 "deleted volumes that clones still need take %s; " SEE_HIDDEN_VOLUMES,
                 units_size(t->hidden_bytes).s);
    if (t->deleted_claims.example)
        add_note(notes, "deleted_claims",
                 "volumes of deleted claims that go to the trash with their last snapshot: %" PRIu64
                 "; " SEE_SNAPSHOTS,
                 t->deleted_claims.n, t->deleted_claims.example->name);
}

static void note_access(json_t *notes, const struct health_input *in, const struct totals *t)
{
    if (t->n_plain > 0 && !book_requires_tls(in->inventory->book))
        add_note(notes, "plain_access", "%" PRIu64 " %s clients without TLS", t->n_plain,
                 t->n_plain == 1 ? "volume admits" : "volumes admit");
    if (t->n_open_shares > 0)
        add_note(notes, "open_shares",
                 "only a NetworkPolicy keeps other pods out of these shared claims, which a node "
                 "has mounted with qbd 0.4: %s%s; drain each node that uses them once",
                 t->open_shares, t->n_open_shares > OPEN_SHARES_NAMED ? " and more" : "");
    note_unencrypted_data(notes, in->inventory);
}

static void note_space(json_t *notes, const struct totals *t)
{
    /* The capacity lacks the disks that do not answer. */
    bool knows_capacity = t->capacity_bytes > 0 && t->disks.n_up == t->disks.n;
    if (knows_capacity && t->provisioned_bytes > t->capacity_bytes)
        add_note(notes, "overcommitted",
                 "the cluster is overcommitted: full volumes would need %.1f times its capacity",
                 (double)t->provisioned_bytes / (double)t->capacity_bytes);

    if (t->provisioned_bytes > 0 && t->used_bytes > t->provisioned_bytes + t->trash_bytes)
        add_note(notes, "overhead",
                 "the disks use more than full volumes would, because %sblock maps and recently "
                 "overwritten data also take space",
                 t->snapshot_bytes > 0 ? "snapshots, " : "");
}

static void note_work(json_t *notes, const struct health_input *in, const struct totals *t)
{
    if (in->n_verifying > 0)
        add_note(notes, "former_replicas",
                 "former replicas that stay until the others have verified their data: %" PRIu32,
                 in->n_verifying);

    if (t->n_rollbacks > 0)
        add_note(notes, "rollback", "%" PRIu64 " %s no client until a rollback has finished",
                 t->n_rollbacks, t->n_rollbacks == 1 ? "volume admits" : "volumes admit");

    if (t->pending.example)
        add_note(notes, "snapshots_pending",
                 "snapshots that cannot be used until all parts of their volume have taken them: "
                 "%" PRIu64 "; " SEE_SNAPSHOTS,
                 t->pending.n, t->pending.example->name);

    if (t->drafts.example)
        add_note(notes, "incomplete_restores",
                 "volumes of unfinished restores: %" PRIu64
                 ", such as %s; unless its restore or import is running, repeat that or delete the "
                 "volume",
                 t->drafts.n, t->drafts.example->name);
}

/* Names the first few keys of the set. */
static struct advice name_hosts(json_t *hosts)
{
    struct advice list = {""};
    const char *host;
    json_t *ignored;
    unsigned n = 0;

    json_object_foreach(hosts, host, ignored) {
        if (n++ == UNFENCED_NAMED)
            return advice_format("%s and more", list.s);
        list = advice_format("%s%s%s", list.s, *list.s ? ", " : "", host);
    }
    return list;
}

static void note_attachments(json_t *notes, const struct health_input *in, const struct totals *t)
{
    if (t->migrating.example)
        add_note(notes, "attached_twice",
                 "exclusive volumes that two machines can write to: %" PRIu64
                 ", such as %s; unless its guest is migrating, detach it from the machine that "
                 "does not run the guest",
                 t->migrating.n, t->migrating.example->name);

    if (t->n_unfenced > 0)
        add_note(notes, "cannot_be_fenced",
                 "a fence may not be final for these attachments, which share a token: %s%s; "
                 "detach them and attach them again",
                 t->unfenced, t->n_unfenced > UNFENCED_NAMED ? " and more (" SEE_VOLUMES ")" : "");

    if (json_object_size(t->hosts_without_boot) > 0)
        add_note(notes, "no_boot_id",
                 "a copy of these hosts could write beside them: %s; upgrade qbd there. A volume "
                 "protects only the first %u hosts that share it",
                 name_hosts(t->hosts_without_boot).s, LABEL_BOOTS_MAX);

    if (t->unconnected.example)
        add_note(notes, "host_not_connected",
                 "volumes that are attached but not open: %" PRIu64
                 ", such as %s on %s; its client has stopped, or that host is unreachable",
                 t->unconnected.n, t->unconnected.example->name,
                 t->unconnected.example->attached_to);

    if (t->absent_writers.example)
        add_note(notes, "writer_not_connected",
                 "volumes whose writer has the lock but no connection: %" PRIu64
                 ", such as %s with %s; unless that machine will connect again, " DO_FENCE_ALL,
                 t->absent_writers.n, t->absent_writers.example->name,
                 principal_locked_writer(in->inventory->book, t->absent_writers.example).s,
                 t->absent_writers.example->name, t->absent_writers.id);
}

/* With a default schedule, a missing backup is a problem instead. */
static void note_backups(json_t *notes, const struct health_input *in, const struct totals *t)
{
    if (t->backups.example && !in->expects_backups)
        add_note(notes, "no_default_backups",
                 "volumes without a recent backup: %" PRIu64
                 ", such as %s; to back up all volumes, " DO_SET_DEFAULT_SCHEDULE,
                 t->backups.by_state[COVERAGE_MISSING], t->backups.example);
}

json_t *notes_describe(const struct health_input *in, const struct totals *t)
{
    json_t *notes = json_array();
    if (in->backups_are_paused)
        add_note(notes, "backups_paused", BACKUPS_PAUSED_TEXT);
    add_note(notes, "too_few_hosts", "%s", health_describe_missing_hosts(in).s);
    note_access(notes, in, t);
    note_volatile_disks(notes, in->inventory);
    note_space(notes, t);
    note_deleted_volumes(notes, t);
    note_backups(notes, in, t);
    note_work(notes, in, t);
    note_attachments(notes, in, t);

    if (!in->leader && t->disks.n_up < t->disks.n)
        add_note(notes, "incomplete",
                 "without a manager, a volume is known only if one of its disks answers");
    add_note(notes, "remote_writers", "%s", health_describe_remote_writers(in).s);
    add_note(notes, "upgrade_unfinished", "%s", health_describe_upgrade(in).s);
    return notes;
}
