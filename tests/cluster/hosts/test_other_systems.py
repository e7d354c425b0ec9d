#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""On a system that looks like RHEL, qbd finds the trust store and gives advice in RHEL's terms.

The test changes /etc and /usr only in overlays of its own mount namespace. The files of the kernel
for SELinux and for io_uring are imitations.
"""
import json
import os
import shutil
import socket
import sys
from pathlib import Path

from backups import SMALL, Opened
from hosts import Host, expect_finding, forbid_io_uring, refused
from minio_server import start_minio
from qbdtest import QBD, SKIPPED, main, require, run, say, wait_until

TARGET = "s3://bucket"
TRUST_FILES = [
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
]


def write(path, text):
    os.makedirs(os.path.dirname(path), exist_ok=True)
    Path(path).write_text(text)


def become_rhel():
    run(["mount", "--no-mtab", "-t", "tmpfs", "none", "/run"])
    for path in "/etc", "/usr":
        upper, work = f"/run{path}-upper", f"/run{path}-work"
        os.mkdir(upper)
        os.mkdir(work)
        layers = f"lowerdir={path},upperdir={upper},workdir={work}"
        run(["mount", "-t", "overlay", "-o", layers, "overlay", path])

    write("/etc/os-release", 'ID="rocky"\nID_LIKE="rhel centos fedora"\n')
    for path in "/etc/ssl/certs", "/etc/pki":
        shutil.rmtree(path, ignore_errors=True)
    for name in "SSL_CERT_FILE", "SSL_CERT_DIR":
        os.environ.pop(name, None)


def remove_program(name):
    while path := shutil.which(name, path=os.environ["PATH"] + ":/usr/local/sbin:/usr/sbin"):
        require(os.path.realpath(os.path.dirname(path)).startswith("/usr/"), f"{path} must stay")
        os.remove(path)


def doctor(*args, **kw):
    argv = [QBD, "doctor", "--json", "--timeout", "5m", *args]
    return json.loads(run(argv, check=False, timeout=400, **kw).stdout)["checks"]


def serve_minio_with_tls(t):
    """Returns the certificate."""
    minio, key, certificate = start_minio(t), t.path("key.pem"), t.path("certificate.pem")
    address = minio.split(":")[0]
    run(
        ["openssl", "req", "-x509", "-newkey", "ed25519", "-nodes", "-subj", "/CN=s3"]
        + ["-addext", f"subjectAltName=IP:{address}", "-keyout", key, "-out", certificate]
    )
    listen = f"OPENSSL-LISTEN:443,bind={address},fork,verify=0,cert={certificate},key={key}"
    t.popen(["socat", "-lf", t.path("socat.log"), listen, f"TCP:{minio}"])

    def listens():
        with socket.socket() as s:
            return s.connect_ex((address, 443)) == 0

    wait_until("socat listens", listens)
    os.environ["AWS_ENDPOINT_URL"] = f"https://{address}"
    return Path(certificate).read_text()


def list_backups(**variables):
    return run([QBD, "backup", "list", TARGET], check=False, env=os.environ | variables)


def trust_store(t):
    certificate = serve_minio_with_tls(t)
    refused(list_backups(), "no certificate authorities; run `dnf install ca-certificates`")

    write(TRUST_FILES[0], certificate)
    c = t.cluster()
    c.start(*SMALL)
    t.write_random(c.create("db", 1 << 20, "--replicas", 1), "image", 1)
    c.tool("backup", "create", "db", TARGET, "--no-encryption")
    c.end()
    with Opened(t, TARGET, "db") as opened:  # The plugin of nbdkit has its own connections.
        t.compare(opened.uri, "image")
    os.remove(TRUST_FILES[0])

    for path in TRUST_FILES:
        write(path, certificate)
        require("db" in list_backups().stdout, f"{path} is not trusted")
        refused(list_backups(SSL_CERT_DIR=t.dir), "AWS_CA_BUNDLE")
        os.remove(path)

    require("db" in list_backups(SSL_CERT_FILE=t.path("certificate.pem")).stdout, "SSL_CERT_FILE")
    write("/etc/ssl/certs/own.pem", certificate)
    run(["openssl", "rehash", "/etc/ssl/certs"])
    require("db" in list_backups().stdout, "the directory is not trusted")


def missing_programs(t):
    run(["truncate", "--size=4G", t.path("drive")])
    for name in "mkfs.ext4", "cryptsetup", "qemu-img":
        remove_program(name)
    write("/usr/local/sbin/modprobe", "#!/bin/sh\nexit 1\n")
    os.chmod("/usr/local/sbin/modprobe", 0o755)
    os.environ["PATH"] = "/usr/bin"  # As after su.
    for path in "/sys/module", "/sys/fs":
        run(["mount", "-t", "tmpfs", "none", path])
    write("/sys/fs/selinux/enforce", "1")

    host = Host(t, "a")
    drive = run(["/usr/sbin/losetup", "--find", "--show", t.path("drive")]).stdout.strip()
    try:
        refused(host.init(drive, "--yes", check=False), "run `dnf install e2fsprogs`")
    finally:
        run(["/usr/sbin/losetup", "--detach", drive])
    require(not os.path.exists(host.dir), "init has left files")

    checks, output = doctor("--root", host.dir), host.init().stdout
    for check, advice in [
        ("programs", "`dnf install cryptsetup`"),
        ("nbd", "`dnf install kernel-modules-$(uname -r)`"),
        ("selinux", "`ausearch -m avc"),
    ]:
        expect_finding(checks, check, "warning", advice)
        require(advice in output, f"init does not say {advice}: {output}")
    expect_finding(checks, "programs", "ok", "`dnf install qemu-img`")

    refused(
        host.qbd("volume", "import", t.path("image"), "new", check=False), "`dnf install qemu-img`"
    )
    host.end()


def io_uring_is_switched_off(t):
    write("/run/kernel/io_uring_disabled", "2\n")
    run(["mount", "--bind", "/run/kernel", "/proc/sys/kernel"])
    result = Host(t, "b").init(check=False, preexec_fn=forbid_io_uring)
    run(["umount", "/proc/sys/kernel"])
    refused(result, "kernel.io_uring_disabled=0 >/etc/sysctl.d/")


def units_are_missing():
    run(["mount", "-t", "tmpfs", "none", "/var/lib"])
    os.makedirs("/run/systemd/system")
    write("/usr/bin/systemctl", '#!/bin/sh\necho "No files found for $2." >&2; exit 1\n')
    os.chmod("/usr/bin/systemctl", 0o755)

    argv = [QBD, "cluster", "init", "--name=c", "--address=127.0.0.1", "/var/lib/disk"]
    refused(run(argv, check=False), "`install` in its unpacked archive")
    require(not os.listdir("/var/lib"), "init has left files")
    expect_finding(doctor(), "units", "warning", "`install` in its unpacked archive")


def scenario(t):
    become_rhel()
    trust_store(t)
    say("the trust store is found")
    missing_programs(t)
    io_uring_is_switched_off(t)
    units_are_missing()


if sys.argv[1:] != ["--in-namespace"]:
    probe = "grep -qw overlay /proc/filesystems && losetup --find && command -v socat"
    if run(["unshare", "--mount", "sh", "-c", probe], check=False).returncode:
        print("SKIP: it needs root, overlayfs, a loop device and socat")
        sys.exit(SKIPPED)
    os.execvp("unshare", ["unshare", "--mount", sys.executable, sys.argv[0], "--in-namespace"])
main(scenario)
