/* SPDX-License-Identifier: Apache-2.0 */
/* The Controller service. */
#include "tools/csi/service.h"

static int get_capabilities(struct grpc_call *call, const Csi__V1__ControllerGetCapabilitiesRequest *request,
                            Csi__V1__ControllerGetCapabilitiesResponse *response)
{
    return 0;
}

static const struct grpc_method methods[] = {
    CSI_METHOD(controller, ControllerGetCapabilities, get_capabilities),
    {0},
};

static const struct argp argp = {0};

static int start(void *state, struct why *why)
{
    return 0;
}

const struct csi_service csi_controller = {.argp = &argp, .start = start, .methods = methods};
