/* SPDX-License-Identifier: Apache-2.0 */
/* The commands qbd volume and qbd orphan (docs/guide/volumes.md). */
#include <errno.h>
#include <inttypes.h>
#include <stdlib.h>

#include "base/api/snapshot_kind.h"
#include "base/process/shell.h"
#include "base/proto/client_list.h"
#include "base/proto/table.h"
#include "base/util/must.h"
#include "base/util/parse.h"
#include "tools/lib/image/contents.h"
#include "tools/lib/transfer/export.h"
#include "tools/lib/transfer/task.h"
#include "tools/backup/transfer.h"
#include "tools/device/attachment.h"
#include "tools/qbd/manage/output.h"
#include "tools/qbd/manage/progress.h"
#include "tools/qbd/manage/reduction.h"
#include "tools/qbd/manage/snapshot.h"
#include "tools/qbd/volume/claim.h"
#include "tools/qbd/volume/display.h"
#include "tools/qbd/volume/schedule.h"
#include "tools/qbd/volume/together.h"
#include "tools/qbd/volume/trash.h"

static uint64_t size_argument(const char *text)
{
    uint64_t bytes;
    int err = parse_size(text, &bytes);
    if (err == -ERANGE || (!err && bytes / BLOCK_SIZE > GROUP_BLOCKS_MAX))
        options_fail("\"%s\" is not a valid size: no volume can be that large", text);
    if (err || bytes == 0)
        options_fail(
            "\"%s\" is not a valid size: use a positive number with K, M, G or T, such as 500G",
            text);
    if (bytes % BLOCK_SIZE)
        options_fail("\"%s\" is not a valid size: %" PRIu64
                     " bytes are not a multiple of 4K; use a size such as 500G",
                     text, bytes);
    return bytes;
}

static const char *id_of(json_t *o)
{
    return json_text_or(o, "id", "");
}

/* Returns the volume that the first argument names, or NULL. */
static json_t *find_volume(struct invocation *in)
{
    return verb_find_volume(in, in->argument[0], true);
}

/* Takes the reference to `change`. `volume` may be NULL after a failed search. */
static json_t *patch(struct invocation *in, json_t *volume, json_t *change)
{
    if (volume)
        volume =
            reduction_call(in, NULL, "PATCH", json_incref(change), "/v1/volumes/%s", id_of(volume));
    json_decref(change);
    output_warnings(in->name, volume);
    return volume;
}

static json_t *post_volume(struct invocation *in, json_t *body)
{
    json_object_update(body, in->properties);
    return verb_call(in, "POST", body, "/v1/volumes");
}

static int create_volume(struct invocation *in)
{
    const char *name = in->argument[0];
    uint64_t bytes = size_argument(in->argument[1]);
    json_t *volume =
        post_volume(in, json_pack("{ss sI}", "name", name, "size_bytes", (json_int_t)bytes));
    if (!volume && verb_outcome_is_unknown(in))
        return why_append(&in->why, "it is safe to repeat the command");

    /* The manager accepts a repeated request. But a user who expects an empty volume must not be
     * given one that has data. */
    if (volume && in->cluster.api.status != 201)
        return why_set(&in->why,
                       "the volume %s already exists, with this size; choose another name, "
                       "or use that volume; nothing was changed",
                       name);

    output_warnings(in->name, volume);
    const char *code = verb_property_text(in, "erasure");
    if (code)
        return output_result(in, volume, "created the volume %s: %s, with the erasure code %s",
                             name, output_size(volume, "size_bytes").s, code);
    int n = (int)json_number_or(volume, "replicas", 0);
    return output_result(in, volume, "created the volume %s: %s, %d replica%s%s", name,
                         units_size(bytes).s, n, n == 1 ? "" : "s", n == 2 ? " and a witness" : "");
}

#define GROWTH_MS 90000u

