# SPDX-License-Identifier: Apache-2.0
"""Gets attachments from the API of a local cluster, as qbd attach does, but without a device."""
import json


def attach(c, **body):
    """Attaches the first volume. Returns the reply, which has `token` or `error`."""
    path = f"/v1/volumes/{c.status()['id']}/attachment"
    return json.loads(c.call("POST", path, body)[1])
