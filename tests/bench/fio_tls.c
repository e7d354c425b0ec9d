/* SPDX-License-Identifier: Apache-2.0 */
/* LD_PRELOADed into fio: lets libnbd read the certificates that a URI names (tls-certificates=DIR),
 * which fio has no option for. */
#include <dlfcn.h>
#include <libnbd.h>

struct nbd_handle *nbd_create(void)
{
    struct nbd_handle *(*create)(void) =
        (struct nbd_handle * (*)(void)) dlsym(RTLD_NEXT, "nbd_create");
    struct nbd_handle *h = create();
    if (h)
        nbd_set_uri_allow_local_file(h, true);
    return h;
}
