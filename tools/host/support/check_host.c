/* SPDX-License-Identifier: Apache-2.0 */
/* Checks the kernel, the resources, the clock, the credentials and the programs of this host. */
#include <ctype.h>
#include <stdlib.h>
#include <sys/resource.h>
#include <sys/timex.h>
#include <sys/utsname.h>
#include <unistd.h>

#include "base/util/file.h"
#include "base/daemon/checks.h"
#include "base/daemon/daemon.h"
#include "base/daemon/sizing.h"
#include "base/uring/uring.h"
#include "base/util/units.h"
#include "base/util/version.h"
#include "tools/lib/common/distro.h"
#include "tools/lib/common/program.h"
#include "tools/device/frontend.h"
#include "tools/host/setup/service.h"
#include "tools/host/joining/system_check.h"
#include "tools/host/support/checks.h"
#include "tools/host/support/subtask.h"

#define MIB (UINT64_C(1) << 20)
#define BUFFER_BYTES (2048 * MIB)
#define OPEN_FILES 16384u /* It leaves room for thousands of extent files and connections. */

static bool is_client(const struct examination *e)
{
    return host_is(&e->host, "client");
}

static struct why sentence_of(const char *clause)
{
    struct why sentence;
    why_set(&sentence, "%c%s.", toupper((unsigned char)clause[0]), clause + 1);
    return sentence;
}

/* ---- the kernel and the operating system ---- */

static void check_io_uring(const struct examination *e)
{
    struct topic t = {"io_uring", ""};
    struct why why;
    if (service_check_io_uring(&e->host, &why) == 0)
        finding_ok(t, "io_uring works");
    else
        finding_add(t, SEVERITY_ERROR, "Allow io_uring, because no daemon starts without it.", "%s",
                    why.text);
}

/* A distribution may have added features to an old kernel, so only io_uring itself is decisive. */
void doctor_check_kernel(const struct examination *e, const char *subject)
{
    struct topic t = {"kernel", ""};
    struct utsname u = {0};
    uname(&u);
    if (strverscmp(u.release, "6.1") >= 0)
        finding_ok(t, "Linux %s on %s", u.release, u.machine);
    else
        finding_add(t, SEVERITY_WARNING, sentence_of(distro_kernel_advice(distro_current())).text,
                    "Linux %s is old: qbd needs 5.19, and performs best from 6.1 on", u.release);
    check_io_uring(e);
}

static void report_system(const char *check, const char *subject, const char *message,
                          const char *advice)
{
    struct topic t = {check, subject};
    if (advice)
        finding_add(t, SEVERITY_WARNING, sentence_of(advice).text, "%s", message);
    else
        finding_ok(t, "%s", message);
}

/* Many hosts need neither images nor S3, so the absence of their prerequisites is no warning. */
static void report_optional_software(void)
{
    char path[PATH_MAX];
    struct why why;
    if (program_search("qemu-img", path, &why) < 0 || program_search("qemu-nbd", path, &why) < 0)
        finding_ok((struct topic){"programs", "qemu-img"},
                   "only for the import and export of image files: %s", why.text);

    struct topic t = {"trust_store", ""};
    struct distro_trust trust = distro_find_trust();
    if (trust.file || trust.dir)
        finding_ok(t, "backups to S3 trust the certificate authorities in %s",
                   trust.file ? trust.file : trust.dir);
    else
        finding_ok(t, "only for backups to S3: the system has no certificate authorities; %s",
                   distro_trust_advice(distro_current()).text);
}

void doctor_check_software(const struct examination *e, const char *subject)
{
    struct why why;
    system_check_software(report_system);
    report_optional_software();

    if (e->host.systemd && service_check_units(&why) < 0)
        finding_add((struct topic){"units", ""}, e->cluster ? SEVERITY_ERROR : SEVERITY_WARNING,
                    sentence_of(SERVICE_INSTALL_ADVICE).text, "%s", why.text);
}

void doctor_check_firewall(const struct examination *e, const char *subject)
{
    if (e->cluster && e->cluster->local)
        return;

    /* A host that has not joined will get at least one disk. */
    unsigned n_new_disks = e->cluster ? 0 : e->n_disks ? e->n_disks : 1;
    system_check_firewall(&e->host, n_new_disks, report_system);
}

