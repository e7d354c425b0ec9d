/* SPDX-License-Identifier: Apache-2.0 */
/* The command qbd libvirt: the hook for qemu guests (https://libvirt.org/hooks.html), and the start
 * of a guest whose host has failed. See docs/internals/libvirt.md. */
#include <errno.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/daemon/node_dir.h"
#include "base/process/child.h"
#include "base/process/shell.h"
#include "base/util/text.h"
#include "base/util/uuid.h"
#include "tools/lib/common/program.h"
#include "tools/device/link.h"
#include "tools/host/libvirt/volumes.h"
#include "tools/qbd/manage/verb.h"

#define VIRSH "virsh", "--quiet", "--connect", "qemu:///system"
#define DEFINITION_PATH "/etc/libvirt/qemu/%s.xml"
#define SAVED_MEMORY_PATH "/var/lib/libvirt/qemu/save/%s.save"
/* One call of libvirt runs the hooks migrate and prepare, and may probe qemu between them. */
#define ANNOUNCEMENT_MS 300000u
#define METADATA_ATTEMPTS 20

static int open_guest(struct invocation *in, struct guest *g)
{
    g->name = g->domain.name;
    g->cluster = &in->cluster;
    snprintf(g->memory_path, sizeof g->memory_path, SAVED_MEMORY_PATH, g->name);
    g->is_saved = access(g->memory_path, F_OK) == 0;
    if (mkdir(GUEST_STATE_DIR, 0700) < 0 && errno != EEXIST)
        return why_set(&in->why, "cannot create " GUEST_STATE_DIR ": %s", strerror(errno));
    return cluster_open(&in->cluster, &in->where, &in->why);
}

/* ---- migrations ---- */

/* Notes on the target that a guest is about to arrive, and marks its definition with the note's id.
 * libvirt calls no further hook if the migration fails soon afterward, so this attaches nothing. */
static int announce_migration(struct guest *g, struct why *why)
{
    struct uuid random;
    char id[37];
    arc4random_buf(&random, sizeof random);
    json_auto_t *announcement =
        json_pack("{ss ss ss sI}", "id", uuid_format(&random, id), "guest", g->name, "source",
                  g->domain.host, "at_ms", (json_int_t)clock_now_ms());
    if (node_json_save(GUEST_STATE_DIR, g->domain.uuid, announcement, why) < 0)
        return -1;

    domain_write(&g->domain, g->cluster->host, id, stdout);
    return 0;
}

/* An offline migration saves the definition with its id, and leaves the guest on the source. */
static bool was_migrated_offline(const struct guest *g)
{
    char path[PATH_MAX];
    struct domain saved;
    struct why ignored;
    snprintf(path, sizeof path, DEFINITION_PATH, g->name);
    FILE *file = fopen(path, "re");
    if (!file)
        return errno != ENOENT;

    bool has_id = domain_read(file, &saved, &ignored) < 0 ||
                  strcmp(saved.migration, g->domain.migration) == 0;
    domain_free(&saved);
    fclose(file);
    return has_id;
}

/* libvirt runs this hook for a start and for an incoming migration, and only an announcement tells
 * them apart. An announcement counts once, and only for the definition that has its id. */
static int prepare(struct guest *g, struct why *why)
{
    char path[PATH_MAX];
    json_auto_t *announcement = NULL;
    (void)!node_json_load(GUEST_STATE_DIR, g->domain.uuid, &announcement, why);
    snprintf(path, sizeof path, GUEST_STATE_DIR "/%s", g->domain.uuid);

    bool is_announced =
        g->domain.migration[0] && json_text_is(announcement, "id", g->domain.migration);
    /* Only the process that removes the file may use it. */
    bool is_consumed = is_announced && unlink(path) == 0;
    bool is_current = is_consumed && json_text_is(announcement, "guest", g->name) &&
                      clock_now_ms() < json_count(announcement, "at_ms") + ANNOUNCEMENT_MS;
    g->is_incoming = is_current && !was_migrated_offline(g);
    TEXT_SET(g->source, json_text(announcement, "source"));

    if (g->is_incoming && g->is_saved)
        return why_set(
            why,
            "%s has old memory of %s, which would damage its disks at the next start; run %s there",
            g->cluster->host, g->name, shell_command("virsh managedsave-remove %s", g->name).s);
    return guest_attach(g, why);
}

/* Tells the target of a later migration where the guest comes from. libvirt answers no call about
 * a guest while its hook runs, so a child makes the call. Its failure shows at that migration. */
static int record_host(struct guest *g, struct why *why)
{
    char element[2 * NAME_MAX_BYTES];
    snprintf(element, sizeof element, "<guest host='%s'/>", g->cluster->host);
    const char *argv[] = {VIRSH,   "metadata", g->domain.uuid, "--live", "--uri", DOMAIN_NAMESPACE,
                          "--key", "qbd",      "--set",        element,  NULL};
    if (strcmp(g->domain.host, g->cluster->host) == 0 ||
        child_fork((struct child_setup){{CHILD_DEV_NULL, CHILD_DEV_NULL, CHILD_DEV_NULL},
                                        .n_fds = 3}) != 0)
        return 0;

    for (int i = 0; i < METADATA_ATTEMPTS && program_run(argv, why) > 0; i++)
        clock_sleep_ms(500);
    _exit(0);
}

