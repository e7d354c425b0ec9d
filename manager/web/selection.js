/* SPDX-License-Identifier: Apache-2.0 */
/* Selects several volumes of a list, and acts on them together.
 *
 * An action affects only the volumes that its dialog names. A rollback and a clone are one job of
 * the manager. In the other actions, each volume succeeds or fails on its own. */
import { get, lacksManager, path, pick, request, requestIf } from "./api.js";
import { attachedHosts, fence } from "./attachments.js";
import { backUp, followTemplate, setSchedule } from "./backup_actions.js";
import { ask, choice, field } from "./dialog.js";
import { h } from "./dom.js";
import * as format from "./format.js";
import { awaitSuccess } from "./jobs.js";
import { action, muted } from "./parts.js";
import { UNCHANGED, isUnchanged, parseProperties, plainFields } from "./properties.js";
import { Source, redraw } from "./state.js";
import { REPLICA_CHOICES, classChoices, patch } from "./volume_actions.js";
import { prepareDeletion, randomId, sendDeletion, snapshotNameField } from "./volume_actions.js";

const LIST_MAX = 32;
const UNLISTED_PAUSE_MS = 3000;

const count = (volumes) => format.plural(volumes.length, "volume");

/* Opens a dialog like ask(). Submitting it again repeats only the volumes that have failed, and
 * with the same values if any has succeeded. It has these options in place of `submit`:
 *
 *   remark(volume, prepared)          optional; describes the volume in the dialog's list
 *   check(values)                     optional; runs first, and may throw an error
 *   apply(volume, values, prepared)   changes one volume
 *   done                              the message after all have succeeded */
export function askForEach(volumes, { body, remark, check, apply, done, ...options }) {
    const finished = new Set();
    const errors = new Map();
    let values;
    const line = (volume, prepared, explain) => h("li", h("span.name", volume.name),
        finished.has(volume) ? h("span.flag.ok", "Done")
            : muted(remark?.(volume, prepared) ?? format.size(volume.size_bytes)),
        errors.has(volume) && h("div.failure", explain(errors.get(volume))));

    ask({
        ...options,
        body: (prepared, explain) => [
            h("ul.chosen", volumes.map((v) => line(v, prepared, explain))),
            h("fieldset", { disabled: finished.size > 0 }, body(prepared)),
        ],
        async submit(entered, prepared) {
            values = finished.size > 0 ? values : entered;
            await check?.(values);

            errors.clear();
            for (const volume of volumes.filter((v) => !finished.has(v))) {
                try {
                    await apply(volume, values, prepared);
                    finished.add(volume);
                } catch (error) {
                    errors.set(volume, error);

                    /* Without a manager or a session, each further request would fail too.
                     * A user who has declined a reduction is not asked again. */
                    if (lacksManager(error) || error.status === 401 ||
                        error.code === "not_accepted")
                        break;
                }
            }

            const left = volumes.filter((v) => !finished.has(v)).map(({ name }) => name);
            if (left.length > 0)
                throw new Error(`Success is confirmed for ${finished.size} of ` +
                    `${count(volumes)}, but not for ${format.names(left, "volume")}.`);
            return done;
        },
    });
}

/* Only a list of this length can have common snapshots, backups and schedules. */
const isList = (volumes) => volumes.length > 1 && volumes.length <= LIST_MAX;
const listText = (volumes) => volumes.map(({ name }) => name).join(",");

function takeSnapshots(volumes) {
    const ids = new Map(volumes.map((volume) => [volume, randomId()]));
    const list = { volume_ids: volumes.map(({ id }) => id), request_id: randomId() };
    const now = new Date();

    /* One request takes the snapshots of one instant, and leaves nothing for apply() to do. */
    let jointReply = null;
    askForEach(volumes, {
        title: `Take snapshots of ${count(volumes)}`,
        confirm: "Take snapshots",
        body: () => [
            h("p", "Each snapshot holds what a disk would hold after a power cut. ",
                `Up to ${LIST_MAX} volumes can get theirs at one instant.`),
            snapshotNameField(now),
            isList(volumes) && choice("Timing", "together", "on",
                [["on", "At one instant, for one application"], ["", "One after another"]]),
        ],
        async check({ name, together }) {
            jointReply = together && await request("POST", "/v1/snapshots", { name, ...list });
        },
        apply: (volume, { name }) => jointReply ||
            request("POST", path`/v1/volumes/${volume.id}/snapshots`,
                { name, id: ids.get(volume) }),
        done: `Took ${format.plural(volumes.length, "snapshot")}.`,
    });
}

/* ---- the snapshots that several volumes have from one instant ---- */

async function findCommonSnapshots(volumes) {
    const lists =
        await Promise.all(volumes.map(({ id }) => get(path`/v1/volumes/${id}/snapshots`)));
    const common = lists[0].filter(({ id }) =>
        lists.every((all) => all.some((s) => s.id === id && s.state === "live")));
    if (common.length === 0)
        throw new Error("These volumes have no snapshots that were taken at one instant.");
    return common.reverse();
}

/* Opens a dialog like ask() for a job of the manager. `start(values, list)` sends its request, and
 * `done` is the message after its success. */
