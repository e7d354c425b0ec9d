/* SPDX-License-Identifier: Apache-2.0 */
/* Converts numbers and times to text, and sizes from text. An unknown number becomes a dash. */

export const UNKNOWN = "–";
export const MINUTE_MS = 60 * 1000;
export const HOUR_MS = 60 * MINUTE_MS;
export const DAY_MS = 24 * HOUR_MS;

const BLOCK_BYTES = 4096;
const SIZE_UNITS = { T: 2 ** 40, G: 2 ** 30, M: 2 ** 20, K: 2 ** 10 };
const TIME_UNITS = { w: 604800, d: 86400, h: 3600, m: 60, s: 1 };

/* Returns the number with about three digits, in the largest of the units that fits. */
function scaled(value, base, units) {
    if (!Number.isFinite(value))
        return UNKNOWN;
    let i = 0;
    for (; value >= base && i < units.length - 1; i++)
        value /= base;
    return `${Number(value.toFixed(value < 10 ? 2 : value < 100 ? 1 : 0))}${units[i]}`;
}

export function size(bytes) {
    return scaled(bytes, 1024, [" B", " KiB", " MiB", " GiB", " TiB", " PiB"]);
}

export function rate(bytesPerSecond) {
    return Number.isFinite(bytesPerSecond) ? `${size(bytesPerSecond)}/s` : UNKNOWN;
}

export function compact(n) {
    return scaled(n, 1000, ["", "k", "M"]);
}

export function latency(us) {
    return scaled(us, 1000, [" µs", " ms", " s"]);
}

export function count(n) {
    return n.toLocaleString("en-US");
}

export function plural(n, noun) {
    return `${count(n)} ${noun}${n === 1 ? "" : "s"}`;
}

export function percent(part, whole) {
    return whole > 0 ? `${Math.floor(100 * part / whole)}\u00a0%` : UNKNOWN;
}

export function duration(ms) {
    if (ms < 90 * 1000)
        return `${Math.max(1, Math.round(ms / 1000))} s`;
    if (ms < 90 * MINUTE_MS)
        return `${Math.round(ms / MINUTE_MS)} min`;
    if (ms < 2 * DAY_MS)
        return `${Math.round(ms / HOUR_MS)} h`;
    return plural(Math.round(ms / DAY_MS), "day");
}

const TIME = { hour: "2-digit", minute: "2-digit", hourCycle: "h23" };
const DAY = { month: "short", day: "numeric" };

function formatter(options) {
    const format = new Intl.DateTimeFormat("en-US", options);
    return (time) => format.format(new Date(time));
}

/* These take milliseconds or RFC 3339, and use the browser's time zone. */
export const minute = formatter(TIME);
export const second = formatter({ ...TIME, second: "2-digit" });
export const day = formatter(DAY);
export const date = formatter({ ...DAY, year: "numeric" });
export const dayAndMinute = formatter({ ...DAY, ...TIME });

/* Leaves out the parts that the time shares with the present. */
export function moment(time) {
    if (date(time) === date(Date.now()))
        return second(time);
    return new Date(time).getFullYear() === new Date().getFullYear() ? dayAndMinute(time)
        : date(time);
}

export function capitalize(text) {
    return text.charAt(0).toUpperCase() + text.slice(1);
}

/* The manager's messages have no capital letter and no period. */
export function sentence(text) {
    return capitalize(text) + (text.endsWith(".") ? "" : ".");
}

/* Reads a size such as "500G" or "1.5 TiB", and rounds it up to whole blocks. The unit is required,
 * because a user who types 500 does not mean bytes. */
export function parseSize(text) {
    const match = /^(\d+(?:\.\d+)?) *([KMGT])(?:i?B)?$/i.exec(text.trim());
    const bytes = match && match[1] * SIZE_UNITS[match[2].toUpperCase()];
    const meansBits = /[KMGT]b/.test(text);
    if (!bytes || meansBits || bytes > Number.MAX_SAFE_INTEGER)
        throw new Error(`"${text}" is not a valid size. Use a number and K, M, G or T, as in 20G.`);
    return Math.ceil(bytes / BLOCK_BYTES) * BLOCK_BYTES;
}

/* The text of a field must not be rounded, so it has the largest unit that divides the value. */
function exact(value, units) {
    const all = Object.entries(units);
    const [suffix, unit] = all.find(([, one]) => value % one === 0) ?? all.at(-1);
    return `${value / unit}${suffix}`;
}

export const exactSize = (bytes) => exact(bytes, SIZE_UNITS);
export const exactSeconds = (seconds) => exact(seconds, TIME_UNITS);

/* Reads a time such as "5s" or "2h". A number without a unit counts seconds. */
export function parseSeconds(text) {
    const match = /^(\d{1,9}) *([smhdw]?)$/.exec(text.trim());
    if (!match)
        throw new Error(`"${text}" is not a valid time. Use a number and s, m, h or d, as in 5m.`);
    return match[1] * TIME_UNITS[match[2] || "s"];
}

/* The hidden snapshots of a volume exist only for its clones, so the page does not count them. */
export function namedSnapshots({ snapshots, hidden_snapshots: hidden = 0 }) {
    return snapshots - hidden;
}

/* Spells out a setting such as "1d" or "90m". */
export function settingTime(text) {
    const [, n, unit] = /^(\d+)([smhdw])$/.exec(text) ?? [];
    const noun = { s: "second", m: "minute", h: "hour", d: "day", w: "week" }[unit];
    return noun ? plural(Number(n), noun) : text;
}

const NAMES_MAX = 5;

/* Lists a few names, and only counts many. */
export function names(all, noun) {
    return all.length > NAMES_MAX ? plural(all.length, noun) : [...all].sort().join(", ");
}