/* The device service grows the device after it has learned the size from the front end. */
static int await_growth(struct invocation *in, json_t *volume, uint64_t bytes)
{
    struct attachment a;
    uint64_t until_ms = clock_now_ms() + GROWTH_MS;
    int found = attachment_of_id(&in->cluster, strtoull(id_of(volume), NULL, 10), &a, &in->why);
    if (found < 0)
        return why_append(&in->why, "the volume has its new size");

    while (found && attachment_has_device(&in->cluster, &a) &&
           nbd_device_size_bytes(a.index) < bytes) {
        if (clock_now_ms() > until_ms)
            return why_set(&in->why, "%s has %s now, but its device %s has not grown; see %s",
                           in->argument[0], units_size(bytes).s, attachment_device(&a).s,
                           cluster_command(&in->cluster, "qbd doctor").s);
        clock_sleep_ms(50);
    }
    return 0;
}

/* Refuses a size that would cut off the end of a file system or a partition. */
static int check_contents_fit(struct invocation *in, const json_t *volume, uint64_t bytes)
{
    struct contents c;
    uint8_t *head = must_calloc(1, CONTENTS_HEAD_BYTES);
    int err =
        export_read_start(&in->cluster, volume, CONTENTS_HEAD_BYTES / BLOCK_SIZE, head, &in->why);
    if (!err)
        err = contents_of_disk(head, &c, &in->why);
    free(head);

    if (err)
        return why_append(&in->why, "nothing was changed; --allow-short shrinks the volume "
                                    "without a look at its contents");
    if (c.used_bytes <= bytes)
        return 0;
    return why_set(&in->why,
                   "the %s of %s describes %s (%" PRIu64 " bytes), so the shrink would damage it; "
                   "shrink the contents first, or add --allow-short; nothing was changed",
                   c.name, in->argument[0], units_size(c.used_bytes).s, c.used_bytes);
}

/* Takes the reference to `change`. The question also says if nothing can undo the shrink. */
static json_t *send_shrink(struct invocation *in, json_t *volume, struct basis basis,
                           json_t *change)
{
    struct why loss;
    why_set(&loss, "cuts off the last %s of %s",
            units_size(json_count(volume, "size_bytes") - json_count(change, "size_bytes")).s,
            in->argument[0]);

    return reduction_call(in, &(struct reduction_options){.basis = basis, .loss = loss.text},
                          "PATCH", change, "/v1/volumes/%s", id_of(volume));
}

/* Returns the line that follows the result of a shrink, or "". */
static struct why advise_undo(const struct invocation *in, const json_t *volume)
{
    const json_t *undo = json_object_get(volume, "undo");
    struct why advice = {""};
    if (undo)
        why_set(&advice, "To undo the shrink within %s, run: %s",
                units_duration(json_count(undo, "keep_seconds") * NS_PER_S).s,
                cluster_command(&in->cluster, "qbd volume rollback %s@%s", in->argument[0],
                                json_text(undo, "snapshot"))
                    .s);
    return advice;
}

