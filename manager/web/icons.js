/* SPDX-License-Identifier: Apache-2.0 */
/* Line icons on a grid of 16 by 16. They only decorate: a text beside them has the meaning. */
import { h } from "./dom.js";

const CIRCLE = "M8 1.5a6.5 6.5 0 1 0 0 13a6.5 6.5 0 0 0 0-13z";

/* Each tone has a shape of its own, so that a state does not depend on color. */
const PATHS = {
    ok: `${CIRCLE}M5.2 8.2l2 2l3.6-4`,
    warning: "M8 2l6.6 11.5H1.4zM8 6.6v3M8 11.5v.1",
    error: "M5.3 1.5h5.4l3.8 3.8v5.4l-3.8 3.8H5.3l-3.8-3.8V5.3zM5.8 5.8l4.4 4.4M10.2 5.8l-4.4 4.4",
    info: `${CIRCLE}M8 7.5v3.5M8 5v.1`,
    unknown: `${CIRCLE}M5.5 8h5`,
    busy: "M13.5 8a5.5 5.5 0 0 1-10 3.2M2.5 8a5.5 5.5 0 0 1 10-3.2M13 2v3h-3M3 14v-3h3",
    overview: "M1.5 8.5h3l2-5.5l3 10l2-4.5h3",
    host: "M2 2.5h12V7H2zM2 9h12v4.5H2zM4.5 4.75h.1M4.5 11.25h.1",
    disk: "M2 9l2-5.5h8L14 9v3.5H2zM2 9h12M11.5 10.75h.1",
    volume: "M2.5 4c0-3 11-3 11 0s-11 3-11 0v8c0 3 11 3 11 0V4M2.5 8c0 3 11 3 11 0",
    events: "M5.5 4H14M5.5 8H14M5.5 12H14M2.3 4h.1M2.3 8h.1M2.3 12h.1",
    snapshot: "M1.5 5h3l1-2h5l1 2h3v8h-13zM8 6.6a2.2 2.2 0 1 0 0 4.4a2.2 2.2 0 0 0 0-4.4",
    clone: "M5.5 5.5H14V14H5.5zM2 10.5V2h8.5",
    client: "M2 3h12v8H2zM5.5 13.5h5M8 11v2.5",
    frontend: "M1.5 8H14M5.5 8c3 0 2-4.5 5-4.5H14M5.5 8c3 0 2 4.5 5 4.5H14",
    backup: "M1.5 3h13v3h-13zM2.5 6v7.5h11V6M6.5 8.7h3",
    search: "M7 2a5 5 0 1 0 0 10A5 5 0 0 0 7 2zM10.7 10.7L14 14",
    load: "M3 13.5V9M8 13.5v-11M13 13.5V6",
    mirror: "M2 5h11M10.5 2.5L13 5l-2.5 2.5M14 11H3M5.5 8.5L3 11l2.5 2.5",
    trash: "M2.5 4h11M6 4V2h4v2M4 4l.7 10h6.6L12 4",
    settings: "M2 4.5h7M12 4.5h2M10.5 2.5v4M2 11.5h2M7 11.5h7M5.5 9.5v4",
    help: `${CIRCLE}M6.2 6.4a1.8 1.8 0 1 1 2.7 1.6c-.6.3-.9.7-.9 1.3M8 11.4v.1`,
    plus: "M8 3v10M3 8h10",
};

export function icon(name) {
    return h("svg.icon", { viewBox: "0 0 16 16", "aria-hidden": "true" },
        h("path", { d: PATHS[name] }));
}
