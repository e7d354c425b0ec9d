/* SPDX-License-Identifier: Apache-2.0 */
/* See bundle.h.
 *
 * Invariants:
 * - Only the commands and files that this source file names enter the archive. No directory is
 *   copied, and no symbolic link to a file of the host directory is followed.
 * - Every part passes through redact.h before it is written anywhere. */
#include "tools/host/support/bundle.h"

#include <errno.h>
#include <fcntl.h>
#include <glob.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

#include "base/process/shell.h"
#include "base/redact/redact.h"
#include "base/util/json.h"
#include "base/util/must.h"
#include "base/util/parse.h"
#include "base/util/text.h"
#include "base/util/units.h"
#include "base/util/version.h"
#include "tools/lib/common/outcome.h"
#include "tools/lib/common/program.h"
#include "tools/host/setup/host.h"
#include "tools/host/support/subtask.h"

#define FILE_MAX_BYTES ((off_t)8 << 20)
#define STATUS_TIMEOUT_MS 5000u
#define PACK_TIMEOUT_MS 300000u
#define WORDS_MAX 8u
#define TOP "qbd-support"
#define BACKUP_ENV "/etc/qbd/backup.env"
#define JOURNAL "journalctl", "--output=short-iso-precise"

struct command {
    const char *name, *words[WORDS_MAX];
};

/* None of these commands prints a token, a user or the data of a volume. */
static const struct command qbd_commands[] = {
    {"doctor.json", {"doctor", "--json"}},
    {"cluster/status.txt", {"status", "--all"}},
    {"cluster/status.json", {"status", "--json"}},
    {"cluster/metrics.txt", {"metrics"}},
    {"cluster/settings.json", {"cluster", "get", "--json"}},
    {"cluster/hosts.json", {"host", "list", "--json"}},
    {"cluster/disks.json", {"disk", "list", "--json"}},
    {"cluster/volumes.json", {"volume", "list", "--all", "--json"}},
    {"cluster/snapshots.json", {"snapshot", "list", "--json"}},
    {"cluster/schedules.json", {"schedule", "list", "--json"}},
    {"cluster/orphans.json", {"orphan", "list", "--json"}},
    {"cluster/events.json", {"events", "--limit=1000", "--json"}},
};

static const struct command systemd_commands[] = {
    {"logs/journal.log", {JOURNAL, "--lines=50000", "--unit=qbd-*"}},
    {"logs/kernel.log", {JOURNAL, "--lines=2000", "--dmesg", "--priority=warning"}},
    {"host/units.txt", {"systemctl", "list-units", "--all", "--full", "qbd-*"}},
};

static const struct command system_commands[] = {
    {"host/os-release.txt", {"cat", "/etc/os-release"}},
    {"host/memory.txt", {"cat", "/proc/meminfo"}},
    {"host/diskstats.txt", {"cat", "/proc/diskstats"}},
    {"host/network.txt", {"cat", "/proc/net/dev", "/proc/net/snmp"}},
};

/* Patterns below the host directory, and the folder of the archive that gets the files. */
static const struct {
    const char *pattern, *folder;
} host_files[] = {
    {"host.json", "state/"},         {"local.json", "state/"}, {"book.json", "state/"},
    {"nodes/*/node.json", "state/"}, {"logs/*.log", ""},
};

struct part {
    char name[256]; /* Its path in the archive. */
    struct subtask task;
};

struct bundle {
    const struct cluster_option *where;
    struct host host;
    struct cluster_handle cluster;
    struct part *part;
    size_t n;
    json_t *secrets;    /* The values of the credentials for S3. */
    char qbd[PATH_MAX]; /* The program of this command. */
    char stage[PATH_MAX];
};

/* ---- gathering the parts ---- */

static void start_part(struct bundle *b, const char *name, subtask_fn *fn, const void *argument)
{
    b->part = must_realloc(b->part, (b->n + 1) * sizeof *b->part);
    struct part *p = &b->part[b->n++];
    TEXT_SET(p->name, name);
    subtask_start(&p->task, fn, argument);
}

