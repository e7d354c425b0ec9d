/* SPDX-License-Identifier: Apache-2.0 */
/* See restart.h. The leader decides whose turn it is (manager/routes/restart.c). */
#include "tools/host/restart.h"

#include <unistd.h>

#include "base/process/shell.h"
#include "base/util/json.h"
#include "base/util/text.h"
#include "tools/device/device_service.h"
#include "tools/device/stock.h"
#include "tools/lib/admin/api_client.h"
#include "tools/lib/common/outcome.h"
#include "tools/host/old_hosts.h"
#include "tools/host/setup/service.h"

#define PATH_BYTES 2000u
#define POLL_MS 300u
#define QUIET_MS 1000u  /* A shorter wait is not reported. */
#define REPORT_MS 5000u /* The shortest time between two lines about one wait. */
/* It names a disk that worked until a restart stopped it, and that has not started since. */
#define STOPPED_FILE "stopped-disk"

struct restart {
    const struct host *host;
    bool force, has_turn;
    bool was_in_service; /* The host was not under maintenance before it asked for its turn. */
    bool has_begun;      /* A daemon has been restarted. */
    bool lacks_consent;  /* The restart has ended because of a writer. */
    struct disruption *disruption;
    json_t *down; /* Maps each disk that is skipped to the reason why it does not run. */
    struct api_client api;
};

static bool is_temporary(const char *code)
{
    return api_code_is_temporary(code) || strcmp(code, "refused") == 0;
}

/* Asks the leader once to begin this host's turn (POST) or to end it (DELETE). Returns true if the
 * leader agrees. */
static bool ask_leader(struct restart *r, const char *method, struct why *why)
{
    char path[PATH_BYTES];
    const char *disk, *separator = "?down=";
    json_t *cause;
    bool begins = strcmp(method, "POST") == 0, has_force = r->force && begins;
    size_t len = (size_t)snprintf(path, sizeof path, "/v1/hosts/%s/restart", r->host->name);

    /* The end of the turn names the disks that are down, so that the leader does not wait for them.
     */
    json_object_foreach(r->down, disk, cause) {
        if (!begins && len < sizeof path)
            len += (size_t)snprintf(path + len, sizeof path - len, "%s%s", separator, disk);
        separator = ",";
    }

    struct book *book = host_book(r->host);
    r->api.book = book;
    json_auto_t *reply = api_client_call(&r->api, method, path,
                                         has_force ? json_pack("{s:b}", "force", true) : NULL, why);
    bool agrees = reply != NULL;
    book_free(book);
    return agrees;
}

/* Repeats the request until the leader agrees. Both methods are safe to repeat. */
static int await_leader(struct restart *r, const char *method, struct why *why)
{
    struct why reported = {0};
    for (uint64_t report_ms = clock_now_ms() + QUIET_MS; !ask_leader(r, method, why);
         clock_sleep_ms(POLL_MS)) {
        if (!is_temporary(r->api.code))
            return -1;

        if (clock_now_ms() < report_ms || strcmp(reported.text, why->text) == 0)
            continue;

        printf("waiting: %s\n", why->text);
        outcome_flush_stdout();
        reported = *why;
        report_ms = clock_now_ms() + REPORT_MS;
    }
    return 0;
}

/* Returns false if no manager answers. */
static bool is_in_service(const struct host *h)
{
    char path[2 * NAME_MAX_BYTES];
    snprintf(path, sizeof path, "/v1/hosts/%s", h->name);
    json_auto_t *host = host_call(h, "GET", path, NULL, &(struct why){0});
    return json_is_false(json_object_get(host, "maintenance"));
}

/* Ends the turn at once, and also a maintenance that the operator has started. */
static int end_maintenance(const struct host *h, struct why *why)
{
    char path[2 * NAME_MAX_BYTES];
    snprintf(path, sizeof path, "/v1/hosts/%s", h->name);
    json_auto_t *reply = host_call(h, "PATCH", path, json_pack("{s:b}", "maintenance", false), why);
    return reply ? 0 : -1;
}

/* Ends a restart that has not reached the front end, and adds the outcome to `why`. Returns -1. */
static int give_up(struct restart *r, struct why *why)
{
    const struct host *h = r->host;
    why_append(why, "%s was restarted", r->has_begun ? "no front end or replica" : "nothing");

    struct why cause;
    if (!r->has_turn || ask_leader(r, "DELETE", &cause))
        return -1;

    /* The leader keeps the turn while a daemon hangs or a replica is behind. This command has not
     * caused that, so the other hosts must not wait for it. */
    if (r->was_in_service && end_maintenance(h, &cause) == 0)
        return -1;
    return why_append(why, "%s stays under maintenance until you run %s", h->name,
                      shell_command("qbd host maintenance %s off", h->name).s);
}

/* ---- disks that are down ---- */

static bool has_failed(const struct host *h, const char *disk)
{
    static const char *const states[] = {"lost", "failed", "hung"};
    char path[2 * NAME_MAX_BYTES];
    snprintf(path, sizeof path, "/v1/disks/%s", disk);
    json_auto_t *reply = host_call(h, "GET", path, NULL, &(struct why){0});

    for (size_t i = 0; i < ARRAY_LEN(states); i++)
        if (json_text_is(reply, "state", states[i]))
            return true;
    return false;
}

/* A disk that worked until the restart is assumed to fail because of the new build. This adds the
 * advice for the case that its drive is at fault after all. Returns -1. */
static int advise_on_stopped_disk(const struct host *h, struct why *why)
{
    return why_append(why, "if its drive has died, run %s, and then this command again",
                      shell_command("qbd host maintenance %s off", h->name).s);
}

/* A disk that has worked must start again, or else the command fails. The replica of a failed drive
 * may still run but cannot start again, so it is only noted as down. */
