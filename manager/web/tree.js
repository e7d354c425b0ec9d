/* SPDX-License-Identifier: Apache-2.0 */
/* The card with the tree of a volume's snapshots, their clones, and the snapshots of those. */
import { get, path, query } from "./api.js";
import { backUp } from "./backup_actions.js";
import { h } from "./dom.js";
import * as format from "./format.js";
import { icon } from "./icons.js";
import { action, badge, card, muted, show, time, volumeLink } from "./parts.js";
import { cloneSnapshot, deleteSnapshot, rollBack } from "./volume_actions.js";

/* These bound the requests of one poll. A clone's own screen shows what is left out. */
const CLONES_EXPANDED_MAX = 8;
const CLONES_LISTED_MAX = 100;

/* Returns the volume's snapshots, newest first. Each has `volumes`, which are its clones. A clone
 * has `tree` in the same form, if its snapshots were loaded. */
export async function loadTree(id, budget = { left: CLONES_EXPANDED_MAX }) {
    const snapshots = await get(path`/v1/volumes/${id}/snapshots`);
    const filter = query({ base: id, hidden: true, poll: "false", limit: CLONES_LISTED_MAX });
    const hasClones = snapshots.some((snapshot) => snapshot.clones.length > 0);
    const clones = hasClones ? await get(`/v1/volumes${filter}`) : [];
    for (const clone of clones)
        if (clone.snapshots > 0 && budget.left-- > 0)
            clone.tree = await loadTree(clone.id, budget).catch(() => null);
    return snapshots.filter((snapshot) => snapshot.state !== "bookmark").reverse().map((s) =>
        ({ ...s, volumes: clones.filter((clone) => clone.base.snapshot_id === s.id) }));
}

function branch(key, line, ...children) {
    const below = children.flat().filter(Boolean);
    return h("li", { key }, h("div.line", line), below.length > 0 && h("ul", below));
}

function cloneBranch(clone) {
    const isCut = !clone.tree && format.namedSnapshots(clone) > 0;
    return branch(clone.id, [
        icon("clone"), volumeLink(clone.id, clone.trash?.name ?? clone.name),
        clone.hidden && h("span.tag", clone.trash ? "in the trash" : "deleted"),
        clone.health !== "healthy" && badge(clone.health),
        muted(`${format.size(clone.used_bytes)} of its own`,
            isCut && `, ${format.plural(format.namedSnapshots(clone), "snapshot")}`),
    ], clone.tree?.map(snapshotBranch));
}

function snapshotBranch(snapshot) {
    const isLive = snapshot.state === "live";
    const options = { kind: "small quiet", subject: `${snapshot.volume}@${snapshot.name}` };
    const unlisted = snapshot.clones.length - snapshot.volumes.length;
    return branch(snapshot.id, [
        icon("snapshot"),
        snapshot.name ? h("span.name", snapshot.name) : muted("Hidden, and kept for its clones"),
        time(snapshot.created_at),
        isLive && h("span.actions",
            action("Clone", () => cloneSnapshot(snapshot), options),
            action("Back up", () => backUp(options.subject), options),
            action("Roll back", () => rollBack(snapshot), options),
            action("Delete", () => deleteSnapshot(snapshot), options)),
    ], snapshot.volumes.map(cloneBranch),
    unlisted > 0 && branch("more", muted(format.plural(unlisted, "more clone"))));
}

function tree(volume, snapshots) {
    const { base } = volume;
    const self = branch("self",
        [icon(base ? "clone" : "volume"), h("strong.name", volume.name), muted("this volume")],
        snapshots.length > 0 ? snapshots.map(snapshotBranch)
            : branch("none", muted("No snapshots yet")));
    return h("ul.tree", !base ? self : branch("origin",
        [icon("volume"), volumeLink(base.volume_id, base.volume ?? "unknown"), muted("origin")],
        branch("base", [icon("snapshot"), h("span.name", base.snapshot || "hidden snapshot")],
            self)));
}

export function treeCard(source, volume) {
    return card("Snapshots and clones", volume.snapshots > 1 && "Newest first",
        show(source, (snapshots) => tree(volume, snapshots)));
}
