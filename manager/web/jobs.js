/* SPDX-License-Identifier: Apache-2.0 */
/* The jobs of the manager: their list, and how a dialog follows or stops one. */
import { ApiError, get, lacksManager, path, request } from "./api.js";
import { ask } from "./dialog.js";
import { h } from "./dom.js";
import * as format from "./format.js";
import { badge, card, fill, list, prose, rowAction, time } from "./parts.js";
import { Source, mayChange, state } from "./state.js";

const POLL_MS = 300;
const ENDED_SHOWN = 3;

/**
 * The members of a JobRecord and of a BackupJob that the page uses.
 * @typedef {{ id: string, state: string, title: string, type?: string, step?: string,
 *     blocked?: string, error?: string, created_at: string, ended_at?: string, done_bytes?: number,
 *     left_bytes?: number, total_bytes?: number, request: { target?: string }, result?: unknown,
 *     neutral?: string }} Job
 */

/** @param {Job} job */
function progress({ total_bytes: total = 0, left_bytes: left = 0, done_bytes: done }) {
    return total > 0 && fill(done ?? total - left, total);
}

/**
 * Polls a job until it has ended, and returns it. The job outlives its leader, so the polls do too.
 * @param {string} url
 * @param {(progress: unknown) => void} [report] As in ask().
 * @param {AbortSignal} [signal]
 * @returns {Promise<Job>}
 */
export async function awaitJob(url, report, signal) {
    const { session } = state;
    while (session === state.session && !signal?.aborted) {
        try {
            const job = await get(url, signal);
            if (job.ended_at)
                return job;
            report?.([h("p", job.blocked ? prose(format.sentence(job.blocked))
                : `The job is ${job.step ?? job.state}.`,
            " It continues if you close this dialog."), progress(job)]);
        } catch (error) {
            if (!lacksManager(error))
                throw error;
            report?.("No manager answers. The next leader continues the job.");
        }

        await new Promise((resolve) => setTimeout(resolve, POLL_MS));
    }
    throw new Error("The page no longer follows the job.");
}

/**
 * Returns the job when it has succeeded, and throws its error otherwise.
 * @param {Parameters<typeof awaitJob>} parameters
 */
export async function awaitSuccess(...parameters) {
    const job = await awaitJob(...parameters);
    if (job.state !== "done")
        throw new ApiError(409, "job_failed",
            format.sentence(job.neutral ?? job.error ?? "the job was stopped"), job);
    return job;
}

/** @type {Record<string, string>} */
const STOP_EFFECTS = {
    backup: "A repeated job continues with the data that this one has copied.",
    clone: "The unfinished clones are deleted.",
    rollback: "If the copy has begun, the volumes do not match until you roll them back again.",
};

/** @param {Job} job */
function stop({ id, title, type = "backup" }) {
    /* The prune of a schedule has no record, so only the route of backup jobs knows it. */
    const url = type === "backup" ? path`/v1/backup-jobs/${id}` : path`/v1/jobs/${id}`;
    ask({
        title: "Stop the job",
        confirm: "Stop job",
        isDestructive: type === "rollback",
        body: () => [h("strong", format.capitalize(title)), h("p", STOP_EFFECTS[type])],
        async submit() {
            /* The job may have ended before, and may still succeed. */
            const { body } = await request("DELETE", url);
            const { state: outcome, error } = body.ended_at ? body : await awaitJob(url);
            if (outcome === "failed")
                throw new Error(`The job had already failed: ${error}`);
            return outcome === "done" ? "The job had already finished." : "The job was stopped.";
        },
    });
}

/** @param {Job} job */
function summary({ title, neutral, error, blocked, request: { target } }) {
    const remark = neutral ?? error ?? blocked ?? target ?? "";
    return [format.capitalize(title), h("p.remark", prose(remark))];
}

/** @type {{ title: string, kind?: string, sort?: string, cell: (job: Job) => unknown }[]} */
export const JOB_COLUMNS = [
    { title: "Job", kind: "text long", cell: summary },
    { title: "State", sort: "state", cell: (job) => badge(job.state) },
    { title: "Progress", kind: "optional plain", cell: (job) => !job.ended_at && progress(job) },
    { title: "Ordered", kind: "number", sort: "created_at", cell: (job) => time(job.created_at) },
    { title: "Actions", kind: "buttons",
        cell: (job) => !job.ended_at && rowAction("Stop", () => stop(job), job.title) },
];

/**
 * @param {Job} a
 * @param {Job} b
 */
export const newestFirst = (a, b) => b.created_at.localeCompare(a.created_at);

/** Watches the rollbacks and the clones, and returns the function that describes their card. */
export function watchVolumeJobs() {
    /** @type {Job[]} */
    let shown = [];

    async function load() {
        const all = /** @type {Job[]} */ (await get("/v1/jobs"))
            .filter((job) => job.type !== "backup").sort(newestFirst);
        const hasJustEnded = all.filter(({ ended_at: endedAt }) =>
            endedAt && Date.now() - Date.parse(endedAt) < format.HOUR_MS);
        shown = [...all.filter((job) => !job.ended_at), ...hasJustEnded.slice(0, ENDED_SHOWN)];
    }

    if (mayChange())
        new Source(load, 2000);
    return () => shown.length > 0 && card("Rollbacks and clones", null,
        list(JOB_COLUMNS, shown, (/** @type {Job} */ job) => job.id));
}