static int restart_disk(struct restart *r, const struct node *disk, struct why *why)
{
    const struct host *h = r->host;
    bool worked = !has_failed(h, disk->name);
    if (worked) /* A full system disk must not prevent the restart. */
        (void)!file_replace(h->dir, STOPPED_FILE, 0644, "%s", disk->name);

    if (service_restart_node(h, disk, why) < 0) {
        if (worked)
            return advise_on_stopped_disk(h, why);
        json_object_set_new(r->down, disk->name, json_lossy_string(why->text));
    }

    unlink(host_path(h, STOPPED_FILE).s);
    return 0;
}

/* Fails if an earlier run has stopped a disk that is still down, and the host still has its turn.
 * A build whose replica does not start must stop at the first host, also if the command is
 * repeated. Only the operator can end that turn. */
static int check_stopped_disk(const struct restart *r, struct why *why)
{
    const struct host *h = r->host;
    char disk[NAME_MAX_BYTES + 1];
    bool is_still_down = file_read_text(disk, sizeof disk, "%s/" STOPPED_FILE, h->dir) &&
                         json_object_get(r->down, disk);
    if (is_still_down && !r->was_in_service) {
        why_set(why, "%s", json_text(r->down, disk));
        return advise_on_stopped_disk(h, why);
    }

    unlink(host_path(h, STOPPED_FILE).s);
    return 0;
}

/* ---- the restart ---- */

/* Prepares the devices for the restart of the front end. The caller must restart the device service
 * again afterward, which restores their queues. */
static int prepare_devices(const struct host *h, struct why *why)
{
    /* The service forks a closer for each new connection, and the closer stays until that
     * connection ends. An old service would therefore keep the old program in use. */
    if (service_restart_devices(h, why) < 0)
        return -1;

    /* A device without a closer could fail a write when the front end ends. A very small queue
     * prevents that (docs/internals/pods.md#devices). */
    device_service_shrink_queues(h->dir, SHRINK_WITHOUT_CLOSER);
    return 0;
}

/* Has the results of disruption_confirm(). */
static int confirm(struct restart *r, struct why *why)
{
    struct cluster_handle cluster;
    if (cluster_open(&cluster, &(struct cluster_option){.host_dir = r->host->dir}, why) < 0)
        return -1;

    cluster.api.wait_ms = 0;
    int asked = disruption_confirm(r->disruption, &cluster, why);
    cluster_close(&cluster);
    r->lacks_consent = asked < 0;
    return asked;
}

/* The leader is asked before each daemon, because another host may have failed meanwhile. */
static int restart_daemon(void *user, const struct node_config *c, struct why *why)
{
    struct restart *r = user;
    if (json_object_get(r->down, c->node.name))
        return 0;

    /* Clients may connect during the wait for the turn, and hosts may fail during a question. Both
     * checks are therefore repeated until no new question was necessary. */
    bool may_refuse_early = !r->has_begun && !r->disruption->has_yes;
    bool checks_clients = may_refuse_early || c->node.role == ROLE_FRONTEND;
    for (int asked = 1; asked;) {
        if (!host_is(r->host, "client")) {
            if (await_leader(r, "POST", why) < 0)
                return -1;
            r->has_turn = true;
        }
        asked = checks_clients ? confirm(r, why) : 0;
        if (asked < 0)
            return -1;
    }

    r->has_begun = true;
    printf("restarting %s\n", c->node.name);
    outcome_flush_stdout();

    if (c->node.role == ROLE_FRONTEND && prepare_devices(r->host, why) < 0)
        return -1;
    return c->node.role == ROLE_REPLICA ? restart_disk(r, &c->node, why)
                                        : service_restart_node(r->host, &c->node, why);
}

int restart_host(const struct host *h, bool force, struct disruption *d, struct why *why)
{
    struct host_path tls = host_path(h, "tls");
    json_auto_t *down = json_object();
    struct restart r = {.host = h,
                        .force = force,
                        .disruption = d,
                        .down = down,
                        .api = {.tls_dir = tls.s, .wait_ms = API_CLIENT_WAIT_MS}};

    if (host_check_level(h, why) < 0 || old_hosts_check(h, why) < 0)
        return why_append(why, "nothing was restarted");

    /* The installed service may adopt a device of nbd-client that would count as a writer. */
    if (stock_has_foreign() && service_restart_devices(h, why) < 0)
        return -1;
    if (confirm(&r, why) < 0)
        return why_append(why, "nothing was changed");

    outcome_if_interrupted("%s may be under maintenance, with a daemon stopped. Run qbd host "
                           "restart again",
                           h->name);

    /* An interrupted run may have left a daemon stopped, which the leader may need. */
    if (service_start_all(h, down, why) < 0)
        return -1;

    r.was_in_service = !host_is(h, "client") && is_in_service(h);
    if (check_stopped_disk(&r, why) < 0)
        return -1;

    bool has_failed_step =
        service_each(h, restart_daemon, &r, why) < 0 || service_restart_devices(h, why) < 0;
    if (r.lacks_consent)
        return give_up(&r, why);
    if (has_failed_step && !r.has_turn)
        return -1;

    /* The turn ends when the replicas have caught up. After a failure the host keeps it, so that no
     * further host restarts. */
    if (has_failed_step || (r.has_turn && await_leader(&r, "DELETE", why) < 0))
        return why_append(why,
                          "%s stays under maintenance, and other hosts wait, until "
                          "qbd host restart succeeds here",
                          h->name);

    service_warn_of_disks(down);

    const char *replicas = json_object_size(down) ? ", and its other replicas have caught up"
                                                  : ", and its replicas have caught up";
    printf("%s is restarted%s\n", h->name, r.has_turn ? replicas : "");
    return 0;
}
