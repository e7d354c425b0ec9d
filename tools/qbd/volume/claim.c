/* SPDX-License-Identifier: Apache-2.0 */
/* See claim.h. The volume changes only after all checks, and the command can be repeated.
 *
 * A restored backup or a promoted mirror has no record of how it was used, so its first blocks
 * decide between a file system, an encrypted volume and a raw block volume. */
#include "tools/qbd/volume/claim.h"

#include <blkid.h>
#include <ctype.h>
#include <errno.h>
#include <inttypes.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <unistd.h>

#include "base/api/claim.h"
#include "base/proto/client_list.h"
#include "base/proto/draft.h"
#include "base/util/bits.h"
#include "base/util/file.h"
#include "base/util/must.h"
#include "base/util/text.h"
#include "tools/device/mapping.h"
#include "tools/lib/transfer/export.h"
#include "tools/qbd/manage/snapshot.h"

#define PROBE_BLOCKS 256u
#define LABEL_CHARS 63u /* The limits of Kubernetes for a namespace, and for other names. */
#define SUBDOMAIN_CHARS 253u

enum contents { CONTENTS_EMPTY, CONTENTS_EXT4, CONTENTS_XFS, CONTENTS_LUKS, CONTENTS_OTHER };

struct claim {
    json_t *volume;
    const char *id, *volume_name, *access_mode, *storage_class;
    struct claim_word stored_class, stored_mode, stored_secret, schedule; /* Of its last claim. */
    const char *secret; /* NULL if the driver does not decrypt the volume. */
    char namespace[LABEL_CHARS + 1], name[SUBDOMAIN_CHARS + 1];
    enum contents contents;
    bool is_block;
    bool is_share; /* The pods use NFS, and only the server's node gets the volume. */
};

/* ---- names ---- */

/* Returns true if the first `len` bytes are a DNS label, as Kubernetes requires for names. */
static bool is_label(const char *text, size_t len)
{
    return len > 0 && strspn(text, "abcdefghijklmnopqrstuvwxyz0123456789-") >= len &&
           text[0] != '-' && text[len - 1] != '-';
}

/* Returns the text if Kubernetes accepts it as the name of an object, and exits otherwise. */
static const char *object_name(const char *text, const char *kind)
{
    bool is_valid = strlen(text) <= SUBDOMAIN_CHARS;
    for (const char *p = text; is_valid; p++) {
        size_t len = strcspn(p, ".");
        is_valid = is_label(p, len);
        if (!*(p += len))
            break;
    }

    if (!is_valid)
        options_fail("\"%.80s\" is not a valid name of a %s: use lowercase letters and digits, "
                     "with '-' or '.' between them",
                     text, kind);
    return text;
}

/* Derives a valid name of a claim from the volume's name, in the namespace "default". */
static void name_after_volume(struct claim *c, const char *volume)
{
    size_t n = 0;
    for (const char *p = volume; *p; p++)
        if (isalnum((unsigned char)*p))
            c->name[n++] = (char)tolower((unsigned char)*p);
        else if (n > 0 && isalnum((unsigned char)p[1]))
            c->name[n++] = '-';

    TEXT_SET(c->namespace, "default");
    object_name(c->name, "claim");
}

/* The options of the command replace those of the volume's last claim. */
static void parse_arguments(const struct invocation *in, struct claim *c)
{
    const char *text = in->argument[1], *last = json_text(c->volume, "claim");
    bool is_same_claim = *last && (!text || strcmp(text, last) == 0);
    const char *options = is_same_claim ? json_text(c->volume, "claim_options") : "";
    c->stored_class = claim_option(options, "storage-class");
    c->stored_mode = claim_option(options, "access-mode");
    c->stored_secret = claim_option(options, "secret");
    c->schedule = claim_option(options, "schedule");
    c->is_block = strcmp(claim_option(options, "volume-mode").s, "Block") == 0;

    const char *class = in->option[VERB_STORAGE_CLASS], *secret = in->option[VERB_SECRET];
    class = class ? class : *c->stored_class.s ? c->stored_class.s : "qbd";
    secret = secret ? secret : c->stored_secret.s;
    c->storage_class = object_name(class, "StorageClass");
    c->secret = *secret ? object_name(secret, "Secret") : NULL;

    text = is_same_claim ? last : text;
    if (!text) {
        name_after_volume(c, c->volume_name);
        return;
    }

    size_t len = strcspn(text, "/");
    if (!text[len] || len > LABEL_CHARS || !is_label(text, len))
        options_fail("\"%.80s\" does not begin with a valid namespace: use NAMESPACE/CLAIM, such "
                     "as default/db",
                     text);

    memcpy(c->namespace, text, len);
    TEXT_SET(c->name, object_name(text + len + 1, "claim"));
}