void doctor_check_frontend(const struct examination *e, const char *subject)
{
    struct topic t = {"attach", ""};
    struct host_frontend f;
    struct socket_state state;
    struct why why;
    /* No volume has the id 0, so the request changes nothing. */
    if (frontend_find(e->cluster, &f, &why) == 0 &&
        frontend_sync(&f, "0.json", e->step_ms, &state, &why) == 0)
        finding_ok(t, "%s serves the volumes that this host attaches", f.name);
    else
        finding_add(t, SEVERITY_ERROR,
                    geteuid() ? "Run the command as root." : "Start the front end, or see its log.",
                    "this host cannot use attached volumes: %s", why.text);
}

/* ---- resources ---- */

unsigned doctor_check_limits_of(const char *name, pid_t pid)
{
    static const struct {
        __rlimit_resource_t resource;
        rlim_t wanted;
        const char *what, *option, *setting;
    } limits[] = {
        {RLIMIT_NOFILE, OPEN_FILES, "open files", "-n", "LimitNOFILE"},
        {RLIMIT_FSIZE, RLIM_INFINITY, "the size of a file", "-f", "LimitFSIZE"},
        {RLIMIT_AS, BUFFER_BYTES, "the address space", "-v", "LimitAS"},
        {RLIMIT_DATA, BUFFER_BYTES, "the data segment", "-d", "LimitDATA"},
    };
    unsigned n = 0;

    for (size_t i = 0; i < ARRAY_LEN(limits); i++) {
        struct rlimit limit;
        struct why advice;
        struct unit_text value;
        if (prlimit(pid, limits[i].resource, NULL, &limit) < 0)
            continue;

        /* A daemon raises its limit of open files to the hard limit. */
        bool counts_files = limits[i].resource == RLIMIT_NOFILE;
        rlim_t effective = counts_files ? limit.rlim_max : limit.rlim_cur;
        if (effective >= limits[i].wanted)
            continue;

        value = units_size(effective);
        if (counts_files)
            snprintf(value.s, sizeof value.s, "%u", (unsigned)effective);
        why_set(&advice, "Set `ulimit %s %s` in the shell, or %s=%s in the systemd unit.",
                limits[i].option, counts_files ? "65536" : "unlimited", limits[i].setting,
                counts_files ? "65536" : "infinity");
        finding_add((struct topic){"limits", pid ? name : ""}, SEVERITY_WARNING, advice.text,
                    "%s has a limit of %s for %s, which a daemon can exceed", name, value.s,
                    limits[i].what);
        n++;
    }
    return n;
}

static void check_inherited_limits(void)
{
    struct topic t = {"limits", ""};
    if (doctor_check_limits_of("this shell", 0) == 0)
        finding_ok(t, "the limits of this shell suffice for the daemons that it starts");
    if (daemon_lock_memory() < 0)
        finding_add(
            t, SEVERITY_WARNING,
            "If this host attaches volumes, use the systemd units or set `ulimit -l unlimited`.",
            "daemons that this shell starts cannot lock their memory, so a volume that is "
            "attached here can hang when memory is short");
}

/* The daemons have no right to exceed this limit. Some containers hide it. */
static void check_socket_buffers(void)
{
    struct topic t = {"socket_buffers", ""};
    char text[32];
    if (!file_read_text(text, sizeof text, "/proc/sys/net/core/wmem_max"))
        return;

    uint64_t bytes = strtoull(text, NULL, 10);
    struct why advice;
    why_set(&advice,
            "Set net.core.wmem_max=%d in /etc/sysctl.d, run `sysctl --system`, and then "
            "`qbd host restart`.",
            URING_UNIX_BUFFER_BYTES);

    if (bytes >= URING_UNIX_BUFFER_BYTES)
        finding_ok(t, "sockets may have buffers of %s", units_size(bytes).s);
    else
        finding_add(t, SEVERITY_WARNING, advice.text,
                    "net.core.wmem_max limits socket buffers to %s, which slows large reads",
                    units_size(bytes).s);
}

/* doctor_check_paths() looks at the limits of the daemons that run. */
void doctor_check_resources(const struct examination *e, const char *subject)
{
    struct topic t = {"memory", ""};
    uint64_t bytes = sizing_examine(NULL).shared.memory_bytes;
    uint64_t needed_bytes = sizing_host_min_bytes(e->n_disks);
    if (bytes >= needed_bytes)
        finding_ok(t, "the host has %s of memory", units_size(bytes).s);
    else
        finding_add(t, SEVERITY_WARNING, "Add memory, or move disks to other hosts.",
                    "the host has %s of memory, but its daemons can need %s", units_size(bytes).s,
                    units_size(needed_bytes).s);

    check_socket_buffers();
    if (e->host.systemd)
        finding_ok((struct topic){"limits", ""}, "the systemd units set the limits of the daemons");
    else
        check_inherited_limits();
}

