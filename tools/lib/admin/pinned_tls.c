/* SPDX-License-Identifier: Apache-2.0 */
/* See pinned_tls.h. */
#include "tools/lib/admin/pinned_tls.h"

#include <limits.h>
#include <stdlib.h>
#include <unistd.h>

#include "base/io/error.h"
#include "base/tls/pki.h"
#include "base/tls/pki_dir.h"
#include "base/util/text.h"
#include "tools/lib/common/command.h"

const char *pinned_tls_open(struct pinned_tls *p, const char *dir, const char *server,
                            struct why *why)
{
    static const char *const names[] = {"ca-cert", "ca-crl", "client-cert", "client-key"};
    /* The manager's unit cannot write to /tmp. */
    *p = (struct pinned_tls){.temporary = "/dev/shm/qbd-XXXXXX"};
    if (!server && !file_is_foreign(dir) && access(pki_path(dir, PKI_OPERATOR_CERT).s, F_OK) < 0)
        return dir;

    if (access("/dev/shm", W_OK) < 0)
        TEXT_SET(p->temporary, "/tmp/qbd-XXXXXX");
    if (!mkdtemp(p->temporary)) {
        why_set(why, "cannot create the directory %s: %s", p->temporary, error_text(-errno));
        return NULL;
    }

    for (size_t i = 0; i < ARRAY_LEN(names); i++) {
        struct pki_path path = pki_path(dir, names[i]);
        char link[64];
        snprintf(link, sizeof link, "%s/%s.pem", p->temporary, names[i]);

        p->pin[p->n_pins++] = file_pin(path.s);
        if (p->pin[i].fd < 0 ? errno != ENOENT : symlink(p->pin[i].path, link) < 0) {
            why_set(why, "cannot use %s: %s", path.s, error_text(-errno));
            return NULL;
        }
    }

    return server && pki_write(p->temporary, "ca-cert", server, why) < 0 ? NULL : p->temporary;
}

void pinned_tls_close(struct pinned_tls *p)
{
    if (p->n_pins)
        (void)!command_remove_tree(p->temporary);
    while (p->n_pins)
        file_unpin(&p->pin[--p->n_pins]);
}
