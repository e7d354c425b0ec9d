/* SPDX-License-Identifier: Apache-2.0 */
/* See operator_key.h. The daemons' key keeps its role until the certificate is installed, so no
 * interruption locks root out. Root and qbd-renew may take the same step at the same time. */
#include "tools/host/setup/operator_key.h"

#include <errno.h>
#include <fcntl.h>
#include <pwd.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/io/error.h"
#include "base/rpc/book_json.h"
#include "base/rpc/principal.h"
#include "base/tls/pki_dir.h"
#include "base/util/json.h"
#include "base/util/text.h"
#include "tools/lib/admin/api_client.h"

/* This file is in the host directory, where only root can replace it. */
#define REQUEST "operator-request"
#define CLIENT_CERT "./client-cert" /* See PKI_KEY_COPY for the dot. */
#define KEY_BYTES_MAX 8192u
#define ANSWER_MS 10000u
#define SPREAD_WAIT_MS 45000u
#define POLL_MS 500u

static bool is_wanted(const struct host *h)
{
    return !host_is(h, "client") && strcmp(h->user, h->manager_user) != 0;
}

static bool has_text(const char *dir, const char *name, const char *text)
{
    char *present = pki_read(dir, name, &(struct why){0});
    bool is_equal = present && strcmp(present, text) == 0;
    pki_text_free(present);
    return is_equal;
}

/* ---- root's part ---- */

static int make_dir(const struct host *h, const char *dir, struct why *why)
{
    const struct passwd *manager = getpwnam(h->manager_user);
    if (!manager)
        return why_set(why, "the user %s does not exist; create it and try again", h->manager_user);
    if (host_make_dir(dir, 0700, why) < 0)
        return -1;
    if (chown(dir, 0, manager->pw_gid) < 0 || chmod(dir, FILE_SHARED_DIR_MODE) < 0)
        return why_set(why, "cannot let %s read %s: %s", h->manager_user, dir, error_text(-errno));
    return 0;
}

/* Returns a signing request for the saved key, or NULL if it is missing, damaged or revoked. */
static char *request_for(const char *dir, const struct book *book, struct pki_digest *ret,
                         struct why *why)
{
    struct node n;
    char *key = pki_read(dir, "operator-key", why), *csr = key ? pki_new_csr(key, why) : NULL;
    pki_text_free(key);

    bool is_intact = csr && pki_check_csr(csr, ret, why) == 0;
    bool is_revoked = is_intact && principal_find(book, ret, &n) && (n.flags & NODE_REMOVED);
    if (is_intact && !is_revoked)
        return csr;
    pki_text_free(csr);
    return NULL;
}

static int create_key(const struct host *h, const char *dir, struct why *why)
{
    char *key = make_dir(h, dir, why) < 0 ? NULL : pki_new_key(why);
    int err = key ? pki_write(dir, "operator-key", key, why) : -1;
    pki_text_free(key);
    return err;
}

/* Returns the saved signing request, or NULL. */
static char *read_request(const struct host *h, struct pki_digest *ret, struct why *why)
{
    char *csr = pki_read(h->dir, REQUEST, why);
    if (csr && pki_check_csr(csr, ret, why) == 0)
        return csr;
    pki_text_free(csr);
    return NULL;
}

static int save_request(const struct host *h, const char *csr, const struct pki_digest *key,
                        struct why *why)
{
    struct pki_digest saved = {0};
    pki_text_free(read_request(h, &saved, why));
    return memcmp(&saved, key, sizeof saved) == 0 ? 0 : pki_write(h->dir, REQUEST, csr, why);
}

/* If the book has other operator keys of this host, revokes them and records `key` instead. The
 * managers record only a host's first operator key. The daemons spread what root writes here. */
static int replace_others(const struct host *h, struct book *book, const struct pki_digest *key,
                          struct why *why)
{
    struct node host, n;
    uint64_t before = book_digest(book);
    if (!principal_find_host(book, h->name, &host))
        return 0;

    struct node own = principal_make_operator(&host, key);
    for (uint32_t cursor = 0; principal_next_operator(book, &host, &cursor, &n);) {
        if (uuid_equal(&n.identity, &own.identity))
            continue;
        if (!(n.flags & NODE_REMOVED)) {
            printf("Revoked an operator key that %s does not have, and the tokens that it has "
                   "created.\n",
                   h->name);
            book_remove(book, &n.identity);
        }
        book_merge(book, &own);
    }

