/* SPDX-License-Identifier: Apache-2.0 */
/* The dialogs that make and restore backups, and change schedules.
 *
 * A place is { target, key_file }. The session remembers the last one, as the default. */
import { get, path, pick, request, requestIf } from "./api.js";
import { ask, checkbox, choice, field, optionalField } from "./dialog.js";
import { h } from "./dom.js";
import * as format from "./format.js";
import { awaitSuccess, newestFirst } from "./jobs.js";
import { splitClients } from "./properties.js";
import { requestReducing } from "./reductions.js";
import { state } from "./state.js";
import { NAME_HINT, clientsField, templateField } from "./volume_actions.js";
import { listTemplates, parseRedundancy, restoredReplicasField } from "./volume_actions.js";

/* Returns the places that the cluster has used, the most likely one first. A job that has failed
 * may have had the wrong key. */
export function knownPlaces(jobs, schedules) {
    const ordered = jobs.filter((job) => !job.scheduled && !job.error).sort(newestFirst)
        .map((job) => job.request).filter(({ action }) => action !== "list");
    return [state.place, ...ordered, ...schedules.filter((schedule) => schedule.last_backup)]
        .filter((place) => place?.target)
        .map(({ target, key_file: keyFile }) => ({ target, key_file: keyFile || undefined }));
}

/* Returns the place that a dialog proposes. With a target, it finds the key file for that. */
async function proposePlace(target) {
    const all = knownPlaces(...await Promise.all([get("/v1/backup-jobs"), get("/v1/schedules")]));
    const matches = all.filter((place) => place.target.replace(/\/+$/, "") === target);
    return target ? matches.find((place) => place.key_file) ?? { target } : all[0] ?? {};
}

/* A pasted path often ends with a space. One that the form has proposed stays as it is, because an
 * existing target may have such a name. */
function placeOf(values, proposed) {
    const read = (name) =>
        (values[name] === proposed?.[name] ? values[name] : values[name]?.trim()) || undefined;
    return { target: read("target"), key_file: read("key_file") };
}

function showBackups(place) {
    state.place = place;
    location.hash = "#/backups";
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
    return checkbox("No encryption. A new target in S3 needs this choice or a key file.",
        "no_encryption");
}

const encryptionOf = (values) => values.no_encryption && { no_encryption: true };

export async function startJob(body) {
    return (await request("POST", "/v1/backup-jobs", body)).body;
}

/* A listing that nothing waits for is canceled, because it may hang and delay later ones. */
export async function listBackups(place, signal) {
    const { id } = await startJob({ action: "list", ...place });
    const url = path`/v1/backup-jobs/${id}`;
    const cancel = () => request("DELETE", url).catch(() => null);

    addEventListener("pagehide", cancel);
    try {
        return (await awaitSuccess(url, undefined, signal)).result;
    } finally {
        removeEventListener("pagehide", cancel);
        if (signal.aborted && state.session)
            cancel();
    }
}

export function chooseTarget(target) {
    ask({
        title: "Open a target",
        confirm: "Open",
        prepare: () => proposePlace(target),
        body: (proposed) => placeFields(proposed, true),
        submit: (values, proposed) => showBackups(placeOf(values, proposed)),
    });
}

/* `backup` is VOLUME or VOLUME@SNAPSHOT, and VOLUME may be a list. */
export function backUp(backup) {
    ask({
        title: `Back up ${backup}`,
        confirm: "Back up",
        prepare: proposePlace,
        body: (proposed) => [
            h("p", "The volume stays in use. Only the data that the target lacks is copied."),
            placeFields(proposed, true),
            encryptionField(),
        ],
        async submit(values, proposed) {
            const place = placeOf(values, proposed);
            await startJob({ action: "create", backup, ...place, ...encryptionOf(values) });
            showBackups(place);
            return `The backup of ${backup} has begun.`;
        },
    });
}

