/* SPDX-License-Identifier: Apache-2.0 */
/* The command qbd attach. It gets the attachment, has the front end open its socket, chooses a
 * device and connects it (see tools/device/). */
#include "base/input/secret.h"
#include "base/process/shell.h"
#include "tools/lib/admin/client_nbd.h"
#include "tools/lib/common/distro.h"
#include "tools/lib/common/program.h"
#include "tools/host/devices/device.h"
#include "tools/device/attachment.h"
#include "tools/device/driver/scheduler.h"
#include "tools/device/link.h"
#include "tools/lib/common/outcome.h"
#include "tools/host/attach/attach_list.h"
#include "tools/host/attach/detach.h"
#include "tools/device/luks.h"

#include "base/daemon/daemon.h"
#include "base/log/log.h"
#include "base/util/parse.h"
#include "base/util/text.h"
#include "tools/lib/common/terminal.h"

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <linux/fs.h>
#include <pwd.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <sys/stat.h>
#include <unistd.h>

#define KEY_MAX_BYTES 8192u
#define DISABLE_MS 5000u /* A fenced device that is not open disappears within this time. */
#define START_MS 30000u  /* How long to wait for a front end that is starting. */
#define BRIEF_MS 5000u   /* How long to wait for the name of a device that exists. */
#define EXIT_FINAL 3     /* The unit does not start again after this status. */

struct attach_arguments {
    struct cluster_option cluster;
    bool shared, guest, force, foreground, socket, list, json, format, has_owner, has_fail_after;
    const char *volume, *key_file, *beside, *migrate_to;
    const char *tag; /* "" without the option. */
    uid_t owner;
    uint32_t index, fail_after_s;
};

static uid_t parse_owner(const char *name)
{
    const struct passwd *user = getpwnam(name);
    if (!user && name[strspn(name, "0123456789")])
        options_fail("--owner: this host has no user '%s'", name);
    return user ? user->pw_uid : (uint32_t)options_number("owner", name, 0, UINT32_MAX - 1);
}

static void check_arguments(struct attach_arguments *a)
{
    if (a->has_owner && !a->socket)
        options_fail("--owner needs --socket");
    if (a->format && !a->key_file)
        options_fail("--format needs --key-file");
    if (a->guest && a->socket)
        options_fail("--guest needs a device; this host never looks inside a socket");
    if (a->key_file && a->socket)
        options_fail("--key-file needs a device; with --socket, give the key to qemu");

    bool has_attach_option = a->key_file || a->socket || a->shared || a->force || a->guest ||
                             a->beside || a->migrate_to || a->foreground || a->has_fail_after ||
                             a->tag[0];
    if (a->list && (a->volume || has_attach_option))
        options_fail("--list takes no volume, and none of the options for attaching");
    if (a->list)
        return;

    if (a->json)
        options_fail("--json needs --list");
    if (a->socket && (a->foreground || a->index != ATTACHMENT_NO_DEVICE))
        options_fail("--socket takes neither a device nor --foreground");
    if (!a->volume)
        options_fail("specify a volume: qbd attach VOLUME [/dev/nbdN]");
    if (!attachment_name_is_valid(a->volume))
        options_fail("'%s' is not the name of a volume or a snapshot; " NAME_RULE, a->volume);
    if (strchr(a->volume, '@') && a->force)
        options_fail("any host can attach a snapshot, so --force has no meaning here");
    if (a->beside && (a->force || a->foreground || a->format || strchr(a->volume, '@')))
        options_fail("--beside is a step of a migration, so it takes no snapshot, and none "
                     "of --force, --foreground and --format");

    if (a->migrate_to && (a->beside || a->shared || a->force || a->foreground || a->format))
        options_fail("--migrate-to is a step of a migration, so it takes none of --beside, "
                     "--shared, --force, --foreground and --format");

    const char *other = a->beside ? a->beside : a->migrate_to;
    if (other && !attachment_machine_is_valid(other))
        options_fail("'%s' is no name of a host or a client; " NAME_RULE, other);

    a->shared |= strchr(a->volume, '@') != NULL;
    if (a->format && a->shared)
        options_fail(
            "--format needs an exclusive attachment, so it takes neither --shared nor a snapshot");
}

