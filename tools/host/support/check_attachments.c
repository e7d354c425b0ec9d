/* SPDX-License-Identifier: Apache-2.0 */
/* Checks each attachment of this host, and that the host leaves the disks of guests alone. */
#include <regex.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#include "base/process/shell.h"
#include "base/util/json.h"
#include "tools/device/link.h"
#include "tools/host/attach/attach_list.h"
#include "tools/host/support/checks.h"
#include "tools/host/support/subtask.h"

#define LVM_CONFIG_BYTES 8192u
#define UDEV_RULES "udev/rules.d/59-qbd.rules"

/* The states of qbd attach --list. */
static const struct verdict {
    const char *state;
    enum severity level;
    const char *text, *advice;
} verdicts[] = {
    {"connected", SEVERITY_OK, "is connected", ""},
    {"no-client", SEVERITY_OK, "has no client", ""},
    {"fenced", SEVERITY_ERROR, "is fenced, so this host can no longer use it",
     "Unmount it or stop its user. Then run `qbd detach` for it, or attach it again."},
    {"waiting", SEVERITY_ERROR, "is stuck, because its requests get no answer",
     "See `qbd status` and the paths of this host. `qbd detach --force` fails the requests."},
    {"refused", SEVERITY_WARNING, "has refused its last client",
     "Run the same `qbd attach` command again, which prints the reason."},
    {"no-socket", SEVERITY_ERROR, "is not served by this host's front end",
     "Start the front end, or see its log."},
    {"no-agent", SEVERITY_ERROR,
     "is not kept connected, so it will hang when the front end restarts",
     "Run the same `qbd attach` command again, which starts the service qbd-devices."},
    {"no-device", SEVERITY_WARNING, "is attached to this host, but has no device",
     "Attach it again, or run `qbd detach` for it, so that other hosts can attach it."},
    {"locked", SEVERITY_WARNING, "is encrypted and not open", "Attach it with --key-file again."},
    {"incomplete", SEVERITY_WARNING, "is only partly detached", "Run `qbd detach` for it again."},
};

static void report(json_t *row)
{
    struct topic t = {"attachment", json_text_or(row, "volume", "")};
    const char *swap = json_text_or(row, "swap", NULL),
               *state = json_is_true(json_object_get(row, "fenced"))
                            ? "fenced"
                            : json_text_or(row, "state", "");
    bool is_for_pods = json_is_true(json_object_get(row, "csi"));
    struct why advice;

    for (const struct verdict *v = verdicts; v < verdicts + ARRAY_LEN(verdicts); v++) {
        if (strcmp(v->state, state) == 0)
            finding_add(t, v->level,
                        is_for_pods && v->level != SEVERITY_OK
                            ? "See `qbd status`, and the log of the node plugin of qbd-csi."
                            : v->advice,
                        "the volume %s (%s) %s", t.subject, json_text_or(row, "path", ""), v->text);
    }

    const char *unkept =
        json_string_value(json_array_get(json_object_get(row, "unkept_devices"), 0));
    if (unkept)
        finding_add(t, SEVERITY_WARNING,
                    "Run `qbd cluster start`. If that does not help, connect the device again "
                    "without `-C` and `-nonetlink`.",
                    "the device service does not keep %s, which seems to use the volume %s, so it "
                    "fails when the front end restarts",
                    unkept, t.subject);

    const char *failed =
        json_string_value(json_array_get(json_object_get(row, "failed_devices"), 0));
    if (failed)
        finding_add(t, SEVERITY_WARNING, "Unmount it, and connect it again.",
                    "%s has lost the volume %s, and returns I/O errors", failed, t.subject);

    if (!swap)
        return;
    why_set(&advice, "Run `%s`, remove it from /etc/fstab, and swap to a local disk.",
            shell_command("swapoff %s", swap).s);
    finding_add(
        t, SEVERITY_ERROR, advice.text,
        "the volume %s is used as swap, which can freeze this host, because a write to a volume "
        "needs memory",
        t.subject);
}

/* ---- the disks of guests ---- */

/* Returns 'a' if LVM's filter accepts the path, 'r' if it rejects it, or 0. The elements look like
 * "r|^/dev/nbd|", and the first one that matches decides. */
