/* SPDX-License-Identifier: Apache-2.0 */
/* The metrics of a cluster: see metrics_describe() and docs/reference/metrics.md. */
#include <stdlib.h>

#include "base/rpc/principal.h"
#include "base/util/must.h"
#include "base/util/uuid.h"
#include "base/util/version.h"
#include "manager/health/group_verdict.h"
#include "manager/metrics/table.h"

/* Only this many volumes get series of their own. This bounds the size and the time of a page. */
#define VOLUMES_MAX 1000u

struct page {
    const struct health_input *in;
    struct metrics_text text;
    struct metric_labels cluster;
    uint32_t n_silent;
};

static void put(struct page *p, enum computed_metric m, const struct metric_labels *labels,
                double value)
{
    metrics_sample(&p->text, &metrics_computed[m], labels, value);
}

/* Adds a sample with one more label. */
static void put_with(struct page *p, enum computed_metric m, const struct metric_labels *labels,
                     const char *name, const char *text, double value)
{
    struct metric_labels more = metrics_label(labels, name, text);
    put(p, m, &more, value);
}

static void put_table(struct page *p, enum metrics_subject subject,
                      const struct metric_labels *labels, json_t *o)
{
    const struct metrics_table *t = &metrics_tables[subject];
    double value;
    for (size_t i = 0; o && i < t->n; i++)
        if (metrics_number(o, &t->row[i], &value))
            metrics_sample(&p->text, &t->row[i].family, labels, value);
}

static bool has_text(json_t *o, const char *key, const char *text)
{
    return strcmp(json_text_or(o, key, ""), text) == 0;
}

/* ---- the cluster ---- */

static enum health_level level_at(json_t *o, const char *key)
{
    enum health_level level = HEALTH_OK;
    while (level < HEALTH_ERROR && !has_text(o, key, health_level_name(level)))
        level++;
    return level;
}

static void put_cluster(struct page *p)
{
    json_t *status = health_status(p->in), *problem;
    size_t i;

    put(p, METRIC_HEALTH, &p->cluster, level_at(status, "health"));
    json_array_foreach(json_object_get(status, "problems"), i, problem) {
        struct metric_labels code =
            metrics_label(&p->cluster, "code", json_text_or(problem, "code", ""));
        struct metric_labels labels =
            metrics_label(&code, "subject", json_text(problem, "subject"));
        put(p, METRIC_PROBLEM, &labels, level_at(problem, "level"));

        /* A message changes often, so it has its own series, which no alert has to wait for. */
        labels = metrics_long_label(&labels, "message", json_text(problem, "message"));
        put(p, METRIC_PROBLEM_INFO, &labels, 1);
    }

    put_table(p, METRICS_CLUSTER, &p->cluster, status);
    json_decref(status);
}

static void put_certificates(struct page *p)
{
    struct node n;
    for (uint32_t cursor = 0; principal_next(p->in->inventory->book, &cursor, &n);)
        if (n.host[0])
            put_with(p, METRIC_CERTIFICATE_LEFT, &p->cluster, "host", n.host,
                     (double)n.principal.expires_s - (double)p->in->wall_clock_s);
}

/* ---- volumes ---- */

/* Returns the entry for the member's group in the scrub status of its disk, or NULL. */
static json_t *scrub_of(const struct inventory_member *m)
{
    json_t *groups = json_object_get(json_object_get(m->disk->status.json, "scrub"), "groups"), *g;
    size_t i;
    json_array_foreach(groups, i, g)
        if ((uint64_t)json_number_or(g, "group", 0) == m->row.group)
            return g;
    return NULL;
}

/* The successor of a lost disk may have its name. The series then describe the successor. */
static bool is_superseded(const struct disk_share *s, const struct disk_share *end)
{
    for (const struct disk_share *later = s + 1;
         !inventory_member_works(s->copy.member) && later < end; later++)
        if (strcmp(later->copy.name, s->copy.name) == 0 &&
            later->copy.is_witness == s->copy.is_witness)
            return true;
    return false;
}

/* Returns a new reference to the detail of the disk's worst part, with the sizes of all its
 * parts. */
