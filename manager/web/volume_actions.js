/* SPDX-License-Identifier: Apache-2.0 */
/* The dialogs that create, change and delete volumes and snapshots. */
import { get, path, pick, query, request, requestIf } from "./api.js";
import { ask, choice, field, optionalField, warn } from "./dialog.js";
import { h } from "./dom.js";
import * as format from "./format.js";
import { notice, prose } from "./parts.js";
import {
    parseProperties, plainFields, propertyChoices, propertyTexts, splitClients,
} from "./properties.js";
import { requestReducing, requestReducingIfKnown } from "./reductions.js";
import { state } from "./state.js";

export const NAME_HINT = "Up to 63 letters, digits, hyphens, underscores and dots.";
const SIZE_HINT = "With K, M, G or T, which are powers of 1024.";

/* The API accepts the repeated creation of an equal volume. A user must not take that volume,
 * which may have data, for a new one. */
async function createAndOpen(body) {
    const reply = await request("POST", "/v1/volumes", body);
    if (reply.status !== 201)
        throw new Error(`The volume ${body.name} exists already. Nothing was changed.`);
    location.hash = path`#/volumes/${reply.body.id}`;
    warn(reply.body);
    return `The volume ${body.name} was created.`;
}

export const REPLICA_CHOICES = propertyChoices("replicas", {
    1: "1 (lost if its disk fails)", 2: "2 and a witness (any 1 may fail)",
    3: "3 (any 1 disk may fail)", 5: "5 (any 2 disks may fail)",
});

export const NEW_CHOICES = [...REPLICA_CHOICES, ["2+1", "Erasure code 2+1 (any 1 may fail)"]];

function replicasField() {
    const usual = state.status.value?.capacity.replicas === 2 ? 2 : 3;
    return choice("Replicas", "replicas", usual, NEW_CHOICES);
}

export function restoredReplicasField() {
    return choice("Replicas", "replicas", "", [["", "As in the original"], ...NEW_CHOICES]);
}

/* Takes a number of copies, a code or "", and returns the members of a request. */
export function parseRedundancy(text) {
    return text.includes("+") ? { erasure: text } : { replicas: text ? Number(text) : undefined };
}

const SECTOR_CHOICES = propertyChoices("sector_size_bytes",
    { 512: "512 bytes (for images of other disks)", 4096: "4096 bytes (fastest)" });

function sectorField() {
    return choice("Sector size", "sector", 4096, SECTOR_CHOICES);
}

export function classChoices(chosen) {
    const present = state.status.value?.capacity.classes.map(({ name }) => name) ?? [];
    return [...new Set(["", chosen, ...present])].map((name) => [name, name || "Any"]);
}

function classField(chosen) {
    return choice("Class of disks", "class", chosen, classChoices(chosen));
}

function newClassField() {
    const usual = state.status.value?.capacity.default_class;
    const others = classChoices("").map(([name, text]) => [name || "any", text]);
    return choice("Class of disks", "class", "",
        [["", usual ? `Default (${usual})` : "Default"], ...others]);
}

export function clientsField(attributes) {
    return optionalField("Admitted clients", { name: "clients", ...attributes },
        "Hosts, clients, all or plain:NETWORK/BITS, separated by commas.");
}

/* During an upgrade, the leader may not know templates. */
export function listTemplates() {
    return get("/v1/schedule-templates")
        .catch((error) => (error.status === 404 ? [] : Promise.reject(error)));
}

export function templateField(templates) {
    return templates.length > 0 && choice("Schedule", "schedule", "",
        [["", "The default, if any"],
            ...templates.map(({ name, every }) => [name, `${name}, every ${every}`])]);
}

export function createVolume() {
    ask({
        title: "Create a volume",
        confirm: "Create",
        prepare: listTemplates,
        body: (templates) => [
            field("Name", { name: "name" }, NAME_HINT),
            h("div.pair", field("Size", { name: "size", placeholder: "100G" }, SIZE_HINT),
                newClassField()),
            replicasField(),
            sectorField(),
            templateField(templates),
            clientsField({ placeholder: "The setting default-clients" }),
        ],
        submit: ({ size, replicas, sector, clients, schedule, ...rest }) => createAndOpen({
            ...rest,
            schedule: schedule || undefined,
            clients: splitClients(clients),
            size_bytes: format.parseSize(size),
            ...parseRedundancy(replicas),
            sector_size_bytes: Number(sector),
        }),
    });
}

