# SPDX-License-Identifier: Apache-2.0
"""A temporary virtual machine with a Linux kernel and its nbd driver, which the host may lack.

The kernel is Debian's usual one, because users run it. The cloud kernel is smaller, but from 6.12
on its nbd devices have no I/O scheduler, which hides faults of the driver. The kernel is downloaded
and unpacked into a cache directory, and is not installed. The root file system is an initramfs with
busybox, the nbd driver and the programs that a test names.

The guest has two virtio-serial ports. It writes its output to "log". On "control" it sends requests
to the host and waits for the replies.
"""
import glob
import gzip
import lzma
import os
import re
import shutil
import socket
import struct
import subprocess
import time

from qbdtest import BIN, WAIT_SCALE, SCALE, SKIPPED, Failure, debian_mirror, require, say

# ext4 asks for its checksum at the mount, and an initramfs has no modprobe that could load it.
EXT4_MODULES = ["crc32c_generic", "crc32c-intel", "ext4"]
MODULES = ["virtio_pci", "virtio_net", "virtio_console", *EXT4_MODULES, "nbd"]
# No guest has this hardware. Its drivers would take most of the space, and of the time of depmod.
UNUSED_DRIVERS = """sound drivers/comedi drivers/gpu drivers/hwmon drivers/iio drivers/media
    drivers/net/ethernet drivers/net/wireless drivers/staging""".split()
KERNEL_PARAMETERS = (
    "console=ttyS0 quiet panic=-1 mitigations=off cryptomgr.notests random.trust_cpu=on "
    "no_timer_check"  # On a busy host, this check fails and ends the boot.
)
KEYRING = "/usr/share/keyrings/debian-archive-keyring.gpg"
# Between these versions of Linux, an nbd device with an I/O scheduler can return wrong data.
FIRST_FAULTY, FIRST_FIXED = (6, 6), (6, 14)
XZ_MAGIC, ZSTD_MAGIC = b"\xfd7zXZ\0", b"\x28\xb5\x2f\xfd"


def free_port():
    with socket.socket() as s:
        s.bind(("127.0.0.1", 0))
        return s.getsockname()[1]


def skip_without(*programs):
    for program in [*programs, "strip", "qemu-system-x86_64", "zstd", "busybox"]:
        if not shutil.which(program):
            print(f"SKIP: {program} is not installed")
            raise SystemExit(SKIPPED)


def attempt(argv, otherwise, **kw):
    """What it prints; where it fails there is no kernel to test with."""
    r = subprocess.run(
        argv, check=False, stdin=subprocess.DEVNULL, capture_output=True, text=True, **kw
    )
    if r.returncode:
        print(f"SKIP: {otherwise}: {r.stderr.strip()[-500:]}")
        raise SystemExit(SKIPPED)
    return r.stdout


def decompress(data):
    """Returns data that is compressed with neither xz nor zstd unchanged."""
    if data.startswith(XZ_MAGIC):
        return lzma.decompress(data)
    if data.startswith(ZSTD_MAGIC):
        return subprocess.run(["zstd", "-dc"], input=data, capture_output=True, check=True).stdout
    return data


def unpack_package(deb, root):
    os.makedirs(root, exist_ok=True)
    excluded = [f"--exclude=*/kernel/{folder}" for folder in UNUSED_DRIVERS]
    with subprocess.Popen(["dpkg-deb", "--fsys-tarfile", deb], stdout=subprocess.PIPE) as archive:
        subprocess.run(["tar", "-xC", root, *excluded], stdin=archive.stdout, check=True)
    require(archive.returncode == 0, f"{deb} cannot be unpacked")


def write_whole(path, data):
    """An interrupted test must not leave a part of a file under its final name in the cache."""
    partial = f"{os.path.dirname(path)}/partial-{os.getpid()}"
    with open(partial, "wb") as f:
        f.write(data)
    os.rename(partial, path)


