/* SPDX-License-Identifier: Apache-2.0 */
/* The Identity service. CSI requires the same answers from the controller and from every node. */
#include "tools/csi/service.h"

static int get_info(struct grpc_call *call, const Csi__V1__GetPluginInfoRequest *request,
                    Csi__V1__GetPluginInfoResponse *response)
{
    response->name = grpc_text(call, CSI_DRIVER_NAME);
    response->vendor_version = grpc_text(call, QBD_VERSION);
    return 0;
}

static int get_capabilities(struct grpc_call *call,
                            const Csi__V1__GetPluginCapabilitiesRequest *request,
                            Csi__V1__GetPluginCapabilitiesResponse *response)
{
    Csi__V1__PluginCapability *controller = GRPC_ADD(call, response, capabilities);
    Csi__V1__PluginCapability *expansion = GRPC_ADD(call, response, capabilities);
    Csi__V1__PluginCapability *groups = GRPC_ADD(call, response, capabilities);

    GRPC_SET(call, controller, service)->type =
        CSI__V1__PLUGIN_CAPABILITY__SERVICE__TYPE__CONTROLLER_SERVICE;
    GRPC_SET(call, groups, service)->type =
        CSI__V1__PLUGIN_CAPABILITY__SERVICE__TYPE__GROUP_CONTROLLER_SERVICE;
    GRPC_SET(call, expansion, volume_expansion)->type =
        CSI__V1__PLUGIN_CAPABILITY__VOLUME_EXPANSION__TYPE__ONLINE;
    return 0;
}

/* The answer does not depend on the cluster. An orchestrator restarts a driver whose probe fails,
 * and a restart cannot bring a manager back. */
static int probe(struct grpc_call *call, const Csi__V1__ProbeRequest *request,
                 Csi__V1__ProbeResponse *response)
{
    GRPC_SET(call, response, ready)->value = true;
    return 0;
}

const struct grpc_method csi_identity_methods[] = {
    CSI_METHOD(identity, GetPluginInfo, get_info),
    CSI_METHOD(identity, GetPluginCapabilities, get_capabilities),
    CSI_METHOD(identity, Probe, probe),
    {0},
};
