/* SPDX-License-Identifier: Apache-2.0 */
/* See volumes.h. It runs qbd attach and qbd detach, and adds only the checks that need to know the
 * guest. */
#include "tools/host/libvirt/volumes.h"

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <signal.h>
#include <sys/file.h>
#include <sys/xattr.h>
#include <time.h>
#include <unistd.h>

#include "base/process/shell.h"
#include "base/proto/client_list.h"
#include "base/util/file.h"
#include "base/util/json.h"
#include "tools/lib/common/program.h"
#include "tools/device/disk_user.h"
#include "tools/device/link.h"

/* libvirt starts a guest only once at boot, and the other hosts may need this long to boot. */
#define BOOT_S 600
#define BRIEF_OPEN_MS 2000u /* udev and monitoring tools close a device within this time. */
#define OPTIONS_MAX 4

/* One volume of the guest, while this process has locked its reservations. */
struct guest_volume {
    struct guest *guest;
    const char *name;
    bool is_shared, is_read_only;
    /* It maps the UUID of each guest that is starting with the volume to the pid of libvirtd. */
    json_t *reservations;
    struct attachment record;
    bool has_record, has_device;
};

typedef int volume_step_fn(struct guest_volume *v, struct why *why);

/* The options end at the first NULL. */
static int run_qbd(const struct guest_volume *v, const char *command,
                   const char *const options[OPTIONS_MAX], struct why *why)
{
    const struct cluster_handle *c = v->guest->cluster;
    char qbd[PATH_MAX];
    const char *argv[] = {qbd,         command,    v->name,    c->local ? "--dir" : "--root",
                          c->host_dir, options[0], options[1], options[2],
                          options[3],  NULL};
    return program_find(NULL, "qbd", qbd, why) == 0 && program_run(argv, why) == 0 ? 0 : -1;
}

/* ---- reservations ---- */

/* Returns the reservations of the other guests. Each ends with the libvirtd that has made it. */
static json_t *read_reservations(int fd, const char *own_uuid)
{
    json_auto_t *stored = json_loadfd(fd, JSON_DISABLE_EOF_CHECK, NULL);
    json_t *reservations = json_object(), *pid;
    const char *uuid;
    json_object_foreach(stored, uuid, pid)
        if (strcmp(uuid, own_uuid) != 0 && kill((pid_t)json_integer_value(pid), 0) == 0)
            json_object_set(reservations, uuid, pid);
    return reservations;
}

/* Runs the step under the lock of the volume's reservations. The guest's own reservation ends,
 * unless the step makes it again. */
static int visit(struct guest *g, size_t index, volume_step_fn *step, struct why *why)
{
    struct guest_volume v = {g, g->domain.volume[index].name,
                             .is_shared = g->domain.volume[index].is_shared,
                             .is_read_only = g->domain.volume[index].is_read_only};

    char path[PATH_MAX];
    snprintf(path, sizeof path, GUEST_STATE_DIR "/%s.claims", v.name);
    FILE_FD fd = open(path, O_RDWR | O_CREAT | O_CLOEXEC, 0600);
    if (fd < 0 || flock(fd, LOCK_EX) < 0)
        return why_set(why, "cannot lock %s: %s", path, strerror(errno));

    int found = attachment_of_name(g->cluster, v.name, &v.record, why);
    v.has_record = found > 0;
    v.has_device = v.has_record && attachment_has_device(g->cluster, &v.record);

    v.reservations = read_reservations(fd, g->domain.uuid);
    int err = found < 0 ? -1 : step(&v, why);

    if ((lseek(fd, 0, SEEK_SET) < 0 || json_dumpfd(v.reservations, fd, 0) < 0) && !err)
        err = why_set(why, "cannot write %s: %s", path, strerror(errno));
    json_decref(v.reservations);
    return err;
}

/* It leaves out the indirect volumes. */
static int visit_all(struct guest *g, volume_step_fn *step, struct why *why)
{
    for (size_t i = 0; i < g->domain.n_volumes; i++)
        if (!g->domain.volume[i].is_indirect && visit(g, i, step, why) < 0)
            return -1;
    return 0;
}

/* A step that does nothing, so that visit() only ends the guest's reservation. */
static int keep_volume(struct guest_volume *v, struct why *why)
{
    return 0;
}

int guest_end_reservations(struct guest *g, struct why *why)
{
    return visit_all(g, keep_volume, why);
}