class Kernel:
    """vmlinux and modules, from the cache or from the distribution's package.

    QBD_KERNEL selects a series such as 6.12. The default is the distribution's own: Linux 6.1 in
    Debian 12, and Linux 6.12 in Debian 13. QBD_KERNEL=newest selects the newest kernel of Debian
    13's backports.
    """

    # The series that come from a suite of their own, with that suite and their architecture.
    FOREIGN = {"newest": ("trixie-backports", "amd64"), "arm64": ("trixie", "arm64")}
    # A test may later move into a network namespace that reaches no mirror.
    listed_suites = set()

    def __init__(self, series=None):
        self.series = series or os.environ.get("QBD_KERNEL", "")
        caches = os.environ.get("QBD_KERNEL_CACHE", f"{BIN}/../tests/kernel/kernel")
        cache = self.cache = os.path.abspath(f"{caches}/{self.series or 'default'}")
        os.makedirs(cache, exist_ok=True)
        self.apt_options = self.use_suite() if self.series in self.FOREIGN else []
        wanted = self.find_package().removeprefix("linux-image-") if self.apt_options else "*"
        found = glob.glob(os.path.join(cache, f"vmlinux-{wanted}"))
        # The cache of an older source tree has a cloud kernel, which fetch() replaces.
        found = [path for path in found if "-cloud-" not in os.path.basename(path)]
        self.vmlinux = found[0] if found else self.fetch()
        self.version = os.path.basename(self.vmlinux).removeprefix("vmlinux-")
        self.numbers = tuple(map(int, re.findall(r"\d+", self.version)[:2]))  # such as (6, 12)
        say(f"the guest runs Linux {self.version}")
        self.modules = {}
        for path in glob.glob(
            os.path.join(cache, "root/lib/modules", self.version, "**/*.ko*"), recursive=True
        ):
            self.modules[os.path.basename(path).partition(".ko")[0].replace("-", "_")] = path

    def use_suite(self):
        """Returns options that make apt use only the series' suite, with its state in the cache."""
        suite, architecture = self.FOREIGN[self.series]
        os.makedirs(f"{self.cache}/lists/partial", exist_ok=True)
        with open(f"{self.cache}/sources.list", "w") as f:
            f.write(f"deb [signed-by={KEYRING}] {debian_mirror()} {suite} main\n")
        settings = [
            f"Dir::Etc::SourceList={self.cache}/sources.list",
            "Dir::Etc::SourceParts=/dev/null",
            f"Dir::State::Lists={self.cache}/lists",
            "Dir::State::status=/dev/null",
            f"Dir::Cache={self.cache}",
            "Acquire::Languages=none",
            f"APT::Architecture={architecture}",
            f"APT::Architectures={architecture}",
        ]
        options = [f"-o{setting}" for setting in settings]
        if suite not in self.listed_suites:
            attempt(["apt-get", *options, "-q", "update"], f"{suite} cannot be listed")
            self.listed_suites.add(suite)
        return options

    def depends(self, *names):
        return attempt(
            ["apt-cache", *self.apt_options, "depends", *(f"^{re.escape(n)}$" for n in names)],
            f"apt does not know {names[-1]} (apt-get update)",
        )

    def find_package(self):
        # A series has a package of its own only where it is not the default.
        series = "" if self.apt_options else self.series
        depends = self.depends(f"linux-image-{series}-amd64", "linux-image-amd64")
        package = re.search(rf"Depends: (linux-image-{re.escape(series)}\b\S+)", depends)
        require(package, f"apt knows no Linux {self.series}: {depends}")
        return package[1]

    def fetch(self):
        image = self.find_package()
        say(f"downloading {image}")
        root = os.path.join(self.cache, "root")
        shutil.rmtree(root, ignore_errors=True)
        for old in glob.glob(f"{self.cache}/vmlinux-*"):
            os.unlink(old)
        # Newer kernels have their binary and their modules in further packages.
        parts = re.findall(r"Depends: (linux-(?:binary|modules)-\S+)", self.depends(image))
        attempt(
            ["apt-get", *self.apt_options, "-q", "download", image, *parts],
            f"{image} cannot be downloaded",
            cwd=self.cache,
        )
        for deb in glob.glob(f"{self.cache}/*.deb"):
            unpack_package(deb, root)
            os.unlink(deb)
        if not os.path.exists(f"{root}/lib"):
            os.symlink("usr/lib", f"{root}/lib")
        (version,) = os.listdir(f"{root}/lib/modules")
        places = f"{root}/boot/vmlinuz-{version}", f"{root}/lib/modules/{version}/vmlinuz"
        return self.uncompress(next(filter(os.path.exists, places)), version)

    def uncompress(self, vmlinuz, version):
        """Uncompresses the kernel, because emulating its decompressor takes longer than booting."""
        with open(vmlinuz, "rb") as f:
            image = f.read()
        # The header of the x86 boot protocol locates the payload, which ends with its full size.
        offset, length = struct.unpack_from("<II", image, 0x248)
        payload = image[(image[0x1F1] + 1) * 512 + offset :][: length - 4]
        vmlinux = decompress(payload)
        require(vmlinux.startswith(b"\x7fELF"), f"{vmlinuz} has an unknown compression")
        to = f"{self.cache}/vmlinux-{version}"
        write_whole(to, vmlinux)
        return to

    def uncompressed_module(self, name):
        """Returns a path. A guest needs few of the modules, so each is uncompressed on demand."""
        path = f"{self.cache}/root/uncompressed/{name}.ko"
        if not os.path.exists(path):
            os.makedirs(os.path.dirname(path), exist_ok=True)
            with open(self.modules[name], "rb") as f:
                write_whole(path, decompress(f.read()))
        return path

    def with_dependencies(self, names):
        """Paths in the order in which to insert them. What is built in is no file."""
        done = []

        def add(name):
            name = name.replace("-", "_")
            path = name in self.modules and self.uncompressed_module(name)
            if not path or path in done:
                return
            with open(path, "rb") as f:
                found = re.search(rb"\0depends=([^\0]*)\0", f.read())
            for d in found[1].decode().split(",") if found and found[1] else []:
                add(d)
            done.append(path)

        for n in names:
            add(n)
        return done


