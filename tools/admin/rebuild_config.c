/* SPDX-License-Identifier: Apache-2.0 */
/* qbd rebuild and qbd volume resize: which cluster, and writing down who votes in it now, and how
 * large its volumes are. */
#include "tools/admin/rebuild.h"

#include "base/util/log.h"

#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

void rebuild_take_frontend(struct rebuild_frontends *f, const char *address,
                           const struct argp_state *state)
{
    if (f->n == FRONTENDS_MAX)
        usage_error(state, "--frontend can be given at most %d times", FRONTENDS_MAX);
    f->address[f->n++] = address;
}

int rebuild_load(struct rebuild *b, const struct which_cluster *which,
                 const struct rebuild_frontends *said, struct why *why)
{
    static struct cluster_dir d;
    if (which_cluster_load(which, &d, why) < 0)
        return -1;
    b->conf = d.conf;
    for (unsigned i = 0; i < said->n; i++)
        snprintf(b->frontend[b->n_frontends++], CONFIG_ADDRESS_MAX, "%s", said->address[i]);
    if (which->file)
        return realpath(which->file, b->conf_path.s)
                   ? 0
                   : because(why, "cannot resolve the path %s: %s", which->file, strerror(errno));
    if (cluster_dir_prepare(&d, why) < 0)
        return -1;
    b->local = &d;
    b->conf_path = cluster_path(&d, "", "cluster.conf", "");
    for (uint32_t i = 0; i < d.n_frontends; i++)
        cluster_socket_address(&d, d.frontends[i].name, "status", b->frontend[b->n_frontends++]);
    return 0;
}

/* A resize and a rebuild may end at the same time: what each of them saw when it began is not what
 * is in force now. */
static int look_again(struct rebuild *b, struct why *why)
{
    rebuild_look(b);
    return rebuild_read_membership(b, why);
}

/* Under the directory's lock, into what is there now: another command may have added a component
 * meanwhile. Who writes last has looked last. */
static int record_local(struct rebuild *b, struct why *why)
{
    struct cluster_dir *d = b->local;
    uint32_t replica[MEMBERS_MAX];
    int lock = cluster_dir_lock(d, why), err = -1;
    if (lock < 0)
        return -1;
    static struct cluster_dir fresh;
    memset(&fresh, 0, sizeof fresh);
    memcpy(fresh.dir, d->dir, sizeof fresh.dir);
    if (cluster_dir_load(&fresh, why) == 0 && look_again(b, why) == 0)
        err = voters_in_config(&fresh.conf, b->volume->name, &b->members, replica, why);
    if (err == 0) {
        for (uint32_t i = 0; i < fresh.conf.n_volumes; i++) {
            struct volume_config *v = &fresh.conf.volumes[i];
            if (v->group != b->volume->group)
                continue;
            v->n_replicas = b->members.n_voters;
            memcpy(v->replica, replica, b->members.n_voters * sizeof replica[0]);
            v->size_bytes = b->size_blocks * BLOCK_SIZE;
        }
        fresh.founding = b->members;
        fresh.founding.slot = 0;
        err = cluster_dir_save(&fresh, why);
    }
    close(lock);
    return err;
}

int rebuild_record(struct rebuild *b, struct why *why)
{
    uint32_t replica[MEMBERS_MAX];
    char id[37];
    if (b->local)
        return record_local(b, why);
    if (look_again(b, why) < 0 ||
        voters_in_config(&b->conf, b->volume->name, &b->members, replica, why) < 0)
        return -1;
    uint64_t size = b->size_blocks * BLOCK_SIZE;
    bool same = b->volume->n_replicas == b->members.n_voters;
    for (unsigned i = 0; i < b->members.n_voters && same; i++) {
        bool listed = false;
        for (unsigned k = 0; k < b->volume->n_replicas; k++)
            listed |= b->volume->replica[k] == replica[i];
        same = listed;
    }
    if (same && b->volume->size_bytes == size && !b->joining)
        return 0;
    printf(
        "%s: put the following settings in %s and in the configuration on every other machine:\n",
        b->volume->name, b->conf_path.s);
    if (b->joining) /* even when it is in this file: under an old name it has a new identity, which
                       others have not */
        printf("\n[replica %s]\nidentity = %s\naddress = %s\n", b->joining->name,
               uuid_format(&b->joining->identity, id), b->joining->address);
    printf("\n[volume %s]\nreplicas =", b->volume->name);
    for (unsigned i = 0; i < b->members.n_voters; i++)
        printf(" %s", b->conf.replicas[replica[i]].name);
    printf("\nsize = %" PRIu64 "\n", size);
    return 0;
}
