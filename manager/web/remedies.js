/* SPDX-License-Identifier: Apache-2.0 */
/* The buttons for the remedies that the manager names in a problem, a note or a refusal. The
 * manager describes each request, so the page needs no table of actions. */
import { ask, warn } from "./dialog.js";
import { h } from "./dom.js";
import { capitalize, sentence } from "./format.js";
import { action, muted, notice, prose } from "./parts.js";
import { requestReducingIfKnown } from "./reductions.js";

/**
 * @typedef {{ method: string, path: string, body?: object }} Change
 * @typedef {{ action: string, text: string, command?: string, request?: Change,
 *     repeat_with?: string }} Remedy
 */

/** @param {Change} change */
function send({ method, path, body = method === "DELETE" ? undefined : {} }) {
    return requestReducingIfKnown(method, path, body);
}

/**
 * @param {Remedy} remedy
 * @param {Change} change
 * @param {string} reason
 */
function askToSend({ text }, change, reason) {
    const isDeletion = change.method === "DELETE";
    const deletesData = isDeletion && /^\/v1\/(volumes|orphans)\/[^/]+$/.test(change.path);
    ask({
        title: capitalize(text),
        confirm: "Confirm",
        isDestructive: isDeletion,
        phrase: deletesData && "delete",
        body: () => h("p", prose(sentence(reason))),
        async submit() {
            warn((await send(change)).body);
            return `The manager has accepted the request to ${text}.`;
        },
    });
}

/**
 * @param {Remedy} remedy
 * @param {string} reason
 * @param {() => void} repeat
 */
function askToRepeat({ text }, reason, repeat) {
    ask({
        title: capitalize(text),
        confirm: "Confirm",
        isDestructive: true,
        body: () => [notice("warning", prose(sentence(reason))),
            h("p", "The page repeats the request, and overrides this refusal.")],
        submit: () => void repeat(),
    });
}

/**
 * Describes a button for each remedy that the page can carry out, and the command of each other.
 * @param {Remedy[] | undefined} all
 * @param {string} reason The text that names the remedies.
 * @param {(flag: string) => void} [repeat] Sends a refused request again with this flag.
 */
export function remedies(all, reason, repeat) {
    /** @param {Remedy} remedy */
    function describe(remedy) {
        const { text, command, request: change, repeat_with: flag } = remedy;
        /** @param {() => void} open */
        const button = (open) => action(capitalize(text), open, { kind: "small" });

        if (change)
            return button(() => askToSend(remedy, change, reason));
        if (flag && repeat)
            return button(() => askToRepeat(remedy, reason, () => repeat(flag)));

        const isPlaceToLook = remedy.action.startsWith("show_");
        return command && !isPlaceToLook &&
            h("p", muted(`To ${text} in a shell: `), prose(`\`${command}\``));
    }

    const described = (all ?? []).map(describe).filter(Boolean);
    return described.length > 0 && h("div.remedies", described);
}
