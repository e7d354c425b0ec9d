#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Tests qbd metrics with real daemons.

It checks the metrics of a healthy cluster, and of replicas that are killed, frozen, wiped, rebuilt
or corrupted. Every page must be valid, and no daemon may block the command.
"""
import os
import re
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
    def __init__(self, *args):
        self.argv = [QBD, "metrics", *args]

    def page(self):
        times = []
        while len(times) < TRIES:
            began = time.monotonic()
            text = run(self.argv).stdout
            times.append(time.monotonic() - began)
            if times[-1] < LIMIT:
                return Page(text)
        raise Failure(f"a page takes {min(times):.1f} s or more")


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
            "qbd_frontend_requests_total",
            "qbd_frontend_volume_entries_total",
        }
        <= rose,
        f"rose: {rose}",
    )

    def manager_has_the_same_series():
        served = Page(c.call("GET", "/metrics")[1])
        require(set(served.series) == set(e.page().series), "qbd metrics has other series")

    eventually(manager_has_the_same_series)
    reader, writer = os.pipe()
    os.close(reader)
    with open(writer, "w") as nobody_reads, open("/dev/full", "w") as full:
        for out, says in (
            (nobody_reads, ""),
            (full, "qbd metrics: cannot write the metrics: No space left on device\n"),
        ):
            r = subprocess.run(
                [QBD, "metrics", "--dir", c.dir],
                stdout=out,
                stderr=subprocess.PIPE,
                text=True,
                check=False,
            )
            require(
                (r.returncode, r.stderr) == (int(bool(says)), says),
                f"qbd metrics into {out.name}: exit status {r.returncode}: {r.stderr}",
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
    more = [
        {"id": str(uuid.uuid4()), "role": "frontend", "name": n, "host": n, "address": address}
        for n, address in frontends.items()
    ]
    return c.copy_root(
        t.path(name), lambda nodes: [n for n in nodes if n["role"] != "manager"] + more
    )


def frozen(t, c):
    """A daemon accepts connections but never answers, and the exporter has no manager.

    Front ends also send slowly, send too much, or refuse connections.
    """
    silent = socket.create_server(("127.0.0.1", 0))
    greeting = bytes.fromhex("1603031000") + bytes(28)  # The start of a long TLS record.
    torments = {
        "trickle": Tormentor([bytes([b]) for b in greeting * 100], 0.1),
        "spew": Tormentor([os.urandom(65536)] * 1000, 0),
        "close": Tormentor([], 0),
    }
    frontends = {name: w.address for name, w in torments.items()}
    frontends.update(mute=f"127.0.0.1:{silent.getsockname()[1]}", absent="127.0.0.1:1")
    c.qbd("pause", "replica-3")
    e = Exporter("--root", copy_root(t, c, "tormented", frontends))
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
    c.qbd("resume", "replica-3")
    c.wait_up_to_date()
    silent.close()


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
    # A scrub reads only the chunks that the map has.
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


def scenario(t):
    c = t.cluster()
    uri = c.small("--nbdservers", 2)
    data = os.urandom(2 * MIB)
    with open(t.path("bulk"), "wb") as f:
        f.write(data)
    run(["nbdcopy", t.path("bulk"), uri])
    load = t.load(uri, "--depth", 2, "--rate", 100, "--offset", 128 * MIB, "--size", 8 * MIB)
    load.wait_progress(20)
    e = Exporter("--dir", c.dir)
    all_is_well(c, e, load)
    killed(c, e)
    frozen(t, c)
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


main(scenario)
