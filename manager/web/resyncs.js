/* SPDX-License-Identifier: Apache-2.0 */
/* The progress of resyncs. What is left is an upper bound, so the time left is one too. */
import { get } from "./api.js";
import { h } from "./dom.js";
import * as format from "./format.js";
import { badge, bar, card, list, muted, show, volumeLink } from "./parts.js";
import { Source } from "./state.js";

const LIST_URL = "/v1/volumes?resyncing=true&detailed=true&hidden=true&poll=false&limit=20";
const RATE_SPAN_MS = 20000;

function timeLeft(leftBytes, bytesPerSecond) {
    return bytesPerSecond > 0 && `about ${format.duration(1000 * leftBytes / bytesPerSecond)}`;
}

function progress({ done_bytes: done, left_bytes: left }) {
    return h("span.fill", bar(done + left, [done, "data"]),
        h("span", format.percent(done, done + left)));
}

/* Takes the `resync` of the status. */
export function resyncSummary(resync) {
    const time = timeLeft(resync.left_bytes, resync.bytes_per_second);
    return h("div.resync", progress(resync), h("p",
        h("strong", time ? `${format.capitalize(time)} left. ` : "The time left is not known. "),
        muted(`${format.plural(resync.replicas, "replica")}, ${format.size(resync.done_bytes)} `,
            `copied, at most ${format.size(resync.left_bytes)} to go`,
            time && ` at ${format.rate(resync.bytes_per_second)}`, ".")));
}

/* The manager knows only the rate of all resyncs, so the page measures that of each one. */
function withRate(resync, earlier) {
    const now = { at: Date.now(), done: resync.done_bytes };
    const samples = (earlier?.samples ?? [])
        .filter(({ at, done }) => now.at - at < RATE_SPAN_MS && done <= now.done).concat(now);
    const [first] = samples;
    return { ...resync, samples, rate: 1000 * (now.done - first.done) / (now.at - first.at) };
}

function resyncsOf(volume) {
    return (volume.members ?? []).filter((m) => ["resyncing", "needs resync"].includes(m.state))
        .map((member) => ({
            key: `${volume.id} ${member.id}`, volume, member,
            done_bytes: member.resync_done_bytes, left_bytes: member.resync_left_bytes,
        }));
}

export function watchResyncs() {
    let all = [];
    return new Source(async () => {
        const resyncs = (await get(LIST_URL)).flatMap(resyncsOf);
        all = resyncs.map((resync) => withRate(resync, all.find(({ key }) => key === resync.key)));
        return all;
    }, 1500);
}

const COLUMNS = [
    { title: "Volume", kind: "text", cell: (r) => volumeLink(r.volume.id, r.volume.name) },
    { title: "To disk", kind: "optional", cell: (r) => [r.member.disk, " ", muted(r.member.host)] },
    { title: "State", kind: "optional", cell: (r) => badge(r.member.state) },
    { title: "Progress", cell: progress },
    { title: "To go", kind: "number optional", cell: (r) => format.size(r.left_bytes) },
    { title: "Rate", kind: "number optional", cell: (r) => format.rate(r.rate) },
    {
        title: "Time left", kind: "number",
        cell: (r) => timeLeft(r.left_bytes, r.rate) || muted("not known"),
    },
];

/* `resyncs` is from watchResyncs(), and `total` is the `resync` of the status. */
export function resyncsCard(resyncs, total) {
    return card("Resyncs", null, show(resyncs, (all) => (all.length === 0
        ? h("p.quiet", "No resync is running.")
        : [
            total?.replicas > 1 && resyncSummary(total),
            list(COLUMNS, all, (resync) => resync.key),
            total?.replicas > all.length &&
                h("p.quiet", `This list has ${all.length} of ${format.count(total.replicas)}.`),
        ])));
}