static void parse_command_line(struct attach_arguments *a, int argc, char **argv)
{
    const char *owner = NULL;
    uint64_t fail_after_ns = 0;
    struct why why;
    const struct option_row options[] = {
        {"shared", NULL, "Leave the volume shared, so that other hosts can also write to it",
         .flag = &a->shared},
        {"force", NULL,
         "Take the volume from the host or the clients that use it. They get I/O errors",
         .flag = &a->force},
        {"beside", "HOST",
         "Attach the volume in addition to HOST, for a live migration from there. HOST may also be "
         "a connected client that has not joined. All other machines are fenced",
         .text = &a->beside},
        {"migrate-to", "CLIENT",
         "Let CLIENT, which has not joined the cluster, write to the attached volume too, for a "
         "live migration from this host",
         .text = &a->migrate_to},
        {"guest", NULL,
         "The device is a disk of a virtual machine. Keep this host from using the partitions, LVM "
         "and RAID inside it, and let its writes wait while the cluster is full",
         .flag = &a->guest},
        {"key-file", "FILE",
         "Open an encrypted volume (LUKS) with the key in FILE, as /dev/mapper/qbd-VOLUME",
         .text = &a->key_file},
        {"format", NULL, "Encrypt the volume with that key if it is empty. This never erases data",
         .flag = &a->format},
        {"foreground", NULL, "Run until the device is detached, and log to stderr",
         .flag = &a->foreground},
        {"socket", NULL,
         "Make no device, and print the path of a unix socket for an NBD client such as qemu",
         .flag = &a->socket},
        {"owner", "USER", "Let this user connect to that socket (default: only root)",
         .text = &owner, .flag = &a->has_owner},
        {"fail-after", "TIME",
         "Fail requests after the volume has been unavailable for TIME, such as 30s or 10m. A bare "
         "number means seconds (default: 0, which waits indefinitely)",
         .duration_ns = &fail_after_ns, .bare_unit = "s", .multiple = NS_PER_S, .max = INT64_MAX,
         .flag = &a->has_fail_after},
        {"tag", "NAME",
         "Mark the attachment as that of the program NAME. Until it is detached, this command "
         "refuses the volume without the same tag",
         .valid_name = &a->tag},
        {"list", NULL, "List the attachments of this host", .flag = &a->list},
        {"json", NULL, "Print that list as JSON", .flag = &a->json},
        {TERMINAL_WIDE_OPTION},
        {0},
    };
    struct command_line line = {
        .options = options,
        .arguments = "VOLUME[@SNAPSHOT] [/dev/nbdN]\n--list",
        .arguments_max = 2,
        .help = "Attach a volume as a block device of this host, and print the device. "
                "/dev/qbd/VOLUME points to it. No other host can write to the volume until qbd "
                "detach. The host's device service keeps the device connected. A snapshot is "
                "attached read-only, on any number of hosts."};
    char **words = cluster_parse_options(line, argc, argv, &a->cluster);

    a->volume = words[0];
    a->fail_after_s = (uint32_t)min_u64(fail_after_ns / NS_PER_S, UINT32_MAX);
    a->owner = owner ? parse_owner(owner) : 0;
    if (words[0] && words[1] && nbd_device_parse(words[1], &a->index, &why) < 0)
        options_fail("%s", why.text);
    check_arguments(a);
}

/* The cluster's answers about a record. */
struct record_check {
    struct attachment record;
    enum name_state name;
    enum token_state token;
    struct why why; /* It explains NAME_UNUSED. */
};

struct attach_command {
    struct attach_arguments arguments;
    struct cluster_handle cluster;
    struct attachment attachment;
    struct host_frontend frontend;
    bool is_tentative; /* This command has acquired the attachment, which is not in use yet. */
    int watch;         /* From attachment_watch(), while the attachment is tentative, or -1. */
    bool is_confirmed; /* The cluster has just accepted the recorded token. */
    bool has_unconfirmed_name; /* No manager has said that the recorded volume has the name. */
    struct record_check check;
    bool had_device, had_mapping; /* They existed before this command. */
    struct secret key;
    enum luks_result unlocking;
    struct why unlock_failure;
};

/* ---- encryption ---- */

static int read_key(struct attach_command *c, struct why *why)
{
    secret_clear(&c->key);
    return secret_read_file(c->arguments.key_file, SECRET_EXACT, KEY_MAX_BYTES, &c->key, why);
}

