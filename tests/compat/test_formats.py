#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""This build has the struct layouts and the catalog's records of every release, and the messages
of the last one."""
import json
import lzma
import re
import subprocess

from layouts import describe_layouts
from qbdtest import BIN, main, require
from samples import HERE, MESSAGES, RULES, releases

# The samples never change, so they have the former names of renamed fields and enumerators.
RENAMED = {
    "ballot.round": "ballot.counter",
    "label.epoch": "label.change_number",
    "label.job": "label.rewrite",
    "label.root": "label.lead_group",
    "label.root_table_version": "label.lead_table_version",
    "LABEL_JOB_NONE": "LABEL_REWRITE_NONE",
    "LABEL_JOB_FLATTEN": "LABEL_REWRITE_FLATTEN",
    "LABEL_JOB_ROLLBACK": "LABEL_REWRITE_ROLLBACK",
}
# A later format level uses the upper bits of these fields, which no release has set.
NARROWED = {"label.rollback_state: uint8_t at 237": "label.rollback_state: 6 bits at bit 1896"}

JSON_TYPES = {bool: "boolean", int: "integer", str: "string", dict: "object", list: "array"}
KINDS_WITHOUT_TABLE = {"events", "client-events", "health-events", "schedule-events", "capacity"}
KINDS_WITHOUT_TABLE |= {"copy"}  # It has only the serial number of the managers' copies.


def changed_layouts(t):
    present = dict(line.split(": ") for line in describe_layouts(t))
    for release in releases():
        for line in (release / "layouts.txt").read_text().splitlines():
            name, facts = NARROWED.get(line, line).split(": ")
            name = RENAMED.get(name, name)
            if present.get(name) != facts:
                yield f"{name} is {facts} in {release.name}, but now {present.get(name, 'missing')}"


def changed_messages():
    """Only the last release has frames, and a commit that is released also has its own."""
    paths = sorted(HERE.glob("*/messages.xz"))
    require(paths, f"{HERE} has no frames")
    for path in paths:
        frames = lzma.decompress(path.read_bytes())
        r = subprocess.run([MESSAGES, "check"], input=frames, capture_output=True)
        if r.returncode:
            yield f"{path}: {r.stderr.decode()}"


def stored_records(release):
    """Yields the records on the disks of the release's cluster. Unpacking would fill the holes."""
    archive = lzma.decompress((release / "cluster.tar.xz").read_bytes())
    for text in set(re.findall(rb'\{"kind":"[\w-]+","key":[^\0]*\}(?=\0)', archive)):
        yield json.loads(text)


def stored_members(path, members, present):
    """Yields lines like those of records.txt. It enters only the objects that have a table."""
    for key, value in members.items():
        member = f"{path}.{key}"
        yield f"{member}: {JSON_TYPES[type(value)]}"
        if any(line.startswith(f'{member}: "') for line in present):
            yield f'{member}: "{value}"'
        if any(line.startswith(f"{member}.") for line in present):
            yield from stored_members(member, value, present)


def changed_records():
    present = set(subprocess.check_output([f"{BIN}/compat-records"], text=True).splitlines())
    listed = set((HERE / "records.txt").read_text().splitlines())
    for line in sorted(listed - present):
        yield f"records.txt has '{line}', which this build lacks"
    for line in sorted(present - listed):
        yield f"this build has '{line}'; add it to records.txt if older builds can ignore it"

    for release in releases():
        stored = set()
        for record in stored_records(release):
            kind, _ = record.pop("kind"), record.pop("key")
            if kind not in KINDS_WITHOUT_TABLE:
                stored.update(stored_members(kind, record, present))
        require('volume.state: "live"' in stored, f"found no catalog in {release.name}")
        for line in sorted(stored - present):
            yield f"the catalog of {release.name} has '{line}', which this build lacks"


def scenario(t):
    changes = [*changed_layouts(t), *changed_messages(), *changed_records()]
    require(not changes, "\n".join([f"a format has changed; {RULES}", *changes]))


main(scenario)
