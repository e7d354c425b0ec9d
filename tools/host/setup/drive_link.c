/* SPDX-License-Identifier: Apache-2.0 */
/* See drive_link.h. */
#include "tools/host/setup/drive_link.h"

#include <stdarg.h>
#include <stdlib.h>
#include <sys/sysmacros.h>
#include <unistd.h>

#include "base/process/shell.h"
#include "base/util/text.h"
#include "tools/device/disk_user.h"
#include "tools/lib/common/program.h"
#include "tools/host/setup/host.h"

#define UDEV_DATABASE "/run/udev/data"
#define RULES_DIR "/etc/udev/rules.d"
/* The rules that make the stable names come earlier. */
#define RULES_FILE "90-qbd-drive-%s.rules"
/* This comment begins the part of a rule that a stored rule may lack. */
#define IDENTITIES_COMMENT "# These rules recognize the drive after a change of that name.\n"
/* Neither udev's patterns nor the shell give these characters a meaning. */
#define PLAIN "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789#+-.:=@_/"

/* In the program of a rule, this is the path of the drive below an open LUKS device. */
#define DEVICE_BELOW "/dev/$$(ls /sys%%p/slaves)"

/* ---- udev's database ---- */

/* Each line is between two newlines. "S:" begins a link, and "E:" a property. */
struct record {
    char s[16384];
};

static void read_record(dev_t device, struct record *ret)
{
    ret->s[0] = '\n';
    file_read_text(ret->s + 1, sizeof ret->s - 2, UDEV_DATABASE "/b%u:%u", major(device),
                   minor(device));
    memcpy(ret->s + strlen(ret->s), "\n", 2);
}

static bool has_line(const struct record *r, const char *start, const char *rest)
{
    char line[512];
    snprintf(line, sizeof line, "\n%s%s\n", start, rest);
    return strstr(r->s, line);
}

/* Returns true if the device has this ext4 file system. udev cannot read a suspended logical
 * volume, or a multipath device after the failure of a path. It then keeps only the properties that
 * its own links need, and may drop ID_FS_TYPE and ID_FS_UUID. The rule makes the same test, because
 * systemd unmounts a drive that loses its link. */
static bool has_file_system(const struct record *r, const char *uuid)
{
    return has_line(r, "E:ID_FS_UUID_ENC=", uuid) &&
           (has_line(r, "E:ID_FS_TYPE=", "ext4") || !strstr(r->s, "\nE:ID_FS_TYPE="));
}

static dev_t parse_device(const char *text)
{
    char *end;
    unsigned long first = strtoul(text, &end, 10);
    return *end == ':' ? makedev(first, strtoul(end + 1, NULL, 10)) : 0;
}

/* Returns the next block device of a walk through the database, or 0. */
static dev_t next_record(struct file_walk *w, struct record *ret)
{
    while (file_walk_next(w)) {
        dev_t device = w->name[0] == 'b' ? parse_device(w->name + 1) : 0;
        if (device) {
            read_record(device, ret);
            return device;
        }
    }
    return 0;
}

int drive_link_find(const char *uuid, bool needs_link, dev_t ret[2])
{
    struct record r;
    int n = 0;
    FILE_WALK w = file_walk(UDEV_DATABASE);
    for (dev_t device; n < 2 && (device = next_record(&w, &r));) {
        if (!has_file_system(&r, uuid) ||
            (needs_link && !has_line(&r, "S:" DRIVE_LINK_DIR "/", uuid)))
            continue;

        /* A device with a holder, such as one path of a multipath device, is no copy. */
        FILE_WALK holders = file_walk("/sys/dev/block/%s/holders", w.name + 1);
        if (holders.dir && !file_walk_next(&holders))
            ret[n++] = device;
    }

    return access(UDEV_DATABASE, R_OK) == 0 ? n : -1;
}

/* ---- stable names ---- */

struct stable_name {
    char s[256];
};

/* Some adapters give all their drives the same serial number. */
static bool is_name_of_another(const char *name, dev_t own)
{
    struct record r;
    FILE_WALK w = file_walk(UDEV_DATABASE);
    for (dev_t device; (device = next_record(&w, &r));)
        if (device != own && has_line(&r, "S:", name))
            return true;
    return false;
}

#define RANK_LOGICAL_DEVICE 1u