/* Each guest has its own device nodes, so qemu's file locks do not notice a second guest. */
static int check_unused(const struct guest_volume *v, struct why *why)
{
    struct device_path device = attachment_device(&v->record);
    struct disk_user user;
    if (json_object_size(v->reservations) > 0)
        return why_set(
            why, "the guest %s is also starting with volume %s; give each guest its own volume",
            json_object_iter_key(json_object_iter(v->reservations)), v->name);

    for (uint64_t until_ms = clock_now_ms() + BRIEF_OPEN_MS;
         v->has_device && disk_user_find(device.s + strlen("/dev/"), &user); clock_sleep_ms(50))
        if (clock_now_ms() > until_ms)
            return why_set(
                why, "volume %s is in use on this host by %s (pid %d); stop that process first",
                v->name, user.name, (int)user.pid);
    return 0;
}

/* A mounted file system or a loop device uses the volume without a process. */
static int check_unmounted(const struct guest_volume *v, struct why *why)
{
    struct device_path device = attachment_device(&v->record);
    char stacked[PATH_MAX];
    if (!v->has_device)
        return 0;

    FILE_FD fd = open(device.s, O_RDONLY | O_EXCL | O_CLOEXEC);
    if ((fd < 0 && errno == EBUSY) || disk_stacked_find(device.s, stacked))
        return why_set(
            why, "volume %s is mounted on this host, or another device uses it; see %s and losetup",
            v->name, shell_command("lsblk %s", device.s).s);
    return 0;
}

static int check_free(struct guest_volume *v, struct why *why)
{
    return !v->is_shared && (check_unused(v, why) < 0 || check_unmounted(v, why) < 0) ? -1 : 0;
}

/* ---- saved memory ---- */

/* The file of the memory has this extended attribute for each volume. It contains the token. */
#define TOKEN_ATTRIBUTE "trusted.qbd.%s"

/* libvirt also releases a guest whose start was refused, and that must not renew the attribute. */
static int bind_memory_to_token(struct guest_volume *v, struct why *why)
{
    char name[XATTR_NAME_MAX];
    snprintf(name, sizeof name, TOKEN_ATTRIBUTE, v->name);
    if (v->has_record && !v->is_shared)
        setxattr(v->guest->memory_path, name, &v->record.token, sizeof v->record.token,
                 XATTR_CREATE);
    return 0;
}

/* The volume may have been on another host between the two attachments. */
static bool was_attached_again(const struct guest_volume *v)
{
    char name[XATTR_NAME_MAX];
    uint64_t token;
    snprintf(name, sizeof name, TOKEN_ATTRIBUTE, v->name);
    return v->has_record &&
           getxattr(v->guest->memory_path, name, &token, sizeof token) == sizeof token &&
           token != v->record.token;
}

static int refuse_memory(const struct guest_volume *v, struct why *why)
{
    return why_set(why,
                   "volume %s has left this host since the memory of %s was saved, and that memory "
                   "would damage newer data; discard it with %s",
                   v->name, v->guest->name,
                   shell_command("virsh managedsave-remove %s", v->guest->name).s);
}

/* ---- attaching ---- */

/* Returns a new array of the hosts that have a token for a volume, or NULL. */
static json_t *fetch_hosts(struct cluster_handle *c, const char *name, struct why *why)
{
    struct timespec uptime;
    int len = (int)strcspn(name, "@");
    for (;; clock_sleep_ms(1000)) {
        json_auto_t *list = cluster_call(c, "GET", NULL, why, "/v1/volumes?name=%.*s", len, name);
        json_t *volume = json_array_get(list, 0),
               *hosts = json_object_get(volume, "attached_hosts");

        /* Soon after the boot, the other hosts may still be starting, so the request is repeated.
         */
        clock_gettime(CLOCK_BOOTTIME, &uptime);
        bool may_recover =
            list ? json_text_is(volume, "health", "unavailable") : c->api.status / 100 != 4;
        if (may_recover && uptime.tv_sec < BOOT_S)
            continue;

        if (list && !volume)
            why_set(why, "the cluster has no volume %.*s; see qbd volume list", len, name);

        /* Unknown hosts must not look like a fence, whose advice is to discard the guest's memory.
         */
        if (volume && json_count(volume, "size_bytes") == 0) {
            why_set(why, "no disk reports volume %.*s; see qbd status", len, name);
            return NULL;
        }
        return json_incref(hosts);
    }
}

static const char *find_other_host(const json_t *hosts, const char *own)
{
    json_t *host;
    size_t i;
    json_array_foreach(hosts, i, host)
        if (json_is_string(host) && strcmp(json_string_value(host), own) != 0)
            return json_string_value(host);
    return NULL;
}

