/* SPDX-License-Identifier: Apache-2.0 */
/* The screen of one volume. */
import { findVolumeId, get, path, query } from "./api.js";
import { attachedHosts, attachmentsCard, writerCard } from "./attachments.js";
import { backUp } from "./backup_actions.js";
import { backupsCard, watchBackups } from "./backups.js";
import { h } from "./dom.js";
import { recentEventsCard, watchRecentEvents } from "./events.js";
import * as format from "./format.js";
import { icon } from "./icons.js";
import { layoutCard } from "./layout.js";
import { action, badge, card, commandList, empty, facts, heading, notice } from "./parts.js";
import { problems, prose, show, toneOf } from "./parts.js";
import { describeLimits } from "./properties.js";
import { cloneVolumes } from "./selection.js";
import { Source, redraw, stopSources, state } from "./state.js";
import { traceCard, watchTrace } from "./trace.js";
import { trashActions } from "./trash.js";
import { loadTree, treeCard } from "./tree.js";
import { changeVolume, deleteVolume, flatten, resizeVolume } from "./volume_actions.js";
import { moveReplica, stopJob, stopMove, takeSnapshot } from "./volume_actions.js";

function title(volume) {
    return [volume.trash?.name ?? volume.name, badge(volume.health),
        volume.trash && h("span.tag", "in the trash"), volume.class && h("span.tag", volume.class),
        volume.read_only && h("span.tag", "read-only"),
        volume.sector_size_bytes === 512 && h("span.tag", "512-byte sectors"),
        volume.job && h("span.tag", `${volume.job} in progress`)];
}

function actions(volume) {
    return volume.trash ? trashActions(volume, "") : !volume.hidden && [
        action("Take snapshot", () => takeSnapshot(volume),
            { kind: "primary", symbol: "snapshot" }),
        action("Clone", () => cloneVolumes([volume])),
        action("Back up", () => backUp(volume.name)),
        action("Resize", () => resizeVolume(volume)),
        action("Properties", () => changeVolume(volume)),
        volume.job ? action(`Stop ${volume.job}`, () => stopJob(volume))
            : volume.base && action("Flatten", () => flatten(volume)),
        action("Delete", () => deleteVolume(volume), { kind: "risky" }),
    ];
}

function limits(volume) {
    const [first = "None", ...others] = describeLimits(volume);
    return ["Limits", first, others.length > 0 && `and ${others.join(", ")}`];
}

/* An NBD client uses a volume without an attachment. */
function users(volume) {
    const { connections, connected = [], clients } = volume;
    const hosts = attachedHosts(volume);
    const admitted = volume.claim ? `Claim ${volume.claim}`
        : `Admits ${clients?.join(", ") || "storage hosts"}`;
    if (hosts || !connections)
        return ["Attached to", hosts || "No host", admitted];
    return ["Used by", format.names(connected, "client") || "NBD clients", admitted];
}

function redundancy({ erasure, raw_bytes: raw, replicas, witnesses }) {
    if (erasure)
        return `Erasure code ${erasure}, ${format.size(raw)} on the disks`;
    return replicas &&
        format.plural(replicas, "replica") + (witnesses.length > 0 ? " and a witness" : "");
}

function figures(volume) {
    const { size_bytes: size, used_bytes: used, load } = volume;
    return facts(
        ["Size", format.size(size), redundancy(volume)],
        ["Data", format.size(used), `${format.percent(used, size)} of the size`],
        ["Held by snapshots", format.size(volume.snapshot_bytes),
            format.plural(format.namedSnapshots(volume), "snapshot")],
        load && ["Load", `${format.compact(load.read_iops + load.write_iops)} IOPS`,
            format.rate(load.read_bytes_per_second + load.write_bytes_per_second)],
        users(volume),
        limits(volume));
}

/* ---- the path from the clients to the replicas ---- */

/* Describes one box of the diagram. */
function station(symbol, name, remark, isIdle) {
    return h("div.station", { class: isIdle && "idle" },
        icon(symbol), h("strong", name), h("span.muted", remark));
}

