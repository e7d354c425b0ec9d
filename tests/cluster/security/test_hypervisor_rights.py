#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Several hosts join with one token, and a client host gets the right to manage volumes."""
import filecmp
import os
from concurrent.futures import ThreadPoolExecutor

from hosts import Api, Host, refused
from qbdtest import main, require, run, say


def share_a_token(t, a):
    refused(a.qbd("cluster", "token", "--uses", 33, check=False), "1 to 32 hosts")
    refused(a.qbd("cluster", "token", "--uses", 2, "--name", "x", check=False), "without a name")
    token, hosts = a.token("--uses", 2), [Host(t, name) for name in "bcd"]
    with ThreadPoolExecutor() as pool:
        results = list(pool.map(lambda h: h.join(token, h.disk(), check=False), hosts))
    failed = [result for result in results if result.returncode]
    require(len(failed) == 1, f"exactly two of three hosts must join: {results}")
    refused(failed[0], "already used")


def keep_a_removed_host_out(t, a):
    for removed in "first", "second":
        token = a.token("--role", "client", "--uses", 9)
        for name in "first", "second":
            Host(t, f"{removed}-{name}").join(token)
        left = [row["uses_left"] for row in a.json("cluster", "token", "--list")]
        require(7 in left, f"the tokens have {left} uses left")
        a.qbd("host", "remove", f"{removed}-{removed}")
        refused(Host(t, f"{removed}-thief").join(token, check=False), "was removed")


def admit_only_hosts(a, h):
    """Any other element would let the host use the volume after its removal."""
    a.qbd("client", "add", "app", f"{a.dir}-app")
    for element in "plain:0.0.0.0/0", "psk:key", "all", "app", "stranger", "csi:1":
        for command in (
            f"allow own {element}",
            f"set own clients {h.name},{element}",
            f"create new 1M --clients {element}",
            f"clone template@1 new --clients {element}",
        ):
            refused(h.qbd("volume", *command.split(), check=False), f"{element} is not a host")
    path = f"/v1/volumes/{a.json('volume', 'show', 'own')['id']}/attachment"
    Api(a, h).expect(403, "POST", path, {"host": "app"}, "forbidden")
    a.qbd("volume", "allow", "template", "app")
    h.qbd("volume", "set", "template", "clients", f"app,{h.name},a")
    h.qbd("volume", "clone", "template@1", "new")


def manage_volumes(t, a):
    h = Host(t, "hypervisor").shorten_sockets()
    h.join(a.token("--role", "client"))
    refused(h.qbd("volume", "create", "v", "1M", check=False), "manage-volumes hypervisor on")
    refused(h.qbd("host", "manage-volumes", h.name, "on", check=False), "not allowed")
    refused(a.qbd("host", "manage-volumes", "a", "on", check=False), "is a storage host")
    require(a.json("host", "manage-volumes", h.name, "on")["manages_volumes"], "it lacks the right")
    with open(t.path("image"), "wb") as f:
        f.write(os.urandom(1 << 20))
    for host, volume in (h, "own"), (a, "template"), (a, "other"):
        host.qbd("volume", "import", t.path("image"), volume)
    a.attach_socket("other")
    for command in (
        "snapshot create template@1",
        "volume clone template@1 clone",
        "volume resize clone 2M",
        "volume rename clone vm",
        "volume flatten vm",
        "volume rollback template@1 --yes",
        "volume delete own --yes",
        "volume undelete own",
        f"volume export other {t.path('exported')}",
    ):
        h.qbd(*command.split())
    require(filecmp.cmp(t.path("image"), t.path("exported"), False), "the export differs")
    for arguments in ["template@1"], ["other", "--force"], ["vm", "--shared"]:
        run(["qemu-img", "compare", t.path("image"), h.attach_socket(*arguments)])
    refused(h.qbd("volume", "set", "own", "csi", "on", check=False), "CSI driver")
    admit_only_hosts(a, h)

    a.qbd("host", "manage-volumes", h.name, "off")
    refused(h.qbd("volume", "delete", "own", "--yes", check=False), "not allowed")
    h.qbd("detach", "other")

    a.qbd("host", "manage-volumes", h.name, "on")
    reinstalled = Host(t, "reinstalled")
    reinstalled.name = h.name
    reinstalled.join(a.token("--role", "client", "--name", h.name))
    refused(reinstalled.qbd("volume", "create", "v", "1M", check=False), "not allowed")


def scenario(t):
    a = Host(t, "a").shorten_sockets()
    a.init(clients="")
    for step in share_a_token, keep_a_removed_host_out, manage_volumes:
        say(step.__name__.replace("_", " "))
        step(t, a)


main(scenario)
