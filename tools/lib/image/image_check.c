/* SPDX-License-Identifier: Apache-2.0 */
/* Inspects an image file before it is read.
 *
 * qemu reads the missing end of a file as zeroes, and its own check overlooks that for most kinds
 * of files. Each file must therefore reach as far as the image's map says. An image has one layer,
 * and one more for each backing file. A layer may keep its data in further files. */
#include <fcntl.h>
#include <libgen.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/util/must.h"
#include "base/util/text.h"
#include "base/util/units.h"
#include "tools/lib/common/sandbox.h"
#include "tools/lib/image/image_format.h"
#include "tools/lib/image/image_internal.h"

#define CHECK_FOUND_LEAKS 3  /* With this status of qemu-img check, the data is intact. */
#define CHECK_UNSUPPORTED 63 /* The format has no check. */
#define VMDK_MAX_BYTES (UINT64_C(2) << 40) /* Of a single file. */
#define VMDK_TABLE_RATIO 8192              /* Its two sets of tables take this part of its size. */
#define VPC_TYPE_OFFSET 63
#define VPC_TYPE_DIFFERENCING 4

struct inspection {
    struct image *image;
    json_t *layers; /* The results of qemu-img info, from the top to the base. */
    /* The file whose length was asked last. */
    const char *measured;
    uint64_t measured_bytes;
};

static json_t *details_of(json_t *layer)
{
    return json_object_get(json_object_get(layer, "format-specific"), "data");
}

static bool has_format(json_t *layer, const char *format)
{
    return strcmp(json_text_or(layer, "format", ""), format) == 0;
}

/* Without `follows`, the only file is the one that is open, whatever qemu-img has printed. */
static const char *title_of(const struct image *im, const char *path)
{
    return im->follows ? path : im->name;
}

static int open_part(const struct image *im, const char *path, struct why *why)
{
    int fd = im->follows ? open(path, O_RDONLY | O_CLOEXEC) : fcntl(im->fd, F_DUPFD_CLOEXEC, 0);
    return fd < 0 ? why_set(why, "cannot open %s: %s", title_of(im, path), strerror(errno)) : fd;
}

static uint64_t length_of(int fd)
{
    off_t end = lseek(fd, 0, SEEK_END);
    return end < 0 ? 0 : (uint64_t)end;
}

static int refuse_cut(const char *name, struct why *why)
{
    return why_set(
        why,
        "%s is incomplete: the image has data beyond the end of that file; get it again, "
        "or add --allow-short if you are sure that no data is missing",
        name);
}

/* ---- references ---- */

static int refuse_reference(const struct image *im, const char *kind, const char *file,
                            struct why *why)
{
    return why_set(
        why,
        "%s refers to %s%.200s, whose contents would become part of the volume; if you trust "
        "the image, add --follow-backing",
        im->name, kind, file);
}

static int check_references(const struct image *im, const char *path, json_t *info, struct why *why)
{
    json_t *data = details_of(info), *extent;
    size_t i;
    if (json_object_get(info, "backing-filename"))
        return refuse_reference(im, "the backing file ", json_text_or(info, "backing-filename", ""),
                                why);

    json_array_foreach(json_object_get(data, "extents"), i, extent)
        if (strcmp(json_text_or(extent, "filename", ""), path) != 0)
            return refuse_reference(im, "the file ", json_text_or(extent, "filename", ""), why);
    return 0;
}

/* qemu-img opens the extents of a vmdk image at once, and fails in the sandbox. */
static bool names_other_file(const char *error)
{
    return strstr(error, SANDBOX_FILE "': Could not open '") &&
           !strstr(error, "': Could not open '" SANDBOX_FILE "'");
}

/* Refuses the images that qemu must not even open. */
static int check_header(const struct image *im, const uint8_t *start, struct why *why)
{
    /* Even qemu-img info may open a data file (CVE-2024-4467), so its feature bit is read here. */
    bool is_qcow2_v3 = strcmp(im->format, "qcow2") == 0 && memcmp(start, "QFI\xfb\0\0\0\3", 8) == 0;
    if (!im->follows && is_qcow2_v3 && (start[79] & 4))
        return refuse_reference(im, "an external data file", "", why);

    if (!im->follows && strcmp(im->format, "raw") != 0 && !sandbox_limits_files())
        return why_set(
            why,
            "%s could name any file of this host, and the kernel has no Landlock to prevent that; "
            "enable Landlock, or add --follow-backing if you trust the image",
            im->name);
    return 0;
}

static int explain_failed_open(const struct image *im, const uint8_t *start, const char *cause,
                               struct why *why)
{
    const char *detected = image_format_of_data(start);
    if (!im->follows && names_other_file(cause))
        return refuse_reference(im, "another file", "", why);