/* ---- the contents ---- */

/* Finds the file system or the encryption in the first bytes of a volume. libblkid needs a file, so
 * they are copied to one in memory. */
static int identify(const uint8_t *data, size_t len, enum contents *ret, struct why *why)
{
    static const char *const types[] = {
        [CONTENTS_EXT4] = "ext4", [CONTENTS_XFS] = "xfs", [CONTENTS_LUKS] = "crypto_LUKS"};
    const char *type = "";
    FILE_FD fd = memfd_create("start", MFD_CLOEXEC);
    blkid_probe p = blkid_new_probe();
    int rc = -1;

    /* libblkid takes a small file for a floppy disk, and then looks for fewer signatures. */
    bool has_file = fd >= 0 && p && write(fd, data, len) == (ssize_t)len &&
                    ftruncate(fd, (off_t)MAP_BYTES) == 0;
    if (has_file && blkid_probe_set_device(p, fd, 0, 0) == 0)
        rc = blkid_do_safeprobe(p);
    if (rc == 0)
        blkid_probe_lookup_value(p, "TYPE", &type, NULL);

    enum contents found = bytes_are_zero(data, len) ? CONTENTS_EMPTY : CONTENTS_OTHER;
    for (enum contents i = CONTENTS_EXT4; i <= CONTENTS_LUKS; i++)
        found = strcmp(type, types[i]) == 0 ? i : found;
    blkid_free_probe(p);

    if (rc == -1)
        return why_set(why, "cannot examine the contents of the volume: %s", strerror(errno));
    *ret = found;
    return 0;
}

/* Reads the start of the volume, which needs no token, and sets c->contents. */
static int read_contents(struct invocation *in, struct claim *c)
{
    uint8_t *data = must_calloc(PROBE_BLOCKS, BLOCK_SIZE);
    int err = export_read_start(&in->cluster, c->volume, PROBE_BLOCKS, data, &in->why);
    if (!err)
        err = identify(data, (size_t)PROBE_BLOCKS * BLOCK_SIZE, &c->contents, &in->why);
    free(data);
    return err;
}

/* Chooses the volume mode and the access mode, and checks that they suit the volume's contents. */
static int choose_modes(struct invocation *in, struct claim *c)
{
    const char *name = c->volume_name, *mode = in->option[VERB_ACCESS_MODE];
    mode = mode || !*c->stored_mode.s ? mode : c->stored_mode.s;
    bool is_read_only = json_flag(c->volume, "read_only");
    bool has_header_room = json_flag(c->volume, "csi_luks");
    c->is_block |= in->option[VERB_BLOCK] || c->contents == CONTENTS_OTHER;
    c->access_mode = mode ? mode : is_read_only ? "ReadOnlyMany" : "ReadWriteOncePod";

    /* A guest may have encrypted its own raw block volume. The driver then needs no key. */
    bool needs_key = c->contents == CONTENTS_LUKS
                         ? has_header_room || !c->is_block
                         : c->contents == CONTENTS_EMPTY && has_header_room;
    if (needs_key && !c->secret)
        return why_set(&in->why,
                       "the volume %s is encrypted; name the Secret that has its key with --secret",
                       name);
    if (c->secret && c->contents != CONTENTS_LUKS && c->contents != CONTENTS_EMPTY)
        return why_set(&in->why, "the volume %s has data that is not encrypted; leave out --secret",
                       name);

    if (is_read_only && strcmp(c->access_mode, "ReadOnlyMany") != 0)
        return why_set(
            &in->why, "the volume %s is read-only; choose the access mode ReadOnlyMany, or run %s",
            name, cluster_command(&in->cluster, "qbd volume set %s read-only off", name).s);

    c->is_share = !c->is_block && strcmp(c->access_mode, "ReadWriteMany") == 0;
    return 0;
}