class Initramfs:
    """A cpio archive (newc)."""

    def __init__(self):
        self.entries, self.seen = [], set()

    def _add(self, name, mode, data=b""):
        if name in self.seen:
            return
        self.seen.add(name)
        parent = os.path.dirname(name)
        if parent:
            self._add(parent, 0o040755)
        ino = len(self.entries) + 1
        head = "070701" + "".join(
            f"{v:08X}" for v in (ino, mode, 0, 0, 1, 0, len(data), 0, 0, 0, 0, len(name) + 1, 0)
        )
        raw = head.encode() + name.encode() + b"\0"
        raw += b"\0" * (-len(raw) % 4) + data
        self.entries.append(raw + b"\0" * (-len(raw) % 4))

    def directory(self, name):
        self._add(name, 0o040755)

    def link(self, name, to):
        self._add(name, 0o120777, to.encode())

    def text(self, name, text, mode=0o100755):
        self._add(name, mode, text.encode())

    def file(self, name, path):
        with open(path, "rb") as f:
            self._add(name, 0o100755, f.read())

    def program(self, path):
        """With the libraries that it needs, each where the program looks for it."""
        real = os.path.realpath(
            shutil.which(path, path=os.environ.get("PATH", "") + ":/usr/sbin:/sbin") or path
        )
        self.file("bin/" + os.path.basename(path), real)
        r = subprocess.run(
            ["ldd", real], stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True, check=False
        )
        for lib in re.findall(r"(/\S+) \(0x", r.stdout):
            self.file(lib.lstrip("/"), os.path.realpath(lib))

    def write(self, path):
        self._add("TRAILER!!!", 0)
        raw = b"".join(self.entries)
        with open(path, "wb") as f:
            f.write(gzip.compress(raw, 1))


