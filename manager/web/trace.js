/* SPDX-License-Identifier: Apache-2.0 */
/* The card that shows which replica a volume's writes wait for, and where it spends the time. */
import { get, path } from "./api.js";
import { h } from "./dom.js";
import * as format from "./format.js";
import { card, empty, show } from "./parts.js";
import { color, commonOptions, plot, swatch, valueAxis } from "./plot.js";
import { Source } from "./state.js";

/* A replica counts as slow if it takes this many times as long as the fastest. */
const SLOW_FACTOR = 2;
/* A replica that completes the majority less often than this hardly delays the volume. */
const DECIDING_SHARE = 0.1;
/* Only one write in 64 is sampled, so the measurements of a slow writer are added up. */
const SAMPLES_MIN = 10;
const KEEP_MS = 300000;

/* These add up to the time until a replica's acknowledgement arrives. */
const STAGES = [
    { key: "transit_us", label: "Transit", tone: "stage-1", where: "in transit" },
    { key: "receive_us", label: "Receive", tone: "stage-2", where: "in receiving the write" },
    { key: "wait_us", label: "Wait for the log", tone: "stage-3", where: "waiting for its log" },
    { key: "disk_us", label: "Disk", tone: "stage-4", where: "in its disk" },
    { key: "answer_us", label: "Answer", tone: "stage-5", where: "in sending the answer" },
];

function highest(items, valueOf) {
    return items.reduce((best, item) => (valueOf(item) > valueOf(best) ? item : best));
}

function cause(replica) {
    const { where } = highest(STAGES, (stage) => replica[stage.key]);
    return `It takes ${format.latency(replica.ack_us)}, with the largest part ${where}.`;
}

/* A write waits for the replica that completes its majority, which need not be the slowest. */
function finding(replicas) {
    const fastest = highest(replicas, (r) => -r.ack_us);
    const slow = replicas.filter((r) => r.ack_us >= SLOW_FACTOR * fastest.ack_us);
    const decider = highest(replicas, (r) => r.decided);
    if (slow.length === 0)
        return [h("strong", "The replicas that answer are about equally fast. "),
            `Writes wait most often for ${decider.name}. `, cause(decider)];
    const culprit = highest(slow, (r) => r.decided);
    if (culprit.decided >= DECIDING_SHARE * culprit.writes)
        return [h("strong", `${culprit.name} slows the writes down. `), cause(culprit)];
    return [h("strong", `${culprit.name} is slow, but writes rarely wait for it. `),
        cause(culprit)];
}

function configure(replicas) {
    const options = commonOptions({
        title: ([item]) => replicas[item.dataIndex].name,
        label: (item) => `${item.dataset.label}: ${format.latency(item.parsed.x)}`,
    });
    options.indexAxis = "y";
    options.interaction = { mode: "index", axis: "y", intersect: false };
    const axis = valueAxis(format.latency, { includeBounds: false });
    const x = { ...axis, stacked: true, bounds: "data" };
    /* The rows beside the chart line up with the bars only if the axis has a known height. */
    x.afterFit = (scale) => Object.assign(scale, { height: 28, paddingTop: 0 });
    options.scales = { x, y: { stacked: true, display: false } };
    const datasets = STAGES.map(({ key, label, tone }) => ({
        label, data: replicas.map((r) => r[key]), backgroundColor: color(tone), barThickness: 18,
        borderColor: color("surface"), borderWidth: { right: 1 }, borderSkipped: false,
    }));
    return { type: "bar", data: { labels: replicas.map((r) => r.name), datasets }, options };
}

function stagesText(replica) {
    const stages = STAGES.map(({ key, label }) => `${label} ${format.latency(replica[key])}`);
    return `${replica.name}: ${stages.join(", ")}.`;
}

function picture(trace) {
    const replicas = trace.replicas.filter((replica) => replica.ack_us > 0);
    const silent = trace.replicas.filter((replica) => !replicas.includes(replica));
    const label = (r) => h("li", { key: r.name },
        h("p", h("strong", r.name), " ", format.latency(r.ack_us)),
        h("p.muted", r.witness && "witness, ",
            `decides ${format.percent(r.decided, r.writes)} of its writes`));
    return [
        h("p.lead", silent.length > 0 &&
            h("strong", `No acknowledgement came from ${silent.map((r) => r.name).join(", ")}. `),
        finding(replicas)),
        h("div.trace", h("ul", replicas.map(label)),
            plot(replicas.map(stagesText).join(" "), trace.at, () => configure(replicas),
                { "--rows": replicas.length })),
        h("ul.legend", STAGES.map((stage) => h("li", swatch(stage.tone), stage.label))),
    ];
}

/* Adds up the traces of several parts and times for each disk. The newest ones come first. */
function combine(traces) {
    const sum = (items, valueOf) => items.reduce((total, item) => total + (valueOf(item) || 0), 0);

    /* A witness gets its entries late on purpose, so it counts only while a copy is silent. */
    const isSilentCopy = (r) => !r.witness && !(r.ack_us > 0);
    const all = traces.flatMap(({ at, writes, replicas }) =>
        replicas.filter((r) => !r.witness || replicas.some(isSilentCopy))
            .map((r) => ({ ...r, at, writes })));

    /* Only the disks of the newest poll are shown. */
    const names = new Set(all.filter((r) => r.at === traces[0].at).map((r) => r.name));
    const replicas = [...names].sort().map((name) => {
        const own = all.filter((r) => r.name === name && r.ack_us > 0);
        const writes = sum(own, (r) => r.writes);

        /* A disk that has stopped answering gets no times, so that picture() calls it silent. */
        const stillAnswers = own[0]?.at === traces[0].at;
        const keys = stillAnswers ? ["ack_us", ...STAGES.map(({ key }) => key)] : [];
        const mean = (key) => [key, sum(own, (r) => r[key] * r.writes) / writes];

        const decided = sum(own, (r) => r.decided);
        const witness = own.every((r) => r.witness);
        return { name, witness, writes, decided, ...Object.fromEntries(keys.map(mean)) };
    });

    return { at: traces[0].at, writes: sum(traces, (trace) => trace.writes), replicas };
}

/* The value is { trace }, with just enough of the newest measurements, or null. */
export function watchTrace(id) {
    let traces = [];
    return new Source(async (signal) => {
        const { volumes: parts } = await get(path`/v1/volumes/${id}/trace`, signal);
        const now = Date.now();
        for (const part of parts)
            if (part.writes > 0 && part.replicas.some((r) => !r.witness && r.ack_us > 0))
                traces.unshift({ ...part, at: now });

        /* All parts of the newest poll are kept. Older ones are kept while samples are lacking. */
        let nSamples = 0;
        traces = traces.filter(({ at, writes }) => {
            const isNeeded = at === traces[0].at || nSamples < SAMPLES_MIN;
            const isKept = isNeeded && now - at < KEEP_MS;
            if (isKept)
                nSamples += writes;
            return isKept;
        });
        return { trace: nSamples >= SAMPLES_MIN ? combine(traces) : null };
    }, 1000);
}

function noPicture(load) {
    return load?.write_latency_us
        ? empty("overview", `A write takes ${format.latency(load.write_latency_us)}`,
            "There are too few samples yet to show which replica the writes wait for.")
        : empty("overview", "No writes at present",
            "While a client writes, this shows which replica the writes wait for.");
}

export function traceCard(source, load) {
    const trace = source.value?.trace;
    const basis = trace && `${format.plural(trace.writes, "sample")} at ${format.second(trace.at)}`;
    return card("Write latency", basis,
        show(source, () => (trace ? picture(trace) : noPicture(load))));
}
