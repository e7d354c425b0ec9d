# SPDX-License-Identifier: Apache-2.0
"""Test helpers: three storage hosts in namespaces, each with Pacemaker and the resource agent."""
import os
from pathlib import Path

from hosts import Host, enter_network, ip, make_host, make_switch
from pacemaker import Node, Status, need, steps
from qbdtest import BIN, eventually, main, wait_until

SOURCE = Path(__file__).resolve().parents[3]
HELPERS = SOURCE / "tests/cluster/services"
AGENT = "/usr/lib/ocf/resource.d/qbd/volume"
KEY = os.urandom(128).hex()
# These mounts add the agents and /dev/qbd without changing this machine.
MOUNTS = f"""
mkdir /run/dev /run/agents /run/agents/qbd /run/agents/test
cp {SOURCE}/tools/packaging/pacemaker/volume /run/agents/qbd
cp {HELPERS}/writer /run/agents/test
cp {HELPERS}/qbd_without_driver /usr/local/bin/qbd
cp -a /usr/lib/ocf/resource.d/* /run/agents
mount --bind /run/agents /usr/lib/ocf/resource.d

mount -t tmpfs none /run/dev
cp -a /dev/null /dev/zero /dev/random /dev/urandom /dev/fd /dev/std* /run/dev
mkdir /run/dev/qbd
mkdir -m 1777 /run/dev/shm
mount --move /run/dev /dev
"""
DIRECTORIES = "/var/lib/pacemaker/{,cib,cores,pengine,blackbox} /var/log/{pacemaker,crmsh}"


class ServiceHost(Host):
    bind_boot_id = ""

    def start_pacemaker(self):
        n = self.node_of_pacemaker
        n.boot()
        n.sh(
            f"""{MOUNTS}
            {self.bind_boot_id}
            mount --bind {n.dir}/pacemaker /var/lib/pacemaker
            mount --bind --mkdir {n.dir} /var/log/pacemaker
            install -d -o hacluster -g haclient {DIRECTORIES}"""
        )
        n.start("pacemakerd")

    def run(self, script, **kw):
        """Runs a script beside Pacemaker."""
        return self.node_of_pacemaker.sh(script, **kw)

    def status(self):
        output = self.run("crm_mon --output-as xml --inactive", check=False).stdout
        return Status(output)

    def cut(self, is_cut=True):
        ip(f"link set {self.port} {'down' if is_cut else 'up'}")

    def crash(self):
        self.kill()
        self.node_of_pacemaker.crash()

    def boot(self):
        wait_until("the daemons have ended", lambda: not any(self.pids()))
        self.bind_boot_id = self.change_boot_id()
        self.qbd("cluster", "start")
        self.start_pacemaker()


def make_hosts(t):
    """Returns the hosts, which have the guide's settings and the volume db."""
    make_switch()
    hosts = []
    for number in 1, 2, 3:

        def create(t, port, address, prefix):
            host = ServiceHost(t, f"host-{number}", address, prefix).shorten_sockets()
            host.port = port
            return host

        host = make_host(t, number, create)
        if hosts:
            host.join(hosts[0].token(), host.disk())
        else:
            host.init(clients="")
        hosts.append(host)

        node = host.node_of_pacemaker = Node(t, host.name, host.prefix, KEY, 5000)
        node.environment = {"QBD_ROOT": host.dir, "QBD_BIN": os.path.abspath(BIN)}
        node.environment["ACKNOWLEDGED"] = t.path("acknowledged")
        t.on_failure.append(node.show_log)
        host.start_pacemaker()

    wait_until("three nodes are online", lambda: len(hosts[0].status().online) == 3, 60, 1)
    hosts[0].run(steps("Set up Pacemaker")[2])
    eventually(lambda: hosts[0].qbd("volume", "create", "db", "256M"))
    wait_until_healthy(hosts[0])
    return hosts


def wait_until_healthy(host):
    def is_healthy():
        return host.qbd("status", "--check", check=False).returncode == 0

    wait_until("qbd is healthy", is_healthy, 60, 1)


def run_test(scenario):
    need("pacemakerd", "crm", "ocf-tester", "jq")
    enter_network()
    main(scenario)
