/* SPDX-License-Identifier: Apache-2.0 */
/* The screen of hosts, disks and resyncs, with the actions that add, maintain, replace and
 * remove them. */
import { tellRemoval } from "./access.js";
import { get, path, query, pick, request, requestIf } from "./api.js";
import { ask, checkbox, choice, field, optionalField, tell } from "./dialog.js";
import { h } from "./dom.js";
import * as format from "./format.js";
import { icon } from "./icons.js";
import { action, badge, card, commandList, fill, heading, muted } from "./parts.js";
import { notice, prose, row, rowAction, show, sorted, table } from "./parts.js";
import { requestReducing } from "./reductions.js";
import { resyncsCard, watchResyncs } from "./resyncs.js";
import { Source, state } from "./state.js";

/* ---- actions ---- */

const NEW_HOSTS = {
    storage: { label: "Storage host", role: "storage", rest: " /dev/DRIVE" },
    witness: { label: "Small host for witnesses", role: "storage", rest: " /dev/DRIVE --witness" },
    client: { label: "Client, without disks", role: "client", rest: "" },
};

/* Only a command on the new host can set it up, so the page gives that command its token. */
function addHost() {
    ask({
        title: "Add a host",
        confirm: "Create token",
        body: () => [
            h("p", "A new host joins with a command and a token. The token admits one host."),
            choice("Kind of host", "kind", "storage",
                Object.entries(NEW_HOSTS).map(([kind, { label }]) => [kind, label])),
        ],
        async submit({ kind }) {
            const { role, rest } = NEW_HOSTS[kind];
            const { body } = await request("POST", "/v1/tokens", { role });
            tell("Join the new host",
                commandList(["Install qbd on the new host, and run there as root:",
                    `qbd cluster join ${body.token}${rest}`]),
                h("p", rest && "Replace /dev/DRIVE with an empty drive or a directory. ",
                    `Keep the token secret. It expires at ${format.moment(body.expires_at)}.`));
        },
    });
}

function addDisk() {
    tell("Add a disk",
        commandList(["Connect an empty drive to a storage host, and run there as root:",
            "qbd disk add /dev/DRIVE"]),
        h("p", "A directory can take the place of the drive. The new disk then appears in this ",
            "list, and the manager begins to use it."));
}

/**
 * Lists what the death of a host would mean.
 * @param {Item} check The host's verdict of ok-to-stop.
 */
function lossList({ loss, remote_client_count: remote }) {
    /** @type {(kind: string, text: string) => HTMLElement | false} */
    const item = (kind, text) => {
        const names = loss[`${kind}_volumes`];
        const more = loss[`${kind}_count`] - names.length;
        return names.length > 0 &&
            h("li", `${text}: ${names.join(", ")}`, more > 0 && ` and ${more} more`);
    };
    return loss && h("ul",
        item("attached", "Its attachments stop"),
        remote > 0 && h("li", `Its remote clients are cut off: ${remote}`),
        item("stopped", "These volumes lose their majority, and stop"),
        loss.stops_catalog && h("li", "The catalog loses its majority, so nothing heals by itself"),
        item("unhealed", "These volumes cannot heal, for lack of a place"),
        h("li", `Healing copies ${format.size(loss.copy_bytes)}`));
}

function startMaintenance(host) {
    ask({
        title: `Start maintenance of ${host.name}`,
        confirm: "Start maintenance",
        prepare: () => get(path`/v1/hosts/${host.name}/ok-to-stop?loss=true`),
        body: (check) => [
            h("p", "The manager will not replace this host's replicas, however long the host is ",
                "away. Its volumes have less redundancy while it is stopped."),
            notice(check.ok && check.warnings?.length === 0 ? "ok" : "warning",
                prose(check.neutral ?? check.message),
                check.warnings?.map((text) => h("p", prose(text)))),
            check.loss && [h("p", "If the host does not return:"), lossList(check)],
        ],
        async submit(values, { ok }) {
            const url = path`/v1/hosts/${host.name}`;
            await requestIf(`${url}/ok-to-stop`, { ok }, "PATCH", url, { maintenance: true });
            return `The host ${host.name} is under maintenance.`;
        },
    });
}

