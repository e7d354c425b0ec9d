/* SPDX-License-Identifier: Apache-2.0 */
/* The frame of the web page: the session, the navigation, and the warning of outdated data.
 *
 * The fragment of the address selects a screen. A screen's open function starts its sources and
 * returns { title(), describe() }. Each answer from the manager draws the whole page again. */
import { get, request, whenSessionEnds } from "./api.js";
import { openBackups } from "./backups.js";
import { closeDialogs, toast } from "./dialog.js";
import { h, render } from "./dom.js";
import { openEvents } from "./events.js";
import * as format from "./format.js";
import { openHosts } from "./hosts.js";
import { icon } from "./icons.js";
import { openLoad } from "./load.js";
import { openLogin } from "./login.js";
import { openMirrors } from "./mirrors.js";
import { openOverview } from "./overview.js";
import { badge, empty, heading, loading, notice, outageSince, prose } from "./parts.js";
import { openSettings } from "./settings.js";
import { Source, drawWith, redraw, state, stopSources } from "./state.js";
import { openTrash } from "./trash.js";
import { openVolume } from "./volume.js";
import { openVolumes } from "./volumes.js";

const STATUS_PAUSE_MS = 1000;
const SECTIONS = [
    { name: "", label: "Overview", symbol: "overview", open: openOverview },
    { name: "hosts", label: "Hosts", symbol: "host", open: openHosts },
    { name: "volumes", label: "Volumes", symbol: "volume", open: openVolumes, item: openVolume },
    { name: "load", label: "Load", symbol: "load", open: openLoad },
    { name: "backups", label: "Backups", symbol: "backup", open: openBackups, item: openMirrors },
    { name: "trash", label: "Trash", symbol: "trash", open: openTrash },
    { name: "events", label: "Events", symbol: "events", open: openEvents },
];
/* A phone has no room for another tab, so this link is beside the user's name. */
const SETTINGS = { name: "settings", label: "Settings", symbol: "settings", open: openSettings };

const root = document.getElementById("app");
let section = null;
let screen = { title: () => "Loading", describe: loading };
let screenNumber = 0;

function openNotFound() {
    const describe = () => [
        heading("Page not found"),
        empty("unknown", "There is no page at this address.", h("a", { href: "#/" }, "Overview")),
    ];
    return { title: () => "Page not found", describe };
}

function navigate() {
    if (!state.session)
        return;
    const [address, parameters] = location.hash.replace(/^#\/?/, "").split("?");
    const [name, id] = address.split("/");
    closeDialogs();
    stopSources({ except: state.status });
    section = [...SECTIONS, SETTINGS].find((s) => s.name === name);
    const open = (id ? section?.item : section?.open) ?? openNotFound;
    screen = open({ ...Object.fromEntries(new URLSearchParams(parameters)), id });
    screenNumber++;
    draw();
    scrollTo(0, 0);
    root.querySelector("h1")?.focus({ preventScroll: true });
}

function beginSession(session) {
    state.session = session;
    state.status = new Source(() => get("/v1/status"), STATUS_PAUSE_MS);
    navigate();
}

function endSession(reason) {
    closeDialogs();
    stopSources();
    Object.assign(state, { session: null, status: null });
    screen = openLogin(reason, beginSession);
    draw();
    root.querySelector("input").focus();
}

async function logOut() {
    try {
        await request("DELETE", "/v1/session");
    } catch (error) {
        if (error.status !== 401)
            return toast("error", `You are still logged in: ${error.message}`);
    }
    endSession(null);
}

function health() {
    const { value, isStale, error } = state.status;
    if (error?.outageSince)
        return { text: "outage", tone: "error" };
    if (!value || isStale)
        return { text: "unknown", tone: "unknown" };
    const text = value.health === "ok" ? "healthy"
        : format.plural(value.problems.length, "problem");
    return { text, tone: value.health };
}

function topBar() {
    const { text, tone } = health();
    const link = (s) => h("a", { href: `#/${s.name}`, "aria-current": s === section && "page" },
        icon(s.symbol), s.label);
    return h("header.top", h("div.width",
        h("a.brand", { href: "#/" },
            h("img", { src: "/assets/icon.svg", alt: "", width: 24, height: 24 }), "qbd"),
        h("nav", { "aria-label": "Sections" }, SECTIONS.map(link)),
        h("a.health", { id: "health", href: "#/", "aria-live": "polite" },
            h("span.unseen", "Cluster: "), badge(text, tone)),
        h("a.settings", { href: "#/settings", "aria-label": SETTINGS.label,
            "aria-current": section === SETTINGS && "page" },
            icon(SETTINGS.symbol), h("span", SETTINGS.label)),
        h("span.user", state.session.name,
            state.session.role !== "operator" && h("span.tag", "read-only")),
        h("button.small", { type: "button", onclick: logOut }, "Log out")));
}

/* The links lead to the storage network, so they serve only a browser that already uses it. */
function waysOut() {
    const managers = state.session.managers ?? [];
    const isOwn = ({ url }) => url === `${location.origin}/`;
    if (!managers.some(isOwn))
        return [];
    const others = managers.filter((manager) => /^https?:/.test(manager.url) && !isOwn(manager));
    return others.map(({ name, url }) =>
        h("a.button.small", { href: url + location.hash }, `Try ${name}`));
}

function staleBanner() {
    const { error, answeredAt, isStale } = state.status;
    if (!isStale && !error)
        return null;
    const tone = error?.outageSince ? "error" : "warning";
    return h("div.banner.width", { id: "stale", role: "alert" }, notice(tone,
        h("p", outageSince(error),
            h("strong", isStale ? `This is the state of ${format.moment(answeredAt)}. `
                : "The state is unknown. "),
            prose(format.sentence(error?.message ?? "The manager does not answer.")),
            " The page keeps trying."),
        h("div.actions", waysOut())));
}

function draw() {
    const isAlarming = state.session && ["warning", "error"].includes(health().tone);
    document.title = `${isAlarming ? `(${health().text}) ` : ""}${screen.title()} · qbd`;
    render(root, !state.session ? screen.describe() : [
        topBar(),
        staleBanner(),
        h("main.width", { key: screenNumber, class: state.status.isStale && "stale" },
            screen.describe()),
    ]);
}

drawWith(draw);
whenSessionEnds(() => state.session &&
    endSession(new Error("Your session has ended. Log in again.")));
addEventListener("hashchange", navigate);
/* Data also becomes outdated while no answer arrives. */
setInterval(() => state.session && redraw(), 1000);
draw();
get("/v1/session").then(beginSession,
    (error) => endSession(error.status === 401 ? null : error));
