/* SPDX-License-Identifier: Apache-2.0 */
/* See system_check.h. */
#include "tools/host/joining/system_check.h"

#include <unistd.h>

#include "base/util/file.h"
#include "tools/lib/common/distro.h"
#include "tools/lib/common/program.h"
#include "tools/host/setup/firewall.h"

/* The packages of qbd depend on these programs, but the archive cannot. */
static const struct helper {
    const char *program, *purpose;
} helpers[] = {
    {"mkfs.ext4", "to format a drive"},
    {"mount", "to mount a drive"},
    {"modprobe", "to load the nbd driver"},
    {"cryptsetup", "to open an encrypted volume"},
    {"dmsetup", "to close an encrypted volume"},
    {"partx", "to hide the partitions of a guest's disk"},
};

/* A request to the driver could load its module, so this function only reads lists. */
static void check_nbd(system_report_fn *report)
{
    struct why outcome;
    if (access("/sys/module/nbd", F_OK) == 0) {
        report("nbd", "", "the nbd driver is loaded", NULL);
        return;
    }

    int status = program_run((const char *[]){"modprobe", "--dry-run", "nbd", NULL}, &outcome);
    if (status == 0) {
        report("nbd", "", "the module nbd is installed, and qbd attach loads it", NULL);
        return;
    }

    /* Without modprobe, the module may still be there. */
    enum distro d = distro_current();
    struct why advice;
    why_set(&advice, "if this host is to attach volumes, %s",
            status < 0 ? distro_program_advice(d, "modprobe").text : distro_nbd_advice(d));
    report("nbd", "",
           status < 0 ? "the module nbd is not loaded, and qbd attach cannot run modprobe"
                      : "the kernel has no module nbd, and qbd attach needs it",
           advice.text);
}

static void check_helpers(system_report_fn *report)
{
    bool has_all = true;
    for (const struct helper *h = helpers; h < helpers + ARRAY_LEN(helpers); h++) {
        char path[PATH_MAX];
        struct why text;
        if (program_search(h->program, path, &text) == 0)
            continue;

        why_set(&text, "the program %s is missing, and qbd needs it %s", h->program, h->purpose);
        report("programs", h->program, text.text,
               distro_program_advice(distro_current(), h->program).text);
        has_all = false;
    }

    if (has_all)
        report("programs", "", "the programs for drives and attachments are installed", NULL);
}

/* systemd starts the daemons in another domain than that of this command, so a trial of io_uring
 * here proves nothing for them. */
static void check_selinux(system_report_fn *report)
{
    char mode[8];
    file_read_text(mode, sizeof mode, "/sys/fs/selinux/enforce");
    if (mode[0] != '1')
        return;

    report("selinux", "", "SELinux is enforcing, and qbd is untested with it",
           "if a daemon does not start, run `ausearch -m avc -ts recent`, and see "
           "docs/reference/systems.md#selinux");
}

void system_check_software(system_report_fn *report)
{
    check_nbd(report);
    check_helpers(report);
    check_selinux(report);
}

void system_check_firewall(const struct host *h, unsigned n_new_disks, system_report_fn *report)
{
    struct port_set ports;
    struct why problem, advice;
    address_list_ports(h, n_new_disks, &ports);
    if (firewall_closes(h, &ports, &problem, &advice))
        report("firewall", "", problem.text, advice.text);
}

void system_print_warning(const char *check, const char *subject, const char *message,
                          const char *advice)
{
    if (advice)
        printf("Warning: %s; %s.\n", message, advice);
}