static enum luks_result unlock(struct attach_command *c)
{
    struct luks_request r = {
        &c->cluster,
        &c->attachment,
        c->key.text,
        c->key.len,
        c->arguments.format,
        "add --format if it is a new volume, or omit --key-file if it is not encrypted"};
    enum luks_result result = luks_open(&r, &c->unlock_failure);
    secret_clear(&c->key);
    return result;
}

/* Ends the device that this command has connected and could not unlock. Returns -1. */
static int abandon(struct attach_command *c, struct why *why)
{
    struct why second;
    *why = c->unlock_failure;
    if (c->had_device || mapping_find(c->attachment.index, NULL))
        return -1;

    if (detach_end_device(&c->cluster, &c->attachment, true, &second) < 0)
        return why_append(why, "%s", second.text);
    c->is_tentative = true;
    return -1;
}

/* ---- the attachment ---- */

/* Returns the name of the user of the attachment's device number, or NULL if the number is free. */
static const char *device_user(const struct attach_command *c, const struct attachment *all,
                               size_t n, bool is_demanded)
{
    const struct attachment *a = &c->attachment;

    for (size_t i = 0; i < n; i++) {
        if (all[i].index != a->index || attachment_is_same(&all[i], a))
            continue;

        /* Another record only prefers its number, and gives way to a demand for it. It keeps the
         * number if it has the device, or is staged, because the mounts of qbd-csi may outlive
         * their device. */
        if (!is_demanded || all[i].staged_at[0] || attachment_has_device(&c->cluster, &all[i]))
            return all[i].volume;
    }

    return nbd_device_is_attached(a->index) ? "another program" : NULL;
}

/* Sets the attachment's device to the requested one, or else to its previous or a free one. */
static int choose_device(struct attach_command *c, struct why *why)
{
    struct attachment *a = &c->attachment, *all;
    size_t n;
    bool is_named = c->arguments.index != ATTACHMENT_NO_DEVICE,
         is_demanded = is_named || a->staged_at[0];
    (void)!attachment_list(&c->cluster, &all, &n, why); /* A damaged record reserves no number. */

    if (is_named)
        a->index = c->arguments.index;
    else if (a->index == ATTACHMENT_NO_DEVICE)
        a->index = 0;

    int err = link_check(&c->cluster, a, why);
    uint32_t next = 0;
    for (const char *user; !err && (user = device_user(c, all, n, is_demanded)); a->index = next++)
        if (is_demanded)
            err = why_set(why, "%s is in use by %s; choose another device, or detach it first",
                          attachment_device(a).s, user);

    free(all);
    return err;
}

static bool changes_socket(const struct attach_arguments *args, const struct attachment *a)
{
    return (args->has_owner && args->owner != a->owner) ||
           (args->has_fail_after && args->fail_after_s != a->fail_after_s);
}

/* With a valid exclusive token, --force only has to fence the other hosts. */
static bool needs_token(const struct attach_command *c)
{
    return c->arguments.force && (!c->is_confirmed || c->attachment.shared || c->arguments.shared);
}

/* Fails if the arguments contradict the attachment that this host already has. */
static int check_existing(const struct attach_command *c, struct why *why)
{
    const struct attach_arguments *args = &c->arguments;
    const struct attachment *a = &c->attachment;

    /* qbd-csi runs this command with the name that it has put into the file. */
    if (a->staged_at[0] &&
        (args->force || args->beside || args->migrate_to || strcmp(args->volume, a->volume) != 0))
        return why_set(why, "qbd-csi has staged %s on this host; stop the pods that use it first",
                       args->volume);
    if (args->socket != (a->index == ATTACHMENT_NO_DEVICE))
        return why_set(why, "this host has attached %s %s --socket; detach it first", args->volume,
                       args->socket ? "without" : "with");
    if (args->key_file && !a->is_encrypted)
        return why_set(why, "this host has attached %s without --key-file; detach it first",
                       args->volume);
    bool needs_key = a->is_encrypted && !a->staged_at[0] && !c->had_mapping;
    if (!args->key_file && needs_key)
        return why_set(why, "%s is encrypted; add --key-file, or detach it first", args->volume);
    if (args->guest && !a->is_guest && c->had_device)
        return why_set(why, "this host has attached %s without --guest; detach it first",
                       args->volume);

    /* A client never gets a new token, because its cache may be older than that token. */
    bool names_other_device = args->index != ATTACHMENT_NO_DEVICE && args->index != a->index;
    if (attachment_has_device(&c->cluster, a) && (needs_token(c) || names_other_device))
        return why_set(why, "%s is already attached as %s; detach it first", args->volume,
                       attachment_device(a).s);
    if (args->socket && a->socket[0] && (needs_token(c) || changes_socket(args, a)))
        return why_set(why, "%s is already attached as %s; stop its clients and detach it first",
                       args->volume, frontend_path(&c->frontend, a->socket).s);

    if (!args->force && a->shared != args->shared)
        return why_set(why, "this host has attached %s %s --shared; detach it first", args->volume,
                       a->shared ? "with" : "without");
    return 0;
}

