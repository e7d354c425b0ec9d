#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A target with huge files, endless replies or endless listings gets a refusal, in little time and
memory. docs/internals/backup-format.md#limits has the limits."""
import itertools
import os
import shutil
import subprocess

from backups import SMALL
from qbdtest import MIB, QBD, SCALE, main, require, say
from s3_mock import S3Mock, listing

TARGET = "s3://b/t"
MEMORY_MAX_MIB, CPU_MAX_S = 256, 10


def require_refusal(t, words, *args):
    """It measures the time of the processor, because this process is the slower one."""
    with open(t.path("output"), "w+") as output:
        command = t.popen([QBD, "backup", *args], stdout=output, stderr=subprocess.STDOUT)
        _, status, usage = os.wait4(command.pid, 0)
        command.returncode = os.waitstatus_to_exitcode(status)
        output.seek(0)
        text = output.read()

    mib, seconds = usage.ru_maxrss >> 10, usage.ru_utime + usage.ru_stime
    say(f"{words}: {mib} MiB, {seconds:.1f} s")
    require(command.returncode == 1 and words in text, text)
    require(mib < MEMORY_MAX_MIB * SCALE and seconds < CPU_MAX_S * SCALE, "it took too much")


def endless(head, piece, part):
    """Answers the requests whose path has `part` with a reply that never ends."""

    def answer(rq):
        if part not in rq.path:
            return False
        rq.wfile.write(head)
        while True:
            rq.wfile.write(piece)

    return answer


def endless_replies(t, s3):
    ok, data = b"HTTP/1.1 200 OK\r\n\r\n", bytes(MIB)
    for words, head, piece, part in (
        ("more than the 4096 bytes", ok, data, "/t/"),
        ("bytes that such a file can have", ok, data, "/objects/"),
        ("the reply is too long", ok, data, "list-type"),
        ("the reply is too long", b"HTTP/1.1 500 Error\r\n\r\n", data, "/"),
        ("the reply is too long", b"HTTP/1.1 200 OK\r\n", b"a: %s\r\n" % (b"b" * 100), "/"),
        ("the reply is too long", b"", b"HTTP/1.1 100 Continue\r\n\r\n", "/"),
    ):
        s3.intercept = endless(head, piece, part)
        require_refusal(t, words, "verify", TARGET)


def endless_pages(folder, n_keys, name):
    numbers = itertools.count()

    def answer(rq):
        prefix = rq.query.get("prefix", "")
        if folder not in prefix:
            return False
        rows = [(prefix + name(next(numbers)), 1, "STANDARD") for _ in range(n_keys)]
        token = f"<NextContinuationToken>{next(numbers)}</NextContinuationToken>"
        rq.reply(200, listing(rows, token))
        return True

    return answer


def endless_listings(t, s3):
    """The names of the objects differ only in their last digits, which defeats a plain hash."""
    for words, folder, n_keys, name in (
        ("files that qbd accepts", "objects", 1000, lambda n: f"{n:064x}"),
        ("files that qbd accepts", "backups", 1000, lambda n: f"{0:016}.{n:016}.{0:032}.{0:064}"),
        ("does not end", "objects", 0, str),
        ("does not end", "objects", 1, str),
        ("is not valid", "objects", 1, lambda n: "same"),
    ):
        s3.intercept = endless_pages(folder, n_keys, name)
        require_refusal(t, words, "verify", TARGET)


def huge_files(t, good):
    for words, folders, size in (
        ("more than the 4096 bytes", [".", "backups", "copies"], 1 << 40),
        ("bytes that such a file can have", ["objects"], 200 * MIB),
        ("is damaged", ["backups", "copies"], 120 * MIB),
    ):
        bad = t.path("bad")
        shutil.copytree(good, bad)
        for entry in (e for folder in folders for e in os.scandir(f"{bad}/{folder}")):
            if entry.is_file():
                os.truncate(entry.path, size)
        require_refusal(t, words, "verify", bad)
        shutil.rmtree(bad)


def scenario(t):
    s3, c = S3Mock(), t.cluster()
    c.start(*SMALL)
    t.write_random(c.create("db", "8M", "--replicas", 1), "image", 8)
    c.tool("backup", "create", "db", TARGET, "--no-encryption")
    for _ in range(3):  # That many manifests of 120 MiB must not be read at once.
        c.tool("backup", "create", "db", t.path("good"))
    c.end()

    endless_replies(t, s3)
    endless_listings(t, s3)
    huge_files(t, t.path("good"))


main(scenario)
