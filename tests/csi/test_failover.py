#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""The controller fences a dead node and deletes its pods, by the rules of the guide.

Each volume has a real NBD connection with its node's token, which shows whether it was fenced.
The test sets only lower limits for times, which a slow machine cannot break.
"""
import itertools
import signal
import threading
import time

import kube
from csitest import DRIVER_NAME, QBD_CSI, socket_dir
from controller import credentials
from failover_lab import HEARTBEAT_S, PODS, VALUES, WITNESSES, Claim, Cluster, new
from guide_steps import blocks, shell
from qbdtest import main, require, run, say, wait_until

UNREACHABLE = {"key": "node.kubernetes.io/unreachable", "operator": "Exists", "effect": "NoExecute"}
EPHEMERAL = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}
TEMPORARY_VOLUMES = [
    {"emptyDir": {}},
    {"configMap": {"name": "a"}},
    {"secret": {"secretName": "a"}},
    {"projected": {"sources": []}},
    {"downwardAPI": {}},
    {"ephemeral": {"volumeClaimTemplate": {"spec": EPHEMERAL}}},
]
NFS = {"nfs": {"server": "192.0.2.1", "path": "/"}}


def on_fence(c, action, number=1):
    """Lets action(forward) answer the controller's request for a fence with that number."""
    numbers = itertools.count(1)

    def hook(method, path, body, forward):
        return action(forward) if method == "DELETE" and next(numbers) == number else forward()

    c.lab.proxy.hook = hook


def require_delay(c, claim, heartbeats, event):
    """The pod of the workload must move, but only so many heartbeats after event() has begun."""
    began = time.monotonic()
    event()
    c.wait_until_moved(claim.name, claim)
    waited_s = time.monotonic() - began
    require(waited_s >= heartbeats * HEARTBEAT_S, f"the pod was moved after {waited_s:.1f} s")


def movable_pods_move(c):
    node = c.add_node("dead")
    names = "database log common job leaving brief".split()
    claims = {name: Claim(c, name).attach(node) for name in names}
    claims["pending"] = Claim(c, "pending").attach(node, is_published=False)
    elsewhere = Claim(c, "elsewhere").attach(WITNESSES[0])
    c.add_pod("elsewhere", WITNESSES[0], elsewhere)

    pods = [
        c.add_pod("database", node, claims["database"], claims["log"], *TEMPORARY_VOLUMES),
        c.add_pod("first", node, claims["common"], owner="ReplicaSet"),
        c.add_pod("second", node, claims["common"], owner="PostgresCluster"),
        c.add_pod("pending", node, claims["pending"]),
        c.add_pod(
            "brief", node, claims["brief"], tolerations=[UNREACHABLE | {"tolerationSeconds": 300}]
        ),
        c.add_pod("leaving", node, claims["leaving"], tolerations=[UNREACHABLE]),
    ]
    c.k.expect("DELETE", f"{PODS}/leaving")
    c.add_pod(
        "job", node, claims["job"], owner="Job", finalizers=["batch.kubernetes.io/job-tracking"]
    )
    c.add_pod("finished", node, claims["common"], owner=None)
    c.k.expect("PATCH", f"{PODS}/finished/status", {"status": {"phase": "Succeeded"}})

    c.kill(node)
    for pod in pods:
        c.wait_until_moved(pod)
    for claim in claims.values():
        claim.wait_until_released()
    require(c.k.get(f"{PODS}/job")["metadata"]["deletionGracePeriodSeconds"] == 0, "the Job's pod")
    c.require_stays("finished", "elsewhere")
    elsewhere.require_untouched()

    listed = shell(c.t, blocks("Handle a dead node")[0], KUBECONFIG=c.k.kubeconfig, HOME=c.t.dir)
    require("shop/database" in listed.stdout, f"the guide's command prints: {listed.stdout}")


