/* SPDX-License-Identifier: Apache-2.0 */
/* The frame of the web page: the session, the navigation, and the warning of outdated data.
 *
 * The fragment of the address selects a screen. A screen's open function starts its sources and
 * returns { title(), describe() }. Each answer from the manager draws the whole page again. */
import { abortRequests, get, request, whenSessionEnds } from "./api.js";
import { openBackups, openSchedules } from "./backups.js";
import { closeDialogs, closeToasts, toast } from "./dialog.js";
import { h, render } from "./dom.js";
import { openEvents } from "./events.js";
import * as format from "./format.js";
import { openHelp } from "./help.js";
import { openHosts } from "./hosts.js";
import { icon } from "./icons.js";
import { openLoad } from "./load.js";
import { openLogin } from "./login.js";
import { openMirrors } from "./mirrors.js";
import { openOverview } from "./overview.js";
import { badge, empty, foldProblems, heading, loading } from "./parts.js";
import { muted, notice, outageSince, prose } from "./parts.js";
import { openSettings } from "./settings.js";
import { Source, drawWith, redraw, state, stopSources } from "./state.js";
import { openTrash } from "./trash.js";
import { openVolume } from "./volume.js";
import { openVolumes } from "./volumes.js";

const STATUS_PAUSE_MS = 1000;
/* Its screens have tabs of their own (protectionHeading() in parts.js). */
const PROTECTION =
    { name: "schedules", label: "Protection", symbol: "backup", open: openSchedules };
const SECTIONS = [
    { name: "", label: "Overview", symbol: "overview", open: openOverview },
    { name: "hosts", label: "Hosts", symbol: "host", open: openHosts },
    { name: "volumes", label: "Volumes", symbol: "volume", open: openVolumes, item: openVolume },
    { name: "load", label: "Load", symbol: "load", open: openLoad },
    PROTECTION,
    { name: "trash", label: "Trash", symbol: "trash", open: openTrash },
    { name: "events", label: "Events", symbol: "events", open: openEvents },
];
/* A phone has no room for more tabs, so these links are beside the user's name. */
const SIDE_SECTIONS = [
    { name: "settings", label: "Settings", symbol: "settings", open: openSettings },
    { name: "help", label: "Help", symbol: "help", open: openHelp },
];
const SCREENS = [
    ...SECTIONS,
    ...SIDE_SECTIONS,
    { name: "backups", parent: PROTECTION, open: openBackups },
    { name: "mirrors", parent: PROTECTION, open: openMirrors },
];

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

    const chosen = SCREENS.find((s) => s.name === name);
    const open = (id ? chosen?.item : chosen?.open) ?? openNotFound;
    section = chosen?.parent ?? chosen;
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
    closeToasts();
    stopSources();
    abortRequests();
    Object.assign(state, { session: null, status: null, place: null });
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

    /* The address may have a search, or the name of a volume. */
    history.replaceState(null, "", "/");
    endSession(null);
}

function health() {
    const { value, isStale, error } = state.status;
    if (error?.outageSince)
        return { text: "outage", tone: "error" };
    if (!value || isStale)
        return { text: "unknown", tone: "unknown" };
    const text = value.health === "ok" ? "healthy"
        : format.plural(foldProblems(value.problems).length, "problem");
    return { text, tone: value.health };
}

function topBar() {
    const { text, tone } = health();
    const link = (s) => h("a", { href: `#/${s.name}`, "aria-current": s === section && "page" },
        icon(s.symbol), s.label);
    const sideLink = (s) => h("a.side",
        { href: `#/${s.name}`, "aria-label": s.label, "aria-current": s === section && "page" },
        icon(s.symbol), h("span", s.label));

    return h("header.top", h("div.width",
        h("a.brand", { href: "#/" },
            h("img", { src: "/assets/icon.svg", alt: "", width: 24, height: 24 }), "qbd"),
        h("nav", { "aria-label": "Sections" }, SECTIONS.map(link)),
        h("a.health", { id: "health", href: "#/", "aria-live": "polite" },
            h("span.unseen", "Cluster: "), badge(text, tone)),
        SIDE_SECTIONS.map(sideLink),
        h("span.user", h("span.optional", state.session.name),
            state.session.role !== "operator" && h("span.tag", "read-only")),
        h("button.small", { type: "button", onclick: logOut }, "Log out")));
}

/* A page that was opened by a host name cannot tell which manager serves it, so it lists all. */
function otherManagerLinks() {
    const isOther = ({ url }) => /^https?:/.test(url) && url !== `${location.origin}/`;
    return (state.session.managers ?? []).filter(isOther).map(({ name, url }) =>
        h("a.button.small", { href: url + location.hash }, `Try ${name}`,
            muted(` at ${new URL(url).host}`)));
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
        h("div.actions", otherManagerLinks())));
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