/* Gets a new token from a manager. A snapshot needs no token, but this host must be admitted. */
static int acquire(struct attach_command *c, struct why *why)
{
    struct attachment *a = &c->attachment;
    struct socket_state state;
    /* The volume is not taken from another host unless this host can serve it. No volume has the
     * id 0, so a damaged record does not matter. */
    if (frontend_sync(&c->frontend, "0.json", FRONTEND_SYNC_MS, &state, why) < 0)
        return -1;

    a->shared = c->arguments.shared;
    if (a->shared)
        cluster_admit_self(&c->cluster, a->id);
    if (uuid_is_zero(&a->snapshot) &&
        attachment_acquire(&c->cluster, a, c->arguments.force, c->arguments.beside, why) < 0)
        return -1;

    c->is_tentative = true;
    cluster_refresh(&c->cluster);
    return 0;
}

/* Returns true if the cluster must confirm a record's name. That is not needed for qbd-csi, which
 * selects its volumes by id, or for a unit that restarts and continues with its device. */
static bool needs_check(const struct attach_command *c, const struct attachment *a)
{
    return !a->staged_at[0] && !(c->arguments.foreground && attachment_has_device(&c->cluster, a));
}

/* Waits until the device service has ended the unused device of a volume that was just deleted. */
static void await_end_of_deleted(const struct attach_command *c)
{
    const struct attachment *a = &c->attachment;
    if (!attachment_has_device(&c->cluster, a) ||
        attachment_refusal(&c->frontend, a) != NBD_REFUSAL_NO_VOLUME)
        return;

    uint64_t until_ms = clock_now_ms() + DEVICE_MISSING_MS + 2 * DISABLE_MS;
    while (attachment_has_device(&c->cluster, a) && clock_now_ms() < until_ms)
        clock_sleep_ms(100);
}

/* Asks the cluster about c->attachment, unless this command has done so already. */
static const struct record_check *check_record(struct attach_command *c)
{
    const struct attachment *a = &c->attachment;
    struct record_check *check = &c->check;
    if (attachment_is_same(a, &check->record) && a->token == check->record.token)
        return check;

    *check = (struct record_check){.record = *a, .token = TOKEN_UNKNOWN};
    check->name = attachment_check_name(&c->cluster, a, &check->why);
    if (check->name == NAME_UNKNOWN || c->arguments.foreground)
        return check;

    bool is_for_named_volume =
        check->name == NAME_CURRENT || strcmp(a->volume, c->arguments.volume) != 0;
    if (is_for_named_volume || attachment_has_device(&c->cluster, a))
        check->token = attachment_check_token(&c->frontend, a, FRONTEND_SYNC_MS);

    if (check->name == NAME_REUSED && check->token == TOKEN_UNKNOWN)
        await_end_of_deleted(c);
    return check;
}

/* Discards a record whose token has ended. Its file stays until there is a new token, because it
 * keeps the unit from attaching the volume. Returns 1 if the record is valid, 0 if not, or -1. */