    return book_digest(book) != before && node_book_save(h->dir, book, why) < 0 ? -1 : 0;
}

/* Atomically writes PKI_NEXT_KEY_COPY. The file belongs to root and to the daemons' group. */
static int write_copy(const struct host *h, const char *tls, const char *key, struct why *why)
{
    const struct passwd *daemons = getpwnam(h->user);
    if (!daemons)
        return why_set(why, "the user %s does not exist; create it and try again", h->user);

    FILE_PIN dir = file_pin(tls);
    char temporary[PATH_MAX];
    snprintf(temporary, sizeof temporary, "%s/" PKI_NEXT_KEY_COPY ".XXXXXX", dir.path);
    bool is_private = dir.fd >= 0 && chmod(dir.path, FILE_SHARED_DIR_MODE) == 0;
    int fd = is_private ? mkostemp(temporary, O_CLOEXEC) : -1;
    if (fd < 0)
        return why_set(why, "cannot write to %s: %s", tls, error_text(-errno));

    bool good = fchown(fd, 0, daemons->pw_gid) == 0 && fchmod(fd, PKI_KEY_COPY_MODE) == 0 &&
                dprintf(fd, "%s", key) > 0 && fsync(fd) == 0 &&
                renameat(AT_FDCWD, temporary, dir.fd, PKI_NEXT_KEY_COPY ".pem") == 0;
    int err = good ? file_sync_dir(tls) : -errno;
    close(fd);
    if (!good)
        unlink(temporary);
    return err ? why_set(why, "cannot write to %s: %s", tls, error_text(err)) : 0;
}

/* pki_read() refuses root's private files in the daemons' directory. */
static bool copy_has_key(const char *tls, const char *name, const char *key)
{
    char text[KEY_BYTES_MAX];
    int fd = open(pki_path(tls, name).s, O_RDONLY | O_NOFOLLOW | O_NONBLOCK | O_CLOEXEC);
    if (fd < 0)
        return false;

    bool is_equal =
        read(fd, text, sizeof text) == (ssize_t)strlen(key) && memcmp(text, key, strlen(key)) == 0;
    explicit_bzero(text, sizeof text);
    close(fd);
    return is_equal;
}

/* Keeps a copy of the operator key in tls/. qbd-renew, which is not root, renames this copy to the
 * client's key when it has the certificate. */
static int provide_copy(const struct host *h, const char *dir, struct why *why)
{
    struct host_path tls = host_path(h, "tls");
    int cause = pki_key_copy_make_private(tls.s);
    if (cause)
        return why_set(why, "cannot make root's key in %s private: %s", tls.s, error_text(cause));

    char *key = pki_read(dir, "operator-key", why);
    if (!key)
        return -1;

    const char *name = pki_is_key_copy(tls.s, PKI_NEXT_KEY_COPY) ? PKI_NEXT_KEY_COPY : PKI_KEY_COPY;
    bool exists = pki_is_key_copy(tls.s, name) && copy_has_key(tls.s, name, key);
    int err = exists ? 0 : write_copy(h, tls.s, key, why);
    pki_text_free(key);
    return err;
}

int operator_key_prepare(const struct host *h, struct why *why)
{
    struct host_path dir = host_path(h, "operator");
    struct pki_digest key;
    if (!is_wanted(h) || geteuid() != 0)
        return 0;

    struct book *book = host_book(h);
    char *csr = request_for(dir.s, book, &key, why);
    if (!csr && create_key(h, dir.s, why) == 0)
        csr = request_for(dir.s, book, &key, why);

    int err = csr && save_request(h, csr, &key, why) == 0 ? replace_others(h, book, &key, why) : -1;
    pki_text_free(csr);
    book_free(book);
    return err ? -1 : provide_copy(h, dir.s, why);
}

/* ---- the part that the daemons' user can do ---- */

struct enrollment {
    struct host_path tls;
    struct book *book;
    char *csr;
    struct pki_digest key;
    bool is_refused;
};

/* Returns true if the certificate is valid on this host, and belongs to the operator key. */
static bool is_usable(const struct enrollment *e, const char *certificate, struct why *why)
{
    struct pki_certificate c;
    char *trusted = certificate ? pki_read(e->tls.s, "ca-cert", why) : NULL;
    bool good = trusted && pki_verify(certificate, trusted, why) == 0 &&
                pki_describe(certificate, &c, why) == 0 &&
                memcmp(&c.key, &e->key, sizeof c.key) == 0;
    pki_text_free(trusted);
    return good;
}

