#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Everything that our .proto files define agrees with the official definitions.

kubelet contains their descriptors. Our files may leave things out, but must not differ in a method,
a message, a field or an enum value.
"""
import copy
import mmap
import re
import shutil
import zlib

from google.protobuf import descriptor_pb2, timestamp_pb2, wrappers_pb2

from csitest import FILES
from qbdtest import SKIPPED, main, require, say

# csi.proto declares these messages of google.protobuf itself.
WELL_KNOWN = {".csi.v1.BoolValue", ".csi.v1.Int64Value", ".csi.v1.Timestamp"}


def embedded_file(program, package):
    """Finds the descriptor of a package. Go's generators store it either compressed or as it is."""
    start = re.compile(
        rb"\n.[\w/.-]+\.proto\x12." + re.escape(package.encode()) + rb"[\x1a\"]", re.S
    )
    for found in re.finditer(rb"\x1f\x8b\x08\0\0\0\0\0", program):
        try:
            data = zlib.decompressobj(31).decompress(program[found.start() :][: 1 << 16], 1 << 20)
        except zlib.error:
            continue
        if start.match(data):
            return descriptor_pb2.FileDescriptorProto.FromString(data)
    found = start.search(program)
    require(found, f"kubelet has no descriptor of {package}")
    end = re.compile(b"b\x06proto3").search(program, found.start()).end()
    return descriptor_pb2.FileDescriptorProto.FromString(bytes(program[found.start() : end]))


def official_name(name):
    return name.replace("csi.v1", "google.protobuf") if name in WELL_KNOWN else name


def message_facts(scope, m):
    name = official_name(f"{scope}.{m.name}")
    yield name, ("map entry" if m.options.map_entry else "message")
    for f in m.field:
        oneof = m.oneof_decl[f.oneof_index].name if f.HasField("oneof_index") else None
        yield f"{name}.{f.name}", (f.number, f.label, f.type, official_name(f.type_name), oneof)
    for enum in m.enum_type:
        for value in enum.value:
            yield f"{name}.{enum.name}.{value.name}", value.number
    for nested in m.nested_type:
        yield from message_facts(name, nested)


def facts(files):
    """Returns all that matters on the wire, by the full name of each definition."""
    found = {}
    for file in files:
        require(not file.enum_type or file not in FILES, "this test skips top-level enums")
        for m in file.message_type:
            found.update(message_facts(f".{file.package}", m))
        for service in file.service:
            for m in service.method:
                path = f"/{file.package}.{service.name}/{m.name}"
                found[path] = (m.input_type, m.output_type, m.client_streaming, m.server_streaming)
    return found


def differences(files, official):
    return [
        f"{name} is {fact} here, but officially {official.get(name)}"
        for name, fact in facts(files).items()
        if official.get(name) != fact
    ]


def require_that_changes_are_found(official):
    def capability(file):
        return next(m for m in file.message_type if m.name == "VolumeCapability")

    for change in [
        lambda f: setattr(capability(f).field[0], "number", 9),
        lambda f: setattr(capability(f).field[2], "label", 3),
        lambda f: capability(f).field[1].ClearField("oneof_index"),
        lambda f: setattr(capability(f).nested_type[1].field[0], "type", 12),
        lambda f: setattr(capability(f).nested_type[2].enum_type[0].value[1], "number", 9),
        lambda f: setattr(f.service[0].method[0], "name", "GetInfo"),
        lambda f: setattr(f.service[0].method[0], "output_type", ".csi.v1.ProbeResponse"),
    ]:
        changed = copy.deepcopy(FILES[0])
        change(changed)
        require(len(differences([changed], official)) == 1, "the comparison misses a change")


def scenario(t):
    kubelet = shutil.which("kubelet")
    if not kubelet:
        print("SKIP: kubelet is missing; tools/check --full installs it from conda-forge")
        raise SystemExit(SKIPPED)
    with open(kubelet, "rb") as f:
        program = memoryview(mmap.mmap(f.fileno(), 0, prot=mmap.PROT_READ))
    files = [embedded_file(program, file.package) for file in FILES]
    for module in (timestamp_pb2, wrappers_pb2):
        files.append(descriptor_pb2.FileDescriptorProto.FromString(module.DESCRIPTOR.serialized_pb))
    official = facts(files)
    wrong = differences(FILES, official)
    require(not wrong, "\n".join(wrong))
    require_that_changes_are_found(official)
    say(f"{len(facts(FILES))} definitions agree")


main(scenario)
