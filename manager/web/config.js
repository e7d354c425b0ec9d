/* SPDX-License-Identifier: Apache-2.0 */
/* Downloads and applies the configuration file. The manager checks the file and plans the changes.
 */
import { get, path, request } from "./api.js";
import { ask, field, toast, warn } from "./dialog.js";
import { h } from "./dom.js";
import * as format from "./format.js";
import { action, card, muted, notice, prose } from "./parts.js";

/**
 * @typedef {{ message: string, error?: { message: string, neutral?: string } }} Change
 * @typedef {object} Result The ConfigResult of openapi.json.
 * @property {Change[]} done
 * @property {Change[]} failed
 * @property {Change[]} changes
 * @property {{ message: string }[]} reductions
 * @property {string[]} notes
 * @property {string[]} warnings
 * @property {string} plan
 */

async function download() {
    try {
        const text = `${JSON.stringify(await get("/v1/config"), null, 2)}\n`;
        const link = document.createElement("a");
        link.href = URL.createObjectURL(new Blob([text], { type: "application/json" }));
        link.download = "qbd-config.json";
        link.click();
        URL.revokeObjectURL(link.href);
    } catch (error) {
        toast("error", `Download file: ${/** @type {Error} */ (error).message}`);
    }
}

/**
 * Each request makes a part of the plan, and names the plan for the rest.
 * @param {Blob} file
 * @param {Result} plan
 * @param {(progress: string) => void} report
 */
async function follow(file, plan, report) {
    const total = plan.changes.length;
    let nDone = 0;
    const progress = () => `${nDone} of ${format.plural(total, "change")} made.`;

    for (let result = plan; result.changes.length > 0;) {
        report(progress());
        try {
            ({ body: result } = await request("POST", path`/v1/config?plan=${result.plan}`, file));
        } catch (error) {
            /** @type {Error} */ (error).message += ` Before that: ${progress()}`;
            throw error;
        }

        nDone += result.done.length;
        warn(result);
        const error = result.failed[0]?.error;
        if (error)
            throw new Error(`${format.sentence(error.neutral ?? error.message)} ${progress()} ` +
                "Apply the file again to see the remaining ones.");
    }
    return progress();
}

/** @param {string[]} texts */
function bullets(texts) {
    return texts.length > 0 && h("ul", texts.map((text) => h("li", format.sentence(text))));
}

/**
 * @param {Blob} file
 * @param {Result} plan
 */
function confirmPlan(file, plan) {
    const { changes, reductions, notes } = plan;
    const reduces = reductions.length > 0;
    ask({
        title: "Changes from the file",
        confirm: changes.length > 0 && (reduces ? "Reduce protection and apply" : "Apply changes"),
        isDestructive: reduces,
        body: () => [
            reductions.map(({ message }) => notice("warning", prose(`This change ${message}.`))),
            bullets(changes.map(({ message }) => message)) ||
                h("p", "The cluster matches the file."),
            bullets(notes),
        ],
        /** @type {(values: object, none: null, report: (text: string) => void) => unknown} */
        submit: (_values, _none, report) => follow(file, plan, report),
    });
}

function chooseFile() {
    ask({
        title: "Apply a configuration file",
        confirm: "Show changes",
        body: () => field("File", { name: "file", type: "file", accept: ".json" },
            "Nothing changes before you have seen the changes."),
        /** @param {{ file: File }} values */
        async submit({ file }) {
            /* The bytes are sent as they are, so that a message can name the line of a mistake. */
            const bytes = new Blob([await file.arrayBuffer()]);
            confirmPlan(bytes, (await request("POST", "/v1/config?dry_run=true", bytes)).body);
        },
    });
}

export function configCard() {
    return card("Configuration file",
        h("div.actions", action("Download file", download), action("Apply file", chooseFile)),
        h("p", muted("One file describes the settings, templates, volumes, schedules and users. " +
            "Applying it never deletes or shrinks.")));
}