/* Sends the signing request to all managers, because each one that answers must know the key before
 * it is used. `state` is "new" or "installed". Returns the first reply with a usable certificate,
 * or NULL, also if any manager refuses the key. */
static json_t *ask_managers(struct enrollment *e, const char *state, struct why *why)
{
    json_auto_t *best = NULL;
    struct node n;
    why_set(why, "this host knows no manager");
    for (uint32_t cursor = 0; !e->is_refused && book_next(e->book, ROLE_MANAGER, &cursor, &n);) {
        struct api_client api = {
            .book = e->book, .tls_dir = e->tls.s, .renews = true, .answer_ms = ANSWER_MS};
        TEXT_SET(api.manager, n.client_address);

        json_auto_t *reply =
            api_client_call(&api, "POST", "/v1/certificate",
                            json_pack("{ss ss}", "csr", e->csr, "operator_key", state), why);
        e->is_refused = strcmp(api.code, "forbidden") == 0;
        if (!best && is_usable(e, json_text_or(reply, "certificate", NULL), why))
            best = json_incref(reply);
    }
    return e->is_refused ? NULL : json_incref(best);
}

static int copy_file(const char *dir, const char *from, const char *to, struct why *why)
{
    char *text = pki_read(dir, from, why);
    if (!text)
        return -1;
    int err = has_text(dir, to, text) ? 0 : pki_write(dir, to, text, why);
    pki_text_free(text);
    return err;
}

/* Scripts use these files. */
static int replace_client_files(const char *tls, struct why *why)
{
    FILE_PIN dir = file_pin(tls);
    if (renameat(dir.fd, PKI_NEXT_KEY_COPY ".pem", dir.fd, PKI_KEY_COPY ".pem") < 0 &&
        errno != ENOENT)
        return why_set(why, "cannot replace %s/client-key.pem: %s", tls, error_text(-errno));
    if (!pki_is_key_copy(tls, PKI_KEY_COPY))
        return why_set(why, "%s/client-key.pem is missing, or has the wrong owner or mode", tls);
    return copy_file(tls, PKI_OPERATOR_CERT, CLIENT_CERT, why);
}

/* The certificate is last, because its file switches all programs to the others (pki_dir.h). */
static int fetch_certificate(struct enrollment *e, struct why *why)
{
    json_auto_t *reply = ask_managers(e, "new", why);
    if (!reply || copy_file(e->tls.s, "server-key", "daemon-key", why) < 0 ||
        copy_file(e->tls.s, "server-cert", "daemon-cert", why) < 0)
        return -1;
    return pki_write(e->tls.s, PKI_OPERATOR_CERT, json_text_or(reply, "certificate", ""), why);
}

/* Installs a certificate for the operator key if necessary, and reports that to the managers. */
static int enroll(struct enrollment *e, bool always, struct why *why)
{
    struct node entry;
    char *present = pki_read(e->tls.s, PKI_OPERATOR_CERT, why);
    bool is_due = always || !is_usable(e, present, why);
    pki_text_free(present);

    if ((is_due && fetch_certificate(e, why) < 0) || replace_client_files(e->tls.s, why) < 0)
        return -1;

    /* The managers need no report if the book already has an expiry for the key. */
    if (principal_find(e->book, &e->key, &entry) && entry.principal.expires_s)
        return 0;
    json_auto_t *reply = ask_managers(e, "installed", why);
    return reply ? 0 : -1;
}

int operator_key_certify(const struct host *h, bool always, struct why *why)
{
    if (!is_wanted(h))
        return 0;

    struct enrollment e = {.tls = host_path(h, "tls"), .book = host_book(h)};
    e.csr = read_request(h, &e.key, why);
    int err = e.csr ? enroll(&e, always, why) : why_append(why, "run qbd cluster renew as root");

    pki_text_free(e.csr);
    book_free(e.book);
    return err;
}

int operator_key_renew(const struct host *h, struct why *why)
{
    if (operator_key_prepare(h, why) < 0)
        return -1;
    for (uint64_t until = clock_now_ms() + SPREAD_WAIT_MS; operator_key_certify(h, true, why) < 0;
         clock_sleep_ms(POLL_MS))
        if (clock_now_ms() >= until)
            return -1;
    return 0;
}
