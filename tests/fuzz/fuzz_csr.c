/* SPDX-License-Identifier: Apache-2.0 */
/* What a joining host asks the CA to sign: an address in the first line, and then a certificate
 * signing request. No input may obtain another subject, or the name of the managers. */
#include "base/tls/pki.h"
#include "tests/fuzz/fuzz.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static struct pki_authority authority;
    char text[4096] = "", *csr = text;
    struct why why;
    struct pki_digest key;
    struct pki_certificate c;
    MUST(authority.key || pki_authority_new(PKI_UNLIMITED_DAYS, &authority, &why) == 0);
    input_take(&(struct input){data, size}, text, sizeof text - 1);
    struct pki_request r = {.kind = pki_find_kind("storage"),
                            .name = "host",
                            .host = {strsep(&csr, "\n")},
                            .n_hosts = 1,
                            .days = 1};
    char *certificate = csr ? pki_sign(&authority, csr, &r, &why) : NULL;
    if (!certificate)
        return 0;
    MUST(pki_check_csr(csr, &key, &why) == 0 && pki_describe(certificate, &c, &why) == 0);
    MUST(strcmp(c.name, "host") == 0 && strcmp(c.unit, "storage") == 0);
    MUST(!pki_covers(certificate, PKI_MANAGER_NAME));
    pki_text_free(certificate);
    return 0;
}