/* One attempt of qbd volume resize. */
static int try_resize(struct invocation *in)
{
    const char *name = in->argument[0];
    bool relative = in->argument[1][0] == '+', shrink = in->option[VERB_SHRINK];
    uint64_t bytes = size_argument(in->argument[1] + relative);
    if (relative && shrink)
        options_fail("--shrink needs an absolute size");
    if (in->option[VERB_ALLOW_SHORT] && !shrink)
        options_fail("--allow-short needs --shrink");

    json_t *volume = find_volume(in);
    if (!volume)
        return -1;

    uint64_t old = (uint64_t)json_number_or(volume, "size_bytes", 0);
    bytes += relative ? old : 0;
    if (bytes < old && !shrink)
        return why_set(&in->why,
                       "%s has %s; add --shrink to discard the data beyond the new end; "
                       "nothing was changed",
                       name, units_size(old).s);

    if (bytes < old && !in->option[VERB_ALLOW_SHORT] && check_contents_fit(in, volume, bytes) < 0)
        return -1;

    /* A relative size and a confirmed loss depend on the old size, so that must be unchanged. */
    struct basis basis = verb_basis(in, volume, relative || bytes < old ? "name size_bytes" : "",
                                    "/v1/volumes/%s", id_of(volume));
    json_t *change =
        json_pack("{s:I, s:b}", "size_bytes", (json_int_t)bytes, "shrink", bytes < old);
    if (in->option[VERB_KEEP_OLD_DATA])
        json_put_flag(change, "keep_old_data", true);
    if (in->option[VERB_ZERO_OLD_DATA])
        json_put_flag(change, "zero_old_data", true);
    volume = bytes < old
                 ? send_shrink(in, volume, basis, change)
                 : verb_call_if(in, basis, "PATCH", change, "/v1/volumes/%s", id_of(volume));
    output_warnings(in->name, volume);

    /* Repeating a relative size could grow the volume twice, so the advice has the absolute one. */
    if (!volume && verb_outcome_is_unknown(in)) {
        struct shell_command again =
            cluster_command(&in->cluster, "qbd volume resize %s %" PRIu64, name, bytes);
        if (shrink)
            shell_append(&again, " --shrink --yes");
        return why_append(&in->why, "%sthis command is safe to repeat: %s",
                          relative ? "do not repeat the relative size; "
                          : shrink ? "the volume may have shrunk already; "
                                   : "",
                          again.s);
    }

    bytes = max_u64(bytes, json_count(volume, "size_bytes")); /* A code needs whole stripes. */
    if (volume && in->option[VERB_WAIT] && await_growth(in, volume, bytes) < 0)
        return -1;

    struct why undo = advise_undo(in, volume);
    return output_result(in, volume, "%s has %s (%" PRIu64 " bytes)%s%s", name, units_size(bytes).s,
                         bytes, *undo.text ? "\n" : "", undo.text);
}

#define RESIZE_ATTEMPTS 100u

/* If another command has changed the size first, a relative size is added to the new size. */
static int resize_volume(struct invocation *in)
{
    for (unsigned n = 1; try_resize(in) < 0; n++)
        if (in->option[VERB_SHRINK] || n == RESIZE_ATTEMPTS ||
            strcmp(in->cluster.api.code, "changed") != 0)
            return -1;
    return 0;
}

static int rename_volume(struct invocation *in)
{
    json_t *volume = patch(in, find_volume(in), json_pack("{s:s}", "name", in->argument[1]));
    return output_result(in, volume, "renamed %s to %s", in->argument[0], in->argument[1]);
}

static bool is_listed_key(const struct property *p)
{
    return p->key_help;
}

static char set_help[1536];

static void write_set_help(void)
{
    size_t used = (size_t)snprintf(set_help, sizeof set_help, "Keys:");
    for_each_property(p) {
        if (is_listed_key(p))
            used += (size_t)snprintf(set_help + used, sizeof set_help - used, "\n  %-16s %s",
                                     p->name, p->key_help);
        assert(used < sizeof set_help);
    }
}

static int set_property(struct invocation *in)
{
    const char *key = in->argument[1], *value = in->argument[2];
    if (strcmp(key, "schedule") == 0)
        return schedule_follow_template(in, in->argument[0], verb_name(in, value));
    verb_name(in, in->argument[0]); /* Only a schedule can cover a list. */

    /* A property that cannot change is sent too, because the manager explains the alternative. */
    const struct property *p = property_find(key);
    if (!p) {
        json_auto_t *keys = property_list_names(is_listed_key);
        options_fail("unknown key \"%s\"; expected %s", key, json_string_value(keys));
    }

    json_t *change = json_pack("{so}", p->member, verb_parse_property(p, value));
    return output_result(in, patch(in, find_volume(in), change), "%s: %s is set to \"%s\"",
                         in->argument[0], key, value);
}