/* ---- the clock ---- */

static struct why time_service_advice(void)
{
    struct why advice;
    why_set(&advice, "Start the time service of this host. If it has none, %s first.",
            distro_program_advice(distro_current(), "chronyd").text);
    return advice;
}

/* doctor_check_paths() compares the time with that of the managers. */
void doctor_check_clock(const struct examination *e, const char *subject)
{
    struct topic t = {"clock_source", ""}, time = {"time", ""};
    struct timex state = {0};
    char source[64];

    if (!file_read_text(source, sizeof source,
                        "/sys/devices/system/clocksource/clocksource0/current_clocksource"))
        finding_add(t, SEVERITY_WARNING, "Mount /sys.", "the clock source is unknown");
    else
        finding_ok(t, "the clock source is %s", source);

    if (adjtimex(&state) >= 0 && !(state.status & STA_UNSYNC))
        finding_ok(time, "the time is synchronized, to within %ld ms", state.maxerror / 1000 + 1);
    else
        finding_add(
            time, SEVERITY_WARNING, time_service_advice().text,
            "no time service sets the clock; certificates, tokens and schedules depend on it");
}

/* ---- the credentials ---- */

static void report_expiry(struct expiry x)
{
    struct topic t = {"certificates", ""};
    struct why advice;
    why_set(&advice, "Check the host's time. If it is right, %s.", x.remedy);

    if (x.days < 0)
        finding_add(t, SEVERITY_ERROR, advice.text, "the %s has expired, so new connections fail",
                    x.name);
    else if (x.is_near)
        finding_add(t, SEVERITY_WARNING, advice.text, "the %s expires in %lld days", x.name,
                    (long long)x.days);
    else if (x.days != INT64_MAX)
        finding_ok(t, "the %s is valid for %lld more days", x.name, (long long)x.days);
}

void doctor_check_credentials(const struct examination *e, const char *subject)
{
    struct tls_options options = {
        .certificates = e->cluster->tls, .cluster = true, .connects_alone = is_client(e)};
    struct why why;
    struct tls *tls;
    if (tls_new(&options, &tls, &why) < 0) {
        finding_add((struct topic){"certificates", ""}, SEVERITY_ERROR,
                    geteuid() ? "Run the command as root."
                              : "See docs/reference/tls.md for the files.",
                    "%s", why.text);
        return;
    }

    for (enum tls_part part = 0; part < TLS_PARTS; part++)
        report_expiry(check_expiry(tls, part));
    tls_free(tls);
}

/* ---- the programs ---- */

/* Returns 0 if the program has the version of this one. */
static int compare_program(const char *name, uint64_t until_ms, struct why *why)
{
    char path[PATH_MAX];
    struct subtask t;
    if (program_find(NULL, name, path, why) < 0)
        return -1;

    subtask_start(&t, subtask_execute, (const char *[]){path, "--version", NULL});
    int err = subtask_finish(&t, until_ms);
    t.output[strcspn(t.output, "\n")] = '\0';

    if (err)
        why_set(why, "%s --version fails: %s", path, t.why.text);
    else if (strcmp(t.output, version_text()) != 0)
        err = why_set(why, "%s is \"%s\", but this command is \"%s\"", path, t.output,
                      version_text());
    free(t.output);
    return err;
}

void doctor_check_programs(const struct examination *e, const char *subject)
{
    static const char *const daemons[] = {"qbd-manager", "qbd-nbdserver", "qbd-replica"};
    uint64_t until_ms = clock_now_ms() + 2 * (uint64_t)e->step_ms;
    struct why why;
    bool good = true;

    for (size_t i = 0; i < ARRAY_LEN(daemons); i++) {
        if (is_client(e) && strcmp(daemons[i], "qbd-nbdserver") != 0)
            continue;
        if (compare_program(daemons[i], until_ms, &why) == 0)
            continue;
        finding_add((struct topic){"version", daemons[i]}, SEVERITY_ERROR,
                    "Install all programs of qbd from the same build.", "%s", why.text);
        good = false;
    }

    if (good)
        finding_ok((struct topic){"version", ""}, "%s", version_text());
}