function endMaintenance(host) {
    ask({
        title: `End maintenance of ${host.name}`,
        confirm: "End maintenance",
        body: () => h("p", "If the host's disks are unreachable, the manager will replace their ",
            "replicas again."),
        async submit() {
            await request("PATCH", path`/v1/hosts/${host.name}`, { maintenance: false });
            return `The maintenance of ${host.name} has ended.`;
        },
    });
}

function obstacle(progress) {
    const first = progress.volumes.find((volume) => volume.blocked);
    return progress.volumes_blocked > 0 && [
        progress.volumes_blocked < progress.volumes_left ? "Some replicas" : "The replicas",
        " cannot move",
        first && [` (${first.name}: `, prose(first.blocked), ")"], ".",
    ];
}

function startDrain(disk) {
    const url = path`/v1/disks/${disk.id}/drain`;
    ask({
        title: `Drain ${disk.name}`,
        confirm: "Drain",
        prepare: async () => ({
            shown: pick(await get(path`/v1/disks/${disk.id}`), "volumes"),
            ...(await request("POST", url, { dry_run: true })).body,
        }),
        body: (plan) => [
            h("p", `This moves the replicas of ${plan.contents} with `,
                `${format.size(plan.left_bytes)} to other disks, and the disk gets no new ones. `,
                "The volumes stay in use and keep their redundancy."),
            obstacle(plan) && notice("warning", obstacle(plan)),
        ],
        async submit(values, { shown }) {
            await requestIf(path`/v1/disks/${disk.id}`, shown, "POST", url, {}, requestReducing);
            return `The disk ${disk.name} is draining.`;
        },
    });
}

function replaceDisk(disk) {
    const url = path`/v1/disks/${disk.id}/lost`;
    ask({
        title: `Replace ${disk.name}`,
        confirm: "Replace",
        prepare: async () => (await request("POST", url, { dry_run: true })).body,
        body: (plan) => [
            h("p", "This declares the disk lost. ", plan.done ? "It has no replicas. "
                : `Other disks get its replicas of ${plan.contents} with ` +
                    `${format.size(plan.left_bytes)}, and the volumes stay in use. `,
            "Remove the disk when it has no replicas left."),
            obstacle(plan) && notice("warning", obstacle(plan)),
            plan.warnings?.map((text) => notice("warning", prose(format.sentence(text)))),
            commandList([`To add a new drive, run as root on ${disk.host}:`,
                "qbd disk add /dev/DRIVE"]),
        ],
        async submit() {
            await requestReducing("POST", url, {});
            return `The disk ${disk.name} is being replaced.`;
        },
    });
}

function useAgain(disk) {
    const url = path`/v1/disks/${disk.id}`;
    ask({
        title: `Use ${disk.name} again`,
        confirm: "Use again",
        body: () => h("p", "The disk keeps its remaining replicas, and may get new ones."),
        async submit() {
            await (disk.state === "lost" ? request("DELETE", `${url}/lost`)
                : request("DELETE", `${url}/drain`));
            return `The disk ${disk.name} is no longer being emptied.`;
        },
    });
}

function removeDisk(disk) {
    const url = path`/v1/disks/${disk.id}`;
    ask({
        title: `Remove ${disk.name}`,
        confirm: "Remove disk",
        isDestructive: true,
        prepare: () => get(`${url}/lost`),
        body: ({ done, contents }) => [
            h("p", "The disk leaves the cluster. To release its drive afterward, run ",
                prose(`\`qbd cluster start\` on ${disk.host}.`)),
            !done && [
                notice("warning", `It still has replicas of ${contents}.`),
                checkbox("Give them up for good, even the last replica of a volume", "force"),
            ],
        ],
        async submit({ force }) {
            await requestIf(url, pick(disk, "state", "volumes"), "DELETE",
                url + query({ force: !!force }), undefined, requestReducing);
            return `The disk ${disk.name} was removed.`;
        },
    });
}