static int change_clients(struct invocation *in, json_t *volume, const char *key)
{
    volume = patch(in, volume, json_pack("{s:o}", key, client_list_split(in->argument[1])));
    char list[LABEL_CLIENTS_BYTES];
    client_list_join(list, json_object_get(volume, "clients"));
    return output_result(in, volume, "%s admits %s", in->argument[0],
                         *list ? list : "only storage hosts");
}

static int allow_clients(struct invocation *in)
{
    return change_clients(in, find_volume(in), "add_clients");
}

/* Refuses an element that is not in the list. After a misspelling, the user would otherwise believe
 * that the client has lost its access. */
static int disallow_client(struct invocation *in)
{
    json_t *volume = find_volume(in);
    char list[LABEL_CLIENTS_BYTES];
    client_list_join(list, json_object_get(volume, "clients"));
    if (volume && !client_list_has(list, in->argument[1]))
        return why_set(
            &in->why,
            "the client list of %s has no element %s, so nothing was changed; the list is \"%s\"",
            in->argument[0], in->argument[1], list);
    return change_clients(in, volume, "remove_clients");
}

static int move_volume(struct invocation *in)
{
    const char *name = in->argument[0], *from = in->option[VERB_FROM];
    if (!from == !in->option[VERB_CANCEL])
        options_fail("specify either --from DISK or --cancel");

    json_t *volume = find_volume(in);
    if (!volume)
        return -1;

    if (!from)
        return output_result(in,
                             verb_call(in, "DELETE", NULL, "/v1/volumes/%s/move", id_of(volume)),
                             "the move of %s is canceled", name);

    json_t *progress =
        verb_call(in, "POST", json_pack("{s:s, s:s*}", "from", from, "to", in->option[VERB_TO]),
                  "/v1/volumes/%s/move", id_of(volume));
    output_warnings(in->name, progress);

    if (in->option[VERB_NO_WAIT])
        return output_result(in, progress, "the manager is moving %s off %s", name, from);
    if (!progress || progress_watch(in, progress, "volumes", id_of(volume), "move") < 0)
        return -1;
    printf("%s has moved off %s\n", name, from);
    return 0;
}

/* ---- images ---- */

static struct image begin_transfer(struct invocation *in, const char *file)
{
    task_begin(in->option[VERB_QUIET] ? PROGRESS_NONE : PROGRESS_TEXT, 0);
    return (struct image){.name = file, .format = in->option[VERB_FORMAT]};
}

static int import_volume(struct invocation *in)
{
    json_t *volume = NULL;
    struct image image = begin_transfer(in, in->argument[0]);
    image.expected_bytes = in->number.size_bytes;
    image.follows = in->option[VERB_FOLLOW_BACKING];
    image.allows_short = in->option[VERB_ALLOW_SHORT];

    if (cluster_open(&in->cluster, &in->where, &in->why) < 0)
        return -1;
    if (image_open(&image, &in->why) < 0)
        why_append(&in->why, "no volume was created");
    else
        volume = transfer_import(&in->cluster, &image, in->argument[1], in->properties, &in->why);

    image_close(&image);
    json_array_append_new(in->replies, volume);

    output_warnings(in->name, volume);
    return output_result(
        in, volume, "imported the %s image as the volume %s: %s, with sectors of %" PRId64 " bytes",
        image.format, in->argument[1], output_size(volume, "size_bytes").s,
        json_number_or(volume, "sector_size_bytes", 0));
}

static int export_volume(struct invocation *in)
{
    struct snapshot_name name = snapshot_or_volume_argument(in, in->argument[0]);
    struct image image = begin_transfer(in, in->argument[1]);
    json_t *found = name.snapshot[0] ? snapshot_get(in, &name, false)
                                     : verb_find_volume(in, name.volume, false);
    int err = -1;
    if (found && name.snapshot[0])
        err = transfer_export_snapshot(&in->cluster, found, in->argument[0], &image, &in->why);
    else if (found)
        err = transfer_export_volume(&in->cluster, found, !in->option[VERB_NO_FREEZE], &image,
                                     &in->why);

    if (!err && image.temporary[0]) /* Otherwise the standard output may have the data. */
        printf("exported %s to %s: %s, in the format %s\n", in->argument[0], image.name,
               units_size(image.size_bytes).s, image.format);
    image_close(&image);
    return err;
}