/* ---- the hook ---- */

static bool has_all_devices(const struct domain *d)
{
    for (size_t i = 0; i < d->n_volumes; i++)
        if (!d->volume[i].is_indirect && !link_is_current(d->volume[i].name))
            return false;
    return true;
}

static int run_operation(struct invocation *in, struct guest *g)
{
    static const struct {
        const char *name;
        int (*run)(struct guest *g, struct why *why);
    } operations[] = {{"migrate", announce_migration},
                      {"prepare", prepare},
                      {"start", record_host},
                      {"reconnect", record_host},
                      {"started", guest_end_reservations},
                      {"release", guest_detach}};

    char path[PATH_MAX];
    for (size_t i = 0; g->domain.n_volumes > 0 && i < ARRAY_LEN(operations); i++) {
        if (strcmp(in->argument[0], operations[i].name) != 0)
            continue;

        if (open_guest(in, g) == 0)
            return operations[i].run(g, &in->why);
        /* A machine that has not joined can have the devices of a local cluster. */
        snprintf(path, sizeof path, "%s/host.json", in->where.host_dir);
        return access(path, F_OK) < 0 && has_all_devices(&g->domain) ? 0 : -1;
    }
    return 0;
}

static int run_hook(struct invocation *in)
{
    struct guest g = {0};
    int err = domain_read(stdin, &g.domain, &in->why) < 0 ? -1 : run_operation(in, &g);
    domain_free(&g.domain);
    return err;
}

/* ---- taking a guest over ---- */

static int fetch_definition(const char *guest, struct domain *ret, struct why *why)
{
    const char *argv[] = {VIRSH, "dumpxml", "--domain", guest, NULL};
    int status = -1;
    FILE *file = fdopen(memfd_create("definition", MFD_CLOEXEC), "r");
    if (!file)
        return why_set(why, "cannot create a temporary file: %s", strerror(errno));

    pid_t child =
        child_fork((struct child_setup){{CHILD_DEV_NULL, fileno(file), STDERR_FILENO}, .n_fds = 3});
    if (child == 0) {
        execvp(argv[0], (char *const *)argv);
        _exit(CHILD_NOT_STARTED);
    }
    if (child > 0)
        child_wait(child, CHILD_NO_TIMEOUT, &status);

    rewind(file);
    int err =
        status == 0
            ? domain_read(file, ret, why)
            : why_set(why,
                      "%s has failed, so no host was fenced; define the guest on this host first",
                      shell_command("virsh dumpxml %s", guest).s);
    fclose(file);
    return err;
}

/* Only an exclusive volume tells which host runs the guest. */
static bool has_exclusive_volume(const struct domain *d)
{
    for (size_t i = 0; i < d->n_volumes; i++)
        if (!d->volume[i].is_shared && !d->volume[i].is_indirect)
            return true;
    return false;
}

static int take_over_guest(struct invocation *in, struct guest *g)
{
    struct why *why = &in->why;
    if (fetch_definition(in->argument[0], &g->domain, why) < 0 || open_guest(in, g) < 0)
        return -1;

    if (!has_exclusive_volume(&g->domain))
        return why_set(
            why,
            "%s has no disk in " LINK_DIR
            " that only it writes, so qbd cannot fence it; turn its host off, and run %s",
            g->name, shell_command("virsh start %s", g->name).s);
    if (g->domain.is_running)
        return why_set(why,
                       "%s is already running on this host; if that is a fenced copy, run %s first",
                       g->name, shell_command("virsh destroy %s", g->name).s);
    if (g->is_saved)
        return why_set(
            why,
            "this host has saved memory of %s, which may be older than its disks; run %s first",
            g->name, shell_command("virsh managedsave-remove %s", g->name).s);

    if (guest_fence(g, why) < 0 ||
        program_run((const char *[]){VIRSH, "start", "--domain", g->domain.uuid, NULL}, why) != 0)
        return -1;
    printf("started %s\n", g->name);
    return 0;
}

static int take_over(struct invocation *in)
{
    struct guest g = {0};
    int err = take_over_guest(in, &g);
    domain_free(&g.domain);
    return err;
}

int command_libvirt(int argc, char **argv)
{
    static const struct verb verbs[] = {
        {"take-over", "GUEST", "Fence the host of a guest, and start the guest here", take_over,
         .details = "For the old copy of the guest, this is like a power cut. None of its later "
                    "writes takes effect."},
        {"hook", "OPERATION", "Attach or detach a guest's volumes (libvirt runs this)", run_hook,
         .details = "It reads the guest's definition from standard input.", .is_hidden = true},
    };
    return verb_dispatch(verbs, ARRAY_LEN(verbs), argc, argv);
}