static char filter_action(json_t *filter, const char *path)
{
    json_t *element;
    size_t i;
    json_array_foreach(filter, i, element) {
        const char *text = json_string_value(element);
        char pattern[PATH_MAX];
        regex_t r;
        if (json_string_length(element) < 3)
            continue;

        snprintf(pattern, sizeof pattern, "%.*s", (int)strlen(text) - 3, text + 2);
        if (regcomp(&r, pattern, REG_EXTENDED | REG_NOSUB) != 0)
            continue;
        bool matches = regexec(&r, path, 0, NULL, 0) == 0;
        regfree(&r);
        if (matches)
            return text[0];
    }
    return 0;
}

/* LVM ignores a device if a filter rejects one of its names and accepts none. */
static bool filter_hides(const char *config, const char *setting, json_t *row)
{
    char link[PATH_MAX];
    const char *at = strstr(config, setting);
    json_auto_t *value =
        at ? json_loads(at + strlen(setting), JSON_DISABLE_EOF_CHECK | JSON_DECODE_ANY, NULL)
           : NULL;
    json_auto_t *filter = json_is_string(value) ? json_pack("[O]", value) : json_incref(value);

    snprintf(link, sizeof link, LINK_DIR "/%s", json_text_or(row, "volume", ""));
    char first = filter_action(filter, json_text_or(row, "path", "")),
         second = filter_action(filter, link);
    return first != 'a' && second != 'a' && (first || second);
}

/* Returns false if LVM is not installed, or uses only the devices that it lists. */
static bool read_lvm_config(char config[LVM_CONFIG_BYTES])
{
    const char *argv[] = {"lvmconfig", "--typeconfig", "full", "devices", NULL};
    struct subtask t;
    subtask_start(&t, subtask_execute, argv);
    int err = subtask_finish(&t, UINT64_MAX); /* The whole check has a time limit. */
    snprintf(config, LVM_CONFIG_BYTES, "%s", t.output);
    free(t.output);

    return !err && config[0] &&
           !(strstr(config, "use_devicesfile=1") &&
             access("/etc/lvm/devices/system.devices", F_OK) == 0);
}

static bool has_udev_rules(void)
{
    return access("/lib/" UDEV_RULES, F_OK) == 0 || access("/usr/lib/" UDEV_RULES, F_OK) == 0 ||
           access("/usr/local/lib/" UDEV_RULES, F_OK) == 0 || access("/etc/" UDEV_RULES, F_OK) == 0;
}

/* udev and LVM of this host must not activate the contents of a disk that a guest uses. */
static void check_guests(json_t *guests)
{
    struct topic t = {"guests", ""};
    char config[LVM_CONFIG_BYTES];
    json_t *row;
    size_t i;

    if (access("/run/udev/control", F_OK) == 0 && !has_udev_rules())
        finding_add(t, SEVERITY_WARNING, "Install the qbd package, or copy that file from it.",
                    "udev may activate the contents of guests' disks, because /lib/" UDEV_RULES
                    " is missing");

    if (!read_lvm_config(config))
        return;
    json_array_foreach(guests, i, row) {
        if (filter_hides(config, "\tglobal_filter=", row) || filter_hides(config, "\tfilter=", row))
            continue;
        finding_add(
            t, SEVERITY_WARNING,
            "Add \"r|^/dev/nbd|\" and \"r|^/dev/mapper/qbd-|\" to global_filter in "
            "/etc/lvm/lvm.conf. If this "
            "host has its own LVM on a volume, put \"a|^/dev/qbd/VOLUME$|\" before them.",
            "LVM commands on this host, such as vgchange -ay, look inside the guest's disk %s",
            json_text_or(row, "volume", ""));
        return;
    }
    finding_ok(t, "LVM on this host ignores the disks of guests");
}

void doctor_check_attachments(const struct examination *e, const char *subject)
{
    json_auto_t *rows = json_array(), *guests = json_array();
    json_t *row;
    struct host_frontend f;
    struct why why;
    size_t i;
    if (frontend_find(e->cluster, &f, &why) < 0)
        return; /* doctor_check_frontend() reports that. */

    if (attach_list_collect(e->cluster, &f, e->step_ms, rows, &why) < 0)
        finding_add((struct topic){"attachment", ""}, SEVERITY_WARNING,
                    geteuid() ? "Run the command as root."
                              : "Remove the file, and attach its volume again.",
                    "an attachment was not checked: %s", why.text);

    json_array_foreach(rows, i, row) {
        report(row);
        if (json_is_true(json_object_get(row, "guest")))
            json_array_append(guests, row);
    }

    if (json_array_size(guests) > 0)
        check_guests(guests);
}
