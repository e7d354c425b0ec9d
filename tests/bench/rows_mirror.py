# SPDX-License-Identifier: Apache-2.0
"""The row of tests/bench/compare that measures a mirror between two clusters."""
import asyncio
import contextlib
import json
import statistics
import threading
import time

from loads import FIGURES, WRITER, Line, seconds
from rows_costs import cost, overwrite
from systems import MIB, START_S

EVERY_S = 5


class Link:
    """A TCP proxy that delays all bytes. It adds a round trip, but no loss and no slow start."""

    def __init__(self, target):
        self.target, self.round_trip_s = target.rsplit(":", 1), 0
        self.loop = asyncio.new_event_loop()
        server = self.loop.run_until_complete(asyncio.start_server(self.serve, "127.0.0.1", 0))
        self.address = "%s:%d" % server.sockets[0].getsockname()
        threading.Thread(target=self.loop.run_forever, daemon=True).start()

    async def relay(self, reader, writer):
        with contextlib.suppress(ConnectionError):
            while data := await reader.read(MIB):
                self.loop.call_later(self.round_trip_s / 2, writer.write, data)
        self.loop.call_later(self.round_trip_s / 2, writer.close)

    async def serve(self, reader, writer):
        await asyncio.sleep(self.round_trip_s)  # The handshake of TCP.
        far_reader, far_writer = await asyncio.open_connection(*self.target)
        await asyncio.gather(self.relay(reader, far_writer), self.relay(far_reader, writer))


def lag_s(site):
    return json.loads(site.qbd("mirror", "list", "--json"))[0]["lag_seconds"]


def run_round(site, every):
    """The command begins a round at once. A new record has no lag until that round has ended."""
    site.qbd("mirror", "add", "main", "--from", "a", "--every", every)
    end = time.monotonic() + START_S
    while lag_s(site) is None:
        if time.monotonic() > end:
            raise SystemExit(f"the round does not end: {site.qbd('mirror', 'list')}")
        time.sleep(0.2)


@contextlib.contextmanager
def sampling(samples, measure):
    def repeat():
        samples.append(measure())
        while not ended.wait(0.5):
            samples.append(measure())

    ended, thread = threading.Event(), threading.Thread(target=repeat)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()


def mirror(run, stack):
    a, b, size_mib = run.new_cluster(stack), run.new_cluster(stack), run.main_mib // 2
    run.fill(a, main=a.create("main", size_mib), plain=a.create("plain", size_mib))
    token = a.qbd("cluster", "token", "--role", "site", "--name", "b")
    link = Link(json.loads(b.qbd("site", "add", "a", token, "--json"))["addresses"][0])
    b.qbd("site", "add", "a", token, link.address)
    a.qbd("mirror", "add", "main", "--to", "b")
    busy_ms, lags = [], {"main": [], "plain": []}

    def command_ms():
        return 1000 * seconds(a.qbd, "volume", "show", "plain")

    def transfer(round_trip_s):
        overwrite(a, "main", "1M", size_mib * MIB)
        a.settle()
        link.round_trip_s = round_trip_s
        with sampling(busy_ms, command_ms):
            took_s = seconds(run_round, b, "1h")
        b.qbd("mirror", "remove", "main")
        return size_mib / took_s

    def write(volume):
        with sampling(lags[volume], lambda: lag_s(b)):
            until, rates = time.monotonic() + (0 if run.args.smoke else 3 * EVERY_S), []
            while not rates or time.monotonic() < until:
                rates.append(run.load(a, [WRITER._replace(volume=volume)])[0]["iops"])
        time.sleep(EVERY_S if volume == "main" else 0)  # The last round must not slow the other.
        b.settle()
        return statistics.mean(rates)

    transfer(0)
    yield cost(run, "a round trip of 50 ms: a mirror's round, MiB/s", transfer, 0.05, 0)
    yield Line(FIGURES, "a command during a round, ms", {"qbd": busy_ms})
    yield Line(FIGURES, "a command without a round, ms", {"qbd": [command_ms() for _ in range(9)]})
    link.round_trip_s = 0
    run_round(b, f"{EVERY_S}s")
    title = f"a round every {EVERY_S} s: writes, QD1, per second"
    yield cost(run, title, write, "main", "plain")
    yield Line(FIGURES, "the longest lag meanwhile, s", {"qbd": [max(lags["main"])]})
