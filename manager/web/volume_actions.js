/* SPDX-License-Identifier: Apache-2.0 */
/* The dialogs that create, change and delete volumes and snapshots. */
import { get, path, query, request } from "./api.js";
import { ask, field } from "./dialog.js";
import { h } from "./dom.js";
import * as format from "./format.js";
import { notice, prose } from "./parts.js";

const NAME_HINT = "Up to 63 letters, digits, hyphens, underscores and dots.";
const SIZE_HINT = "A number with K, M, G or T, which are powers of 1024.";

/* The API accepts the repeated creation of an equal volume. A user must not take that volume,
 * which may have data, for a new one. */
async function createAndOpen(body) {
    const reply = await request("POST", "/v1/volumes", body);
    if (reply.status !== 201)
        throw new Error(`The volume ${body.name} exists already. Nothing was changed.`);
    location.hash = path`#/volumes/${reply.body.id}`;
    return [`The volume ${body.name} was created.`, ...reply.body.warnings ?? []].join(" ");
}

function replicasField() {
    const option = (value, text) => h("option", { value, selected: value === 3 }, text);
    return h("div.field", h("label", "Replicas", h("select", { name: "replicas" },
        option(1, "1 (lost if its disk fails)"),
        option(3, "3 (any 1 disk may fail)"),
        option(5, "5 (any 2 disks may fail)"))));
}

function sectorField() {
    return h("div.field", h("label", "Sector size", h("select", { name: "sector" },
        h("option", { value: 4096, selected: true }, "4096 bytes (fastest)"),
        h("option", { value: 512 }, "512 bytes (for images of other disks)"))));
}

function clientsField(fallback) {
    return field("Clients", { name: "clients", required: false, placeholder: fallback },
        "Hosts, clients, all or plain:NETWORK/BITS, separated by commas.");
}

const splitClients = (text) => text.match(/[^,\s]+/g) ?? undefined;

export function createVolume() {
    ask({
        title: "Create a volume",
        confirm: "Create",
        body: () => [
            field("Name", { name: "name" }, NAME_HINT),
            field("Size", { name: "size", placeholder: "100G" }, SIZE_HINT),
            replicasField(),
            sectorField(),
            clientsField("The setting default-clients"),
        ],
        submit: ({ name, size, replicas, sector, clients }) => createAndOpen({
            name,
            clients: splitClients(clients),
            size_bytes: format.parseSize(size),
            replicas: Number(replicas),
            sector_size_bytes: Number(sector),
        }),
    });
}

export function cloneSnapshot(snapshot) {
    const from = { volume_id: snapshot.volume_id, snapshot: snapshot.id };
    ask({
        title: `Clone ${snapshot.volume}@${snapshot.name}`,
        confirm: "Clone",
        body: () => [
            h("p", "The clone is a writable volume that begins with the snapshot's contents. ",
                "It stores only what it writes."),
            field("Name of the clone", { name: "name" }, NAME_HINT),
            clientsField(`Those of ${snapshot.volume}`),
        ],
        submit: ({ name, clients }) =>
            createAndOpen({ name, from, clients: splitClients(clients) }),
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
            if (bytes < volume.size_bytes)
                throw new Error("A smaller size discards data. To do that, run " +
                    `\`qbd volume resize ${volume.name} SIZE --shrink\`.`);
            await request("PATCH", path`/v1/volumes/${volume.id}`, { size_bytes: bytes });
            return `The volume ${volume.name} now has ${format.size(bytes)}.`;
        },
    });
}

function randomId() {
    const bytes = crypto.getRandomValues(new Uint8Array(16));
    return Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");
}

export function takeSnapshot(volume) {
    const stamp = new Date().toISOString().slice(0, 19).replace(/[-:]/g, "").replace("T", "-");
    /* With the id, it is safe to submit again after an answer was lost. */
    const id = randomId();
    ask({
        title: `Take a snapshot of ${volume.name}`,
        confirm: "Take snapshot",
        body: () => [
            h("p", "The snapshot holds what a disk would hold after a power cut. To freeze the ",
                prose("file system first, run `qbd snapshot create` on the attached host.")),
            field("Name", { name: "name", value: `manual-${stamp}` }, NAME_HINT),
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
                    ` It frees ${format.size(frees)} on each replica.`),
            clonesNotice(clones, "snapshot"),
        ],
        async submit(values, { clones }) {
            await request("DELETE", url + query({ deferred: clones.length > 0 }));
            return `The snapshot ${name} was deleted.`;
        },
    });
}

function lossText({ name, size_bytes: size, used_bytes: used, snapshots }) {
    /* The amount of data is counted at checkpoints, so zero does not prove an empty volume. */
    return h("p", `You lose all data of ${name} (${format.size(size)}`,
        used > 0 && `, with at least ${format.size(used)} written`, ")",
        snapshots > 0 && ` and its ${format.plural(snapshots, "snapshot")}`, ". ",
        h("strong", "This cannot be undone."), " Its backups are kept.");
}

function usersNotice({ name, attached_to: host, connections }) {
    if (host)
        return notice("warning", prose(`It is attached to ${host}, so the manager refuses to ` +
            `delete it. Run \`qbd detach ${name}\` there first.`));
    return connections > 0 && notice("warning",
        `The volume is in use: it has ${format.plural(connections, "client connection")}.`);
}

export function deleteVolume({ id, name }) {
    const url = path`/v1/volumes/${id}`;
    ask({
        title: `Delete ${name}`,
        confirm: "Delete volume",
        isDestructive: true,
        async prepare() {
            const [volume, snapshots] = await Promise.all([get(url), get(`${url}/snapshots`)]);
            return { volume, clones: snapshots.flatMap((snapshot) => snapshot.clones) };
        },
        body: ({ volume, clones }) => [
            lossText(volume),
            usersNotice(volume),
            clonesNotice(clones, "volume"),
            field("Type the volume's name to confirm", { name: "name" }),
        ],
        async submit(values, { volume, clones }) {
            if (values.name !== volume.name)
                throw new Error(`That is not the name ${volume.name}. Nothing was deleted.`);
            await request("DELETE", url + query({ deferred: clones.length > 0 }));
            location.hash = "#/volumes";
            return `The volume ${volume.name} was deleted.`;
        },
    });
}
