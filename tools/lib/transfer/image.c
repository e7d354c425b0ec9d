/* SPDX-License-Identifier: Apache-2.0 */
/* See image.h. An image may come from a stranger, and can name any file of this host as its
 * backing file, data file or extent. Its owner can also change it after the inspection, which
 * therefore only explains a refusal. The protection is the sandbox of qemu's programs. */
#include "tools/lib/transfer/image.h"

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <libgen.h>
#include <libnbd.h>
#include <poll.h>
#include <signal.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/un.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/util/json.h"
#include "base/util/text.h"
#include "tools/lib/transfer/partial.h"
#include "tools/lib/transfer/task.h"
#include "tools/lib/common/sandbox.h"

#define POLL_MS 100
#define STATUS_BYTES (UINT64_C(1) << 30)
#define CHECK_FOUND_LEAKS 3  /* With this status of qemu-img check, the data is intact. */
#define CHECK_UNSUPPORTED 63 /* The format has no check. */

static const char *const formats[] = {"raw", "qcow2", "vmdk"};

static bool format_is_known(const char *format)
{
    bool found = false;
    for (size_t i = 0; i < ARRAY_LEN(formats); i++)
        found |= strcmp(format, formats[i]) == 0;
    return found;
}

/* Takes the format from the file's suffix. The suffix counts more than the contents: a guest can
 * write any header into a raw image, and an image with a damaged header looks raw. */
static void take_suffix(struct image *im)
{
    const char *dot = strrchr(im->name, '.');
    if (!im->format && dot && format_is_known(dot + 1))
        im->format = dot + 1;
}

static int fail(const struct image *im, const char *verb, int error, struct why *why)
{
    return why_set(why, "cannot %s %s: %s", verb, strcmp(im->name, "-") ? im->name : "the stream",
                   strerror(error ? error : EIO));
}

static struct sandbox sandbox_of(const struct image *im)
{
    return (struct sandbox){.file = im->fd,
                            .writes = im->temporary[0],
                            .reads_all = im->follows,
                            .output = memfd_create("output", MFD_CLOEXEC),
                            .errors = memfd_create("errors", MFD_CLOEXEC)};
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

/* Starts qemu-nbd for the image in a sandbox, and connects im->nbd to it. */
static int start_server(struct image *im, const char *path, struct why *why)
{
    struct sandbox s = sandbox_of(im);
    const char *argv[] = {"qemu-nbd", s.writes ? "--cache=writeback" : "--read-only",
                          "--format", im->format,
                          path,       NULL};

    s.listener = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0);
    int fd = connect_privately(s.listener);
    im->server =
        fd < 0 ? fail(im, "create a socket in /tmp for", errno, why) : sandbox_start(&s, argv, why);
    close(s.listener);

    im->nbd = im->server > 0 ? nbd_create() : NULL;
    bool is_prepared =
        im->nbd && nbd_add_meta_context(im->nbd, LIBNBD_CONTEXT_BASE_ALLOCATION) == 0;
    if (!is_prepared && fd >= 0)
        close(fd);
    int err = is_prepared ? nbd_connect_socket(im->nbd, fd) : -1;

    struct why cause = take_errors(&s);
    if (err && im->server > 0)
        why_set(why, "qemu-nbd cannot open %s: %s", im->name,
                cause.text[0] ? cause.text : nbd_get_error());
    return err;
}

/* Returns the exit status, or -1. `why` gets the first line of the errors. For a new image, the
 * program runs in the image's directory. */
static int run_qemu_img(const struct image *im, const char *const argv[], json_t **ret,
                        struct why *why)
{
    char dir[PATH_MAX];
    struct sandbox s = sandbox_of(im);
    int status = 0;
    s.dir = s.writes ? dirname(memcpy(dir, im->temporary, sizeof dir)) : NULL;
    pid_t pid = sandbox_start(&s, argv, why);
    bool has_exited = pid > 0 && child_wait(pid, CHILD_NO_TIMEOUT, &status) && WIFEXITED(status);

    if (ret)
        *ret = lseek(s.output, 0, SEEK_SET) == 0 ? json_loadfd(s.output, 0, NULL) : NULL;
    struct why cause = take_errors(&s);

