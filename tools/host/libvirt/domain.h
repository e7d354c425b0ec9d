/* SPDX-License-Identifier: Apache-2.0 */
/* Reads the volumes and the origin of a guest from its definition
 * (https://libvirt.org/formatdomain.html). */
#ifndef QBD_TOOLS_HOST_LIBVIRT_DOMAIN_H
#define QBD_TOOLS_HOST_LIBVIRT_DOMAIN_H

#include <stdio.h>

#include "base/proto/membership.h"
#include "base/util/why.h"

/* The XML namespace of the element that qbd keeps in the <metadata> of a running guest. */
#define DOMAIN_NAMESPACE "urn:qbd:guest:1"
#define DOMAIN_TEXT_BYTES 256

struct domain_volume {
    char name[2 * NAME_MAX_BYTES]; /* VOLUME or VOLUME@SNAPSHOT. */
    /* A backing store counts as written, because virsh blockcommit can write to it. */
    bool is_read_only;
    bool is_shared; /* It is read-only, or the disk is <shareable/>. */
    /* The disk is a socket, a partition or an encrypted mapping, and not /dev/qbd/NAME. Only an
     * operator attaches such a volume. */
    bool is_indirect;
};

struct domain {
    char *xml;
    char name[DOMAIN_TEXT_BYTES], uuid[DOMAIN_TEXT_BYTES];
    bool is_running;
    struct domain_volume *volume; /* Each name appears once. */
    size_t n_volumes;
    /* The attributes of qbd's element. Each is a valid name, or "". */
    char host[NAME_MAX_BYTES];      /* The host on which the guest runs. */
    char migration[NAME_MAX_BYTES]; /* The random id of the migration that has brought it there. */

    /* Private: the bytes of `xml` that a new element replaces. */
    size_t element_start, element_end;
    bool has_metadata;
};

/* Reads the file to its end. Returns 0 or -1. The caller always calls domain_free(). */
MUST_USE int domain_read(FILE *file, struct domain *ret, struct why *why);
void domain_free(struct domain *d);
/* Writes the definition with these attributes in qbd's element, and changes nothing else. */
void domain_write(const struct domain *d, const char *host, const char *migration, FILE *file);

#endif
