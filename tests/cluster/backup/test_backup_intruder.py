#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""The bucket of docs/guide/security.md survives the worst that qbd's credentials allow.

The set-up and the way back are the commands of the guide, and the server is a real MinIO."""
import base64
import datetime
import hashlib
import os
import re
import shutil
import sys
from pathlib import Path

from backups import SIZE, SMALL, Volume, read_image, require_equal
from guide import guide
from minio_server import PASSWORD, USER, s3, start_minio
from qbdtest import BIN, SKIPPED, main, require, run, say

PAGE, TARGET, SECRET = "security", "s3://backups/qbd", "secret-of-qbd"


def find_mc():
    """Debian's program of this name is Midnight Commander."""
    for folder in os.get_exec_path():
        path = shutil.which("mc", path=folder)
        if path and "MinIO" in run([path, "--version"], check=False).stdout:
            return folder
    return None


def follow(t, c, commands, **variables):
    for path, own in ("/etc/qbd/backup.key", "key"), ("/mnt/recovered", "recovered"):
        commands = commands.replace(path, t.path(own))
    variables |= dict(url=os.environ["AWS_ENDPOINT_URL"], admin=USER, admin_secret=PASSWORD)
    variables |= dict(qbd_secret=SECRET, RCLONE_S3_REGION="eu-1", HOME=t.dir, QBD_DIR=c.dir)
    variables["PATH"] = f"{BIN}:{find_mc()}:{os.environ['PATH']}"
    return run(["bash", "-ec", commands], cwd=t.dir, env=os.environ | variables).stdout


def versions():
    """Returns (key, version) for all data in the bucket, as its administrator sees it."""
    text = s3("/backups?versions=").stdout
    require("<IsTruncated>false" in text, "the listing has several pages")
    rows = re.findall("<Version>(.*?)</Version>", text)
    return {tuple(re.search(f"<{n}>(.*?)<", row)[1] for n in ("Key", "VersionId")) for row in rows}


def as_qbd(method, path, body="", *headers):
    """Returns the reply to a request with qbd's credentials, followed by its status."""
    md5 = base64.b64encode(hashlib.md5(body.encode()).digest()).decode()
    sha256 = hashlib.sha256(body.encode()).hexdigest()
    argv = ["curl", "-sS", "--aws-sigv4", "aws:amz:eu-1:s3", "-u", f"qbd:{SECRET}", "-X", method]
    for header in f"Content-MD5: {md5}", f"x-amz-content-sha256: {sha256}", *headers:
        argv += ["-H", header]
    url = f"{os.environ['AWS_ENDPOINT_URL']}/backups{path}"
    return run([*argv, "--data-binary", body, "-w", " %{http_code}", url]).stdout


def require_denied(*request):
    reply = as_qbd(*request)
    require("<Code>AccessDenied<" in reply, f"{request}: {reply}")


def change_the_bucket():
    suspended = "<VersioningConfiguration><Status>Suspended</Status></VersioningConfiguration>"
    expiry = (
        "<LifecycleConfiguration><Rule><Status>Enabled</Status><Filter/>"
        "<NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays>"
        "</NoncurrentVersionExpiration></Rule></LifecycleConfiguration>"
    )
    policy = (
        '{"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Principal": "*", '
        '"Action": "s3:*", "Resource": "arn:aws:s3:::backups/*"}]}'
    )
    require_denied("PUT", "?versioning=", suspended)
    require_denied("PUT", "?lifecycle=", expiry)
    require_denied("DELETE", "?lifecycle=")
    require_denied("PUT", "?policy=", policy)
    require_denied("DELETE", "", "", "x-minio-force-delete: true")


def destroy_the_objects():
    before = versions()
    for key in {key for key, _ in before}:
        require(as_qbd("PUT", f"/{key}", "ransom").endswith("200"), f"{key} was not overwritten")
        require(as_qbd("DELETE", f"/{key}").endswith("204"), f"{key} was not deleted")
        as_qbd("DELETE", f"/{key}", "", "x-minio-force-delete: true")
    as_qbd("DELETE", "/qbd", "", "x-minio-force-delete: true")

    for folder in "qbd", "qbd/objects", "qbd/backups", "qbd/copies":
        require_denied("PUT", f"/{folder}", "it would hide the folder")
        as_qbd("PUT", f"/{folder}/")
        as_qbd("DELETE", f"/{folder}/")

    for key, version in before:
        require_denied("DELETE", f"/{key}?versionId={version}")
    rows = "".join(f"<Object><Key>{k}</Key><VersionId>{v}</VersionId></Object>" for k, v in before)
    as_qbd("POST", "?delete=", f"<Delete>{rows}</Delete>")
    require(before <= versions(), f"{len(before - versions())} of {len(before)} versions are gone")


def scenario(t):
    if not find_mc() or not shutil.which("rclone"):
        print("SKIP: this test needs rclone, and mc from tools/install-conda minio-client")
        sys.exit(SKIPPED)

    start_minio(t)
    old, new = t.cluster("old"), t.cluster("new")
    set_up, back_up = guide(PAGE, "Protect the backups from an intruder")
    Path(t.path("policy.json")).write_text(
        guide(PAGE, "Protect the backups from an intruder", "json")[0]
    )
    Path(t.path("key")).write_text(os.urandom(32).hex())
    os.chmod(t.path("key"), 0o600)
    follow(t, old, set_up)
    require("<NoncurrentDays>30<" in s3("/backups?lifecycle=").stdout, "no version expires")
    os.environ.update(AWS_ACCESS_KEY_ID="qbd", AWS_SECRET_ACCESS_KEY=SECRET)

    say("backups and prunes work, also with a default retention")
    old.start(*SMALL)
    volume, key = Volume(t, old.create("db", SIZE, "--replicas", 1)), f"--key-file={t.path('key')}"
    follow(t, old, back_up)
    follow(t, old, "mc retention set --default compliance 1d store/backups")
    volume.change()
    old.tool("snapshot", "create", "db@monday")
    require(old.json("backup", "create", "db@monday", TARGET, key)["parent"], "it read all data")
    pruned = old.json("backup", "prune", TARGET, "--keep=1", "--yes", key)
    require(pruned["swept"] and pruned["noncurrent_bytes"] and not pruned["freed_bytes"], pruned)
    follow(t, old, "mc retention clear --default store/backups")
    volume.nbd.shutdown()
    old.end()
    before = datetime.datetime.now(datetime.timezone.utc).isoformat()

    say("the intruder has qbd's credentials; the objects of the first backup have no retention")
    change_the_bucket()
    destroy_the_objects()
    require("<Key>" not in s3("/backups?list-type=2").stdout, "an object is left")

    new.start(*SMALL)
    follow(t, new, "".join(guide(PAGE, "Restore after an attack")), before=before)
    require_equal(read_image(new.uri_of("db")), volume.image, "the restored volume")
    require(len(new.json("backup", "list", t.path("recovered"), key)) == 1, "a pruned one is back")
    require("InvalidAccessKeyId" in as_qbd("PUT", "/more"), "the intruder still has access")


main(scenario)
