/* SPDX-License-Identifier: Apache-2.0 */
/* The routes that describe the past. */
#include "manager/history/events.h"
#include "manager/routes/routes.h"

#define EVENTS_DEFAULT 100u
#define EVENTS_PER_REPLY_MAX 1000u

void route_list_events(struct api_request *rq)
{
    struct event_filter filter = {.limit = EVENTS_DEFAULT};
    if (request_number(rq, "before", 0, UINT64_MAX, &filter.before) &&
        request_number(rq, "volume_id", 1, UINT64_MAX, &filter.volume_id) &&
        request_number(rq, "limit", 1, EVENTS_PER_REPLY_MAX, &filter.limit))
        api_reply(rq, 200, events_list(rq->catalog, &filter));
}