    if (pid < 0)
        return why_append(why, "raw data can also pass through a pipe, with - as the file");
    if (!has_exited)
        return why_set(why, "qemu-img was killed by signal %d", WTERMSIG(status));
    why_set(why, "qemu-img exited with status %d: %s", WEXITSTATUS(status), cause.text);
    return WEXITSTATUS(status) == SANDBOX_FAILED ? -1 : WEXITSTATUS(status);
}

/* Waits in poll(), because a signal would not end a read or a write of a pipe. */
static int await_stream(const struct image *im, short event, struct why *why)
{
    while (task_check(why) == 0)
        if (poll(&(struct pollfd){.fd = im->fd, .events = event}, 1, POLL_MS) > 0)
            return 0;
    return -1;
}

/* Returns 1 if the image is a stream, and 0 if not. */
static int open_stream(struct image *im, bool writes, struct why *why)
{
    struct stat st;
    if (strcmp(im->name, "-") == 0)
        im->fd = writes ? STDOUT_FILENO : STDIN_FILENO;
    else if (stat(im->name, &st) < 0 || !S_ISFIFO(st.st_mode))
        return 0;
    else if ((im->fd = open(im->name, (writes ? O_WRONLY : O_RDONLY) | O_CLOEXEC)) < 0)
        return fail(im, "open", errno, why);

    if (isatty(im->fd))
        return why_set(why, "a terminal cannot carry an image; use a pipe or a file");
    if (im->format && strcmp(im->format, "raw") != 0)
        return why_set(why, "a pipe can carry only raw data; use a file for %s", im->format);
    return 1;
}

/* ---- reading ---- */

static const char *detect_format(const uint8_t *start)
{
    static const struct {
        unsigned offset;
        const char *magic, *format;
    } known[] = {
        {0, "QFI\xfb", "qcow2"},     {0, "KDMV", "vmdk"},    {0, "# Disk Descriptor", "vmdk"},
        {0, "vhdxfile", "vhdx"},     {0, "conectix", "vpc"}, {64, "\x7f\x10\xda\xbe", "vdi"},
        {0, "\x1f\x8b\x08", "gzip"}, {0, "\3757zXZ", "xz"},  {0, "\x28\xb5\x2f\xfd", "zstd"},
        {4, "1AY&SY", "bzip2"},      {0, "PK\3\4", "zip"},   {257, "ustar", "tar"}};

    for (size_t i = 0; i < ARRAY_LEN(known); i++)
        if (memcmp(start + known[i].offset, known[i].magic, strlen(known[i].magic)) == 0)
            return known[i].format;
    return "raw";
}

static int refuse_format(const char *format, struct why *why)
{
    return why_set(why,
                   "the data has the format %s; give a file in the format raw, qcow2 or vmdk, or "
                   "add --format raw to import these bytes as they are",
                   format);
}

static int refuse_reference(const struct image *im, const char *kind, const char *file,
                            struct why *why)
{
    why_set(why,
            "%s refers to %s%.200s, whose contents would become part of the volume; if you trust "
            "the image, add --follow-backing",
            im->name, kind, file);
    TEXT_SET(why->text, why->text);
    return -1;
}

static int check_references(const struct image *im, const char *path, json_t *info, struct why *why)
{
    json_t *data = json_object_get(json_object_get(info, "format-specific"), "data"), *extent;
    size_t i;
    if (json_object_get(info, "backing-filename"))
        return refuse_reference(im, "the backing file ", json_text_or(info, "backing-filename", ""),
                                why);

    json_array_foreach(json_object_get(data, "extents"), i, extent)
        if (strcmp(json_text_or(extent, "filename", ""), path) != 0)
            return refuse_reference(im, "the file ", json_text_or(extent, "filename", ""), why);
    return 0;
}

/* qemu reads the missing end of a truncated image as zeroes. Only its check notices that. */
static int check_layer(const struct image *im, json_t *info, struct why *why)
{
    const char *path = json_text_or(info, "filename", ""),
               *format = json_text_or(info, "format", "");
    const char *name = im->follows ? path : im->name;
    struct why cause;

    if (json_is_true(json_object_get(info, "encrypted")))
        return why_set(why, "%s is encrypted; decrypt it with qemu-img convert", name);
    if (strcmp(format, "raw") == 0)
        return 0;

    int status = run_qemu_img(im, (const char *[]){"qemu-img", "check", "-f", format, path, NULL},
                              NULL, &cause);
    if (status == 0 || status == CHECK_FOUND_LEAKS)
        return 0;
    if (status < 0)
        return why_set(why, "cannot check %s: %.300s", name, cause.text);
    if (status == CHECK_UNSUPPORTED)
        return why_set(
            why,
            "%s has the format %s, which qemu-img cannot check; convert it with qemu-img convert",
            name, format);
    return why_set(why,
                   "%s is damaged or incomplete (%.200s); get it again, or try qemu-img check -r "
                   "all on a copy",
                   name, cause.text);
}

