/* SPDX-License-Identifier: Apache-2.0 */
/* Chooses the checks, runs them side by side, and collects their findings: see doctor.h. */
#include "tools/host/support/doctor.h"

#include <stdlib.h>
#include <unistd.h>

#include "base/util/json.h"
#include "base/util/must.h"
#include "base/util/text.h"
#include "base/util/units.h"
#include "base/util/uuid.h"
#include "tools/lib/common/terminal.h"
#include "tools/host/joining/setup.h"
#include "tools/host/support/checks.h"
#include "tools/host/support/subtask.h"

struct check {
    const struct examination *examination;
    const char *name;
    check_fn *fn;
    char subject[PATH_MAX];
    struct subtask task;
};

struct doctor {
    struct examination examination;
    struct cluster_handle cluster;
    struct check *check;
    size_t n;
    json_t *findings;
};

static void note(struct doctor *d, struct topic t, enum severity level, const char *advice,
                 const struct why *message)
{
    json_array_append_new(d->findings, finding_new(t, level, advice, message->text));
}

/* ---- choosing the checks ---- */

static void add_check(struct doctor *d, const char *name, check_fn *fn, const char *subject)
{
    for (size_t i = 0; i < d->n; i++)
        if (d->check[i].fn == fn && strcmp(d->check[i].subject, subject) == 0)
            return;

    d->check = must_realloc(d->check, (d->n + 1) * sizeof *d->check);
    struct check *c = &d->check[d->n++];
    *c = (struct check){.examination = &d->examination, .name = name, .fn = fn};
    snprintf(c->subject, sizeof c->subject, "%s", subject);
    d->examination.n_disks += fn == doctor_check_disk;
}

static int open_cluster(struct doctor *d, const struct cluster_option *where, struct why *why)
{
    struct host *h = &d->examination.host;
    if (cluster_open(&d->cluster, where, why) < 0)
        return -1;

    d->cluster.local |= access(host_path(h, "local.json").s, F_OK) == 0;
    h->cluster = *book_cluster(d->cluster.book);
    h->systemd = false;
    if (!d->cluster.local && host_load(h, why) < 0)
        return -1;

    d->examination.cluster = &d->cluster;
    return 0;
}

/* Finds out whether this host belongs to a cluster, which decides the further checks. */
static void identify_host(struct doctor *d, const struct cluster_option *where)
{
    struct topic t = {"cluster", ""};
    struct host *h = &d->examination.host;
    struct why text;
    char id[37];
    int err = host_set_dir(h, where->host_dir, &text);

    /* A host that has not joined is judged by the setup that qbd cluster init or qbd cluster join
     * would choose for it. */
    h->systemd = strcmp(h->dir, HOST_DIR_DEFAULT) == 0 && access("/run/systemd/system", F_OK) == 0;

    if (!err && !where->local && !host_has_joined(h)) {
        why_set(&text, "this host has not joined a cluster, so there are no paths to check");
        if (h->systemd)
            setup_choose_users(h);
    } else if (!err && (err = open_cluster(d, where, &text)) == 0) {
        why_set(&text, "this is the host %s of the cluster %s", d->cluster.host,
                uuid_format(&h->cluster, id));
    }

    note(d, t, err ? SEVERITY_ERROR : SEVERITY_OK,
         err ? "Check --root or --dir, and run the command as root." : "", &text);
}

static int add_own_disk(void *user, const struct node_config *c, struct why *why)
{
    struct doctor *d = user;
    if (c->node.role == ROLE_REPLICA && !host_node_has_left(d->cluster.book, &c->node))
        add_check(d, "disk", doctor_check_disk, c->data);
    return 0;
}

static void add_paths(struct doctor *d)
{
    struct node n;
    struct why why;
    add_check(d, "certificates", doctor_check_credentials, "");

    /* Without credentials, every path would fail for the reason that the check above reports. */
    if (stream_load_tls(&why) < 0) {
        why_set(&why, "the paths to the daemons were not checked");
        note(d, (struct topic){"path", ""}, SEVERITY_WARNING,
             "Solve the problem with the certificates.", &why);
        return;
    }

    for (uint32_t i = 0; book_get(d->cluster.book, i, &n); i++)
        if (n.address[0] && !(n.flags & NODE_REMOVED))
            add_check(d, "path", doctor_check_paths, n.host);
}

static void choose_checks(struct doctor *d, const struct doctor_request *rq)
{
    struct why why;

    add_check(d, "version", doctor_check_programs, "");
    add_check(d, "kernel", doctor_check_kernel, "");
    add_check(d, "nbd_faults", doctor_check_driver, "");
    add_check(d, "programs", doctor_check_software, "");
    add_check(d, "firewall", doctor_check_firewall, "");
    add_check(d, "limits", doctor_check_resources, "");
    add_check(d, "clock_source", doctor_check_clock, "");
    add_check(d, "encryption", doctor_check_encryption, d->examination.host.dir);

    if (d->examination.cluster && host_each_node(&d->examination.host, add_own_disk, d, &why) < 0)
        note(d, (struct topic){"cluster", ""}, SEVERITY_ERROR,
             "Run the command as root. If the file is damaged, the daemon cannot start.", &why);
    for (unsigned i = 0; i < rq->n_dirs; i++)
        add_check(d, "disk", doctor_check_disk, rq->dirs[i]);

    if (!d->examination.cluster)
        return;
    add_check(d, "state", doctor_check_state, "");
    add_check(d, "attach", doctor_check_frontend, "");
    add_check(d, "attachment", doctor_check_attachments, "");
    add_paths(d);
}