static int print_versions(const void *unused, struct why *why)
{
    puts(version_text());
    fflush(stdout);
    return subtask_execute((const char *[]){"uname", "-srvm", NULL}, why);
}

/* Prints the end of a regular file, from the beginning of a line. */
static int print_file(const void *path, struct why *why)
{
    struct stat st;
    int fd = file_open(path, O_RDONLY | O_NOFOLLOW | O_NONBLOCK), c;
    if (fd < 0 && errno != ELOOP && errno != EMLINK)
        return why_set(why, "cannot read %s: %s", (const char *)path, strerror(errno));
    FILE *f = fd >= 0 && fstat(fd, &st) == 0 && S_ISREG(st.st_mode) ? fdopen(fd, "r") : NULL;
    if (!f)
        return why_set(why, "%s is not a regular file", (const char *)path);

    /* Of a large file, only the end is kept, without its first partial line. */
    if (st.st_size > FILE_MAX_BYTES && fseeko(f, -FILE_MAX_BYTES, SEEK_END) == 0)
        while ((c = getc(f)) != EOF && c != '\n')
            ;

    /* A log may grow while it is read, so the copy has a limit. */
    for (off_t n = 0; n < 2 * FILE_MAX_BYTES && (c = getc_unlocked(f)) != EOF; n++)
        putchar_unlocked(c);

    int err =
        ferror(f) ? why_set(why, "cannot read %s: %s", (const char *)path, strerror(errno)) : 0;
    fclose(f);
    return err;
}

struct daemon_query {
    const struct cluster_handle *cluster;
    struct node node;
};

static int print_daemon(const void *argument, struct why *why)
{
    const struct daemon_query *q = argument;
    json_auto_t *status = cluster_node_status(q->cluster, &q->node, 0, STATUS_TIMEOUT_MS, why);
    return status ? json_dumpf(status, stdout, JSON_INDENT(2)) : -1;
}

static void start_qbd(struct bundle *b, const struct command *c)
{
    const char *argv[WORDS_MAX + 4] = {b->qbd};
    size_t n = 1;
    for (const char *const *word = c->words; *word; word++)
        argv[n++] = *word;

    argv[n++] = b->where->local ? "--dir" : "--root";
    argv[n] = b->where->host_dir;
    start_part(b, c->name, subtask_execute, argv);
}

static void start_files(struct bundle *b, const char *pattern, const char *folder)
{
    glob_t found = {0};
    char name[sizeof b->part->name], quoted[2 * HOST_DIR_MAX + 64], *end = quoted;

    /* Escape the characters of the host directory that glob() would interpret. */
    for (const char *c = b->host.dir; *c; *end++ = *c++)
        if (strchr("*?[\\", *c))
            *end++ = '\\';
    snprintf(end, sizeof quoted - (size_t)(end - quoted), "/%s", pattern);

    /* An unreadable directory becomes a missing part, which names the cause. */
    if (glob(quoted, GLOB_ERR, NULL, &found) == GLOB_ABORTED && errno != ENOENT) {
        snprintf(name, sizeof name, "%s%s", folder, pattern);
        start_part(b, name, print_file, host_path(&b->host, "%s", pattern).s);
    }

    for (size_t i = 0; i < found.gl_pathc; i++) {
        snprintf(name, sizeof name, "%s%s", folder, found.gl_pathv[i] + strlen(b->host.dir) + 1);
        start_part(b, name, print_file, found.gl_pathv[i]);
    }
    globfree(&found);
}

/* A daemon describes itself even if no manager leads. */
static void start_daemons(struct bundle *b)
{
    struct daemon_query q = {.cluster = &b->cluster};
    char name[2 * NAME_MAX_BYTES];
    for (uint32_t i = 0; book_get(b->cluster.book, i, &q.node); i++) {
        bool is_here = b->cluster.local || strcmp(q.node.host, b->cluster.host) == 0;
        snprintf(name, sizeof name, "daemons/%.63s.json", q.node.name);
        bool is_daemon = q.node.address[0] && !(q.node.flags & NODE_REMOVED);
        if (is_here && is_daemon && parse_is_valid_name(q.node.name))
            start_part(b, name, print_daemon, &q);
    }
}

