/* SPDX-License-Identifier: Apache-2.0 */
/* The agent's helper thread: see refresh.h. */
#include "tools/attach/refresh.h"

#include <time.h>

#include "base/util/log.h"
#include "base/util/thread.h"

#define STEP_MS 200u
#define BOOK_URGENT_MS 1000u
#define BOOK_MS 60000u
#define CREDENTIALS_MS 3600000u
#define STOP_S 2

static void *run(void *arg)
{
    struct refresher *r = arg;
    uint64_t book_ms = now_ms(), credentials_ms = book_ms;
    struct why why;
    for (; !r->stops; sleep_ms(STEP_MS)) {
        if (now_ms() - book_ms >= (*r->is_urgent ? BOOK_URGENT_MS : BOOK_MS)) {
            cluster_refresh(r->cluster);
            book_ms = now_ms();
        }
        if (stream_has_tls() && now_ms() - credentials_ms >= CREDENTIALS_MS) {
            if (stream_renew_tls(&why) < 0)
                log_warning("%s; the previous credentials stay in use", why.text);
            credentials_ms = now_ms();
        }
    }
    sem_post(&r->has_stopped);
    return NULL;
}

int refresher_start(struct refresher *r, struct why *why)
{
    sem_init(&r->has_stopped, 0, 0);
    int err = thread_start(run, r);
    return err ? because(why, "cannot start a thread: %s", strerror(-err)) : 0;
}

void refresher_stop(struct refresher *r)
{
    r->stops = true;
    sem_timedwait(&r->has_stopped, &(struct timespec){.tv_sec = time(NULL) + STOP_S});
}
