/* SPDX-License-Identifier: Apache-2.0 */
/* Runs qemu's programs for an image. An image may come from a stranger, and can name any file of
 * this host as its backing file, data file or extent. Its owner can also change it after the
 * inspection, which therefore only explains a refusal. The protection is the sandbox. */
#include <fcntl.h>
#include <inttypes.h>
#include <libgen.h>
#include <libnbd.h>
#include <poll.h>
#include <signal.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/util/text.h"
#include "base/util/units.h"
#include "tools/lib/common/sandbox.h"
#include "tools/lib/image/image_internal.h"
#include "tools/lib/transfer/task.h"

#define POLL_MS 100
#define LINE_MAX_BYTES 4096

/* The tables of an honest image take space in its file, so the limits grow with that space. They
 * do not depend on a size that the image states, or on a hole in it. */
#define MEMORY_MIN_BYTES (UINT64_C(256) << 20)
#define MEMORY_MAX_BYTES (UINT64_C(2) << 30)
#define STORED_BYTES_PER_MEMORY_BYTE 2
#define CPU_MIN_S 5u
#define STORED_BYTES_PER_CPU_S (UINT64_C(8) << 20)

static struct sandbox sandbox_of(const struct image *im)
{
    bool writes = im->temporary[0];
    uint64_t memory_bytes = MEMORY_MIN_BYTES + im->stored_bytes / STORED_BYTES_PER_MEMORY_BYTE;
    return (struct sandbox){
        .file = im->fd,
        .writes = writes,
        .reads_all = im->follows,
        .output = memfd_create("output", MFD_CLOEXEC),
        .errors = memfd_create("errors", MFD_CLOEXEC),
        .memory_bytes = writes ? MEMORY_MAX_BYTES : min_u64(memory_bytes, MEMORY_MAX_BYTES),
        .cpu_s = writes ? 0 : CPU_MIN_S + im->stored_bytes / STORED_BYTES_PER_CPU_S};
}

/* Closes the outputs of a program, and returns the first line of its errors. */
static struct why take_errors(const struct sandbox *s)
{
    struct why line = {""};
    (void)!pread(s->errors, line.text, sizeof line.text / 2, 0);
    line.text[strcspn(line.text, "\n")] = '\0';
    TEXT_SET(line.text, line.text);
    close(s->output);
    close(s->errors);
    return line;
}

/* ---- qemu-nbd ---- */

/* Returns a connection that waits at `listener`, or -1 with errno. The socket loses its name, so no
 * other process can connect. */
static int connect_privately(int listener)
{
    char dir[] = "/tmp/qbd-XXXXXX";
    struct sockaddr_un address = {.sun_family = AF_UNIX};
    if (!mkdtemp(dir))
        return -1;

    snprintf(address.sun_path, sizeof address.sun_path, "%s/socket", dir);
    int fd = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0);
    if (fd >= 0 &&
        (bind(listener, (struct sockaddr *)&address, sizeof address) < 0 ||
         listen(listener, 1) < 0 || connect(fd, (struct sockaddr *)&address, sizeof address) < 0)) {
        close(fd);
        fd = -1;
    }

    unlink(address.sun_path);
    rmdir(dir);
    return fd;
}

int image_start_server(struct image *im, const char *path, struct why *why)
{
    struct sandbox s = sandbox_of(im);
    struct why cause;
    const char *argv[] = {"qemu-nbd", s.writes ? "--cache=writeback" : "--read-only",
                          "--format", im->format,
                          path,       NULL};

    /* For most makers of a vpc image, qemu would take the size from a geometry that is smaller. */
    if (strcmp(im->format, "vpc") == 0) {
        argv[2] = "--image-opts";
        argv[3] = "driver=vpc,force_size_calc=current_size,file.filename=" SANDBOX_FILE;
        argv[4] = NULL;
    }

    s.cpu_s = 0; /* Its time depends on the data, and the user sees the progress. */
    s.listener = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0);
    int fd = connect_privately(s.listener);
    im->server = fd < 0 ? image_fail(im, "create a socket in /tmp for", errno, why)
                        : sandbox_start(&s, argv, why);
    close(s.listener);

    if (im->server < 0 && fd >= 0)
        close(fd);
    int err = im->server < 0 ? -1 : nbd_source_connect_socket(&im->source, fd, &cause);

    struct why line = take_errors(&s);
    if (err && im->server > 0)
        why_set(why, "qemu-nbd cannot open %s: %s", im->name, (line.text[0] ? line : cause).text);
    return err;
}