static int check_token(struct attach_command *c, struct why *why)
{
    struct attachment *a = &c->attachment;
    struct socket_state state;
    enum token_state token = check_record(c)->token;
    c->is_confirmed = token == TOKEN_VALID;
    if (a->socket[0] ? token != TOKEN_ENDED : attachment_has_device(&c->cluster, a))
        return 1;

    /* The old attachment must have no user left. A user must never get a new token, because its
     * cache may be older than that token. */
    for (uint64_t until_ms = clock_now_ms() + DISABLE_MS;; clock_sleep_ms(50)) {
        if (attachment_sync(&c->frontend, a, &state, why) < 0)
            return -1;
        if (!state.clients && !attachment_has_device(&c->cluster, a))
            break;
        if (clock_now_ms() > until_ms)
            return why_set(why,
                           "this host was fenced from %s, and its old attachment is still in use; "
                           "unmount it or stop its user, and run %s first",
                           a->volume,
                           cluster_command(&c->cluster, "qbd detach --force %s", a->volume).s);
    }

    *a = (struct attachment){.id = a->id,
                             .snapshot = a->snapshot,
                             .is_guest = a->is_guest && !c->arguments.socket,
                             .index = c->arguments.socket ? ATTACHMENT_NO_DEVICE : a->index};
    TEXT_SET(a->volume, c->arguments.volume);
    return 0;
}

/* Detaches the volume that had the name before, unless it is in use. */
static int free_name(struct attach_command *c, struct why *why)
{
    struct attachment *a = &c->attachment;
    struct why cause;
    /* A flush that waits for the volume would keep the lock from all other commands. A snapshot
     * has nothing to flush. */
    if (c->check.token == TOKEN_UNKNOWN && uuid_is_zero(&a->snapshot) &&
        attachment_has_device(&c->cluster, a))
        return why_set(why,
                       "this host has attached an earlier volume under the name %s, which does not "
                       "answer; detach %s first",
                       a->volume, attachment_device(a).s);

    if (detach_attachment(&c->cluster, a, false, &cause) < 0)
        return why_set(
            why,
            "this host has attached an earlier volume under the name %s, and cannot detach it: %s",
            a->volume, cause.text);

    device_service_resume();
    fprintf(stderr, "qbd attach: detached the unused volume that had the name %s before\n",
            a->volume);
    return 0;
}

/* Refuses an attachment that has another tag. A program may fence its own attachment from another
 * host, so no other user may get its token. */
static int check_tag(struct attach_command *c, struct why *why)
{
    const struct attachment *a = &c->attachment;
    if (strcmp(a->tag, c->arguments.tag) == 0 || check_record(c)->token == TOKEN_ENDED)
        return 0;
    return why_set(why, "%s has attached %s on this host; stop that use, and run %s",
                   a->tag[0] ? a->tag : "a command without --tag", a->volume,
                   cluster_command(&c->cluster, "qbd detach %s", a->volume).s);
}

/*
 * Finds the record of the volume that has the name now. Returns 1, or 0 if the volume needs a new
 * attachment, or -1. The unit runs unattended, so it never takes a volume back after a fence, and
 * it continues with a volume that was only renamed.
 */
static int find_record(struct attach_command *c, struct why *why)
{
    struct attachment *a = &c->attachment;
    const char *name = c->arguments.volume;
    bool is_unit = c->arguments.foreground;
    int found = attachment_of_name(&c->cluster, name, a, why);
    if (found < 0 || (found && !needs_check(c, a)))
        return found;

    switch (found ? check_record(c)->name : NAME_CURRENT) {
    case NAME_CURRENT:
        break;
    case NAME_UNKNOWN:
        c->has_unconfirmed_name = true;
        return 1;
    case NAME_UNUSED:
        *why = c->check.why;
        return is_unit
                   ? 1
                   : why_append(why, "this host's attachment of that name is for a volume that was "
                                     "renamed or deleted, or that no longer admits this host");
    case NAME_REUSED:
        if (free_name(c, why) < 0)
            return -1;
        found = 0;
    }

    if (!found)
        found = attachment_of_volume(&c->cluster, name, a, why);
    if (found <= 0 || a->staged_at[0])
        return found;

    if (a->index != ATTACHMENT_NO_DEVICE && !attachment_has_device(&c->cluster, a))
        TEXT_SET(a->volume, name); /* A new device gets the present name. */
    if (check_tag(c, why) < 0)
        return -1;
    return is_unit ? 1 : check_token(c, why);
}

/* Applies --beside or --force to a recorded attachment, whose users keep their token. */
static int fence_others(struct attach_command *c, struct why *why)
{
    const char *beside = c->arguments.beside;
    struct attachment a = c->attachment;
    if (!beside && (!c->arguments.force || needs_token(c)))
        return 0;

    if (attachment_acquire(&c->cluster, &a, false, beside ? beside : c->cluster.host, why) < 0)
        return -1;

    if (a.token != c->attachment.token)
        return why_set(why,
                       "this host's attachment of %s has an older token; detach it, and run the "
                       "same command again",
                       a.volume);
    return 0;
}