/* qemu-img opens the extents of a vmdk image at once, and fails in the sandbox. */
static bool names_other_file(const char *error)
{
    return strstr(error, SANDBOX_FILE "': Could not open '") &&
           !strstr(error, "': Could not open '" SANDBOX_FILE "'");
}

/* Refuses an image that is damaged or encrypted, or that refers to other files without permission.
 * With --backing-chain, qemu-img prints an array with an element for each layer. */
static int inspect(const struct image *im, const char *path, struct why *why)
{
    const char *argv[] = {"qemu-img", "info",     "--output=json",
                          "-f",       im->format, im->follows ? "--backing-chain" : "--",
                          path,       NULL};
    json_t *info, *layer;
    struct why cause;
    size_t i;

    int err = run_qemu_img(im, argv, &info, &cause);
    if (err < 0)
        *why = cause;
    else if (err && !im->follows && names_other_file(cause.text))
        err = refuse_reference(im, "another file", "", why);
    else if (err || !info)
        err = why_set(why, "%s is damaged, in use, or no %s image: %s", im->name, im->format,
                      cause.text);
    else if (!im->follows)
        err = check_references(im, path, info, why) < 0 ? -1 : check_layer(im, info, why);

    json_array_foreach(info, i, layer)
        err = err ? err : check_layer(im, layer, why);
    json_decref(info);
    return err;
}

int image_open(struct image *im, bool follows, struct why *why)
{
    char path[PATH_MAX]; /* qemu would take a relative path such as nbd:x for a protocol. */
    uint8_t start[BLOCK_SIZE] = {0};

    int is_stream = open_stream(im, false, why);
    im->size_bytes = UINT64_MAX;
    if (is_stream)
        return is_stream < 0 ? -1 : 0;

    if (!realpath(im->name, path) || (im->fd = open(path, O_RDONLY | O_CLOEXEC)) < 0 ||
        read(im->fd, start, sizeof start) < 0)
        return fail(im, "read", errno, why);

    const char *requested = im->format, *detected = detect_format(start);
    take_suffix(im);
    im->format = im->format ? im->format : detected;
    if (!requested && strcmp(im->format, "raw") == 0 && strcmp(detected, "raw") != 0)
        return why_set(why,
                       "%s is named like a raw image, but its data has the format %s; correct its "
                       "name, or add --format raw to import these bytes as they are",
                       im->name, detected);

    if (!format_is_known(im->format))
        return refuse_format(im->format, why);

    /* Even qemu-img info may open a data file (CVE-2024-4467), so its feature bit is read here. */
    bool is_qcow2_v3 = strcmp(im->format, "qcow2") == 0 && memcmp(start, "QFI\xfb\0\0\0\3", 8) == 0;
    bool has_data_file = is_qcow2_v3 && (start[79] & 4);
    if (!follows && has_data_file)
        return refuse_reference(im, "an external data file", "", why);

    if (!follows && strcmp(im->format, "raw") != 0 && !sandbox_limits_files())
        return why_set(
            why,
            "%s could name any file of this host, and the kernel has no Landlock to prevent that; "
            "enable Landlock, or add --follow-backing if you trust the image",
            im->name);

    /* The names of backing files are relative to the image's real path. */
    const char *source = follows ? path : SANDBOX_FILE;
    im->follows = follows;
    if (inspect(im, source, why) < 0 || start_server(im, source, why) < 0)
        return -1;

    im->size_bytes = (uint64_t)nbd_get_size(im->nbd);
    return 0;
}

/* NOLINTNEXTLINE(readability-non-const-parameter): libnbd defines the type. */
static int on_extent(void *user, const char *context, uint64_t offset, uint32_t *entries, size_t n,
                     int *error)
{
    struct image *im = user;
    if (n >= 2 && (entries[1] & LIBNBD_STATE_ZERO))
        im->position = offset + entries[0] - entries[0] % BLOCK_SIZE;
    return 0;
}

