/* SPDX-License-Identifier: Apache-2.0 */
/* The dialogs that make and restore backups, and change schedules.
 *
 * A place is { target, key_file }. The browser remembers the last one, as the default. */
import { get, path, pick, request, requestIf } from "./api.js";
import { ask, choice, field, optionalField } from "./dialog.js";
import { h } from "./dom.js";
import * as format from "./format.js";
import { splitClients } from "./properties.js";
import { requestReducing } from "./reductions.js";
import { NAME_HINT, clientsField, templateField } from "./volume_actions.js";
import { listTemplates, parseRedundancy, restoredReplicasField } from "./volume_actions.js";

const JOB_POLL_MS = 300;

export function lastPlace() {
    return JSON.parse(localStorage.getItem("place")) ?? {};
}

/* A pasted path often ends with a space. One that the form has proposed stays as it is, because an
 * existing target may have such a name. */
function placeOf(values, proposed) {
    const read = (name) =>
        (values[name] === proposed?.[name] ? values[name] : values[name]?.trim()) || undefined;
    return { target: read("target"), key_file: read("key_file") };
}

function remember(values, proposed) {
    const place = placeOf(values, proposed);
    localStorage.setItem("place", JSON.stringify(place));
    return place;
}

function placeFields({ target, key_file: keyFile }, required) {
    return [
        field("Target", { name: "target", value: target, required },
            "A directory that all managers can reach, or s3://BUCKET/PREFIX."),
        optionalField("Key file", { name: "key_file", value: keyFile, placeholder: "None" },
            "For encrypted backups, its path on the managers' hosts."),
    ];
}

function encryptionField() {
    return h("label", h("input", { type: "checkbox", name: "no_encryption" }),
        " No encryption. A new target in S3 needs this choice or a key file.");
}

const encryptionOf = (values) => values.no_encryption && { no_encryption: true };

async function startJob(body) {
    return (await request("POST", "/v1/backup-jobs", body)).body;
}

export async function listBackups(place, signal) {
    let job = await startJob({ action: "list", ...place });
    while (!job.ended_at) {
        await new Promise((resolve) => setTimeout(resolve, JOB_POLL_MS));
        job = await get(path`/v1/backup-jobs/${job.id}`, signal);
    }
    if (job.error)
        throw new Error(job.error);
    return job.result;
}

export function chooseTarget(place = lastPlace()) {
    ask({
        title: "Open a target",
        confirm: "Open",
        body: () => placeFields(place, true),
        submit(values) {
            location.hash = "#/backups";
            return `The backups in ${remember(values, place).target} are being listed.`;
        },
    });
}

/* `backup` is VOLUME or VOLUME@SNAPSHOT, and VOLUME may be a list. */
export function backUp(backup) {
    ask({
        title: `Back up ${backup}`,
        confirm: "Back up",
        body: () => [
            h("p", "The volume stays in use. Only the data that the target lacks is copied."),
            placeFields(lastPlace(), true),
            encryptionField(),
        ],
        async submit(values) {
            const place = remember(values, lastPlace());
            await startJob({ action: "create", backup, ...place, ...encryptionOf(values) });
            location.hash = "#/backups";
            return `The backup of ${backup} has begun.`;
        },
    });
}

export function restore(backup) {
    ask({
        title: `Restore ${backup.name}`,
        confirm: "Restore",
        prepare: listTemplates,
        body: (templates) => [
            h("p", `This creates a volume of ${format.size(backup.size_bytes)}, which gets its `,
                "name when it has all data."),
            field("Name of the new volume", { name: "name", value: `${backup.volume}-restored` },
                NAME_HINT),
            restoredReplicasField(),
            templateField(templates),
            clientsField({ placeholder: "The setting default-clients" }),
            choice("Space", "space", "limited", [
                ["limited", "Only if it fits below the limit for new volumes"],
                ["all", "Use all free space, even if other volumes then lack it"],
            ]),
        ],
        async submit({ name, replicas, clients, space, schedule }) {
            await startJob({
                action: "restore", name, ...parseRedundancy(replicas),
                schedule: schedule || undefined,
                backup: backup.sharesId ? `${backup.volume_id}@${backup.id}` : backup.id,
                clients: splitClients(clients), ...remember(backup.place, backup.place),
                ...space === "all" && { force: true },
            });
            location.hash = "#/backups";
            return `The restore to ${name} has begun.`;
        },
    });
}

export function cancelJob(job) {
    ask({
        title: "Stop the job",
        confirm: "Stop job",
        body: () => h("p", "A repeated job continues with the data that this one has copied."),
        async submit() {
            await request("DELETE", path`/v1/backup-jobs/${job.id}`);
            return "The job was stopped.";
        },
    });
}

const settingsOf = (schedule) =>
    pick(schedule, "every", "at", "keep", "keep_backups", "target", "key_file", "rate_bytes");