function askForJob(volumes, { start, done, ...options }) {
    /* With the same id, it is safe to submit again after an answer was lost. */
    const list = { volume_ids: volumes.map(({ id }) => id), request_id: randomId() };
    ask({
        ...options,
        async submit(values, prepared, report) {
            const { body } = await start(values, list);
            list.request_id = randomId();
            await awaitSuccess(path`/v1/jobs/${body.id}`, report);
            return done;
        },
    });
}

/* Without a snapshot, it clones the present contents. */
export function cloneVolumes(volumes, snapshot) {
    askForJob(volumes, {
        title: `Clone ${count(volumes)}${snapshot ? ` from ${snapshot.name}` : ""}`,
        confirm: "Clone",
        body: () => [
            !snapshot && h("p", "A clone begins with what a disk would hold after a power cut. ",
                volumes.length > 1 && "All clones show one instant."),
            volumes.map(({ id, name }) =>
                field(`Clone of ${name}`, { name: id, value: `${name}-clone` })),
        ],
        start: (names, list) => request("POST", "/v1/clones",
            { ...list, names: volumes.map(({ id }) => names[id]), snapshot: snapshot?.id }),
        done: `Cloned ${count(volumes)}.`,
    });
}

function rollBackTogether(volumes, { id, name, created_at: at }) {
    askForJob(volumes, {
        title: `Roll ${count(volumes)} back to ${name}`,
        confirm: "Roll back",
        isDestructive: true,
        body: () => [
            h("ul.chosen", volumes.map((volume) => h("li", h("span.name", volume.name)))),
            h("p", h("strong", `You lose all changes since ${format.dayAndMinute(at)},`),
                " unless a newer snapshot has them. No volume admits a client until all have ",
                "finished."),
        ],
        start: (values, list) => request("POST", "/v1/rollbacks",
            { ...list, snapshot: id, expect: volumes.map((volume) => pick(volume, "name")) }),
        done: `Rolled ${count(volumes)} back.`,
    });
}

function deleteTogether(volumes, { id, name }) {
    askForEach(volumes, {
        title: `Delete the snapshot ${name} of ${count(volumes)}`,
        confirm: "Delete snapshots",
        isDestructive: true,
        body: () => h("p", h("strong", "This cannot be undone."), " Clones keep working."),
        apply: (volume) => requestIf(path`/v1/volumes/${volume.id}`, pick(volume, "name"),
            "DELETE", path`/v1/volumes/${volume.id}/snapshots/${id}?deferred=true`),
        done: `Deleted ${format.plural(volumes.length, "snapshot")}.`,
    });
}

const SNAPSHOT_ACTIONS = {
    "Clone": cloneVolumes,
    "Back up": (volumes, { name }) => backUp(`${listText(volumes)}@${name}`),
    "Roll back": rollBackTogether,
    "Delete": deleteTogether,
};

function useSnapshots(volumes) {
    ask({
        title: `Common snapshots of ${count(volumes)}`,
        confirm: "Continue",
        prepare: () => findCommonSnapshots(volumes),
        body: (all) => [
            choice("Snapshot", "id", all[0].id,
                all.map((s) => [s.id, `${s.name} (${format.dayAndMinute(s.created_at)})`])),
            choice("Action", "verb", "Clone", Object.keys(SNAPSHOT_ACTIONS).map((v) => [v, v])),
        ],
        submit: ({ id, verb }, all) =>
            SNAPSHOT_ACTIONS[verb](volumes, all.find((s) => s.id === id)),
    });
}

/* ---- the volumes themselves ---- */

function changeVolumes(volumes) {
    const select = (label, name, all) =>
        choice(label, name, UNCHANGED, [[UNCHANGED, "Unchanged"], ...all]);
    const changes = (values) =>
        parseProperties(Object.entries(values).filter(([key, text]) => !isUnchanged(key, text)));
    const acceptedKinds = new Set();
    askForEach(volumes, {
        title: `Properties of ${count(volumes)}`,
        confirm: "Save",
        body: () => h("div.pair",
            select("Replicas", "replicas", REPLICA_CHOICES),
            select("Class of disks", "class", classChoices("")),
            plainFields()),
        check(values) {
            if (Object.keys(changes(values)).length === 0)
                throw new Error("Change at least one property.");
        },
        apply: (volume, values) => patch(volume, changes(values), acceptedKinds),
        done: `The properties of ${count(volumes)} were saved.`,
    });
}

const downHosts = ({ attachments = [], attached_hosts: hosts }) => attachments
    .filter((a) => a.state === "host_down" && a.can_be_fenced && hosts.includes(a.host))
    .map(({ host }) => host);

function detachDownHosts(volumes) {
    askForEach(volumes, {
        title: `Detach ${count(volumes)} from hosts that are down`,
        confirm: "Detach by force",
        isDestructive: true,
        remark: (volume) => `from ${downHosts(volume).join(", ")}`,
        body: () => h("p", "If such a host still runs, its programs and guests get I/O errors. ",
            h("strong", "They lose the data that they have not yet written to the volumes."),
            " Other hosts stay attached."),
        async apply(volume) {
            const present = await get(path`/v1/volumes/${volume.id}`);
            const isAttached = (host) => present.attached_hosts.includes(host);
            for (const host of downHosts(volume).filter(isAttached)) {
                if (!downHosts(present).includes(host))
                    throw new Error(`The host ${host} is up again, so it stays attached.`);
                await fence(volume, host);
            }
        },
        done: `Detached ${count(volumes)}.`,
    });
}

