/* SPDX-License-Identifier: Apache-2.0 */
/* The card that shows how the parts of a volume lie on the disks. */
import { query } from "./api.js";
import { h } from "./dom.js";
import * as format from "./format.js";
import { card, toneOf } from "./parts.js";

function describe(part) {
    const from = format.size(part.offset_bytes);
    const to = format.size(part.offset_bytes + part.length_bytes);
    return `Part ${part.index} is ${part.health}. It has ${format.size(part.used_bytes)} of the ` +
        `data between ${from} and ${to}, on ${part.disks.join(", ") || "no disk that answers"}.`;
}

/* Each part has its own column, so the copies of a part are above each other. */
function line(name, parts, all, isWitness) {
    const fill = (part) => (isWitness ? 0 : part.used_bytes * part.width / part.length_bytes);
    const cell = (part) => h("i", { key: part.index, class: toneOf(part.health),
        title: describe(part), style: { left: `${100 * part.index / all.length}%`,
            width: `${100 / all.length}%`, "--fill": `${Math.ceil(100 * fill(part))}%` } });
    const used = parts.reduce((sum, part) => sum + part.used_bytes, 0);
    return [name, h("div.cells", parts.map(cell)),
        h("span.muted", format.plural(parts.length, "part"),
            !isWitness && `, ${format.size(used)}`)];
}

export function layoutCard({ parts = [], disks = [], witnesses = [] }) {
    const names = [...disks].sort((a, b) => a.localeCompare(b, "en", { numeric: true }));
    const ofDisk = (disk) => line(h("a", { href: `#/volumes${query({ disk })}` }, disk),
        parts.filter((part) => part.disks.includes(disk)), parts);
    const ofWitness = (disk) => line(h("span", disk, " ", h("span.tag", "witness")),
        parts.filter((part) => part.witnesses.includes(disk)), parts, true);
    return parts.length > 1 && card("Layout", null,
        h("p.lead", `The volume has ${parts.length} parts on ` +
            `${format.plural(disks.length, "disk")}. Each column is one part. Its color shows ` +
            "its health, and its dark area shows how much of it holds data."),
        h("div.layout", line(h("strong", "Volume"), parts, parts), names.map(ofDisk),
            witnesses.map(ofWitness)));
}
