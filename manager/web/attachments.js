/* SPDX-License-Identifier: Apache-2.0 */
/* The hosts that have attached a volume, and the client that has the writer's lock. */
import { path, query, requestIf } from "./api.js";
import { ask } from "./dialog.js";
import { h } from "./dom.js";
import { action, badge, card, muted, row, table } from "./parts.js";

/* The tone and the explanation of each state. */
const STATES = {
    connected: ["ok", ""],
    idle: ["unknown", "No client is connected."],
    unknown: ["unknown", "The host has not reported this attachment."],
    fenced: ["unknown", "The host can no longer use the volume. Detach it there."],
    waiting: ["error", "Its requests wait."],
    disconnected: ["error", "It is not connected to the host's front end."],
    unattended: ["warning", "No service would reconnect its device."],
    unsafe: ["error", "Its device has an I/O scheduler, and can return wrong data."],
    not_kept: ["warning", "A device of nbd-client fails when the front end restarts."],
    swap: ["error", "The host swaps to this volume."],
    host_down: ["warning", "The host is down or cut off."],
};

/* Returns the names of the hosts that can use the volume, or "". */
export function attachedHosts({ attachments = [], attached_to: exclusive }) {
    return attachments.filter(({ state }) => state !== "fenced").map(({ host }) => host)
        .join(", ") || (exclusive ?? "");
}

export function fence({ id, name }, host) {
    return requestIf(path`/v1/volumes/${id}`, { name }, "DELETE",
        path`/v1/volumes/${id}/attachment` + query({ only: host, force: true }));
}

function detachByForce({ id, name }, host) {
    ask({
        title: `Detach ${name} from ${host}`,
        confirm: "Detach by force",
        isDestructive: true,
        body: () => h("p", `The programs and guests that use ${name} on ${host} get I/O errors. `,
            h("strong", "They lose the data that they have not yet written to the volume."),
            " Other hosts stay attached."),
        async submit() {
            await fence({ id, name }, host);
            return `The volume ${name} was detached from ${host}.`;
        },
    });
}

const meaning = ({ state }) => STATES[state] ?? STATES.unknown;

const COLUMNS = [
    { title: "Host", cell: (a) => a.host },
    { title: "State", cell: (a) => badge(a.state.replace("_", " "), meaning(a)[0]) },
    { title: "Remark", kind: "text optional", cell: (a) => muted(meaning(a)[1],
        !a.can_be_fenced && " It has no token of its own, so it cannot be fenced alone.") },
    { title: "Actions", kind: "buttons", cell: ({ volume, host, can_be_fenced: canBeFenced }) =>
        canBeFenced && volume.attached_hosts.includes(host) &&
        action("Detach by force", () => detachByForce(volume, host),
            { kind: "small risky", subject: host }) },
];

export function attachmentsCard(volume) {
    return volume.attachments?.length > 0 &&
        card("Attachments", muted(volume.attached_to ? "Exclusive" : "Shared"),
            table(COLUMNS, h("tbody",
                volume.attachments.map((a) => row(COLUMNS, { ...a, volume }, { key: a.host })))));
}

function endLock({ id, name, writer }) {
    ask({
        title: `End the lock of ${writer} on ${name}`,
        confirm: "End the lock",
        isDestructive: true,
        body: () => h("p", `If ${writer} still runs, its programs get I/O errors. `,
            h("strong", "They lose the data that they have not yet written to the volume."),
            " That machine cannot write again until you allow it."),
        async submit() {
            const { body } = await requestIf(path`/v1/volumes/${id}`, { name, writer }, "DELETE",
                path`/v1/volumes/${id}/attachment` + query({ force: true }));
            return `The lock has ended. To let ${writer} write again, run ` +
                `\`qbd volume allow ${name} ${body.barred_client}\`.`;
        },
    });
}

export function writerCard(volume) {
    const { writer, writer_connected: isConnected } = volume;
    return writer && card("Writer",
        action("End the lock", () => endLock(volume), { kind: "small risky", subject: writer }),
        h("p.lead", `${writer} has the writer's lock, so other machines can only read. `,
            !isConnected && "It is not connected. End its lock unless it will connect again."));
}