function deletionRemark({ volume, clones }) {
    const snapshots = format.namedSnapshots(volume);
    return [format.size(volume.size_bytes),
        snapshots > 0 && `, ${format.plural(snapshots, "snapshot")}`,
        clones.length > 0 && `, kept for ${format.plural(clones.length, "clone")}`,
        (volume.connections > 0 || volume.writer || attachedHosts(volume)) &&
            [", ", h("span.flag.warning", "in use")]];
}

function deleteVolumes(volumes) {
    askForEach(volumes, {
        title: `Delete ${count(volumes)}`,
        confirm: `Delete ${count(volumes)}`,
        isDestructive: true,
        phrase: `delete ${volumes.length}`,
        async prepare() {
            const states = new Map();
            for (const volume of volumes)
                states.set(volume, await prepareDeletion(volume));
            return { states, keep: states.get(volumes[0]).keep };
        },
        remark: (volume, { states }) => deletionRemark(states.get(volume)),
        body: ({ keep }) => [
            h("p", parseInt(keep, 10)
                ? ["The trash keeps the volumes and their snapshots for ",
                    `${format.settingTime(keep)}, or until a disk `,
                    "is nearly full. Then all their data is lost."]
                : ["You lose all their data and snapshots. ",
                    h("strong", "This cannot be undone.")],
            " Their backups are kept."),
        ],
        apply: (volume, values, { states, keep }) =>
            sendDeletion(volume, { ...states.get(volume), keep }),
        done: `Deleted ${count(volumes)}.`,
    });
}

/* The selection stays while the user searches and turns the pages. */
export class Selection {
    #volumes = new Map();
    #listed = [];

    constructor() {
        new Source((signal) => this.#updateUnlisted(signal), UNLISTED_PAUSE_MS);
    }

    #unlisted() {
        return [...this.#volumes.values()].filter((v) => !this.#listed.some((l) => l.id === v.id));
    }

    /* A volume that is not on this page may have been changed or deleted. */
    async #updateUnlisted(signal) {
        const unlisted = this.#unlisted();
        const all = unlisted.length > 0 ? await get("/v1/volumes?poll=false", signal) : [];
        this.#set(unlisted.filter((v) => !all.some(({ id }) => id === v.id)), false);
        this.#set(this.#chosen(all), true);
    }

    /* Takes the volumes of the present page. A hidden one was deleted, and has no actions. */
    follow(volumes) {
        this.#listed = volumes.filter(({ hidden }) => !hidden);
        this.#chosen(this.#listed).forEach((volume) => this.#volumes.set(volume.id, volume));
    }

    #chosen(volumes) {
        return volumes.filter(({ id }) => this.#volumes.has(id));
    }

    #set(volumes, isChosen) {
        for (const volume of volumes) {
            if (isChosen)
                this.#volumes.set(volume.id, volume);
            else
                this.#volumes.delete(volume.id);
        }
        redraw();
    }

    #box(label, volumes) {
        const n = this.#chosen(volumes).length;
        return h("label", h("input", {
            type: "checkbox", "aria-label": label, checked: n > 0 && n === volumes.length,
            indeterminate: n > 0 && n < volumes.length,
            onchange: ({ target }) => this.#set(volumes, target.checked),
        }));
    }

    column() {
        return { title: this.#box("Select all", this.#listed), kind: "select",
            cell: (volume) => !volume.hidden && this.#box(`Select ${volume.name}`, [volume]) };
    }

    bar() {
        const all = [...this.#volumes.values()].sort((a, b) => a.name.localeCompare(b.name));
        const unlisted = this.#unlisted().map(({ name }) => name);
        const button = (label, open, volumes, kind = "") =>
            volumes.length > 0 && action(label, () => open(volumes), { kind });
        return all.length > 0 && h("section.selection", { "aria-label": "Selected volumes" },
            h("strong", { role: "status" }, `${count(all)} selected`),
            unlisted.length > 0 && muted(`Not in this list: ${format.names(unlisted, "volume")}`),
            action("Clear", () => this.#set(all, false), { kind: "small quiet" }),
            h("div.actions",
                button("Take snapshots", takeSnapshots, all),
                isList(all) && [
                    button("Common snapshots", useSnapshots, all),
                    button("Clone", cloneVolumes, all),
                    button("Back up", () => backUp(listText(all)), all),
                    button("Add schedule", () => setSchedule(all[0], undefined, all), all),
                    button("Follow template", () => followTemplate(all[0], all), all),
                ],
                button("Properties", changeVolumes, all),
                button("Detach by force", detachDownHosts,
                    all.filter((volume) => downHosts(volume).length > 0), "risky"),
                button("Delete", deleteVolumes, all, "risky")));
    }
}
