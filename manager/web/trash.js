/* SPDX-License-Identifier: Apache-2.0 */
/* The screen of the deleted volumes that can be brought back. */
import { get, path, request, requestIf } from "./api.js";
import { ask, field } from "./dialog.js";
import { h } from "./dom.js";
import * as format from "./format.js";
import { action, badge, empty, heading, list, show, time } from "./parts.js";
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

/* It destroys only the entries that the dialog has shown. It continues after a failed entry. */
function emptyTrash() {
    ask({
        title: "Empty the trash",
        confirm: "Destroy all",
        isDestructive: true,
        prepare: () => get(TRASH_URL),
        body: (entries) => {
            const names = format.names(entries.map(({ trash }) => trash.name), "volume");
            return h("p", h("strong", `You lose all data and snapshots of ${names}.`),
                " The backups are kept.");
        },
        async submit(values, entries) {
            const failures = [];
            for (const entry of entries) {
                try {
                    await destroyEntry(entry);
                } catch (error) {
                    failures.push(error);
                    /* Without a manager or a session, each further request would fail too. */
                    if ([0, 401].includes(error.status) || error.code === "no_leader")
                        throw error;
                }
            }

            if (failures.length > 0)
                throw new Error(`${failures.length} of the ${entries.length} entries may be ` +
                    `left: ${failures[0].message}`);
            return "The trash was emptied.";
        },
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

export function openTrash() {
    const volumes = new Source(() => get(TRASH_URL), 2000);
    const describe = () => [
        heading("Trash", "Deleted volumes stay here until they expire, or a disk needs the space.",
            volumes.value?.length > 0 && action("Empty trash", emptyTrash, { kind: "risky" })),
        h("section.card", show(volumes, (all) => (all.length === 0
            ? empty("trash", "The trash is empty", "A deleted volume can be brought back here.")
            : list(COLUMNS, all.map((v) => ({ ...v, ...v.trash })), (v) => v.id)))),
    ];
    return { title: () => "Trash", describe };
}
