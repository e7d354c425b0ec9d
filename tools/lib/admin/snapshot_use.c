/* SPDX-License-Identifier: Apache-2.0 */
/* See snapshot_use.h. It needs a thread, because the command may wait long for its output. */
#include "tools/lib/admin/snapshot_use.h"

#include <poll.h>
#include <pthread.h>
#include <stdlib.h>
#include <sys/eventfd.h>
#include <unistd.h>

#include "base/proto/table.h"
#include "base/util/must.h"

#define REPORT_MS 10000
#define ANSWER_MS 5000u

struct snapshot_use {
    struct api_client api;
    char path[API_PATH_BYTES];
    pthread_t thread;
    int stop_fd;
};

static void *report(void *user)
{
    struct snapshot_use *u = user;
    struct pollfd stop = {.fd = u->stop_fd, .events = POLLIN};
    struct why ignored;
    while (poll(&stop, 1, REPORT_MS) <= 0)
        json_decref(api_client_call(&u->api, "PUT", u->path, json_object(), &ignored));
    return NULL;
}

struct snapshot_use *snapshot_use_begin(const struct cluster_handle *c, const char *volume_id,
                                        const struct uuid *snapshot)
{
    struct snapshot_use *u = must_calloc(1, sizeof *u);
    u->api = c->api;
    u->api.wait_ms = 0;
    u->api.answer_ms = ANSWER_MS;
    u->api.pool = NULL;
    snprintf(u->path, sizeof u->path, "/v1/volumes/%s/snapshots/%s/use", volume_id,
             snapshot_id_text(snapshot).s);

    u->stop_fd = eventfd(0, EFD_CLOEXEC);
    if (u->stop_fd >= 0 && pthread_create(&u->thread, NULL, report, u) == 0)
        return u;

    if (u->stop_fd >= 0)
        close(u->stop_fd);
    free(u);
    return NULL;
}

void snapshot_use_end(struct snapshot_use *u)
{
    if (!u)
        return;

    eventfd_write(u->stop_fd, 1);
    pthread_join(u->thread, NULL);
    close(u->stop_fd);
    free(u);
}