INIT = """#!/bin/busybox sh
/bin/busybox --install -s /bin
export PATH=/bin
mount -t proc proc /proc; mount -t sysfs sys /sys; mount -t devtmpfs dev /dev
for m in $(cat /modules.order); do insmod $m; done
ip link set lo up; ip link set eth0 up
ip addr add 10.0.2.15/24 dev eth0; ip route add default via 10.0.2.2
for i in 1 2 3 4 5 6 7 8 9 10; do
    [ -e /sys/class/virtio-ports/vport1p2 ] && break
    for p in /sys/class/virtio-ports/*; do [ -e $p/name ] && ok=1; done
    [ "$ok" ] && break
    usleep 100000
done
for p in /sys/class/virtio-ports/*; do ln -s /dev/${p##*/} /dev/port-$(cat $p/name); done
exec 3<>/dev/port-control >/dev/port-log 2>&1
ask() { echo "$*" >&3; read answer <&3; [ "$answer" = ok ] || fail "the host says $answer to: $*"; }
say() { echo "$(cut -d' ' -f1 /proc/uptime) $*"; }
fail() { say "FAILED: $*"; dmesg | tail -40; echo "failed $*" >&3; sync; poweroff -f; }
ask booted
# Some faults of the driver need the I/O scheduler, which a device has on the machines of users.
grep -qF '[mq-deadline]' /sys/block/nbd0/queue/scheduler ||
    fail "a new nbd device lacks the scheduler mq-deadline: $(cat /sys/block/nbd0/queue/scheduler)"
. /test.sh
echo "done" >&3
poweroff -f
"""


