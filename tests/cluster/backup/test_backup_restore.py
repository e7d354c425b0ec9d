#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A restore continues after a failure and outlasts restarts. --salvage skips only bad data."""
import glob
import json
import os
import re
import shutil
import signal
import subprocess
from pathlib import Path

import nbd

from backups import SMALL, blocks_of, connect, require_equal, script_image, volume_image
from hosts import refused
from qbdtest import BLOCK, MIB, QBD, SCALE, main, require, rot, say, wait_until


class Rig:
    """The backup has three packs: one with an unused block, a whole one, and one of one block."""

    def __init__(self, t):
        self.t, self.c, self.target = t, t.cluster(), t.path("target")
        self.c.start(*SMALL, "--managers", 2, "--no-polling")
        self.data = t.random.randbytes(6 * MIB)
        for offset, data in (0, self.data), (MIB, t.random.randbytes(BLOCK)):
            self.write("vol0", offset, data)
            self.name = self.c.json("backup", "create", "vol0", self.target)["name"]
        self.image = volume_image(self.c.uri_of("vol0"))
        objects = sorted(glob.glob(f"{self.target}/objects/*"), key=os.path.getsize)
        self.small_pack, *self.large_packs = objects[-3:]
        shutil.copytree(self.target, t.path("original"))

    def write(self, volume, offset, data):
        client = connect(self.c.uri_of(volume))
        for at in range(0, len(data), MIB):
            client.pwrite(data[at : at + MIB], offset + at)
        client.shutdown()

    def lack_only(self, *paths):
        shutil.copytree(self.t.path("original"), self.target, dirs_exist_ok=True)
        for path in paths:
            os.remove(path)

    def words(self, new):
        return ["backup", "restore", self.target, self.name, new, "--replicas=1", "-q"]

    def draft(self):
        names = (v["name"] for v in self.c.json("volume", "list"))
        return next((name for name in names if name.startswith("incomplete-restore-")), None)

    def check(self, volume, lost=-1):
        expected = {at: block for at, block in self.image.items() if at != lost}
        require_equal(volume_image(self.c.uri_of(volume)), expected, volume)


def require_loss(result, offset):
    refused(result, "could not be read")
    require(json.loads(result.stdout)["lost"] == [{"offset": offset, "length": BLOCK}], result)


def repetition_downloads_only_the_rest(r):
    r.lack_only(r.small_pack)
    refused(r.c.tool(*r.words("continued"), check=False), "--salvage")
    r.lack_only(*r.large_packs)
    r.c.tool(*r.words("continued"))
    r.check("continued")
    require(not r.draft() and not glob.glob(f"{r.c.dir}/*.journal"), "something is left")


def no_other_client_writes(r):
    r.lack_only(r.small_pack)
    refused(r.c.tool(*r.words("guarded"), check=False), "qbd volume delete")
    draft = r.draft()
    try:
        r.write(draft, 0, b"x" * BLOCK)
        require(False, "another client has written to the draft")
    except nbd.Error as error:
        require("policy" in str(error), error)
    path = f"/v1/volumes/{r.c.json('volume', 'show', draft)['id']}/attachment"
    for body in {"shared": True}, {"host": "other", "force": True}:
        status, text = r.c.call("POST", path, body)
        require(status == 409 and "only a restore" in text, text)
    r.c.tool("volume", "delete", draft, "--yes")


def modify_draft(r, offsets):
    draft = r.draft()
    r.c.tool("volume", "rename", draft, "modified")
    for offset in offsets:
        r.write("modified", offset, b"x" * BLOCK)
    rename = ["volume", "rename", "modified", draft]
    wait_until("the writer has left", lambda: r.c.tool(*rename, check=False).returncode == 0)


def salvage_into_a_modified_volume(r):
    r.lack_only(r.small_pack)
    os.environ["QBD_JOURNAL_DIR"] = journals = r.t.path("journals")
    os.mkdir(journals)
    refused(r.c.tool(*r.words("salvaged"), check=False), "--salvage")
    require(os.listdir(journals), "the journal is not in QBD_JOURNAL_DIR")
    modify_draft(r, [0, MIB, 5 * MIB, 9 * MIB])
    require_loss(r.c.tool(*r.words("salvaged"), "--salvage", "--json", check=False), MIB)
    r.check("salvaged", lost=MIB)
    r.lack_only()


def count_requests(r, *words):
    """Runs a command, and returns the number of its NBD requests."""

    def n_requests():
        text = r.c.tool("metrics").stdout
        return int(re.search(r"^qbd_frontend_requests_total\S* (\d+)", text, re.M)[1])

    before = n_requests()
    r.c.tool(*words)
    return wait_until("the metrics count the requests", lambda: n_requests() - before)


