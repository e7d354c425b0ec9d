/* SPDX-License-Identifier: Apache-2.0 */
/* The parts that several screens use. parts.css has their styles. */
import { path, query } from "./api.js";
import { h } from "./dom.js";
import * as format from "./format.js";
import { icon } from "./icons.js";
import { remedies } from "./remedies.js";
import { mayChange, redraw, state } from "./state.js";

const PROBLEMS_SHOWN = 5;
const FILL_WARNING = 0.85;
const TYPING_PAUSE_MS = 150;
const SEARCH_MAX_LENGTH = 80; /* Even encoded, it fits into a URL. */

let typingTimer;

/* The tones of the states of volumes, replicas, disks and hosts. Any other state is an error. */
const TONES = {
    ok: ["ok", "healthy", "up", "up to date", "done"],
    busy: ["behind", "resyncing", "draining", "waiting", "running"],
    warning: ["degraded", "needs resync", "stalled", "maintenance", "slow", "unreliable"],
    unknown: ["drained", "joined", "canceled"],
};

export function toneOf(name) {
    return Object.keys(TONES).find((tone) => TONES[tone].includes(name)) ?? "error";
}

export function badge(name, tone = toneOf(name)) {
    return h("span.badge", { class: tone }, icon(tone), format.capitalize(name));
}

/* A line breaks between the words of a command, and not at the hyphens of an option. */
function command(text) {
    return h("code.command", text.split(" ").map((word, i) => [i > 0 && " ", h("span", word)]));
}

/* Shows the commands that a message quotes with backticks as code. */
export function prose(text) {
    return text.split(/`([^`]+)`/).map((part, i) => (i % 2 ? command(part) : part));
}

export function muted(...children) {
    return h("span.muted", children);
}

export function time(value) {
    const title = `${format.date(value)}, ${format.second(value)}`;
    return h("time", { datetime: value, title }, format.moment(value));
}

export function volumeLink(id, name) {
    return h("a.name", { href: path`#/volumes/${id}` }, name);
}

/* A button that changes the cluster. It does not exist for a read-only login. */
export function action(label, onclick, { kind = "", symbol = "", subject = "" } = {}) {
    const attributes = { type: "button", class: kind, onclick };
    attributes["aria-label"] = subject ? `${label}: ${subject}` : null;
    return mayChange() && h("button.action", attributes, symbol ? icon(symbol) : null, label);
}

/* An action in a row of a table. `subject` tells a screen reader which row that is. */
export function rowAction(label, onclick, subject) {
    return action(label, onclick, { kind: "small quiet", subject });
}

export function heading(title, subtitle, ...actions) {
    return h("div.heading",
        h("div", h("h1", { tabindex: -1 }, title), h("p.muted", subtitle)),
        h("div.actions", actions));
}

/* The heading of the screens Schedules, Backups and Mirrors, with the tabs that lead to them. */
export function protectionHeading(title, subtitle, ...actions) {
    const tab = (label) => h("a",
        { href: `#/${label.toLowerCase()}`, "aria-current": label === title && "page" }, label);
    return [
        h("div.tabs", { role: "navigation", "aria-label": "Protection" },
            ["Schedules", "Backups", "Mirrors"].map(tab)),
        heading(title, subtitle, ...actions),
    ];
}

/* Calls `change` with the text when the user pauses. */
export function searchBox(placeholder, value, change) {
    const oninput = ({ target }) => {
        clearTimeout(typingTimer);
        /* The user may have left the screen meanwhile. */
        const report = () => target.isConnected && change(target.value.trim());
        typingTimer = setTimeout(report, TYPING_PAUSE_MS);
    };
    return h("label.search", icon("search"), h("span.unseen", "Search"), h("input", {
        type: "search", name: "search", placeholder, autocomplete: "off", spellcheck: "false",
        maxlength: SEARCH_MAX_LENGTH, value, oninput,
    }));
}

/* Each step is [text, ...commands]. A click selects a whole command. */
export function commandList(...steps) {
    return h("dl.connect", steps.filter(Boolean).map(([text, ...commands]) =>
        [h("dt", text), commands.map((one) => h("dd", h("code", one)))]));
}

export function card(title, aside, ...children) {
    return h("section.card", { "aria-label": title },
        h("header", h("h2", title), h("div.aside", aside)), children);
}

export function notice(tone, ...children) {
    return h("div.notice", { class: tone, role: tone === "error" && "alert" },
        icon(tone), h("div", children));
}

export function empty(symbol, title, ...children) {
    return h("div.empty", icon(symbol), h("strong", title), h("p", children));
}

export function loading() {
    return h("div.loading", { role: "status" }, icon("busy"), "Loading…");
}

/* Describes the value of a source, or says why there is none. If the whole page is out of date,
 * its banner says so for all sources. */
export function show(source, describe) {
    const reason = source.error ? prose(source.error.message) : "The manager is slow to answer.";
    if (source.value === null)
        return source.error ? notice("error", h("strong", "Cannot load this. "), reason)
            : loading();
    const isStale = source.isStale && !state.status.isStale;
    return [
        isStale && notice("warning",
            h("strong", `Not updated since ${format.moment(source.answeredAt)}. `), reason),
        describe(source.value),
    ];
}

/* A bar for the eye. The caller shows the same numbers as text. */
export function bar(whole, ...segments) {
    const width = (part) => `${whole > 0 ? Math.min(100, 100 * part / whole) : 0}%`;
    return h("span.bar", { "aria-hidden": "true" }, segments.map(([part, kind]) =>
        part > 0 && h("span", { class: kind, style: { width: width(part) } })));
}

