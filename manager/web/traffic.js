/* SPDX-License-Identifier: Apache-2.0 */
/* The overview's live charts of IOPS, throughput and latency. */
import { h } from "./dom.js";
import * as format from "./format.js";
import { card, empty, show } from "./parts.js";
import { binaryStep, plot, swatch, timeChart, valueAxis } from "./plot.js";

const SPAN_MIN_MS = 2 * format.MINUTE_MS;
const CHARTS = [
    { title: "IOPS", text: format.compact, read: "read_iops", write: "write_iops", least: 4 },
    {
        title: "Throughput", text: format.rate, isBinary: true, least: 4096,
        read: "read_bytes_per_second", write: "write_bytes_per_second",
    },
    {
        title: "Mean latency", text: format.latency, least: 100,
        read: "read_latency_us", write: "write_latency_us",
    },
];

/* Breaks the line where samples are missing, instead of inventing values there. */
function pointsOf(history, key) {
    const gapMs = 3 * 1000 * history.interval_seconds;
    const points = [];
    for (const sample of history.samples) {
        const x = Date.parse(sample.time);
        if (x - points.at(-1)?.x > gapMs)
            points.push({ x: x - 1, y: null });
        points.push({ x, y: sample[key] });
    }
    return points;
}

function configure(chart, history) {
    const to = Date.parse(history.samples.at(-1).time);
    const from = Math.min(Date.parse(history.samples[0].time), to - SPAN_MIN_MS);
    const series = [
        { label: "Read", tone: "read", points: pointsOf(history, chart.read) },
        { label: "Write", tone: "write", points: pointsOf(history, chart.write) },
    ];

    const highest = Math.max(...series.flatMap((s) => s.points.map((point) => point.y)));
    const axis = valueAxis(chart.text, chart.isBinary && { stepSize: binaryStep(highest) });
    axis.suggestedMax = chart.least;
    return timeChart({ series, from, to, text: chart.text, axis, mode: "index" });
}

function chartBody(chart, history) {
    const newest = history.samples.at(-1);
    if (!newest)
        return empty("overview", "No samples yet", "The first one arrives within seconds.");
    const reading = (label, tone) =>
        h("div", h("dt", swatch(tone), label), h("dd", chart.text(newest[chart[tone]])));
    return [
        h("dl.readings", reading("Read", "read"), reading("Write", "write")),
        plot(`${chart.title} in the last minutes`, newest.time, () => configure(chart, history)),
    ];
}

export function trafficCard(history) {
    return card("Client traffic", "All volumes together", show(history, (value) =>
        h("div.charts", CHARTS.map((chart) =>
            h("div", h("h3", chart.title), chartBody(chart, value))))));
}