function memberRemark(member) {
    const { state: name, resync_done_bytes: done, resync_left_bytes: left } = member;
    if (name === "resyncing")
        return `${format.percent(done, done + left)}, at most ${format.size(left)} to go`;
    if (name === "behind" && member.behind > 0)
        return `By ${format.plural(member.behind, "write")}`;
    const held = member.used_bytes + member.snapshot_bytes;
    if (member.role === "witness" && held > 0)
        return `Holds ${format.size(held)} of recent writes`;
    return member.error;
}

function replica(member) {
    const remark = memberRemark(member);
    return h("li", { key: member.id, class: toneOf(member.state) }, h("div.replica",
        h("div", h("a", { href: `#/volumes${query({ disk: member.disk })}` }, member.disk),
            h("p.muted", member.host ?? "unknown host",
                member.role !== "voter" && `, ${member.role}`)),
        badge(member.state),
        remark && h("p.remark", remark)));
}

/* The disks of a wide volume are counted by their state. The layout card shows each of them. */
function disksByState(members, role) {
    return [...new Set(members.map((member) => member.state))].sort().reverse().map((name) => {
        const alike = members.filter((member) => member.state === name);
        const hosts = [...new Set(alike.map((member) => member.host ?? "unknown host"))];
        const sum = (key) => alike.reduce((total, member) => total + (member[key] ?? 0), 0);

        const remark = memberRemark({ state: name, role, behind: sum("behind"),
            used_bytes: sum("used_bytes"), snapshot_bytes: sum("snapshot_bytes"),
            resync_done_bytes: sum("resync_done_bytes"),
            resync_left_bytes: sum("resync_left_bytes") });

        return alike.length === 1 ? replica(alike[0])
            : h("li", { key: `${role} ${name}`, class: toneOf(name) }, h("div.replica",
                h("div", h("strong", `${alike.length} disks`),
                    h("p.muted", `on ${format.names(hosts, "host")}`,
                        role === "witness" && ", witnesses")),
                badge(name),
                remark && h("p.remark", remark)));
    });
}

function disksByRole(members) {
    return [...disksByState(members.filter(({ role }) => role !== "witness"), "voter"),
        ...disksByState(members.filter(({ role }) => role === "witness"), "witness")];
}

const LOCALITY_REMARKS = {
    off: "Locality is off.",
    waiting: "A replica follows when that use has lasted.",
    paused: "A replica follows after repairs and rebalancing, if the setting rebalance is on.",
    moving: "A replica is moving there.",
    no_place: "No disk of that host can take more of it now.",
};

function locality({ local_host: host, local_share: share, locality_state: name }) {
    if (!host || name === "no_host")
        return "";
    return ` ${format.percent(share, 1)} of the volume is on ${host}, which uses it. ` +
        (LOCALITY_REMARKS[name] ?? "");
}

function moveButton(volume, move) {
    if (!move || volume.hidden)
        return null;
    return move.done ? action("Move", () => moveReplica(volume), { kind: "small" })
        : action("Stop move", () => stopMove(volume), { kind: "small" });
}

function replicasCard(volume, move) {
    const { connections = 0, connected, holder, members } = volume;
    const host = attachedHosts(volume) || null;
    const byDisk = (a, b) => String(a.disk).localeCompare(b.disk);
    if (!members)
        return card("Replicas", null, empty("disk", "No disk that answers has a replica"));

    const blocked = move?.volumes[0]?.blocked;
    return card("Replicas", moveButton(volume, move),
        blocked && notice("warning", "The move waits: ", prose(blocked)),
        h("p.lead", `${format.capitalize(volume.redundancy)}.${locality(volume)}`),
        h("div.path",
            station("client",
                host ?? (connections ? connected.join(", ") || "Shared" : "No client"),
                format.plural(connections, "connection"), !host && !connections),
            station("frontend", holder ?? "Not open", "front end", !holder),
            h("ul", volume.part_count > 1 ? disksByRole(members)
                : [...members].sort(byDisk).map(replica))));
}

function rollbackNotice({ rollback, job }) {
    return rollback && !["done", "canceled"].includes(rollback.state) &&
        notice(job ? "busy" : "warning", prose(format.sentence(rollback.message)));
}

