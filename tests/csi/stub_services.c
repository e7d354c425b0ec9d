/* SPDX-License-Identifier: Apache-2.0 */
/* Services that take the place of the real ones in test_grpc.py. They need no cluster. */
#include <inttypes.h>
#include <unistd.h>

#include "base/proto/table.h"
#include "base/log/log.h"
#include "tools/csi/service.h"

/* Stays busy until it is cancelled, and then until the file `node_id` exists, if one is given. */
static int hold(struct grpc_call *call, const Csi__V1__ControllerUnpublishVolumeRequest *request,
                Csi__V1__ControllerUnpublishVolumeResponse *response)
{
    if (CSI_REQUIRE(call, request, volume_id) < 0 ||
        csi_lock(call, "volume %s", request->volume_id) < 0)
        return -1;
    log_info("holds %s.", request->volume_id);
    /* The pauses grow, so that hundreds of these calls cost little CPU time. */
    for (unsigned ms = 20; !grpc_is_cancelled(call); ms = ms < 500 ? 2 * ms : ms)
        clock_sleep_ms(ms);
    log_info("cancelled %s.", request->volume_id);
    while (request->node_id[0] && access(request->node_id, F_OK) < 0)
        clock_sleep_ms(50);
    return 0;
}

static int lock_twice(struct grpc_call *call, const Csi__V1__DeleteVolumeRequest *request,
                      Csi__V1__DeleteVolumeResponse *response)
{
    if (csi_lock(call, "volume %s", request->volume_id) < 0)
        return -1;
    return csi_lock(call, "volume %s", request->volume_id);
}

/* Fails with the name as its message. */
static int fail(struct grpc_call *call, const Csi__V1__CreateSnapshotRequest *request,
                Csi__V1__CreateSnapshotResponse *response)
{
    return grpc_fail(call, GRPC_NOT_FOUND, "%s", request->name);
}

/* Describes the request in the response. */
static int describe(struct grpc_call *call, const Csi__V1__ControllerPublishVolumeRequest *request,
                    Csi__V1__ControllerPublishVolumeResponse *response)
{
    const char *value = GRPC_GET(request, volume_context, "key");
    struct csi_access a;
    struct uuid snapshot = {0};
    uint64_t volume = csi_volume_id_parse(request->volume_id);
    if (csi_require_access(call, request->volume_capability, &a) < 0)
        return -1;
    GRPC_PUT(call, response, publish_context, "access",
             grpc_text(call, "%s%s%s%s%s", a.block ? "block" : "mount:", a.fs_type,
                       a.read_only ? " read_only" : "", a.shared ? " shared" : "",
                       a.single_writer ? " single_writer" : ""));
    if (volume)
        GRPC_PUT(call, response, publish_context, "id", grpc_text(call, "%" PRIu64, volume));
    else if (csi_snapshot_id_parse(request->volume_id, &volume, &snapshot))
        GRPC_PUT(call, response, publish_context, "id",
                 grpc_text(call, "%" PRIu64 "@%s", volume, snapshot_id_text(&snapshot).s));
    if (value)
        GRPC_PUT(call, response, publish_context, "key", value);
    return 0;
}

static int count(struct grpc_call *call, const Csi__V1__ListVolumesRequest *request,
                 Csi__V1__ListVolumesResponse *response)
{
    for (int i = 0; i < request->max_entries; i++) {
        Csi__V1__ListVolumesResponse__Entry *entry = GRPC_ADD(call, response, entries);
        GRPC_SET(call, entry, volume)->volume_id = grpc_text(call, "%0100d", i);
    }
    return 0;
}

static const struct grpc_method methods[] = {
    CSI_METHOD(controller, ControllerUnpublishVolume, hold),
    CSI_METHOD(controller, DeleteVolume, lock_twice),
    CSI_METHOD(controller, CreateSnapshot, fail),
    CSI_METHOD(controller, ControllerPublishVolume, describe),
    CSI_METHOD(controller, ListVolumes, count),
    {0},
};

static int start(void *state, struct why *why)
{
    log_info("the service has started");
    return 0;
}

static void stop(void *state)
{
    log_info("the service has stopped");
}

static void parse(const struct option_row *socket_options, int argc, char **argv)
{
    options_parse(&(struct command_line){.options = socket_options}, argc, argv);
}

const struct csi_service csi_controller = {parse, NULL, start, stop, methods};
const struct csi_service csi_node = {parse, NULL, start, stop, methods};
