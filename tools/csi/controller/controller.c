/* SPDX-License-Identifier: Apache-2.0 */
/* The options and the methods of the Controller and GroupController services. */
#include "tools/csi/controller/controller.h"

#include <openssl/crypto.h>

#include "tools/csi/controller/failover.h"
#include "tools/csi/controller/share.h"

#define CLAIMS_INTERVAL_MS 20000u

static struct managers managers;
static bool has_pod_failover, watches_claims;
static uint32_t heartbeat_ms = FAILOVER_HEARTBEAT_MS;
static const char *share_templates;

static void add_managers(const char *list)
{
    struct why why;
    if (!managers.book)
        managers.book = book_new(&(struct uuid){0});
    if (managers_add_addresses(managers.book, list, &why) < 0)
        options_fail("--managers is not valid: %s", why.text);
}

static void parse(const struct option_row *socket_options, int argc, char **argv)
{
    const struct option_row options[] = {
        {"managers", "LIST",
         "The addresses of the managers' API, as HOST:PORT, separated by commas (default: the "
         "file managers among the credentials)",
         .take = add_managers},
        {"credentials", "DIR", "The directory with the files ca-cert.pem, user and password",
         .text = &managers.credentials},
        /* These three need the rights and the templates that only the Helm chart gives. */
        {"pod-failover", NULL, NULL, .flag = &has_pod_failover},
        {"watch-claims", NULL, NULL, .flag = &watches_claims},
        {"share-templates", "DIR", NULL, .text = &share_templates},
        {"heartbeat-ms", "N", NULL /* for tests */, .u32 = &heartbeat_ms, .min = 100},
        {0},
    };

    struct command_line line = {.options = socket_options,
                                .shared[0] = options,
                                .help = "Serve the Controller service of CSI, which manages "
                                        "volumes and snapshots through the managers' API."};
    options_parse(&line, argc, argv);
    if (!managers.credentials)
        options_fail("the controller needs --credentials");
}

#define CAPABILITY(name) CSI__V1__CONTROLLER_SERVICE_CAPABILITY__RPC__TYPE__##name

static int get_capabilities(struct grpc_call *call,
                            const Csi__V1__ControllerGetCapabilitiesRequest *request,
                            Csi__V1__ControllerGetCapabilitiesResponse *response)
{
    static const Csi__V1__ControllerServiceCapability__RPC__Type types[] = {
        CAPABILITY(CREATE_DELETE_VOLUME),
        CAPABILITY(PUBLISH_UNPUBLISH_VOLUME),
        CAPABILITY(LIST_VOLUMES),
        CAPABILITY(GET_CAPACITY),
        CAPABILITY(CREATE_DELETE_SNAPSHOT),
        CAPABILITY(LIST_SNAPSHOTS),
        CAPABILITY(CLONE_VOLUME),
        CAPABILITY(EXPAND_VOLUME),
        CAPABILITY(LIST_VOLUMES_PUBLISHED_NODES),
        CAPABILITY(VOLUME_CONDITION),
        CAPABILITY(GET_VOLUME),
        CAPABILITY(SINGLE_NODE_MULTI_WRITER),
        CAPABILITY(MODIFY_VOLUME),
    };

    for (size_t i = 0; i < ARRAY_LEN(types); i++) {
        Csi__V1__ControllerServiceCapability *capability = GRPC_ADD(call, response, capabilities);
        GRPC_SET(call, capability, rpc)->type = types[i];
    }
    return 0;
}

static const struct grpc_method methods[] = {
    CSI_METHOD(controller, ControllerGetCapabilities, get_capabilities),
    CSI_METHOD(controller, CreateVolume, controller_create_volume),
    CSI_METHOD(controller, DeleteVolume, controller_delete_volume),
    CSI_METHOD(controller, ControllerExpandVolume, controller_expand_volume),
    CSI_METHOD(controller, ControllerModifyVolume, controller_modify_volume),
    CSI_METHOD(controller, ValidateVolumeCapabilities, controller_validate),
    CSI_METHOD(controller, ControllerPublishVolume, controller_publish),
    CSI_METHOD(controller, ControllerUnpublishVolume, controller_unpublish),
    CSI_METHOD(controller, CreateSnapshot, controller_create_snapshot),
    CSI_METHOD(controller, DeleteSnapshot, controller_delete_snapshot),
    CSI_METHOD(controller, ControllerGetVolume, controller_get_volume),
    CSI_METHOD(controller, ListVolumes, controller_list_volumes),
    CSI_METHOD(controller, ListSnapshots, controller_list_snapshots),
    CSI_METHOD(controller, GetCapacity, controller_get_capacity),
    CSI_METHOD(group_controller, GroupControllerGetCapabilities, controller_group_capabilities),
    CSI_METHOD(group_controller, CreateVolumeGroupSnapshot, controller_create_group_snapshot),
    CSI_METHOD(group_controller, DeleteVolumeGroupSnapshot, controller_delete_group_snapshot),
    CSI_METHOD(group_controller, GetVolumeGroupSnapshot, controller_get_group_snapshot),
    {0},
};

static int start(void *state, struct why *why)
{
    /* Threads may still use OpenSSL when the process exits. */
    OPENSSL_init_crypto(OPENSSL_INIT_NO_ATEXIT, NULL);

    if (managers_start(state, why) < 0)
        return -1;
    if (share_templates && share_start(state, share_templates, why) < 0)
        return -1;
    if (watches_claims && claims_start(state, CLAIMS_INTERVAL_MS, why) < 0)
        return -1;
    return has_pod_failover ? failover_start(state, heartbeat_ms, why) : 0;
}

static void stop(void *state)
{
    share_stop();
}

const struct csi_service csi_controller = {
    .parse = parse, .state = &managers, .start = start, .stop = stop, .methods = methods};
