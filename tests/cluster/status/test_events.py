#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""What a viewer sees of a cluster that works, loses a disk, heals and gets another leader."""
from qbdtest import MIB, main, require, say, wait_until
from sessions import Browser, add_user

PASSWORD = "correct horse"
VOLUMES = 12


def wait_event(c, code, text="", after=0):
    def find():
        events = c.json("events", "--limit", 500)[after:]
        return [e for e in events if e["code"] == code and text in e["message"]]

    return wait_until(code, find, 90, 0.3)


def names(viewer, query):
    response, volumes = viewer.call("GET", "/v1/volumes?" + query)
    return [v["name"] for v in volumes], int(response.getheader("X-Total-Count"))


def load(t, c, viewer, path):
    writer = t.load(c.uri, "--rate", 400, "--size", 8 * MIB)
    writer.wait_progress(10)

    def traced():
        volumes = viewer.expect(200, "GET", f"{path}/trace?seconds=1")["volumes"]
        return volumes and all(r["disk_us"] for r in volumes[0]["replicas"]) and volumes[0]

    def charted():
        samples = viewer.expect(200, "GET", "/v1/history")["samples"]
        return [s for s in samples if s["write_iops"] and s["read_iops"]]

    trace = wait_until("a write is traced", traced, 90)
    require(len(trace["replicas"]) == 3 and trace["quorum_us"] > 0, trace)
    sample = wait_until("the load is charted", charted, 90, 0.3)[-1]
    require(sample["write_latency_us"] and sample["write_bytes_per_second"], sample)
    writer.finish()


def backups(t, c, viewer, path):
    require(viewer.expect(200, "GET", f"{path}/backups") == {"target": None, "backups": []}, "none")
    c.tool("schedule", "set", "vol0", "--every", "1d", "--keep", 1, "--backup", t.path("backups"))
    found = wait_until(
        "a backup", lambda: viewer.expect(200, "GET", f"{path}/backups")["backups"], 90, 0.3
    )
    require([b["volume"] for b in found] == ["vol0"], found)
    require(len(viewer.expect(200, "GET", "/v1/schedules?volume_id=" + path[12:])) == 1, "schedule")
    c.tool("schedule", "set", "v-00", "--every", "1d", "--keep", 1, "--backup", "/proc/backups")
    failed = wait_event(c, "schedule_failed", "v-00")[0]
    require(failed["volume_id"] == c.status("v-00")["id"] and not failed["actor"], failed)
    c.tool("schedule", "delete", "v-00")


def scenario(t):
    c = t.cluster()
    c.small("--replicas", 4, "--managers", 2, "--size", "16M")
    c.set("rebalance", "off")
    for i in range(VOLUMES - 1):
        c.tool("volume", "create", f"v-{i:02}", "1M")
    add_user(c, "bob", PASSWORD, "--read-only")
    page = c.json("status")["page"]
    viewer = Browser(page).log_in("bob", PASSWORD)
    path, victim = f"/v1/volumes/{c.status()['id']}", c.status()["disks"][0]
    require(names(viewer, "search=V-0&offset=8&limit=5") == (["v-08", "v-09"], 10), "the search")
    load(t, c, viewer, path)
    backups(t, c, viewer, path)

    c.kill(victim)
    status = viewer.expect(200, "GET", "/v1/status")
    require(status["disks"]["up"] == 3 and status["volumes"]["degraded"], status)
    affected = names(viewer, f"disk={victim}")
    require(set(affected[0]) <= set(names(viewer, "health=degraded")[0]), "the degraded volumes")
    wait_event(c, "disk_down", victim)
    wait_event(c, "volumes_degraded")

    say("another manager continues the log")
    old, before = c.leader(), c.json("events", "--limit", 500)
    capacity = viewer.expect(200, "GET", "/v1/history")["capacity"]
    require(capacity["growth_bytes_per_day"] is None and capacity["full_at"] is None, capacity)
    c.tool("volume", "resize", "v-01", "2M")
    c.kill(old)
    wait_event(c, "manager_down", old)
    after = c.json("events", "--limit", 500)
    require(after[: len(before)] == before, "the log has changed")
    own = [e for v in c.json("volume", "list") for e in c.json("events", v["name"])]
    health = {e["sequence"]: e["message"] for e in own if e["code"] == "volume_health"}
    require("volume vol0 is degraded" in health.values(), own)
    routine = {e["sequence"] for e in own if e["code"].startswith("backup_job_")}
    require(routine, "the backups of the schedule have no events")
    numbers = [n for n in range(1, after[-1]["sequence"] + 1) if n not in {*health, *routine}]
    require([e["sequence"] for e in after] == numbers, after)
    require("changed volume v-01: size 2 MiB" in c.tool("events", "v-01").stdout, after)
    require(c.leader() in wait_event(c, "leader_changed")[-1]["message"], after)
    c.restart(old)
    wait_until(
        "the former leader forwards from its former port",
        lambda: viewer.call("GET", "/v1/status")[0].status == 401,
    )
    history = viewer.log_in("bob", PASSWORD).expect(200, "GET", "/v1/history")
    require(history["capacity"]["samples"][0] == capacity["samples"][0], history["capacity"])

    c.set("heal-after", "1s")
    for code in "manager_up", "healing_began", "healing_ended", "volumes_healthy":
        wait_event(c, code, after=len(after))
    require(len(wait_event(c, "disk_down", victim)) == 1, "it is repeated")
    c.restart(victim)
    wait_event(c, "disk_up", victim)
    print(c.tool("events").stdout)


main(scenario)
