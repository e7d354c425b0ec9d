/* SPDX-License-Identifier: Apache-2.0 */
/* See domain.h. */
#include "tools/host/libvirt/domain.h"

#include <expat.h>
#include <stdlib.h>

#include "base/util/must.h"
#include "base/util/parse.h"
#include "base/util/text.h"
#include "base/util/uuid.h"
#include "tools/device/link.h"
#include "tools/device/mapping.h"
#include "tools/host/setup/host.h"

#define OWN_ELEMENT DOMAIN_NAMESPACE " guest"

struct reader {
    XML_Parser parser;
    struct domain *domain;
    unsigned depth; /* It is 1 in <domain>, 2 in <devices>, and 3 in <disk>. */
    char *text;     /* It collects the text of <name> or <uuid>, and is NULL elsewhere. */
    bool in_metadata;
    size_t first_of_device; /* The index of the present device's first volume. */
    bool device_is_shared, device_is_read_only;
};

static const char *attribute(const char **attributes, const char *name)
{
    for (; attributes[0]; attributes += 2)
        if (strcmp(attributes[0], name) == 0)
            return attributes[1];
    return "";
}

static void take_name(char to[NAME_MAX_BYTES], const char *text)
{
    text_set(to, parse_is_valid_name(text) ? text : "", NAME_MAX_BYTES);
}

/* Adds a volume to the domain if the path has this form. The volume's name is between the prefix
 * and the last occurrence of `end`, which may be NULL. */
static void take_volume(struct domain *d, const char *path, const char *prefix, const char *end)
{
    struct domain_volume v = {.is_indirect = end || strcmp(prefix, LINK_DIR "/") != 0};
    if (strncmp(path, prefix, strlen(prefix)) != 0)
        return;

    TEXT_SET(v.name, path + strlen(prefix));
    char *rest = end ? strrchr(v.name, end[0]) : NULL;
    if (end && (!rest || strncmp(rest, end, strlen(end)) != 0))
        return;
    if (rest)
        *rest = '\0';
    if (!attachment_name_is_valid(v.name))
        return;

    v.is_shared = v.is_read_only = strchr(v.name, '@');
    d->volume = must_realloc(d->volume, (d->n_volumes + 1) * sizeof *d->volume);
    d->volume[d->n_volumes++] = v;
}

static void take_path(struct reader *r, const char *path)
{
    take_volume(r->domain, path, LINK_DIR "/", NULL);
    take_volume(r->domain, path, LINK_DIR "/", "+part");
    take_volume(r->domain, path, MAPPING_DIR MAPPING_PREFIX, NULL);
}

/* Expat 2.9 deprecates these two functions. Older versions lack their 64-bit replacements. */
#if XML_MAJOR_VERSION > 2 || XML_MINOR_VERSION >= 9
#define XML_GetCurrentByteIndex XML_GetCurrentByteIndex64
#define XML_GetCurrentByteCount XML_GetCurrentByteCount64
#endif

static size_t tag_start(const struct reader *r)
{
    return (size_t)XML_GetCurrentByteIndex(r->parser);
}

static size_t tag_end(const struct reader *r)
{
    return tag_start(r) + (size_t)XML_GetCurrentByteCount(r->parser);
}

/* Expat calls this for each start tag. It notes the guest's identity, the position of qbd's element
 * in the metadata, and the volumes in the sources of each device. */
static void on_start(void *user, const char *name, const char **attributes)
{
    struct reader *r = user;
    struct domain *d = r->domain;

    /* The root element has an id only while the guest runs. */
    if (++r->depth == 1) {
        d->is_running = *attribute(attributes, "id");
        return;
    }

    /* Its children include the guest's identity and the metadata. */
    if (r->depth == 2) {
        r->text = strcmp(name, "uuid") == 0 ? d->uuid : strcmp(name, "name") == 0 ? d->name : NULL;
        r->in_metadata = strcmp(name, "metadata") == 0;
        if (r->in_metadata) { /* An empty <metadata/> is replaced as a whole. */
            d->element_end = tag_end(r);
            d->has_metadata = d->xml[d->element_end - 2] != '/';
            d->element_start = d->has_metadata ? d->element_end : tag_start(r);
        }
        return;
    }

    /* The rest of the metadata belongs to other programs. */
    if (r->in_metadata) {
        if (r->depth == 3 && strcmp(name, OWN_ELEMENT) == 0) {
            d->element_start = tag_start(r);
            take_name(d->host, attribute(attributes, "host"));
            take_name(d->migration, attribute(attributes, "migration"));
        }
        return;
    }

    /* Any other element at this depth may be a device. */
    if (r->depth == 3) {
        r->first_of_device = d->n_volumes;
        r->device_is_shared = r->device_is_read_only = false;
        return;
    }

    /* The elements inside a device name its volumes, and say how the guest uses them. */
    if (strcmp(name, "source") == 0) {
        take_path(r, attribute(attributes, "dev"));
        take_path(r, attribute(attributes, "file"));
    } else if (strcmp(name, "host") == 0) {
        take_volume(d, attribute(attributes, "socket"), HOST_DEFAULT_SOCKETS "/", ".sock");
    } else if (strcmp(name, "readonly") == 0 || strcmp(name, "shareable") == 0) {
        r->device_is_shared = true;
        r->device_is_read_only |= strcmp(name, "readonly") == 0;
    }
}

