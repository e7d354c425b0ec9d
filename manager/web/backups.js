/* SPDX-License-Identifier: Apache-2.0 */
/* The card with a volume's schedules, and the backups in their targets. */
import { get, path } from "./api.js";
import { h } from "./dom.js";
import * as format from "./format.js";
import { badge, card, empty, list, muted, notice, prose, show, time } from "./parts.js";
import { Source } from "./state.js";

const BACKUPS_SHOWN = 5;

function name(backup) {
    return [backup.snapshot ?? backup.name, backup.damage && [" ", badge("damaged"),
        h("p.remark", backup.damage)]];
}

const COLUMNS = [
    { title: "Backup", kind: "text", cell: name },
    { title: "Data", kind: "number optional", cell: (b) => format.size(b.data_bytes) },
    { title: "Taken", kind: "number", cell: (b) => b.created_at && time(b.created_at) },
];

/* Reading a target is slow and may cost money, so it happens only when a schedule reports a new
 * backup. The value is an array of { schedule, listing }, and a listing is a source or null. */
export function watchBackups(id) {
    let watched = [];
    function watch(schedule) {
        const version = `${schedule.name} ${schedule.target} ${schedule.last_backup}`;
        const url = path`/v1/volumes/${id}/backups?name=${schedule.name}`;
        const listing = watched.find((old) => old.version === version)?.listing ??
            (schedule.target && new Source((signal) => get(url, signal)));
        return { schedule, version, listing };
    }
    return new Source(async (signal) => {
        const next = (await get(path`/v1/schedules?volume_id=${id}`, signal)).map(watch);
        for (const { listing } of watched)
            if (!next.some((entry) => entry.listing === listing))
                listing?.stop();
        watched = next;
        return watched;
    }, 5000);
}

function scheduleText(schedule) {
    return h("p.lead", h("strong", schedule.name), `: a snapshot every ${schedule.every}`,
        schedule.at && ` at ${schedule.at} UTC`, `. The newest ${schedule.keep} are kept, `,
        schedule.target ? [`and ${schedule.keep_backups} as backups in `,
            h("code", schedule.target)] : "without a backup",
        ".", schedule.next_at && muted("Next run: ", time(schedule.next_at)));
}

function backupList({ backups }) {
    const newest = backups.slice(-BACKUPS_SHOWN).reverse();
    const older = backups.length - newest.length;
    return backups.length === 0 ? h("p.quiet", "The target has no backup of this volume yet.") : [
        list(COLUMNS, newest, (backup) => backup.name),
        older > 0 && h("p.quiet", prose(`\`qbd backup list\` shows ${format.count(older)} more.`)),
    ];
}

function contents(watched, volume) {
    if (watched.length === 0)
        return empty("backup", "No schedule", "Only the backups of a schedule are shown here. ",
            h("code", `qbd schedule set ${volume.name} --every 1d --keep 7 --backup TARGET`));
    return watched.map(({ schedule, listing }) => [
        scheduleText(schedule),
        schedule.error && notice("warning", prose(schedule.error)),
        listing && show(listing, backupList),
    ]);
}

export function backupsCard(source, volume) {
    const states = source.value?.map(({ schedule }) => schedule.state) ?? [];
    const state = states.find((s) => s !== "ok") ?? states[0];
    const label = state === "ok" ? badge("on schedule", "ok") : state && badge(state, "warning");
    return card("Backups", label, show(source, (value) => contents(value, volume)));
}