function removeHost({ name, role }) {
    ask({
        title: `Remove ${name}`,
        confirm: "Remove host",
        isDestructive: true,
        phrase: name,
        body: () => [
            h("p", "The cluster refuses this host from now on, and ends its connections. ",
                h("strong", "It can join again only under another name."),
                role !== "client" && " Its disks must be drained or replaced first."),
            role === "manager" && h("p", prose("To replace its manager, run `qbd host promote` " +
                "on a storage host that has none.")),
        ],
        async submit() {
            tellRemoval((await request("DELETE", path`/v1/hosts/${name}`)).body);
            return `The host ${name} was removed. If it runs, run \`qbd cluster stop\` there.`;
        },
    });
}

function setRack({ name, rack }) {
    ask({
        title: `Set the rack of ${name}`,
        confirm: "Save",
        body: () => optionalField("Rack", { name: "rack", value: rack, placeholder: "None" },
            "The manager spreads the replicas of a volume over the racks."),
        async submit(values) {
            await requestReducing("PATCH", path`/v1/hosts/${name}`, values);
            return `The rack of ${name} was saved.`;
        },
    });
}

function setClass(disk) {
    ask({
        title: `Set the class of ${disk.name}`,
        confirm: "Save",
        body: () => field("Class", { name: "class", value: disk.class },
            "Such as ssd, hdd or nvme. Volumes of another class move to other disks."),
        async submit(values) {
            const url = path`/v1/disks/${disk.id}`;
            await requestIf(url, pick(disk, "class"), "PATCH", url, values, requestReducing);
            return `The disk ${disk.name} has the class ${values.class}.`;
        },
    });
}

function changeRights({ name, manages_volumes: manages }) {
    ask({
        title: manages ? `${name} manages volumes` : `Let ${name} manage volumes`,
        confirm: manages ? "Withdraw the right" : "Give the right",
        body: () => h("p", "With this right, a hypervisor can create, use and delete all volumes, ",
            "except those of the CSI driver. It cannot change hosts, disks or credentials."),
        async submit() {
            await request("PATCH", path`/v1/hosts/${name}`, { manages_volumes: !manages });
            return `The host ${name} may ${manages ? "no longer " : ""}manage volumes.`;
        },
    });
}

/* ---- the table ---- */

function used(item) {
    return item.capacity_bytes > 0 &&
        [format.size(item.used_bytes), muted(` of ${format.size(item.capacity_bytes)}`)];
}

function roleOf({ role, disks, witness }) {
    return disks === 0 ? role
        : (witness ? "witness" : "storage") + (role === "manager" ? " and manager" : "");
}

function hostButtons(host) {
    const button = (label, open) => rowAction(label, () => open(host), host.name);
    return [
        host.role === "client" ? button("Rights", changeRights) : button("Rack", setRack),
        host.disks > 0 && (host.maintenance ? button("End maintenance", endMaintenance)
            : button("Maintenance", startMaintenance)),
        button("Remove", removeHost),
    ];
}

function hostCells(host) {
    return {
        name: h("div.entity", icon(host.role === "client" ? "client" : "host"),
            h("strong", host.name),
            h("span.muted.optional", roleOf(host), host.address && ` · ${host.address}`,
                host.rack && ` · rack ${host.rack}`, host.version && ` · version ${host.version}`,
                host.manages_volumes && " · manages volumes")),
        state: [badge(host.state), " ", host.maintenance && badge("maintenance")],
        fill: host.disks > 1 && fill(host.used_bytes, host.capacity_bytes),
        used: host.disks > 1 && used(host),
        buttons: hostButtons(host),
    };
}

function diskRemark({ state: name, error, silent_seconds: silentS, progress }) {
    if (progress?.done || name === "drained")
        return "It has no replicas, and can be removed.";
    if (progress)
        return [`${format.size(progress.left_bytes)} left, for ${progress.contents}. `,
            obstacle(progress)];
    return error && [`Silent for at least ${format.duration(1000 * silentS)}: `, prose(error)];
}

