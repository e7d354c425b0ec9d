/* SPDX-License-Identifier: Apache-2.0 */
/* The screen with the documents, which the manager serves as text, and with the way to a support
 * bundle. Its lists are those of docs/README.md, so a new document needs no change here. */
import { h } from "./dom.js";
import { card, commandList, heading, prose, show } from "./parts.js";
import { Source } from "./state.js";

async function loadIndex(signal) {
    const response = await fetch("/docs/README.md", { signal });
    if (!response.ok)
        throw new Error(`The manager has answered with status ${response.status}.`);
    return response.text();
}

function documentLink(text, url) {
    return h("a", { href: url, target: "_blank" }, text);
}

/* split() puts the two parts of each Markdown link between the texts around it. */
function withLinks(markdown) {
    const parts = markdown.split(/\[([^\]]+)\]\(([^)]+)\)/);
    return parts.map((part, i) => (i % 3 === 0 ? prose(part)
        : i % 3 === 1 && documentLink(part, `/docs/${parts[i + 1]}`)));
}

function sectionItems(index, title) {
    const section = index.split("\n## ").find((text) => text.startsWith(`${title}\n`)) ?? "";
    const items = section.split(/\n(?:\d+\.|-) /).slice(1);
    return h("ul.documents", items.map((item) => h("li", withLinks(item))));
}

export function openHelp() {
    const index = new Source(loadIndex);
    const describe = () => [
        heading("Help", prose("The documents open as plain text. Each host also has `man qbd`.")),
        card("Support bundle", null,
            h("p.lead", "A bundle has the cluster's status, and the logs and versions of one ",
                "host. It has no keys, tokens, passwords or volume data."),
            commandList(["Run this as root on each host with a problem. It prints the file's name:",
                "qbd support-bundle"])),
        h("div.columns",
            card("Guide", null, show(index, (text) => sectionItems(text, "Guide"))),
            card("Reference", documentLink("OpenAPI", "/v1/openapi.json"),
                show(index, (text) => sectionItems(text, "Reference")))),
    ];
    return { title: () => "Help", describe };
}