static int check_start(const struct guest_volume *v, const json_t *hosts, struct why *why)
{
    const struct guest *g = v->guest;
    const char *other = find_other_host(hosts, g->cluster->host);
    if (g->is_saved && !json_has_text(hosts, g->cluster->host))
        return refuse_memory(v, why);
    if (other)
        return why_set(why,
                       "volume %s is attached to %s, where %s may be running or saved. If it is "
                       "not, or if that host has failed, run %s",
                       v->name, other, g->name,
                       shell_command("qbd libvirt take-over %s", g->name).s);
    return 0;
}

static bool is_known_to_be_empty(const struct guest_volume *v)
{
    struct why ignored;
    json_auto_t *volume = cluster_call(v->guest->cluster, "GET", NULL, &ignored,
                                       "/v1/volumes/%" PRIu64, v->record.id);
    return json_number_or(volume, "used_bytes", 1) == 0 &&
           !json_is_object(json_object_get(volume, "base")) &&
           !json_text_is(volume, "health", "unavailable");
}

/* Returns true if the volume is attached as shared. For an attachment that does not exist yet, the
 * guest's definition decides. */
static bool is_attached_shared(const struct guest_volume *v)
{
    return v->has_device || (v->has_record && v->record.index == ATTACHMENT_NO_DEVICE)
               ? v->record.shared
               : v->is_shared;
}

/* A guest cannot damage a read-only disk. */
static bool needs_source_check(const struct guest_volume *v)
{
    return v->guest->is_incoming && (!is_attached_shared(v) || !v->is_read_only);
}

/* Refuses a migration from a host without a token, because that host may have been fenced, and its
 * copy of the guest is then out of date. */
static int check_migration(const struct guest_volume *v, const json_t *hosts, struct why *why)
{
    const struct guest *g = v->guest;
    const char *own = g->cluster->host;
    bool is_here = v->has_record && json_has_text(hosts, own) &&
                   (v->has_device || v->record.index == ATTACHMENT_NO_DEVICE);
    if (json_has_text(hosts, g->source))
        return 0;

    /* An operator who attaches the volume here beside another host vouches for an unknown source. A
     * source without a token may also copy a disk to a volume that only this host has. A fence of
     * the source leaves the same tokens, so that volume must be empty. */
    if (is_here && (find_other_host(hosts, own) ? !g->source[0] : is_known_to_be_empty(v)))
        return 0;

    if (!g->source[0] && !is_here)
        return why_set(why,
                       "%s was started without the hook of qbd, so its host is not known; run %s "
                       "%s on %s, and migrate again",
                       g->name, shell_command("qbd attach %s --guest", v->name).s,
                       v->is_shared ? "--shared" : "--beside SOURCE", own);
    return why_set(why,
                   "volume %s is not attached to %s. If that host was fenced, its copy of %s is "
                   "out of date, so end it with virsh destroy. If the migration copies a disk to "
                   "this volume, the volume must be empty and attached to %s",
                   v->name, g->source[0] ? g->source : "the source", g->name, own);
}

/* Without a record, the volume is of another cluster, or qemu will not find its disk. */
static int check_migration_by_hand(struct guest_volume *v, struct why *why)
{
    if (!v->has_record || !needs_source_check(v))
        return 0;
    json_auto_t *hosts = fetch_hosts(v->guest->cluster, v->name, why);
    return hosts ? check_migration(v, hosts, why) : -1;
}

/* Such a device was attached without --guest, or belongs to another cluster. */
static bool is_managed_by_hand(const struct guest_volume *v)
{
    return v->has_record ? v->has_device && !v->record.is_guest : link_is_current(v->name);
}

/* It needs no manager, because guests that have used such a device always started without one. */
static int check_start_by_hand(const struct guest_volume *v, struct why *why)
{
    char other[NAME_MAX_BYTES];
    if (!v->has_record || !attachment_find_second_host(v->guest->cluster, &v->record, other))
        return 0;
    json_auto_t *hosts = json_pack("[ss]", v->guest->cluster->host, other);
    return check_start(v, hosts, why);
}