/* The guest of a fenced host must not escape from the fence by migrating (H5). */
static int admit_target(struct attach_command *c, bool has_record, struct why *why)
{
    const struct attach_arguments *args = &c->arguments;
    if (!args->migrate_to)
        return 0;

    if (!has_record || !c->is_confirmed || c->attachment.shared)
        return why_set(
            why, "--migrate-to needs a working exclusive attachment of %s on this host; see %s",
            args->volume, cluster_command(&c->cluster, "qbd attach --list").s);
    return attachment_admit_target(&c->cluster, &c->attachment, args->migrate_to, why);
}

/* Refuses a volume that a second machine has too. After an interrupted migration both can write,
 * and either of them may run the guest. */
static int check_alone(struct attach_command *c, struct why *why)
{
    const struct attach_arguments *args = &c->arguments;
    const struct attachment *a = &c->attachment;
    char other[NAME_MAX_BYTES];

    bool expects_other_host = args->shared || args->force || args->beside || args->migrate_to;
    bool is_in_use_here = c->had_device || a->staged_at[0];
    if (expects_other_host || is_in_use_here)
        return 0;
    if (c->check.name == NAME_UNKNOWN || !attachment_find_second_host(&c->cluster, a, other))
        return 0;

    return why_set(why,
                   "%s is also attached to %s for a migration, and may be in use there; detach it "
                   "there, fence that host with --force, or migrate with --beside %s",
                   args->volume, other, other);
}

/* Continues this host's attachment of the volume or acquires a new one, and saves its record. The
 * caller holds the lock of the attachments. */
static int obtain_attachment(struct attach_command *c, struct why *why)
{
    const struct attach_arguments *args = &c->arguments;
    struct attachment *a = &c->attachment;

    int found = find_record(c, why);
    c->had_device = found > 0 && attachment_has_device(&c->cluster, a);
    c->had_mapping = c->had_device && mapping_find(a->index, NULL);

    if (found < 0 || (found && (check_tag(c, why) < 0 || check_existing(c, why) < 0)))
        return -1;

    /* The unit of a device that is in use must start, even if the key file is gone. */
    if (args->key_file && read_key(c, why) < 0 && !(c->had_mapping && args->foreground))
        return -1;
    if (check_alone(c, why) < 0 || (found && fence_others(c, why) < 0))
        return -1;
    if (admit_target(c, found, why) < 0)
        return -1;

    TEXT_SET(a->tag, args->tag);
    a->is_guest |= args->guest;
    a->is_encrypted |= args->key_file != NULL;

    if (c->had_device) {
        if (a->socket[0] && !changes_socket(args, a)) {
            (void)!attachment_save(&c->cluster, a, why); /* The record may lack its fallback. */
            return 0;
        }
        /* The front end will replace the socket, which it must not do during a resize. */
        if (device_service_pause(&c->cluster, a->index, why) < 0)
            return -1;
    } else if (!args->socket && choose_device(c, why) < 0) {
        return -1;
    }

    if (args->has_owner)
        a->owner = args->owner;
    if (args->has_fail_after)
        a->fail_after_s = args->fail_after_s;

    if (attachment_name_socket(&c->frontend, a, why) < 0 ||
        ((!found || needs_token(c)) && acquire(c, why) < 0))
        return -1;
    return attachment_save(&c->cluster, a, why);
}

static int check_driver(struct why *why)
{
    /* The kernel does not load this driver on demand. */
    struct why modprobe;
    int status = 0;
    if (geteuid() == 0 && access("/sys/module/nbd", F_OK) < 0)
        status = program_run((const char *[]){"modprobe", "nbd", NULL}, &modprobe);

    struct nbd_driver driver;
    int err = nbd_driver_open(&driver, why);
    if (err == -ENOENT && status < 0)
        return why_set(why, "the kernel's nbd driver is not loaded, and %s", modprobe.text);
    if (err == -ENOENT && status > 0)
        return why_set(why, "the kernel's nbd driver is not loaded, and %.400s; %s", modprobe.text,
                       distro_nbd_advice(distro_current()));
    if (err)
        return -1;
    nbd_driver_close(&driver);

    if (geteuid() != 0)
        return why_set(why, "attaching a device needs root (CAP_SYS_ADMIN)");
    return 0;
}

