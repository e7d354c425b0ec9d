/* SPDX-License-Identifier: Apache-2.0 */
/* The screen of the mirrors and of the other sites. */
import { get, path, request } from "./api.js";
import { ask, choice, field, optionalField } from "./dialog.js";
import { h } from "./dom.js";
import * as format from "./format.js";
import { action, badge, card, empty, list, muted } from "./parts.js";
import { prose, protectionHeading, show } from "./parts.js";
import { requestReducing } from "./reductions.js";
import { Source } from "./state.js";
import { NEW_CHOICES, parseRedundancy } from "./volume_actions.js";

const TONES = { ok: "ok", starting: "busy", paused: "busy", behind: "warning",
    two_primaries: "error" };

const addressField = (value) => optionalField("Addresses", { name: "addresses", value },
    "Up to three as HOST:PORT with commas, if the site is behind NAT.");
const splitAddresses = (text) => text.split(",").map((a) => a.trim()).filter(Boolean);

function changeSite(site) {
    const oldRate = site.rate_bytes ? format.exactSize(site.rate_bytes) : "";
    ask({
        title: `Change the site ${site.name}`,
        confirm: "Save",
        body: () => [
            addressField(site.has_fixed_addresses ? site.addresses.join(",") : ""),
            optionalField("Limit per second", { name: "rate", value: oldRate },
                "For all mirrors that fetch from the site, such as 50M."),
        ],
        async submit({ addresses, rate }) {
            await request("PATCH", path`/v1/sites/${site.name}`, {
                addresses: splitAddresses(addresses),
                ...rate !== oldRate && { rate_bytes: rate ? format.parseSize(rate) : 0 },
            });
            return `The site ${site.name} was saved.`;
        },
    });
}

function addSite() {
    ask({
        title: "Add a site",
        confirm: "Add",
        body: () => [
            field("Name", { name: "name" }),
            field("Token", { name: "token" },
                "Create it at the other site, under Settings."),
            addressField(),
        ],
        async submit({ name, token, addresses }) {
            await request("POST", "/v1/sites",
                { name, token: token.trim(), addresses: splitAddresses(addresses) });
            return `The site ${name} was added.`;
        },
    });
}

function remove(name, send, consequence) {
    ask({
        title: `Remove ${name}`,
        confirm: "Remove",
        body: () => h("p", consequence),
        async submit() {
            await send();
            return `${format.capitalize(name)} was removed.`;
        },
    });
}

function setMirror(old) {
    const oldEvery = old ? format.exactSeconds(old.every_seconds) : "";
    ask({
        title: old ? `Change the mirror of ${old.name}` : "Add a mirror",
        confirm: "Save",
        body: () => [
            field("Volumes", { name: "volumes",
                value: old && [...new Set([...old.volumes, ...old.paused_volumes])].join() },
            "Such as db,wal. Add them at the primary first, and then at the other site. " +
                "A volume that you leave out is no longer mirrored."),
            choice("Direction", "direction", old && old.role !== "primary" ? "from" : "to",
                [["to", "To the other site"], ["from", "From the other site"]]),
            field("Other site", { name: "site", value: old?.site }),
            h("div.pair",
                optionalField("Interval", { name: "every", value: oldEvery, placeholder: "1m" },
                    "Such as 5s or 10m."),
                choice("Replicas of new secondaries", "replicas", "",
                    [["", old ? "Unchanged" : "Default"], ...NEW_CHOICES]),
                optionalField("Their class", { name: "diskClass" })),
        ],
        async submit({ volumes, direction, site, every, replicas, diskClass }) {
            const seconds = every && every !== oldEvery ? format.parseSeconds(every) : undefined;
            await requestReducing("POST", "/v1/mirrors", {
                volumes: volumes.split(",").map((name) => name.trim()),
                [direction]: site,
                ...parseRedundancy(replicas),
                class: diskClass || undefined,
                every_seconds: seconds,
            });

            const isPassedOn = seconds && old?.role === "primary";
            return `The mirror of ${volumes} was saved.` +
                (isPassedOn ? " The other site takes the interval over after its next round." : "");
        },
    });
}

const ORDERS = {
    demote: {
        send: (body) => requestReducing("POST", "/v1/mirrors/demote", body),
        text: "The volumes then admit no client, and follow the other site once it is promoted.",
        ways: { planned: "Only if they are detached", forced: "Fence the attached hosts" },
    },
    promote: {
        send: (body) => requestReducing("POST", "/v1/mirrors/promote", body),
        text: "A planned promotion fetches the last writes from the demoted site. A forced one " +
            "continues from the last complete round, and does not stop the other site.",
        ways: { planned: "Planned", forced: "Forced, because the other site is lost" },
    },
};

function undoText({ undo_need_bytes: need, undo_freed_bytes: freed }) {
    if (!need && !freed)
        return "";
    const amount = need ? `up to ${format.size(need)}` : "no space";
    return ` Undoing its unfinished round needs ${amount}, and frees up to ${format.size(freed)}.`;
}

function ageText(mirror) {
    const { name, age_seconds: s } = mirror;
    return h("p", s === null ? `The age of the data of ${name} is unknown.`
        : `The data of ${name} is ${format.duration(1000 * s)} old.`, undoText(mirror));
}

/* All orders are sent, even if the manager refuses one of them. */
async function sendOrders(mirrors, order, options) {
    const results = await Promise.allSettled(mirrors.map(({ volumes }) =>
        ORDERS[order].send({ volumes, ...options })));
    const failure = results.find(({ status }) => status === "rejected");
    if (failure)
        throw failure.reason;
    return "The order has begun. The list shows its outcome.";
}

