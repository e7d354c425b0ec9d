#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Tests qbd metrics over HTTP with real daemons.

It checks the metrics of a healthy cluster, and of replicas that are killed, frozen, wiped, rebuilt
or corrupted. Every page must be valid, and no daemon may block the exporter.
"""
import http.client
import json
import os
import re
import signal
import socket
import subprocess
import threading
import time
import uuid

from qbdtest import (
    BIN,
    MIB,
    REPLICAS,
    SCALE,
    Failure,
    eventually,
    main,
    require,
    rot,
    run,
    say,
    wait_until,
)

QBD = os.path.join(BIN, "qbd")
LIMIT = 2.0 + 1.5 * SCALE  # a page takes two seconds at most; and this machine its time
TRIES = 10  # this machine is late now and then; who waits for a daemon is late each time

HEAD = re.compile(r"# (HELP|TYPE) ([a-zA-Z_:][a-zA-Z0-9_:]*) (.*)")
SAMPLE = re.compile(r"([a-zA-Z_:][a-zA-Z0-9_:]*)(?:\{(.*)\})? (\S+)")
LABEL = re.compile(r'([a-zA-Z_][a-zA-Z0-9_]*)="((?:[^"\\\n]|\\[\\"n])*)"(,|$)')


class Page:
    """Text format 0.0.4, read as strictly as promtool does."""

    def __init__(self, text):
        require(text.endswith("\n"), "the last line does not end")
        self.types, self.series = {}, {}
        helped, closed, current = set(), set(), None
        for line in text[:-1].split("\n"):
            m = HEAD.fullmatch(line)
            if m:
                kind, name, rest = m.groups()
                require(name not in closed, f"{name}: its lines are not together")
                if kind == "HELP":
                    require(name not in helped and rest, f"{name}: HELP twice, or empty")
                    helped.add(name)
                else:
                    require(name not in self.types and rest in ("gauge", "counter"), line)
                    self.types[name] = rest
                if current not in (None, name):
                    closed.add(current)
                current = name
                continue
            m = SAMPLE.fullmatch(line)
            require(m, f"no sample: {line!r}")
            name, labels, value = m.groups()
            require(
                name == current and name in self.types and name in helped,
                f"outside of its family: {line}",
            )
            got, rest = {}, labels or ""
            while rest:
                m = LABEL.match(rest)
                require(m and m.group(1) not in got, f"labels: {line!r}")
                got[m.group(1)] = m.group(2)
                rest = rest[m.end() :]
            key = (name, frozenset(got.items()))
            require(key not in self.series, f"twice: {line}")
            require(re.fullmatch(r"-?\d+(\.\d+)?(e[-+]\d+)?", value), f"value: {line}")
            self.series[key] = float(value)
        for name, kind in self.types.items():
            require((kind == "counter") == name.endswith("_total"), f"{name} is a {kind}")
            require(any(k[0] == name for k in self.series), f"{name} has no samples")
        hot = {}
        for (name, labels), value in self.series.items():
            if name.endswith("_state"):
                key = name, frozenset(x for x in labels if x[0] != "state")
                hot[key] = hot.get(key, 0) + value
        require(all(v == 1 for v in hot.values()), f"not one-hot: {hot}")

    def all(self, name, /, **labels):
        return {
            k[1]: v for k, v in self.series.items() if k[0] == name and set(labels.items()) <= k[1]
        }

    def get(self, name, /, **labels):
        found = list(self.all(name, **labels).values())
        require(len(found) < 2, f"{name}{labels}: {len(found)} of it")
        return found[0] if found else None

    def state(self, replica):
        return next(
            dict(k)["state"]
            for k, v in self.all("qbd_replica_state", replica=replica).items()
            if v == 1
        )

    def counters(self):
        return {k: v for k, v in self.series.items() if self.types[k[0]] == "counter"}


class Exporter:
    def __init__(self, t, *args):
        self.process = t.popen(
            [QBD, "metrics", "--listen", "127.0.0.1:0", *args], stdout=subprocess.PIPE, text=True
        )
        line = self.process.stdout.readline()
        m = re.fullmatch(r"serving http://127\.0\.0\.1:(\d+)/metrics\n", line)
        require(m, f"it begins with {line!r}")
        self.port = int(m.group(1))

    def request(self, path="/metrics", method="GET", body=None):
        c = http.client.HTTPConnection("127.0.0.1", self.port, timeout=30 * SCALE)
        try:
            c.request(method, path, body)
            r = c.getresponse()
            return r.status, r.headers, r.read().decode()
        finally:
            c.close()

    def page(self):
        times = []
        while len(times) < TRIES:
            began = time.monotonic()
            status, headers, text = self.request()
            times.append(time.monotonic() - began)
            require(
                status == 200
                and headers["Content-Type"] == "text/plain; version=0.0.4; charset=utf-8",
                f"{status} {headers}",
            )
            if times[-1] < LIMIT:
                return Page(text)
        raise Failure(f"a page takes {min(times):.1f} s or more")

    def resources(self):
        """Memory in bytes, descriptors, threads."""
        with open(f"/proc/{self.process.pid}/status") as f:
            s = dict(line.split(":", 1) for line in f)
        return (
            int(s["VmRSS"].split()[0]) * 1024,
            len(os.listdir(f"/proc/{self.process.pid}/fd")),
            int(s["Threads"]),
        )

    def end(self, how):
        began = time.monotonic()
        self.process.send_signal(how)
        status = self.process.wait(30 * SCALE)
        require(status == 0, f"exit status {status} after {signal.Signals(how).name}")
        say(f"{signal.Signals(how).name} ends it in {time.monotonic() - began:.1f} s")


def refused(words, *args, status=1):
    r = run([QBD, "metrics", *args], check=False)
    require(
        r.returncode == status
        and words in r.stderr
        and len(r.stderr.strip().splitlines()) == 1
        and not r.stdout,
        f"{args}: {r.returncode} {r.stderr}",
    )


def wrong_usage(words, *args):
    refused(words, *args, status=2)


def wrong_command_lines(c, e):
    refused("contains no local cluster", "--dir", c.dir + "/missing")
    wrong_usage("--once or --listen, not both", "--dir", c.dir, "--once", "--listen", "127.0.0.1:0")
    refused("Address already in use", "--dir", c.dir, "--listen", f"127.0.0.1:{e.port}")
    for address in (
        "nonsense",
        "127.0.0.1",
        "127.0.0.1:",
        "127.0.0.1:http",
        "127.0.0.1:65536",
        "127.0.0.1:-1",
        "::1:80",
    ):
        wrong_usage(f'or :PORT, not "{address}"', "--dir", c.dir, "--listen", address)
    refused("cannot listen on 192.0.2.1:0", "--dir", c.dir, "--listen", "192.0.2.1:0")


def the_server(e):
    status, headers, text = e.request("/metrics", "HEAD")
    require(status == 200 and text == "" and int(headers["Content-Length"]) > 1000, "HEAD")
    require(e.request("/")[0] == 200 and "/metrics" in e.request("/")[2], "the index")
    require(e.request("/metrics?x=1")[0] == 200, "a query is nothing to it")
    require(e.request("/else")[0] == 404 and e.request("/metrics/")[0] == 404, "what is not there")
    require(e.request("/metrics", "POST", "x" * 100000)[0] == 405, "POST")
    with socket.create_connection(
        ("127.0.0.1", e.port)
    ) as s:  # a silent client delays no other client
        s.sendall(b"GET /metr")
        e.page()
    with socket.create_connection(("127.0.0.1", e.port)) as s:
        s.sendall(b"\0\xff nonsense\r\n\r\n" * 50)
        e.page()


def healthy_page(c, e):
    page = e.page()
    status = c.status()
    require(
        page.get("qbd_volume_redundancy") == 1
        and page.get("qbd_volume_quorum") == 1
        and page.get("qbd_volume_voters") == 3,
        "redundancy",
    )
    require(
        page.get("qbd_volume_size_bytes") == status["size_bytes"]
        and page.get("qbd_volume_holder", holder=status["holder"]) == 1,
        "size and holder",
    )
    require(
        page.get("qbd_exporter_scrape_errors") == 0 and page.get("qbd_manager_leads") == 1,
        "the exporter",
    )
    for name in REPLICAS:
        require(
            page.get("qbd_replica_up", replica=name) == 1 and page.state(name) == "up_to_date", name
        )
        require(
            page.get("qbd_replica_state_seconds", replica=name)
            <= page.get("qbd_replica_uptime_seconds", replica=name),
            "longer in a state than it runs",
        )
        require(
            0
            <= page.get("qbd_replica_wal_redo_bytes", replica=name)
            <= page.get("qbd_replica_wal_live_bytes", replica=name),
            "the log",
        )
    require(sorted(page.all("qbd_frontend_up").values()) == [1, 1], "front ends")
    attached = [
        dict(k)["frontend"]
        for k, v in page.all("qbd_frontend_volume_state", state="attached").items()
        if v
    ]
    require(attached == [status["holder"]], f"attached: {attached}")
    return page


def all_is_well(c, e, load):
    before = eventually(lambda: healthy_page(c, e)).counters()
    load.wait_progress(100)
    after = eventually(lambda: healthy_page(c, e)).counters()
    require(set(before) == set(after), "counters come and go")
    fallen = [k for k in before if after[k] < before[k]]
    require(not fallen, f"fell: {fallen}")
    rose = {k[0] for k in before if after[k] > before[k]}
    require(
        {
            "qbd_replica_wal_written_bytes_total",
            "qbd_replica_accepts_total",
            "qbd_frontend_requests_total",
            "qbd_frontend_volume_entries_total",
        }
        <= rose,
        f"rose: {rose}",
    )

    def once_has_the_same_series():
        once = Page(run([QBD, "metrics", "--dir", c.dir, "--once"]).stdout)
        require(set(once.series) == set(e.page().series), "--once has other series")

    eventually(once_has_the_same_series)
    reader, writer = os.pipe()
    os.close(reader)
    with open(writer, "w") as nobody_reads, open("/dev/full", "w") as full:
        for out, says in (
            (nobody_reads, ""),
            (full, "qbd metrics: cannot write the metrics: No space left on device\n"),
        ):
            r = subprocess.run(
                [QBD, "metrics", "--dir", c.dir, "--once"],
                stdout=out,
                stderr=subprocess.PIPE,
                text=True,
                check=False,
            )
            require(
                (r.returncode, r.stderr) == (int(bool(says)), says),
                f"--once into {out.name}: exit status {r.returncode}: {r.stderr}",
            )


def only_up(page, replica):
    """A replica that does not answer says nothing."""
    require(page.get("qbd_replica_up", replica=replica) == 0, f"{replica} is up")
    names = {k[0] for k in page.series if ("replica", replica) in k[1]}
    require(names == {"qbd_replica_up", "qbd_replica_state"}, f"{replica} is down and has {names}")


def killed(c, e):
    c.kill("replica-2")
    page = e.page()
    only_up(page, "replica-2")
    require(
        page.state("replica-2") == "unreachable"
        and page.get("qbd_volume_redundancy") == 0
        and page.get("qbd_volume_replicas_lost") == 0,
        "killed",
    )
    require(page.get("qbd_exporter_scrape_errors") == 1, "errors")
    c.restart("replica-2")
    c.wait_up_to_date()
    wait_until("it counts again", lambda: e.page().get("qbd_volume_redundancy") == 1)


class Tormentor(threading.Thread):
    """Accepts connections and sends garbage or the start of a frame, slowly or all at once."""

    def __init__(self, data, pause):
        super().__init__(daemon=True)
        self.data, self.pause = data, pause
        self.listener = socket.create_server(("127.0.0.1", 0), backlog=64)
        self.address = f"127.0.0.1:{self.listener.getsockname()[1]}"
        self.start()

    def run(self):
        while True:
            s, _ = self.listener.accept()
            threading.Thread(target=self.torment, args=(s,), daemon=True).start()

    def torment(self, s):
        try:
            for b in self.data:
                s.sendall(b)
                time.sleep(self.pause)
        except OSError:
            pass
        s.close()


def copy_root(t, c, name, frontends):
    """Returns a root whose address book has further front ends, and no manager."""
    root = t.path(name)
    os.mkdir(root)
    with open(os.path.join(root, "host.json"), "w") as f:
        json.dump({key: c.read("host.json")[key] for key in ("cluster", "host", "role")}, f)
    with open(os.path.join(c.dir, "nodes", "manager-1", "book.json")) as f:
        book = json.load(f)
    book["nodes"] = [n for n in book["nodes"] if n["role"] != "manager"] + [
        {"id": str(uuid.uuid4()), "role": "frontend", "name": n, "host": n, "address": address}
        for n, address in frontends.items()
    ]
    with open(os.path.join(root, "book.json"), "w") as f:
        json.dump(book, f)
    return root


def frozen(t, c):
    """A daemon accepts connections but never answers, and the exporter has no manager.

    Front ends also send slowly, send too much, or refuse connections.
    """
    silent = socket.create_server(("127.0.0.1", 0))
    greeting = bytes.fromhex("31444251") + bytes(28)
    torments = {
        "trickle": Tormentor([bytes([b]) for b in greeting * 100], 0.1),
        "spew": Tormentor([os.urandom(65536)] * 1000, 0),
        "close": Tormentor([], 0),
    }
    frontends = {name: w.address for name, w in torments.items()}
    frontends.update(mute=f"127.0.0.1:{silent.getsockname()[1]}", absent="127.0.0.1:1")
    c.qbd("pause", "replica-3")
    e = Exporter(t, "--root", copy_root(t, c, "tormented", frontends))
    page = e.page()
    only_up(page, "replica-3")
    require(
        page.state("replica-3") == "unreachable" and page.get("qbd_volume_redundancy") == 0,
        "frozen",
    )
    require(
        [page.get("qbd_frontend_up", frontend=n) for n in ("nbdserver-1", *frontends)]
        == [1, 0, 0, 0, 0, 0],
        "which front ends are up",
    )
    require(
        page.get("qbd_frontend_info", frontend="nbdserver-1") == 1
        and page.get("qbd_frontend_peer_up", frontend="nbdserver-1", peer="replica-1") == 1,
        "the one that is",
    )
    pages, failures = [], []

    def scrape():
        try:
            pages.append(e.page())
        except (Failure, OSError, http.client.HTTPException) as x:
            failures.append(str(x))

    began = time.monotonic()
    threads = [threading.Thread(target=scrape) for _ in range(40)]
    for th in threads:
        th.start()
    for th in threads:
        th.join()
    require(len(pages) == 40, f"{len(pages)} of 40 scrapes at once: {failures[:3]}")
    say(
        "40 scrapes at once of a cluster that does not answer took "
        f"{time.monotonic() - began:.1f} s"
    )
    # Ended while a round is under way: the one who waits gets its page.
    th = threading.Thread(target=scrape)
    th.start()
    time.sleep(0.3)
    e.end(signal.SIGINT)
    th.join()
    c.qbd("resume", "replica-3")
    c.wait_up_to_date()
    silent.close()


def address_book_breaks(t, c):
    root = copy_root(t, c, "broken", {})
    e = Exporter(t, "--root", root)
    with open(os.path.join(root, "book.json"), "a") as f:
        f.write("nonsense")
    wait_until("the known addresses are used", lambda: e.page().get("qbd_volume_redundancy") == 1)
    leaks_nothing(e)
    e.end(signal.SIGTERM)


def wiped_and_rebuilt(t, c, e):
    c.kill("replica-3")
    c.qbd("wipe", "replica-3")
    c.restart("replica-3")
    page = wait_until(
        "it answers",
        lambda: (lambda p: p if p.get("qbd_replica_up", replica="replica-3") else None)(e.page()),
        20,
        0.1,
    )
    require(
        page.state("replica-3") == "lost"
        and page.get("qbd_volume_replicas_lost") == 1
        and page.get("qbd_volume_redundancy") == 0,
        "a new disk",
    )
    rebuild = t.popen(
        [QBD, "rebuild", "--dir", c.dir, "--lost", "replica-3", "--quiet"],
        stdout=subprocess.DEVNULL,
        stderr=subprocess.PIPE,
        text=True,
    )
    seen = set()
    while rebuild.poll() is None:  # every page of these is checked
        seen.add(e.page().state("replica-3"))
        time.sleep(0.05)
    require(rebuild.returncode == 0, f"rebuild: {rebuild.stderr.read()}")
    say(f"states during the rebuild: {sorted(seen)}")
    page = wait_until("it counts", lambda: (p := e.page()).get("qbd_volume_redundancy") == 1 and p)
    require(
        page.get("qbd_volume_replicas_lost") == 0 and page.state("replica-3") == "up_to_date",
        "rebuilt",
    )
    require(
        page.get("qbd_replica_resynced_bytes_total", replica="replica-3") >= MIB
        or page.get("qbd_replica_catchup_entries_total", replica="replica-3") >= 10,
        "what it got",
    )


def rotten(c, e, data):
    # A large write is in the extents at once, but a scrub reads only the chunks that the map has.
    c.wait_written_back(["replica-1"])
    rot(c, "replica-1", data, 5)
    run([QBD, "scrub", "--dir", c.dir, "--now"])
    page = e.page()
    want = {"bad": 1, "repaired": 1, "unrepaired": 0, "lost": 0, "undecided": 0, "divergent": 0}
    for what, n in want.items():
        got = page.get(f"qbd_replica_scrub_last_{what}_blocks", replica="replica-1")
        require(got == n, f"{what}: {got}, not {n}")
    require(
        page.get("qbd_replica_bad_blocks_total", replica="replica-1") >= 1
        and page.get("qbd_replica_repaired_blocks_total", replica="replica-1") >= 1,
        "ever",
    )
    require(page.get("qbd_replica_scrub_last_bad_blocks", replica="replica-2") == 0, "the others")
    for name in REPLICAS:
        require(page.get("qbd_replica_scrub_passes_total", replica=name) >= 1, "passes")
        require(
            abs(
                page.get("qbd_replica_scrub_last_completed_timestamp_seconds", replica=name)
                - time.time()
            )
            < 300,
            "when",
        )


def leaks_nothing(e):
    scrapes = 200
    for _ in range(50):
        e.request()
    before = e.resources()
    for _ in range(scrapes):
        e.request()
    after = wait_until(
        "threads end",
        lambda: (lambda r: r if r[1] <= before[1] and r[2] <= before[2] + 1 else None)(
            e.resources()
        ),
        15,
        0.1,
    )
    say(
        f"{scrapes} scrapes: memory {before[0] // 1024} to {after[0] // 1024} KiB, descriptors "
        f"{before[1]} to {after[1]}"
    )
    if SCALE == 1:  # a sanitizer keeps what is freed for a while
        grown = after[0] - before[0]
        require(grown < scrapes * 8192, f"memory grew from {before[0]} to {after[0]}")


def scenario(t):
    c = t.cluster()
    uri = c.small("--nbdservers", 2)
    data = os.urandom(2 * MIB)
    with open(t.path("bulk"), "wb") as f:
        f.write(data)
    run(["nbdcopy", t.path("bulk"), uri])
    load = t.load(uri, "--depth", 2, "--rate", 100, "--offset", 128 * MIB, "--size", 8 * MIB)
    load.wait_progress(20)
    e = Exporter(t, "--dir", c.dir)
    wrong_command_lines(c, e)
    the_server(e)
    all_is_well(c, e, load)
    leaks_nothing(e)
    killed(c, e)
    frozen(t, c)
    address_book_breaks(t, c)
    wiped_and_rebuilt(t, c, e)
    load.finish()
    rotten(c, e, data)
    c.qbd("stop")
    page = e.page()
    require(
        page.get("qbd_health") == 2
        and page.get("qbd_problem", code="no_answer") == 2
        and page.get("qbd_volume_size_bytes") is None,
        "nobody is there",
    )
    require(
        sum(page.all("qbd_frontend_up").values()) == 0
        and page.get("qbd_exporter_scrape_errors") == 6,
        "nobody answers",
    )
    e.end(signal.SIGTERM)


main(scenario)
