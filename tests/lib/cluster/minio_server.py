# SPDX-License-Identifier: Apache-2.0
"""A real S3 server for the tests of backups."""
import os
import shutil
import socket

from hosts import loopback_address
from qbdtest import SKIPPED, run, wait_until

USER, PASSWORD = "operator", "pass:word/+1"


def start_minio(t, address=None, data=None):
    """Starts a server with the bucket `bucket`, and points this process's AWS_* variables to it."""
    if not shutil.which("minio") or not shutil.which("curl"):
        print("SKIP: minio or curl is not on the PATH; see tools/install-conda minio-server")
        raise SystemExit(SKIPPED)

    address, data = address or loopback_address(), data or t.path("minio")
    with socket.create_server((address, 0)) as s:
        server = f"{address}:{s.getsockname()[1]}"
    settings = dict(MINIO_ROOT_USER=USER, MINIO_ROOT_PASSWORD=PASSWORD, MINIO_SITE_REGION="eu-1")
    settings |= dict(MINIO_BROWSER="off", MINIO_UPDATE="off", HOME=t.dir)
    with open(t.path("minio.log"), "w") as log:
        argv = ["minio", "server", "--address", server, data]
        t.popen(argv, env=os.environ | settings, stdout=log, stderr=log)
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        del os.environ[name]
    os.environ.update(AWS_ACCESS_KEY_ID=USER, AWS_SECRET_ACCESS_KEY=PASSWORD, AWS_REGION="eu-1")
    os.environ.update(AWS_ENDPOINT_URL=f"http://{server}", no_proxy="*")

    def has_bucket():
        s3("/bucket", "-XPUT", check=False)  # It fails if the data directory has the bucket.
        return s3("/bucket", "--head", check=False).returncode == 0

    wait_until("MinIO runs", has_bucket, 60, 0.1)
    return server


def s3(path, *args, service="s3", **kw):
    argv = ["curl", "-fsS", "--aws-sigv4", f"aws:amz:eu-1:{service}", "-u", f"{USER}:{PASSWORD}"]
    return run([*argv, *args, os.environ["AWS_ENDPOINT_URL"] + path], **kw)