/* The best name has the rank 1. A name that depends on the contents, such as by-partuuid, has 0. */
static unsigned rank_of(const char *name)
{
    static const struct {
        const char *prefix;
        unsigned rank;
    } kinds[] = {
        {"disk/by-id/dm-uuid-", RANK_LOGICAL_DEVICE},
        {"disk/by-id/md-uuid-", RANK_LOGICAL_DEVICE},
        {"zvol/", RANK_LOGICAL_DEVICE},
        {"disk/by-id/wwn-", 2},
        {"disk/by-id/nvme-eui.", 2},
        {"disk/by-id/dm-name-", 4},
        {"disk/by-id/md-name-", 0},
        {"disk/by-id/lvm-pv-", 0},
        {"disk/by-id/", 3},
        {"disk/by-path/", 5},
    };

    if (name[strspn(name, PLAIN)] || strstr(name, "-part/by-"))
        return 0;
    for (size_t i = 0; i < ARRAY_LEN(kinds); i++)
        if (strncmp(name, kinds[i].prefix, strlen(kinds[i].prefix)) == 0)
            return kinds[i].rank;
    return 0;
}

/* Returns the best link of the device that no other device has, without "/dev/", or "". */
static struct stable_name choose_name(dev_t device)
{
    struct stable_name best = {""};
    struct record r;
    char *rest;
    read_record(device, &r);

    for (char *line = strtok_r(r.s, "\n", &rest); line; line = strtok_r(NULL, "\n", &rest)) {
        const char *name = strncmp(line, "S:", 2) == 0 ? line + 2 : "";
        unsigned rank = strlen(name) < sizeof best.s ? rank_of(name) : 0;

        bool is_better = rank && (!best.s[0] || rank < rank_of(best.s));
        if (is_better && !is_name_of_another(name, device))
            TEXT_SET(best.s, name);
    }
    return best;
}

/* ---- identities ---- */

/* A new kernel or udev can change a name, because the names also depend on the model and on the
 * driver. An identity is the drive's own number, in one of these properties. */
static const char *const wwn_keys[] = {"ID_WWN_WITH_EXTENSION", "ID_WWN", NULL};
static const char *const serial_keys[] = {"ID_SERIAL_SHORT", "ID_SERIAL", NULL};
/* Linux makes up a WWN with this prefix for an NVMe drive whose own one it does not trust. */
#define MADE_UP_WWN "nvme."
/* The partitions, NVMe namespaces and USB units of one drive share its numbers. */
static const char *const part_keys[] = {"ID_PART_ENTRY_NUMBER", "ID_NSID", "ID_INSTANCE"};

/* A device has an identity if it has all of its properties. */
struct identity {
    unsigned n;
    struct property {
        const char *key;
        char value[256];
    } property[1 + ARRAY_LEN(part_keys)];
};

/* Copies a property from the record to the identity. Returns false if it has no usable value. */
static bool add_property(struct identity *id, const struct record *r, const char *key)
{
    struct property *p = &id->property[id->n];
    char start[64];
    snprintf(start, sizeof start, "\nE:%s=", key);
    const char *line = strstr(r->s, start);
    if (!line)
        return false;

    const char *value = line + strlen(start);
    size_t len = strcspn(value, "\n");
    if (len >= sizeof p->value)
        return false;

    p->key = key;
    snprintf(p->value, sizeof p->value, "%.*s", (int)len, value);
    if (!strpbrk(p->value, PLAIN))
        return false;

    id->n++;
    return true;
}

static bool has_identity(const struct record *r, const struct identity *id)
{
    for (const struct property *p = id->property; p < id->property + id->n; p++) {
        char start[64];
        snprintf(start, sizeof start, "E:%s=", p->key);
        if (!has_line(r, start, p->value))
            return false;
    }
    return true;
}

static bool is_identity_of_another(const struct identity *id, dev_t own)
{
    struct record r;
    FILE_WALK w = file_walk(UDEV_DATABASE);
    for (dev_t device; (device = next_record(&w, &r));)
        if (device != own && has_identity(&r, id))
            return true;
    return false;
}

/* Uses the first of `keys` that the device has. Returns false without a unique identity. */
static bool find_identity(dev_t device, const char *const *keys, struct identity *ret)
{
    struct identity id = {0};
    struct record r;
    read_record(device, &r);

    while (*keys && !add_property(&id, &r, *keys))
        keys++;
    if (id.n == 0)
        return false;

    for (size_t i = 0; i < ARRAY_LEN(part_keys); i++)
        add_property(&id, &r, part_keys[i]);
    if (is_identity_of_another(&id, device))
        return false;

    *ret = id;
    return true;
}

