#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Nomad runs the controller, and creates, expands and deletes a volume through it.

The job and the volume's file are those of the guide, with this test's addresses and paths.
"""
import json
import os
import shutil
import signal
import sys

from csitest import DRIVER_NAME, QBD_CSI, socket_dir
from guide_steps import MANAGERS, blocks, host_with_login, replace
from hosts import loopback_address
from qbdtest import SKIPPED, main, require, run, say, wait_until

GIB = 1 << 30

# The fingerprinters for clouds would try to reach their metadata services.
CONFIG = """
disable_update_check = true
bind_addr = "%(address)s"
advertise {
  http = "%(address)s"
  rpc  = "%(address)s"
  serf = "%(address)s"
}
consul {
  auto_advertise   = false
  server_auto_join = false
  client_auto_join = false
}
client {
  cpu_total_compute = 1000
  options = {
    "driver.allowlist"     = "raw_exec"
    "fingerprint.denylist" = "env_aws,env_gce,env_azure,env_digitalocean,consul,vault"
  }
}
"""


class Nomad:
    """An agent in development mode, which is both server and client."""

    def __init__(self, t, client_config):
        self.t, address = t, loopback_address()
        self.dir = socket_dir(t)
        self.env = os.environ | {"NOMAD_ADDR": f"http://{address}:4646", "TMPDIR": self.dir}
        config = self.write("agent.hcl", CONFIG % {"address": address})
        client = self.write("client.hcl", client_config)
        with open(t.path("nomad.log"), "w") as log:
            argv = ["nomad", "agent", "-dev", "-log-level=info"]
            argv += [f"-config={config}", f"-config={client}"]
            self.agent = t.popen(argv, stdout=log, stderr=log, env=self.env)
        t.on_failure.append(self.show_logs)
        self.wait("Nomad is ready", "node status -json", lambda r: r and r[0]["Status"] == "ready")

    def write(self, name, text):
        with open(self.t.path(name), "w") as f:
            f.write(text)
        return self.t.path(name)

    def run(self, *args, **kw):
        return run(["nomad", *args], env=self.env, **kw)

    def wait(self, what, command, condition):
        def check():
            require(self.agent.poll() is None, "the agent has ended")
            r = self.run(*command.split(), check=False)
            return r.returncode == 0 and condition(json.loads(r.stdout))

        wait_until(what, check, 120, 0.5)
        say(what)

    def show_logs(self):
        script = f"tail -n 30 {self.t.path('nomad.log')} {self.dir}/*/*/alloc/logs/*.std*"
        print(run(["sh", "-c", script], check=False).stdout, flush=True)

    def stop(self):
        """A task runs in its own session. Only the agent can end it, and remove its mounts."""
        self.agent.send_signal(signal.SIGINT)
        self.agent.wait(120)


def use_volume(nomad, host, text):
    def volumes():
        return [
            (v["name"][:3], v["size_bytes"], len(v["disks"])) for v in host.json("volume", "list")
        ]

    nomad.run("volume", "create", nomad.write("db.hcl", text))
    require(volumes() == [("db-", 10 * GIB, 1)], f"qbd has {volumes()}")
    status = json.loads(nomad.run("volume", "status", "-type=csi", "-json", "db").stdout)
    expected = DRIVER_NAME, host.json("volume", "list")[0]["id"], 10 * GIB
    require((status["Provider"], status["ExternalID"], status["Capacity"]) == expected, status)
    say("Nomad has created the volume")
    nomad.run("volume", "create", nomad.write("db.hcl", replace(text, "10GiB", "12GiB")))
    require(volumes() == [("db-", 12 * GIB, 1)], f"qbd has {volumes()}")
    say("Nomad has expanded the volume")
    nomad.run("volume", "delete", "db")
    wait_until("qbd has no volume", lambda: not volumes(), pause=0.2)
    say("Nomad has deleted the volume")


def scenario(t):
    client, job, volume, node_job, user_job = blocks("Use Nomad", "hcl")
    host, manager = host_with_login(t)
    job = replace(job, "/usr/bin/qbd-csi", os.path.abspath(QBD_CSI))
    job = replace(job, "/etc/qbd/csi", t.path("qbd-login"))
    job = replace(job, ",".join(MANAGERS), manager)
    nomad = Nomad(t, client)
    try:
        nomad.run("job", "validate", nomad.write("node.hcl", node_job))
        nomad.run("job", "validate", nomad.write("user.hcl", user_job))
        nomad.run("job", "run", "-detach", nomad.write("controller.hcl", job))
        nomad.wait(
            "the controller is healthy",
            "plugin status -type=csi -json qbd",
            lambda plugin: plugin["ControllersHealthy"] == 1,
        )
        use_volume(nomad, host, replace(volume, 'replicas = "3"', 'replicas = "1"'))
    finally:
        nomad.stop()


if not shutil.which("nomad"):
    print("SKIP: nomad is not on the PATH; see tools/install-conda nomad=1.11")
    sys.exit(SKIPPED)
if os.geteuid() != 0:
    print("SKIP: a Nomad client needs root")
    sys.exit(SKIPPED)
main(scenario)
