/* SPDX-License-Identifier: Apache-2.0 */
/* The card with a volume's schedules and their backups, and the screens of all of them. */
import { get, path } from "./api.js";
import { chooseTarget, deleteBackup, deleteSchedule, deleteTemplate } from "./backup_actions.js";
import { followTemplate, knownPlaces, listBackups, restore } from "./backup_actions.js";
import { restoreLatest, resumeBackups, setSchedule, setTemplate } from "./backup_actions.js";
import { verifyTarget } from "./backup_actions.js";
import { restoreCluster } from "./cluster_restore.js";
import { h } from "./dom.js";
import * as format from "./format.js";
import { JOB_COLUMNS, newestFirst } from "./jobs.js";
import { action, badge, card, empty, list, listCard, muted, notice, prose } from "./parts.js";
import { protectionHeading, rowAction, show, time, volumeLink } from "./parts.js";
import { Source, mayChange, state } from "./state.js";

const BACKUPS_SHOWN = 5;
const LISTING_PAUSE_MS = 2000;
const LISTING_MAX_AGE_MS = format.MINUTE_MS;

function name(backup) {
    const state = backup.archived ? "archived" : "damaged";
    return [backup.name ?? backup.id, backup.damage && [" ", badge(state),
        h("p.remark", backup.damage)]];
}

const CLAIM_COLUMNS = [
    { title: "Namespace", kind: "text", sort: "claim_namespace", cell: (b) => b.claim_namespace },
    { title: "Claim", kind: "text", sort: "claim_name", cell: (b) => b.claim_name },
];

const COLUMNS = [
    { title: "Backup", kind: "text long", sort: "name", cell: name },
    { title: "Data", kind: "number optional", sort: "data_bytes",
        cell: (b) => format.size(b.data_bytes) },
    { title: "Taken", kind: "number", sort: "created_at",
        cell: (b) => b.created_at && time(b.created_at) },
    { title: "Actions", kind: "buttons",
        cell: (b) => b.name && [
            (!b.damage || b.archived) && rowAction("Restore", () => restore(b), b.name),
            rowAction("Delete", () => deleteBackup(b), b.name),
        ] },
];

const COLUMNS_WITH_CLAIMS = [COLUMNS[0], ...CLAIM_COLUMNS, ...COLUMNS.slice(1)];

/* The backups of several volumes at one instant share their id. */
function backupTable(backups, { target, key_file: keyFile, volumes }) {
    const place = { target, key_file: keyFile || undefined };
    const counts = new Map();
    backups.forEach(({ id }) => counts.set(id, (counts.get(id) ?? 0) + 1));
    const rows = backups.map((b) => ({ ...b, place, sharesId: !!volumes || counts.get(b.id) > 1 }));
    const columns = backups.some((b) => b.claim_name) ? COLUMNS_WITH_CLAIMS : COLUMNS;
    return list(columns, rows.reverse(), (b) => `${b.volume_id} ${b.id}`);
}

/* The backups in a target. Reading them is slow and may cost money, so follow() reads them again
 * only if the cluster has worked on the target, or if a command may have done so meanwhile. */
class Listing extends Source {
    #version;
    #listedAt = Date.now();

    constructor(load, version) {
        super(load);
        this.#version = version;
    }