/* ---- clones and rollback ---- */

static int clone_volume(struct invocation *in)
{
    struct snapshot_name base = snapshot_or_volume_argument(in, in->argument[0]);
    const char *name = in->argument[1];
    if (!base.snapshot[0])
        return together_clone(in);

    json_t *origin = verb_find_volume(in, base.volume, false);
    if (!origin)
        return -1;

    json_t *clone = post_volume(in, json_pack("{ss s{ss ss}}", "name", name, "from", "volume_id",
                                              id_of(origin), "snapshot", base.snapshot));
    if (!clone && verb_outcome_is_unknown(in))
        return why_append(&in->why, "it is safe to repeat the command");

    /* A user who expects the snapshot's data must not be given a clone that was written to. */
    if (clone && in->cluster.api.status != 201)
        return why_set(&in->why,
                       "the volume %s already exists, as a clone of this snapshot; choose another "
                       "name, or use that volume; nothing was changed",
                       name);

    output_warnings(in->name, clone);
    return output_result(in, clone, "created the volume %s as a clone of %s", name,
                         in->argument[0]);
}

/* Only a manager that keeps the snapshots of shrinks has the parameter `accept` on this route. */
static json_t *begin_flatten(struct invocation *in, json_t *volume)
{
    json_t *snapshots = verb_call(in, "GET", NULL, "/v1/volumes/%s/snapshots", id_of(volume));
    if (!snapshots)
        return NULL;

    bool has_undo = false;
    for (size_t i = 0; i < json_array_size(snapshots); i++)
        has_undo |=
            snapshot_kind_parse(json_text(json_array_get(snapshots, i), "kind")) == KIND_SHRINK;

    /* The data that a shrink has cut off goes at once, so a warning would come too late. */
    const struct reduction_options needs_yes = {.names_nothing = true};
    json_t *body = json_pack("{sb}", "force", in->option[VERB_FORCE] != NULL);
    if (has_undo)
        return reduction_call(in, &needs_yes, "POST", body, "/v1/volumes/%s/flatten",
                              id_of(volume));
    return verb_call(in, "POST", body, "/v1/volumes/%s/flatten", id_of(volume));
}

static int flatten_volume(struct invocation *in)
{
    const char *name = in->argument[0];
    json_t *volume = verb_find_volume(in, name, false), *rewrite;
    if (!volume)
        return -1;

    if (in->option[VERB_CANCEL]) {
        rewrite = verb_call(in, "DELETE", NULL, "/v1/volumes/%s/flatten", id_of(volume));
        return output_result(in, rewrite,
                             json_is_true(json_object_get(rewrite, "done"))
                                 ? "%s has no base, so there is nothing to cancel"
                                 : "%s is not being flattened, and keeps its base",
                             name);
    }

    rewrite = begin_flatten(in, volume);
    if (in->option[VERB_NO_WAIT])
        return output_result(in, rewrite, "%s is being flattened", name);
    if (!rewrite || progress_watch(in, rewrite, "volumes", id_of(volume), "flatten") < 0)
        return -1;
    printf("%s no longer needs a base\n", name);
    return 0;
}

