/* SPDX-License-Identifier: Apache-2.0 */
/* See old_hosts.h. The daemons would refuse such a host, and its volumes or devices would stop. */
#include "tools/host/old_hosts.h"

#include "base/util/json.h"
#include "base/util/version.h"
#include "tools/lib/common/command.h"
#include "tools/lib/common/outcome.h"

#define OLDEST_VERSION "0.4"
#define REPORT_MS 40000u /* A new leader has heard from each client host within this time. */
#define POLL_MS 1000u
#define QUIET_POLLS 3u

static bool has_connected_attachment(json_t *volumes, const char *host)
{
    json_t *volume, *attachment;
    size_t i, k;
    json_array_foreach(volumes, i, volume)
        json_array_foreach(json_object_get(volume, "attachments"), k, attachment)
            if (json_text_is(attachment, "host", host) &&
                json_text_is(attachment, "state", "connected"))
                return true;
    return false;
}

/* The oldest releases report no version. A client host then shows only by its attachments that it
 * runs. *volumes is fetched when it is first needed. */
static bool runs_without_version(const struct host *h, json_t *host, json_t **volumes)
{
    if (*json_text(host, "version"))
        return false;
    if (!json_text_is(host, "role", "client"))
        return json_text_is(host, "state", "up");

    /* This restart starts the service that reports this host's version. */
    if (json_text_is(host, "name", h->name))
        return false;

    if (!*volumes)
        *volumes = host_call(h, "GET", "/v1/volumes", NULL, &(struct why){0});
    return has_connected_attachment(*volumes, json_text(host, "name"));
}

enum verdict { ALL_CURRENT, ONE_UNKNOWN, ONE_OLD };

static enum verdict check_once(const struct host *h, struct why *why)
{
    json_auto_t *hosts = host_call(h, "GET", "/v1/hosts", NULL, why), *volumes = NULL;
    enum verdict verdict = ALL_CURRENT;
    json_t *host;
    size_t i;

    json_array_foreach(hosts, i, host) {
        const char *name = json_text(host, "name"), *version = json_text(host, "version");
        bool is_old = *version && strverscmp(version, OLDEST_VERSION) < 0;
        if (is_old && !json_text_is(host, "state", "down")) {
            why_set(why,
                    "%s runs version %s, which is too old for this build; " LEVEL_UPGRADE_ADVICE,
                    name, version);
            return ONE_OLD;
        }

        if (runs_without_version(h, host, &volumes)) {
            why_set(why,
                    "%s reports no version, so it may be too old for this build; if it "
                    "runs " OLDEST_VERSION " or later, run qbd cluster start there; "
                    "otherwise " LEVEL_UPGRADE_ADVICE,
                    name);
            verdict = ONE_UNKNOWN;
        }
    }
    return verdict;
}

int old_hosts_check(const struct host *h, struct why *why)
{
    uint64_t until_ms = clock_now_ms() + REPORT_MS;
    for (unsigned n_polls = 1;; n_polls++, clock_sleep_ms(POLL_MS)) {
        enum verdict verdict = check_once(h, why);
        if (verdict == ALL_CURRENT)
            return 0;
        if (verdict == ONE_OLD || clock_now_ms() > until_ms)
            return -1;

        if (n_polls == QUIET_POLLS) {
            puts("waiting: a host has not reported its version");
            outcome_flush_stdout();
        }
    }
}
