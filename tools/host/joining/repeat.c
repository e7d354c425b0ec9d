/* SPDX-License-Identifier: Apache-2.0 */
/* See repeat.h. */
#include "tools/host/joining/repeat.h"

#include "base/process/shell.h"
#include "base/rpc/principal.h"
#include "base/util/json.h"
#include "base/util/units.h"
#include "tools/host/setup/data_dir.h"
#include "tools/host/setup/service.h"

/* The operator may have changed a value since the set-up, so the leader's answer comes first. */
static json_t *ask_leader(const struct host *h, const char *kind, const char *name)
{
    char path[2 * NAME_MAX_BYTES];
    struct why ignored;
    snprintf(path, sizeof path, "/v1/%s/%s", kind, name);
    return h->founding ? NULL : host_call(h, "GET", path, NULL, &ignored);
}

static int check_rack(const struct host *h, const char *wanted, struct why *why)
{
    json_auto_t *known = ask_leader(h, "hosts", h->name);
    const char *rack = json_count(known, "disks") > 0 ? json_text(known, "rack") : h->rack;
    if (strcmp(rack, wanted) == 0)
        return 0;
    return why_set(why, "%s is in %s%s; leave out --rack, or run %s", h->name,
                   *rack ? "the rack " : "no rack", rack,
                   shell_command("qbd host rack %s %s", h->name, wanted).s);
}

int repeat_check_host(const struct host *h, const struct host *wanted, struct why *why)
{
    bool has_other_address = wanted->ip[0] && h->ip[0] && strcmp(wanted->ip, h->ip) != 0;
    if (has_other_address)
        return why_set(why,
                       "%s has joined with the address %s; leave out --address, or change it with "
                       "qbd cluster reconnect",
                       h->name, h->ip);

    const char *option = wanted->fixed_address && !h->fixed_address              ? "--fixed-address"
                         : !wanted->systemd && h->systemd                        ? "--no-systemd"
                         : wanted->user[0] && strcmp(wanted->user, h->user) != 0 ? "this --user"
                                                                                 : NULL;
    if (option)
        return why_set(why, "%s has joined without %s, which cannot be changed; leave it out",
                       h->name, option);
    return wanted->rack[0] ? check_rack(h, wanted->rack, why) : 0;
}

int repeat_check_certificate_life(const struct host *h, uint64_t life_s, struct why *why)
{
    struct node own;
    struct book *book = host_book(h);
    bool differs = principal_find_host(book, h->name, &own) && own.principal.life_s != life_s;
    book_free(book);
    return differs ? why_set(why, "the cluster has another --certificate-life, which cannot be "
                                  "changed; leave it out")
                   : 0;
}

static int check_class(const struct host *h, const struct node_config *c, const char *wanted,
                       struct why *why)
{
    json_auto_t *known = ask_leader(h, "disks", c->node.name);
    const char *present = json_text_or(known, "class", c->disk_class);
    if (strcmp(present, wanted) == 0)
        return 0;
    return why_set(why, "the disk %s exists with the class %s; leave out --class, or run %s",
                   c->node.name, *present ? present : "of its drive",
                   shell_command("qbd disk set %s class %s", c->node.name, wanted).s);
}

static int check_format(const struct host *h, const struct node *disk, const struct disk_format *f,
                        struct why *why)
{
    struct node_config c;
    struct data_dir_label has;
    struct why ignored;
    /* A drive that is not mounted yet is checked by the next command. */
    if (node_config_load(host_path(h, "nodes/%s", disk->name).s, &c, &ignored) < 0 ||
        data_dir_read(h, c.data, &has, &ignored) < 0)
        return 0;

    if (f->capacity_bytes && f->capacity_bytes != has.capacity_bytes)
        return why_set(
            why,
            "the disk %s exists with a capacity of %s; leave out --capacity, or run qbd "
            "disk grow",
            disk->name,
            units_exact_size(has.capacity_bytes ? has.capacity_bytes : has.limit_bytes).s);

    const char *option = f->wal_bytes && f->wal_bytes != has.wal_bytes            ? "--wal-size"
                         : f->extent_bytes && f->extent_bytes != has.extent_bytes ? "--extent-size"
                         : f->shards && f->shards != has.n_shards                 ? "--shards"
                                                                                  : NULL;
    if (option)
        return why_set(why,
                       "the disk %s exists with another %s, which cannot be changed; leave it out",
                       disk->name, option);
    return f->disk_class[0] ? check_class(h, &c, f->disk_class, why) : 0;
}

int repeat_check_disks(const struct host *h, const struct new_disks *d, struct why *why)
{
    for (unsigned i = 0; i < d->n; i++)
        if (d->node[i].name[0] && check_format(h, &d->node[i], &d->format, why) < 0)
            return -1;
    return 0;
}

bool repeat_has_disks(const struct host *h, const struct new_disks *d)
{
    for (unsigned i = 0; i < d->n; i++)
        if (!d->node[i].name[0] || !service_is_running(h, &d->node[i]))
            return false;
    return true;
}

static int require_running(void *user, const struct node_config *c, struct why *why)
{
    return service_is_running(user, &c->node) ? 0 : why_set(why, "%s is down", c->node.name);
}

bool repeat_is_complete(const struct host *h, const struct new_disks *d)
{
    struct why ignored;
    struct host copy = *h;
    return !h->founding && repeat_has_disks(h, d) &&
           service_each(h, require_running, &copy, &ignored) == 0;
}
