/* SPDX-License-Identifier: Apache-2.0 */
/* The list of volumes. The manager searches and pages it, so its length costs the page nothing. */
import { pick, query, request } from "./api.js";
import { attachedHosts } from "./attachments.js";
import { h } from "./dom.js";
import * as format from "./format.js";
import { icon } from "./icons.js";
import { watchVolumeJobs } from "./jobs.js";
import { action, badge, empty, fill, heading, list, muted, searchBox } from "./parts.js";
import { show, time, volumeLink } from "./parts.js";
import { Selection } from "./selection.js";
import { Source, mayChange, redraw, state } from "./state.js";
import { createVolume } from "./volume_actions.js";

const PAGE_VOLUMES = 50;
const HEALTHS = ["", "healthy", "degraded", "unavailable"];

function isHalfRolledBack(volume) {
    return state.status.value?.problems.some(({ code, subject }) =>
        code === "rollback_incomplete" && subject === volume.name);
}

function name(volume) {
    return [volumeLink(volume.id, volume.name), volume.base && h("span.tag", "clone"),
        isHalfRolledBack(volume) && h("span.tag", "half rolled back"),
        volume.hidden && h("span.tag", "deleted, but still needed"),
        volume.erasure && h("span.tag", `erasure code ${volume.erasure}`),
        volume.claim && h("span.tag", `claim ${volume.claim}`),
        volume.class && h("span.tag", volume.class), volume.job && h("span.tag", volume.job)];
}

function user(volume) {
    if (volume.attachments?.some((a) => a.state === "host_down"))
        return h("span.flag.warning", icon("warning"), volume.attachments
            .filter((a) => a.state !== "fenced")
            .map((a) => (a.state === "host_down" ? `${a.host} (down)` : a.host)).join(", "));
    if (volume.writer && !volume.writer_connected)
        return h("span.flag.warning", icon("warning"), `${volume.writer} (not connected)`);
    return attachedHosts(volume) ||
        (volume.connected?.join(", ") || muted(volume.connections ? "shared" : format.UNKNOWN));
}

/* A volume that has dropped a lost disk lists fewer disks than it needs. */
function diskCount({ disks, replicas = 0, unavailable_disks: unavailable = [] }) {
    const isUnavailable = (disk) => unavailable.includes(disk);
    const working = disks.length - disks.filter(isUnavailable).length;
    const wanted = Math.max(disks.length, replicas);
    const title = disks.map((d) => (isUnavailable(d) ? `${d} (unavailable)` : d)).join(", ");
    return working === wanted ? h("span.muted", { title }, wanted)
        : h("span.flag.warning", { title }, icon("warning"), `${working}\u00a0of\u00a0${wanted}`);
}

const WITHOUT_BACKUP = { waiting: "Not yet", opted_out: "Opted out", missing: "None" };

/* A missing backup is a warning only if the status takes it for one. */
function lastBackup({ last_backup: backup, backup_state: name, schedules = [] }) {
    const text = backup ? time(backup.created_at) : WITHOUT_BACKUP[name] ?? format.UNKNOWN;
    const title = `Schedules: ${schedules.join(", ") || "none"}`;
    const isProblem = name === "missing" &&
        state.status.value?.problems.some(({ code }) => code === "backup_missing");
    if (isProblem)
        return h("span.flag.warning", { title }, icon("warning"), text);
    return h(name === "recent" ? "span" : "span.muted", { title }, text);
}

const COLUMNS = [
    { title: "Name", kind: "text", sort: "name", cell: name },
    { title: "Health", sort: "health", cell: (v) => badge(v.health) },
    { title: "Size", kind: "number", sort: "size_bytes", cell: (v) => format.size(v.size_bytes) },
    { title: "Data", kind: "number optional", sort: "used_bytes",
        cell: (v) => format.size(v.used_bytes) },
    { title: "Written", kind: "optional plain", cell: (v) => fill(v.used_bytes, v.size_bytes) },
    { title: "Snapshots", kind: "number optional", sort: "snapshots",
        cell: (v) => format.namedSnapshots(v) || muted(0) },
    { title: "Used by", kind: "optional", cell: user },
    { title: "Last backup", kind: "number optional", cell: lastBackup },
    { title: "Disks", kind: "number optional", cell: diskCount },
];

class VolumeList {
    #selection = new Selection();
    #jobsCard = watchVolumeJobs();

