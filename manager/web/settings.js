/* SPDX-License-Identifier: Apache-2.0 */
/* The screen of the cluster's settings, versions, format level and credentials. */
import { watchAccess } from "./access.js";
import { get, path, pick, request, requestIf } from "./api.js";
import { configCard } from "./config.js";
import { ask, choice, optionalField, toast } from "./dialog.js";
import { h } from "./dom.js";
import * as format from "./format.js";
import { action, card, facts, heading, list, muted, notice, prose, show } from "./parts.js";
import { requestReducing } from "./reductions.js";
import { Source, mayChange, state } from "./state.js";

const SETTING_HINTS = {
    "heal-after": "How long a disk may be away before its replicas are replaced.",
    "rebalance": "Move replicas for even fill and locality.",
    "resync-floor": "The fewest bytes per second that a resync copies to a disk, such as 50M.",
    "resync-ceiling": "The most bytes per second that a resync copies to a disk.",
    "require-tls": "Refuse NBD clients without TLS.",
    "encrypt-data": "Encrypt the data between hosts.",
    "lease": "How long a front end keeps a volume after it fails, before another one takes over.",
    "keep-trash": "How long a deleted volume can be undeleted.",
    "default-clients": "The clients that a new volume admits, such as all.",
    "default-class": "The class of disks of a new volume, such as ssd, or any or auto.",
    "default-schedule": "The template for all volumes without a schedule of their own.",
};

/* The values of base/api/resync_rate.h, in bytes per second. */
const DEFAULT_RATES = { "resync-floor": 4 * 2 ** 20, "resync-ceiling": 2 ** 30 };

function settingValue({ name, value }) {
    const isDefaultRate = value === "default" && name in DEFAULT_RATES;
    return [h("span.name", value || muted("none")),
        isDefaultRate && muted(` (${format.rate(DEFAULT_RATES[name])})`)];
}

function settingField([name, value]) {
    return ["on", "off"].includes(value) && !name.startsWith("default-")
        ? choice(name, name, value, [["on", "on"], ["off", "off"]], SETTING_HINTS[name])
        : optionalField(name, { name, value }, SETTING_HINTS[name]);
}

async function announceFirstBackups(name) {
    const template = await get(path`/v1/schedule-templates/${name}`);
    const first = template.first_backups;
    if (first?.volumes > 0)
        toast("info", `The first backups of ${format.plural(first.volumes, "volume")} copy about ` +
            `${format.size(first.data_bytes)}. They begin after one interval (${template.every}).`);
}

function changeSettings() {
    ask({
        title: "Settings of the cluster",
        confirm: "Save",
        prepare: () => get("/v1/settings"),
        body: (old) => h("div.pair", Object.entries(old).map(settingField)),
        async submit(values, old) {
            const changes = Object.entries(values).filter(([name, value]) => value !== old[name]);
            if (changes.length > 0)
                await requestIf("/v1/settings", pick(old, ...changes.map(([name]) => name)),
                    "PATCH", "/v1/settings", Object.fromEntries(changes), requestReducing);

            /* The settings are saved, so a failure of this estimate is no error. */
            const template = values["default-schedule"];
            if (template && template !== old["default-schedule"])
                await announceFirstBackups(template).catch(() => null);
            return `${format.plural(changes.length, "setting")} changed.`;
        },
    });
}

const COLUMNS = [
    { title: "Setting", cell: ({ name }) => h("strong", name) },
    { title: "Value", cell: settingValue },
    { title: "Meaning", kind: "long", cell: ({ name }) => muted(SETTING_HINTS[name]) },
];

function settingsTable(settings) {
    const rows = Object.entries(settings).map(([name, value]) => ({ name, value }));
    return list(COLUMNS, rows, ({ name }) => name);
}

function raiseLevel() {
    ask({
        title: "Raise the format level",
        confirm: "Raise level",
        isDestructive: true,
        body: () => h("p", "The cluster then uses all features of this version. ",
            h("strong", "No host can return to an earlier version afterward.")),
        async submit() {
            const { body } = await request("POST", "/v1/upgrade", {});
            if (body.multi_writer_volumes?.length > 0)
                toast("warning", "These volumes get the property multi-writer: " +
                    `${body.multi_writer_volumes.join(", ")}.`);
            return `The cluster is at format level ${body.level}.`;
        },
    });
}

function versions({ versions: all, format_level: level, notes }) {
    const upgrade = notes.find(({ code }) => code === "upgrade_unfinished");
    return [
        upgrade && notice("info", prose(format.sentence(upgrade.neutral ?? upgrade.message)),
            h("div.remedies", action("Raise level", raiseLevel, { kind: "small" }))),
        facts(
            ["Version", all.join(" and ") || format.UNKNOWN,
                h("a", { href: "#/hosts" }, "See each host")],
            ["Format level", String(level),
                "No daemon uses a newer format"]),
    ];
}

export function openSettings() {
    const settings = new Source(() => get("/v1/settings"), 2000);
    const accessCards = mayChange() && watchAccess();
    const describe = () => [
        heading("Settings", "They apply to the whole cluster",
            action("Change settings", changeSettings)),
        h("section.card", { "aria-label": "Version" }, show(state.status, versions)),
        card("Settings", null, show(settings, settingsTable)),
        mayChange() && configCard(),
        accessCards && accessCards(),
    ];
    return { title: () => "Settings", describe };
}