const referenceOf = ({ id, volume_id: volumeId, sharesId }) =>
    (sharesId ? `${volumeId}@${id}` : id);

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
            clientsField({ placeholder: "default-clients, or its own under its old name" }),
            choice("Space", "space", "limited", [
                ["limited", "Only if it fits below the limit for new volumes"],
                ["all", "Use all free space, even if other volumes then lack it"],
            ]),
        ],
        async submit({ name, replicas, clients, space, schedule }) {
            await startJob({
                action: "restore", name, ...parseRedundancy(replicas),
                schedule: schedule || undefined,
                backup: referenceOf(backup), clients: splitClients(clients), ...backup.place,
                ...space === "all" && { force: true },
            });
            showBackups(backup.place);
            return `The restore to ${name} has begun.`;
        },
    });
}

/* The newest backup is chosen when the job runs, and the volume keeps its name by default. */
export function restoreLatest(place) {
    ask({
        title: "Restore the newest backup of a volume",
        confirm: "Restore",
        body: () => [
            field("Volume", { name: "backup" }, "Its name at the time of the backup."),
            optionalField("Name of the new volume", { name: "name", placeholder: "The same name" },
                "With the same name, it gets back its clients, limits and schedules."),
        ],
        async submit({ backup, name }) {
            await startJob(
                { action: "restore", latest: true, backup, name: name || backup, ...place });
            return `The restore of ${backup} has begun.`;
        },
    });
}

export function resumeBackups() {
    ask({
        title: "Resume the backups",
        confirm: "Resume",
        body: () => h("p", "This cluster then writes to the targets of the original cluster. ",
            h("strong", "Do not resume a cluster that you have restored only as a test.")),
        async submit() {
            await request("DELETE", "/v1/backup-pause");
            return "The backups were resumed.";
        },
    });
}

export function verifyTarget(place) {
    ask({
        title: "Verify the backups",
        confirm: "Verify",
        body: () => h("p", "This reads and checks all data in ", h("code", place.target), "."),
        async submit() {
            await startJob({ action: "verify", ...place });
            return "The verification has begun.";
        },
    });
}

export function deleteBackup(backup) {
    ask({
        title: `Delete the backup ${backup.name}`,
        confirm: "Delete backup",
        isDestructive: true,
        body: () => h("p", h("strong", "This cannot be undone."), " The other backups in ",
            h("code", backup.place.target), " stay complete."),
        async submit(values, prepared, report) {
            const { id } =
                await startJob({ action: "prune", backup: referenceOf(backup), ...backup.place });
            await awaitSuccess(path`/v1/backup-jobs/${id}`, report);
            return `The backup ${backup.name} was deleted.`;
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
            optionalField("Time of day", { name: "at", value: s.at },
                "HH:MM in UTC, or with a zone, as in 02:00 Europe/Berlin."),
            field("Snapshots to keep", count("keep")),
            optionalField("Backups to keep", count("keep_backups"), "It needs a target.")),
        placeFields(s, false),
        encryptionField(),
    ];
}

function scheduleRequest({ every, at, keep, keep_backups: backups, ...place }, old) {
    if (!place.target?.trim() && (place.key_file?.trim() || backups || place.no_encryption))
        throw new Error("Backups need a target. Enter one, or leave the other fields for " +
            "backups empty.");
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
        body: (all) => [
            list && h("p", `It covers ${list.map(({ name }) => name).join(", ")} at one instant.`),
            old?.template && h("p", "After this change, it no longer follows its template."),
            !old && all.some((other) => other.by_default) &&
                h("p", "It takes the place of the default schedule."),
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

/* With a `list` that begins with the volume, they share one schedule. */
export function followTemplate(volume, list) {
    const subject = list ? format.plural(list.length, "volume") : volume.name;
    ask({
        title: `Let ${subject} follow a template`,
        confirm: "Follow",
        async prepare() {
            const templates = await listTemplates();
            if (templates.length === 0)
                throw new Error("There is no template. Add one under Protection.");
            return templates;
        },
        body: (templates) => [
            h("p", list ? "They get one schedule, which covers them at one instant. "
                : "The volume gets the template's schedule. ",
            "It takes the place of the default schedule, and other schedules continue."),
            choice("Template", "template", "",
                templates.map(({ name, every }) => [name, `${name}, every ${every}`])),
        ],
        async submit({ template }) {
            const url = path`/v1/volumes/${volume.id}/schedule?template=${template}`;
            await requestReducing("PUT", url, list && { volume_ids: list.map(({ id }) => id) });
            return list ? `The volumes follow the template ${template}.`
                : `The volume ${volume.name} follows the template ${template}.`;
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
