#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A host repairs its credentials, and a restore refuses a server whose key is not recorded."""
import os
import subprocess
from pathlib import Path

from hosts import Host, refused
from qbdtest import QBD, main, require, run

REFUSAL = "no record of its certificate"


def damaged_files(t, a):
    tls, key = Path(a.dir, "tls"), a.read("tls/client-key.pem")
    for pattern in "client-*", "server-*", "*-cert.pem":
        a.qbd("cluster", "stop")
        for path in list(tls.glob(pattern)):
            if "key" in path.name:
                path.unlink()
            else:
                path.write_text(path.read_text()[:100])
        a.qbd("cluster", "start")
        a.qbd("cluster", "renew")
        require(a.read("tls/client-key.pem") == a.read("tls/server-key.pem") == key, "another key")
    t.compare(a.uri("db"), "data")


def impostor(t, a):
    a.qbd("snapshot", "create", "db@s")
    a.qbd("backup", "create", "db@s", t.path("backups"))
    run([QBD, "pki", "issue", "--pki", f"{a.dir}/ca", "storage", "a", "--host", a.address])
    a.kill_frontend()
    options = f"--no-polling --tls on --tls-certificates {a.dir}/ca/a"
    run(["env", f"QBD_NBDSERVER_OPTIONS={options}", *a.argv("cluster", "start")])
    argv = a.argv("backup", "restore", t.path("backups"), "db@s", "copy", "--replicas", 1)
    with subprocess.Popen(argv, stderr=subprocess.PIPE, text=True) as restore:
        line = ""
        for line in restore.stderr:
            if REFUSAL in line:
                break
        restore.kill()
    require(REFUSAL in line, f"the restore has not refused the server: {line}")


def scenario(t):
    a = Host(t, "a")
    a.init()
    a.qbd("volume", "create", "db", "16M", "--replicas", "1")
    t.write_random(a.uri("db"), "data", 1)
    damaged_files(t, a)
    impostor(t, a)
    a.qbd("cluster", "stop")
    for end in "client", "server":
        os.remove(f"{a.dir}/tls/{end}-key.pem")
    refused(a.qbd("cluster", "renew", check=False), "client-key.pem is missing")
    require(not os.path.exists(f"{a.dir}/tls/client-key.pem"), "a renewal has created a key")


main(scenario)
