# SPDX-License-Identifier: Apache-2.0
"""Test helpers: the steps of the guide for Pacemaker, and its nodes in namespaces."""
import os
import shutil
import subprocess
import sys
from pathlib import Path
from xml.etree import ElementTree

from guide import guide
from qbdtest import SKIPPED, require, run, wait_until

PRIVATE = "/run /var/log /etc/corosync /var/lib/corosync /var/lib/pacemaker /usr/local/bin".split()
# Corosync must change nothing outside its namespaces.
CONFINED = "system {\nsched_rr: no\nmove_to_root_cgroup: no\n}\n"
CONFINED += "resources {\nwatchdog_device: off\n}\n"
# crmadmin never returns if the node that it asks has just failed.
IS_IDLE = "timeout 20 sh -c 'crmadmin --status $(crmadmin -qD)' 2>&1 | grep S_IDLE"


def need(*programs):
    for program in programs:
        if not shutil.which(program) or os.geteuid() != 0:
            print(f"SKIP: this test needs root and {program}; run tools/install-packages nightly")
            sys.exit(SKIPPED)


def steps(heading):
    return guide("services", heading)


def replace(text, old, new):
    require(old in text, f"the guide no longer has '{old}' in: {text}")
    return text.replace(old, new)


def corosync_configuration(token_ms):
    """Returns the guide's command that writes the file."""
    script = replace(steps("Set up Pacemaker")[0], "token: 5000", f"token: {token_ms}")
    return script[script.index("cat >") :]


class Status:
    """The output of `crm_mon --output-as xml`."""

    def __init__(self, text):
        self.xml = ElementTree.fromstring(text[text.index("<pacemaker-result") :])
        # A node that runs only corosync is listed as online and pending.
        nodes = self.xml.findall("nodes/node[@online='true'][@pending='false']")
        self.online = {node.get("name") for node in nodes}
        self.failures = [f.attrib for f in self.xml.findall("failures/failure")]

    def host_of(self, group):
        """Returns the one host that runs all members of the group, or None."""
        hosts = set()
        for member in self.xml.findall(f"resources/group[@id='{group}']/resource"):
            is_well = member.get("role") == "Started" and member.get("failed") == "false"
            if not is_well or member.get("pending"):
                return None
            hosts |= {node.get("name") for node in member.findall("node")}
        return hosts.pop() if len(hosts) == 1 else None


class Node:
    """The processes and private directories of a node. Its network namespace outlives a crash."""

    def __init__(self, t, name, network, key, token_ms):
        """`network` is the prefix of a command that enters that namespace."""
        self.test, self.name, self.network, self.key = t, name, network, key
        self.token_ms, self.environment, self.pid = token_ms, {}, None
        self.dir = Path(t.path(f"{name}-node"))
        (self.dir / "pacemaker").mkdir(parents=True)

    def boot(self):
        """Starts corosync."""
        unshare = ["unshare", "--mount", "--uts", "--ipc", "--pid", "--fork", "--kill-child"]
        init = ["--mount-proc", "bash", "-c", "while :; do sleep 1000 & wait; done"]
        self.process = self.test.popen([*self.network, *unshare, *init], stderr=subprocess.DEVNULL)
        children = Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children")
        self.pid = wait_until("the namespaces exist", children.read_text).strip()
        # Until bash runs, the mounts could still reach this machine.
        wait_until("init runs", lambda: Path(f"/proc/{self.pid}/comm").read_text() == "bash\n")

        self.sh(
            f"""hostname {self.name}
            for path in {' '.join(PRIVATE)} /dev/shm; do mount -t tmpfs none $path; done
            echo {self.key} >/etc/corosync/authkey
            {corosync_configuration(self.token_ms)}
            echo '{CONFINED}' >>/etc/corosync/corosync.conf"""
        )
        self.start("corosync -f")
        wait_until("corosync runs", lambda: self.succeeds("corosync-cfgtool -s"), pause=0.2)

    def argv(self, script):
        return ["nsenter", "--target", self.pid, "--all", "bash", "-ec", script]

    def sh(self, script, timeout=600, **kw):
        return run(self.argv(script), timeout, env=os.environ | self.environment, **kw)

    def succeeds(self, script):
        return self.sh(script, check=False).returncode == 0

    def start(self, command):
        self.sh(f"setsid {command} >>{self.dir}/log 2>&1 &")

    def crash(self):
        os.kill(int(self.pid), 9)
        self.process.wait()

    def show_log(self):
        notable = f"grep -hE 'notice|warning|error|crit|WARN|ERROR' {self.dir}/*log | tail -n 60"
        print(f"--- Pacemaker on {self.name}\n{run(['sh', '-c', notable]).stdout}", flush=True)