/* A disk that works is drained, which never reduces the redundancy. Any other is replaced. */
function diskButtons(disk) {
    const button = (label, open) => rowAction(label, () => open(disk), disk.name);
    const is = (...states) => states.includes(disk.state);
    const isLeaving = is("draining", "drained", "lost");
    return !is("removed") && [
        button("Class", setClass),
        is("up", "slow", "unreliable") && button("Drain", startDrain),
        !is("up") && !isLeaving && button("Replace", replaceDisk),
        isLeaving && button("Use again", useAgain),
        !is("up", "draining") && button("Remove", removeDisk),
    ];
}

function diskCells(disk) {
    const remark = diskRemark(disk);
    return {
        name: h("div",
            h("div.entity", icon("disk"), disk.name, disk.class && h("span.tag", disk.class)),
            h("p.remark.drive", disk.directory),
            h("p.remark.drive", disk.device, disk.serial && ` · serial\u00a0${disk.serial}`),
            remark && h("p.remark.drive.condition", remark)),
        state: badge(disk.state),
        fill: fill(disk.used_bytes, disk.capacity_bytes),
        used: used(disk),
        volumes: h("a", { href: `#/volumes${query({ disk: disk.name })}` },
            format.count(disk.volumes)),
        buttons: diskButtons(disk),
    };
}

const COLUMNS = [
    { title: "Host and disk", sort: "name", cell: (cells) => cells.name },
    { title: "State", sort: "state", cell: (cells) => cells.state },
    { title: "Fill", sort: "share", cell: (cells) => cells.fill },
    { title: "Used", kind: "number optional", sort: "used_bytes", cell: (cells) => cells.used },
    { title: "Volumes", kind: "number optional", cell: (cells) => cells.volumes },
    { title: "Actions", kind: "buttons", cell: (cells) => cells.buttons },
];

function hostTable(cluster) {
    const [hosts, disks] = [cluster.hosts, cluster.disks].map((all) => sorted(COLUMNS,
        all.map((item) => ({ ...item, share: item.used_bytes / (item.capacity_bytes || 1) }))));
    return table(COLUMNS, hosts.map((host) => h("tbody", { key: host.name },
        row(COLUMNS, hostCells(host), { class: "host" }),
        disks.filter((disk) => disk.host === host.name).map((disk) =>
            row(COLUMNS, diskCells(disk),
                { class: disk.error ? "disk silent" : "disk", key: disk.id })))));
}

async function load() {
    const [hosts, disks] = await Promise.all([get("/v1/hosts"), get("/v1/disks")]);
    const isEmptying = (disk) => ["draining", "lost"].includes(disk.state);
    await Promise.all(disks.filter(isEmptying).map(async (disk) => {
        const url = path`/v1/disks/${disk.id}/${disk.state === "lost" ? "lost" : "drain"}`;
        /* The disk may have been removed meanwhile. */
        disk.progress = await get(url).catch((e) => (e.status === 404 ? null : Promise.reject(e)));
    }));
    return { hosts, disks };
}

function summary({ hosts, disks }) {
    const resyncs = state.status.value?.resync.replicas;
    return `${format.plural(hosts.length, "host")} with ${format.plural(disks.length, "disk")}` +
        (resyncs > 0 ? `; ${format.plural(resyncs, "resync")} in progress` : "");
}

export function openHosts() {
    const cluster = new Source(load, 1500);
    const resyncs = watchResyncs();
    const describe = () => [
        heading("Hosts", cluster.value ? summary(cluster.value) : "\u00a0",
            action("Add disk", addDisk),
            action("Add host", addHost, { kind: "primary", symbol: "plus" })),
        h("div.hosts", card("Hosts and disks", null, show(cluster, hostTable))),
        resyncsCard(resyncs, state.status.value?.resync),
    ];
    return { title: () => "Hosts", describe };
}
