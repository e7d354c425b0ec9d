/* SPDX-License-Identifier: Apache-2.0 */
/* The screen of the deleted volumes that can be brought back, and of the orphans. */
import { get, path, pick, request, requestIf } from "./api.js";
import { ask, field } from "./dialog.js";
import { h } from "./dom.js";
import * as format from "./format.js";
import { action, badge, card, empty, heading, list, rowAction, show, time } from "./parts.js";
import { askForEach } from "./selection.js";
import { Source } from "./state.js";
import { deleteVolume } from "./volume_actions.js";

const TRASH_URL = "/v1/volumes?trash=true&poll=false";

function undelete({ id, trash }) {
    ask({
        title: `Undelete ${trash.name}`,
        confirm: "Undelete",
        body: () => [
            h("p", "The volume returns with its snapshots, its schedules and its list of clients."),
            field("Name", { name: "name", value: trash.name }),
        ],
        async submit({ name }) {
            await request("POST", path`/v1/volumes/${id}/undelete`, { name });
            location.hash = path`#/volumes/${id}`;
            return `The volume ${name} is back.`;
        },
    });
}

/* The name of an entry changes when it is undeleted, so a live volume is never destroyed. Its
 * clones keep the snapshots that they need. */
async function destroyEntry({ id, name }) {
    const url = path`/v1/volumes/${id}`;
    try {
        await requestIf(url, { name }, "DELETE", `${url}?now=true&deferred=true`);
    } catch (error) {
        if (error.code !== "not_found") /* Otherwise the entry has expired. */
            throw error;
    }
}

/* It destroys only the entries that the dialog has shown. */
function emptyTrash(entries) {
    askForEach(entries.map((entry) => ({ ...entry, name: entry.trash.name, entry })), {
        title: "Empty the trash",
        confirm: "Destroy all",
        isDestructive: true,
        phrase: `destroy ${entries.length}`,
        body: () => h("p", h("strong", "You lose all data and snapshots of these volumes."),
            " Their backups are kept."),
        apply: ({ entry }) => destroyEntry(entry),
        done: "The trash was emptied.",
    });
}

export function trashActions(volume, kind) {
    const subject = volume.trash.name;
    return [
        action("Undelete", () => undelete(volume), { kind, subject }),
        action("Destroy", () => deleteVolume(volume), { kind: `${kind} risky`, subject }),
    ];
}

const COLUMNS = [
    { title: "Name", kind: "text long", sort: "name", cell: (v) => h("span.name", v.name) },
    { title: "Health", kind: "optional", cell: (v) => badge(v.health) },
    { title: "Size", kind: "number optional", sort: "size_bytes",
        cell: (v) => format.size(v.size_bytes) },
    { title: "Data", kind: "number optional", sort: "used_bytes",
        cell: (v) => format.size(v.used_bytes) },
    { title: "Snapshots", kind: "number optional", sort: "snapshots",
        cell: format.namedSnapshots },
    { title: "Deleted", kind: "number", sort: "deleted_at", cell: (v) => time(v.deleted_at) },
    { title: "Kept until", kind: "number optional", sort: "expires_at",
        cell: (v) => time(v.expires_at) },
    { title: "Actions", kind: "buttons", cell: (v) => trashActions(v, "small quiet") },
];

function orphanContents({ name, pins, former_replica_of: volume, has_writes: hasWrites }) {
    if (volume && hasWrites)
        return `It has writes to ${volume} that a recovery has given up.`;
    if (volume)
        return `This former replica of ${volume} may have the last intact copy of some blocks.`;
    return pins ? `It keeps ${pins} for a clone, which is destroyed if its disks return.`
        : `It may be the last copy of ${name ? `the volume ${name}` : "a volume"}.`;
}

function deleteOrphan(orphan) {
    const url = path`/v1/orphans/${orphan.id}`;
    const shown = pick(orphan, "name", "used_bytes", "pins", "former_replica_of", "has_writes");
    ask({
        title: `Delete the orphan ${orphan.id}`,
        confirm: "Delete orphan",
        isDestructive: true,
        phrase: "delete",
        body: () => h("p", orphanContents(orphan), " ", h("strong", "This cannot be undone.")),
        async submit() {
            await requestIf("/v1/orphans", shown, "DELETE", url);
            return `The orphan ${orphan.id} was deleted.`;
        },
    });
}

const ORPHAN_COLUMNS = [
    { title: "Orphan", kind: "text long",
        cell: (o) => [h("span.name", o.id), h("p.remark", orphanContents(o))] },
    { title: "Disks", kind: "optional", cell: (o) => o.disks.join(", ") },
    { title: "Data", kind: "number", sort: "used_bytes", cell: (o) => format.size(o.used_bytes) },
    { title: "Actions", kind: "buttons",
        cell: (o) => rowAction("Delete", () => deleteOrphan(o), o.id) },
];

export function openTrash() {
    const volumes = new Source(() => get(TRASH_URL), 2000);
    const orphans = new Source(() => get("/v1/orphans"), 10000);
    const describe = () => [
        heading("Trash", "Deleted volumes stay here until they expire, or a disk needs the space.",
            volumes.value?.length > 0 &&
                action("Empty trash", () => emptyTrash(volumes.value), { kind: "risky" })),
        h("section.card", show(volumes, (all) => (all.length === 0
            ? empty("trash", "The trash is empty", "A deleted volume can be brought back here.")
            : list(COLUMNS, all.map((v) => ({ ...v, ...v.trash })), (v) => v.id)))),
        orphans.value?.length > 0 && card("Orphans", "Replicas that belong to no volume",
            show(orphans, (all) => list(ORPHAN_COLUMNS, all, (o) => o.id))),
    ];
    return { title: () => "Trash", describe };
}