static json_t *detail_of(const struct disk_share *s)
{
    const struct member_detail *own = s->copy.member->detail;
    if (!own || s->n_parts == 1)
        return own ? json_incref(own->json) : NULL;

    json_t *detail = json_deep_copy(own->json), *resync = json_object_get(detail, "resync");
    json_put_count(detail, "used_bytes", s->used_bytes);
    if (resync) {
        json_put_count(resync, "done_bytes", s->resync_done_bytes);
        json_put_count(resync, "left_bytes", s->resync_left_bytes);
    }
    return detail;
}

/* Adds the series of a volume's members on one disk. */
static void put_share(struct page *p, const struct metric_labels *volume,
                      const struct disk_share *s)
{
    const struct copy *c = &s->copy;
    struct metric_labels labels = metrics_label(volume, "replica", c->name);
    if (c->is_witness) /* The disk may also have copies of other parts. */
        labels = metrics_label(&labels, "role", "witness");

    char state[32];
    snprintf(state, sizeof state, "%s", copy_state_name(c->state));
    for (char *space; (space = strchr(state, ' '));)
        *space = '_';
    put_with(p, METRIC_REPLICA_STATE, &labels, "state", state, 1);

    const struct inventory_member *m = c->member;
    if (!m)
        return;

    json_t *detail = detail_of(s);
    json_t *resync = json_object_get(detail, "resync");
    if (inventory_member_works(m))
        put(p, METRIC_REPLICA_BEHIND_ENTRIES, &labels, (double)s->behind);
    put(p, METRIC_REPLICA_RESYNC_ACTIVE, &labels, !(m->row.flags & MEMBER_COMPLETE));
    if (resync)
        put(p, METRIC_REPLICA_RESYNC_REFUSED, &labels, json_object_get(resync, "refused") != NULL);

    put_table(p, METRICS_MEMBER, &labels, detail);
    put_table(p, METRICS_RESYNC, &labels, resync);
    put_table(p, METRICS_MEMBER_SCRUB, &labels, scrub_of(m));
    json_decref(detail);
}

static bool lacks_backup(const struct health_input *in, const struct inventory_group *g)
{
    return in->backup_of && in->backup_of(in->user, g->id).state == COVERAGE_MISSING;
}

static void put_volume(struct page *p, const struct inventory_group *g)
{
    struct metric_labels labels = metrics_label(&p->cluster, "volume", g->membership.label.name);
    struct verdict v;
    struct problems scratch = {0};
    health_check_volume(p->in, g, &scratch, &v);
    problems_free(&scratch);

    json_t *described = health_volume(p->in, g, true);
    struct metric_labels info = metrics_label(&labels, "class", g->membership.label.disk_class);
    info = metrics_label(&info, "namespace", json_text(described, "claim_namespace"));
    info = metrics_long_label(&info, "persistentvolumeclaim", json_text(described, "claim_name"));
    put(p, METRIC_VOLUME_INFO, &info, 1);
    put(p, METRIC_VOLUME_IN_TRASH, &labels, label_is_in_trash(&g->membership.label));
    put(p, METRIC_VOLUME_HEALTH, &labels, v.level);
    put_table(p, METRICS_VOLUME, &labels, described);
    json_decref(described);

    if (p->in->backup_of)
        put(p, METRIC_VOLUME_BACKUP_MISSING, &labels, lacks_backup(p->in, g));
    put(p, METRIC_VOLUME_REPLICAS_WITHOUT_SPACE, &labels, v.weakest.n_full);
    put(p, METRIC_VOLUME_QUORUM, &labels,
        membership_is_majority(v.weakest.n_voters, v.weakest.n_up_to_date));
    if (v.n_answering > 0)
        put(p, METRIC_VOLUME_IN_USE, &labels, v.leased);
    if (v.leased && *v.holder)
        put_with(p, METRIC_VOLUME_HOLDER, &labels, "holder", v.holder, 1);

    uint32_t n;
    struct disk_share *shares = verdict_shares(p->in, &v, &n);
    for (const struct disk_share *s = shares; s < shares + n; s++)
        if (!is_superseded(s, shares + n))
            put_share(p, &labels, s);
    free(shares);
}

struct ranked {
    const struct inventory_group *group;
    enum health_level level;
    bool in_use, lacks_backup;
};