function giveOrder(name, order, isChosen) {
    const { text, ways } = ORDERS[order];
    ask({
        title: `${format.capitalize(order)} ${name}`,
        confirm: format.capitalize(order),
        async prepare() {
            const chosen = (await get("/v1/mirrors")).filter(isChosen);
            if (chosen.length === 0)
                throw new Error("No mirror needs this order.");
            return chosen;
        },
        body: (chosen) => [h("p", text), order === "promote" && chosen.map(ageText),
            choice("How", "way", "planned", Object.entries(ways))],
        submit: ({ way }, chosen) => sendOrders(chosen, order, { force: way === "forced" }),
    });
}

function callOff(m) {
    ask({
        title: `Call off the switch of ${m.name}`,
        confirm: "Call off",
        body: () => h("p", m.order ? "The promotion ends, and this site keeps its role."
            : "This site becomes the primary again, unless the other one may have been promoted."),
        submit: () => sendOrders([m], "promote", { cancel: true }),
    });
}

const canTakeOver = (m) => m.site && m.role !== "primary" && m.state !== "paused";
const canHandOver = (m) => m.site && ["primary", "mixed"].includes(m.role);

function mirrorActions(m) {
    const options = { kind: "small quiet", subject: m.name };
    const isThis = ({ name }) => name === m.name;
    return [
        m.role !== "primary" &&
            action("Promote", () => giveOrder(m.name, "promote", isThis), options),
        (m.role === "demoted" || m.order === "promote") &&
            action("Call off", () => callOff(m), options),
        canHandOver(m) &&
            action("Demote", () => giveOrder(m.name, "demote", isThis), options),
        action("Change", () => setMirror(m), options),
        m.id && action("Remove", () => remove(`the mirror of ${m.name}`,
            () => requestReducing("DELETE", path`/v1/mirrors/${m.id}`),
            "The rounds stop. The volumes keep their data and their role."), options),
    ];
}

function remarks({ name, site, error, order, order_error: orderError, paused_volumes: paused,
    way_back_error: wayBack }) {
    return [h("span.name", name), site && muted(` with site ${site}`),
        paused.length > 0 && h("p.remark", `Paused, and without rounds: ${paused.join(", ")}`),
        order && h("p.remark", `The order to ${order} is under way.`),
        orderError && h("p.remark", "The last order has failed: ", prose(orderError)),
        wayBack && h("p.remark", "After a switch, this site could not follow: ", prose(wayBack)),
        error && h("p.remark", prose(error))];
}

const MIRROR_COLUMNS = [
    { title: "Volumes", kind: "text long", sort: "name", cell: remarks },
    { title: "Role", kind: "optional", sort: "role", cell: (m) => format.capitalize(m.role) },
    { title: "State", sort: "state",
        cell: (m) => badge(m.state.replace("_", " "), TONES[m.state]) },
    { title: "Lag", kind: "number", sort: "lag_seconds",
        cell: ({ lag_seconds: s }) => (s === null ? format.UNKNOWN : format.duration(1000 * s)) },
    { title: "Interval", kind: "number optional", sort: "every_seconds",
        cell: (m) => format.exactSeconds(m.every_seconds) },
    { title: "Last round", kind: "number optional", sort: "round_bytes",
        cell: (m) => format.size(m.round_bytes) },
    { title: "Actions", kind: "buttons", cell: mirrorActions },
];

function siteActions(site) {
    const { name } = site, options = { kind: "small quiet", subject: name };
    return [
        action("Change", () => changeSite(site), options),
        action("Remove", () => remove(`the site ${name}`,
            () => requestReducing("DELETE", path`/v1/sites/${name}`),
            "This cluster forgets the token, and its secondaries of that site fall behind."),
        options),
    ];
}

const SITE_COLUMNS = [
    { title: "Site", kind: "text long", sort: "name", cell: (s) => h("span.name", s.name) },
    { title: "Addresses", kind: "text optional", cell: (s) => muted(s.addresses.join(", ")) },
    { title: "Limit", kind: "number optional",
        cell: (s) => (s.rate_bytes ? `${format.size(s.rate_bytes)}/s` : muted("None")) },
    { title: "Actions", kind: "buttons", cell: siteActions },
];

export function openMirrors() {
    const mirrors = new Source(() => get("/v1/mirrors"), 1000);
    const sites = new Source(() => get("/v1/sites"), 5000);
    const describe = () => [
        protectionHeading("Mirrors",
            "A disaster would lose the writes of the time that the lag shows.",
            mirrors.value?.some(canTakeOver) &&
                action("Promote all", () => giveOrder("all mirrors", "promote", canTakeOver)),
            mirrors.value?.some(canHandOver) &&
                action("Demote all", () => giveOrder("all mirrors", "demote", canHandOver)),
            action("Add mirror", () => setMirror(), { kind: "primary" })),
        h("section.card", show(mirrors, (all) => (all.length === 0
            ? empty("mirror", "No mirror", "A mirror keeps a copy of volumes in another cluster.")
            : list(MIRROR_COLUMNS, all, (m) => m.name)))),
        card("Sites", action("Add site", addSite, { kind: "small" }),
            show(sites, (all) => (all.length ? list(SITE_COLUMNS, all, (s) => s.name)
                : h("p.quiet", "This cluster has no token of another site.")))),
    ];
    return { title: () => "Mirrors", describe };
}
