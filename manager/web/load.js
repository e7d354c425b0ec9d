/* SPDX-License-Identifier: Apache-2.0 */
/* The screen with the present load of each volume and disk, as in qbd top. */
import { get, query } from "./api.js";
import { h } from "./dom.js";
import * as format from "./format.js";
import { badge, card, empty, heading, list, muted, show, volumeLink } from "./parts.js";
import { Source } from "./state.js";

const VOLUMES_SHOWN = 20;

const FIGURES = [
    ["Read IOPS", "read_iops", format.compact, "number"],
    ["Write IOPS", "write_iops", format.compact, "number"],
    ["Read", "read_bytes_per_second", format.rate],
    ["Write", "write_bytes_per_second", format.rate],
    ["Read latency", "read_latency_us", format.latency],
    ["Write latency", "write_latency_us", format.latency],
].map(([title, sort, text, kind = "number optional"]) => ({
    title, sort, kind, cell: ({ [sort]: value }) => (value ? text(value) : muted(text(value))),
}));

const VOLUME_COLUMNS = [
    { title: "Volume", kind: "text", sort: "name", cell: (v) => volumeLink(v.id, v.name) },
    { title: "Connected", kind: "text optional", cell: (v) => muted(v.connected?.join(", ")) },
    ...FIGURES,
];

function diskName({ name, state }) {
    return [h("a.name", { href: `#/volumes${query({ disk: name })}` }, name),
        state !== "up" && [" ", badge(state)]];
}

const DISK_COLUMNS = [
    { title: "Disk", kind: "text", sort: "name", cell: diskName },
    { title: "Host", kind: "text optional", sort: "host", cell: (disk) => muted(disk.host) },
    ...FIGURES,
];

async function getLoad(url) {
    return (await get(url)).map((item) => ({ ...item, ...item.load }));
}

export function openLoad() {
    const order = { key: "-iops" };
    const filter = () => query({ sort: order.key, limit: VOLUMES_SHOWN, poll: "false" });
    const volumes = new Source(() => getLoad(`/v1/volumes${filter()}`), 2000);
    const disks = new Source(() => getLoad("/v1/disks"), 2000);
    order.change = (key) => {
        order.key = key;
        volumes.refresh();
    };
    const describe = () => [
        heading("Load", "The requests of the last second, and their mean latency."),
        h("div.load", card("Volumes",
            volumes.value?.length === VOLUMES_SHOWN && `The first ${VOLUMES_SHOWN}`,
            show(volumes, (all) => (all.length === 0 ? empty("volume", "No volumes yet")
                : list(VOLUME_COLUMNS, all, (v) => v.id, order))))),
        h("div.load", card("Disks", "Each replica gets every write",
            show(disks, (all) => list(DISK_COLUMNS, all, (disk) => disk.id)))),
    ];
    return { title: () => "Load", describe };
}
