/* SPDX-License-Identifier: Apache-2.0 */
/* See restart.h. The leader decides whose turn it is (manager/routes/restart.c). */
#include "tools/qbd/setup/restart.h"

#include "base/util/text.h"
#include "tools/qbd/admin/api_client.h"
#include "tools/qbd/common/outcome.h"
#include "tools/qbd/setup/disruption.h"
#include "tools/qbd/setup/service.h"

#define POLL_MS 300u
#define QUIET_MS 1000u  /* A shorter wait is not reported. */
#define REPORT_MS 5000u /* The shortest time between two lines about one wait. */

struct restart {
    const struct host *host;
    bool force, has_turn;
    json_t *warnings; /* Those that the operator has seen. */
    struct api_client api;
};

static bool is_temporary(const char *code)
{
    static const char *const codes[] = {"refused", "no_leader", "unavailable", "outcome_unknown"};
    for (size_t i = 0; i < ARRAY_LEN(codes); i++)
        if (strcmp(code, codes[i]) == 0)
            return true;
    return false;
}

static bool ask(struct restart *r, const char *method, struct why *why)
{
    char path[2 * NAME_MAX_BYTES];
    snprintf(path, sizeof path, "/v1/hosts/%s/restart", r->host->name);
    bool has_force = r->force && strcmp(method, "POST") == 0;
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
    for (uint64_t report_ms = clock_now_ms() + QUIET_MS; !ask(r, method, why);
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

/* The leader is asked before each daemon, because another host may have failed meanwhile. */
static int restart_daemon(void *user, const struct node_config *c, struct why *why)
{
    struct restart *r = user;
    /* Clients may connect during the wait for the turn, and hosts may fail during a question. */
    for (int asked = 1; asked;) {
        if (!host_is(r->host, "client")) {
            if (await_leader(r, "POST", why) < 0)
                return -1;
            r->has_turn = true;
        }
        asked = c->node.role == ROLE_FRONTEND ? disruption_confirm(r->host, r->warnings, why) : 0;
        if (asked < 0)
            return -1;
    }
    printf("restarting %s\n", c->node.name);
    outcome_flush_stdout();
    return service_restart_node(r->host, &c->node, why);
}

int restart_host(const struct host *h, bool force, struct why *why)
{
    struct host_path tls = host_path(h, "tls");
    json_auto_t *warnings = json_object();
    struct restart r = {.host = h,
                        .force = force,
                        .warnings = warnings,
                        .api = {.tls_dir = tls.s, .wait_ms = API_CLIENT_WAIT_MS}};
    if (host_check_level(h, why) < 0)
        return why_append(why, "nothing was restarted");
    if (disruption_confirm(h, warnings, why) < 0)
        return -1;
    outcome_if_interrupted("%s may be under maintenance, with a daemon stopped. Run qbd host "
                           "restart again",
                           h->name);
    /* An interrupted run may have left a daemon stopped, which the leader may need. */
    if (service_start_all(h, why) < 0)
        return -1;
    if (service_each(h, restart_daemon, &r, why) < 0 || service_restart_devices(h, why) < 0 ||
        (r.has_turn && await_leader(&r, "DELETE", why) < 0))
        return r.has_turn ? why_append(why,
                                       "%s stays under maintenance, and other hosts wait, until "
                                       "qbd host restart succeeds here",
                                       h->name)
                          : -1;
    printf("%s is restarted%s\n", h->name, r.has_turn ? ", and its replicas have caught up" : "");
    return 0;
}
