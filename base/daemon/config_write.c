/* SPDX-License-Identifier: Apache-2.0 */
/* Writes the configuration file. tests/fuzz/fuzz_config.c checks that config_load() reads the same
 * configuration back. */
#include "base/daemon/config_write.h"

#include "base/util/log.h"

#include <ctype.h>
#include <inttypes.h>
#include <string.h>

#define LINE_LEN_MAX 198u /* config_load() rejects longer lines */

/* Omits the spaces around '=' if the line would be too long, or if the value starts with ';', which
 * would begin a comment after a space. */
static void print_key(FILE *f, const char *key, const char *value)
{
    bool blanks = *value != ';' && strlen(key) + strlen(" = ") + strlen(value) <= LINE_LEN_MAX;
    fprintf(f, blanks ? "%s = %s\n" : "%s=%s\n", key, value);
}

static void print_number(FILE *f, const char *key, uint64_t v)
{
    fprintf(f, "%s = %" PRIu64 "\n", key, v);
}

static void print_cluster(FILE *f, const struct cluster_config *c, const char *dir)
{
    char id[37];
    const char *tls = c->tls;
    size_t n = strlen(dir);
    if (strncmp(tls, dir, n) == 0 && tls[n] == '/' && tls[n + 1] && tls[n + 1] != '/' &&
        !isspace((unsigned char)tls[n + 1]))
        tls += n + 1;
    fprintf(f, "[cluster]\n");
    print_key(f, "id", uuid_format(&c->id, id));
    print_number(f, "lease_ms", c->lease_ms);
    if (*tls)
        print_key(f, "tls", tls);
    if (c->resync_floor_bytes_per_s)
        print_number(f, "resync_floor", c->resync_floor_bytes_per_s);
    if (c->resync_ceiling_bytes_per_s)
        print_number(f, "resync_ceiling", c->resync_ceiling_bytes_per_s);
}

static void print_volume(FILE *f, const struct cluster_config *c, uint32_t volume)
{
    const struct volume_config *v = &c->volumes[volume];
    char replicas[MEMBERS_MAX * NAME_MAX_BYTES], client[CONFIG_CLIENT_MAX_BYTES + 8];
    size_t n = 0;
    for (uint32_t i = 0; i < v->n_replicas; i++)
        n += (size_t)snprintf(replicas + n, sizeof replicas - n, "%s%s", i ? " " : "",
                              c->replicas[v->replica[i]].name);
    fprintf(f, "\n[volume %s]\n", v->name);
    print_number(f, "group", v->group);
    print_number(f, "size", v->size_bytes);
    print_key(f, "replicas", replicas);
    if (v->export_name[0])
        print_key(f, "export", v->export_name);
    if (v->read_only)
        print_key(f, "read_only", "yes");
    for (uint32_t i = 0; i < c->n_clients; i++) {
        if (c->clients[i].volume != volume)
            continue;
        snprintf(client, sizeof client, "%s %s", c->clients[i].psk ? "psk" : "subject",
                 c->clients[i].name);
        print_key(f, "client", client);
    }
}

void config_print(FILE *f, const struct cluster_config *c, const char *dir)
{
    char id[37];
    print_cluster(f, c, dir);
    for (uint32_t i = 0; i < c->n_replicas; i++) {
        fprintf(f, "\n[replica %s]\n", c->replicas[i].name);
        print_key(f, "identity", uuid_format(&c->replicas[i].identity, id));
        print_key(f, "address", c->replicas[i].address);
    }
    for (uint32_t i = 0; i < c->n_volumes; i++)
        print_volume(f, c, i);
    for (uint32_t i = 0; i < c->n_frontends; i++) {
        fprintf(f, "\n[frontend %s]\n", c->frontends[i].name);
        print_key(f, "address", c->frontends[i].address);
    }
}
