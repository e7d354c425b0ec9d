/* SPDX-License-Identifier: Apache-2.0 */
/* The card with a volume's schedule, and the backups in the schedule's target. */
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

/* Reading a target is slow and may cost money, so it happens only when the schedule reports a new
 * backup. The value is { schedule, listing }, and the listing is a source or null. */
export function watchBackups(id) {
    let listing = null;
    let listed = null;
    return new Source(async (signal) => {
        const schedules = await get(path`/v1/schedules?volume_id=${id}`, signal);
        const schedule = schedules.find((s) => s.volume_id === id);
        const version = schedule?.target && `${schedule.target} ${schedule.last_backup}`;
        if (version !== listed) {
            listing?.stop();
            listing = version && new Source((s) => get(path`/v1/volumes/${id}/backups`, s));
            listed = version;
        }
        return { schedule, listing };
    }, 5000);
}

function scheduleText(schedule) {
    return h("p.lead", `A snapshot every ${schedule.every}, `,
        schedule.target ? ["backed up to ", h("code", schedule.target)] : "without a backup",
        `. The newest ${schedule.keep} are kept.`,
        schedule.next_at && muted("Next run: ", time(schedule.next_at)));
}

function backupList({ backups }) {
    const newest = backups.slice(-BACKUPS_SHOWN).reverse();
    const older = backups.length - newest.length;
    return backups.length === 0 ? h("p.quiet", "The target has no backup of this volume yet.") : [
        list(COLUMNS, newest, (backup) => backup.name),
        older > 0 && h("p.quiet", prose(`\`qbd backup list\` shows ${format.count(older)} more.`)),
    ];
}

function contents({ schedule, listing }, volume) {
    if (!schedule)
        return empty("backup", "No schedule", "Only the backups of a schedule are shown here. ",
            h("code", `qbd schedule set ${volume.name} --every 1d --keep 7 --backup TARGET`));
    return [
        scheduleText(schedule),
        schedule.error && notice("warning", prose(schedule.error)),
        listing && show(listing, backupList),
    ];
}

export function backupsCard(source, volume) {
    const state = source.value?.schedule?.state;
    const label = state === "ok" ? badge("on schedule", "ok") : state && badge(state, "warning");
    return card("Backups", label, show(source, (value) => contents(value, volume)));
}
