/* SPDX-License-Identifier: Apache-2.0 */
/* The route by which the CSI driver reports that the NFS server of a volume admits clients without
 * a secret. The driver repeats the report while that is true, so the leader stores nothing. */
#include "manager/routes/routes.h"

#define REPORT_NS (60 * NS_PER_S)

void route_report_open_share(struct api_request *rq)
{
    struct managed_volume *v = request_volume(rq);
    if (!v)
        return;

    v->open_until_ns = manager_now(rq->manager) + REPORT_NS;
    api_reply(rq, 200, json_object());
}