function uri(scheme, address, name, ...parameters) {
    const isUnix = address.startsWith("unix:");
    const all = isUnix ? [`socket=${address.slice("unix:".length)}`, ...parameters] : parameters;
    return (isUnix ? `${scheme}+unix:///${name}` : `${scheme}://${address}/${name}`) +
        (all.length > 0 ? `?${all.join("&")}` : "");
}

function connectCard({ name, hidden, clients = [] }, hosts, settings) {
    const address = hosts.value?.find((host) => host.nbd_address)?.nbd_address ?? "HOST";
    const admitted = (prefix) => clients.filter((client) => client.startsWith(prefix))
        .map((client) => client.slice(prefix.length));
    const networks = settings.value?.["require-tls"] === "off" ? admitted("plain:") : [];
    const keys = admitted("psk:");
    const allow = clients.includes("all") ? "" : ` && qbd volume allow ${name} CLIENT`;

    return !hidden && card("How to connect", null, commandList(
        [`As the device /dev/qbd/${name}, on a host of the cluster:`, `qbd attach ${name}`],
        ["As a socket for qemu, on a host of the cluster:", `qbd attach ${name} --socket`],
        ["A host without disks must be admitted first:", `qbd volume allow ${name} HOST`],
        networks.length > 0 &&
            [`Without TLS, from ${networks.join(", ")}:`, uri("nbd", address, name)],
        keys.length > 0 && [`With the pre-shared key of ${keys.join(", ")}:`,
            uri("nbds", address, name, "tls-psk-file=FILE")],
        [networks.length + keys.length > 0 ? "With a certificate, from anywhere:"
            : "Any other NBD client needs a certificate:",
        `qbd client add CLIENT DIR${allow}`,
        uri("nbds", address, name, "tls-certificates=DIR")]));
}

/* ---- the screen ---- */

function notFound(title, ...remark) {
    return [heading(title), h("section.card",
        empty("volume", "This volume does not exist", "It may have been deleted. ", remark))];
}

function openById(id) {
    const volume = new Source(() => get(path`/v1/volumes/${id}`), 1000);
    const move = new Source(() => get(path`/v1/volumes/${id}/move`), 5000);
    const trace = watchTrace(id);
    const tree = new Source(() => loadTree(id), 5000);
    const backups = watchBackups(id);
    const hosts = new Source(() => get("/v1/hosts"));
    const settings = new Source(() => get("/v1/settings"));
    const events = watchRecentEvents(id);

    const details = (v) => [
        rollbackNotice(v),
        h("section.card", { "aria-label": "Summary" },
            problems(v.problems ?? [], { namesVolumes: false }), figures(v)),
        h("div.columns", h("div.stack", writerCard(v), attachmentsCard(v),
            replicasCard(v, move.value)),
            traceCard(trace, v.load)),
        layoutCard(v),
        treeCard(tree, v),
        h("div.columns", connectCard(v, hosts, settings), backupsCard(backups, v)),
        recentEventsCard(events, id),
    ];

    function describe() {
        const v = volume.value;
        if (volume.error?.status !== 404)
            return [v ? heading(title(v), null, actions(v)) : heading("Volume"),
                show(volume, details)];
        stopSources({ except: state.status });
        return notFound(v?.name ?? "Volume",
            h("a", { href: `#/events${query({ volume: id })}` }, "See its events"));
    }

    return { title: () => volume.value?.name ?? "Volume", describe };
}

/* The address has the volume's id or its name. */
export function openVolume({ id: idOrName }) {
    let screen = null;
    const search = new Source(async (signal) => {
        const id = await findVolumeId(idOrName, signal);
        if (!signal.aborted) {
            screen = id ? openById(id) : { describe: () => notFound(idOrName) };
            search.stop();
            redraw();
        }
        return id;
    }, 2000);

    const describe = () => [h("a.back", { href: "#/volumes" }, "Volumes"),
        screen ? screen.describe() : [heading("Volume"), show(search, () => null)]];
    return { title: () => screen?.title?.() ?? "Volume", describe };
}