/* ---- the text of a rule ---- */

/* The drive whose name and identities a rule tests. */
struct subject {
    dev_t device;
    struct stable_name name; /* It is "" if there is no such drive. */
    struct stable_name luks; /* The name of the LUKS device on top of it, or "". */
};

/* The name of a LUKS device comes from its header, which a copy has too. The subject is then the
 * drive below it. */
static struct subject find_subject(dev_t device)
{
    struct stable_name name = choose_name(device);
    if (!strstr(name.s, "/dm-uuid-CRYPT-"))
        return (struct subject){.device = device, .name = name};

    char text[32];
    FILE_WALK w = file_walk("/sys/dev/block/%u:%u/slaves", major(device), minor(device));
    if (!file_walk_next(&w) || !file_read_text(text, sizeof text, "%s/dev", w.path))
        return (struct subject){0};

    dev_t below = parse_device(text);
    return (struct subject){.device = below, .name = choose_name(below), .luks = name};
}

PRINTF_LIKE(2, 3) static void append(struct drive_rule *rule, const char *format, ...)
{
    size_t used = strlen(rule->s);
    va_list args;
    va_start(args, format);
    int n = vsnprintf(rule->s + used, sizeof rule->s - used, format, args);
    va_end(args);
    assert(n >= 0 && (size_t)n < sizeof rule->s - used);
}

/* Appends a value as a pattern, with `wildcard` in place of each special character. */
static void append_pattern(struct drive_rule *rule, const char *value, char wildcard)
{
    for (const char *c = value; *c; c++)
        append(rule, "%c", strchr(PLAIN, *c) ? *c : wildcard);
}

static void begin_alternative(struct drive_rule *rule, const char *uuid, const struct subject *s)
{
    append(rule,
           "SUBSYSTEM==\"block\", ENV{ID_FS_TYPE}==\"|ext4\", ENV{ID_FS_UUID_ENC}==\"%.36s\", \\\n",
           uuid);
    if (s->luks.s[0])
        append(rule, "  SYMLINK==\"%s\", \\\n", s->luks.s);
}

static void end_alternative(struct drive_rule *rule, const char *uuid)
{
    append(rule, "  SYMLINK+=\"" DRIVE_LINK_DIR "/%.36s\"\n", uuid);
}

static void require_name(struct drive_rule *rule, const struct subject *s)
{
    if (s->luks.s[0])
        append(rule, "  PROGRAM=\"/bin/sh -c 'test /dev/%s -ef " DEVICE_BELOW "'\", \\\n",
               s->name.s);
    else
        append(rule, "  SYMLINK==\"%s\", \\\n", s->name.s);
}

static void require_own_identity(struct drive_rule *rule, const struct identity *id)
{
    for (const struct property *p = id->property; p < id->property + id->n; p++) {
        append(rule, "  ENV{%s}==\"", p->key);
        append_pattern(rule, p->value, '?');
        append(rule, "\", \\\n");
    }
}

/* A rule cannot test the properties of another device, so a program counts those that match. */
static void require_identity_below(struct drive_rule *rule, const struct identity *id)
{
    append(rule, "  PROGRAM=\"/bin/sh -c 'udevadm info -q property " DEVICE_BELOW " | grep -cx");
    for (const struct property *p = id->property; p < id->property + id->n; p++) {
        append(rule, " -e %s=", p->key);
        append_pattern(rule, p->value, '.');
    }
    append(rule, "'\", RESULT==\"%u\", \\\n", id->n);
}

/* A serial number may belong to a slot or a controller, so a copy can have it too. Only a device
 * that shows no WWN of its own can be the original then. */
static void forbid_other_wwn(struct drive_rule *rule, const struct subject *s)
{
    struct identity wwn;
    bool has_own_wwn = find_identity(s->device, wwn_keys, &wwn) &&
                       strncmp(wwn.property[0].value, MADE_UP_WWN, strlen(MADE_UP_WWN)) != 0;
    if (!has_own_wwn)
        return;

    if (s->luks.s[0])
        append(rule, "  PROGRAM=\"/bin/sh -c '! udevadm info -q property " DEVICE_BELOW
                     " | grep ^ID_WWN= | grep -qv =" MADE_UP_WWN "'\", \\\n");
    else
        append(rule, "  ENV{ID_WWN}==\"|" MADE_UP_WWN "*\", \\\n");
}