    /* A listing in progress is never interrupted, or that of a busy target might never end. */
    follow(version) {
        const pauseMs = version === this.#version ? LISTING_MAX_AGE_MS : LISTING_PAUSE_MS;
        if (this.isLoading || Date.now() - Math.max(this.#listedAt, this.answeredAt) < pauseMs)
            return this;

        this.#version = version;
        this.#listedAt = Date.now();
        this.refresh();
        return this;
    }
}

/* Returns a text that changes with each backup and each prune. A schedule's prune follows its
 * backup at once, so it has either ended or is among the jobs, if those were read later. */
function versionOf(target, schedules, jobs) {
    const writes = ({ request: r }) =>
        r.target === target && ["create", "prune"].includes(r.action);
    return JSON.stringify([schedules.filter((s) => s.target === target).map((s) => s.last_backup),
        jobs.filter(writes).map((job) => [job.id, job.ended_at])]);
}

/* The value is an array of { schedule, listing }, and a listing is a source or null. */
export function watchBackups(id) {
    let watched = [];
    function watch(schedule, jobs) {
        const key = `${schedule.name} ${schedule.target}`;
        const version = versionOf(schedule.target, [schedule], jobs);
        const url = path`/v1/volumes/${id}/backups?name=${schedule.name}`;
        const listing = watched.find((old) => old.key === key)?.listing?.follow(version) ??
            (schedule.target && new Listing((signal) => get(url, signal), version));
        return { schedule, key, listing };
    }

    return new Source(async (signal) => {
        const schedules = await get(path`/v1/schedules?volume_id=${id}`, signal);
        const seesJobs = mayChange() && schedules.some((schedule) => schedule.target);
        const jobs = seesJobs ? await get("/v1/backup-jobs", signal) : [];

        const next = schedules.map((schedule) => watch(schedule, jobs));
        for (const { listing } of watched)
            if (!next.some((entry) => entry.listing === listing))
                listing?.stop();
        watched = next;
        return watched;
    }, 5000);
}

function scheduleText(schedule, volume) {
    return h("p.lead",
        h("span.actions", rowAction("Change", () => setSchedule(volume, schedule), schedule.name),
            !schedule.by_default &&
                rowAction("Delete", () => deleteSchedule(schedule), schedule.name)),
        h("strong", schedule.name), `: a snapshot every ${schedule.every}`,
        schedule.at && ` at ${schedule.at}${schedule.at.includes(" ") ? "" : " UTC"}`,
        `. The newest ${schedule.keep} are kept, `,
        schedule.target ? [`and ${schedule.keep_backups} as backups in `,
            h("code", schedule.target)] : "without a backup",
        ".", schedule.volumes && ` It covers ${schedule.volumes.join(", ")} at one instant.`,
        schedule.by_default ? " It is the default schedule, which Properties can turn off. "
            : schedule.template && " It follows its template. ",
        schedule.next_at && muted("Next run: ", time(schedule.next_at)));
}

function backupList({ backups }, schedule) {
    const newest = backups.slice(-BACKUPS_SHOWN);
    const older = backups.length - newest.length;
    return backups.length === 0 ? h("p.quiet", "The target has no backup of this volume yet.") : [
        backupTable(newest, schedule),
        older > 0 && h("p.quiet", `The target has ${format.count(older)} more.`),
    ];
}

function contents(watched, volume) {
    if (watched.length === 0)
        return empty("backup", "No schedule", "A schedule takes snapshots and backups, and ",
            "deletes the old ones.");
    return watched.map(({ schedule, listing }) => [
        scheduleText(schedule, volume),
        schedule.error && notice("warning", prose(schedule.error)),
        listing && show(listing, (value) => backupList(value, schedule)),
    ]);
}

function lastBackup({ last_backup: backup }) {
    if (!backup)
        return null;

    const { snapshot, created_at: createdAt, target, host } = backup;
    return h("p.lead.last-backup",
        h("span.actions", rowAction("Open target", () => chooseTarget(target))),
        h("strong", "Last backup"), `: the snapshot ${snapshot} of `, time(createdAt), ", in ",
        h("code", target), ".", muted(`It was made on the host ${host}.`));
}

export function backupsCard(source, volume) {
    const states = source.value?.map(({ schedule }) => schedule.state) ?? [];
    const state = states.find((s) => s !== "ok") ?? states[0];
    const add = [
        action("Follow template", () => followTemplate(volume), { kind: "small" }),
        action("Add schedule", () => setSchedule(volume), { kind: "small" }),
    ];
    return card("Schedules and backups",
        h("div.actions", state && scheduleBadge(state), !volume.hidden && add), lastBackup(volume),
        show(source, (value) => contents(value, volume)));
}

/* ---- the screens ---- */

function scheduleBadge(state) {
    if (state === "waiting")
        return badge(state);
    return state === "ok" ? badge("on schedule", "ok") : badge(state, "warning");
}

function jobTitle({ action: verb, backup, name: volume, all, dry_run: isDry }) {
    if (all)
        return isDry ? "plan the restore of a cluster" : "restore a cluster";
    return verb === "restore" ? `restore to ${volume}`
        : `${verb === "create" ? "back up" : verb} ${backup ?? "all backups"}`;
}

const SCHEDULE_COLUMNS = [
    { title: "Volume", kind: "text long", sort: "volume",
        cell: (s) => [volumeLink(s.volume_id, s.volumes?.join(", ") ?? s.volume),
            s.error && h("p.remark", prose(format.sentence(s.error)))] },
    { title: "Schedule", sort: "name", cell: (s) => [s.name, muted(`, every ${s.every}`)] },
    { title: "State", sort: "state", cell: (s) => scheduleBadge(s.state) },
    { title: "Last snapshot", kind: "number optional", sort: "last_snapshot_at",
        cell: (s) => s.last_snapshot_at && time(s.last_snapshot_at) },
    { title: "Target", kind: "text optional", sort: "target",
        cell: (s) => muted(s.target ?? "Snapshots only") },
    { title: "Last backup", kind: "number optional", sort: "last_backup_at",
        cell: (s) => s.last_backup_at && time(s.last_backup_at) },
];

const TEMPLATE_COLUMNS = [
    { title: "Template", kind: "text long", sort: "name",
        cell: (t) => [t.name, muted(`, every ${t.every}`)] },
    { title: "Target", kind: "text optional", sort: "target",
        cell: (t) => muted(t.target ?? "Snapshots only") },
    { title: "Used by", kind: "number optional", sort: "volumes",
        cell: (t) => format.plural(t.volumes, "volume") },
    { title: "Actions", kind: "buttons",
        cell: (t) => [rowAction("Change", () => setTemplate(t), t.name),
            rowAction("Delete", () => deleteTemplate(t), t.name)] },
];

function targetCard({ place, listing }) {
    const aside = listing && h("div.actions", h("code", place.target),
        action("Refresh", () => listing.refresh(), { kind: "small" }),
        action("Verify", () => verifyTarget(place), { kind: "small" }),
        action("Restore newest", () => restoreLatest(place), { kind: "small" }),
        action("Restore cluster", () => restoreCluster(place), { kind: "small" }));
    return card("In the target", aside, !listing
        ? empty("backup", "No target is open", "Open a target to restore one of its backups.")
        : show(listing, (all) => (all.length ? backupTable(all, place)
            : h("p.quiet", "The target has no backup."))));
}

/* Keeps `opened` up to date, which is { place, listing, isBackingUp } for the open target. */
function followTarget(opened, jobs, schedules) {
    /* The target stays open when another user works on another one. */
    const place = state.place ?? opened.place ?? knownPlaces(jobs, schedules)[0];
    if (!place)
        return;

    const version = versionOf(place.target, schedules, jobs);
    opened.isBackingUp = jobs.some(({ request: r, ended_at: endedAt }) =>
        r.action === "create" && r.target === place.target && !endedAt);
    if (JSON.stringify(place) === JSON.stringify(opened.place))
        return opened.listing.follow(version);

    /* The first backup creates the target, so a listing may fail while a backup runs. */
    function load(signal) {
        const mayBeMissing = opened.isBackingUp && !opened.listing?.value?.length;
        return listBackups(place, signal).catch((e) => (mayBeMissing ? [] : Promise.reject(e)));
    }

    opened.listing?.stop();
    Object.assign(opened, { place, listing: null }).listing = new Listing(load, version);
}

function watchJobs(opened) {
    return new Source(async (signal) => {
        const schedules = await get("/v1/schedules", signal);
        const jobs = await get("/v1/backup-jobs", signal);
        followTarget(opened, jobs, schedules);

        const isRoutine = (job) => job.request.action === "list" || (job.scheduled && job.ended_at);
        return jobs.filter((job) => !isRoutine(job)).sort(newestFirst)
            .map((job) => ({ ...job, title: jobTitle(job.request) }));
    }, 2000);
}

/* Returns the function that describes the pause, if there is one. */
function watchPause() {
    const pause = new Source(() => get("/v1/backup-pause"), 5000);
    return () => pause.value?.paused && notice("warning",
        h("p", "All backups and prunes are paused, because this cluster was restored."),
        h("div.remedies", action("Resume backups", resumeBackups, { kind: "small" })));
}

export function openBackups() {
    const opened = {};
    const jobs = mayChange() && watchJobs(opened);
    const describePause = watchPause();
    const describe = () => [
        protectionHeading("Backups", "The page of a volume starts its backups.",
            action("Open a target", () => chooseTarget(), { kind: "primary", symbol: "backup" })),
        describePause(),
        jobs && listCard("Jobs", jobs, JOB_COLUMNS, (job) => job.id, "No job is running."),
        jobs && targetCard(opened),
        !jobs && h("section.card", empty("backup", "Only an operator can open a target",
            h("a", { href: "#/volumes" }, "The list of volumes"), " shows their last backups.")),
    ];
    return { title: () => "Backups", describe };
}

export function openSchedules() {
    const schedules = new Source(() => get("/v1/schedules"), 5000);
    const templates = new Source(() => get("/v1/schedule-templates"), 5000);
    const describePause = watchPause();
    const describe = () => [
        protectionHeading("Schedules",
            "A schedule takes snapshots, and can back them up. The page of a volume sets it."),
        describePause(),
        listCard("Schedules of volumes", schedules, SCHEDULE_COLUMNS,
            (s) => `${s.volume_id} ${s.name}`, "No volume has a schedule."),
        listCard("Templates for new volumes", templates, TEMPLATE_COLUMNS, (t) => t.name,
            "There is no template.",
            action("Add template", () => setTemplate(), { kind: "small" })),
    ];
    return { title: () => "Schedules", describe };
}
