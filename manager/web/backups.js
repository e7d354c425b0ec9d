/* SPDX-License-Identifier: Apache-2.0 */
/* The card with a volume's schedules and their backups, and the screens of all of them. */
import { get, path } from "./api.js";
import { cancelJob, chooseTarget, deleteSchedule, lastPlace } from "./backup_actions.js";
import { deleteTemplate, followTemplate, setTemplate } from "./backup_actions.js";
import { listBackups, restore, setSchedule } from "./backup_actions.js";
import { h } from "./dom.js";
import * as format from "./format.js";
import { action, badge, card, empty, fill, list, muted } from "./parts.js";
import { notice, prose, protectionHeading, show, time, volumeLink } from "./parts.js";
import { Source, mayChange } from "./state.js";

const BACKUPS_SHOWN = 5;

function name(backup) {
    const state = backup.archived ? "archived" : "damaged";
    return [backup.name ?? backup.id, backup.damage && [" ", badge(state),
        h("p.remark", backup.damage)]];
}

function quietAction(label, onclick, subject) {
    return action(label, onclick, { kind: "small quiet", subject });
}

const COLUMNS = [
    { title: "Backup", kind: "text long", sort: "name", cell: name },
    { title: "Data", kind: "number optional", sort: "data_bytes",
        cell: (b) => format.size(b.data_bytes) },
    { title: "Taken", kind: "number", sort: "created_at",
        cell: (b) => b.created_at && time(b.created_at) },
    { title: "Actions", kind: "buttons",
        cell: (b) => (!b.damage || b.archived) && b.name &&
            quietAction("Restore", () => restore(b), b.name) },
];

/* The backups of several volumes at one instant share their id. */
function backupTable(backups, place) {
    const counts = new Map();
    backups.forEach(({ id }) => counts.set(id, (counts.get(id) ?? 0) + 1));
    const rows = backups.map((b) =>
        ({ ...b, place, sharesId: !!place.volumes || counts.get(b.id) > 1 }));
    return list(COLUMNS, rows.reverse(), (b) => `${b.volume_id} ${b.id}`);
}

/* Reading a target is slow and may cost money, so it happens only when a schedule reports a new
 * backup. The value is an array of { schedule, listing }, and a listing is a source or null. */
export function watchBackups(id) {
    let watched = [];
    function watch(schedule) {
        const version = `${schedule.name} ${schedule.target} ${schedule.last_backup}`;
        const url = path`/v1/volumes/${id}/backups?name=${schedule.name}`;
        const listing = watched.find((old) => old.version === version)?.listing ??
            (schedule.target && new Source((signal) => get(url, signal)));
        return { schedule, version, listing };
    }

    return new Source(async (signal) => {
        const next = (await get(path`/v1/schedules?volume_id=${id}`, signal)).map(watch);
        for (const { listing } of watched)
            if (!next.some((entry) => entry.listing === listing))
                listing?.stop();
        watched = next;
        return watched;
    }, 5000);
}