static void start_parts(struct bundle *b)
{
    struct why ignored; /* The qbd commands report the same reasons. */

    start_part(b, "versions.txt", print_versions, NULL);
    for (size_t i = 0; i < ARRAY_LEN(qbd_commands); i++)
        start_qbd(b, &qbd_commands[i]);
    for (size_t i = 0; i < ARRAY_LEN(system_commands); i++)
        start_part(b, system_commands[i].name, subtask_execute, system_commands[i].words);

    if (cluster_open(&b->cluster, b->where, &ignored) == 0)
        start_daemons(b);

    /* A host whose state is lost or damaged may still have a journal. */
    if (!b->where->local && host_load(&b->host, &ignored) < 0)
        b->host.systemd = access("/run/systemd/system", F_OK) == 0;

    for (size_t i = 0; i < ARRAY_LEN(systemd_commands) && b->host.systemd; i++)
        start_part(b, systemd_commands[i].name, subtask_execute, systemd_commands[i].words);
    for (size_t i = 0; i < ARRAY_LEN(host_files); i++)
        start_files(b, host_files[i].pattern, host_files[i].folder);
}

/* ---- secrets ---- */

/* `line` is an assignment from the environment or from a file of systemd. */
static void note_secret(json_t *secrets, const char *line)
{
    static const char *const names[] = {"AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY",
                                        "AWS_SESSION_TOKEN"};
    for (size_t i = 0; i < ARRAY_LEN(names); i++) {
        const char *value = strstr(line, names[i]);
        if (!value)
            continue;
        value += strlen(names[i]);
        value += strspn(value, " \t=\"'");
        json_array_append_new(secrets, json_stringn(value, strcspn(value, " \t\r\n\"'")));
    }
}

/* These secrets have no fixed form, and the error of an S3 server may quote them. */
static json_t *find_secrets(void)
{
    json_t *secrets = json_array();
    char *line = NULL;
    size_t size = 0;

    for (char **variable = environ; *variable; variable++)
        if (strncmp(*variable, "AWS_", 4) == 0)
            note_secret(secrets, *variable);

    FILE *f = fopen(BACKUP_ENV, "re");
    while (f && getline(&line, &size, f) > 0)
        note_secret(secrets, line);
    if (f)
        fclose(f);
    free(line);
    return secrets;
}

static void redact(const struct bundle *b, char *text, size_t n)
{
    size_t i;
    json_t *secret;
    json_array_foreach(b->secrets, i, secret)
        redact_value(text, n, json_string_value(secret));
    redact_patterns(text, n);
}

/* ---- the archive ---- */