/* The argument may still have the @NAME of the command that began the rollback. */
static int cancel_rollback(struct invocation *in)
{
    struct volume_list list = volume_list_argument(in, in->argument[0], LIST_MAY_HAVE_SNAPSHOT);
    json_t *volumes = volume_list_find(in, &list, false);
    for (unsigned i = 0; volumes && i < list.n; i++) {
        const char *id = id_of(json_array_get(volumes, i));
        json_t *rewrite = verb_call(in, "DELETE", NULL, "/v1/volumes/%s/rollback", id);
        if (rewrite && in->option[VERB_FORCE])
            rewrite = verb_call(in, "DELETE", NULL, "/v1/volumes/%s/rollback?force=true", id);
        if (output_result(in, rewrite, "%s admits clients: %s", list.name[i],
                          json_text_or(json_object_get(rewrite, "rollback"), "message",
                                       "it has no rollback to cancel")) < 0)
            return volume_list_fail(in, &list, i);
    }
    return volumes ? 0 : -1;
}

static int roll_back_volumes(struct invocation *in)
{
    return in->option[VERB_CANCEL] ? cancel_rollback(in) : together_roll_back(in);
}

static int roll_back_volume(struct invocation *in)
{
    if (in->option[VERB_CANCEL])
        return cancel_rollback(in);

    struct snapshot_name name = snapshot_argument(in->argument[0]);
    json_t *snapshot = snapshot_get(in, &name, false);
    const char *id = json_text_or(snapshot, "volume_id", "");
    if (!snapshot ||
        verb_confirm(in, "discards all changes of %s since %s, unless a newer snapshot has them",
                     name.volume, json_text_or(snapshot, "created_at", "")) < 0)
        return -1;

    json_t *body =
        json_pack("{ss sb}", "snapshot", id_of(snapshot), "force", in->option[VERB_FORCE] != NULL);
    json_t *rewrite =
        verb_call_if(in, snapshot_basis(in, snapshot), "POST", body, "/v1/volumes/%s/rollback", id);

    if (in->option[VERB_NO_WAIT])
        return output_result(in, rewrite,
                             "%s is being rolled back, and admits no client meanwhile; qbd volume "
                             "show shows the outcome",
                             name.volume);
    if (!rewrite || progress_watch(in, rewrite, "volumes", id, "rollback") < 0)
        return -1;
    printf("rolled %s back to %s\n", name.volume, name.snapshot);
    return 0;
}