def other_pods_stay(c):
    node = c.add_node("mixed")
    foreign = Claim(c, "foreign", source={"csi": {"driver": "other", "volumeHandle": "1"}})
    stolen = {"accessModes": ["ReadWriteOnce"], "volumeName": "elsewhere"}
    c.k.create(new("PersistentVolumeClaim", "stolen", EPHEMERAL | stolen))
    cases = {
        "bare": ([], {"owner": None}, "has no controller"),
        "daemon": ([], {"owner": "DaemonSet"}, "has no controller"),
        "patient": ([], {"tolerations": [UNREACHABLE]}, "without a time limit"),
        "tolerant": ([], {"tolerations": [{"operator": "Exists"}]}, "without a time limit"),
        "local": ([{"hostPath": {"path": "/srv"}}], {}, "v1, which qbd cannot fence"),
        "nfs": ([NFS], {}, "v1, which qbd cannot fence"),
        "inline": ([{"csi": {"driver": "other"}}], {}, "v1, which qbd cannot fence"),
        "other-driver": ([foreign], {}, "foreign, which is not bound to a qbd volume"),
        "nfs-claim": ([Claim(c, "export", source=NFS)], {}, "export, which is not bound"),
        "thief": ([{"persistentVolumeClaim": {"claimName": "stolen"}}], {}, "is not bound"),
        "odd": ([{"persistentVolumeClaim": {"claimName": "../a b?"}}], {}, "is not bound"),
        "writers": ([Claim(c, "rwx", "ReadWriteMany")], {}, "rwx, which is shared"),
        "readers": ([Claim(c, "rox", "ReadOnlyMany")], {}, "rox, which is shared"),
    }
    claims = {name: Claim(c, name).attach(node) for name in [*cases, "link"]}
    for name, (volumes, fields, _) in cases.items():
        c.add_pod(name, node, claims[name], *volumes, **fields)

    # These two could move, but a chain of claims ties them to the pod "bare".
    c.add_pod("a-distant", node, claims["link"])
    c.add_pod("neighbor", node, claims["link"], claims["bare"])
    unrelated = [
        c.add_pod("stateless", node, *TEMPORARY_VOLUMES),
        c.add_pod("alien", node, foreign),
    ]
    free = Claim(c, "free").attach(node)
    c.add_pod("free", node, free)

    c.kill(node)
    c.wait_until_moved("free", free)
    reasons = {name: case[2] for name, case in cases.items()}
    reasons |= dict.fromkeys(["a-distant", "neighbor"], "shop/bare has no controller")
    for pod, words in reasons.items():
        c.wait_for_event(pod, "FailoverBlocked", words)

    say("a pod moves when its obstacle is gone, and no event is repeated")
    c.k.expect("DELETE", f"{PODS}/bare?gracePeriodSeconds=0")
    c.wait_until_moved("neighbor", claims.pop("bare"), claims.pop("link"))
    c.require_stays(*(cases.keys() - {"bare"}), *unrelated)
    for claim in claims.values():
        claim.require_untouched()
    require(len(c.events("daemon", "FailoverBlocked")) == 1, "an event was repeated")
    require(not any(c.events(pod, "FailoverBlocked") for pod in unrelated), "a needless event")


def forged_host_name_fences_no_other_node(c):
    """The node claims to be the host n2, which has two volumes that its pods also name."""
    own = c.add_workload("liar")
    drivers = [{"name": DRIVER_NAME, "nodeID": "n2"}]
    c.k.create(new("CSINode", "liar", {"drivers": drivers}, "storage.k8s.io/v1"))
    wanted, former = Claim(c, "wanted"), Claim(c, "former").attach("liar", "n2")
    c.lab.csi.unpublish(former.id, "n2")
    for claim in wanted, former:
        claim.attach(WITNESSES[0], "n2")
        c.add_pod(claim.name, "liar", claim)

    c.kill("liar")
    c.wait_until_moved("liar", own)
    for claim in wanted, former:
        c.wait_until_moved(claim.name)
        claim.require_untouched()


def nothing_is_deleted_before_the_fence(c):
    claim = c.add_workload("unfenced")
    refusal = 503, {"error": {"code": "unavailable", "message": "the test refuses the fence"}}
    c.lab.proxy.hook = lambda method, _, __, forward: refusal if method == "DELETE" else forward()
    c.kill("unfenced")
    c.wait_for_event("unfenced", "FailoverBlocked", "the test refuses the fence")
    c.require_stays("unfenced")
    require(c.exists(claim.attachment), "the VolumeAttachment was deleted")

    c.lab.proxy.hook = None
    c.wait_until_moved("unfenced", claim)


