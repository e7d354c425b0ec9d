/* SPDX-License-Identifier: Apache-2.0 */
/* The differences between Linux distributions: their package managers, the names of their packages
 * and the places of their certificate authorities. docs/reference/systems.md is the user's page.
 *
 * An advice is a clause without a capital letter and without a full stop. A command in it stands in
 * backquotes. Any thread may call these functions. */
#ifndef QBD_TOOLS_LIB_COMMON_DISTRO_H
#define QBD_TOOLS_LIB_COMMON_DISTRO_H

#include "base/util/why.h"

/* A family of distributions, such as RHEL with its rebuilds and Fedora. */
enum distro {
    DISTRO_UNKNOWN,
    DISTRO_DEBIAN,
    DISTRO_UBUNTU,
    DISTRO_RHEL,
    DISTRO_SUSE,
    DISTRO_ARCH,
    DISTRO_ALPINE,
    DISTROS
};

/* Returns the family that the text of an os-release file names in ID, or else in ID_LIKE. */
enum distro distro_parse(const char *os_release);
/* Returns the family of this machine. */
enum distro distro_current(void);

/* Says how to install a program. */
struct why distro_program_advice(enum distro d, const char *program);
/* Says how to get the kernel module nbd. */
const char *distro_nbd_advice(enum distro d);
/* Says how to get Linux 6.1 or newer. */
const char *distro_kernel_advice(enum distro d);

/* The certificate authorities for TLS. Both members are NULL if there are none. They point to
 * static texts or into the environment. */
struct distro_trust {
    const char *file;
    const char *dir; /* Its files have hashes as names, as OpenSSL expects. */
};
/* Returns the authorities that SSL_CERT_FILE and SSL_CERT_DIR name, or else those of the system. */
struct distro_trust distro_find_trust(void);
/* Says how to install the system's authorities. */
struct why distro_trust_advice(enum distro d);

#endif
