# SPDX-License-Identifier: Apache-2.0
"""The check that the status agrees with what the clients see, in both directions."""
import json
import time

from lab import note
from qbdtest import require, run

PROMISE_S = 10  # See docs/reference/health.md.
# A contradiction must be in this many statuses in a row. Unlike a time, a count does not run out
# while the machine stalls.
REPEATS = 10


def text_of(problem):
    return f"{problem['subject']}: {problem['message']}. {problem['advice']}"


class Watcher:
    def __init__(self, lab):
        self.lab, self.repeats = lab, {}
        self.status, self.asked_at = {"health": None, "problems": []}, 0
        self.n_statuses = self.n_outages = 0
        lab.spawn(self.run)

    def unreported_outages(self, problems):
        """A front end that is out of reach cannot report its clients, so a warning suffices."""
        for client in self.lab.clients:
            host = client.host
            if client.waited_s() < PROMISE_S:
                continue
            self.n_outages += 1
            # EXEMPT(status_delay)
            is_hidden = any(fault.hides(host) for fault in list(self.lab.faults))
            if not any(
                p["level"] == "error" or (is_hidden and host.name in text_of(p)) for p in problems
            ):
                yield f"the client of {client.volume} waits at {host.name}, and no error says so"

    def false_alarms(self, problems):
        served = {c.volume for c in self.lab.clients if c.served_s() > PROMISE_S}
        overwriting = {c.volume for c in self.lab.clients if c.only_overwrites}
        for p in problems:
            # EXEMPT(status_delay)
            if p["level"] != "error" or (self.lab.is_copying and p["code"].startswith("requests_")):
                continue
            # EXEMPT(full_disk)
            unaffected = overwriting if p["code"] == "no_space" else set()
            if (served - unaffected).intersection(p["volumes"]) or (
                not p["volumes"] and len(served) == len(self.lab.clients)
            ):
                yield f"it has the error {p['code']} for volumes whose clients are served"

    def take(self, status):
        def summary(s):
            return sorted({f"{p['code']} {p['subject']}".strip() for p in s["problems"]})

        if summary(status) != summary(self.status):
            note(f"status: {status['health']}: {', '.join(summary(status))}")
            with open(self.lab.t.path("statuses"), "a") as f:
                print(time.strftime("%T", time.gmtime()), json.dumps(status), file=f)
        self.status = status
        self.n_statuses += 1
        problems = status["problems"]
        return {*self.unreported_outages(problems), *self.false_alarms(problems)}

    def run(self):
        while True:
            began = time.monotonic()
            # Without a leader, the command gives all daemons 1.5 s, even if it gets no CPU time.
            result = run(["nice", "-n-10", *self.lab.desk.argv("status", "--json")], check=False)
            if result.stdout:
                found, self.asked_at = self.take(json.loads(result.stdout)), began
            else:
                note(result.stderr.strip())
                found = {"the command fails"}
            self.repeats = {text: self.repeats.get(text, 0) + 1 for text in found}
            for text, count in self.repeats.items():
                # EXEMPT(status_delay)
                require(count < REPEATS, f"wrong status: {text}")
            time.sleep(1)