def next_controller_finishes_a_move(c):
    """The controller dies after the first of two fences, and the node returns meanwhile."""
    node = c.add_node("returned")
    claims = [Claim(c, f"half-{i}").attach(node) for i in range(2)]
    c.add_pod("returned", node, *claims)
    crashed = threading.Event()

    def crash(forward):
        forward()
        c.controller.kill()
        crashed.set()

    on_fence(c, crash)
    c.kill(node)
    wait_until("the controller has crashed", crashed.is_set, 60)
    c.require_stays("returned")
    c.revive(node)

    # The attacher publishes a volume again if it finds it unpublished.
    (fenced,) = [claim for claim in claims if not c.lab.csi.nodes(claim.id)]
    fenced.publish("n1")

    # A crash at a later step leaves only a VolumeAttachment. Other pods of the node must stay.
    left = Claim(c, "left").attach(node, is_published=False)
    c.k.expect("PATCH", left.attachment, {"metadata": {"labels": {"csi.qbd/failover": "true"}}})
    innocent = Claim(c, "innocent").attach(node)
    c.add_pod("innocent", node, innocent)

    c.controller.start()
    c.wait_until_moved("returned", *claims, left)
    c.require_stays("innocent")
    innocent.require_untouched()


def pod_that_arrives_before_the_fence_moves_too(c):
    claim = c.add_workload("flapping")

    def return_and_add_pods(forward):
        c.revive("flapping")
        c.add_pod("late", "flapping", claim)
        c.add_pod("late-bare", "flapping", claim, owner=None)
        return forward()

    on_fence(c, return_and_add_pods)
    c.kill("flapping")
    c.wait_until_moved("flapping", claim)
    c.wait_until_moved("late")
    c.wait_for_event("late-bare", "FailoverBlocked", "Delete it if it gets I/O errors")
    c.require_stays("late-bare")


def slow_controller_spares_the_successor(c):
    """It stalls after it has read the pods for the last time. Another one moves the pod."""
    claim = c.add_workload("twice")
    stalled, released = threading.Event(), threading.Event()

    def stall(forward):
        c.controller.process.send_signal(signal.SIGSTOP)
        stalled.set()
        released.wait()
        return forward()

    on_fence(c, stall, number=2)
    c.kill("twice")
    wait_until("the controller has stalled", stalled.is_set, 60)
    c.revive("twice")
    second = c.start_controller()
    c.wait_until_moved("twice", claim)
    second.stop()

    c.add_pod("twice", "twice", claim.attach("twice"))
    released.set()
    c.controller.process.send_signal(signal.SIGCONT)
    c.move_another_pod("after-twice")
    c.require_stays("twice")
    claim.require_untouched()


def node_must_be_silent_and_unreachable(c):
    beating, unready = c.add_workload("beating"), c.add_workload("unready")
    c.set_ready("unready", "False")
    c.silence("unready")
    c.move_another_pod("after-unready")

    # Only a slow test could make the first node silent, and that would also silence most others.
    c.set_ready("beating", "Unknown")
    time.sleep(5 * HEARTBEAT_S)
    c.require_stays("beating", "unready")
    for claim in beating, unready:
        claim.require_untouched()
    c.revive("beating")

    say("the time in which the controller does not run is no silence")
    c.controller.process.send_signal(signal.SIGSTOP)
    c.set_ready("unready", "Unknown")
    time.sleep(3 * HEARTBEAT_S)
    require_delay(c, unready, 3, lambda: c.controller.process.send_signal(signal.SIGCONT))


def deleted_node_is_dead(c):
    claim = c.add_workload("terminated")
    c.remove_node("terminated")
    c.wait_until_moved("terminated", claim)

    say("the next controller has never seen the node, and Kubernetes has deleted its pod")
    claim = c.add_workload("unseen")
    c.controller.kill()
    c.remove_node("unseen")
    c.k.expect("DELETE", f"{PODS}/unseen?gracePeriodSeconds=0")
    c.controller.start()
    claim.wait_until_released()