    constructor({ search = "", health = "", disk = "", sort = "", offset }) {
        offset = Math.max(0, parseInt(offset, 10) || 0);
        this.filter = { search, health, disk, sort, offset };
        this.page = new Source(() => this.load(), 2000);
    }

    /* The status counts the hidden volumes, so the list has them too. */
    async load() {
        const filter = this.filter;
        const parameters =
            query({ ...filter, limit: PAGE_VOLUMES, poll: "false", hidden: true, trash: "false" });
        const { headers, body } = await request("GET", `/v1/volumes${parameters}`);
        const total = Number(headers.get("X-Total-Count"));

        /* The volumes of the last page may have been deleted. */
        const lastOffset = Math.floor(Math.max(0, total - 1) / PAGE_VOLUMES) * PAGE_VOLUMES;
        if (body.length === 0 && filter.offset > lastOffset && filter === this.filter)
            this.change({ offset: lastOffset });
        return { filter, volumes: body, total };
    }

    /* The address follows the filter, so the back button and a bookmark return to this list. */
    change(changes) {
        /* The user may have left the screen meanwhile. */
        if (!location.hash.match(/^#\/?volumes(\?|$)/))
            return;

        this.filter = { ...this.filter, offset: 0, ...changes };
        history.replaceState(null, "", `#/volumes${query(this.filter)}`);
        this.page.refresh();
        redraw();
    }

    healthButton(health) {
        const n = state.status.value?.volumes[health || "total"];
        const isChosen = String(health === this.filter.health);
        return h("button",
            { type: "button", "aria-pressed": isChosen, onclick: () => this.change({ health }) },
            format.capitalize(health || "all"), n > 0 && h("span.muted.optional", format.count(n)));
    }

    toolbar() {
        const { disk } = this.filter;
        return h("header.toolbar",
            searchBox("Search by name", this.filter.search, (search) => this.change({ search })),
            disk && h("button", { type: "button", onclick: () => this.change({ disk: "" }) },
                `On ${disk}`, muted("×"), h("span.unseen", "Remove this filter")),
            h("div.choices", { role: "group", "aria-label": "Health" },
                HEALTHS.map((health) => this.healthButton(health))));
    }

    pager({ filter: { offset }, volumes, total }) {
        const turn = (label, to, isPossible) => h("button.small", {
            type: "button",
            "aria-disabled": !isPossible && "true",
            onclick: () => isPossible && this.change({ offset: Math.max(0, to) }),
        }, label);
        const end = offset + volumes.length;
        return h("footer",
            h("span.muted", { role: "status" },
                `${format.count(offset + 1)} to ${format.count(end)} of ${format.count(total)}`),
            volumes.length < total && h("div.actions",
                turn("Previous", offset - PAGE_VOLUMES, offset > 0),
                turn("Next", offset + PAGE_VOLUMES, end < total)));
    }

    results(page) {
        const order = { key: page.filter.sort || "name", change: (sort) => this.change({ sort }) };
        const columns = mayChange() ? [this.#selection.column(), ...COLUMNS] : COLUMNS;
        if (page.volumes.length > 0)
            return [list(columns, page.volumes, (volume) => volume.id, order), this.pager(page)];
        if (!query(pick(page.filter, "search", "health", "disk")))
            return empty("volume", "No volumes yet", "A new volume takes space only for the data ",
                "that is written to it.");
        /* This link differs from the address, so it opens the screen again with an empty box. */
        return empty("search", "No volume matches", h("a", { href: "#/volumes" }, "Show all"));
    }

    title() {
        return "Volumes";
    }

    describe() {
        const all = state.status.value?.volumes;
        const summary = all && `${format.plural(all.total, "volume")} with a total size of ` +
            `${format.size(all.size_bytes)}; ` +
            `${format.count(all.with_clients ?? all.in_use)} in use`;
        this.#selection.follow(this.page.value?.volumes ?? []);
        return [
            heading("Volumes", summary ?? "\u00a0",
                action("Create volume", createVolume, { kind: "primary", symbol: "plus" })),
            h("section.card", this.toolbar(), show(this.page, (page) => this.results(page))),
            this.#jobsCard(),
            this.#selection.bar(),
        ];
    }
}

export function openVolumes(parameters) {
    return new VolumeList(parameters);
}
