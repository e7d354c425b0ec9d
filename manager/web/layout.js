/* SPDX-License-Identifier: Apache-2.0 */
/* The card that shows how the parts of a volume lie on the disks. */
import { query } from "./api.js";
import { h } from "./dom.js";
import * as format from "./format.js";
import { badge, card, muted, toneOf } from "./parts.js";

const LABELS_MAX = 4;
const OUTLINED_PARTS_MAX = 128;

function describe(part) {
    if (part.isSpare)
        return `Part ${part.index} is ${part.health}. The volume uses it when it grows.`;
    const from = format.size(part.offset_bytes);
    const to = format.size(part.offset_bytes + part.length_bytes);
    return `Part ${part.index} is ${part.health}. It has ${format.size(part.used_bytes)} of the ` +
        `data between ${from} and ${to}, on ${part.disks.join(", ") || "no disk that answers"}.`;
}

/* Each part has its own column, so the replicas of a part are above each other. */
function cells(parts, stateOf, isWitness) {
    /* The fill is a percentage, rounded up to a multiple of 10. */
    const fill = (part) => Math.ceil(10 * part.used_bytes * part.width / part.length_bytes) * 10;
    return h("div.cells", parts.map((part) => h(part.isSpare ? "i.spare" : "i", {
        key: part.index, class: toneOf(stateOf(part)), title: describe(part),
        style: { "--column": part.index, "--fill": `${isWitness ? 0 : fill(part)}%` } })));
}

/* Labels the addresses at which rows of parts begin, as far as the labels have room, and the end of
 * the volume. */
function axis(parts, sizeBytes) {
    const step = parts.length / LABELS_MAX;
    const end = parts.filter((part) => !part.isSpare).length;

    const marks = [];
    for (const part of parts) {
        const beginsRow = part.offset_bytes !== parts[part.index - 1]?.offset_bytes;
        const hasRoomBefore = part.index >= (marks.at(-1)?.index ?? -step) + step;
        const hasRoomAfter = part.index <= end - step;
        if (beginsRow && hasRoomBefore && hasRoomAfter)
            marks.push(part);
    }

    const label = (column, bytes, kind) =>
        h("span", { class: kind, style: { "--column": column } }, bytes ? format.size(bytes) : "0");
    return h("div.axis",
        marks.map((part) => label(part.index, part.offset_bytes, part.index > 0 && "optional")),
        label(end, sizeBytes, "end"));
}

/* The last row of parts can reach beyond the end of the volume, and further rows can follow it. */
function clipped(part, sizeBytes) {
    const length = Math.min(part.length_bytes, sizeBytes - part.offset_bytes);
    return length > 0 ? { ...part, length_bytes: length } : { ...part, isSpare: true };
}

function figures({ part_count: n, used_bytes: used }, state) {
    return [h("span.number.optional", format.plural(n, "part")),
        h("span.number.optional", used === undefined ? format.UNKNOWN : format.size(used)),
        h("span.optional", toneOf(state) !== "ok" && badge(state))];
}

/* A disk has the state of its worst replica, which says nothing about its healthy parts. */
function diskLine(member, parts) {
    const { disk, state } = member;
    const isWitness = member.role === "witness";
    return h("div.line", { key: member.id },
        h("a", { href: `#/volumes${query({ disk })}`, title: member.host }, disk,
            isWitness && muted(" (witness)")),
        cells(parts.filter((part) => (isWitness ? part.witnesses : part.disks).includes(disk)),
            (part) => (part.health === "healthy" ? part.health : state), isWitness),
        figures(member, state));
}

function legend(parts) {
    const entry = (tone, fill, text) =>
        h("li", h("i", { class: tone, style: { "--fill": fill } }), muted(text));
    return h("ul.legend", entry("ok", "0%", "Empty"), entry("ok", "60%", "Holds data"),
        parts.at(-1).isSpare && entry("ok spare", "0%", "For growth"),
        entry("busy", "0%", "Catching up"), entry("warning", "0%", "Degraded"),
        entry("error", "0%", "Unavailable"));
}

export function layoutCard(volume) {
    const { members = [], size_bytes: size } = volume;
    const parts = volume.parts?.map((part) => clipped(part, size)) ?? [];
    const disks = new Set(members.map((member) => member.disk));
    const grid = { class: parts.length > OUTLINED_PARTS_MAX && "dense",
        style: { "--columns": parts.length } };
    return parts.length > 1 && card("Layout",
        `${parts.length} parts on ${format.plural(disks.size, "disk")}`,
        h("p.lead", "Each column is one part of the volume, with its replicas below it."),
        h("div.layout", grid, axis(parts, size),
            h("div.line.whole", h("strong", "Volume"), cells(parts, (part) => part.health),
                figures(volume, volume.health)),
            members.map((member) => diskLine(member, parts)),
            legend(parts)));
}
