/* SPDX-License-Identifier: Apache-2.0 */
/* The overview's card with the capacity and its forecast. */
import { h } from "./dom.js";
import * as format from "./format.js";
import { icon } from "./icons.js";
import { bar, card, muted, show } from "./parts.js";
import { binaryStep, plot, swatch, timeChart, valueAxis } from "./plot.js";
import { state } from "./state.js";

const FULL_SOON_MS = 14 * format.DAY_MS;
const FORECAST_MAX_MS = 3 * 365 * format.DAY_MS;

function usage({ capacity, disks }) {
    const { used_bytes: used, capacity_bytes: total, classes } = capacity;
    const provisioned = capacity.provisioned_bytes;
    const snapshots = Math.min(used, capacity.snapshot_bytes);
    const trash = Math.min(used - snapshots, capacity.trash_bytes);
    const data = used - snapshots - trash;

    const leftFor = ({ replicas, erasure }) => " left for data with " +
        (erasure ? `the erasure code ${erasure}` : format.plural(replicas, "replica"));
    /* The layout of the most volumes gives the main figure. Replicas win a tie with the code. */
    const [first = capacity, ...others] = [...capacity.layouts ?? []].reverse()
        .sort((a, b) => (b.volumes ?? 0) - (a.volumes ?? 0));

    const entry = (tone, label, bytes) =>
        h("li", swatch(tone), muted(label), format.size(bytes));
    return h("div.usage",
        h("p", h("span.value", format.size(first.available_bytes)), muted(leftFor(first))),
        others.map((one) => h("p", `or ${format.size(one.available_bytes)}`, muted(leftFor(one)))),
        classes.length > 1 && h("ul.legend", classes.map((one) =>
            h("li", h("strong", one.name), one.name === capacity.default_class && muted("default"),
                format.size(one.available_bytes), muted(leftFor(one))))),
        h("p.raw", h("strong", "Raw space, with all replicas: "),
            `${format.size(used)} of ${format.size(total)} used (${format.percent(used, total)})`,
            disks.up < disks.total && ", on the disks that answer", ".",
            provisioned > 0 && ` Full volumes would use ${format.size(provisioned)}.`),
        bar(total, [data, "data"], [snapshots, "snapshots"], [trash, "trash"]),
        h("ul.legend",
            entry("write", "Volumes", data),
            entry("read", "Snapshots", snapshots),
            entry("stage-1", "Trash", trash),
            capacity.witness_capacity_bytes > 0 && h("li", muted("Witnesses"),
                `${format.size(capacity.witness_used_bytes)} of ` +
                    format.size(capacity.witness_capacity_bytes))));
}

function forecast({ samples, growth_bytes_per_day: growth, full_at: fullAt }) {
    if (growth === null)
        return h("p.forecast.muted", icon("info"), "A forecast needs a longer history.");
    if (growth <= 0)
        return h("p.forecast", icon("ok"), "The used space is not growing.");

    const leftMs = Date.parse(fullAt) - Date.parse(samples.at(-1)?.time);
    const isSoon = leftMs < FULL_SOON_MS;
    return h("p.forecast", { class: isSoon && "soon" }, icon(isSoon ? "warning" : "info"),
        h("span", `The raw use grows by ${format.size(growth)} a day. `,
            h("strong", leftMs < FORECAST_MAX_MS
                ? `Full in about ${format.duration(leftMs)}, on ${format.date(fullAt)}.`
                : "The space lasts for years.")));
}

/* The forecast takes at most two thirds of the chart, so that the history stays readable. */
function projection({ growth_bytes_per_day: growth, full_at: fullAt }, first, last) {
    if (!(growth > 0))
        return [];
    const x = Math.min(Date.parse(fullAt) || Infinity, last.x + 2 * (last.x - first.x));
    return [last, { x, y: last.y + growth * (x - last.x) / format.DAY_MS }];
}

function configure(capacity) {
    const points = (key) => capacity.samples.map((s) => ({ x: Date.parse(s.time), y: s[key] }));
    const [used, total] = [points("used_bytes"), points("capacity_bytes")];
    const expected = projection(capacity, used[0], used.at(-1));
    const to = Math.max(used.at(-1).x, expected.at(-1)?.x ?? 0);
    total.push({ x: to, y: total.at(-1).y });

    const highest = Math.max(...total.map((point) => point.y));
    const axis = valueAxis(format.size, { stepSize: binaryStep(highest) });
    const series = [
        { label: "Used", tone: "write", points: used },
        { label: "Forecast", tone: "write", points: expected, dashed: true },
        { label: "Capacity", tone: "muted", points: total, dashed: true },
    ];
    return timeChart({ series, from: used[0].x, to, text: format.size, axis, mode: "nearest" });
}

function trend({ capacity }) {
    const version = `${capacity.samples.at(-1)?.time} ${capacity.full_at}`;
    return h("div.trend", forecast(capacity), capacity.samples.length > 2 && [
        plot("The used space, its forecast and the capacity", version, () => configure(capacity)),
        h("ul.legend", h("li", swatch("write"), muted("Raw use, and its forecast (dashed)")),
            h("li", swatch("muted"), muted("Raw capacity"))),
    ]);
}

export function capacityCard(history) {
    return card("Capacity", null,
        show(state.status, usage), state.status.value && show(history, trend));
}