int image_skip_hole(struct image *im, struct why *why)
{
    uint64_t len = min_u64(im->size_bytes - im->position, STATUS_BYTES);
    nbd_extent_callback callback = {.callback = on_extent, .user_data = im};
    if (im->nbd && len > 0 &&
        nbd_block_status(im->nbd, len, im->position, callback, LIBNBD_CMD_FLAG_REQ_ONE) < 0)
        return fail(im, "read the map of", nbd_get_errno(), why);
    return 0;
}

struct data_count {
    uint64_t end;        /* Of the extents that were seen. */
    uint64_t data_bytes; /* It includes the whole blocks at both ends of each extent. */
};

/* NOLINTNEXTLINE(readability-non-const-parameter): libnbd defines the type. */
static int count_extents(void *user, const char *context, uint64_t offset, uint32_t *entries,
                         size_t n, int *error)
{
    struct data_count *c = user;
    for (size_t i = 0; i + 1 < n; i += 2) {
        uint64_t first_block = c->end / BLOCK_SIZE;
        c->end += entries[i];
        if (!(entries[i + 1] & LIBNBD_STATE_ZERO))
            c->data_bytes += ((c->end + BLOCK_SIZE - 1) / BLOCK_SIZE - first_block) * BLOCK_SIZE;
    }
    return 0;
}

static int count_by_map(struct image *im, uint64_t *ret_bytes, struct why *why)
{
    struct data_count c = {0};
    while (c.end < im->size_bytes) {
        uint64_t start = c.end, len = min_u64(im->size_bytes - start, STATUS_BYTES);
        nbd_extent_callback callback = {.callback = count_extents, .user_data = &c};
        if (task_check(why) < 0)
            return -1;
        if (nbd_block_status(im->nbd, len, start, callback, 0) < 0 || c.end == start)
            return fail(im, "read the map of", nbd_get_errno(), why);
    }

    *ret_bytes = c.data_bytes;
    return 0;
}

int image_count_data(struct image *im, uint8_t *buffer, uint64_t *ret_bytes, struct why *why)
{
    assert(image_is_file(im));
    if (!buffer)
        return count_by_map(im, ret_bytes, why);

    uint64_t position = im->position, bytes = 0;
    for (im->position = 0; im->position < im->size_bytes;) {
        if (task_check(why) < 0 || image_skip_hole(im, why) < 0 ||
            image_read(im, buffer, IMAGE_COUNT_BYTES, why) < 0)
            return -1;
        for (size_t at = 0; at < IMAGE_COUNT_BYTES; at += BLOCK_SIZE)
            bytes += bytes_are_zero(buffer + at, BLOCK_SIZE) ? 0 : BLOCK_SIZE;
    }
    im->position = position;
    *ret_bytes = bytes;
    return 0;
}

static int read_stream(struct image *im, uint8_t *data, size_t len, struct why *why)
{
    for (size_t done = 0; done < len && im->size_bytes == UINT64_MAX;) {
        if (await_stream(im, POLLIN, why) < 0)
            return -1;
        ssize_t n = read(im->fd, data + done, len - done);
        if (n < 0)
            return fail(im, "read", errno, why);

        done += (size_t)n;
        if (n == 0)
            im->size_bytes = im->position + done;
    }

    return task_check(why); /* Ctrl-C also ends the writer, which looks like the end of the data. */
}

int image_read(struct image *im, uint8_t *data, size_t len, struct why *why)
{
    if (!im->nbd && read_stream(im, data, len, why) < 0)
        return -1;

    size_t n = min_u64(len, im->size_bytes - im->position);
    if (im->nbd && n > 0 && nbd_pread(im->nbd, data, n, im->position, 0) < 0)
        return task_check(why) < 0 ? -1
                                   : why_set(why,
                                             "%s is damaged or unreadable after byte %" PRIu64
                                             " of its contents (%s); get it again",
                                             im->name, im->position, strerror(nbd_get_errno()));

    memset(data + n, 0, len - n);
    im->position += n;

    /* The format of a stream shows in its first bytes. */
    if (im->format)
        return 0;
    im->format = detect_format(data);
    return strcmp(im->format, "raw") == 0 ? 0 : refuse_format(im->format, why);
}

