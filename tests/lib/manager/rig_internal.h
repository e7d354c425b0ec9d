/* SPDX-License-Identifier: Apache-2.0 */
/* The calls between the files that implement cluster_rig.h. */
#pragma once

#include "tests/lib/manager/cluster_rig.h"
#include "tests/sim/workload/nbd_client.h"

bool rig_is_among(const char *daemon, const char *names);
bool rig_has_client(void);

void rig_messages_reset(void);

void rig_model_select(const char *volume);
/* Notes a request. Until it has succeeded, its range may have the old or the new data. */
void rig_model_note(const struct nbd_io *io, bool has_succeeded);
