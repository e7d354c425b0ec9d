/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The cluster's certificate authority: see pki.h.
 *
 * Invariants:
 * - A private key is never readable by anyone but its owner, not even briefly.
 * - A file is either complete or absent.
 */
#include "tools/admin/pki.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <openssl/err.h>
#include <openssl/evp.h>
#include <openssl/pem.h>
#include <openssl/x509v3.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

#define SKEW_S 3600 /* Certificates are backdated by an hour, because clocks differ. */
#define DAY_S 86400L

static const struct pki_kind kinds[] = {
    {"replica", true, "a replica's daemon"},
    {"frontend", true, "a front end, towards replicas and NBD clients"},
    {"operator", true, "the command qbd; qbd rebuild may be a front end for a while"},
    {"client", false, "an NBD client"},
};

const struct pki_kind *pki_find_kind(const char *unit)
{
    for (size_t i = 0; i < ARRAY_LEN(kinds); i++)
        if (strcmp(kinds[i].unit, unit) == 0)
            return &kinds[i];
    return NULL;
}

static int openssl_because(struct why *why, const char *what)
{
    unsigned long error = ERR_peek_error();
    const char *reason =
        ERR_SYSTEM_ERROR(error) ? strerror(ERR_GET_REASON(error)) : ERR_reason_error_string(error);
    ERR_clear_error();
    return because(why, "%s: %s", what, reason ? reason : "OpenSSL failed");
}

/* ---- files ---- */

struct pem_path {
    /*
     * A path that is too long is still too long after truncation, so the kernel reports
     * ENAMETOOLONG.
     */
    char s[PATH_MAX + 32];
};

static struct pem_path pem_path(const char *dir, const char *name)
{
    struct pem_path p;
    snprintf(p.s, sizeof p.s, "%.*s/%.20s.pem", PATH_MAX, dir, name);
    return p;
}

/*
 * Gives a file to the owner of its directory, because root may renew credentials that a daemon's
 * user must read.
 */
static bool give_to_owner(int fd, const char *dir)
{
    struct stat st;
    return geteuid() != 0 || (stat(dir, &st) == 0 && fchown(fd, st.st_uid, st.st_gid) == 0);
}

/* Writes the output of `put` to a temporary file, then renames it into place. */
static int write_pem(const char *dir, const char *name, int (*put)(FILE *f, void *what), void *what,
                     mode_t mode, struct why *why)
{
    struct pem_path path = pem_path(dir, name), new = pem_path(dir, name);
    strcat(new.s, ".new");
    unlink(new.s);
    int fd = open(new.s, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, mode);
    if (fd < 0)
        return because(why, "cannot create %s: %s", new.s, strerror(errno));
    FILE *f = fdopen(fd, "w");
    int err = 0;
    if (!f)
        err = because(why, "cannot write %s: %s", path.s, strerror(errno));
    else if (!give_to_owner(fd, dir))
        err = because(why, "cannot change the owner of %s to the owner of its directory: %s",
                      path.s, strerror(errno));
    else if (!put(f, what))
        err = openssl_because(why, path.s);
    else if (fflush(f) != 0 || fsync(fd) < 0)
        err = because(why, "cannot write %s: %s", path.s, strerror(errno));
    if ((f ? fclose(f) : close(fd)) != 0 && !err)
        err = because(why, "cannot write %s: %s", path.s, strerror(errno));
    if (!err && rename(new.s, path.s) < 0)
        err = because(why, "cannot replace %s: %s", path.s, strerror(errno));
    if (err)
        unlink(new.s);
    return err;
}

static int put_key(FILE *f, void *key)
{
    return PEM_write_PrivateKey(f, key, NULL, NULL, 0, NULL, NULL);
}

static int put_certificate(FILE *f, void *x)
{
    return PEM_write_X509(f, x);
}

static int make_directory(const char *dir, struct why *why)
{
    return mkdir(dir, 0700) == 0 || errno == EEXIST
               ? 0
               : because(why, "cannot create %s: %s", dir, strerror(errno));
}

static int sync_directory(const char *dir, struct why *why)
{
    int err = file_sync_dir(dir);
    return err ? because(why, "cannot sync %s: %s", dir, strerror(-err)) : 0;
}

/* ---- certificates ---- */

struct authority {
    EVP_PKEY *key;
    X509 *certificate;
};