/* Without dmsetup, an encrypted volume could be opened, but never detached. */
static int check_encryption_programs(struct why *why)
{
    char path[PATH_MAX];
    return program_search("cryptsetup", path, why) < 0 ? -1 : program_search("dmsetup", path, why);
}

/* Changes nothing in the cluster unless this host can use the attachment. */
static int prepare(struct attach_command *c, struct why *why)
{
    if (!c->arguments.socket && check_driver(why) < 0)
        return -1;
    if (c->arguments.key_file && check_encryption_programs(why) < 0)
        return -1;

    outcome_if_interrupted("%s may be attached to this host. Run the same command again, or run %s",
                           c->arguments.volume,
                           shell_command("qbd detach %s", c->arguments.volume).s);

    /* The record is checked before the lock is taken. The units of a host that boots without its
     * cluster must not wait for each other's checks. */
    if (attachment_of_name(&c->cluster, c->arguments.volume, &c->attachment, why) == 1 &&
        needs_check(c, &c->attachment))
        check_record(c);

    int lock = attachment_lock(&c->cluster, why);
    if (lock < 0)
        return -1;
    int err = obtain_attachment(c, why);
    if (c->is_tentative)
        c->watch = attachment_watch(&c->cluster, &c->attachment);
    close(lock);
    return err;
}

/* Asks the volume's holder, through the attachment's socket, for the volume's present name. */
static int ask_volume(struct attach_command *c, struct nbd_export *ret, struct why *why)
{
    const struct attachment *a = &c->attachment;
    char address[ADDRESS_MAX_BYTES];
    struct socket_state state;
    struct why cause;
    unsigned timeout_ms = c->had_device ? BRIEF_MS : FRONTEND_HANDSHAKE_MS;
    uint64_t until_ms = c->had_device || c->arguments.socket ? 0 : clock_now_ms() + START_MS;
    int err;

    frontend_address(&c->frontend, a->socket, address);

    /* For a new device, it waits for a front end that is still starting. */
    while ((err = attachment_sync(&c->frontend, a, &state, &cause)) < 0 &&
           clock_now_ms() < until_ms)
        clock_sleep_ms(100);

    if (err || client_nbd_ask_name(address, timeout_ms, ret, &cause) < 0)
        return why_set(why, "cannot use %s: %s", a->volume, cause.text);
    return 0;
}

/* Without a manager, the volume's holder tells its name. The unit continues after a rename anyway,
 * and a device that exists must get its service back even while its volume is unreachable. */
static int confirm_name(struct attach_command *c, struct why *why)
{
    const struct attachment *a = &c->attachment;
    struct nbd_export export = {0};

    bool must_ask = !c->arguments.foreground && uuid_is_zero(&a->snapshot);
    if (must_ask && ask_volume(c, &export, why) < 0 && !c->had_device)
        return -1;

    if (!export.name[0])
        fprintf(stderr,
                "qbd attach: no manager answers, so %s means the volume that this host has "
                "attached under that name before\n",
                a->volume);
    else if (strcmp(export.name, a->volume) != 0)
        return why_set(why,
                       "the volume that this host has attached as %s was renamed to %s, and no "
                       "manager answers; run the same command again when one does",
                       a->volume, export.name);
    return 0;
}

/* Prints the socket's path once the volume can be reached through it. */
static int publish_socket(struct attach_command *c, struct why *why)
{
    struct nbd_export export;
    if (ask_volume(c, &export, why) < 0)
        return -1;

    /* nbd-client may connect a device to the socket before udev has applied its rules. */
    scheduler_remove_from_free_devices();

    /* Other clients need no service, and the status names a device that lacks it. */
    if (device_service_start_for_socket(&c->cluster, &c->attachment, why) < 0)
        fprintf(stderr, "qbd attach: %s\n", why->text);
    puts(frontend_path(&c->frontend, c->attachment.socket).s);
    return 0;
}

/* ---- the device ---- */

static void announce(const struct attach_command *c)
{
    daemon_tell_ready();
    puts(mapping_path(&c->attachment).s);
    outcome_flush_stdout();
}

/* The kernel reads the partition table at the first open. udev does that too, but only later. */
static void scan_partitions(const struct attachment *a)
{
    int fd = open(attachment_device(a).s, O_RDONLY | O_CLOEXEC);
    if (fd < 0)
        return;
    if (a->is_guest)
        nbd_device_remove_partitions(fd);
    close(fd);
}