static int write_file(const char *path, const char *data, size_t n, struct why *why)
{
    int fd = open(path, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
    FILE *f = fd < 0 ? NULL : fdopen(fd, "w");
    if (!f)
        return why_set(why, "cannot create %s: %s", path, strerror(errno));

    bool written = fwrite(data, 1, n, f) == n;
    if (fclose(f) == 0 && written)
        return 0;
    why_set(why, "cannot write %s: %s", path, strerror(errno));
    unlink(path);
    return -1;
}

static int stage_file(const struct bundle *b, const char *name, char *text, size_t n,
                      struct why *why)
{
    char path[2 * PATH_MAX];
    snprintf(path, sizeof path, "%s/" TOP "/%s", b->stage, name);
    char *slash = strrchr(path, '/');
    *slash = '\0';
    if (host_make_dir(path, 0700, why) < 0)
        return -1;
    *slash = '/';

    redact(b, text, n);
    return write_file(path, text, n, why);
}

/* qbd doctor exits with 1 if it finds an error, and its output is then most needed. */
static bool is_missing(const struct part *p)
{
    bool has_report = strcmp(p->name, "doctor.json") == 0 && p->task.output_bytes > 0;
    return p->task.why.text[0] && !has_report;
}

/* Waits for all parts, and returns the list of their names with the reason for each part that is
 * missing. */
static json_t *finish_parts(struct bundle *b, uint64_t until_ms)
{
    json_t *list = json_array();
    for (struct part *p = b->part; p < b->part + b->n; p++) {
        char *reason = p->task.why.text;
        if (subtask_finish(&p->task, until_ms) < 0)
            redact(b, reason, strlen(reason));
        json_array_append_new(list, json_pack("{s:o, s:o?}", "name", json_lossy_string(p->name),
                                              "missing",
                                              is_missing(p) ? json_lossy_string(reason) : NULL));
    }
    return list;
}

static int stage_parts(const struct bundle *b, json_t *list, struct why *why)
{
    struct unit_text now = units_time((uint64_t)time(NULL));
    json_auto_t *index = json_pack("{s:s, s:O}", "created_at", now.s, "parts", list);
    char *text = json_dumps(index, JSON_INDENT(2));
    int err =
        text ? stage_file(b, "index.json", text, strlen(text), why) : why_set(why, "out of memory");

    for (const struct part *p = b->part; p < b->part + b->n && !err; p++)
        if (p->task.output_bytes > 0 || !is_missing(p))
            err = stage_file(b, p->name, p->task.output, p->task.output_bytes, why);
    free(text);
    return err;
}

static int run_tar(const void *stage, struct why *why)
{
    unsetenv("TAR_OPTIONS");
    return subtask_execute((const char *[]){"tar", "-C", stage, "-czf", "-", TOP, NULL}, why);
}

static int pack(const struct bundle *b, const char *path, size_t *ret_bytes, struct why *why)
{
    struct subtask tar;
    subtask_start(&tar, run_tar, b->stage);
    int err = subtask_finish(&tar, clock_now_ms() + PACK_TIMEOUT_MS) < 0
                  ? why_set(why, "cannot pack the archive: %s", tar.why.text)
                  : write_file(path, tar.output, tar.output_bytes, why);
    *ret_bytes = tar.output_bytes;
    free(tar.output);
    return err;
}

/* The parts are staged next to the archive, so that only one file system needs free space. */
static int make_stage(struct bundle *b, const char *path, struct why *why)
{
    snprintf(b->stage, sizeof b->stage, "%s.XXXXXX", path);
    if (access(path, F_OK) == 0)
        return why_set(why, "%s already exists; name another file", path);
    if (!mkdtemp(b->stage))
        return why_set(why, "cannot create %s: %s; name another file", path, strerror(errno));
    return 0;
}

json_t *bundle_create(const struct cluster_option *where, const char *path, unsigned timeout_ms,
                      struct why *why)
{
    struct bundle b = {.where = where};
    size_t size_bytes = 0;
    if (program_find(NULL, "qbd", b.qbd, why) < 0)
        return NULL;

    /* A wrong path is refused before the long wait, during which an interruption leaves nothing. */
    if (host_set_dir(&b.host, where->host_dir, why) < 0 || make_stage(&b, path, why) < 0)
        return NULL;
    rmdir(b.stage);

    uint64_t until_ms = clock_now_ms() + timeout_ms;
    b.secrets = find_secrets();
    start_parts(&b);
    json_auto_t *list = finish_parts(&b, until_ms);

    int err = make_stage(&b, path, why);
    if (!err) {
        outcome_if_interrupted("remove the directory %s", shell_command("%s", b.stage).s);
        err = stage_parts(&b, list, why) < 0 ? -1 : pack(&b, path, &size_bytes, why);
        (void)!command_remove_tree(b.stage);
    }

    json_t *result = err ? NULL
                         : json_pack("{s:o, s:I, s:O}", "file", json_lossy_string(path),
                                     "size_bytes", (json_int_t)size_bytes, "parts", list);

    for (size_t i = 0; i < b.n; i++)
        free(b.part[i].task.output);
    free(b.part);
    json_decref(b.secrets);
    cluster_close(&b.cluster);
    return result;
}
