#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A backup begins a new target only where its owner means, through the command, a schedule, a
template and the API. The test runs in its own mount namespace, with its own /etc."""
import glob
import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

from backups import SMALL
from hosts import Host, refused
from qbdtest import QBD, SKIPPED, main, require, run, say, wait_until
from s3_mock import ACCESS_KEY, SECRET_KEY, S3Mock

DAILY = "--every", "1d", "--keep", 1


def create(c, target, *options, volume="db", **kw):
    return run(
        [QBD, "backup", "create", volume, target, *options, "--dir", c.dir], check=False, **kw
    )


def require_success(result):
    require(result.returncode == 0, result)


def job_error(c, **request):
    status, text = c.call("POST", "/v1/backup-jobs", {"action": "create", "backup": "db"} | request)
    require(status == 202, text)

    def ended():
        job = json.loads(c.call("GET", f"/v1/backup-jobs/{json.loads(text)['id']}")[1])
        return job["ended_at"] and job

    return wait_until("the job ends", ended, 60, 0.05)["error"] or ""


def first_run_error(c):
    """Also deletes the only schedule."""

    def ended():
        (schedule,) = c.json("schedule", "list")
        return (schedule["error"] or schedule["last_backup"]) and schedule

    schedule = wait_until("the first run ends", ended, 60, 0.05)
    c.tool("schedule", "delete", schedule["volume"], "--name", schedule["name"], "--yes")
    return schedule["error"] or ""


def schedule_error(c, target, *options):
    c.tool("schedule", "set", "db", *DAILY, "--backup", target, *options)
    return first_run_error(c)


def names(t, c):
    home = t.path("home")
    os.mkdir(home)
    remote = "nas:backups", "root@nas:/backups", "root@nas", "b2:bucket", r"\\nas\backups"
    spaced = f"{home}/backups ", f"{home}/backups /", " backups", f"{home}/backups\xa0"
    for target in *remote, *spaced:
        words = "address of a server" if target in remote else "ends with a space"
        refused(create(c, target, cwd=home), words)
        for subject in "db", "--template=t":
            argv = [QBD, "schedule", "set", subject, *map(str, DAILY), "--backup", target]
            result = run([*argv, "--dir", c.dir], check=False, cwd=home)
            require(result.returncode == 2 and words in result.stderr, result)

    require("ends with a space" in job_error(c, target=spaced[0]), "the job was not refused")
    settings = {"every": "1d", "keep": 1, "target": spaced[0]}
    c.call("PUT", f"/v1/volumes/{c.status('db')['id']}/schedule", settings)
    require("ends with a space" in first_run_error(c), "the schedule was not refused")
    require(os.listdir(home) == [], os.listdir(home))

    say("a target that has such a name keeps working")
    require_success(create(c, "./nas:backups", cwd=home))
    require_success(create(c, "nas:backups", cwd=home))
    os.rename(f"{home}/nas:backups", spaced[0])
    require(not schedule_error(c, spaced[0]), "the existing target was refused")


def a_disk_of_the_cluster(c):
    disk = os.path.dirname(glob.glob(f"{c.dir}/**/superblock", recursive=True)[0])
    before = sorted(os.listdir(disk))
    for target in f"{disk}/backups", f"{disk}/extents/backups":
        refused(create(c, target, "--force"), "is a disk of qbd")
    require(sorted(os.listdir(disk)) == before, os.listdir(disk))


def a_share_of_fstab(t, c):
    share = t.path("share")
    os.mkdir(share)
    os.symlink(share, t.path("link"))
    os.symlink(t.dir, t.path("above"))
    for point in t.path("above/share"), share:
        Path("/etc/fstab").write_text(f"nas:/export {point} nfs nofail 0 0\n")
        for target in share, f"{share}/qbd", t.path("link/qbd"):
            refused(create(c, target, "--force"), "which is not mounted")
    refused(c.tool("volume", "export", "db", f"{share}/db.raw", check=False), "is not mounted")

    say("the manager's unit mounts the empty directory onto itself")
    run(["mount", "--bind", share, share])
    require("which is not mounted" in schedule_error(c, share), "the schedule was not refused")
    run(["umount", share])
    require(os.listdir(share) == [], os.listdir(share))

    run(["mount", "-t", "tmpfs", "share", share])
    require_success(create(c, f"{share}/qbd"))
    run(["umount", share])
    Path("/etc/fstab").write_text("")


def a_share_that_had_backups(t, c):
    share = t.path("usb")
    os.mkdir(share)
    run(["mount", "-t", "tmpfs", "share", share])
    require_success(create(c, share))
    run(["umount", share])

    refused(create(c, share), "has made some there")
    refused(create(c, "usb/", volume="other", cwd=t.dir), "has made some there")
    require("has made some there" in job_error(c, target=share), "the job was not refused")
    require("has made some there" in schedule_error(c, share), "the schedule was not refused")

    say("the volume's last backup is elsewhere")
    require_success(create(c, t.path("elsewhere")))
    for volume, target in ("db", share), ("db", share + "/"), ("other", share):
        refused(create(c, target, volume=volume), "has made some there")
    require(os.listdir(share) == [], os.listdir(share))

    require_success(create(c, share, "--force"))
    shutil.rmtree(share)
    require(not job_error(c, target=share, force=True), "force has no effect in a job")


def a_share_that_vanishes(t, c):
    share = t.path("flaky")
    os.mkdir(share)
    run(["mount", "-t", "tmpfs", "share", share])
    argv = [QBD, "backup", "create", "db", share, "--rate", "200K", "--dir", c.dir]
    command = t.popen(argv, stderr=subprocess.PIPE, text=True)
    wait_until("it has its lock", lambda: glob.glob(f"{share}/locks/*"), 60, 0.01)
    run(["umount", "--lazy", share])

    said = command.communicate()[1]
    require(command.returncode and "has disappeared" in said, said)
    require(os.listdir(share) == [], os.listdir(share))


def a_pod(t, c):
    pod = os.environ | {"KUBERNETES_SERVICE_HOST": "127.0.0.1", "QBD_ALLOW_VOLATILE": ""}
    scratch, memory = t.path("pods/1/volumes/kubernetes.io~empty-dir/tmp"), t.path("memory")
    for path in scratch, memory, t.path("tmp"):
        os.makedirs(path)
    run(["mount", "--bind", scratch, t.path("tmp")])
    run(["mount", "-t", "tmpfs", "none", memory])

    host = Host(t, "host")
    host.init()
    host.qbd("volume", "create", "db", "4M", "--replicas", 1)
    strict = os.environ | {"QBD_ALLOW_VOLATILE": ""}
    refused(host.qbd("backup", "create", "db", f"{memory}/b", check=False, env=strict), "tmpfs")

    for target in t.path("tmp/backups"), f"{memory}/backups":
        refused(create(c, target, env=pod), "vanish with the pod")
        require_success(create(c, target))
    run(["umount", t.path("tmp"), memory])


def encryption_is_a_choice(c, s3, key):
    refused(create(c, "s3://b/a"), "--no-encryption")
    require("--no-encryption" in job_error(c, target="s3://b/a"), "the job was not refused")
    for subject in "db", "--template=t":
        result = c.tool("schedule", "set", subject, *DAILY, "--backup", "s3://b/a", check=False)
        refused(result, "--no-encryption")
    require(not s3.objects, list(s3.objects))

    require_success(create(c, "s3://b/a", "--no-encryption"))
    require(not job_error(c, target="s3://b/job", no_encryption=True), "the job has failed")
    require(not schedule_error(c, "s3://b/schedule", "--no-encryption"), "the schedule has failed")

    say("an existing target needs no choice, even if the cluster no longer knows it")
    require_success(create(c, "s3://b/job"))
    require(not schedule_error(c, "s3://b/a"), "the schedule has failed")

    say("the record of a template has no choice, like one of version 0.4")
    template = "schedule", "set", "--template=t", "--every", "1d", "--backup", "s3://b/template"
    c.tool(*template, "--keep", 1, "--no-encryption")
    c.tool(*template, "--keep", 2)
    c.tool("volume", "set", "other", "schedule", "t")
    require(not first_run_error(c), "the template's schedule has failed")

    require_success(create(c, "s3://b/secret", "--key-file", key))
    refused(create(c, "s3://b/secret", "--no-encryption"), "is encrypted")
    both = {"every": "1d", "keep": 1, "target": "s3://b/c", "key_file": key, "no_encryption": True}
    require(c.call("PUT", "/v1/schedule-templates/u", both)[0] == 400, "both were accepted")


def the_managers_settings(c, key):
    """The commands find the credentials and the key by themselves."""
    target, bare = "s3://b/secret", {k: v for k, v in os.environ.items() if k[:4] != "AWS_"}

    def backup(*args, **variables):
        return run([QBD, "backup", *args, "--dir", c.dir], check=False, env=bare | variables)

    url = os.environ["AWS_ENDPOINT_URL"]
    refused(backup("list", target), "needs credentials")
    Path("/etc/qbd/backup.env").write_text(
        f"# AWS_REGION=no where\n AWS_ACCESS_KEY_ID = {ACCESS_KEY}\r\n"
        f"AWS_SECRET_ACCESS_KEY='{SECRET_KEY}'\n\nAWS_ENDPOINT_URL=\"{url}\""
    )
    refused(backup("list", target), "give its key")
    refused(backup("list", target, AWS_ENDPOINT_URL=url), "needs credentials")

    c.tool("schedule", "set", "db", *DAILY, "--backup", target, "--key-file", key)
    wait_until("the first backup", lambda: c.json("schedule", "list")[0]["last_backup"], 60, 0.05)
    require("db@auto" in backup("list").stdout, "the list lacks the schedule's backup")
    require_success(backup("create", "other", target))
    for verb in "list", "verify":
        require("other@backup" in backup(verb, target + "/").stdout, f"{verb} has no key")
    require_success(backup("restore", target, "other", "copy", "--replicas", "1"))


def a_target_cannot_end_its_encryption(t, c, key):
    target = t.path("sealed")
    c.tool("schedule", "set", "other", *DAILY, "--backup", target, "--key-file", key)
    wait_until(
        "the first backup", lambda: all(s["last_backup"] for s in c.json("schedule", "list")), 60
    )
    require_success(create(c, t.path("forged"), volume="other"))
    shutil.rmtree(target)
    shutil.copytree(t.path("forged"), target)

    refused(create(c, target, volume="other"), "is not encrypted")
    for verb, *more in ("verify",), ("restore", "other", "forged"):
        refused(c.tool("backup", verb, target, *more, check=False), "is not encrypted")
    c.tool("schedule", "delete", "other", "--yes")


def an_emptied_bucket(c, s3):
    """The schedule of db has a key for this target."""
    target = "s3://b/secret"
    s3.objects.clear()
    refused(create(c, target), "has made some there")
    c.tool("schedule", "set", "other", *DAILY, "--backup", target)

    def error():
        return next(s["error"] for s in c.json("schedule", "list") if s["volume"] == "other")

    require("has made some there" in wait_until("the run fails", error, 60, 0.05), error())
    require(not s3.objects, list(s3.objects))

    require_success(create(c, target, "--force"))
    refused(create(c, target, "--no-encryption"), "is encrypted")


def own_etc(t):
    """The new /etc has only what the programs need."""
    os.makedirs(t.path("etc/qbd"))
    for name in "passwd", "group", "hosts", "nsswitch.conf", "ld.so.cache", "machine-id":
        if os.path.exists(f"/etc/{name}"):
            shutil.copy(f"/etc/{name}", t.path("etc"))
    run(["mount", "--bind", t.path("etc"), "/etc"])


def scenario(t):
    own_etc(t)
    s3, c, key = S3Mock(), t.cluster(), t.path("key")
    Path(key).write_text(os.urandom(32).hex())
    os.chmod(key, 0o600)
    c.start(*SMALL)
    for name in "db", "other":
        t.write_random(c.create(name, "4M", "--replicas", 1), "image", 1)

    for step in names, a_share_of_fstab, a_share_that_had_backups, a_share_that_vanishes, a_pod:
        say(step.__name__)
        step(t, c)
    a_disk_of_the_cluster(c)
    encryption_is_a_choice(c, s3, key)
    the_managers_settings(c, key)
    a_target_cannot_end_its_encryption(t, c, key)
    an_emptied_bucket(c, s3)


if sys.argv[1:] != ["--in-namespace"]:
    if run(["unshare", "--mount", "true"], check=False).returncode:
        print("SKIP: this test needs a mount namespace")
        sys.exit(SKIPPED)
    os.execvp("unshare", ["unshare", "--mount", sys.executable, sys.argv[0], "--in-namespace"])
main(scenario)
