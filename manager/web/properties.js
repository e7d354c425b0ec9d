/* SPDX-License-Identifier: Apache-2.0 */
/* The form fields and the texts for the properties of a volume. The manager generates
 * property_table.js from the table in base/api/property.c. */
import { choice, optionalField } from "./dialog.js";
import * as format from "./format.js";
import TABLE from "./property_table.js";

/* The value of a list that leaves the property of each volume as it is. */
export const UNCHANGED = "(unchanged)";

/* The dialogs explain these with fields of their own. Each other row gets a plain field. */
const WITH_OWN_FIELD =
    ["replicas", "class", "clients", "read_only", "locality", "sector_size_bytes"];
const PLAIN = TABLE.filter(({ member }) => !WITH_OWN_FIELD.includes(member));

const find = (member) => TABLE.find((property) => property.member === member);

export const splitClients = (text) => text.match(/[^,\s]+/g) ?? undefined;

/* Returns the [value, text] of each choice. The object `texts` may explain a value. */
export function propertyChoices(member, texts = {}) {
    return find(member).choices.map((value) => [value, texts[value] ?? `${value}`]);
}

function toText({ type, choices, isRateLimit }, value) {
    if (type === "switch")
        return value ? "on" : "";
    if (value === undefined || (isRateLimit && value === 0))
        return "";
    return type === "size" && choices.length === 0 ? format.exactSize(value) : `${value}`;
}

function fromText({ type, choices }, text) {
    if (type === "switch")
        return text === "on";
    if (type === "clients")
        return splitClients(text) ?? [];
    if (type === "text")
        return text;
    const needsUnit = type === "size" && choices.length === 0 && Number(text) !== 0;
    return needsUnit ? format.parseSize(text) : Number(text);
}

/* Returns the text that the field of each property has for this volume. */
export function propertyTexts(volume) {
    return Object.fromEntries(TABLE.map((p) => [p.member, toText(p, volume[p.member])]));
}

/* Takes the [name, text] of some fields, and returns the body of a PATCH. */
export function parseProperties(fields) {
    return Object.fromEntries(
        fields.map(([key, text]) => [key, key === "name" ? text : fromText(find(key), text)]));
}

function plainField({ member, type, noun, choices, isRateLimit }, texts) {
    const label = noun[0].toUpperCase() + noun.slice(1);
    const options = type === "switch" ? [["on", "On"], ["", "Off"]]
        : choices.map((value) => [`${value}`, `${value}`]);
    if (options.length > 0)
        return texts ? choice(label, member, texts[member], options)
            : choice(label, member, UNCHANGED, [[UNCHANGED, "Unchanged"], ...options]);

    let hint;
    if (isRateLimit && type === "size")
        hint = "Per second, such as 100M.";
    else if (isRateLimit && !texts)
        hint = "0 removes the limit.";
    return optionalField(label, {
        name: member, type: type === "number" ? "number" : undefined, value: texts?.[member],
        placeholder: texts ? "None" : "Unchanged",
    }, hint);
}

/* `texts` is the result of propertyTexts(). Without it, the fields are for several volumes. */
export function plainFields(texts) {
    return PLAIN.map((property) => plainField(property, texts));
}

/* Returns true if a field for several volumes still has its first value. */
export function isUnchanged(member, text) {
    const isInput = PLAIN.some((p) => p.member === member && p.type !== "switch");
    return text === UNCHANGED || (isInput && text === "");
}

/* Returns a text for each limit that the volume has. */
export function describeLimits(volume) {
    return TABLE.filter(({ member, isRateLimit }) => isRateLimit && volume[member] > 0)
        .map(({ member, type, heading }) => (type === "size" ? format.rate(volume[member])
            : `${format.count(volume[member])} ${heading}`));
}