static int attach_volume(struct guest_volume *v, struct why *why)
{
    struct guest *g = v->guest;
    const char *options[OPTIONS_MAX] = {"--guest"};

    if (was_attached_again(v))
        return refuse_memory(v, why);
    if (is_managed_by_hand(v))
        return g->is_incoming ? check_migration_by_hand(v, why) : check_start_by_hand(v, why);

    if (check_free(v, why) < 0)
        return -1;
    json_auto_t *hosts = fetch_hosts(g->cluster, v->name, why);
    if (!hosts || (needs_source_check(v) && check_migration(v, hosts, why) < 0))
        return -1;

    if (is_attached_shared(v)) {
        options[1] = "--shared";
    } else if (!g->is_incoming && check_start(v, hosts, why) < 0) {
        return -1;
    } else if (g->is_incoming && json_has_text(hosts, g->source)) {
        options[1] = "--beside";
        options[2] = g->source;
    }

    json_object_set_new(v->reservations, g->domain.uuid, json_integer(getppid()));
    return run_qbd(v, "attach", options, why);
}

int guest_attach(struct guest *g, struct why *why)
{
    for (size_t i = 0; g->is_incoming && i < g->domain.n_volumes; i++)
        if (g->domain.volume[i].is_indirect && visit(g, i, check_migration_by_hand, why) < 0)
            return -1;
    return visit_all(g, attach_volume, why);
}

/* ---- detaching ---- */

static int detach_volume(struct guest_volume *v, struct why *why)
{
    struct why other_user;
    if (!v->has_record || !v->record.is_guest || check_unused(v, &other_user) < 0)
        return 0;
    return run_qbd(v, "detach", (const char *[OPTIONS_MAX]){0}, why);
}

int guest_detach(struct guest *g, struct why *why)
{
    struct why later;
    int err = 0;
    /* The tokens keep other hosts from changing the disks under the saved memory. */
    for (size_t i = 0; i < g->domain.n_volumes; i++)
        if (!g->domain.volume[i].is_indirect)
            err |=
                visit(g, i, g->is_saved ? bind_memory_to_token : detach_volume, err ? &later : why);
    return err;
}

/* ---- fencing ---- */

/* Adds the other hosts that have one of the guest's exclusive volumes to an array. */
static int find_former_hosts(struct guest *g, json_t *former, struct why *why)
{
    json_t *host;
    size_t k;
    for (size_t i = 0; i < g->domain.n_volumes; i++) {
        if (g->domain.volume[i].is_indirect)
            continue;
        json_auto_t *hosts = fetch_hosts(g->cluster, g->domain.volume[i].name, why);
        if (!hosts)
            return -1;
        json_array_foreach(hosts, k, host)
            if (!g->domain.volume[i].is_shared &&
                strcmp(json_string_value(host), g->cluster->host) != 0)
                json_add_unique(former, json_incref(host));
    }
    return 0;
}

static int fence_from_shared(struct guest *g, const char *name, const json_t *former,
                             struct why *why)
{
    json_auto_t *hosts = fetch_hosts(g->cluster, name, why);
    int err = hosts ? 0 : -1;
    for (size_t i = 0; !err && i < json_array_size(former); i++) {
        const char *host = json_string_value(json_array_get(former, i));
        if (json_has_text(hosts, host))
            err = run_qbd(&(struct guest_volume){g, .name = name}, "detach",
                          (const char *[OPTIONS_MAX]){"--force", "--host", host}, why);
    }
    return err;
}

static int take_volume(struct guest_volume *v, struct why *why)
{
    const char *options[OPTIONS_MAX] = {"--force", is_managed_by_hand(v) ? NULL : "--guest"};
    return v->is_shared ? 0 : run_qbd(v, "attach", options, why);
}

/* The shared volumes are fenced first. If the command is interrupted and repeated, only the
 * exclusive volumes can still tell it which host to fence. */
int guest_fence(struct guest *g, struct why *why)
{
    json_auto_t *former = json_array();
    if (visit_all(g, check_free, why) < 0 || find_former_hosts(g, former, why) < 0)
        return -1;

    for (size_t i = 0; i < g->domain.n_volumes; i++) {
        const struct domain_volume *v = &g->domain.volume[i];
        struct attachment record;
        /* An indirect volume that this host has not attached may be of another cluster. */
        int is_known = v->is_indirect ? attachment_of_name(g->cluster, v->name, &record, why) : 1;
        if (is_known < 0)
            return -1;

        bool is_shared_writable = v->is_shared && !v->is_read_only;
        if (is_known && is_shared_writable && fence_from_shared(g, v->name, former, why) < 0)
            return -1;
    }

    if (visit_all(g, take_volume, why) < 0)
        return -1;

    for (size_t i = 0; i < json_array_size(former); i++)
        printf("fenced %s from the volumes of %s; when that host returns, run %s there\n",
               json_string_value(json_array_get(former, i)), g->name,
               shell_command("virsh destroy %s", g->name).s);
    return 0;
}
