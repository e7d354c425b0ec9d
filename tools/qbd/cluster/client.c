/* SPDX-License-Identifier: Apache-2.0 */
/* The command qbd client, for NBD clients that do not join the cluster (docs/guide/security.md). */
#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#include "base/process/shell.h"
#include "base/tls/pki.h"
#include "base/util/parse.h"
#include "tools/lib/admin/client_nbd.h"
#include "tools/qbd/cluster/client_unit.h"
#include "tools/qbd/manage/output.h"
#include "tools/host/setup/host.h"

/* Reads the client's key from `dir`, or creates it. A new key is saved before the cluster records
 * it, so that the command can be repeated. */
static char *obtain_key(const char *dir, const char *key_path, bool *is_new, struct why *why)
{
    *is_new = access(key_path, F_OK) < 0 && errno == ENOENT;
    char *key = *is_new ? pki_new_key(why) : pki_read(dir, "client-key", why);
    if (key && *is_new && pki_write(dir, "client-key", key, why) < 0) {
        pki_text_free(key);
        return NULL;
    }
    return key;
}

/* A comma ends the value of an option of qemu, unless it is doubled. */
static void double_commas(const char *path, char ret[2 * PATH_MAX])
{
    for (; *path; path++) {
        *ret++ = *path;
        if (*path == ',')
            *ret++ = ',';
    }
    *ret = '\0';
}

static void print_client_options(const struct book *book, const char *dir)
{
    struct host_port server = {.host = "HOST", .port = 10809};
    char address[ADDRESS_MAX_BYTES] = "HOST";
    struct node n;
    if (book_next(book, ROLE_FRONTEND, &(uint32_t){0}, &n) && !parse_unix_path(n.client_address) &&
        parse_host_port(n.client_address, &server) == 0)
        memcpy(address, n.client_address, sizeof address);

    char uri[2 * PATH_MAX], qemu_dir[2 * PATH_MAX];
    client_nbd_uri(address, "VOLUME", dir, uri, sizeof uri);
    double_commas(dir, qemu_dir);
    struct shell_command qemu =
        shell_command("-object tls-creds-x509,id=qbd,endpoint=client,dir=%s -drive "
                      "driver=nbd,host=%s,port=%" PRIu64 ",export=VOLUME,tls-creds=qbd",
                      qemu_dir, server.host, (uint64_t)server.port);

    printf("\nlibnbd       %s\n", shell_command("%s", uri).s);
    printf(
        "fio          %s, with the files in /etc/pki/libnbd for root, or else in ~/.pki/libnbd\n",
        shell_command("--ioengine=nbd --uri=nbds://%s/VOLUME", address).s);
    printf("qemu         %s\n", qemu.s);
    printf("libvirt      nbd_tls_x509_cert_dir = \"%s\" in qemu.conf, and tls='yes' in the disk's "
           "<source>\n",
           dir);
}

static void print_mount_commands(const char *name)
{
    printf("\nFor a file system on nbd-client, the machine needs the directory "
           "as " CLIENT_UNIT_PKI_DIR "/%s. Run these commands there:\n\n",
           name);
    puts(shell_command("cp " CLIENT_UNIT_PKI_DIR "/%s/" CLIENT_UNIT_FILE " /etc/systemd/system/",
                       name)
             .s);
    puts("systemctl enable --now " CLIENT_UNIT_PREFIX "VOLUME\n"
         "mkfs.ext4 /dev/qbd-nbd/VOLUME  # only on a new volume, because it erases the data\n"
         "echo '/dev/qbd-nbd/VOLUME /srv/VOLUME ext4 "
         "_netdev,nofail,x-systemd.device-timeout=infinity 0 2' \\\n"
         "  >>/etc/fstab\n"
         "systemctl daemon-reload\n"
         "systemctl start /srv/VOLUME\n"
         "\n"
         "That device fails when its server stops. A device of qbd attach only pauses.");
}

static int print_usage(struct invocation *in, json_t *reply)
{
    const char *name = in->argument[0];
    char dir[PATH_MAX];
    if (!realpath(in->argument[1], dir))
        snprintf(dir, sizeof dir, "%s", in->argument[1]);

    int err = output_result(in, reply,
                            "added the client %s. Move %s to its machine, and let the client's "
                            "user read it.\nTo admit it to a volume, run: %s",
                            name, dir,
                            cluster_command(&in->cluster, "qbd volume allow VOLUME %s", name).s);
    if (err || in->option[VERB_JSON])
        return err;

    print_client_options(in->cluster.book, dir);
    print_mount_commands(name);
    return 0;
}

static int add_client(struct invocation *in)
{
    const char *name = in->argument[0], *dir = in->argument[1];
    char key_path[PATH_MAX + 16];
    bool is_new = false;

    /* This opens the cluster, and finds a missing right before any file is written. */
    if (!verb_call(in, "GET", NULL, "/v1/clients") || host_make_dir(dir, 0700, &in->why) < 0)
        return -1;

    snprintf(key_path, sizeof key_path, "%.*s/client-key.pem", PATH_MAX, dir);
    char *trusted = pki_read(in->cluster.tls, "ca-cert", &in->why);
    char *key = trusted ? obtain_key(dir, key_path, &is_new, &in->why) : NULL;
    char *csr = key ? pki_new_csr(key, &in->why) : NULL;
    json_t *reply = csr ? verb_call(in, "POST", json_pack("{s:s, s:s}", "name", name, "csr", csr),
                                    "/v1/clients")
                        : NULL;

    /* After a refusal, the new key is of no use. After a lost reply, the cluster may have recorded
     * it. */
    if (!reply && is_new && !verb_outcome_is_unknown(in)) {
        FILE_PIN pin = file_pin(dir);
        unlinkat(pin.fd, "client-key.pem", 0);
    }

    int err = reply ? pki_credentials_save(dir, trusted, key,
                                           json_text_or(reply, "certificate", ""), &in->why)
                    : -1;
    pki_text_free(trusted);
    pki_text_free(key);
    pki_text_free(csr);

    if (err || client_unit_write(dir, name, in->cluster.book, &in->why) < 0)
        return -1;
    return print_usage(in, reply);
}

static int list_clients(struct invocation *in)
{
    static const struct column columns[] = {
        {"NAME", "name", COLUMN_ALWAYS}, {"KEY (SHA-256)", "key_sha256", COLUMN_ALWAYS}, {0}};
    return output_list(in, "/v1/clients", columns);
}

static int remove_client(struct invocation *in)
{
    const char *name = in->argument[0];
    json_t *reply = verb_call(in, "DELETE", NULL, "/v1/clients/%s", name);
    int err = output_result(in, reply,
                            "removed the client %s; its connections end, and its certificate is no "
                            "longer accepted",
                            name);
    output_removal(in, reply);
    return err;
}

int command_client(int argc, char **argv)
{
    static const struct verb verbs[] = {
        {"add", "NAME DIR", "Write the TLS credentials of a new NBD client to DIR", add_client,
         .options = {VERB_JSON},
         .details = "The certificate is valid until you remove the client. If DIR already has the "
                    "client's key, the command keeps it. DIR also gets a systemd unit for "
                    "nbd-client."},
        {"list", "", "List the NBD clients that have credentials", list_clients,
         .options = {VERB_JSON, VERB_WIDE}},
        {"remove", "NAME", "Revoke the credentials of a client, and end its connections",
         remove_client, .options = {VERB_JSON},
         .details = "The name stays in the volumes' lists of clients. To replace a key, remove the "
                    "client and add it again with an empty DIR."},
    };
    return verb_dispatch(verbs, ARRAY_LEN(verbs), argc, argv);
}
