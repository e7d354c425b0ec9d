#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""This build has the messages and the struct layouts of every release."""
import lzma
import subprocess

from layouts import describe_layouts
from qbdtest import main, require
from samples import MESSAGES, RULES, releases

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


def changed_layouts(t):
    present = dict(line.split(": ") for line in describe_layouts(t))
    for release in releases():
        for line in (release / "layouts.txt").read_text().splitlines():
            name, facts = line.split(": ")
            name = RENAMED.get(name, name)
            if present.get(name) != facts:
                yield f"{name} is {facts} in {release.name}, but now {present.get(name, 'missing')}"


def changed_messages():
    frames = b"".join(lzma.decompress((r / "messages.xz").read_bytes()) for r in releases())
    r = subprocess.run([MESSAGES, "check"], input=frames, capture_output=True)
    if r.returncode:
        yield r.stderr.decode()


def scenario(t):
    changes = [*changed_layouts(t), *changed_messages()]
    require(not changes, "\n".join([f"a format has changed; {RULES}", *changes]))


main(scenario)
