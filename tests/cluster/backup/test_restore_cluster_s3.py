#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""50 volumes of all layouts go to MinIO, with a key and by the default schedule alone. A drill
restores them beside the running original. Then all hosts are destroyed, and new ones get it all."""
import http.client
import http.server
import os
import threading
from unittest import mock

import lost_cluster as lost
from backups import volume_image
from minio_server import start_minio
from qbdtest import main, require, say, wait_until

TARGET = "s3://bucket/qbd"
DISKS = ["--replicas", 5, "--capacity", "4G"]  # Small disks make a volume wide sooner.
N_VOLUMES = 50
LAYOUTS = [
    ["8M", "--replicas", 1, "--sector-size", 512],
    ["8M", "--replicas", 2, "--clients", f"psk:old,{lost.LOCAL}"],
    ["8M", "--replicas", 3, "--iops-limit", 9000, "--bandwidth-limit", "900M"],
    ["8M", "--replicas", 5, "--multi-writer"],
    ["8M", "--erasure", "2+1"],
]


class Recorder(http.server.BaseHTTPRequestHandler):
    """Passes requests on to MinIO, and notes those that change something."""

    def relay(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if self.command != "GET":
            self.server.changes.append(self.path)
        minio = http.client.HTTPConnection(self.server.minio)
        minio.request(self.command, self.path, body, dict(self.headers))
        reply = minio.getresponse()
        data = reply.read()
        self.send_response(reply.status)
        self.send_header("Content-Length", len(data))
        self.end_headers()
        self.wfile.write(data)

    do_GET = do_PUT = do_POST = do_DELETE = relay

    def log_message(self, *args):
        pass


def create_volumes(t, c):
    images = {}
    for i in range(N_VOLUMES - 3):
        c.create(f"v{i:02}", *LAYOUTS[i % len(LAYOUTS)])
        images[f"v{i:02}"] = lost.fill(t, c, f"v{i:02}", lost.LARGE_BLOCKS if i == 21 else 16)

    c.create("wide", "3G", "--replicas", 3)
    require(c.status("wide")["part_count"] > 1, "the volume has only one part")
    images["wide"] = lost.fill(t, c, "wide")
    for origin in "v02", "v04":
        c.tool("snapshot", "create", f"{origin}@base")
        c.tool("volume", "clone", f"{origin}@base", f"clone-{origin}")
        images[f"clone-{origin}"] = lost.fill(t, c, f"clone-{origin}", 3)

    c.tool("volume", "set", "v07", "read-only", "on")
    c.tool("volume", "set", "v08", "locality", "off")
    c.set("keep-trash", "2h")
    lost.add_user(c, "ann")
    require(images["v07"] == volume_image(c.uri_of("v07")) and len(images) == N_VOLUMES, "images")
    return images


def drill(t, old, minio, key, images):
    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Recorder)
    server.minio, server.changes = minio, []
    threading.Thread(target=server.serve_forever, daemon=True).start()

    with mock.patch.dict(os.environ, AWS_ENDPOINT_URL=f"http://127.0.0.1:{server.server_port}"):
        c = lost.start_empty(t, "drill")
        c.tool("backup", "restore", TARGET, "--all", "--key-file", key, "--replicas=1", timeout=600)
        lost.require_images(c, images)

        def have_snapshots():
            return sum(bool(s["last_snapshot"]) for s in c.json("schedule", "list")) == N_VOLUMES

        wait_until("the schedules of the drill have run", have_snapshots, 120, 1)
        c.tool("backup", "verify", TARGET, "--key-file", key, check=False, timeout=600)
        c.tool("volume", "delete", "v00", "--now", "--yes")
        last = old.status("v01")["last_backup"]
        wait_until("the original goes on", lambda: old.status("v01")["last_backup"] != last, 120, 1)
        lost.destroy(c)

    others = [path for path in server.changes if "/locks/read." not in path]
    require(server.changes and not others, f"the drill has changed {others}")


def scenario(t):
    minio, key = start_minio(t), lost.write_key(t)
    old = lost.start_empty(t, "old", *DISKS)
    images = create_volumes(t, old)
    set_interval = lost.back_up_by_default(old, TARGET, key, N_VOLUMES, "30s")
    say("all volumes have a backup")
    drill(t, old, minio, key, images)

    new = lost.start_empty(t, "new", *DISKS)
    set_interval("1d")
    lost.wait_saved(old, new, TARGET, key)
    expected = lost.export(old)
    lost.destroy(old)

    lost.kill_restore(t, new, "v20", TARGET, "--key-file", key)
    new.tool("backup", "restore", TARGET, "--all", "--key-file", key, timeout=600)
    require(lost.volume_names(new) == sorted(images), lost.volume_names(new))
    lost.require_images(new, images)
    lost.require_same_export(new, expected)
    lost.require_no_password(new, "ann")


main(scenario)
