#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Backups work with the answers of Amazon, Ceph's RGW and Backblaze that MinIO does not give."""
import json

from backups import SIZE, SMALL, Volume, require_equal, volume_image
from hosts import refused
from qbdtest import main, require, say
from s3_mock import S3Mock


class Rig:
    def __init__(self, t):
        self.s3, self.c = S3Mock(), t.cluster()
        self.c.start(*SMALL)
        self.volume = Volume(t, self.c.create("db", SIZE, "--replicas", 1))
        self.n_restored = 0

    def create(self, target):
        return self.c.json("backup", "create", "db", target, "--no-encryption")

    def prune(self, target, keep=1):
        return self.c.json("backup", "prune", target, "--keep", keep, "--yes")

    def require_restore(self, target, backup, image=None):
        self.n_restored += 1
        name = f"copy{self.n_restored}"
        self.c.tool("backup", "restore", target, backup["name"], name, "--replicas", 1)
        require_equal(volume_image(self.c.uri_of(name)), image or self.volume.image, name)


def listings_have_all_pages(r):
    """Each token has a '+', some pages are empty, and others end with a foreign key with a '+'."""
    target = "s3://b/pages"
    r.create(target)
    before = r.s3.keys("pages/objects/")
    lineage = before[0].rpartition(".")[0]
    garbage = {f"{lineage}.{digit * 64}": b"garbage" for digit in "0123456789abcdef"}
    foreign = {f"{lineage}.7 a+b{i}": b"" for i in range(5)}
    r.s3.objects |= garbage | foreign
    r.s3.hidden = {f"{lineage}.b-{i}" for i in range(7)} | {f"pages/locks/a{i}" for i in range(5)}
    r.s3.page_keys = 2

    require(r.prune(target)["freed_bytes"] == 16 * len("garbage"), "a page was lost or repeated")
    require(r.s3.keys("pages/objects/") == sorted([*before, *foreign]), "wrong objects are left")
    full = r.c.json("backup", "create", "db", target)
    require(full["written_bytes"] == 0, full)
    r.require_restore(target, full)

    for prefix in "a+b", "a b":
        refused(r.c.tool("backup", "list", f"s3://b/{prefix}", check=False), "not a valid target")


def a_missing_key_is_denied(r):
    r.s3.missing = 403, "AccessDenied"
    r.require_restore("s3://b/rgw", r.create("s3://b/rgw"))

    say("a key that exists and is denied does not count as missing")
    config = "rgw/qbd-backup.json"
    r.s3.intercept = lambda rq: rq.key == config and not rq.error(403, "AccessDenied")
    refused(r.c.tool("backup", "create", "db", "s3://b/rgw", check=False), "AccessDenied")


def versions_without_conditional_writes(r):
    target = "s3://b/b2"
    r.s3.has_conditions, r.s3.has_versions = False, True
    r.create(target)
    r.volume.change()
    r.create(target)
    pruned = r.prune(target)
    require(pruned["freed_bytes"] == 0 and pruned["noncurrent_bytes"] > 0, pruned)
    r.volume.change()
    r.create(target)
    text = r.c.tool("backup", "prune", target, "--keep", 1, "--yes").stdout
    require("NoncurrentVersionExpiration" in text and "freed" not in text, text)

    say("a failed backup must not record that the lost manifests never existed")
    for key in r.s3.keys("b2/backups/") + r.s3.keys("b2/copies/"):
        del r.s3.objects[key]
    r.s3.intercept = lambda rq: "/objects/" in rq.key and not rq.error(400, "InvalidRequest")
    refused(r.c.tool("backup", "create", "db", target, "--full", check=False), "InvalidRequest")
    (index,) = r.s3.keys("b2/index/")
    require(r.s3.objects[index] != b"none\n", "the index was replaced")


def archived_packs(r):
    target, s3 = "s3://b/cold", r.s3
    old, old_image = r.create(target), dict(r.volume.image)
    s3.archived = {key for key in s3.keys("cold/") if len(s3.objects[key]) > 128 << 10}

    for options in [], ["--salvage"]:
        result = r.c.tool("backup", "restore", target, old["name"], "x", *options, check=False)
        refused(result, "is archived")
        require("salvage" not in result.stderr and "lost" not in result.stdout, result)
    result = r.c.tool("backup", "verify", target, check=False)
    refused(result, "is archived")
    require(not any(word in result.stdout + result.stderr for word in ("damage", "salv")), result)

    say("a new backup depends on no archived object, even while that can be read")
    r.volume.change()
    s3.is_thawed = True
    new = r.create(target)
    require("are archived" in new["warnings"][0], new)
    r.require_restore(target, old, old_image)
    s3.is_thawed = False
    r.require_restore(target, new)

    pruned = r.prune(target, 2)
    require((pruned["damaged"], pruned["archived"], pruned["deleted"]) == ([], 1, []), pruned)
    listed = r.c.json("backup", "list", target)
    require([b.get("archived") for b in listed] == [True, None], listed)

    say("a rule has archived the manifests, the maps and the configuration too")
    s3.archived = set(s3.keys("cold/")) - {"cold/qbd-backup.json"}
    r.create(target)
    s3.archived.add("cold/qbd-backup.json")
    r.require_restore(target, r.create(target))
    listed = json.loads(r.c.tool("backup", "list", target, "--json", check=False).stdout)
    require([b.get("archived") for b in listed] == [True, True, None, None], listed)


def scenario(t):
    r = Rig(t)
    for step in (
        listings_have_all_pages,
        a_missing_key_is_denied,
        versions_without_conditional_writes,
        archived_packs,
    ):
        say(step.__name__)
        r.s3.reset()
        step(r)


main(scenario)