function scheduleText(schedule, volume) {
    return h("p.lead",
        h("span.actions", quietAction("Change", () => setSchedule(volume, schedule), schedule.name),
            quietAction("Delete", () => deleteSchedule(schedule), schedule.name)),
        h("strong", schedule.name), `: a snapshot every ${schedule.every}`,
        schedule.at && ` at ${schedule.at} UTC`, `. The newest ${schedule.keep} are kept, `,
        schedule.target ? [`and ${schedule.keep_backups} as backups in `,
            h("code", schedule.target)] : "without a backup",
        ".", schedule.volumes && ` It covers ${schedule.volumes.join(", ")} at one instant.`,
        schedule.template && " It follows its template. ",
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
    const place = lastPlace().target === target ? lastPlace() : { target };
    return h("p.lead.last-backup",
        h("span.actions", quietAction("Open target", () => chooseTarget(place))),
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
    return state === "ok" ? badge("on schedule", "ok") : badge(state, "warning");
}

function jobText({ request: { action: verb, backup, name: volume, target }, error }) {
    const text = verb === "restore" ? `Restore to ${volume}`
        : `${verb === "create" ? "Back up" : format.capitalize(verb)} ${backup ?? ""}`;
    return [text, h("p.remark", error ?? target)];
}

const JOB_COLUMNS = [
    { title: "Job", kind: "text long", cell: jobText },
    { title: "State", sort: "state", cell: (job) => badge(job.state) },
    { title: "Progress", kind: "optional plain",
        cell: (job) => !job.ended_at && fill(job.done_bytes, job.total_bytes) },
    { title: "Ordered", kind: "number", sort: "created_at", cell: (job) => time(job.created_at) },
    { title: "Actions", kind: "buttons",
        cell: (job) => !job.ended_at && quietAction("Stop", () => cancelJob(job), job.id) },
];

const SCHEDULE_COLUMNS = [
    { title: "Volume", kind: "text long", sort: "volume",
        cell: (s) => volumeLink(s.volume_id, s.volumes?.join(", ") ?? s.volume) },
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
        cell: (t) => [quietAction("Change", () => setTemplate(t), t.name),
            quietAction("Delete", () => deleteTemplate(t), t.name)] },
];

function listCard(title, source, columns, keyOf, none, actions = null) {
    return card(title, actions,
        show(source, (all) => (all.length ? list(columns, all, keyOf) : h("p.quiet", none))));
}

function targetCard({ place, listing }) {
    return card("In the target", place?.target && h("code", place.target), !listing
        ? empty("backup", "No target is open", "Open a target to restore one of its backups.")
        : show(listing, (all) => (all.length ? backupTable(all, place)
            : h("p.quiet", "The target has no backup."))));
}

/* Polls the jobs, and keeps `opened` up to date, which is { place, listing, version } for the open
 * target. The target is read again only when it changes, or when a backup has ended. */
function watchJobs(opened, schedules) {
    return new Source(async (signal) => {
        const jobs = (await get("/v1/backup-jobs", signal))
            .filter((job) => job.request.action !== "list" && !(job.scheduled && job.ended_at))
            .sort((a, b) => b.created_at.localeCompare(a.created_at));

        /* Until the user opens a target, the page shows that of a schedule with a backup. */
        const usual = schedules.value?.find((schedule) => schedule.target && schedule.last_backup);
        const place = lastPlace().target ? lastPlace()
            : { target: usual?.target, key_file: usual?.key_file || undefined };

        const manualBackups = jobs.filter(({ request: { action: verb, target }, scheduled }) =>
            verb === "create" && target === place.target && !scheduled);
        const nEnded = manualBackups.filter((job) => job.ended_at).length;
        const version = JSON.stringify([place, nEnded]);
        if (place.target && version !== opened.version) {
            /* The first backup creates the target, so a listing may fail while a backup runs. */
            const isBackingUp = nEnded < manualBackups.length;
            const failed = (error) => (isBackingUp ? [] : Promise.reject(error));
            opened.listing?.stop();
            opened.listing = new Source((stop) => listBackups(place, stop).catch(failed));
            Object.assign(opened, { place, version });
        }
        return jobs;
    }, 1000);
}

export function openBackups() {
    const opened = {};
    const schedules = new Source(() => get("/v1/schedules"), 5000);
    const jobs = mayChange() && watchJobs(opened, schedules);
    const describe = () => [
        protectionHeading("Backups", "The page of a volume starts its backups.",
            action("Open a target", () => chooseTarget(), { kind: "primary", symbol: "backup" })),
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
    const describe = () => [
        protectionHeading("Schedules",
            "A schedule takes snapshots, and can back them up. The page of a volume sets it."),
        listCard("Schedules of volumes", schedules, SCHEDULE_COLUMNS,
            (s) => `${s.volume_id} ${s.name}`, "No volume has a schedule."),
        listCard("Templates for new volumes", templates, TEMPLATE_COLUMNS, (t) => t.name,
            "There is no template.",
            action("Add template", () => setTemplate(), { kind: "small" })),
    ];
    return { title: () => "Schedules", describe };
}
