/* SPDX-License-Identifier: Apache-2.0 */
/* Gets the health report of a cluster: see report.h. */
#include "tools/lib/admin/report.h"

#include "base/util/json.h"
#include "tools/lib/admin/cluster_scan.h"

/* A leader needs two timeouts of its collector if daemons hang. A saturated link adds several round
 * trips of 400 ms. */
#define ANSWER_MS 8000u

static json_t *ask_leader(struct cluster_handle *c, const char *path, struct why *why)
{
    c->api.wait_ms = 0;
    c->api.answer_ms = ANSWER_MS;
    return api_client_call(&c->api, "GET", path, NULL, why);
}

static int ask_daemons(struct cluster_handle *c, enum collector_depth depth, struct cluster_scan *s,
                       struct why *why)
{
    /* The disks would refuse these credentials too, and would then look unreachable. An expiry may
     * be due to the leader's clock, though. */
    if (c->api.status == 401 ||
        (c->api.status == 403 && strcmp(c->api.code, "certificate_expired") != 0))
        return -1;

    if (strcmp(c->role, "client") == 0)
        return why_append(why,
                          "a client host cannot ask the disks; run the command on a storage host, "
                          "or qbd cluster reconnect ADDRESS if the managers have new addresses");

    return cluster_scan_take(s, c->book, c->tls, depth, why);
}

json_t *report_status(struct cluster_handle *c, struct why *why)
{
    struct cluster_scan s;
    json_t *status = ask_leader(c, "/v1/status", why);
    if (status || ask_daemons(c, COLLECT_HEALTH, &s, why) < 0)
        return status;

    status = health_status(&s.health);
    cluster_scan_free(&s);
    return status;
}

char *report_metrics(struct cluster_handle *c, struct why *why)
{
    struct cluster_scan s;
    /* Every manager serves /metrics, but the leader knows more. The first request finds it. */
    json_auto_t *settings = ask_leader(c, "/v1/settings", why);
    json_auto_t *page = settings ? ask_leader(c, "/metrics", why) : NULL;
    char *text = json_is_string(page) ? strdup(json_string_value(page)) : NULL;
    if (text || ask_daemons(c, COLLECT_METRICS, &s, why) < 0)
        return text;

    text = metrics_describe(&s.health);
    cluster_scan_free(&s);
    return text;
}

static json_t *find_in_scan(const struct cluster_scan *s, const char *name, struct why *why)
{
    const struct inventory_group *g = NULL, *live = NULL;
    unsigned n = 0;
    while ((g = inventory_find_name(s->inventory, name, g))) {
        if (g->membership.label.state == LABEL_LIVE) {
            live = g;
            n++;
        }
    }

    if (n == 1)
        return health_volume(&s->health, live, true);
    why_set(why, "no manager answers, and the disks that answer have %s volume %s; see qbd status",
            n ? "more than one" : "no", name);
    return NULL;
}

json_t *report_volume(struct cluster_handle *c, const char *name, struct why *why)
{
    struct cluster_scan s;
    char path[2 * NAME_MAX_BYTES];
    snprintf(path, sizeof path, "/v1/volumes?name=%s", name);
    json_auto_t *found = ask_leader(c, path, why);
    bool answered = found, exists = json_array_size(found) > 0;
    snprintf(path, sizeof path, "/v1/volumes/%s", json_text_or(json_array_get(found, 0), "id", ""));
    if (answered && !exists) {
        why_set(why, "there is no volume %s; %s lists the volumes", name,
                cluster_command(c, "qbd volume list").s);
        return NULL;
    }

    json_t *volume = exists ? ask_leader(c, path, why) : NULL;
    if (volume || c->api.status == 404 || ask_daemons(c, COLLECT_METRICS, &s, why) < 0)
        return volume;

    volume = find_in_scan(&s, name, why);
    cluster_scan_free(&s);
    return volume;
}