/* ---- the handover ---- */

/* Returns the first text in an array of the volume, or NULL. */
static const char *first_of(const struct claim *c, const char *key)
{
    return json_string_value(json_array_get(json_object_get(c->volume, key), 0));
}

/* Returns true if the client list is the driver's record of the nodes of a shared volume. */
static bool lists_nodes(const struct claim *c)
{
    const char *first = first_of(c, "clients");
    return first && client_element_marks_volume(first, c->id);
}

/* Returns a host to which the volume is attached or published, or NULL. */
static const char *find_user(const struct claim *c)
{
    json_t *clients = json_object_get(c->volume, "clients");
    const char *host = first_of(c, "attached_hosts");
    if (!host && lists_nodes(c))
        host = json_string_value(json_array_get(clients, json_array_size(clients) - 1));
    return host ? host : json_text_or(c->volume, "attached_to", NULL);
}

static int check_volume(struct invocation *in, const struct claim *c)
{
    const char *name = c->volume_name, *user = find_user(c);
    if (json_count(c->volume, "size_bytes") == 0)
        return why_set(&in->why, "no disk reports the volume %s; see %s", name,
                       cluster_command(&in->cluster, "qbd status").s);
    if (json_flag(c->volume, "secondary"))
        return why_set(&in->why,
                       "the volume %s is the secondary of a mirror; run qbd mirror promote first, "
                       "or claim a clone of it",
                       name);
    if (draft_has_name(name))
        return why_set(&in->why, "the volume %s is incomplete; repeat its restore first", name);

    if (json_flag(c->volume, "csi_deleted"))
        return why_set(&in->why,
                       "the volume %s is that of a deleted claim, and will go to the trash; to "
                       "keep it, run qbd volume rename first",
                       name);

    if (user && !in->option[VERB_FORCE])
        return why_set(&in->why,
                       "the volume %s is attached to %s; stop its pod or detach it there, or fence "
                       "that host with --force",
                       name, user);
    return 0;
}

/* The forced attachment ends all tokens, also the common one of a shared volume's hosts. */
static bool fence_users(struct invocation *in, const struct claim *c, const char *user)
{
    if (!verb_call(in, "POST", json_pack("{ss sb}", "host", user, "force", true),
                   "/v1/volumes/%s/attachment", c->id))
        return false;

    if (lists_nodes(c) &&
        !verb_call(in, "PATCH", json_pack("{s[]}", "clients"), "/v1/volumes/%s", c->id))
        return false;

    return verb_call(in, "DELETE", NULL, "/v1/volumes/%s/attachment?force=true", c->id);
}

/* The driver keeps the nodes of a shared volume in its client list, and refuses any other list. */
static bool has_foreign_list(const struct claim *c)
{
    const char *first = first_of(c, "clients");
    bool is_shared =
        strcmp(c->access_mode, "ReadOnlyMany") == 0 || strcmp(c->access_mode, "ReadWriteMany") == 0;
    bool driver_needs_list = is_shared && !c->is_share;
    return driver_needs_list && first && client_element_kind(first) != ELEMENT_CSI;
}

/* A client can be connected without an attachment. The driver does not fence it. */
static int check_clients(struct invocation *in, const struct claim *c)
{
    const char *client = find_user(c) ? NULL : first_of(c, "connected");
    if (client && has_foreign_list(c) && !in->option[VERB_FORCE])
        return why_set(&in->why,
                       "the volume %s is in use by the client %s, which a %s claim would no longer "
                       "admit; stop that client, or add --force",
                       c->volume_name, client, c->access_mode);

    if (client && !has_foreign_list(c))
        fprintf(stderr,
                "%s: warning: %s is in use by the client %s. If that client can write, stop it, "
                "because it keeps the pods from starting\n",
                in->name, c->volume_name, client);
    return 0;
}

