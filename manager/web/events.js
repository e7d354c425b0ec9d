/* SPDX-License-Identifier: Apache-2.0 */
/* The event log: its own screen, and the card with the latest events on other screens. */
import { get, path, query } from "./api.js";
import { h } from "./dom.js";
import { icon } from "./icons.js";
import { badge, card, empty, heading, list, muted, prose, show, time } from "./parts.js";
import { Source } from "./state.js";

const PAGE_EVENTS = 50;
const RECENT_EVENTS = 6;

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

function pager(events, { volume, before }) {
    const link = (label, from) =>
        h("a.button.small", { href: `#/events${query({ volume, before: from })}` }, label);
    const hasOlder = events.length > PAGE_EVENTS;
    return (before || hasOlder) && h("footer", h("span"), h("div.actions",
        before && link("Newest"), hasOlder && link("Older", events[PAGE_EVENTS - 1].sequence)));
}

export function openEvents(parameters) {
    const { volume, before } = parameters;
    /* The extra event shows whether there is an older page. */
    const url = `/v1/events${query({ limit: PAGE_EVENTS + 1, volume_id: volume, before })}`;
    const events = new Source(() => get(url), 2000);
    const describe = () => [
        heading("Events", volume
            ? ["The events of one volume. ", h("a", { href: "#/events" }, "Show all events")]
            : "What happened to the cluster, when, and who ordered it."),
        h("section.card.log", show(events, (all) => [
            all.length ? list(COLUMNS, all.slice(0, PAGE_EVENTS), (e) => e.sequence) : noEvents(),
            pager(all, parameters),
        ])),
    ];
    return { title: () => "Events", describe };
}
