/* SPDX-License-Identifier: Apache-2.0 */
/* The dialogs that fill an empty cluster from a target. The first one runs the job as a dry run,
 * and the second one shows its plan. */
import { path } from "./api.js";
import { startJob } from "./backup_actions.js";
import { ask, checkbox, optionalField } from "./dialog.js";
import { h } from "./dom.js";
import * as format from "./format.js";
import { awaitJob } from "./jobs.js";
import { notice, prose } from "./parts.js";

/**
 * The result of `qbd backup restore --all --json`.
 * @typedef {{ cluster: string, saved_at: string, warnings: string[], key_files: string[],
 *     targets: string[], other_backups: { name?: string, id: string }[],
 *     volumes: { name: string, state: string, error?: string }[],
 *     needs: { class: string, hosts: number, raw_bytes: number }[] }} Plan
 */

/** @param {Plan} plan */
function describePlan(plan) {
    const pending = plan.volumes.filter((volume) => volume.state === "pending");
    const errors = plan.volumes.filter((volume) => volume.error)
        .map((volume) => `${volume.name}: ${volume.error}`);
    const others = plan.other_backups.map((backup) => backup.name ?? backup.id);

    return [
        h("p", "This restores the configuration that the cluster ", h("code", plan.cluster),
            ` has saved at ${plan.saved_at}, and ${format.plural(pending.length, "volume")}.`),
        plan.needs.map((need) => h("p",
            need.class === "any" ? "All volumes" : `The volumes of the class ${need.class}`,
            ` need ${format.size(need.raw_bytes)} on ${format.plural(need.hosts, "host")}.`)),
        [...errors, ...plan.warnings].map((text) => notice("warning", prose(text))),
        others.length > 0 && h("p", `These other backups are not restored: ${others.join(", ")}.`),
        h("p", `The cluster writes to no target, such as ${plan.targets.join(", ") || "this one"}`,
            ", until you resume the backups. The users get no passwords."),
        plan.key_files.map((file) => h("p", "Each manager needs the key file ", h("code", file))),
    ];
}

/**
 * @param {object} request A BackupRequest.
 * @param {Plan} plan
 */
function confirmPlan(request, plan) {
    ask({
        title: "Restore the cluster",
        confirm: "Restore",
        body: () => describePlan(plan),
        async submit() {
            await startJob({ ...request, cluster: plan.cluster });
            return "The restore of the cluster has begun.";
        },
    });
}

/** @param {{ target: string, key_file?: string }} place */
export function restoreCluster(place) {
    ask({
        title: "Restore a whole cluster",
        confirm: "Show the plan",
        body: () => [
            h("p", "This cluster must have no volumes, or only those of an unfinished restore."),
            optionalField("Before", { name: "before", placeholder: "The newest state" },
                "A time in UTC, such as 2027-01-04T03:00:00Z."),
            optionalField("Cluster", { name: "cluster" },
                "The start of its id, if the target has several clusters."),
            checkbox("Use all free space of the disks", "force"),
        ],
        /**
         * @param {Record<string, string>} values
         * @param {unknown} prepared
         * @param {(progress: unknown) => void} report
         */
        async submit({ before, cluster, force }, prepared, report) {
            const request = { action: "restore", all: true, ...place, force: Boolean(force),
                before: before?.trim() || undefined, cluster: cluster?.trim() || undefined };
            const { id } = await startJob({ ...request, dry_run: true });

            /* The job also fails if single volumes cannot be restored, but then has a plan. */
            const { result, error } = await awaitJob(path`/v1/backup-jobs/${id}`, report);
            if (!result)
                throw new Error(format.sentence(error ?? "the job was stopped"));
            confirmPlan(request, /** @type {Plan} */ (result));
        },
    });
}