static bool clear_foreign_list(struct invocation *in, const struct claim *c)
{
    if (!has_foreign_list(c))
        return true;
    if (!verb_call(in, "PATCH", json_pack("{s[]}", "clients"), "/v1/volumes/%s", c->id))
        return false;
    fprintf(stderr,
            "%s: warning: the client list of %s is now empty, because the driver needs it for the "
            "nodes of a %s claim\n",
            in->name, c->volume_name, c->access_mode);
    return true;
}

/* Marks the volume as managed by the driver, and then fences its present users. In this order, a
 * caller who lacks the right to mark the volume fences no host. */
static int hand_over(struct invocation *in, const struct claim *c)
{
    const char *user = find_user(c);
    bool is_managed = json_flag(c->volume, "csi");
    if (is_managed && !in->option[VERB_ALL_CLAIMS])
        fprintf(stderr,
                "%s: warning: the CSI driver already manages %s. If it still has a "
                "PersistentVolume, set the reclaim policy of that to Retain, and delete it and its "
                "claim first\n",
                in->name, c->volume_name);
    if (!is_managed &&
        !verb_call(in, "PATCH", json_pack("{sb}", "csi", true), "/v1/volumes/%s", c->id))
        return -1;

    return (!user || fence_users(in, c, user)) && clear_foreign_list(in, c) ? 0 : -1;
}

/* ---- the objects ---- */

/* Prints the size that the driver reports, in the largest unit that divides it. */
static void print_storage(const struct claim *c, const char *key)
{
    static const char *const units[] = {"Ki", "Mi", "Gi", "Ti"};
    uint64_t bytes = json_count(c->volume, "size_bytes"), n;
    size_t i = 0;

    if (json_flag(c->volume, "csi_luks") && bytes > LUKS_HEADER_BYTES)
        bytes -= LUKS_HEADER_BYTES;
    for (n = bytes >> 10; n % 1024 == 0 && i + 1 < ARRAY_LEN(units); i++)
        n >>= 10;
    printf("%s: {storage: %" PRIu64 "%s}\n", key, n, units[i]);
}

static void print_modes(const struct claim *c)
{
    printf("spec:\n  storageClassName: \"%s\"\n  accessModes: [%s]\n  volumeMode: %s\n",
           c->storage_class, c->access_mode, c->is_block ? "Block" : "Filesystem");
}

/* Without the annotation, the provisioner would ignore a later change of the policy to Delete.
 * Without claimRef, a claim in any namespace could get the volume. */
static void print_volume(const struct claim *c)
{
    printf("apiVersion: v1\nkind: PersistentVolume\nmetadata:\n  name: qbd-%s\n"
           "  annotations: {pv.kubernetes.io/provisioned-by: csi.qbd}\n",
           c->id);
    print_modes(c);
    print_storage(c, "  capacity");

    printf("  persistentVolumeReclaimPolicy: Retain\n"
           "  claimRef: {namespace: \"%s\", name: \"%s\"}\n",
           c->namespace, c->name);
    if (!c->is_block && strcmp(c->access_mode, "ReadOnlyMany") != 0)
        printf("  mountOptions: [discard]\n");

    printf("  csi:\n    driver: csi.qbd\n    volumeHandle: \"%s%s\"\n",
           c->is_share ? CLAIM_SHARE_PREFIX : "", c->id);
    /* Without a type, the driver mounts the file system that it finds inside the encryption. */
    if (!c->is_block && c->contents != CONTENTS_LUKS)
        printf("    fsType: %s\n", c->contents == CONTENTS_XFS ? "xfs" : "ext4");
    if (c->secret)
        printf("    volumeAttributes: {encrypted: \"true\"}\n"
               "    nodeStageSecretRef: {namespace: \"%s\", name: \"%s\"}\n"
               "    nodePublishSecretRef: {namespace: \"%s\", name: \"%s\"}\n",
               c->namespace, c->secret, c->namespace, c->secret);
}

