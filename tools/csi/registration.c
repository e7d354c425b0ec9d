/* SPDX-License-Identifier: Apache-2.0 */
#include "tools/csi/registration.h"

#include "base/log/log.h"
#include "tools/csi/registration.pb-c.h"
#include "tools/csi/service.h"

#define RETRY_MS 3000u

static int get_info(struct grpc_call *call, const Pluginregistration__InfoRequest *request,
                    Pluginregistration__PluginInfo *response)
{
    const struct registration *r = grpc_state(call);
    response->type = grpc_text(call, "CSIPlugin");
    response->name = grpc_text(call, CSI_DRIVER_NAME);
    response->endpoint = grpc_text(call, "%s", r->endpoint);
    GRPC_ADD_TEXT(call, response, supported_versions, "1.0.0");
    return 0;
}

/* kubelet repeats a failed registration only when the socket is created again. */
static int notify(struct grpc_call *call, const Pluginregistration__RegistrationStatus *request,
                  Pluginregistration__RegistrationStatusResponse *response)
{
    const struct registration *r = grpc_state(call);
    r->socket->renew_at_ms = request->plugin_registered ? 0 : clock_now_ms() + RETRY_MS;

    if (request->plugin_registered)
        log_info("kubelet has registered the driver");
    else
        log_error("kubelet has not registered the driver, and is asked again in %u s: %s",
                  RETRY_MS / 1000, request->error);
    return 0;
}

const struct grpc_method registration_methods[] = {
    GRPC_METHOD(pluginregistration__registration, "GetInfo", Pluginregistration__InfoRequest,
                Pluginregistration__PluginInfo, get_info),
    GRPC_METHOD(pluginregistration__registration, "NotifyRegistrationStatus",
                Pluginregistration__RegistrationStatus,
                Pluginregistration__RegistrationStatusResponse, notify),
    {0},
};
