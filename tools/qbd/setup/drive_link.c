/* SPDX-License-Identifier: Apache-2.0 */
/* See drive_link.h. */
#include "tools/qbd/setup/drive_link.h"

#include <stdlib.h>
#include <sys/sysmacros.h>
#include <unistd.h>

#include "base/util/text.h"
#include "tools/device/disk_user.h"
#include "tools/lib/common/program.h"
#include "tools/qbd/setup/host.h"

#define UDEV_DATABASE "/run/udev/data"
#define RULES_DIR "/etc/udev/rules.d"
/* The rules that make the stable names come earlier. */
#define RULES_FILE "90-qbd-drive-%s.rules"
/* Neither udev's patterns nor the shell give these characters a meaning. */
#define PLAIN "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789#+-.:=@_/"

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

/* udev cannot read a suspended logical volume, or a multipath device after the failure of a path.
 * It then keeps only the properties that its own links need, and may drop ID_FS_TYPE and
 * ID_FS_UUID. The rule makes the same test, because systemd unmounts a drive that loses its link.
 */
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
        /* A path of a multipath device is no copy. */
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

/* The best name has the rank 1. A name that depends on the contents, such as by-partuuid, has 0. */
static unsigned rank_of(const char *name)
{
    static const struct {
        const char *prefix;
        unsigned rank;
    } kinds[] = {
        {"disk/by-id/dm-uuid-", 1}, {"disk/by-id/md-uuid-", 1},  {"zvol/", 1},
        {"disk/by-id/wwn-", 2},     {"disk/by-id/nvme-eui.", 2}, {"disk/by-id/dm-name-", 4},
        {"disk/by-id/md-name-", 0}, {"disk/by-id/lvm-pv-", 0},   {"disk/by-id/", 3},
        {"disk/by-path/", 5},
    };
    if (name[strspn(name, PLAIN)] || strstr(name, "-part/by-"))
        return 0;
    for (size_t i = 0; i < ARRAY_LEN(kinds); i++)
        if (strncmp(name, kinds[i].prefix, strlen(kinds[i].prefix)) == 0)
            return kinds[i].rank;
    return 0;
}

/* Returns a link of the device without "/dev/", or "". */
static struct stable_name choose_name(dev_t device)
{
    struct stable_name best = {""};
    struct record r;
    char *rest;
    read_record(device, &r);
    for (char *line = strtok_r(r.s, "\n", &rest); line; line = strtok_r(NULL, "\n", &rest)) {
        const char *name = strncmp(line, "S:", 2) == 0 ? line + 2 : "";
        unsigned rank = strlen(name) < sizeof best.s ? rank_of(name) : 0;
        if (rank && (!best.s[0] || rank < rank_of(best.s)) && !is_name_of_another(name, device))
            TEXT_SET(best.s, name);
    }
    return best;
}

/* Returns the name of the drive below an open LUKS device, or "". */
static struct stable_name choose_name_below(dev_t device)
{
    char text[32];
    FILE_WALK w = file_walk("/sys/dev/block/%u:%u/slaves", major(device), minor(device));
    bool found = file_walk_next(&w) && file_read_text(text, sizeof text, "%s/dev", w.path);
    return found ? choose_name(parse_device(text)) : (struct stable_name){""};
}

struct drive_rule drive_link_rule(const char *uuid, dev_t device)
{
    struct drive_rule rule = {""};
    struct stable_name name = choose_name(device);
    char condition[400] = "";
    if (!name.s[0])
        return rule;
    /* The name of a LUKS device comes from its header, which a copy has too. */
    if (strstr(name.s, "/dm-uuid-CRYPT-")) {
        struct stable_name below = choose_name_below(device);
        if (!below.s[0])
            return rule;
        snprintf(condition, sizeof condition,
                 "  PROGRAM=\"/bin/sh -c 'test /dev/%s -ef /dev/$$(ls /sys%%p/slaves)'\", \\\n",
                 below.s);
    }
    snprintf(
        rule.s, sizeof rule.s,
        "# qbd has written this rule. /etc/fstab names the link, which no copy gets.\n"
        "SUBSYSTEM==\"block\", ENV{ID_FS_TYPE}==\"|ext4\", ENV{ID_FS_UUID_ENC}==\"%.36s\", \\\n"
        "  SYMLINK==\"%s\", \\\n%s  SYMLINK+=\"" DRIVE_LINK_DIR "/%.36s\"\n",
        uuid, name.s, condition, uuid);
    return rule;
}

/* ---- the rule ---- */

/* udev does not watch every kind of device, so it may not know the file system yet. */
static int update_record(const char *node, struct why *why)
{
    const char *argv[] = {"timeout", "60", "udevadm", "trigger", "--settle", node, NULL};
    return program_run(argv, why);
}

int drive_link_add(const char *uuid, const char *node, struct why *why)
{
    char file[80];
    dev_t linked[2];
    if (access("/run/udev/control", F_OK) < 0)
        return 0;
    (void)!update_record(node, why);
    struct drive_rule rule = drive_link_rule(uuid, disk_at(node));
    if (!rule.s[0])
        return 0;
    snprintf(file, sizeof file, RULES_FILE, uuid);
    if (host_make_dir(RULES_DIR, 0755, why) < 0)
        return -1;
    int err = file_replace(RULES_DIR, file, 0644, "%s", rule.s);
    if (err)
        return why_set(why, "cannot write " RULES_DIR "/%s: %s", file, strerror(-err));
    if (program_run((const char *[]){"udevadm", "control", "--reload", NULL}, why) != 0 ||
        update_record(node, why) != 0)
        return -1;
    if (drive_link_find(uuid, true, linked) < 1)
        return why_set(why, "udev has not applied " RULES_DIR "/%s; see udevadm test %s", file,
                       node);
    return 1;
}

void drive_link_remove(const char *uuid)
{
    char path[128];
    snprintf(path, sizeof path, RULES_DIR "/" RULES_FILE, uuid);
    unlink(path);
}
