#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""This build starts the stored cluster of every release, and finds the known contents.

That covers the disks, the catalog, the daemons' state files, the certificates, the jobs, the
backups and the mirrors.
"""
import json
import os
import pathlib
import ssl
import tarfile

from hosts import loopback_address
from qbdtest import eventually, main, require, say, wait_until
from samples import connect_sites, releases, require_contents, wait_for_round
from sessions import Browser
from wire import replicas_of


def unpack(c, archive):
    """Gives the cluster its new directory, and an address that no parallel test uses."""
    with tarfile.open(archive) as tar:
        tar.extractall(c.dir)
    root, host = pathlib.Path(c.dir).resolve(), c.read("host.json")
    changes = {
        c.read("local.json")["run"]: f"/tmp/qbd-{os.urandom(8).hex()}",  # qbd makes this link.
        host["directory"]: str(root),
        host["address"]: loopback_address(),
    }
    for path in [*root.glob("*.json"), *root.glob("nodes/*/*.json")]:
        text = path.read_text()
        for old, new in changes.items():
            text = text.replace(old, new)
        state = json.loads(text)
        for node in state.get("nodes", []):
            if node["address"]:
                node["version"] += 1  # The catalog still has the old address.
        path.write_text(json.dumps(state))


def includes(found, known):
    """Later builds may add fields. Schedules add snapshots, and each start adds events."""
    if isinstance(known, dict) and isinstance(found, dict):
        return all(key in found and includes(found[key], known[key]) for key in known)
    if isinstance(known, list) and isinstance(found, list):
        return all(any(includes(item, wanted) for item in found) for wanted in known)
    return found == known


def uri(c, export):
    socket = c.node("nbdserver-1")["client_address"].removeprefix("unix:")
    return f"nbd+unix:///{export}?socket={socket}"


def check_contents(c, known):
    for export, digests in known["contents"].items():
        require_contents(uri(c, export), digests)


def check_output(c, command, known):
    found = c.json(*command.split())
    require(includes(found, known), f"qbd {command} prints {found}\nbut must include {known}")


def check_reply(c, path, known):
    _, found = c.call("GET", path)
    require(includes(json.loads(found), known), f"{path} has {found}\nbut must include {known}")


def check_catalog(c, known):
    for command, output in known["output"].items():
        eventually(lambda: check_output(c, command, output))
    for path, reply in known.get("api", {}).items():
        eventually(lambda: check_reply(c, path, reply), 60)
    for volume, digests in known.get("after_jobs", {}).items():
        require_contents(uri(c, volume), digests)
    context = ssl.create_default_context(cafile=f"{c.dir}/tls/ca-cert.pem")
    context.check_hostname = False
    browser = Browser(f"https://{c.node('manager-1')['client_address']}/", context)
    browser.but(Authorization=f"Bearer {known['token']}").expect(200, "GET", "/v1/volumes")
    for name, password in known["logins"].items():
        browser.log_in(name, password)


def check_saved_cluster(t, c, known):
    """The target `encrypted` alone brings the configuration and the volumes to a new cluster."""
    new = t.cluster(f"{pathlib.Path(c.dir).name}-restored")
    new.small()
    new.tool("volume", "delete", "vol0", "--now", "--yes")
    key = f"{c.dir}/backup.key"
    new.tool("backup", "restore", f"{c.dir}/encrypted", "--all", "--key-file", key, "--yes")

    found, config = json.loads(new.tool("config", "export").stdout), known["saved"]["config"]
    require(includes(found, config), f"the cluster has {found}\nbut must include {config}")
    for snapshot in known["saved"]["snapshots"]:
        require_contents(uri(new, snapshot.split("@")[0]), known["contents"][snapshot])
    new.end()
    say("the saved configuration makes a new cluster")


def check_backups(c, known):
    """The last target also gets a further backup, which builds on the stored ones."""
    for number, backup in enumerate(known["backups"]):
        target, snapshot = f"{c.dir}/{backup['target']}", backup["snapshot"]
        key = ["--key-file", f"{c.dir}/{backup['key']}"] if backup["key"] else []
        c.tool("backup", "restore", target, snapshot, f"restored-{number}", *key)
        require_contents(uri(c, f"restored-{number}"), known["contents"][snapshot])
    volume = snapshot.split("@")[0]
    c.tool("snapshot", "create", f"{volume}@continued")
    c.tool("backup", "create", f"{volume}@continued", target, *key)
    c.tool("backup", "restore", target, f"{volume}@continued", "continued", *key)
    require_contents(uri(c, "continued"), known["contents"][volume])


def check_mirrors(t, c, release, known):
    """The rounds continue in both directions, and the volumes that admit no client are promoted."""
    site = t.cluster(f"{release.name}-site")
    unpack(site, release / "site.tar.xz")
    site.start()
    connect_sites(c, site)
    wait_for_round(site, "sent")
    for command, output in known.get("site_output", {}).items():
        eventually(lambda: check_output(site, command, output))
    site.tool("cluster", "upgrade")  # The clone of a last round is a job, which needs level 3.
    site.tool("volume", "clone", "sent", "drill")
    require_contents(uri(site, "drill"), known["contents"]["sent"])
    c.tool("mirror", "promote", "demoted", "--cancel")
    site.tool("mirror", "demote", "received")
    c.tool("mirror", "promote", "received")
    for volume, digests in known["mirrors"].items():
        require_contents(uri(c, volume), digests)
    site.end()
    say("the mirrors continue")


def check_release(t, release):
    c = t.cluster(release.name)
    known = json.loads((release / "cluster.json").read_text())
    unpack(c, release / "cluster.tar.xz")
    for name in c.names():
        if name != known["starts_last"]:
            c.restart(name)

    # From format level 3 on, unpacked files would wait for a proof from the disk that starts last.
    if known.get("notices_copies"):
        for number, replica in enumerate(replicas_of(c.dir), 1):
            if f"replica-{number}" != known["starts_last"]:
                replica.trust_copy()
    check_contents(c, known)
    say("the volumes and snapshots have their contents")
    c.start()
    check_catalog(c, known)
    say("the catalog has its contents")
    for volume in {export.split("+")[0] for export in known["contents"] if "@" not in export}:
        wait_until(f"{volume} is healthy", lambda: c.status(volume)["health"] == "healthy", 60)
        c.require_clean_scrub(volume)
    if "saved" in known:
        check_saved_cluster(t, c, known)
        c.tool("schedule", "resume", "--all")
    check_backups(c, known)
    say("the backups have their contents")
    if "mirrors" in known:
        check_mirrors(t, c, release, known)
    # The restores have taken new space, which must not have been that of the stored data.
    check_contents(c, known)
    c.end()


def scenario(t):
    for release in releases():
        say(f"the cluster of version {release.name}")
        check_release(t, release)


main(scenario)
