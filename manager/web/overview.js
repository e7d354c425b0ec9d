/* SPDX-License-Identifier: Apache-2.0 */
/* The first screen: health, client traffic, capacity and the latest events. */
import { get } from "./api.js";
import { capacityCard } from "./capacity.js";
import { h } from "./dom.js";
import { recentEventsCard, watchRecentEvents } from "./events.js";
import * as format from "./format.js";
import { icon } from "./icons.js";
import { card, facts, foldProblems, note, problems, show } from "./parts.js";
import { resyncSummary } from "./resyncs.js";
import { Source, state } from "./state.js";
import { trafficCard } from "./traffic.js";

function headline({ health, volumes, problems: unfolded }) {
    const all = foldProblems(unfolded);
    const are = (n) => `${format.plural(n, "volume")} ${n === 1 ? "is" : "are"}`;
    if (health === "ok")
        return "The cluster is healthy";
    if (volumes.unavailable > 0)
        return `${are(volumes.unavailable)} unavailable`;
    if (health === "error")
        return "The cluster has an error";
    if (volumes.degraded > 0)
        return `${are(volumes.degraded)} degraded`;
    return `${format.plural(all.length, "problem")} ${all.length > 1 ? "need" : "needs"} attention`;
}

/* Says how many further failures the cluster can tolerate. */
function margin({ health, volumes }) {
    if (health === "error")
        return "Clients are affected. Begin with the first problem below.";
    if (volumes.total === 0)
        return ["There is no volume yet. ", h("a", { href: "#/volumes" }, "Go to the volumes")];
    if (volumes.may_fail > 0)
        return `Any ${format.plural(volumes.may_fail, "disk")} may fail without stopping a volume.`;
    return "Requests are served, but the failure of a disk can stop a volume.";
}

function upOf({ up, total }) {
    return [format.count(up), h("small", ` of ${format.count(total)} up`)];
}

function missing({ up, total }) {
    return up < total && h("span.flag.warning", icon("warning"), `${total - up} unreachable`);
}

function volumeRemark(volumes) {
    const worst = volumes.unavailable > 0 ? "unavailable" : "degraded";
    const tone = worst === "degraded" ? "warning" : "error";
    const local = typeof volumes.local_share === "number"
        ? `, ${format.percent(volumes.local_share, 1)} local` : "";
    const inUse = volumes.with_clients ?? volumes.in_use;
    return volumes[worst] === 0 ? `${format.count(inUse)} in use${local}`
        : h("a.flag", { class: tone, href: `#/volumes?health=${worst}` }, icon(tone),
            `${format.count(volumes[worst])} ${worst}`);
}

function counts({ volumes, disks, frontends, managers, clients, leader }) {
    const diskRemark = disks.draining > 0 ? `${disks.draining} draining`
        : disks.maintenance > 0 ? `${disks.maintenance} under maintenance` : "All in service";
    return facts(
        ["Volumes", format.count(volumes.total), volumeRemark(volumes)],
        ["Snapshots", format.count(format.namedSnapshots(volumes)),
            format.plural(volumes.clones, "clone")],
        ["Disks", upOf(disks), missing(disks) || diskRemark],
        ["Front ends", upOf(frontends),
            missing(frontends) || format.plural(clients.connections, "connection")],
        ["Managers", upOf(managers),
            missing(managers) || (leader ? `${leader} leads` : "None leads")]);
}

function verdict(status) {
    const { isStale } = state.status;
    const tone = isStale ? "unknown" : status.health;
    return h("div.verdict", { class: tone }, h("span.emblem", icon(tone)),
        h("div", h("h2", isStale && "Last known: ", headline(status)),
            h("p.muted", margin(status)),
            status.backups?.volumes > 0 && h("p.muted", format.sentence(status.backups.message))));
}

function healthCard() {
    return h("section.card", { "aria-label": "Health" }, show(state.status, (status) => [
        verdict(status),
        problems(status.problems),
        counts(status),
        status.notes.length > 0 && h("ul.notes", status.notes.map((one) =>
            h("li", { key: one.code }, icon("info"), h("div", note(one))))),
    ]));
}

function resyncCard() {
    const resync = state.status.value?.resync;
    return resync?.replicas > 0 &&
        card("Resync", h("a", { href: "#/hosts" }, "Details"), resyncSummary(resync));
}

export function openOverview() {
    const history = new Source(() => get("/v1/history"), 2000);
    const events = watchRecentEvents();
    const describe = () => [
        h("h1.unseen", { tabindex: -1 }, "Overview"),
        healthCard(),
        resyncCard(),
        trafficCard(history),
        h("div.columns", capacityCard(history), recentEventsCard(events)),
    ];
    return { title: () => "Overview", describe };
}