static const struct verb volume_verbs[] = {
    {"create", "NAME SIZE", "Create a thin volume", create_volume,
     .property_trait = PROPERTY_AT_CREATION, .options = {VERB_JSON},
     .details = "SIZE is a multiple of 4K, such as 500G. Each replica and each witness needs its "
                "own host. The "
                "default sector size is 4096."},
    {"list", "[NAME]", "List the volumes, or only NAME if it exists", display_list_volumes,
     .options = {VERB_ALL, VERB_TRASH, VERB_JSON, VERB_WIDE},
     .details = "USED is the present data, and SNAPSHOT_USED is the data that only snapshots have. "
                "Each replica takes their sum. Both may lack the most recent writes. CONNECTED "
                "names the clients that are connected now."},
    {"show", "NAME", "Show a volume, its replicas and its problems", display_show_volume,
     .options = {VERB_JSON, VERB_WIDE},
     .details = "With --wide, it also shows the parts, the front end that holds the volume, and "
                "the role and the log position of each replica."},
    {"resize", "NAME SIZE", "Change the size of a volume", resize_volume,
     .options = {VERB_SHRINK, VERB_ALLOW_SHORT, VERB_KEEP_OLD_DATA, VERB_ZERO_OLD_DATA, VERB_WAIT,
                 VERB_YES, VERB_JSON},
     .details = "SIZE is the new size, such as 2T, or an increase, such as +10G. A shrink takes a "
                "snapshot, and a rollback to it undoes the shrink. The snapshot stays as long as a "
                "volume in the trash."},
    {"rename", "OLD NEW", "Rename a volume", rename_volume, .options = {VERB_JSON, VERB_YES}},
    {"move", "NAME", "Move one replica to another disk", move_volume,
     .options = {VERB_FROM, VERB_TO, VERB_NO_WAIT, VERB_CANCEL, VERB_QUIET}},
    {"set", "VOLUME KEY VALUE", "Change a property of a volume", set_property,
     .options = {VERB_JSON, VERB_YES}, .details = set_help},
    {"allow", "NAME LIST", "Add clients to the list of a volume", allow_clients,
     .options = {VERB_JSON, VERB_YES},
     .details = "An empty list admits only storage hosts. Commas separate the elements:\n"
                "  NAME                A host, or a client of qbd client add\n"
                "  all                 Every client with a certificate or a pre-shared key\n"
                "  plain:NETWORK/BITS  Clients without TLS, such as plain:192.0.2.0/24\n"
                "  psk:NAME            A pre-shared key\n"
                "  storage:listed      No client; unlisted storage hosts may not write"},
    {"disallow", "NAME ELEMENT", "Remove one element from that list", disallow_client,
     .options = {VERB_JSON, VERB_YES},
     .details = "The clients that the list no longer admits are disconnected. The command asks "
                "before it fences a writer that ELEMENT does not name, as with all or a network."},
    {"import", "FILE NAME", "Create a volume from a disk image", import_volume,
     .property_trait = PROPERTY_AT_CREATION,
     .options = {VERB_FORMAT, VERB_FOLLOW_BACKING, VERB_ALLOW_SHORT, VERB_SIZE, VERB_QUIET,
                 VERB_JSON},
     .details =
         "FILE is an image, a block device, an NBD URI such as nbd://HOST/EXPORT, or - for raw "
         "data from standard input. If the suffix names no format, the contents decide. A source "
         "that is in use, incomplete or no disk is refused. The default sector size is that of "
         "the image's GPT, or 512."},
    {"export", "VOLUME[@NAME] FILE", "Write a volume or a snapshot to a new disk image",
     export_volume, .options = {VERB_FORMAT, VERB_NO_FREEZE, VERB_QUIET},
     .details =
         "With - as FILE, raw data goes to standard output. If the suffix names no format, the "
         "image is raw. A volume may stay in use, because a temporary snapshot is exported."},
    {"clone", "VOLUME[@NAME] NEW", "Create a writable copy of a volume or a snapshot", clone_volume,
     .run_list = together_clone, .property_trait = PROPERTY_AT_CLONE,
     .options = {VERB_NO_FREEZE, VERB_JSON},
     .details =
         "The clone reads what it has not written from the snapshot. Without @NAME, a hidden "
         "snapshot is taken for it. By default, it has the properties of its origin. "
         "Lists clone several volumes at one instant, as in db,wal@monday db2,wal2."},
    {"flatten", "NAME", "Copy a clone's base into it, so that it needs no base", flatten_volume,
     .options = {VERB_NO_WAIT, VERB_CANCEL, VERB_QUIET, VERB_FORCE, VERB_YES},
     .details =
         "Clients go on meanwhile. With --force, it starts even if the disks may lack room."},
    {"rollback", "VOLUME@NAME", "Return a volume to a snapshot", roll_back_volume,
     .run_list = roll_back_volumes,
     .options = {VERB_YES, VERB_NO_WAIT, VERB_CANCEL, VERB_QUIET, VERB_FORCE},
     .details =
         "The volume must be detached, and admits no client until the rollback has finished. "
         "All snapshots stay. The rollback first checks the snapshot's data and, without "
         "--force, the free space. With --cancel, the name of the volume is enough, and --force "
         "accepts a partly restored volume as healthy. A list, as in db,wal@monday, is rolled "
         "back as a whole."},
    {"claim", "[NAME] [NAMESPACE/CLAIM]", "Give a volume to Kubernetes, and print its claim",
     claim_volume,
     .options = {VERB_ACCESS_MODE, VERB_BLOCK, VERB_SECRET, VERB_STORAGE_CLASS, VERB_FORCE,
                 VERB_ALL_CLAIMS},
     .details = "The output is for kubectl apply. By default, the claim is the volume's last one, "
                "or has the volume's name in the namespace default. A volume with data other than "
                "ext4, XFS or LUKS becomes a raw block "
                "volume. With --force, the hosts that have attached the volume are fenced."},
    {"delete", "NAME...", "Move volumes and their snapshots to the trash", trash_delete,
     .options = {VERB_YES, VERB_NOW, VERB_FORCE, VERB_DEFERRED},
     .details = "The trash keeps a volume for the time of the setting keep-trash, or until one "
                "of its disks is nearly full. "
                "A majority of the replicas must confirm that the volume is not in use. With "
                "--force, a volume without a majority is destroyed at once."},
    {"undelete", "NAME [NEW]", "Bring a volume back from the trash", trash_undelete,
     .options = {VERB_JSON},
     .details = "NAME is a name or an entry that qbd trash list shows. NEW gives the "
                "volume another name."},
};