void image_stop_server(struct image *im)
{
    /* A server that only reads has nothing to save, and a subverted server might never end. */
    bool has_saved = im->temporary[0] && im->source.nbd && nbd_shutdown(im->source.nbd, 0) == 0;
    if (im->server > 0 && !has_saved)
        kill(im->server, SIGKILL);

    nbd_source_close(&im->source);
    if (im->server > 0)
        child_wait(im->server, CHILD_NO_TIMEOUT, NULL);
    im->server = 0;
}

/* ---- qemu-img ---- */

/* The map of a large image has millions of lines, so they are not collected. */
static int read_lines(int fd, const struct image_lines *lines, struct why *why)
{
    char text[LINE_MAX_BYTES];
    for (size_t len = 0; task_check(why) == 0;) {
        if (poll(&(struct pollfd){.fd = fd, .events = POLLIN}, 1, POLL_MS) <= 0)
            continue;
        ssize_t n = read(fd, text + len, sizeof text - len);
        if (n <= 0)
            return len == 0 ? 0 : why_set(why, "the output of qemu-img is not valid");

        char *line = text, *stop = text + len + n;
        for (char *end; (end = memchr(line, '\n', (size_t)(stop - line))); line = end + 1) {
            *end = '\0';
            if (lines->take(lines->user, line, why) < 0)
                return -1;
        }
        len = (size_t)(stop - line);
        memmove(text, line, len);
    }
    return -1;
}

/* Returns the status of waitpid(), or -1 if it has ended the program itself. */
static int run_to_end(struct sandbox s, const char *const argv[], const struct image_lines *lines,
                      struct why *why)
{
    int ends[2], status = 0;
    if (pipe2(ends, O_CLOEXEC) < 0)
        return why_set(why, "cannot run qemu-img: %s", strerror(errno));

    s.output = lines ? ends[1] : s.output;
    pid_t pid = sandbox_start(&s, argv, why);
    close(ends[1]);
    int err = pid > 0 && lines ? read_lines(ends[0], lines, why) : 0;
    close(ends[0]);
    if (pid < 0)
        return why_append(why, "raw data can also pass through a pipe, with - as the file");

    while (!err && !child_wait(pid, POLL_MS, &status))
        err = task_check(why);
    if (err) {
        kill(pid, SIGKILL);
        child_wait(pid, CHILD_NO_TIMEOUT, NULL);
    }
    return err ? -1 : status;
}

int image_run_qemu(const struct image *im, const char *const argv[],
                   const struct image_lines *lines, json_t **ret, struct why *why)
{
    char dir[PATH_MAX];
    struct sandbox s = sandbox_of(im);
    s.dir = s.writes ? dirname(memcpy(dir, im->temporary, sizeof dir)) : NULL;
    int status = run_to_end(s, argv, lines, why);

    if (ret)
        *ret = lseek(s.output, 0, SEEK_SET) == 0 ? json_loadfd(s.output, 0, NULL) : NULL;
    struct why cause = take_errors(&s);
    if (status < 0 || task_check(why) < 0) /* Ctrl-C also ends qemu-img. */
        return -1;

    /* Without memory, qemu reports an error or aborts. */
    bool is_over_limit = status != 0 && (strstr(cause.text, strerror(ENOMEM)) ||
                                         strcasestr(cause.text, "failed to allocate") ||
                                         (WIFSIGNALED(status) && WTERMSIG(status) == SIGXCPU));
    if (is_over_limit && !s.writes)
        return why_set(why,
                       "%s is damaged: its check needs more than %s of memory or %" PRIu64
                       " s of CPU time, which is too much for its size; get it again, or copy it "
                       "with qemu-img convert if you trust it",
                       im->name, units_size(s.memory_bytes).s, s.cpu_s);

    /* Some damaged images make qemu abort. */
    if (WIFSIGNALED(status))
        return why_set(why, "qemu-img was killed by signal %d on %s%s%s%s", WTERMSIG(status),
                       im->name, s.writes ? "" : ", which may be damaged; get it again",
                       cause.text[0] ? "; it has said: " : "", cause.text);
    why_set(why, "qemu-img exited with status %d%s%s", WEXITSTATUS(status),
            cause.text[0] ? ": " : "", cause.text);
    return WEXITSTATUS(status) == SANDBOX_FAILED ? -1 : WEXITSTATUS(status);
}
