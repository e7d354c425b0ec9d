/* SPDX-License-Identifier: Apache-2.0 */
/* Describes elements, and changes the document to match a description.
 *
 * A string always becomes a text node, so no name or message is ever parsed as markup. Nodes that
 * exist already are kept. That preserves the focus, the selection and the scroll position. */

const SVG = "http://www.w3.org/2000/svg";
const SVG_TAGS = new Set(["svg", "path"]);
const PROPERTIES = new Set(["plot", "checked", "indeterminate"]);

class Description {
    constructor(tag, attributes, children) {
        Object.assign(this, { tag, attributes, children });
    }
}

/* For each node that render() has created: its key, and the attributes that it was given. */
const rendered = new WeakMap();

/* Describes an element, as in h("a.button", { href }, "Open"). The attributes are optional.
 *
 * A child is a description, a string, a number or an array of children. Null, undefined and false
 * are skipped. These attributes are special:
 *
 *   key      identifies the element in a list whose order can change
 *   class    adds to the classes of the selector
 *   style    is an object of CSS properties, because the security policy forbids style attributes
 *   on...    is an event handler, and "plot" is the input of a chart */
export function h(selector, ...children) {
    const [tag, ...classes] = selector.split(".");
    const attributes = children[0]?.constructor === Object ? { ...children.shift() } : {};
    attributes.class = [...classes, attributes.class].filter(Boolean).join(" ") || null;
    return new Description(tag, attributes, children);
}

function isAbsent(value) {
    return value === null || value === undefined || value === false;
}

/* Skipped children count for the positions, so a child that appears does not displace others. */
function collect(children, prefix, byKey) {
    children.forEach((child, position) => {
        if (Array.isArray(child)) {
            collect(child, `${prefix}${position}.`, byKey);
        } else if (child instanceof Description) {
            const name = isAbsent(child.attributes.key) ? position : `"${child.attributes.key}"`;
            const key = `${prefix}${name} ${child.tag}`;
            byKey.set(byKey.has(key) ? `${key} ${position}` : key, child);
        } else if (!isAbsent(child)) {
            byKey.set(`${prefix}${position}`, String(child));
        }
    });
    return byKey;
}

function setAttribute(element, name, value) {
    if (name.startsWith("on") || PROPERTIES.has(name)) {
        element[name] = value ?? null;
    } else if (name === "style") {
        element.style.cssText = "";
        Object.entries(value ?? {}).forEach((entry) => element.style.setProperty(...entry));
    } else if (isAbsent(value)) {
        element.removeAttribute(name);
    } else if (name !== "key") {
        element.setAttribute(name, value === true ? "" : value);
    }
}

function create(key, child) {
    const node = typeof child === "string" ? document.createTextNode("")
        : SVG_TAGS.has(child.tag) ? document.createElementNS(SVG, child.tag)
        : document.createElement(child.tag);
    rendered.set(node, { key, attributes: {} });
    return node;
}

function update(node, child) {
    if (typeof child === "string") {
        if (node.textContent !== child)
            node.textContent = child;
        return;
    }

    const state = rendered.get(node);
    for (const name of Object.keys({ ...state.attributes, ...child.attributes }))
        if (state.attributes[name] !== child.attributes[name])
            setAttribute(node, name, child.attributes[name]);
    state.attributes = child.attributes;
    render(node, ...child.children);
}

/* Makes the children of the parent match the descriptions. */
export function render(parent, ...children) {
    const wanted = collect(children, "", new Map());

    /* Remove the nodes that are no longer described. */
    const kept = new Map();
    for (const node of [...parent.childNodes]) {
        const key = rendered.get(node)?.key;
        if (wanted.has(key))
            kept.set(key, node);
        else
            node.remove();
    }

    /* Update or create the others, and move only those that are in the wrong place. */
    const focused = document.activeElement;
    let next = parent.firstChild;
    for (const [key, child] of wanted) {
        const node = kept.get(key) ?? create(key, child);
        update(node, child);
        if (node === next)
            next = next.nextSibling;
        else
            parent.insertBefore(node, next);
    }

    /* A row that has moved in its list has lost the focus. */
    if (document.activeElement !== focused && focused?.isConnected)
        focused.focus({ preventScroll: true });
}