/* ---- running them ---- */

static int run_check(const void *argument, struct why *why)
{
    const struct check *c = argument;
    c->fn(c->examination, c->subject);
    return 0;
}

/* Warns if a disk shares its file system with another one. `devices` maps each file system to the
 * first disk on it. Only the first finding of a disk has a `device`, which this function removes.
 */
static void check_sharing(struct doctor *d, json_t *finding, json_t *devices)
{
    const char *dir = json_text_or(finding, "subject", "");
    char key[32];
    struct why text;
    snprintf(key, sizeof key, "%lld", (long long)json_number_or(finding, "device", 0));
    if (json_object_del(finding, "device") < 0 || d->cluster.local)
        return;

    const char *other = json_text_or(devices, key, NULL);
    if (!other) {
        json_object_set_new(devices, key, json_string(dir));
        return;
    }

    why_set(&text, "%s is on the same file system as %s, so its free space counts twice", dir,
            other);
    note(d, (struct topic){"disk", dir}, SEVERITY_WARNING, "Give each disk its own file system.",
         &text);
}

/* Waits for a check, and takes its findings. A check that fails or hangs becomes an error too. */
static void collect(struct doctor *d, struct check *c, uint64_t until_ms, json_t *devices)
{
    int err = subtask_finish(&c->task, until_ms);
    char *rest;
    struct why text;

    for (char *line = strtok_r(c->task.output, "\n", &rest); line;
         line = strtok_r(NULL, "\n", &rest)) {
        json_t *finding = json_loads(line, 0, NULL);
        if (json_array_append_new(d->findings, finding) == 0)
            check_sharing(d, finding, devices);
    }
    free(c->task.output);
    if (!err)
        return;

    bool disk_hangs = c->task.timed_out && c->fn == doctor_check_disk;
    if (disk_hangs)
        why_set(&text, "the file system of %s does not answer", c->subject);
    else
        why_set(&text, "the check%s%s is incomplete: %s", c->subject[0] ? " of " : "", c->subject,
                c->task.why.text);
    note(d, (struct topic){c->name, c->subject}, SEVERITY_ERROR,
         disk_hangs ? "See dmesg for disk errors, and check whether the file system is frozen."
                    : "Check the load of the host, and try again with a longer --timeout.",
         &text);
}

static size_t count_level(json_t *findings, const char *level)
{
    size_t i, n = 0;
    json_t *finding;
    json_array_foreach(findings, i, finding)
        n += strcmp(json_text_or(finding, "level", ""), level) == 0;
    return n;
}

json_t *doctor_examine(const struct doctor_request *rq)
{
    struct doctor d = {.examination.step_ms = rq->timeout_ms / 3, .findings = json_array()};
    uint64_t until_ms = clock_now_ms() + rq->timeout_ms;
    json_auto_t *devices = json_object();

    identify_host(&d, &rq->where);
    choose_checks(&d, rq);

    for (size_t i = 0; i < d.n; i++)
        subtask_start(&d.check[i].task, run_check, &d.check[i]);
    for (size_t i = 0; i < d.n; i++)
        collect(&d, &d.check[i], until_ms, devices);

    free(d.check);
    cluster_close(&d.cluster);
    const char *health = count_level(d.findings, "error")     ? "error"
                         : count_level(d.findings, "warning") ? "warning"
                                                              : "ok";
    return json_pack("{s:s, s:o}", "health", health, "checks", d.findings);
}

/* ---- printing ---- */

/* The errors come last, so that they stay on the screen. */
void doctor_print(FILE *f, json_t *report)
{
    static const char *const levels[] = {"ok", "warning", "error"};
    json_t *findings = json_object_get(report, "checks"), *o;
    size_t i, errors = count_level(findings, "error"), warnings = count_level(findings, "warning");

    for (size_t k = 0; k < ARRAY_LEN(levels); k++) {
        json_array_foreach(findings, i, o) {
            if (strcmp(json_text_or(o, "level", ""), levels[k]) != 0)
                continue;
            terminal_wrap(f, 0, 9, "%s%-8s %s\n", k ? "\n" : "", levels[k],
                          json_text_or(o, "message", ""));
            if (k)
                terminal_wrap(f, 0, 9, "%-8s %s\n", "", json_text_or(o, "advice", ""));
        }
    }

    fprintf(f, "\nFound %zu error%s and %zu warning%s.\n", errors, errors == 1 ? "" : "s", warnings,
            warnings == 1 ? "" : "s");
}
