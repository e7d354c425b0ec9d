/* SPDX-License-Identifier: Apache-2.0 */
/* The cards of the users, tokens and NBD clients, which only an operator can see. */
import { get, path, request } from "./api.js";
import { ask, choice, field, optionalField, tell } from "./dialog.js";
import { h } from "./dom.js";
import * as format from "./format.js";
import { action, commandList, listCard, muted, notice, rowAction, time } from "./parts.js";
import { requestReducing } from "./reductions.js";
import { Source } from "./state.js";

/**
 * The members of a user, a token or a client.
 * @typedef {Record<string, string>} Item
 * @typedef {{ title: string, kind?: string, cell: (item: Item) => unknown }} Column
 */

const PAUSE_MS = 5000;

const LEFT_BY_REMOVAL = {
    late_hosts: "These hosts have not saved the removal yet, and could admit it while cut off",
    revoked_token_texts: "These tokens, which it had created or could intercept, are revoked",
    users: "It has added these users or set their passwords, and they can still log in",
    admitted: "It has admitted these hosts, clients and tokens, which keep their access",
};

/**
 * Tells what a removed host, user or client leaves behind, if anything.
 * @param {{ name: string, has_authority_key?: boolean } & Record<string, string[]>} reply
 */
export function tellRemoval(reply) {
    const texts = Object.entries(LEFT_BY_REMOVAL).filter(([key]) => reply[key]?.length > 0)
        .map(([key, text]) => `${text}: ${reply[key].join(", ")}.`);
    if (reply.has_authority_key)
        texts.push("It still has the key of the CA. Erase its /var/lib/qbd, or replace the CA if " +
            "the host was stolen.");

    if (texts.length > 0)
        tell(`After the removal of ${reply.name}`, texts.map((text) => notice("warning", text)));
}

/**
 * @param {string} subject
 * @param {string} consequence
 * @param {() => ReturnType<typeof request>} send
 */
function remove(subject, consequence, send) {
    ask({
        title: `Remove the ${subject}`,
        confirm: "Remove",
        isDestructive: true,
        body: () => h("p", consequence),
        async submit() {
            tellRemoval((await send()).body);
            return `The ${subject} was removed.`;
        },
    });
}

/** @param {Item} [user] Without it, the dialog adds a user. */
function setUser(user) {
    const secret = { type: "password", autocomplete: "new-password" };
    ask({
        title: user ? `Set the password of ${user.name}` : "Add a user",
        confirm: "Save",
        body: () => [
            user ? h("p", "This ends the sessions of the user.") : [
                field("Name", { name: "name" }),
                choice("Role", "role", "viewer",
                    [["viewer", "Read-only"], ["operator", "Operator"], ["csi", "CSI driver"]]),
            ],
            field("Password", { name: "password", ...secret }, "At least 8 characters."),
            field("Repeat it", { name: "again", ...secret }),
        ],
        /** @param {Item} values */
        async submit({ again, ...values }) {
            if (again !== values.password)
                throw new Error("The two passwords differ.");
            await (user ? request("PATCH", path`/v1/users/${user.name}`, values)
                : request("POST", "/v1/users", values));
            return `The user ${user?.name ?? values.name} was saved.`;
        },
    });
}

function createToken() {
    ask({
        title: "Create a token",
        confirm: "Create",
        body: () => [
            choice("For", "role", "viewer", [["viewer", "A program that only reads"],
                ["operator", "A program that makes changes"], ["site", "Another site"]],
            "The screen Hosts creates the tokens for new hosts."),
            optionalField("Name", { name: "name" }, "Of the program, or of the site."),
        ],
        /** @param {Item} values */
        async submit({ role, name }) {
            const { body } = await request("POST", "/v1/tokens", { role, name: name || undefined });
            tell("The new token",
                commandList(["Keep it secret. It is shown only this once:", body.token]));
        },
    });
}

/** @type {Column[]} */
const USER_COLUMNS = [
    { title: "User", kind: "text long", cell: (user) => h("span.name", user.name) },
    { title: "Role", cell: (user) => user.role },
    { title: "Created", kind: "number optional", cell: (user) => time(user.created_at) },
    { title: "Actions", kind: "buttons", cell: (user) => [
        rowAction("Set password", () => setUser(user), user.name),
        rowAction("Remove", () => remove(`user ${user.name}`, "Its sessions and its tokens end.",
            () => request("DELETE", path`/v1/users/${user.name}`)), user.name),
    ] },
];

/** @type {Column[]} */
const TOKEN_COLUMNS = [
    { title: "Token", kind: "text long", cell: (token) => h("span.name", token.id) },
    { title: "Role", cell: (token) => [token.role, token.name && muted(` ${token.name}`)] },
    { title: "Created by", kind: "optional", cell: (token) => token.created_by },
    { title: "Expires", kind: "number optional",
        cell: (token) => (token.expires_at ? time(token.expires_at) : muted(format.UNKNOWN)) },
    { title: "Actions", kind: "buttons", cell: ({ id }) =>
        rowAction("Remove", () => remove(`token ${id}`, "The cluster refuses it from now on.",
            () => requestReducing("DELETE", path`/v1/tokens/${id}`)), id) },
];

/** @type {Column[]} */
const CLIENT_COLUMNS = [
    { title: "Client", kind: "text long", cell: (client) => h("span.name", client.name) },
    { title: "Actions", kind: "buttons", cell: ({ name }) =>
        rowAction("Remove", () => remove(`client ${name}`,
            "Its key is revoked, and its connections end.",
            () => request("DELETE", path`/v1/clients/${name}`)), name) },
];

/** Starts the sources of the cards, and returns the function that describes them. */
export function watchAccess() {
    const [users, tokens, clients] = ["/v1/users", "/v1/tokens", "/v1/clients"]
        .map((url) => new Source(() => get(url), PAUSE_MS));
    /** @param {Item} item */
    const keyOf = (item) => item.id ?? item.name;

    return () => [
        listCard("Users", users, USER_COLUMNS, keyOf, "There is no user.",
            action("Add user", () => setUser(), { kind: "small" })),
        listCard("Tokens", tokens, TOKEN_COLUMNS, keyOf, "There is no token.",
            action("Create token", createToken, { kind: "small" })),
        listCard("NBD clients", clients, CLIENT_COLUMNS, keyOf, "No NBD client has a certificate."),
    ];
}