static bool add_extension(X509 *x, X509 *issuer, int nid, const char *value)
{
    X509V3_CTX ctx;
    X509V3_set_ctx_nodb(&ctx);
    X509V3_set_ctx(&ctx, issuer, x, NULL, NULL, 0);
    X509_EXTENSION *e = X509V3_EXT_conf_nid(NULL, &ctx, nid, value);
    bool good = e && X509_add_ext(x, e, -1);
    X509_EXTENSION_free(e);
    return good;
}

static bool set_serial(X509 *x)
{
    struct uuid random;
    random_uuid(&random);
    random.b[0] &= 0x7f; /* The serial number must be positive. */
    BIGNUM *n = BN_bin2bn(random.b, sizeof random.b, NULL);
    bool good = n && BN_to_ASN1_INTEGER(n, X509_get_serialNumber(x));
    BN_free(n);
    return good;
}

static bool set_subject(X509 *x, const char *unit, const char *name)
{
    X509_NAME *subject = X509_get_subject_name(x);
    return X509_NAME_add_entry_by_txt(subject, "OU", MBSTRING_UTF8, (const unsigned char *)unit, -1,
                                      -1, 0) &&
           X509_NAME_add_entry_by_txt(subject, "CN", MBSTRING_UTF8, (const unsigned char *)name, -1,
                                      -1, 0);
}

/* Returns a certificate without extensions and signature, or NULL. */
static X509 *new_certificate(EVP_PKEY *key, const char *unit, const char *name,
                             const X509_NAME *issuer, int days)
{
    X509 *x = X509_new();
    if (x && X509_set_version(x, X509_VERSION_3) && set_serial(x) && X509_set_pubkey(x, key) &&
        set_subject(x, unit, name) &&
        X509_set_issuer_name(x, issuer ? issuer : X509_get_subject_name(x)) &&
        X509_gmtime_adj(X509_getm_notBefore(x), days < 0 ? 2 * days * DAY_S : -SKEW_S) &&
        X509_gmtime_adj(X509_getm_notAfter(x), days * DAY_S))
        return x;
    X509_free(x);
    return NULL;
}

int pki_init(const char *dir, int days, struct why *why)
{
    if (make_directory(dir, why) < 0)
        return -1;
    if (access(pem_path(dir, "ca-key").s, F_OK) == 0)
        return because(why,
                       "%s already contains a certificate authority; a new authority would "
                       "invalidate all its certificates (to replace it, remove ca-key.pem first)",
                       dir);
    if (errno != ENOENT)
        return because(why, "cannot determine whether %s contains a certificate authority: %s", dir,
                       strerror(errno));
    EVP_PKEY *key = EVP_EC_gen("P-256");
    X509 *x = key ? new_certificate(key, "authority", "qbd cluster", NULL, days) : NULL;
    int err = -1;
    if (!x || !add_extension(x, x, NID_basic_constraints, "critical,CA:TRUE,pathlen:0") ||
        !add_extension(x, x, NID_key_usage, "critical,keyCertSign,cRLSign") ||
        !add_extension(x, x, NID_subject_key_identifier, "hash") ||
        !X509_sign(x, key, EVP_sha256()))
        openssl_because(why, "cannot create the certificate authority");
    else if (write_pem(dir, "ca-cert", put_certificate, x, 0644, why) < 0 ||
             write_pem(dir, "ca-key", put_key, key, 0600, why) < 0)
        /* The key is written last, and only an existing key prevents repeating the command. */
        why_append(why, "no certificate authority was created");
    else
        err = sync_directory(dir, why);
    X509_free(x);
    EVP_PKEY_free(key);
    return err;
}

static void drop_authority(struct authority *a)
{
    EVP_PKEY_free(a->key);
    X509_free(a->certificate);
}

static int load_authority(const char *dir, struct authority *ret, struct why *why)
{
    struct pem_path key = pem_path(dir, "ca-key"), certificate = pem_path(dir, "ca-cert");
    FILE *k = fopen(key.s, "re"), *c = k ? fopen(certificate.s, "re") : NULL;
    int err = errno;
    *ret = (struct authority){k ? PEM_read_PrivateKey(k, NULL, NULL, NULL) : NULL,
                              c ? PEM_read_X509(c, NULL, NULL, NULL) : NULL};
    if (!k || !c)
        because(why, "%s: %s%s", k ? certificate.s : key.s, strerror(err),
                !k && err == ENOENT ? " (run qbd pki init to create a certificate authority)" : "");
    else if (!ret->key || !ret->certificate)
        openssl_because(why, ret->key ? certificate.s : key.s);
    if (k)
        fclose(k);
    if (c)
        fclose(c);
    if (ret->key && ret->certificate)
        return 0;
    drop_authority(ret);
    return -1;
}

