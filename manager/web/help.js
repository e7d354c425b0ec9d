/* SPDX-License-Identifier: Apache-2.0 */
/* The screen with the documents, which the manager serves as text, and with the way to a support
 * bundle. Its lists are those of docs/README.md, so a new document needs no change here. */
import { h } from "./dom.js";
import { card, commandList, heading, prose, show } from "./parts.js";
import { Source } from "./state.js";

/* The work that the page leaves to a command, as [task, command, ...routes].
 * tests/lint/check_page_routes reads the routes. */
const NEEDS_SHELL = [
    ["Add a host. It makes its own key, and sets up its drives and services:",
        "qbd cluster join TOKEN /dev/DRIVE", "POST /v1/join"],
    ["Add a disk. Only its host can format the drive:", "qbd disk add /dev/DRIVE"],
    ["Attach a volume. The device or socket appears on the host that runs the command:",
        "qbd attach VOLUME", "POST /v1/volumes/{id}/attachment"],
    ["Import or export an image, which is a file on that host:", "qbd volume import FILE VOLUME",
        "PUT /v1/volumes/{id}/reservation"],
    ["Give an NBD client a certificate. Its key is written to a directory:",
        "qbd client add CLIENT DIR", "POST /v1/clients"],
    ["Restart the daemons of a host after an upgrade, when it has the turn:", "qbd host restart",
        "POST /v1/hosts/{name}/restart", "DELETE /v1/hosts/{name}/restart"],
    ["Renew the certificate of a host at once. Its key stays on that host:", "qbd cluster renew",
        "POST /v1/certificate"],
    ["Replace a lost catalog. No user can log in without the catalog:",
        "qbd cluster rebuild-catalog", "POST /v1/catalog"],
];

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
        card("Work that needs a shell", null,
            commandList(...NEEDS_SHELL.map(([task, command]) => [task, command]))),
        h("div.columns",
            card("Guide", null, show(index, (text) => sectionItems(text, "Guide"))),
            card("Integrations", null, show(index, (text) => sectionItems(text, "Integrations"))),
            card("Reference", documentLink("OpenAPI", "/v1/openapi.json"),
                show(index, (text) => sectionItems(text, "Reference")))),
    ];
    return { title: () => "Help", describe };
}
