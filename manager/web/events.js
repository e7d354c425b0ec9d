/* SPDX-License-Identifier: Apache-2.0 */
/* The event log: its own screen, and the card with the latest events on other screens. */
import { findVolumeId, get, path, query } from "./api.js";
import { h } from "./dom.js";
import { icon } from "./icons.js";
import { badge, card, empty, heading, list, muted, prose, searchBox, show, time } from "./parts.js";
import { Source, redraw } from "./state.js";

const PAGE_EVENTS = 50;
const RECENT_EVENTS = 6;
const SEVERITIES = [["", "All"], ["warning", "Warnings and errors"], ["error", "Errors"]];

function message(event) {
    return [prose(event.message), event.volume_id && ["\u2002",
        h("a.more", { href: path`#/volumes/${event.volume_id}` }, "Open volume")]];
}

const COLUMNS = [
    { title: "Time", kind: "moment", cell: (event) => time(event.time) },
    { title: "Severity", kind: "severity", cell: (event) => badge(event.severity, event.severity) },
    { title: "What happened", kind: "text", cell: message },
    { title: "Ordered by",
        cell: (event) => event.actor ?? muted(event.actor_type ? "a user" : "the cluster") },
];

function noEvents() {
    return empty("events", "No events", "Changes and failures appear here when they happen.");
}

export function watchRecentEvents(volumeId) {
    const url = `/v1/events${query({ limit: RECENT_EVENTS, volume_id: volumeId })}`;
    return new Source(() => get(url), 3000);
}

export function recentEventsCard(events, volumeId) {
    const item = (event) => h("li", { key: event.sequence },
        h("span.flag", { class: event.severity }, icon(event.severity),
            h("span.unseen", event.severity)),
        h("p", prose(event.message), event.actor && muted(` ·\u00a0${event.actor}`)),
        time(event.time));
    return card("Latest events",
        h("a", { href: `#/events${query({ volume: volumeId })}` }, "All events"),
        show(events, (all) => (all.length ? h("ul.events", all.map(item)) : noEvents())));
}

function pager(events, filter) {
    const link = (label, before) =>
        h("a.button.small", { href: `#/events${query({ ...filter, before })}` }, label);
    const hasOlder = events.length > PAGE_EVENTS;
    return (filter.before || hasOlder) && h("footer", h("span"), h("div.actions",
        filter.before && link("Newest"),
        hasOlder && link("Older", events[PAGE_EVENTS - 1].sequence)));
}

/* `volume` is a name or an id. */
async function loadEvents({ volume, ...filter }, signal) {
    const id = volume && await findVolumeId(volume, signal);
    if (volume && !id)
        throw new Error(`There is no volume ${volume}.`);

    /* The extra event shows whether there is an older page. */
    return get(`/v1/events${query({ ...filter, limit: PAGE_EVENTS + 1, volume_id: id })}`, signal);
}

function toolbar(filter, change) {
    const button = ([severity, label]) => h("button", {
        type: "button",
        "aria-pressed": String(severity === filter.severity),
        onclick: () => change({ severity }),
    }, label);
    return h("header.toolbar",
        searchBox("Search the events", filter.search, (search) => change({ search })),
        h("div.choices", { role: "group", "aria-label": "Severity" }, SEVERITIES.map(button)));
}

function results(events, filter) {
    if (events.length > 0)
        return list(COLUMNS, events.slice(0, PAGE_EVENTS), (event) => event.sequence);
    return filter.search || filter.severity ? empty("search", "No event matches") : noEvents();
}

export function openEvents({ volume, before, search = "", severity = "" }) {
    let filter = { volume, before, search, severity };
    const events = new Source((signal) => loadEvents(filter, signal), 2000);

    /* The address follows the filter, so the back button and a bookmark return to this list. */
    function change(changes) {
        filter = { ...filter, before: null, ...changes };
        history.replaceState(null, "", `#/events${query(filter)}`);
        events.refresh();
        redraw();
    }

    const describe = () => [
        heading("Events", volume
            ? ["The events of one volume. ", h("a", { href: "#/events" }, "Show all events")]
            : "What happened to the cluster, when, and who ordered it."),
        h("section.card.log", toolbar(filter, change),
            show(events, (all) => [results(all, filter), pager(all, filter)])),
    ];
    return { title: () => "Events", describe };
}
