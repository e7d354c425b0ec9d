/* SPDX-License-Identifier: Apache-2.0 */
/* Creates a certificate authority and credentials in the temporary directory of uring_fixture.h.
 * Include it after cmocka.h. */
#ifndef QBD_TESTS_LIB_BASE_TLS_FIXTURE_H
#define QBD_TESTS_LIB_BASE_TLS_FIXTURE_H

#include "base/tls/tls.h"
#include "tests/lib/base/uring_fixture.h"
#include "base/tls/pki.h"

__attribute__((unused)) static int make_party(const char *authority, const char *unit,
                                              const char *name, int days)
{
    struct why why;
    struct pki_request r = {.kind = pki_find_kind(unit), .name = name, .days = days};
    if (pki_issue(in_dir(authority), &r, &why) == 0)
        return 0;
    fprintf(stderr, "%s\n", why.text);
    return -1;
}

/* The authority "pki" and its first party. */
__attribute__((unused)) static int make_authority(const char *unit, const char *name)
{
    struct why why;
    if (pki_init(in_dir("pki"), 10, &why) == 0)
        return make_party("pki", unit, name, 10);
    fprintf(stderr, "%s\n", why.text);
    return -1;
}

/* Loads the credentials of a member of the cluster. */
__attribute__((unused)) static struct tls *tls_of(const char *name)
{
    struct why why;
    char dir[200];
    struct tls_options o = {.certificates = dir, .cluster = true};
    struct tls *t = NULL;
    snprintf(dir, sizeof dir, "%s/%s", in_dir("pki"), name);
    if (tls_new(&o, &t, &why) < 0)
        fail_msg("%s", why.text);
    return t;
}

#endif
