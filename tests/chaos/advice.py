# SPDX-License-Identifier: Apache-2.0
"""The check that the advice suffices: an operator who does only what qbd says."""
import re
import time

from lab import note
from watcher import text_of

# These commands give up data, which the faults of this test never make necessary.
FORBIDDEN = re.compile(r"qbd (recover|volume (delete|set)|host remove|cluster (rebuild-|recover-))")
PLACEHOLDER = re.compile(r"\b[A-Z]{3,}\b")
REPEAT_S = 5
PATIENCE_S = 120


class Operator:
    def __init__(self, lab, watcher):
        self.lab, self.watcher, self.began = lab, watcher, 0
        self.jobs = {}  # Work runs in threads, because one repair may have to wait for another.

    def start(self, key, function, *args):
        if key not in self.busy():
            self.jobs[key] = self.lab.spawn(function, *args)

    def busy(self):
        return [key for key, thread in self.jobs.items() if thread.is_alive()]

    def end_fault(self, fault, reason):
        def end():
            if fault in self.lab.faults:
                note(f"END {fault}: {reason}")
                fault.end()
                self.lab.faults.remove(fault)

        self.start(f"ending {fault}", end)

    def applies(self, sentence, words):
        if sentence.startswith("If it stays"):
            return not self.lab.faults and time.monotonic() > self.began + PATIENCE_S
        if sentence.startswith("If you have removed the cause"):
            return not any(fault.must_show for fault in list(self.lab.faults))
        return (
            not re.match("If |Otherwise |Afterward|`", sentence) or words[-1] in self.lab.lost_disks
        )

    def commands(self, problem):
        """Yields the complete commands whose condition holds, each with the host that runs it."""
        for sentence in re.sub(r" --root [^ `]+", "", problem["advice"]).split(". "):
            named = [host for host in self.lab.hosts if re.search(f"[Oo]n {host.name}", sentence)]
            for command in re.findall(r"`(qbd [^`]*)`", sentence):
                if FORBIDDEN.match(command) or PLACEHOLDER.search(command):
                    continue
                words = command.split()[1:]
                if self.applies(sentence, words):
                    yield (named or [self.lab.desk])[0], words

    def run_command(self, host, words):
        if host.command(*words).returncode:
            time.sleep(REPEAT_S)

    def remove_causes(self, problem):
        causes = [fault for fault in list(self.lab.faults) if fault.is_pointed_at(problem)]
        for fault in causes:
            self.end_fault(fault, f"{problem['code']} {text_of(problem)}")
        return causes

    def read_complaints(self):
        for host in self.lab.hosts:
            while host.complaints:
                problem = {"code": "command", "subject": host.name, "message": "it has failed"}
                self.remove_causes(problem | {"advice": host.complaints.pop()})

    # EXEMPT(operator_decides)
    def follow(self, problem):
        if not self.remove_causes(problem):
            for host, words in self.commands(problem):
                self.start(f"{host.name}: {' '.join(words)}", self.run_command, host, words)

    def heal(self):
        """Follows the advice until the health is ok, all work is done, and all clients write."""
        seen_at, acked = time.monotonic(), [client.acked for client in self.lab.clients]
        self.began, was_done = seen_at, False

        def is_healthy():
            nonlocal seen_at, was_done
            if self.watcher.asked_at < seen_at:
                return False
            seen_at, status = time.monotonic(), self.watcher.status
            if was_done and status["health"] == "ok":
                return True
            for problem in status["problems"]:
                self.follow(problem)
            self.read_complaints()
            was_done = (
                not self.busy()
                and not any(fault.must_show for fault in list(self.lab.faults))
                and all(c.acked > n and c.served_s() for c, n in zip(self.lab.clients, acked))
            )
            return False

        self.lab.wait("the advice makes the cluster healthy", is_healthy, 150)
