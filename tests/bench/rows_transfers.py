# SPDX-License-Identifier: Apache-2.0
"""The row of tests/bench/compare that copies whole images with each system's own command."""
import filecmp
import os
import shutil
import tempfile

from loads import Line, seconds
from systems import MIB, Qbd

TRANSFERS = "Transfer of a raw image, MiB/s"


def write_back(path):
    """Makes a file durable, and removes it from the page cache."""
    with open(path, "rb") as f:
        os.fsync(f.fileno())
        os.posix_fadvise(f.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def export_durably(system, name, image):
    """qemu-img and rbd end while the image is still in the page cache."""
    system.export_image(name, image)
    write_back(image)


def transfers(run):
    """Each round imports an image of random data, and copies that volume. Every source is read
    from the disk. Only qbd has backups."""
    source = f"{run.systems['qbd'].dir}/source.raw"
    with open(source, "wb") as f:
        for _ in range(run.main_mib):
            f.write(os.urandom(MIB))

    def rate(system, action, *args):
        system.settle()
        system.drop_cache()
        return run.main_mib / seconds(action, *args)

    def back_up_and_restore(qbd):
        target = tempfile.mkdtemp(dir=qbd.dir)
        backup = rate(qbd, qbd.qbd, "backup", "create", "copied", target)
        for folder, _, names in os.walk(target):
            for name in names:
                write_back(f"{folder}/{name}")

        restore = rate(qbd, qbd.qbd, "backup", "restore", target, "copied", "restored")
        qbd.delete_import("restored")
        shutil.rmtree(target)
        return backup, restore

    def measure(system):
        write_back(source)
        imported = rate(system, system.import_image, source, "copied")

        image = f"{system.dir}/exported.raw"
        exported = rate(system, export_durably, system, "copied", image)
        if not filecmp.cmp(source, image, shallow=False):
            raise SystemExit(f"{image} differs from the imported image")
        os.remove(image)

        backups = back_up_and_restore(system) if isinstance(system, Qbd) else (None, None)
        system.delete_import("copied")
        return imported, exported, *backups

    for title, rounds in zip(("import", "export", "backup", "restore"), run.in_turns(measure)):
        yield Line(TRANSFERS, title, {name: r for name, r in rounds.items() if None not in r})
    os.remove(source)