def incremental_backups_ask_only_for_changes(r):
    """The volume has 2 TiB, and data in 40 regions. Each parent has left only a bookmark."""
    size, stride, target = 2 << 40, 50 << 30, r.t.path("huge")
    image = {at: r.t.random.randbytes(BLOCK) for at in range(0, 40 * stride, stride)}
    r.c.create("huge", size, "--replicas", 1)
    client = connect(r.c.uri_of("huge"))
    for at, data in image.items():
        client.pwrite(data, at)
    r.c.tool("backup", "create", "huge", target)

    # One block changes, one region gets its first data, and one loses its last.
    for at in 0, stride + 300 * MIB:
        image[at] = r.t.random.randbytes(BLOCK)
        client.pwrite(image[at], at)
    client.trim(BLOCK, 2 * stride)
    del image[2 * stride]
    client.shutdown()

    n = count_requests(r, "backup", "create", "huge", target)
    require(n < 20, f"the backup of three changed blocks has sent {n} requests")

    # The volume has its old size again, but the data at its end is gone.
    r.c.tool("volume", "resize", "huge", 38 * stride, "--shrink", "--yes")
    r.c.tool("volume", "resize", "huge", size)
    name = json.loads(r.c.tool("backup", "create", "huge", target, "--json").stdout)["name"]
    expected = {at: data for at, data in image.items() if at < 38 * stride} | {None: size}
    require_equal(script_image(r.t, target, name), expected, "the last backup")


def empty_regions_take_few_requests(r):
    """The blocks lie at the borders of the 15 regions that one request scans."""
    region, n_regions, target = 256 * MIB, 1000, r.t.path("thin")
    offsets = [15 * region - BLOCK, 30 * region, 47 * region + MIB, n_regions * region - BLOCK]
    blocks = {offset: r.t.random.randbytes(BLOCK) for offset in offsets}

    def run_counted(*words):
        n = count_requests(r, *words)
        require(n < n_regions / 2, f"{words} has sent {n} requests")

    r.c.create("thin", n_regions * region, "--replicas", 1)
    for offset, data in blocks.items():
        r.write("thin", offset, data)
    r.c.tool("snapshot", "create", "thin@s")
    run_counted("backup", "create", "thin@s", target)
    run_counted("volume", "export", "thin@s", r.t.path("thin.raw"))

    restore = ["backup", "restore", target, "thin@s", "thin2", "--replicas=1", "-q"]
    pack = max(glob.glob(f"{target}/objects/*"), key=os.path.getsize)
    os.rename(pack, r.t.path("pack"))
    refused(r.c.tool(*restore, check=False), "--salvage")
    os.rename(r.t.path("pack"), pack)
    modify_draft(r, [500 * region])
    run_counted(*restore)

    client = connect(r.c.uri_of("thin2"))
    with open(r.t.path("thin.raw"), "rb") as image:
        for at, data in (blocks | {500 * region: bytes(BLOCK)}).items():
            require(client.pread(BLOCK, at) == data, f"the restored block at {at} is wrong")
            require(os.pread(image.fileno(), BLOCK, at) == data, f"the image is wrong at {at}")
    client.shutdown()


def all_daemons_restart(r):
    argv = [QBD, *r.words("restarted"), "--dir", r.c.dir, "--rate=1M"]
    process = r.t.popen(argv, stderr=subprocess.PIPE, text=True)
    wait_until("it writes", lambda: re.search(r"uses \S+-restarted", r.c.log("nbdserver-1")))

    # Under another name, clients could write to the volume, and the restore would overwrite that.
    refused(r.c.tool("volume", "rename", r.draft(), "early", check=False), "in use")
    for name in "nbdserver-1", "manager-1", "manager-2", "replica-1":
        r.c.kill(name)
    for name in "nbdserver-1", "replica-1", "manager-1", "manager-2":
        r.c.restart(name)
    errors = process.communicate(timeout=120 * SCALE)[1]
    require(process.returncode == 0, errors)
    r.check("restarted")


def is_idle(process):
    threads = Path(f"/proc/{process.pid}/task").glob("*/stat")
    return all(stat.read_text().rsplit(")")[-1].split()[0] == "S" for stat in threads)


