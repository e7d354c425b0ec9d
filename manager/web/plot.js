/* SPDX-License-Identifier: Apache-2.0 */
/* Charts. Chart.js draws them, and index.html loads it as the global Chart. */
import { h } from "./dom.js";
import * as format from "./format.js";
import { redraw } from "./state.js";

const { MINUTE_MS, HOUR_MS, DAY_MS } = format;
const TIME_STEPS_MS = [
    ...[1, 2, 5, 15, 30].map((n) => n * MINUTE_MS),
    ...[1, 3, 6, 12].map((n) => n * HOUR_MS),
    ...[1, 2, 7, 14, 28, 91].map((n) => n * DAY_MS),
];

const darkScheme = matchMedia("(prefers-color-scheme: dark)");
darkScheme.addEventListener("change", redraw);

/* Returns a color of base.css as #rrggbb, because a canvas cannot use CSS variables. */
export function color(name) {
    return getComputedStyle(document.documentElement).getPropertyValue(`--${name}`).trim();
}

/* Owns a chart for as long as it is in the document. The canvas is in a shadow root, where
 * render() does not see it. */
customElements.define("qbd-plot", class extends HTMLElement {
    #canvas = document.createElement("canvas");
    #chart = null;
    #input = null;

    constructor() {
        super();
        this.attachShadow({ mode: "open" }).append(this.#canvas);
    }

    set plot(input) {
        const hasChanged = input.version !== this.#input?.version;
        this.#input = input;
        if (!this.#chart || !hasChanged)
            return;
        const { data, options } = input.configure();
        /* Chart.js keeps the tooltip open only if the objects of the series stay the same. */
        data.datasets = data.datasets.map((series, i) =>
            Object.assign(this.#chart.data.datasets[i] ?? {}, series));
        Object.assign(this.#chart, { data, options }).update();
    }

    connectedCallback() {
        Chart.defaults.font.family = getComputedStyle(this).fontFamily;
        Chart.defaults.font.size = 11;
        this.#chart = new Chart(this.#canvas, this.#input.configure());
    }

    disconnectedCallback() {
        this.#chart?.destroy();
        this.#chart = null;
    }
});

/* `configure` returns the configuration for Chart.js. It runs only when `version` has changed. */
export function plot(label, version, configure, style) {
    const input = { version: `${version} ${darkScheme.matches}`, configure };
    return h("qbd-plot", { role: "img", "aria-label": label, plot: input, style });
}

export function commonOptions(tooltipCallbacks) {
    const tooltip = {
        backgroundColor: color("surface"), titleColor: color("text"), bodyColor: color("text"),
        borderColor: color("border-strong"), borderWidth: 1, padding: 10, boxPadding: 4,
        callbacks: tooltipCallbacks,
    };
    return {
        animation: false,
        maintainAspectRatio: false,
        plugins: { legend: { display: false }, tooltip },
    };
}

/* `text` formats a value. */
export function valueAxis(text, ticks) {
    return {
        beginAtZero: true,
        grid: { color: color("border"), drawBorder: false, drawTicks: false },
        ticks: {
            color: color("muted"), padding: 8, maxTicksLimit: 5, maxRotation: 0, ...ticks,
            callback: (value) => (value ? text(value) : "0"),
        },
    };
}

/* Sizes look round only if the ticks are a power of two apart. */
export function binaryStep(highest) {
    return 2 ** Math.ceil(Math.log2(Math.max(highest, 4096) / 4));
}

/* The time scale of Chart.js needs a date library, so this is a linear scale with round ticks. */
function timeAxis(min, max) {
    const step = TIME_STEPS_MS.find((ms) => (max - min) / ms <= 6) ?? 365 * DAY_MS;

    /* The ticks are multiples of the step in the browser's time zone. */
    const zoneMs = new Date(max).getTimezoneOffset() * MINUTE_MS;
    const ticks = [];
    for (let at = Math.ceil((min - zoneMs) / step) * step + zoneMs; at <= max; at += step)
        ticks.push({ value: at });

    const text = step >= DAY_MS ? format.day : format.minute;
    return {
        type: "linear", min, max,
        afterBuildTicks: (axis) => Object.assign(axis, { ticks }),
        /* Otherwise the chart would change its width whenever a label passes an end. */
        afterFit: (axis) => Object.assign(axis, { paddingLeft: 0, paddingRight: 16 }),
        grid: { display: false, drawBorder: false },
        ticks: { color: color("muted"), maxRotation: 0, callback: (value) => text(value) },
    };
}

function line({ label, tone, points, dashed }) {
    return {
        label, data: points,
        borderColor: color(tone), backgroundColor: `${color(tone)}1c`, fill: !dashed,
        borderWidth: 1.6, borderDash: dashed ? [4, 4] : [], borderJoinStyle: "round",
        pointRadius: 0, pointHoverRadius: 3, pointBackgroundColor: color(tone),
    };
}

/* Each series is { label, tone, points: [{ x: milliseconds, y }], dashed }. A null y is a gap.
 * `mode` is "index" if all series have the same times, and "nearest" otherwise. */
export function timeChart({ series, from, to, text, axis, mode }) {
    const title = to - from > HOUR_MS ? format.dayAndMinute : format.second;
    const options = commonOptions({
        title: ([item]) => title(item.parsed.x),
        label: (item) => `${item.dataset.label}: ${text(item.parsed.y)}`,
    });
    options.interaction = { mode, axis: "x", intersect: false };
    options.scales = { x: timeAxis(from, to), y: axis };
    return { type: "line", data: { datasets: series.map(line) }, options };
}

export function swatch(tone) {
    return h("span.swatch", { style: { color: `var(--${tone})` } });
}