static void on_text(void *user, const char *text, int len)
{
    struct reader *r = user;
    if (!r->text || r->depth != 2)
        return;
    size_t used = strlen(r->text);
    snprintf(r->text + used, DOMAIN_TEXT_BYTES - used, "%.*s", len, text);
}

static void on_end(void *user, const char *name)
{
    struct reader *r = user;
    struct domain *d = r->domain;
    if (r->depth == 3 && r->in_metadata && strcmp(name, OWN_ELEMENT) == 0)
        d->element_end = tag_end(r);

    if (r->depth == 3 && !r->in_metadata && r->device_is_shared)
        for (size_t i = r->first_of_device; i < d->n_volumes; i++) {
            d->volume[i].is_shared = true;
            d->volume[i].is_read_only |= r->device_is_read_only;
        }

    /* Without metadata, qbd's element goes just before the end tag of the domain. */
    if (--r->depth == 0 && d->element_end == 0)
        d->element_start = d->element_end = tag_start(r);
}

/* Keeps one entry for each volume. It is shared, read-only or indirect only if all its uses are. */
static void merge_duplicates(struct domain *d)
{
    size_t n = 0;
    for (size_t i = 0; i < d->n_volumes; i++) {
        size_t kept = 0;
        while (kept < n && strcmp(d->volume[kept].name, d->volume[i].name) != 0)
            kept++;
        if (kept == n)
            d->volume[n++] = d->volume[i];
        d->volume[kept].is_shared &= d->volume[i].is_shared;
        d->volume[kept].is_read_only &= d->volume[i].is_read_only;
        d->volume[kept].is_indirect &= d->volume[i].is_indirect;
    }
    d->n_volumes = n;
}

int domain_read(FILE *file, struct domain *ret, struct why *why)
{
    int err = 0;
    *ret = (struct domain){0};
    ssize_t len = getdelim(&ret->xml, &(size_t){0}, '\0', file);
    if (len <= 0 || len > INT_MAX)
        return why_set(why, "libvirt has given no definition of the guest");

    struct reader r = {.parser = XML_ParserCreateNS(NULL, ' '), .domain = ret};
    assert(r.parser);
    XML_SetUserData(r.parser, &r);
    XML_SetElementHandler(r.parser, on_start, on_end);
    XML_SetCharacterDataHandler(r.parser, on_text);

    if (XML_Parse(r.parser, ret->xml, (int)len, XML_TRUE) != XML_STATUS_OK)
        err = why_set(why, "the definition of the guest is not valid XML: %s",
                      XML_ErrorString(XML_GetErrorCode(r.parser)));
    else if (uuid_parse(ret->uuid, &(struct uuid){0}) < 0)
        err = why_set(why, "the definition of the guest has no UUID");

    XML_ParserFree(r.parser);
    merge_duplicates(ret);
    return err;
}

void domain_free(struct domain *d)
{
    free(d->xml);
    free(d->volume);
}

void domain_write(const struct domain *d, const char *host, const char *migration, FILE *file)
{
    fwrite(d->xml, 1, d->element_start, file);
    fprintf(file, "%s<qbd:guest xmlns:qbd='" DOMAIN_NAMESPACE "' host='%s' migration='%s'/>%s%s",
            d->has_metadata ? "" : "<metadata>", host, migration,
            d->has_metadata ? "" : "</metadata>", d->xml + d->element_end);
}
