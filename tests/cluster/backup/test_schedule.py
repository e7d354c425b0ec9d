#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Schedules and backup jobs with real managers and children.

tests/unit/manager/test_schedule.c covers the rules of time and retention.
"""
import json
import os
import signal

from qbdtest import main, require, say, wait_until


def start_job(c, **request):
    status, text = c.call("POST", "/v1/backup-jobs", request)
    require(status == 202, text)
    return f"/v1/backup-jobs/{json.loads(text)['id']}"


def wait_job(c, path, condition=lambda job: job["ended_at"]):
    def poll():
        status, text = c.call("GET", path)
        require(status == 200, text)
        return condition(job := json.loads(text)) and job

    return wait_until(f"progress of {path}", poll, 120, 0.1)


def run_job(c, **request):
    job = wait_job(c, start_job(c, **request))
    require(job["state"] == "done", job)
    return job["result"]


def children(pid):
    with open(f"/proc/{pid}/task/{pid}/children") as f:
        return f.read().split()


def has_ended(pid):
    try:
        with open(f"/proc/{pid}/stat") as f:
            return f.read().rsplit(")", 1)[1].split()[0] == "Z"
    except (FileNotFoundError, ProcessLookupError):
        return True


def replace_leader(c, child=None):
    old = c.leader()
    c.kill(old)
    if child and not has_ended(child):
        os.kill(child, signal.SIGKILL)
    wait_until("another manager leads", lambda: c.leader() != old, 60, 0.1)
    c.restart(old)


def jobs(t, c, where):
    backup = start_job(c, action="create", backup="db@mine", **where)
    require(wait_job(c, backup)["state"] == "done", "the backup has failed")
    os.remove(f"{where['target']}/qbd-backup.json")
    run_job(c, action="verify", **where)
    for change, advice in (
        ({"target": t.path("no/such")}, "mount or create it"),
        ({"key_file": t.path("no-key")}, "copy it to the host"),
        ({"target": "s3://bucket"}, "/etc/qbd/backup.env"),
        ({"backup": "--help"}, "qbd backup create"),
    ):
        job = wait_job(c, start_job(c, **{"action": "create", "backup": "db", **where, **change}))
        require(job["state"] == "failed" and advice in job["error"], job)

    say("a job can be canceled, and a child ends with its manager")
    slow = {"action": "verify", "rate_bytes": 4096, **where}
    path = start_job(c, **slow)
    wait_job(c, path, lambda job: job["total_bytes"])
    c.call("DELETE", path)
    require(wait_job(c, path)["state"] == "canceled", "the job was not canceled")
    path = start_job(c, **slow)
    wait_job(c, path, lambda job: job["total_bytes"])
    (child,) = children(c.pid(c.leader()))
    replace_leader(c)
    wait_until("the child ends", lambda: has_ended(child), 60)

    say("the next leader continues the job, and knows how the earlier ones have ended")
    require(not wait_job(c, path, lambda job: job["total_bytes"])["ended_at"], "it has ended")
    c.call("DELETE", path)
    require(wait_job(c, path)["state"] == "canceled", "the job was not canceled")
    job = wait_job(c, backup)
    require(job["state"] == "done" and job["result"]["snapshot"] == "mine", job)

    say("a backup that the next leader continues leaves no snapshot of its first run")
    before = {s["name"] for s in c.json("snapshot", "list", "db") if s["state"] == "live"}
    elsewhere = where | {"target": t.path("elsewhere")}
    path = start_job(c, action="create", backup="db", rate_bytes=65536, **elsewhere)
    wait_job(c, path, lambda job: job["total_bytes"])
    (child,) = children(c.pid(c.leader()))
    os.kill(int(child), signal.SIGSTOP)  # A host that dies gives the child no time to clean up.
    replace_leader(c, int(child))
    wait_job(c, path, lambda job: job["total_bytes"])
    c.call("DELETE", path)
    wait_job(c, path)
    after = {s["name"] for s in c.json("snapshot", "list", "db") if s["state"] == "live"}
    require(after == before, after)

    say("a job does not back up another volume that has got the name meanwhile")
    path = start_job(c, action="create", backup="db@mine", rate_bytes=65536, **elsewhere)
    wait_job(c, path, lambda job: job["total_bytes"])
    c.tool("volume", "rename", "db", "db-old")
    c.create("db", "4M")
    replace_leader(c)
    require("another volume" in wait_job(c, path)["error"], "it has taken the new volume")
    c.tool("volume", "delete", "db", "--now", "--yes")
    c.tool("volume", "rename", "db-old", "db")

    say("the events name each job's volume and target, and a late cancel changes nothing")
    require(json.loads(c.call("DELETE", backup)[1])["state"] == "done", "a finished job stopped")
    events = [e for e in c.json("events") if job["id"] in e["message"]]
    require(sorted(e["code"] for e in events) == ["backup_job_done", "backup_job_started"], events)
    for event in events:
        require(f"db@mine to {where['target']}" in event["message"], event)
        require(event["actor"] and event["volume_id"] == c.status("db")["id"], event)
    failures = [e for e in c.json("events") if e["code"] == "backup_job_failed"]
    require(len(failures) == 5, failures)

    request = {"action": "restore", "backup": "db@mine", "name": "db", **where}
    status, text = c.call("POST", "/v1/backup-jobs", request)
    require(status == 409 and "name_taken" in text, text)


def schedule(t, c, where):
    def state():
        return c.json("schedule", "list")[0]

    def snapshots():
        return [s["name"] for s in c.json("snapshot", "list", "db") if s["state"] == "live"]

    def backups():
        return sorted(b["snapshot"] for b in run_job(c, action="list", **where))

    def set_schedule(every):
        options = ["--keep", 2, "--backup", where["target"], "--key-file", where["key_file"]]
        c.tool("schedule", "set", "db", "--every", every, *options)

    set_schedule("1d")
    first = wait_until("the first backup", lambda: state()["last_backup"], 120, 0.1)
    require(c.status("db")["last_backup"]["snapshot"] == first, "the volume lacks its last backup")
    require(f"db@{first}" not in c.tool("events").stdout, "a routine backup has an event")
    c.tool("volume", "clone", f"db@{first}", "clone")
    set_schedule("1s")
    wait_until("retention", lambda: first not in snapshots() + backups(), 120, 0.2)
    set_schedule("1d")

    def run_once_more(last):
        """The age of a snapshot that has its backup is an interval that suffices for a backup."""
        say("retention has skipped a snapshot that a slow backup was reading")
        set_schedule(f"{max(last['snapshot_age_seconds'], 1)}s")
        wait_until("a new snapshot", lambda: state()["last_snapshot"] != last["last_snapshot"])
        set_schedule("1d")

    def has_settled():
        last, kept = state(), sorted(snapshots())
        if len(kept) > 3 and last["last_backup"] == last["last_snapshot"]:
            run_once_more(last)
        return len(kept) == 3 and len(made := backups()) == 3 and made[1:] == kept[1:] and kept

    kept = wait_until("two snapshots and two backups are left", has_settled, 120, 0.2)
    require(kept[2] == "mine", kept)
    run_job(c, action="restore", backup=f"db@{kept[1]}", name="restored", **where)
    for name in "clone", "restored":
        t.compare(c.uri_of(name), "image")

    # Advice: schedule_failed
    say("a failure shows in the status and the metrics, also under the next leader")
    os.rename(where["target"], t.path("away"))
    os.mkdir(where["target"])  # This is what an unmounted file system leaves.
    set_schedule("1s")
    wait_until("the schedule fails", lambda: "mount its" in str(state()["error"]), 120, 0.1)
    set_schedule("1d")
    replace_leader(c)
    problems = json.loads(c.tool("status", "--json").stdout)["problems"]
    require(
        any(p["code"] == "schedule_failed" and p["volumes"] == ["db"] for p in problems), problems
    )
    metrics = c.call("GET", "/metrics")[1].splitlines()
    require([m[-2:] for m in metrics if m.startswith("qbd_schedule_ok{")] == [" 0"], "no metric")
    os.rename(t.path("away"), where["target"])
    wait_until("it recovers", lambda: set_schedule("1d") or state()["state"] == "ok", 120, 0.5)
    require("schedule_failed" not in c.tool("status", "--json").stdout, "the problem stays")

    say("a second schedule needs a name, and leaves the first one alone")
    hourly = ["schedule", "set", "db", "--every", "1h", "--at", "00:15", "--keep", 1]
    require("ends its backups" in c.tool(*hourly, check=False).stderr, "the backups have ended")
    same_target = "--backup", where["target"], "--key-file", where["key_file"]
    question = c.tool(*hourly, *same_target, check=False).stderr
    require("only 1 instead of 2 backups" in question, "a lower --keep has deleted backups")
    require(c.json(*hourly, "--name", "hourly")["next_at"].endswith(":15:00Z"), "the time is wrong")
    listed = [(s["name"], s["keep_backups"]) for s in c.json("schedule", "list")]
    require(listed == [("default", 2), ("hourly", None)], listed)
    c.tool("schedule", "delete", "db", "--name", "hourly")

    c.tool("schedule", "set", "restored", "--every", "1h", "--keep", 1)
    c.tool("schedule", "delete", "db")
    require(len(snapshots()) >= 3, "the snapshots went with the schedule")
    c.tool("volume", "delete", "restored", "--yes")
    require(c.json("schedule", "list") == [], "a schedule is left")


def scenario(t):
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        del os.environ[name]
    c = t.cluster()
    t.write_random(c.small("--managers", 2, "--volume", "db", "--no-polling"), "image", 8)
    with open(t.path("key"), "w", opener=lambda path, flags: os.open(path, flags, 0o600)) as f:
        f.write(os.urandom(32).hex())
    where = {"target": t.path("backups"), "key_file": t.path("key")}
    c.tool("snapshot", "create", "db@mine")
    jobs(t, c, where)
    schedule(t, c, where)


main(scenario)