    if (im->follows && strstr(cause, strerror(ENOENT)))
        return why_set(why,
                       "%s needs a backing file or a data file that is missing (%.400s); put that "
                       "file there, or name a backing file's new place with qemu-img rebase -u",
                       im->name, cause);

    if (strstr(cause, "\" lock"))
        return why_set(why, "a file of %s is in use (%.400s); shut its guest down", im->name,
                       cause);

    if (strcmp(detected, im->format) != 0)
        return why_set(why,
                       "%s is no %s image, because it does not begin like one; add --format %s if "
                       "it is %s, or else get it again",
                       im->name, im->format, detected,
                       strcmp(detected, "raw") == 0 ? "a raw disk, as the flat file of a vmdk is"
                                                    : "only named wrongly");

    return why_set(why,
                   "%s is damaged or incomplete, or qemu cannot read this kind of %s image "
                   "(%.400s); get it again, or see whether qemu-img convert can copy it",
                   im->name, im->format, cause);
}

/* With --backing-chain, qemu-img prints an array with an element for each layer. */
static int list_layers(struct inspection *x, const char *path, const uint8_t *start,
                       struct why *why)
{
    struct image *im = x->image;
    const char *argv[] = {"qemu-img", "info",     "--output=json",
                          "-f",       im->format, im->follows ? "--backing-chain" : "--",
                          path,       NULL};
    json_auto_t *info = NULL;
    struct why cause;

    int status = image_run_qemu(im, argv, NULL, &info, &cause);
    if (status < 0)
        return why_set(why, "%s", cause.text);
    if (status > 0 || !info)
        return explain_failed_open(im, start, cause.text, why);

    x->layers = im->follows ? json_incref(info) : json_pack("[O]", info);
    return im->follows ? 0 : check_references(im, path, info, why);
}

/* ---- layers ---- */

/* A raw backing file may be shorter than the image above it, but not than its own contents. */
static int check_raw_layer(int fd, const char *name, struct why *why)
{
    uint8_t *head = must_realloc(NULL, CONTENTS_HEAD_BYTES);
    struct contents contents;

    memset(head, 0, CONTENTS_HEAD_BYTES);
    int err = pread(fd, head, CONTENTS_HEAD_BYTES, 0) < 0
                  ? why_set(why, "cannot read %s: %s", name, strerror(errno))
                  : contents_of_disk(head, &contents, why);
    free(head);
    return err ? err : contents_check_length(&contents, name, length_of(fd), why);
}

/* qemu ignores the parent of such a file, and reads zeroes in place of its data. */
static bool is_differencing_vpc(int fd)
{
    uint8_t header[VPC_TYPE_OFFSET + 1];
    return pread(fd, header, sizeof header, 0) == sizeof header &&
           memcmp(header, "conectix", 8) == 0 && header[VPC_TYPE_OFFSET] == VPC_TYPE_DIFFERENCING;
}

static int run_check(const struct image *im, const char *path, const char *format, struct why *why)
{
    struct why cause;
    int status = image_run_qemu(im, (const char *[]){"qemu-img", "check", "-f", format, path, NULL},
                                NULL, NULL, &cause);

    if (status == 0 || status == CHECK_FOUND_LEAKS || status == CHECK_UNSUPPORTED)
        return 0;
    if (status < 0)
        return why_set(why, "%s", cause.text);
    return why_set(why,
                   "%s is damaged or incomplete (%.200s); get it again, or try qemu-img check -r "
                   "all on a copy",
                   title_of(im, path), cause.text);
}

static int check_layer(const struct image *im, json_t *layer, bool is_top, struct why *why)
{
    const char *path = json_text_or(layer, "filename", ""), *name = title_of(im, path);
    const char *format = json_text_or(layer, "format", "");

    if (json_is_true(json_object_get(layer, "encrypted")))
        return why_set(why, "%s is encrypted; decrypt it with qemu-img convert", name);
    if (!image_format_is_known(format))
        return why_set(why,
                       "%s has the format %s, which qemu-img cannot check; convert it with "
                       "qemu-img convert",
                       name, format);

    FILE_FD fd = open_part(im, path, why);
    if (fd < 0)
        return -1;
    if (has_format(layer, "raw"))
        return is_top || im->allows_short ? 0 : check_raw_layer(fd, name, why);
    if (has_format(layer, "vpc") && is_differencing_vpc(fd))
        return why_set(why,
                       "%s has only the differences from a parent disk, which qemu cannot follow; "
                       "merge it into that disk with the tools of its hypervisor",
                       name);

    if (run_check(im, path, format, why) < 0)
        return -1;
    if (has_format(layer, "qcow2") && !im->allows_short &&
        image_qcow2_min_bytes(fd) > length_of(fd))
        return refuse_cut(name, why);
    return 0;
}