static void print_claim(const struct claim *c)
{
    printf("---\napiVersion: v1\nkind: PersistentVolumeClaim\n"
           "metadata:\n  namespace: \"%s\"\n  name: \"%s\"\n",
           c->namespace, c->name);
    if (*c->schedule.s)
        printf("  annotations: {csi.qbd/schedule: \"%s\"}\n", c->schedule.s);
    print_modes(c);
    printf("  volumeName: qbd-%s\n  resources:\n", c->id);
    print_storage(c, "    requests");
}

/* Fills in `c`, and changes nothing. */
static int prepare(struct invocation *in, json_t *volume, struct claim *c)
{
    c->volume = volume;
    c->id = json_text(volume, "id");
    c->volume_name = json_text(volume, "name");
    parse_arguments(in, c);

    if (check_volume(in, c) < 0 || read_contents(in, c) < 0 || choose_modes(in, c) < 0 ||
        check_clients(in, c) < 0)
        return why_append(&in->why, "nothing was changed");
    return 0;
}

/* Returns the detailed volumes that have a claim, by that claim, or NULL. */
static json_t *find_claimed(struct invocation *in)
{
    json_t *all = verb_call(in, "GET", NULL, "/v1/volumes?detailed=true"), *volume;
    json_t *found = json_object();
    json_array_append_new(in->replies, found);
    size_t i;
    json_array_foreach(all, i, volume) {
        const char *claim = json_text(volume, "claim"), *name = json_text(volume, "name");
        if (!*claim || json_flag(volume, "csi_deleted"))
            continue;

        json_t *other = json_object_get(found, claim);
        if (other) {
            why_set(
                &in->why,
                "the volumes %s and %s both have the claim %s; run qbd volume set NAME claim '' "
                "for the one that you do not want; nothing was changed",
                json_text(other, "name"), name, claim);
            return NULL;
        }
        json_object_set(found, claim, volume);
    }

    if (all && json_object_size(found) == 0)
        why_set(&in->why, "no volume has a claim; name a volume and its NAMESPACE/CLAIM");
    return json_object_size(found) > 0 ? found : NULL;
}

static int claim_all(struct invocation *in)
{
    json_t *volumes = find_claimed(in), *volume;
    struct claim *all = must_calloc(json_object_size(volumes) + 1, sizeof *all);
    const char *key;
    size_t n = 0;
    int err = volumes ? 0 : -1;
    json_object_foreach(volumes, key, volume)
        err = err ? err : prepare(in, volume, &all[n++]);
    for (size_t i = 0; !err && i < n; i++)
        err = hand_over(in, &all[i]);

    json_auto_t *namespaces = json_object();
    for (size_t i = 0; !err && i < n; i++) {
        if (!json_object_get(namespaces, all[i].namespace))
            printf("---\napiVersion: v1\nkind: Namespace\nmetadata: {name: \"%s\"}\n",
                   all[i].namespace);
        json_put_flag(namespaces, all[i].namespace, true);

        printf("---\n");
        print_volume(&all[i]);
        print_claim(&all[i]);
    }

    free(all);
    return err;
}

int claim_volume(struct invocation *in)
{
    bool has_choices = in->argument[0] || in->option[VERB_ACCESS_MODE] || in->option[VERB_BLOCK] ||
                       in->option[VERB_SECRET];
    if (in->option[VERB_ALL_CLAIMS] && has_choices)
        options_fail(
            "--all takes each claim from its volume; give only --storage-class or --force");
    if (in->option[VERB_ALL_CLAIMS])
        return claim_all(in);
    if (!in->argument[0])
        options_fail("specify the volume, or --all");

    struct claim c = {0};
    json_t *volume = verb_find_volume(in, in->argument[0], true);
    if (!volume || prepare(in, volume, &c) < 0 || hand_over(in, &c) < 0)
        return -1;

    print_volume(&c);
    print_claim(&c);
    return 0;
}