static int compare_ranks(const void *a, const void *b)
{
    const struct ranked *x = a, *y = b;
    if (x->level != y->level)
        return (int)y->level - (int)x->level;
    if (x->lacks_backup != y->lacks_backup)
        return y->lacks_backup - x->lacks_backup;
    if (x->in_use != y->in_use)
        return y->in_use - x->in_use;
    return (x->group->id > y->group->id) - (x->group->id < y->group->id);
}

static void put_volumes(struct page *p)
{
    const struct inventory *inv = p->in->inventory;
    struct ranked *all = must_calloc(inv->n_groups + 1, sizeof *all);
    struct problems problems = {0};
    struct verdict v;
    uint32_t n = 0;

    for (uint32_t i = 0; i < inv->n_groups; i++) {
        if (health_is_volume(p->in, inv->groups[i])) {
            health_check_volume(p->in, inv->groups[i], &problems, &v);
            all[n++] =
                (struct ranked){inv->groups[i], v.level, v.leased,
                                p->in->expects_backups && lacks_backup(p->in, inv->groups[i])};
        }
    }
    problems_free(&problems);

    /* The volumes with problems come first, and then those in use, so the limit spares them. */
    qsort(all, n, sizeof *all, compare_ranks);
    for (uint32_t i = 0; i < n && i < VOLUMES_MAX; i++)
        put_volume(p, all[i].group);
    put(p, METRIC_EXPORTER_VOLUMES_OMITTED, &p->cluster, n > VOLUMES_MAX ? n - VOLUMES_MAX : 0);
    free(all);
}

/* Adds the schedules that are ok, or the others, until *n reaches the limit. */
static void put_schedules(struct page *p, bool ok, uint32_t *n)
{
    size_t i;
    json_t *s;
    json_array_foreach(p->in->schedules, i, s) {
        bool is_faulty = has_text(s, "state", "failed") || has_text(s, "state", "overdue");
        if (is_faulty == ok || (*n)++ >= VOLUMES_MAX)
            continue;

        struct metric_labels labels =
            metrics_label(&p->cluster, "volume", json_text_or(s, "volume", ""));
        labels = metrics_label(&labels, "schedule", json_text_or(s, "name", ""));
        put(p, METRIC_SCHEDULE_OK, &labels, ok);
        put_table(p, METRICS_SCHEDULE, &labels, s);
    }
}

/* The first volume stands for its mirror, because the whole list may be too long for a label. */
static void put_mirrors(struct page *p)
{
    for (size_t i = 0; i < p->in->mirrors.n; i++) {
        const struct mirror_status *m = &p->in->mirrors.at[i];
        if (m->side == SIDE_PRIMARY && !*m->id)
            continue; /* It has only unreadable ranges, and no mirror. */

        struct metric_labels labels =
            metrics_label(&p->cluster, "volume", mirror_status_first_volume(m));
        labels = metrics_label(&labels, "site", m->site);
        put(p, METRIC_MIRROR_OK, &labels,
            m->condition != MIRROR_IS_BEHIND && m->condition != MIRROR_HAS_TWO_PRIMARIES);

        json_auto_t *encoded = mirror_status_encode(m);
        put_table(p, METRICS_MIRROR, &labels, encoded);
    }
}

/* ---- daemons ---- */

static void put_disk(struct page *p, const struct inventory_node *n)
{
    char id[37];
    struct metric_labels labels = metrics_label(&p->cluster, "replica", n->node.name);
    put(p, METRIC_REPLICA_UP, &labels, n->up);
    if (!n->up)
        return;

    struct metric_labels info =
        metrics_label(&labels, "identity", uuid_format(&n->node.identity, id));
    const char *disk_class = p->in->disks ? p->in->disks[n->index].disk_class : NULL;
    info = metrics_label(&info, "host", n->node.host);
    info = metrics_label(&info, "class", disk_class ? disk_class : "");
    put_with(p, METRIC_REPLICA_INFO, &info, "version", json_text_or(n->status.json, "version", ""),
             1);

    put(p, METRIC_REPLICA_FILL_RATIO, &labels, health_disk_fill_percent(n) / 100);
    if (health_witness_full_in_s(n) >= 0)
        put(p, METRIC_REPLICA_WITNESS_LEFT, &labels, health_witness_full_in_s(n));

    json_t *scrub = json_object_get(n->status.json, "scrub");
    if (scrub)
        put(p, METRIC_REPLICA_SCRUB_RUNNING, &labels, json_object_get(scrub, "now") != NULL);
    put_table(p, METRICS_REPLICA, &labels, n->status.json);
}

