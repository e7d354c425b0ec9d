/* SPDX-License-Identifier: Apache-2.0 */
/* The files of the certificate authority and of credentials. See pki.h.
 *
 * Invariants:
 * - A private key is never readable by any user but its owner, not even briefly. The exception
 *   is the group of a directory with FILE_SHARED_DIR_MODE.
 * - A file is either complete or absent. */
#include "base/tls/pki.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/io/error.h"
#include "base/tls/pki_dir.h"
#include "base/util/file.h"

struct pki_path pki_path(const char *dir, const char *name)
{
    struct pki_path p;
    size_t len = strlen("client");
    bool is_moved =
        strncmp(name, "client", len) == 0 && access(pki_path(dir, PKI_OPERATOR_CERT).s, F_OK) == 0;
    snprintf(p.s, sizeof p.s, "%.*s/%s%.30s.pem", PATH_MAX, dir, is_moved ? "daemon" : "",
             is_moved ? name + len : name);
    return p;
}

bool pki_is_key_copy(const char *dir, const char *name)
{
    struct stat st;
    return lstat(pki_path(dir, name).s, &st) == 0 && st.st_uid == 0 &&
           st.st_mode == (S_IFREG | PKI_KEY_COPY_MODE);
}

/* The daemons' user can replace the files, so only the opened file counts. The next key's copy
 * comes first, so that a copy is not missed if it is renamed meanwhile. */
int pki_key_copy_make_private(const char *dir)
{
    static const char *const names[] = {PKI_NEXT_KEY_COPY, PKI_KEY_COPY};
    int err = 0;
    for (size_t i = 0; i < ARRAY_LEN(names); i++) {
        struct stat st;
        int fd = open(pki_path(dir, names[i]).s, O_RDONLY | O_NOFOLLOW | O_NONBLOCK | O_CLOEXEC);
        if (fd < 0)
            continue;

        bool has_old_mode = fstat(fd, &st) == 0 && st.st_uid == 0 &&
                            st.st_mode == (S_IFREG | PKI_KEY_COPY_MODE | S_IROTH);
        if (has_old_mode && fchmod(fd, PKI_KEY_COPY_MODE) < 0)
            err = -errno;
        close(fd);
    }
    return err;
}

char *pki_read(const char *dir, const char *name, struct why *why)
{
    struct pki_path path = pki_path(dir, name);
    char *text = NULL;
    size_t cap = 0;

    FILE *f = file_open_stream(path.s);
    if (!f || getdelim(&text, &cap, 0, f) < 0) {
        why_set(why, "%s: %s", path.s, f && feof(f) ? "the file is empty" : error_text(-errno));
        free(text);
        text = NULL;
    }

    if (f)
        fclose(f);
    return text;
}

int pki_write(const char *dir, const char *name, const char *text, struct why *why)
{
    struct pki_path path = pki_path(dir, name);
    struct stat st;

    int err = file_make_dir(dir, 0700);
    if (err && err != -EEXIST)
        return why_set(why, "cannot create %s: %s", dir, error_text(err));

    bool is_shared = stat(dir, &st) == 0 && (st.st_mode & ALLPERMS) == FILE_SHARED_DIR_MODE;
    mode_t key_mode = is_shared ? 0640 : 0600;
    err = file_replace(dir, basename(path.s), strstr(name, "-key") ? key_mode : 0644, "%s", text);
    return err ? why_set(why, "cannot write %s: %s", path.s, error_text(err)) : 0;
}

int pki_authority_load(const char *dir, struct pki_authority *ret, struct why *why)
{
    struct pki_authority a = {.key = pki_read(dir, "ca-key", why)};
    a.certificate = a.key ? pki_read(dir, "ca-cert", why) : NULL;
    if (!a.certificate) {
        pki_authority_free(&a);
        return why_append(why, "only the hosts of the managers have the certificate authority");
    }
    *ret = a;
    return 0;
}

int pki_authority_save(const char *dir, const struct pki_authority *a, struct why *why)
{
    /* The key is written last, because only an existing key prevents repeating pki_init(). */
    if (pki_write(dir, "ca-cert", a->certificate, why) < 0 ||
        pki_write(dir, "ca-key", a->key, why) < 0)
        return why_append(why, "no certificate authority was created");
    return 0;
}

int pki_credentials_save(const char *dir, const char *ca_certificate, const char *key,
                         const char *certificate, struct why *why)
{
    struct pki_certificate c;
    if (pki_describe(certificate, &c, why) < 0 ||
        pki_write(dir, "ca-cert", ca_certificate, why) < 0)
        return -1;

    const struct pki_kind *kind = pki_find_kind(c.unit);
    bool server = kind && kind->server;
    bool has_failed = server && (pki_write(dir, "server-key", key, why) < 0 ||
                                 pki_write(dir, "server-cert", certificate, why) < 0);
    if (has_failed || pki_write(dir, "client-key", key, why) < 0 ||
        pki_write(dir, "client-cert", certificate, why) < 0)
        return why_append(why,
                          "the keys and certificates in %s may not match now. Run the same command "
                          "again before you use them",
                          dir);
    return 0;
}

int pki_init(const char *dir, int days, struct why *why)
{
    struct pki_authority a;
    if (access(pki_path(dir, "ca-key").s, F_OK) == 0)
        return why_set(why,
                       "%s already contains a certificate authority; a new authority would "
                       "invalidate all its certificates (to replace it, remove ca-key.pem first)",
                       dir);
    if (errno != ENOENT)
        return why_set(why, "cannot determine whether %s contains a certificate authority: %s", dir,
                       strerror(errno));

    if (pki_authority_new(days, &a, why) < 0)
        return -1;
    int err = pki_authority_save(dir, &a, why);
    pki_authority_free(&a);
    return err;
}

int pki_issue_to(const char *dir, const char *to, const struct pki_request *r, struct why *why)
{
    struct pki_authority a = {0};
    if (pki_authority_load(dir, &a, why) < 0)
        return -1;

    char *key = pki_new_key(why);
    char *csr = key ? pki_new_csr(key, why) : NULL;
    char *certificate = csr ? pki_sign(&a, csr, r, why) : NULL;
    int err = certificate ? pki_credentials_save(to, a.certificate, key, certificate, why) : -1;

    pki_text_free(certificate);
    pki_text_free(csr);
    pki_text_free(key);
    pki_authority_free(&a);
    return err;
}

int pki_issue(const char *dir, const struct pki_request *r, struct why *why)
{
    char to[PATH_MAX];
    if (snprintf(to, sizeof to, "%s/%s", dir, r->name) >= (int)sizeof to)
        return why_set(why, "the path %.100s... is too long", dir);
    return pki_issue_to(dir, to, r, why);
}