/* Appends one alternative for the WWN and one for the serial number, if the drive has them. */
static void append_identities(struct drive_rule *rule, const char *uuid, const struct subject *s)
{
    const char *const *const kinds[] = {wwn_keys, serial_keys};

    /* A logical device needs no alternative, because its UUID never changes. Its WWN and serial
     * number would be those of a drive below it. */
    if (rank_of(s->name.s) == RANK_LOGICAL_DEVICE)
        return;

    for (size_t i = 0; i < ARRAY_LEN(kinds); i++) {
        struct identity id;
        if (!find_identity(s->device, kinds[i], &id))
            continue;
        if (!strstr(rule->s, IDENTITIES_COMMENT))
            append(rule, IDENTITIES_COMMENT);

        begin_alternative(rule, uuid, s);
        if (s->luks.s[0])
            require_identity_below(rule, &id);
        else
            require_own_identity(rule, &id);
        if (kinds[i] == serial_keys)
            forbid_other_wwn(rule, s);
        end_alternative(rule, uuid);
    }
}

struct drive_rule drive_link_rule(const char *uuid, dev_t device)
{
    struct drive_rule rule = {""};
    struct subject s = find_subject(device);
    if (!s.name.s[0])
        return rule;

    append(&rule, "# qbd has written this rule. /etc/fstab names the link, which no copy gets.\n");
    begin_alternative(&rule, uuid, &s);
    require_name(&rule, &s);
    end_alternative(&rule, uuid);

    append_identities(&rule, uuid, &s);
    return rule;
}

/* ---- the rule ---- */

/* udev does not watch every kind of device, so it may not know the file system yet. */
static int update_record(const char *node, struct why *why)
{
    const char *argv[] = {"timeout", "60", "udevadm", "trigger", "--settle", node, NULL};
    return program_run(argv, why);
}

static int write_rule(const char *uuid, const char *text, const char *more, struct why *why)
{
    char file[80];
    snprintf(file, sizeof file, RULES_FILE, uuid);
    if (host_make_dir(RULES_DIR, 0755, why) < 0)
        return -1;

    int err = file_replace(RULES_DIR, file, 0644, "%s%s", text, more);
    return err ? why_set(why, "cannot write " RULES_DIR "/%s: %s", file, strerror(-err)) : 0;
}

int drive_link_add(const char *uuid, const char *node, struct why *why)
{
    dev_t linked[2];
    if (access("/run/udev/control", F_OK) < 0)
        return 0;

    (void)!update_record(node, why);
    struct drive_rule rule = drive_link_rule(uuid, disk_at(node));
    if (!rule.s[0])
        return 0;
    if (write_rule(uuid, rule.s, "", why) < 0)
        return -1;

    /* The second event makes udev apply the new rule to the device. */
    if (program_run((const char *[]){"udevadm", "control", "--reload", NULL}, why) != 0 ||
        update_record(node, why) != 0)
        return -1;
    if (drive_link_find(uuid, true, linked) < 1)
        return why_set(why, "udev has not applied " RULES_DIR "/" RULES_FILE "; see %s", uuid,
                       shell_command("udevadm test %s", node).s);
    return 1;
}

int drive_link_complete(const char *uuid, struct why *why)
{
    struct drive_rule old, added = {""};
    dev_t linked[2];
    if (!file_read_text(old.s, sizeof old.s, RULES_DIR "/" RULES_FILE, uuid))
        return 0;

    /* A rule names the port if other drives had the same numbers. They may be away now. */
    bool names_port = strstr(old.s, "disk/by-path/");
    if (names_port || strstr(old.s, IDENTITIES_COMMENT))
        return 0;

    /* Only the link says which device is the original. */
    if (drive_link_find(uuid, true, linked) != 1)
        return 0;

    struct subject s = find_subject(linked[0]);
    append(&added, "\n");
    if (s.name.s[0])
        append_identities(&added, uuid, &s);

    /* udev reads a changed rule before its next event. */
    return strstr(added.s, IDENTITIES_COMMENT) ? write_rule(uuid, old.s, added.s, why) : 0;
}

void drive_link_remove(const char *uuid)
{
    char path[128];
    snprintf(path, sizeof path, RULES_DIR "/" RULES_FILE, uuid);
    unlink(path);
}