def unanswered_writes_are_repeated(r):
    """An import reads on while its writes are under way. Here, they die with the front end."""
    chunk = r.t.random.randbytes(BLOCK) + bytes(4 * MIB - BLOCK)
    os.mkfifo(pipe := r.t.path("pipe"))
    argv = [QBD, "volume", "import", pipe, "piped", "--replicas=1", "--format=raw"]
    process = r.t.popen([*argv, "--dir", r.c.dir])

    # The dense start makes the reservation cover the later blocks, so that nothing waits for them.
    data = r.t.random.randbytes(16 * MIB) + bytes(16 * MIB)
    with open(pipe, "wb") as source:
        source.write(data)
        source.flush()
        wait_until("the import waits for its source", lambda: is_idle(process))
        os.kill(r.c.pid("nbdserver-1"), signal.SIGSTOP)

        source.write(chunk)
        source.flush()
        wait_until("the import has sent the chunk", lambda: is_idle(process))
        r.c.kill("nbdserver-1")
        r.c.restart("nbdserver-1")

    require(process.wait(120 * SCALE) == 0, "the import has failed")
    data += chunk
    expected = blocks_of(0, data) | {None: len(data)}
    require_equal(volume_image(r.c.uri_of("piped")), expected, "the imported volume")


def a_job_outlasts_its_leaders(r):
    """The job's rate stalls its commands. The test runs a faster command in their place."""

    def call(method, path, body=None, expected=200):
        status, text = r.c.call(method, path, body)
        require(status == expected, text)
        return json.loads(text)

    def await_job(member):
        return wait_until(member, lambda: (j := call("GET", path))[member] and j, 120, 0.1)

    def current_run():
        await_job("total_bytes")
        pid = r.c.pid(r.c.leader())
        (child,) = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
        return re.search("QBD_RESTORE_RUN=[^\0]*", Path(f"/proc/{child}/environ").read_text())[0]

    def run_as(run):
        argv = ["env", run, QBD, *r.words("job"), "--dir", r.c.dir]
        return subprocess.run(argv, capture_output=True, text=True, timeout=120 * SCALE)

    def replace_leader():
        old = r.c.leader()
        r.c.kill(old)
        wait_until("another manager leads", lambda: r.c.leader() != old, 60, 0.1)
        r.c.restart(old)

    def token():
        body = {"shared": True, "restore": True}
        return call("POST", f"/v1/volumes/{volume}/attachment", body)["token"]

    jobs = "/v1/backup-jobs"
    request = {"action": "restore", "target": r.target, "backup": r.name, "name": "job"}
    request |= {"replicas": 1, "rate_bytes": 1024}
    path = canceled = f"{jobs}/{call('POST', jobs, request, 202)['id']}"
    await_job("total_bytes")
    volume = r.c.json("volume", "show", r.draft())["id"]
    call("POST", jobs, request, 409)
    call("DELETE", path)
    await_job("ended_at")

    host_file = Path(r.c.dir, "host.json")
    host = host_file.read_text()
    host_file.write_text(json.dumps(json.loads(host) | {"host": "other"}))
    path = f"{jobs}/{call('POST', jobs, request, 202)['id']}"
    first, first_token = current_run(), token()
    host_file.write_text(host)
    replace_leader()
    second = current_run()
    require(call("GET", canceled)["state"] == "canceled", "a new leader has forgotten the job")
    require(token() != first_token, "the first run can still write")
    refused(run_as(first), "a new leader continues it")
    require((result := run_as(second)).returncode == 0, result)
    r.check("job")

    r.write("job", 0, b"x" * BLOCK)
    image = volume_image(r.c.uri_of("job"))
    replace_leader()
    job = await_job("ended_at")
    require(job["state"] == "done" and job["result"]["id"] == volume and not r.draft(), job)
    require_equal(volume_image(r.c.uri_of("job")), image, "the finished volume")


def unreadable_block(r):
    data = r.t.random.randbytes(BLOCK)
    r.write("vol0", 3 * MIB, data)
    r.c.qbd("stop")
    rot(r.c, "replica-1", data, 0)
    r.c.start()
    create = ["backup", "create", "vol0", r.target, "--full", "-q"]
    refused(r.c.tool(*create, check=False), f"at offset {3 * MIB} of vol0")
    made = r.c.tool(*create, "--salvage", "--json", check=False)
    require_loss(made, 3 * MIB)
    r.name = json.loads(made.stdout)["name"]
    require_loss(r.c.tool(*r.words("rest"), "--salvage", "--json", check=False), 3 * MIB)
    r.check("rest", lost=3 * MIB)


def scenario(t):
    r = Rig(t)
    for step in (
        repetition_downloads_only_the_rest,
        no_other_client_writes,
        salvage_into_a_modified_volume,
        all_daemons_restart,
        unanswered_writes_are_repeated,
        a_job_outlasts_its_leaders,
        unreadable_block,
        empty_regions_take_few_requests,
        incremental_backups_ask_only_for_changes,
    ):
        say(step.__name__)
        step(r)


main(scenario)