/*
 * Formats the subject alternative names, "DNS:NAME,IP:ADDRESS". A client that verifies the server's
 * host name compares it with them.
 */
static int host_names(const struct pki_request *r, char *text, size_t cap, struct why *why)
{
    size_t n = 0;
    for (unsigned i = 0; i < r->n_hosts; i++) {
        const char *h = r->host[i];
        if (!*h ||
            h[strspn(h, "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789.:*-")])
            return because(why, "'%s' is not a valid host name or IP address", h);
        bool is_address = strchr(h, ':') || !h[strspn(h, "0123456789.")];
        n += (size_t)snprintf(text + n, cap - n, "%s%s:%s", i ? "," : "", is_address ? "IP" : "DNS",
                              h);
        if (n >= cap)
            return because(why, "the list of host names is too long");
    }
    return 0;
}

/* Limits the certificate's validity to that of its CA, because it is not trusted after that. */
static bool end_with(X509 *x, const X509 *ca)
{
    const ASN1_TIME *end = X509_get0_notAfter(ca);
    return ASN1_TIME_compare(X509_get0_notAfter(x), end) <= 0 || X509_set1_notAfter(x, end);
}

static X509 *sign(const struct authority *ca, EVP_PKEY *key, const struct pki_request *r,
                  struct why *why)
{
    char hosts[4096] = "";
    if (host_names(r, hosts, sizeof hosts, why) < 0)
        return NULL;
    if (X509_cmp_current_time(X509_get0_notAfter(ca->certificate)) < 0) {
        because(why, "the certificate authority has expired, so its certificates are not accepted; "
                     "create a new authority (see docs/guide/tls.md)");
        return NULL;
    }
    X509 *x = new_certificate(key, r->kind->unit, r->name, X509_get_subject_name(ca->certificate),
                              r->days);
    if (x && end_with(x, ca->certificate) &&
        add_extension(x, ca->certificate, NID_basic_constraints, "critical,CA:FALSE") &&
        add_extension(x, ca->certificate, NID_key_usage, "critical,digitalSignature") &&
        add_extension(x, ca->certificate, NID_ext_key_usage,
                      r->kind->server ? "serverAuth,clientAuth" : "clientAuth") &&
        add_extension(x, ca->certificate, NID_authority_key_identifier, "keyid") &&
        (!hosts[0] || add_extension(x, ca->certificate, NID_subject_alt_name, hosts)) &&
        X509_sign(x, ca->key, EVP_sha256()))
        return x;
    X509_free(x);
    openssl_because(why, "cannot create a certificate");
    return NULL;
}

/*
 * Writes the credentials under the file names that qemu, libnbd and nbdkit use. A party that is
 * both server and client uses the same certificate for both roles.
 */
static int write_party(const char *dir, const struct authority *ca, EVP_PKEY *key, X509 *x,
                       bool server, struct why *why)
{
    if (make_directory(dir, why) < 0 ||
        write_pem(dir, "ca-cert", put_certificate, ca->certificate, 0644, why) < 0)
        return -1;
    if ((server && (write_pem(dir, "server-key", put_key, key, 0600, why) < 0 ||
                    write_pem(dir, "server-cert", put_certificate, x, 0644, why) < 0)) ||
        write_pem(dir, "client-key", put_key, key, 0600, why) < 0 ||
        write_pem(dir, "client-cert", put_certificate, x, 0644, why) < 0 ||
        sync_directory(dir, why) < 0)
        return why_append(why,
                          "the keys and certificates in %s may not match now. Run the same command "
                          "again before you use them",
                          dir);
    return 0;
}

int pki_issue(const char *dir, const struct pki_request *r, struct why *why)
{
    struct authority ca;
    char party[PATH_MAX];
    if (load_authority(dir, &ca, why) < 0)
        return -1;
    int err = -1;
    EVP_PKEY *key = EVP_EC_gen("P-256");
    X509 *x = key ? sign(&ca, key, r, why) : NULL;
    if (!key)
        openssl_because(why, "cannot create a key");
    else if (x && snprintf(party, sizeof party, "%s/%s", dir, r->name) >= (int)sizeof party)
        because(why, "the path %.100s... is too long", dir);
    else if (x)
        err = write_party(party, &ca, key, x, r->kind->server, why);
    X509_free(x);
    EVP_PKEY_free(key);
    drop_authority(&ca);
    return err;
}