/* The other files of an image must be as still as its first one. */
static int watch_files(struct image *im, json_t *layer, struct why *why)
{
    json_t *extent;
    size_t i;
    json_array_foreach(json_object_get(details_of(layer), "extents"), i, extent)
        if (source_use_add(&im->use, json_text(extent, "filename"), why) < 0)
            return -1;

    const char *data_file = json_text_or(details_of(layer), "data-file", NULL);
    if (data_file && source_use_add(&im->use, data_file, why) < 0)
        return -1;
    return source_use_add(&im->use, json_text(layer, "filename"), why);
}

/* ---- the map ---- */

/* Returns the file in which a layer keeps the byte at `position` of the disk. qemu looks for a data
 * file from its working directory, which is that of this process. */
static const char *file_at(json_t *layer, uint64_t position)
{
    json_t *extent;
    size_t i;

    json_array_foreach(json_object_get(details_of(layer), "extents"), i, extent) {
        uint64_t bytes = (uint64_t)json_number_or(extent, "virtual-size", 0);
        if (position < bytes)
            return json_text_or(extent, "filename", "");
        position -= bytes;
    }
    return json_text_or(details_of(layer), "data-file", json_text_or(layer, "filename", ""));
}

/* Each line of the map has one range, and some characters of the array around it. */
static int check_range(void *user, const char *line, struct why *why)
{
    struct inspection *x = user;
    const char *object = strchr(line, '{');
    if (!object)
        return 0;

    json_auto_t *range = json_loads(object, JSON_DISABLE_EOF_CHECK, NULL);
    json_t *layer = json_array_get(x->layers, (size_t)json_number_or(range, "depth", -1));
    if (!layer)
        return why_set(why, "the map that qemu-img has printed is not valid");

    bool is_stored = json_flag(range, "data") && json_object_get(range, "offset");
    if (!is_stored || has_format(layer, "raw"))
        return 0;

    const char *path = file_at(layer, (uint64_t)json_number_or(range, "start", 0));
    if (path != x->measured) {
        FILE_FD fd = open_part(x->image, path, why);
        if (fd < 0)
            return -1;
        x->measured = path;
        x->measured_bytes = length_of(fd);
    }

    uint64_t end =
        (uint64_t)json_number_or(range, "offset", 0) + (uint64_t)json_number_or(range, "length", 0);
    return end > x->measured_bytes ? refuse_cut(title_of(x->image, path), why) : 0;
}

static int check_map(struct inspection *x, const char *path, struct why *why)
{
    const struct image *im = x->image;
    const char *argv[] = {"qemu-img", "map", "--output=json", "-f", im->format, path, NULL};
    struct why cause;

    int status = image_run_qemu(im, argv, &(struct image_lines){check_range, x}, NULL, &cause);
    if (status > 0)
        return why_set(why, "%s is damaged or incomplete (%.200s); get it again", im->name,
                       cause.text);
    return status < 0 ? why_set(why, "%s", cause.text) : 0;
}

/* Returns the space of an open file. A file system does not count that of a device. */
static uint64_t space_of(int fd)
{
    struct stat st = {0};
    fstat(fd, &st);
    return S_ISBLK(st.st_mode) ? length_of(fd) : (uint64_t)st.st_blocks * S_BLKSIZE;
}

/* An image that the user trusts may have its data in other files or on devices. The empty tables of
 * a vmdk file may be holes, but qemu still visits each of their entries. */
static uint64_t further_space(const struct image *im, json_t *layer)
{
    uint64_t bytes = (uint64_t)json_number_or(layer, "virtual-size", 0);
    if (im->follows)
        return bytes;
    return has_format(layer, "vmdk") ? min_u64(bytes, VMDK_MAX_BYTES) / VMDK_TABLE_RATIO : 0;
}

int image_check_file(struct image *im, const char *path, const uint8_t *start, struct why *why)
{
    struct inspection x = {.image = im};
    json_t *layer;
    size_t i;

    im->stored_bytes = space_of(im->fd);
    int err = check_header(im, start, why) < 0 ? -1 : list_layers(&x, path, start, why);

    json_array_foreach(x.layers, i, layer)
        im->stored_bytes += further_space(im, layer);
    json_array_foreach(x.layers, i, layer)
        err = err || !im->follows ? err : watch_files(im, layer, why);
    json_array_foreach(x.layers, i, layer)
        err = err ? err : check_layer(im, layer, i == 0, why);
    if (!err && !im->allows_short && strcmp(im->format, "raw") != 0)
        err = check_map(&x, path, why);

    /* The message may quote a name from the image. */
    if (err)
        TEXT_SET(why->text, why->text);
    json_decref(x.layers);
    return err;
}