export function cloneSnapshot(snapshot) {
    const from = { volume_id: snapshot.volume_id, snapshot: snapshot.id };
    ask({
        title: `Clone ${snapshot.volume}@${snapshot.name}`,
        confirm: "Clone",
        prepare: listTemplates,
        body: (templates) => [
            h("p", "The clone is a writable volume that begins with the snapshot's contents. ",
                "It stores only what it writes."),
            field("Name of the clone", { name: "name" }, NAME_HINT),
            choice("Replicas", "replicas", "", [["", `As ${snapshot.volume}`], ...NEW_CHOICES]),
            templateField(templates),
            clientsField({ placeholder: `Those of ${snapshot.volume}` }),
        ],
        submit: ({ name, replicas, clients, schedule }) => createAndOpen({
            name, from, ...parseRedundancy(replicas), clients: splitClients(clients),
            schedule: schedule || undefined,
        }),
    });
}

/* `acceptedKinds` is optional, and is that of requestReducing(). */
export async function patch(volume, changes, acceptedKinds) {
    const url = path`/v1/volumes/${volume.id}`;
    const shown = pick(volume, "name", ...Object.keys(changes));
    const sender = (...parts) => requestReducing(...parts, acceptedKinds);
    warn((await requestIf(url, shown, "PATCH", url, changes, sender)).body);
}

/* Only the edited fields are sent, so the dialog does not undo the change of another user. */
export function changeVolume(volume) {
    /* The leader may not know these properties yet, which are on by default. */
    const known = { locality: true, default_schedule: true, ...volume };
    const old = { name: volume.name, ...propertyTexts(known) };
    old.class = volume.effective_class ?? old.class;
    ask({
        title: `Properties of ${volume.name}`,
        confirm: "Save",
        body: () => [
            field("Name", { name: "name", value: old.name }),
            !volume.erasure && choice("Replicas", "replicas", volume.replicas, REPLICA_CHOICES),
            h("div.pair",
                choice("Access", "read_only", old.read_only,
                    [["", "Read and write"], ["on", "Read-only"]]),
                classField(old.class),
                plainFields(old)),
            !volume.erasure && choice("Locality", "locality", old.locality,
                [["on", "Keep a replica where it is used"], ["", "Off"]]),
            choice("Sector size", "sector_size_bytes", volume.sector_size_bytes, SECTOR_CHOICES,
                "It must be the size for which the file system or partition table was made. " +
                "It can change only while nothing uses the volume."),
            clientsField({ value: old.clients, placeholder: "Only storage hosts" }),
        ],
        async submit(values) {
            const changes = Object.entries(values).filter(([key, text]) => text !== old[key]);
            if (changes.length === 0)
                return "Nothing was changed.";
            await patch(volume, parseProperties(changes));
            return `The properties of ${values.name} were saved.`;
        },
    });
}

export function rollBack({ id, name, volume, volume_id: volumeId, created_at: at }) {
    ask({
        title: `Roll ${volume} back to ${name}`,
        confirm: "Roll back",
        isDestructive: true,
        prepare: () => get(path`/v1/volumes/${volumeId}`),
        body: (present) => [
            h("p", h("strong", `You lose all changes since ${format.dayAndMinute(at)},`),
                " unless a newer snapshot has them. All snapshots stay. The volume admits no ",
                "client until the rollback has finished."),
            usersNotice(present),
        ],
        async submit() {
            const url = path`/v1/volumes/${volumeId}`;
            await requestIf(url, { name: volume }, "POST", `${url}/rollback`, { snapshot: id });
            return `The rollback of ${volume} has begun.`;
        },
    });
}

export function flatten({ id, name }) {
    ask({
        title: `Flatten ${name}`,
        confirm: "Flatten",
        body: () => h("p", "The clone copies the data of its base, and stays in use meanwhile."),
        async submit() {
            await requestReducingIfKnown("POST", path`/v1/volumes/${id}/flatten`, {});
            return `The volume ${name} is being flattened.`;
        },
    });
}

