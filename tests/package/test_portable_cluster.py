#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A Debian 11 host with the portable package forms a cluster with two native hosts.

Under a verifying load, the portable host rebuilds a lost disk, makes a backup to S3 over TLS, and
is upgraded. Then a native host changes to the portable package and back. The hosts are containers
with systemd.
"""
import os
import shlex
from pathlib import Path

import deb
import portable
from container import OLD_PROCESSES, Container
from guide import guide
from hosts import SMALL, ip
from machine import create_network
from minio_server import start_minio
from qbdtest import main, require, run

S3_ADDRESS, S3_PORT = "192.0.2.1", 9443
BENCH = "qbd bench {0} --workload unaligned --read-percent 30 --overwrite --verify --zeroed"
BENCH += " --journal /root/{0}.journal --depth 4 --rate 100 --runtime 3600 --quiet"


def deploy(hosts):
    first = hosts[0]
    for host in hosts:
        host.boot()
        host.sh(guide("install", "Install the package")[0])
        verb = "init" if host is first else f"join {first.sh('qbd cluster token 2>/dev/null')}"
        host.sh(f"qbd cluster {verb} --address {host.address} {shlex.join(SMALL)} /srv/qbd/disk1")
    first.wait("qbd status --check")


class Load:
    """It writes and verifies a new volume through the front end of its host."""

    def __init__(self, host, volume):
        self.host, self.volume = host, volume
        host.sh(f"qbd volume create {volume} 64M")
        command = BENCH.format(volume) + " --reconnect 120"
        host.sh(f"systemd-run --unit=load --remain-after-exit {command}")
        self.require_progress()

    def require_progress(self):
        acknowledged = f"$(od -An -t u8 -j 72 -N 8 {self.volume}.journal 2>/dev/null || echo 0)"
        target = int(self.host.sh(f"echo {acknowledged}") or 0) + 100
        is_running = "systemctl show -p SubState load | grep -q running"
        self.host.wait(f"[ {acknowledged} -gt {target} ] || ! {is_running}")
        self.host.sh(is_running)

    def finish(self):
        self.require_progress()
        self.host.sh("kill $(systemctl show --value -p MainPID load)")
        self.host.wait("! systemctl show -p SubState load | grep -q running")
        self.host.sh("systemctl show -p SubState load | grep exited")
        self.host.sh(f"qbd bench {self.volume} --check --journal {self.volume}.journal")


def rebuild(host):
    disk = f"{host.name}-disk1"
    host.sh(f"systemctl stop qbd-replica@{disk}; find /srv/qbd/disk1 -mindepth 1 -delete")
    host.sh(f"qbd disk add {shlex.join(SMALL)} /srv/qbd/disk2")
    host.sh(f"qbd rebuild {disk} --yes")
    host.wait("qbd status --check")
    require(f"{host.name}-disk2" in host.sh("qbd volume show db"), "the new disk has no replica")


def start_s3(t):
    """Returns the variables for S3 over TLS, and the certificate of the server."""
    key, certificate = t.path("s3.key"), t.path("s3.crt")
    request = ["req", "-x509", "-newkey", "rsa:2048", "-noenc", "-subj", "/CN=s3"]
    request += ["-addext", f"subjectAltName=IP:{S3_ADDRESS}", "-keyout", key, "-out", certificate]
    run(["openssl", *request])

    ip(f"address add {S3_ADDRESS}/24 dev switch")
    listen = f"OPENSSL-LISTEN:{S3_PORT},fork,verify=0,cert={certificate},key={key}"
    t.popen(["socat", listen, f"TCP:{start_minio(t)}"])

    variables = {name: value for name, value in os.environ.items() if name.startswith("AWS_")}
    variables["AWS_ENDPOINT_URL"] = f"https://{S3_ADDRESS}:{S3_PORT}"
    return shlex.join(f"{name}={value}" for name, value in variables.items()), certificate


def back_up(t, host, other):
    variables, certificate = start_s3(t)
    create = f"env {variables} qbd backup create db@night s3://bucket/backups --no-encryption"
    host.sh("qbd snapshot create db@night")
    require("certificate" in host.sh(create, status=1), "an unknown server is not refused")

    for h in host, other:
        trusted = Path(h.root, "usr/local/share/ca-certificates/s3.crt")
        trusted.write_text(Path(certificate).read_text())
        h.sh("update-ca-certificates")
    host.sh(create)

    other.sh(f"env {variables} qbd backup restore s3://bucket/backups db@night restored")
    other.sh("qbd volume export db@night - >night; qbd volume export restored - | cmp - night")


def upgrade(host, package):
    # The load is a program of the old package too, and must continue.
    loads = int(host.sh("systemctl is-active load | grep -cx active || true"))

    host.sh(f"dpkg -i {package}")
    require(int(host.sh(OLD_PROCESSES)) > loads, "the package has restarted the daemons")
    host.sh("qbd host restart --yes")
    require(int(host.sh(OLD_PROCESSES)) == loads, f"{host.name} still runs an old daemon")
    host.sh("! systemctl --failed | grep qbd")


def change_build(host, package):
    Path(host.root, "opt/portable.deb").write_bytes(Path(package).read_bytes())
    upgrade(host, "/opt/portable.deb")
    portable.require_private_libraries(host, "/usr")

    upgrade(host, "qbd_*.deb")
    require("/lib/qbd/" not in host.sh(portable.LOADED_LIBRARIES), "a private library is in use")

    host.shut_down()
    host.boot()
    host.wait("qbd status --check")


def scenario(t):
    deb.need("systemd-nspawn", "socat")
    native, package = deb.build(), portable.build().deb
    system = deb.system(deb.dependencies(native))
    old_system = portable.system(11)
    create_network()

    first = Container(t, old_system, "host-1", [package], "192.0.2.11")
    second, third = (Container(t, system, f"host-{n}", [native], f"192.0.2.1{n}") for n in (2, 3))
    deploy([first, second, third])
    portable.require_private_libraries(first, "/usr")
    loads = Load(first, "db"), Load(second, "mail")

    for step in (
        lambda: rebuild(first),
        lambda: back_up(t, first, second),
        lambda: upgrade(first, "qbd_*.deb"),
        lambda: change_build(third, package),
    ):
        step()
        for load in loads:
            load.require_progress()

    for load in loads:
        load.finish()
    first.sh("qbd scrub --now")
    for host in first, second, third:
        host.shut_down()


main(scenario)
