/* SPDX-License-Identifier: Apache-2.0 */
/* The screen of the deleted volumes that can be brought back. */
import { get, path, request } from "./api.js";
import { ask, field } from "./dialog.js";
import { h } from "./dom.js";
import * as format from "./format.js";
import { action, badge, empty, heading, list, show, time } from "./parts.js";
import { Source } from "./state.js";
import { deleteVolume } from "./volume_actions.js";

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
    const volumes = new Source(() => get("/v1/volumes?trash=true&poll=false"), 2000);
    const describe = () => [
        heading("Trash", "Deleted volumes stay here until they expire, or a disk needs the space."),
        h("section.card", show(volumes, (all) => (all.length === 0
            ? empty("trash", "The trash is empty", "A deleted volume can be brought back here.")
            : list(COLUMNS, all.map((v) => ({ ...v, ...v.trash })), (v) => v.id)))),
    ];
    return { title: () => "Trash", describe };
}