export function stopJob({ id, name, job, rollback }) {
    ask({
        title: `Stop the ${job} of ${name}`,
        confirm: "Stop",
        isDestructive: job === "rollback",
        body: () => h("p", job === "flatten" ? "The clone keeps its base."
            : "If the copy has begun, the volume is inconsistent until you roll it back again."),
        async submit() {
            const url = path`/v1/volumes/${id}`;
            const { body } = await (job === "flatten" ? request("DELETE", `${url}/flatten`)
                : requestIf(url, { name, rollback }, "DELETE", `${url}/rollback`));
            return `The ${job} of ${name} ${body.done ? "had already finished" : "was stopped"}.`;
        },
    });
}

export function moveReplica({ id, name, disks, witnesses }) {
    const url = path`/v1/volumes/${id}/move`;
    const options = (names) => names.map((disk) => [disk, disk]);
    ask({
        title: `Move a replica of ${name}`,
        confirm: "Move",
        prepare: () => get("/v1/disks"),
        body: (all) => [
            h("p", "The volume stays in use. The old replica stays until the new one is complete."),
            h("div.pair", choice("From", "from", "", options([...disks, ...witnesses])),
                choice("To", "to", "", [["", "Any suitable disk"],
                    ...options(all.filter((d) => d.state === "up").map((d) => d.name))])),
        ],
        async submit({ from, to }) {
            warn((await request("POST", url, { from, to: to || undefined })).body);
            return `The replica of ${name} is moving away from ${from}.`;
        },
    });
}

export function stopMove({ id, name }) {
    ask({
        title: `Stop the move of ${name}`,
        confirm: "Stop",
        body: () => h("p", "The replicas that have not moved yet stay where they are."),
        async submit() {
            await request("DELETE", path`/v1/volumes/${id}/move`);
            return `The volume ${name} no longer has a move.`;
        },
    });
}

export function resizeVolume(volume) {
    ask({
        title: `Resize ${volume.name}`,
        confirm: "Resize",
        body: () => [
            h("p", `The volume has ${format.size(volume.size_bytes)}, and stays in use while it `,
                "grows. Enlarge its file system afterward."),
            field("New size", { name: "size" }, SIZE_HINT),
        ],
        async submit({ size }) {
            const bytes = format.parseSize(size);
            await patch(volume, { size_bytes: bytes });
            return `The volume ${volume.name} now has ${format.size(bytes)}.`;
        },
    });
}

export function randomId() {
    const bytes = crypto.getRandomValues(new Uint8Array(16));
    return Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");
}

export function snapshotNameField(now) {
    const stamp = now.toISOString().slice(0, 19).replace(/[-:]/g, "").replace("T", "-");
    return field("Name", { name: "name", value: `manual-${stamp}` }, NAME_HINT);
}

export function takeSnapshot(volume) {
    /* With the id, it is safe to submit again after an answer was lost. */
    const id = randomId();
    const now = new Date();
    ask({
        title: `Take a snapshot of ${volume.name}`,
        confirm: "Take snapshot",
        body: () => [
            h("p", "The snapshot holds what a disk would hold after a power cut. To freeze the ",
                prose("file system first, run `qbd snapshot create` on the attached host.")),
            snapshotNameField(now),
        ],
        async submit({ name }) {
            await request("POST", path`/v1/volumes/${volume.id}/snapshots`, { name, id });
            return `The snapshot ${volume.name}@${name} was taken.`;
        },
    });
}

function clonesNotice(clones, noun) {
    const names = clones.slice(0, 3).join(", ") + (clones.length > 3 ? " and others" : "");
    return clones.length > 0 && notice("info", `Clones need this ${noun}: ${names}. They keep `,
        "working, and the space is freed when the last of them is deleted or flattened.");
}