static void put_peers(struct page *p, const struct metric_labels *session, json_t *peers, bool up)
{
    size_t i;
    json_t *peer;
    json_array_foreach(peers, i, peer) {
        if (has_text(peer, "name", "") || has_text(peer, "link", "up") != up)
            continue;

        struct metric_labels labels =
            metrics_label(session, "peer", json_text_or(peer, "name", ""));
        put(p, METRIC_FRONTEND_PEER_UP, &labels, up);
        put_table(p, METRICS_PEER, &labels, peer);
    }
}

static void put_session(struct page *p, const struct metric_labels *frontend, json_t *volume)
{
    static const char *const state[] = {"attached", "held", "waiting"};
    struct metric_labels labels =
        metrics_label(frontend, "volume", json_text_or(volume, "name", ""));

    for (size_t i = 0; i < ARRAY_LEN(state); i++)
        put_with(p, METRIC_FRONTEND_VOLUME_STATE, &labels, "state", state[i],
                 has_text(volume, "state", state[i]));
    put_table(p, METRICS_SESSION, &labels, volume);

    /* Of two peers with one name, the page keeps the first, so the connected peers come first. */
    put_peers(p, &labels, json_object_get(volume, "replicas"), true);
    put_peers(p, &labels, json_object_get(volume, "replicas"), false);
}

static void put_frontend(struct page *p, const struct inventory_node *n)
{
    size_t i;
    json_t *volume;
    struct metric_labels labels = metrics_label(&p->cluster, "frontend", n->node.name);
    put(p, METRIC_FRONTEND_UP, &labels, n->up);
    if (!n->up)
        return;

    struct metric_labels info = metrics_label(&labels, "host", n->node.host);
    put_with(p, METRIC_FRONTEND_INFO, &info, "version", json_text_or(n->status.json, "version", ""),
             1);
    put_table(p, METRICS_FRONTEND, &labels, n->status.json);

    json_array_foreach(json_object_get(n->status.json, "volumes"), i, volume)
        if (!has_text(volume, "name", ""))
            put_session(p, &labels, volume);
}

static void put_manager(struct page *p, const struct inventory_node *n)
{
    struct metric_labels labels = metrics_label(&p->cluster, "manager", n->node.name);
    put(p, METRIC_MANAGER_UP, &labels, n->up);
    put(p, METRIC_MANAGER_LEADS, &labels,
        p->in->leader && strcmp(p->in->leader, n->node.name) == 0);
}

/* Of two daemons with one name, the page keeps the first, so the daemons that answer come first. */
static void put_nodes(struct page *p, const struct inventory_nodes *nodes,
                      void (*put_node)(struct page *, const struct inventory_node *))
{
    for (uint32_t i = 0; i < nodes->n; i++)
        if (nodes->at[i]->up)
            put_node(p, nodes->at[i]);
    for (uint32_t i = 0; i < nodes->n; i++) {
        if (!nodes->at[i]->up && !inventory_is_removed(nodes->at[i])) {
            put_node(p, nodes->at[i]);
            p->n_silent++;
        }
    }
}

char *metrics_describe(const struct health_input *in)
{
    const struct inventory *inv = in->inventory;
    struct page p = {.in = in};
    char id[37];
    p.cluster = metrics_label(&p.cluster, "cluster", uuid_format(book_cluster(inv->book), id));

    put_cluster(&p);
    put_certificates(&p);
    put_volumes(&p);
    put_mirrors(&p);

    /* The schedules with a problem come first, so the limit spares them. */
    uint32_t n_schedules = 0;
    put_schedules(&p, false, &n_schedules);
    put_schedules(&p, true, &n_schedules);

    put_nodes(&p, &inv->managers, put_manager);
    put_nodes(&p, &inv->disks, put_disk);
    put_nodes(&p, &inv->frontends, put_frontend);

    put_with(&p, METRIC_EXPORTER_INFO, &p.cluster, "version", QBD_VERSION, 1);
    put(&p, METRIC_EXPORTER_SCRAPE_ERRORS, &p.cluster, p.n_silent);
    return metrics_finish(&p.text);
}