class VM:
    # A subclass may change the network, and add kernel parameters and options of qemu.
    netdev, mac, append, devices = "user", "52:54:00:12:34:56", (), ()
    boot_limit_s = 120

    def __init__(self, test, kernel, initrd, memory="512M"):
        self.test, self.kernel, self.initrd, self.memory = test, kernel, initrd, memory
        self.process = self.control = None
        self.boot_seconds = 0.0
        self.pending = b""

    def _emulator(self):
        """Returns the program, and the options that select the board and its processor."""
        return ["qemu-system-x86_64", "-M", "q35", *self._accel()]

    def _accel(self):
        with open("/proc/cpuinfo") as f:
            flags = f.read()
        if os.access("/dev/kvm", os.R_OK | os.W_OK) and re.search(r"\b(vmx|svm)\b", flags):
            return ["-accel", "kvm", "-cpu", "host"]
        return ["-accel", "tcg,thread=multi", "-cpu", "Westmere,+rdrand"]

    def run(self, on_request, timeout):
        """Boots the guest and serves its requests. Always stops the guest and prints its log."""
        try:
            self._boot()
            self._serve(on_request, timeout)
        finally:
            self.end()
            print(self.log(), flush=True)

    def _boot(self):
        """One emulated boot in a hundred hangs before init: try again once."""
        for attempt in (1, 2):
            try:
                began = time.monotonic()
                self._start()
                require(
                    self.request(self.boot_limit_s * SCALE) == "booted",
                    "the guest's first word is unexpected",
                )
                self.answer()
                self.boot_seconds = time.monotonic() - began
                say(f"the guest booted in {self.boot_seconds:.1f} s")
                return
            except (Failure, OSError) as e:
                self.end()
                if attempt == 2:
                    raise Failure(
                        f"the guest does not boot: {e}; console: {self.console()[-1500:]}"
                    ) from e
                say(f"booting once more: {e}")

    def console(self):
        try:
            with open(self.test.path("console"), errors="replace") as f:
                return f.read()
        except OSError:
            return ""

    def log(self):
        try:
            with open(self.test.path("guest.log"), errors="replace") as f:
                return f.read()
        except OSError:
            return ""

    def _start(self):
        ours, theirs = socket.socketpair()
        argv = [
            *self._emulator(),
            "-smp",
            "2",
            "-m",
            self.memory,
            "-nodefaults",
            "-no-reboot",
            "-display",
            "none",
            "-kernel",
            self.kernel.vmlinux,
            "-initrd",
            self.initrd,
            "-append",
            " ".join([KERNEL_PARAMETERS, *self.append]),
            "-serial",
            "file:" + self.test.path("console"),
            "-netdev",
            f"{self.netdev},id=n",
            "-device",
            f"virtio-net-pci,netdev=n,mac={self.mac},romfile=",
            "-device",
            "virtio-serial-pci",
            "-chardev",
            f"file,id=log,path={self.test.path('guest.log')}",
            "-device",
            "virtserialport,chardev=log,name=log",
            # The control channel is an inherited socket pair: no path, nothing to clean up.
            "-chardev",
            f"socket,id=control,fd={theirs.fileno()}",
            "-device",
            "virtserialport,chardev=control,name=control",
            *self.devices,
        ]
        self.process = self.test.popen(
            argv,
            pass_fds=[theirs.fileno()],
            stdout=subprocess.DEVNULL,
            stderr=open(self.test.path("qemu.err"), "w"),
        )
        theirs.close()
        self.control, self.pending = ours, b""

    def request(self, timeout):
        """The guest's next line on the control port."""
        until = time.monotonic() + timeout
        while b"\n" not in self.pending:
            left = until - time.monotonic()
            require(
                left > 0,
                f"the guest said nothing for {timeout:.0f} s; its log ends: {self.log()[-1500:]}",
            )
            self.control.settimeout(left)
            try:
                more = self.control.recv(4096)
            except TimeoutError:
                continue
            require(more, f"the guest is gone; its log ends: {self.log()[-1500:]}")
            self.pending += more
        line, self.pending = self.pending.split(b"\n", 1)
        return line.decode().strip()

    def answer(self, text="ok"):
        self.control.sendall(text.encode() + b"\n")

    def _serve(self, on_request, timeout):
        until = time.monotonic() + timeout * WAIT_SCALE
        while True:
            line = self.request(max(1.0, until - time.monotonic()))
            if line == "done":
                return
            require(
                not line.startswith("failed"),
                f"in the guest: {line}; its log ends:\n{self.log()[-3000:]}",
            )
            say(f"guest: {line}")
            on_request(line)
            self.answer()

    def end(self):
        if self.process and self.process.poll() is None:
            self.process.kill()
        if self.process:
            self.process.wait()
        if self.control:
            self.control.close()


def initramfs(path, kernel, script, programs, variables, files=None, modules=()):
    """`files` are further files, as {name: text}. `modules` are loaded in addition to MODULES."""
    a = Initramfs()
    for d in ("proc", "sys", "dev", "tmp", "mnt", "etc", "bin"):
        a.directory(d)
    a.link("etc/mtab", "/proc/mounts")
    a.text("init", INIT)
    for name, text in (files or {}).items():
        a.text(name, text)
    with open(script) as f:
        a.text("test.sh", "".join(f"{k}={v}\n" for k, v in variables.items()) + f.read())
    busybox = shutil.which("busybox")
    require(
        "not a dynamic"
        in subprocess.run(["ldd", busybox], capture_output=True, text=True, check=False).stderr,
        "busybox must be the static one (package busybox-static)",
    )
    a.file("bin/busybox", busybox)
    for p in programs:
        a.program(p)
    if os.path.exists("/etc/mke2fs.conf"):
        a.file("etc/mke2fs.conf", "/etc/mke2fs.conf")
    order = []
    for m in kernel.with_dependencies([*MODULES, *modules]):
        name = "modules/" + os.path.basename(m)
        a.file(name, m)
        order.append("/" + name)
    require(any(m.endswith("/nbd.ko") for m in order), "the kernel has no nbd.ko")
    a.text("modules.order", "\n".join(order) + "\n")
    a.write(path)