/* The kernel keeps the flag of blockdev --setro from the number's previous user. An encrypted
 * mapping would inherit it. */
static void clear_read_only(const struct attachment *a)
{
    int fd = open(attachment_device(a).s, O_RDONLY | O_CLOEXEC);
    if (fd < 0)
        return;
    ioctl(fd, BLKROSET, &(int){0});
    close(fd);
}

/* Unlocks an encrypted device, and then prints the path of the device. */
static int publish_device(struct attach_command *c)
{
    /* The unit of a volume that is already open starts even if the key no longer fits. */
    bool is_open = c->had_mapping && c->arguments.foreground;
    if (is_open)
        announce(c);

    bool is_new = !c->had_device && !c->attachment.staged_at[0];
    if (is_new)
        clear_read_only(&c->attachment);

    enum luks_result result = c->arguments.key_file ? unlock(c) : LUKS_OPEN;
    if (is_open && result != LUKS_OPEN)
        log_error("%s stays open, but %s may not open it at the next boot: %s",
                  c->attachment.volume, c->arguments.key_file, c->unlock_failure.text);
    if (is_open)
        return 0;

    c->unlocking = result;
    if (result != LUKS_OPEN)
        return -1;

    if (is_new)
        scan_partitions(&c->attachment);
    announce(c);
    return 0;
}

static int attach_device(struct attach_command *c, struct why *why)
{
    log_open("qbd attach", c->arguments.foreground ? LOG_INFO : LOG_WARNING);
    if (device_connect(&c->cluster, &c->frontend, &c->attachment, why) < 0)
        return -1;

    c->is_tentative = false;
    file_close(&c->watch);
    c->watch = -1;

    if (device_service_await(&c->cluster, &c->attachment, why) < 0 || publish_device(c) < 0)
        return -1;
    return c->arguments.foreground ? device_await_end(&c->cluster, &c->attachment, why) : 0;
}

static int attach(struct attach_command *c, struct why *why)
{
    if (cluster_open(&c->cluster, &c->arguments.cluster, why) < 0 ||
        frontend_find(&c->cluster, &c->frontend, why) < 0)
        return -1;

    if (c->arguments.list)
        return attach_list(&c->cluster, &c->frontend, c->arguments.json, why);

    if (prepare(c, why) < 0 || (c->has_unconfirmed_name && confirm_name(c, why) < 0))
        return -1;
    return c->arguments.socket ? publish_socket(c, why) : attach_device(c, why);
}

/* Returns true if the unit was fenced, or stopped by qbd detach while it waited for the volume. If
 * it started again, it would take the volume as soon as the record is gone. */
static bool has_lost_attachment(const struct attach_command *c)
{
    return device_was_interrupted() ||
           (c->attachment.socket[0] &&
            nbd_refusal_ends_attachment(attachment_refusal(&c->frontend, &c->attachment)));
}

/* A failed command releases the attachment that it has acquired, so that other hosts can attach the
 * volume. If another command has continued the attachment, that would fence its users. */
static int release_unless_continued(struct attach_command *c, struct why *why)
{
    FILE_FD lock __attribute__((unused)) = attachment_lock(&c->cluster, why);
    if (attachment_was_saved_since(c->watch))
        return why_set(why,
                       "Another command has continued the attachment, so %s may still be attached "
                       "to this host; see qbd attach --list",
                       c->attachment.volume);
    return attachment_release(&c->cluster, &c->attachment, why);
}

int command_attach(int argc, char **argv)
{
    static struct attach_command c = {.watch = -1};
    c.arguments = (struct attach_arguments){.index = ATTACHMENT_NO_DEVICE, .tag = ""};
    struct why why, second;
    parse_command_line(&c.arguments, argc, argv);

    int err = attach(&c, &why);
    if (c.unlocking != LUKS_OPEN)
        err = abandon(&c, &why);

    if (err && c.is_tentative && release_unless_continued(&c, &second) < 0) {
        struct why first = why;
        why_set(&why, "%s. %s", first.text, second.text);
    }

    int status = command_end("qbd attach", err, &why);
    bool is_over = err && c.arguments.foreground && has_lost_attachment(&c);
    return c.unlocking == LUKS_REFUSED || is_over ? EXIT_FINAL : status;
}
