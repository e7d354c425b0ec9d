# SPDX-License-Identifier: Apache-2.0
"""Lists the fields and enumerators of the wire and disk formats, from the compiler's DWARF data.

A stored sample cannot show that a field has moved if that field is zero in it. This list can.
"""
import dataclasses
import re

from qbdtest import require, run
from samples import SOURCE

# Each header has a pattern for the names of its structs and enums that other builds see.
HEADERS = {
    "base/api/mirror_batch.h": "batch_state",
    "base/proto/cluster.h": r"\w+",
    "base/proto/entry.h": r"entry_\w+",
    "base/proto/format.h": r"\w+",
    "base/proto/membership.h": r"\w+",
    "base/proto/mirror.h": r"\w+",
    "base/proto/msg.h": r"(?!msg )\w+",
    "base/proto/nbd.h": r"nbd_refusal|nbd_info_\w+",
    "base/proto/pair_recovery.h": r"\w+",
    "base/proto/report.h": r"\w+",
    "base/proto/symptom.h": r"\w+",
    "base/proto/table.h": r"(?!snapshot_id_text )\w+",
    "base/proto/traffic.h": r"\w+",
    "base/wire/wire.h": "wire_header",
    "manager/api/request.h": "api_role",  # A forwarded request has its number.
    "manager/catalog/volume_record.h": "mirror_pause",  # The catalog has its number.
    "replica/store/disk/format.h": r"(?!version )\w+",
}


@dataclasses.dataclass
class Entry:
    tag: str
    attributes: dict
    children: list

    def number(self, name):
        return int(self.attributes.get(name, "0").strip("<>"), 0)


def read_dwarf(path):
    """Returns the debugging information entries by their offsets."""
    entries, parents = {}, []
    for line in run(["env", "LC_ALL=C", "readelf", "--debug-dump=info", path]).stdout.splitlines():
        if m := re.match(r" <(\d+)><(\w+)>:.*\(DW_TAG_(\w+)\)", line):
            entry = entries[int(m[2], 16)] = Entry(m[3], {}, [])
            parents[int(m[1]) :] = [entry]
            if len(parents) > 1:
                parents[-2].children.append(entry)
        elif m := re.match(r" +<\w+> +DW_AT_(\w+).*: (\S+)", line):
            entry.attributes[m[1]] = m[2]
    return entries


def type_name(entries, entry):
    kind = entries[entry.number("type")]
    if kind.tag != "array_type":
        return kind.attributes.get("name", kind.tag)
    bounds = (d.number("upper_bound") for d in kind.children)
    return type_name(entries, kind) + "".join(f"[{n + 1 if n else ''}]" for n in bounds)


def describe_members(entries, prefix, parent, start=0):
    for member in parent.children:
        name = member.attributes.get("name")
        at = start + member.number("data_member_location")
        if member.tag == "enumerator":
            yield f"{name}: {member.number('const_value')}"
        elif not name:
            yield from describe_members(entries, prefix, entries[member.number("type")], at)
        elif re.match("reserved|pad|unused", name):
            continue
        elif bits := member.number("bit_size"):
            yield f"{prefix}.{name}: {bits} bits at bit {8 * at + member.number('data_bit_offset')}"
        else:
            yield f"{prefix}.{name}: {type_name(entries, member)} at {at}"


def describe_layouts(t):
    """Yields lines of the form "NAME: FACTS"."""
    options = ["-D_GNU_SOURCE", "-gdwarf-5", "-fno-eliminate-unused-debug-types", f"-I{SOURCE}"]
    options += [f"--include={header}" for header in HEADERS]
    run(["gcc", *options, "-c", "-xc", "/dev/null", "-o", t.path("layouts.o")])
    entries = read_dwarf(t.path("layouts.o"))
    types = {(e.tag, e.attributes.get("name")): e for e in entries.values() if e.children}
    for header, pattern in HEADERS.items():
        text = (SOURCE / header).read_text()
        found = re.findall(rf"(struct|enum) (?:NBD_PACKED )?({pattern}) {{", text)
        require(found, f"{header} defines no type that matches {pattern}; correct layouts.py")
        for keyword, name in found:
            entry = types["structure_type" if keyword == "struct" else "enumeration_type", name]
            if keyword == "struct":
                yield f"{name}: {entry.number('byte_size')} bytes"
            yield from describe_members(entries, name, entry)
