/* SPDX-License-Identifier: Apache-2.0 */
/* See agent.h. */
#include "tools/host/agent/agent.h"

#include "base/io/error.h"
#include "base/log/log.h"
#include "base/rpc/findings.h"
#include "tools/lib/common/command.h"
#include "tools/host/agent/reporter.h"
#include "tools/host/setup/credentials.h"

/* Between two checks of the certificate, the address and a client host's book. */
#define CHECK_INTERVAL_MAX_MS 10000u
#define CHECK_INTERVAL_MIN_MS 200u
#define CHECKS_IN_LIFE 30
#define CHECKS_PER_REQUEST 6 /* While the certificate is good by this host's clock. */

static void report(const struct credentials_check *c)
{
    reporter_note_renewal(c->cannot_renew ? FINDING_RENEWAL : FINDING_KEY,
                          c->has_failed ? &c->why : NULL);
    if (c->book.was_asked)
        reporter_note_book(c->book.has_failed ? &c->book.why : NULL);

    /* The next removal of a manager may wait for the report. */
    if (c->book.has_changed)
        reporter_wake();
}

void agent_run(struct host *h)
{
    struct error_filter filter = {0};
    struct credentials_check check = {0};
    int64_t life_s = PKI_HOST_DAYS * PKI_DAY_S;
    uint64_t retry_ms = CHECK_INTERVAL_MIN_MS;
    reporter_start(h);

    for (uint64_t n_checks = 1;; n_checks++) {
        bool always_ask = check.cannot_renew || n_checks % CHECKS_PER_REQUEST == 0;
        credentials_check(h, always_ask, &life_s, &check);
        report(&check);

        bool failed = check.has_failed || check.book.has_failed;
        const char *reason = check.has_failed ? check.why.text : check.book.why.text;
        if (failed && error_filter_admits(&filter, clock_now_ms() * NS_PER_MS, reason))
            log_warning("cannot keep the certificate of %s up to date, and will try again: %s",
                        h->name, reason);

        uint64_t interval_ms =
            min_u64(max_u64((uint64_t)life_s * 1000 / CHECKS_IN_LIFE, CHECK_INTERVAL_MIN_MS),
                    CHECK_INTERVAL_MAX_MS);
        /* After a long power-off, no volume serves until the renewals have succeeded. */
        retry_ms = failed ? min_u64(2 * retry_ms, interval_ms) : CHECK_INTERVAL_MIN_MS;
        clock_sleep_ms((unsigned)(failed ? retry_ms : interval_ms));
    }
}