export function deleteSnapshot(snapshot) {
    const url = path`/v1/volumes/${snapshot.volume_id}/snapshots/${snapshot.id}`;
    const name = `${snapshot.volume}@${snapshot.name}`;
    ask({
        title: `Delete ${name}`,
        confirm: "Delete snapshot",
        isDestructive: true,
        prepare: () => get(`${url}?space=true`),
        body: ({ clones, frees_bytes: frees, created_at: at }) => [
            h("p", `You lose the contents that ${snapshot.volume} had on `,
                `${format.date(at)} at ${format.second(at)}. `,
                h("strong", "This cannot be undone."),
                clones.length === 0 && frees !== null &&
                    ` It frees ${format.size(frees)} of data.`),
            clonesNotice(clones, "snapshot"),
        ],
        async submit(values, { clones }) {
            await requestIf(path`/v1/volumes/${snapshot.volume_id}`, { name: snapshot.volume },
                "DELETE", url + query({ deferred: clones.length > 0 }));
            return `The snapshot ${name} was deleted.`;
        },
    });
}

function lossText(volume) {
    const { name, size_bytes: size, used_bytes: used } = volume;
    const snapshots = format.namedSnapshots(volume);
    /* The amount of data is counted at checkpoints, so zero does not prove an empty volume. */
    return h("p", `You lose all data of ${name} (${format.size(size)}`,
        used > 0 && `, with at least ${format.size(used)} written`, ")",
        snapshots > 0 && ` and its ${format.plural(snapshots, "snapshot")}`, ". ",
        h("strong", "This cannot be undone."), " Its backups are kept.");
}

function usersNotice({ name, attached_to: host, connections, writer }) {
    if (writer)
        return notice("warning", `${writer} has the writer's lock, so the manager refuses this. ` +
            "Disconnect that machine first, or end its lock.");
    if (host)
        return notice("warning", prose(`It is attached to ${host}, so the manager refuses ` +
            `this. Run \`qbd detach ${name}\` there first.`));
    return connections > 0 && notice("warning",
        `The volume is in use: it has ${format.plural(connections, "client connection")}.`);
}

export async function prepareDeletion({ id, trash }) {
    const url = path`/v1/volumes/${id}`;
    const [volume, snapshots, { "keep-trash": keep }] =
        await Promise.all([get(url), get(`${url}/snapshots`), get("/v1/settings")]);
    if (trash && !volume.trash)
        throw new Error("The volume is no longer in the trash.");
    return { volume, keep, clones: snapshots.flatMap((snapshot) => snapshot.clones) };
}

/* It fails if the volume has changed since prepareDeletion(). Returns the body of the reply. */
export async function sendDeletion({ id, name, trash }, { volume, keep, clones }) {
    const url = path`/v1/volumes/${id}`;
    const shown = {
        ...pick(volume, "size_bytes", "snapshots", "snapshots_version"),
        name: trash ? volume.name : name,
        "keep-trash": keep,
    };
    const { body } = await requestIf(url, shown, "DELETE",
        url + query({ deferred: clones.length > 0, now: !!trash }));
    warn(body);
    return body;
}

/* For a volume in the trash, it destroys the data. */
export function deleteVolume({ id, name, trash }) {
    name = trash?.name ?? name;
    ask({
        title: `${trash ? "Destroy" : "Delete"} ${name}`,
        confirm: trash ? "Destroy volume" : "Delete volume",
        isDestructive: true,
        phrase: name,
        prepare: () => prepareDeletion({ id, trash }),
        /* `keep` is the setting keep-trash. If its number is 0, the cluster has no trash. */
        body: ({ volume, keep, clones }) => [
            trash || !parseInt(keep, 10) ? lossText({ ...volume, name })
                : h("p", "The trash keeps the volume and its snapshots for ",
                    `${format.settingTime(keep)}, or until a disk is nearly full. `,
                    "Then all its data is lost. Its backups are kept."),
            !trash && volume.claim &&
                notice("warning", `The volume belongs to the claim ${volume.claim} in Kubernetes.`),
            usersNotice(volume),
            clonesNotice(clones, "volume"),
        ],
        async submit(values, prepared) {
            const body = await sendDeletion({ id, name, trash }, prepared);
            location.hash = trash ? "#/trash" : "#/volumes";
            return `The volume ${name} ${body.trash_seconds ? "is in the trash" : "was deleted"}.`;
        },
    });
}