const USUAL = { name: "daily", every: "1d", keep: 7 };

function scheduleFields(s, isNew) {
    const count = (name) => ({ name, value: s[name], type: "number", min: 1 });
    return [
        isNew && field("Name", { name: "name", value: s.name }),
        h("div.pair",
            field("Interval", { name: "every", value: s.every }, "Such as 15m, 1d or 1w."),
            optionalField("Time of day", { name: "at", value: s.at }, "HH:MM in UTC."),
            field("Snapshots to keep", count("keep")),
            optionalField("Backups to keep", count("keep_backups"), "It needs a target.")),
        placeFields(s, false),
        encryptionField(),
    ];
}

function scheduleRequest({ every, at, keep, keep_backups: backups, ...place }, old) {
    return {
        every, at: at || undefined, keep: Number(keep),
        ...place.target && {
            ...placeOf(place, old), ...encryptionOf(place),
            keep_backups: Number(backups) || undefined,
            rate_bytes: old?.rate_bytes ?? undefined,
        },
    };
}

/* Without `old`, it adds a schedule, which may be for a `list` that begins with the volume. */
export function setSchedule(volume, old, list) {
    const subject = list ? format.plural(list.length, "volume") : volume.name;
    const ids = list?.map(({ id }) => id) ?? old?.volume_ids;
    ask({
        title: old ? `Change the schedule ${old.name}` : `Add a schedule to ${subject}`,
        confirm: "Save",
        prepare: () => get(path`/v1/schedules?volume_id=${volume.id}`),
        body: () => [
            old?.template && h("p", "After this change, it no longer follows its template."),
            scheduleFields(old ?? USUAL, !old),
        ],
        async submit({ name = old.name, ...values }, all) {
            if (!old && all.some((other) => other.name === name))
                throw new Error(`The schedule ${name} exists already. Choose another name.`);
            const url = path`/v1/volumes/${volume.id}/schedule?name=${name}`;
            await requestIf(url, settingsOf(old), "PUT", url,
                { ...scheduleRequest(values, old), volume_ids: ids }, requestReducing);
            return `The schedule ${name} was saved.`;
        },
    });
}

export function followTemplate(volume) {
    ask({
        title: `Let ${volume.name} follow a template`,
        confirm: "Follow",
        async prepare() {
            const templates = await listTemplates();
            if (templates.length === 0)
                throw new Error("There is no template. Add one under Protection.");
            return templates;
        },
        body: (templates) => [
            h("p", "The volume gets the template's schedule. Schedules with other names continue."),
            choice("Template", "template", "",
                templates.map(({ name, every }) => [name, `${name}, every ${every}`])),
        ],
        async submit({ template }) {
            const url = path`/v1/volumes/${volume.id}/schedule?template=${template}`;
            await requestReducing("PUT", url);
            return `The volume ${volume.name} follows the template ${template}.`;
        },
    });
}

/* Without `old`, it adds a template. */
export function setTemplate(old) {
    ask({
        title: old ? `Change the template ${old.name}` : "Add a template",
        confirm: "Save",
        prepare: () => get("/v1/schedule-templates"),
        body: () => [
            h("p", old ? `The change applies to ${format.plural(old.volumes, "volume")}.`
                : "A new volume that names the template gets this schedule."),
            scheduleFields(old ?? USUAL, !old),
        ],
        async submit({ name = old.name, ...values }, all) {
            if (!old && all.some((other) => other.name === name))
                throw new Error(`The template ${name} exists already. Choose another name.`);
            const url = path`/v1/schedule-templates/${name}`;
            await requestIf(url, settingsOf(old), "PUT", url, scheduleRequest(values, old),
                requestReducing);
            return `The template ${name} was saved.`;
        },
    });
}

export function deleteTemplate({ name, target }) {
    ask({
        title: `Delete the template ${name}`,
        confirm: "Delete template",
        isDestructive: true,
        body: () => h("p", "The schedules of its volumes continue. A StorageClass or a Proxmox ",
            "storage that names it can create no more volumes."),
        async submit() {
            const url = path`/v1/schedule-templates/${name}`;
            await requestIf(url, { target }, "DELETE", url);
            return `The template ${name} was deleted.`;
        },
    });
}

export function deleteSchedule({ name, volume_id: id, target, volumes }) {
    ask({
        title: `Delete the schedule ${name}`,
        confirm: "Delete schedule",
        isDestructive: true,
        body: () => h("p", "Its snapshots and backups stay, but no new ones are made.",
            volumes && ` It covers ${volumes.join(", ")}.`),
        async submit() {
            const url = path`/v1/volumes/${id}/schedule?name=${name}`;
            await requestIf(url, { target }, "DELETE", url, undefined, requestReducing);
            return `The schedule ${name} was deleted.`;
        },
    });
}