export function fill(usedBytes, capacityBytes) {
    const isHigh = usedBytes >= FILL_WARNING * capacityBytes;
    if (!capacityBytes)
        return muted(format.UNKNOWN);
    return h("span.fill", bar(capacityBytes, [usedBytes, isHigh ? "warning" : "data"]),
        h("span", { class: isHigh && "high" }, format.percent(usedBytes, capacityBytes)));
}

/* Each fact is [label, value, remark]. */
export function facts(...list) {
    return h("dl.facts", list.filter(Boolean).map(([label, value, remark]) =>
        h("div", h("dt", label), h("dd.value", value), h("dd.muted", remark))));
}

/* An order is { key, change(key) }. The key is the `sort` of a column, with "-" for descending. */
const orders = new WeakMap();

function orderOf(columns) {
    const change = (key) => {
        orders.set(columns, key);
        redraw();
    };
    return { key: orders.get(columns) ?? "", change };
}

/* Returns the items in the order that the user has chosen for the table with these columns. */
export function sorted(columns, items) {
    const { key } = orderOf(columns);
    const member = key.replace("-", "");
    const compare = (a, b) => (typeof (a ?? b) === "string"
        ? (a ?? "").localeCompare(b ?? "", "en", { numeric: true }) : (a ?? -1) - (b ?? -1));
    return [...items].sort((a, b) => compare(a[member], b[member]) * (key === member ? 1 : -1));
}

function columnHead({ title, kind, sort }, { key, change }) {
    const direction = key === sort ? "ascending" : key === `-${sort}` && "descending";
    /* A click reverses the order. The first click on numbers puts the largest one first. */
    const descends = direction ? direction === "ascending" : kind?.includes("number");
    const button = {
        type: "button", "aria-label": `Sort by ${title}`, "aria-pressed": String(!!direction),
        onclick: () => change(descends ? `-${sort}` : sort),
    };
    return h("th", { scope: "col", class: kind, "aria-sort": direction },
        sort ? h("button", button, title) : kind === "buttons" ? h("span.unseen", title) : title);
}

/* Each column is { title, cell(item), kind, sort }. The kinds are CSS classes: "number", "buttons",
 * "optional" for a column that a narrow screen leaves out, and "long" for one that gets its own
 * line there. `sort` names a member of an item. */
export function table(columns, bodies, order = orderOf(columns)) {
    return h("div.scroll", h("table",
        h("thead", h("tr", columns.map((column) => columnHead(column, order)))), bodies));
}

export function row(columns, item, attributes) {
    return h("tr", attributes, columns.map((c) => h("td", { class: c.kind }, c.cell(item))));
}

/* With an `order`, the manager has sorted the items. */
export function list(columns, items, keyOf, order) {
    const rows = sorted(columns, items).map((item) => row(columns, item, { key: keyOf(item) }));
    return table(columns, h("tbody", rows), order);
}

/* A card with the list of a source, or with the text `none`. */
export function listCard(title, source, columns, keyOf, none, actions) {
    return card(title, actions,
        show(source, (all) => (all.length ? list(columns, all, keyOf) : h("p.quiet", none))));
}

function affectedVolumes({ volumes = [], volume_count: n }) {
    return volumes.length > 0 && h("div.affected", muted(n > 1 ? "Volumes" : "Volume"),
        [...volumes].sort().map((name) =>
            h("a", { href: `#/volumes${query({ search: name })}` }, name)),
        n > volumes.length && muted(`and ${format.count(n - volumes.length)} more`));
}

/* The page lists the affected volumes itself, so it shows the summary, which names none. */
function problemText({ subject, summary }) {
    return subject ? [h("strong", subject), prose(`: ${summary}`)] : prose(summary);
}

/* Returns the problems that have no other as their cause. Each has the others as its `effects`,
 * and the worst level among them. */
export function foldProblems(all) {
    const follows = ({ cause }, other) =>
        cause?.code === other.code && cause.subject === other.subject;
    return all.filter((one) => !all.some((other) => follows(one, other)))
        .map((one) => ({ ...one, effects: all.filter((other) => follows(other, one)) }))
        .map((one) => (one.effects.some(({ level }) => level === "error")
            ? { ...one, level: "error" } : one));
}

/* The manager lists errors first. */
export function problems(unfolded, { namesVolumes = true } = {}) {
    const all = foldProblems(unfolded);
    const problem = ({ level = "warning", ...p }) =>
        h("li.problem", { key: `${p.code} ${p.subject}` }, badge(level, level),
            h("div", h("p.message", problemText(p)), namesVolumes && affectedVolumes(p),
                p.effects.map(({ message }) => h("p.effect", prose(message))),
                h("p.advice", h("strong", "Next step: "), prose(p.neutral ?? p.advice)),
                remedies(p.remedies, `${format.sentence(p.message)} ${p.neutral}`)));
    const more = all.slice(PROBLEMS_SHOWN);
    return all.length > 0 && h("div.problems",
        h("ul", all.slice(0, PROBLEMS_SHOWN).map(problem)),
        more.length > 0 && h("details", h("summary", format.plural(more.length, "more problem")),
            h("ul", more.map(problem))));
}

/* Describes the text of a note of the status. */
export function note({ message, neutral = message, remedies: all }) {
    return [prose(format.sentence(neutral)), remedies(all, neutral)];
}

/* Begins the message of an ApiError that reports unavailable volumes. */
export function outageSince(error) {
    return error?.outageSince &&
        h("strong", `Outage since ${format.moment(Date.parse(error.outageSince))}. `);
}