/* ---- writing ---- */

int image_create(struct image *im, uint64_t size_bytes, struct why *why)
{
    char path[PATH_MAX], size[24];
    struct stat st;

    int is_stream = open_stream(im, true, why);
    im->size_bytes = size_bytes;
    if (is_stream)
        return is_stream < 0 ? -1 : 0;

    if (stat(im->name, &st) == 0 && (S_ISBLK(st.st_mode) || S_ISCHR(st.st_mode)))
        return why_set(why, "%s is a device; to overwrite it, give - as the file and add >%s",
                       im->name, im->name);
    if (lstat(im->name, &st) == 0)
        return why_set(why, "%s already exists; remove it, or choose another name", im->name);

    take_suffix(im);
    im->format = im->format ? im->format : "raw";

    /* A vmdk image contains the name of its file, so only the directory is temporary. */
    snprintf(path, sizeof path, "%s%s.partial-XXXXXX", im->name[0] == '/' ? "" : "./", im->name);
    if (!mkdtemp(path))
        return fail(im, "create", errno, why);
    im->lock_fd = partial_lock(path);

    const char *slash = strrchr(im->name, '/');
    if (snprintf(im->temporary, PATH_MAX, "%s/%s", path, slash ? slash + 1 : im->name) >=
            PATH_MAX ||
        (im->fd = open(im->temporary, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0600)) < 0)
        return fail(im, "create", errno, why);

    snprintf(size, sizeof size, "%" PRIu64, size_bytes);
    snprintf(path, sizeof path, ".%s", strrchr(im->temporary, '/'));
    if (run_qemu_img(im, (const char *[]){"qemu-img", "create", "-f", im->format, path, size, NULL},
                     NULL, why) != 0)
        return -1;

    return start_server(im, SANDBOX_FILE, why);
}

/* With NULL as `data`, it writes zeroes. */
static int write_stream(struct image *im, const uint8_t *data, uint64_t len, struct why *why)
{
    static const uint8_t zeroes[64 << 10];
    for (uint64_t done = 0; done < len;) {
        if (await_stream(im, POLLOUT, why) < 0)
            return -1;
        ssize_t n = write(im->fd, data ? data + done : zeroes, min_u64(len - done, sizeof zeroes));
        if (n < 0)
            return fail(im, "write to", errno, why);
        done += (uint64_t)n;
    }

    im->position += len;
    return 0;
}

int image_write(struct image *im, uint64_t offset, const uint8_t *data, size_t len, struct why *why)
{
    assert(offset >= im->position);
    if (im->nbd)
        return nbd_pwrite(im->nbd, data, len, offset, 0) < 0
                   ? fail(im, "write to", nbd_get_errno(), why)
                   : 0;
    return write_stream(im, NULL, offset - im->position, why) < 0
               ? -1
               : write_stream(im, data, len, why);
}

static void stop_server(struct image *im)
{
    if (im->server <= 0)
        return;

    /* A server that only reads has nothing to save, and a subverted server might never end. */
    if (!im->temporary[0] || !im->nbd || nbd_shutdown(im->nbd, 0) < 0)
        kill(im->server, SIGKILL);

    nbd_close(im->nbd);
    child_wait(im->server, CHILD_NO_TIMEOUT, NULL);
    im->server = 0;
    im->nbd = NULL;
}

int image_finish(struct image *im, struct why *why)
{
    if (!im->nbd)
        return write_stream(im, NULL, im->size_bytes - im->position, why);

    if (nbd_flush(im->nbd, 0) < 0)
        return fail(im, "write to", nbd_get_errno(), why);
    stop_server(im);

    /* NFS cannot rename without replacing. */
    bool is_named = renameat2(AT_FDCWD, im->temporary, AT_FDCWD, im->name, RENAME_NOREPLACE) == 0 ||
                    (errno == EINVAL && rename(im->temporary, im->name) == 0);
    return is_named && fsync(im->fd) == 0 ? 0 : fail(im, "create", errno, why);
}

void image_close(struct image *im)
{
    stop_server(im);
    if (im->fd > STDERR_FILENO)
        close(im->fd);
    if (im->temporary[0]) {
        unlink(im->temporary);
        partial_release(dirname(im->temporary), im->lock_fd);
    }
}