def volumes_without_pods_are_released(c):
    """A shutdown of the node has ended one pod, and an administrator has deleted another one."""
    node = c.add_node("shut-down")
    ended, deleted = (Claim(c, name).attach(node) for name in ("ended", "deleted"))
    c.add_pod("ended", node, ended)
    c.k.expect("PATCH", f"{PODS}/ended/status", {"status": {"phase": "Failed"}})

    # The first is the ephemeral volume of a pod that stays.
    kept = [Claim(c, "scratch-v0").attach(node), Claim(c, "many", "ReadWriteMany").attach(node)]
    c.add_pod("scratch", node, TEMPORARY_VOLUMES[-1])
    kept.append(Claim(c, "idle").attach(WITNESSES[0]))

    c.kill(node)
    for claim in ended, deleted:
        claim.wait_until_released()
    c.move_another_pod("after-shut-down")
    for claim in kept:
        claim.require_untouched()


def outage_of_most_nodes_moves_nothing(c):
    claims = [c.add_workload(f"many-{i}") for i in range(4)]
    names = [claim.name for claim in claims]
    n_events = len(c.events(DRIVER_NAME, "FailoverPaused"))
    c.silence(*names)
    wait_until("it pauses", lambda: len(c.events(DRIVER_NAME, "FailoverPaused")) > n_events, 60)
    for name in names:
        c.kill(name)
    time.sleep(5 * HEARTBEAT_S)
    c.require_stays(*names)

    say("the last nodes get more time to return")
    require_delay(c, claims[0], 4, lambda: [c.revive(name) for name in names[1:]])
    c.require_stays(*names[1:])
    for claim in claims[1:]:
        claim.require_untouched()


def outage_of_the_api_server_is_no_silence(c):
    claim, server = c.add_workload("straggler"), c.k.processes["kube-apiserver"]
    c.set_ready("straggler", "Unknown")
    server.send_signal(signal.SIGSTOP)
    c.silence("straggler")
    time.sleep(7 * HEARTBEAT_S)
    require_delay(c, claim, 12, lambda: server.send_signal(signal.SIGCONT))


def volume_needs_a_majority_elsewhere(c):
    node = c.add_node("storage")
    local, remote = (Claim(c, name, replicas="1") for name in ("on-node", "off-node"))
    homes = [c.lab.volume(claim.id)["members"][0]["host"] for claim in (local, remote)]
    c.add_pod("on-node", node, local.attach(node, homes[0]))
    c.kill(node)
    c.wait_for_event("on-node", "FailoverBlocked", "no majority of its replicas on other hosts")
    local.require_untouched()

    remote.attach(node)
    c.lab.hosts[homes[1]].kill()
    wait_until(
        "the replica is missed", lambda: c.lab.csi.status(remote.id).volume_condition.abnormal
    )
    c.add_pod("off-node", node, remote)
    c.wait_for_event("off-node", "FailoverBlocked", "does not answer; see `qbd status`")
    c.require_stays("on-node", "off-node")

    c.lab.hosts[homes[1]].qbd("cluster", "start")
    c.wait_until_moved("off-node")
    wait_until("the volume is fenced", lambda: not c.lab.csi.nodes(remote.id))


def failover_can_be_turned_off(c):
    for values, expected in ([], True), (["--set=podFailover.enabled=false"], False):
        text = str(kube.render(*VALUES, *values))
        found = [word in text for word in ("--pod-failover", "qbd-csi-failover")]
        require(found == [expected] * 2, f"the option and the rights with {values}: {found}")

    options = [f"--endpoint={socket_dir(c.t)}/csi.sock", "--managers=192.0.2.1:7400"]
    options += [f"--credentials={credentials(c.t, None)}", "--pod-failover"]
    r = run([QBD_CSI, "controller", *options], check=False, env={})
    require(r.returncode == 1 and "works only in Kubernetes" in r.stderr, r)


STEPS = [
    movable_pods_move,
    other_pods_stay,
    forged_host_name_fences_no_other_node,
    nothing_is_deleted_before_the_fence,
    next_controller_finishes_a_move,
    pod_that_arrives_before_the_fence_moves_too,
    slow_controller_spares_the_successor,
    node_must_be_silent_and_unreachable,
    deleted_node_is_dead,
    volumes_without_pods_are_released,
    outage_of_most_nodes_moves_nothing,
    outage_of_the_api_server_is_no_silence,
    volume_needs_a_majority_elsewhere,
    failover_can_be_turned_off,
]


def scenario(t):
    c = Cluster(t)
    for step in STEPS:
        say(step.__name__.replace("_", " "))
        step(c)
        c.clean_up()
    c.controller.stop()


kube.require_programs("helm", "kubectl")
main(scenario)