int command_volume(int argc, char **argv)
{
    write_set_help();
    int status = verb_dispatch(volume_verbs, ARRAY_LEN(volume_verbs), argc, argv);
    if (status != 0)
        task_end();
    return status;
}

/* ---- orphans ---- */

static int list_orphans(struct invocation *in)
{
    static const struct column columns[] = {{"ID", "id", COLUMN_ALWAYS},
                                            {"NAME", "name", COLUMN_HIGH},
                                            {"USED", "used_bytes", COLUMN_HIGH},
                                            {"DISKS", "disks", COLUMN_MEDIUM},
                                            {"KEEPS", "pins", COLUMN_HIGH},
                                            {"FORMER REPLICA OF", "former_replica_of", COLUMN_HIGH},
                                            {0}};
    return output_list(in, "/v1/orphans", columns);
}

static int confirm_orphan(struct invocation *in, json_t *orphan)
{
    const char *base = json_text_or(orphan, "pins", NULL);
    const char *volume = json_text_or(orphan, "former_replica_of", NULL);
    if (volume && json_is_true(json_object_get(orphan, "has_writes")))
        return verb_confirm(in, "destroys the writes to %s that only its given-up replicas have",
                            volume);
    if (volume)
        return verb_confirm(
            in,
            "destroys a former replica of %s, which may have the last intact copy of some blocks",
            volume);
    if (base)
        return verb_confirm(in, "gives up a clone of %s, which is destroyed if its disks return",
                            base);

    const char *name = json_text_or(orphan, "name", "");
    return verb_confirm(in, "destroys %s of data, which may be the last copy of %s%s",
                        output_size(orphan, "used_bytes").s, *name ? "the volume " : "a volume",
                        name);
}

static int delete_orphan(struct invocation *in)
{
    const char *id = in->argument[0];
    json_t *all = verb_call(in, "GET", NULL, "/v1/orphans"), *o;
    size_t i;
    if (!all)
        return -1;

    json_array_foreach(all, i, o) {
        if (strcmp(id_of(o), id) != 0)
            continue;

        if (confirm_orphan(in, o) < 0)
            return -1;
        struct basis basis = verb_basis(
            in, o,
            in->option[VERB_YES] ? "" : "id name used_bytes pins former_replica_of has_writes",
            "/v1/orphans");
        return output_result(in, verb_call_if(in, basis, "DELETE", NULL, "/v1/orphans/%s", id),
                             "deleted the orphan %s", id);
    }

    return why_set(&in->why, "there is no orphan with the id %s; %s lists them", id,
                   cluster_command(&in->cluster, "qbd orphan list").s);
}

int command_orphan(int argc, char **argv)
{
    static const struct verb verbs[] = {
        {"list", "", "List the replicas that belong to no known volume", list_orphans,
         .options = {VERB_JSON, VERB_WIDE}},
        {"delete", "ID", "Delete such replicas and their data", delete_orphan,
         .options = {VERB_YES}},
    };
    return verb_dispatch(verbs, ARRAY_LEN(verbs), argc, argv);
}
