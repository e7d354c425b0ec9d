/* SPDX-License-Identifier: Apache-2.0 */
/* The dialog that precedes each change, and the message that follows it. */
import { withFlags } from "./api.js";
import { h, render } from "./dom.js";
import { sentence } from "./format.js";
import { loading, notice, prose } from "./parts.js";
import { remedies } from "./remedies.js";
import { refreshSources, state } from "./state.js";

const TOAST_MS = 6000;

/* A warning or an error stays until the user closes it. */
export function toast(tone, text) {
    /* The end of a session fails the requests of its dialogs. */
    if (!state.session)
        return;

    const element = document.createElement("div");
    const close = () => element.remove();
    render(element, notice(tone, prose(text),
        tone !== "ok" && h("button.small", { type: "button", onclick: close }, "Close")));
    document.getElementById("toasts").append(element);
    if (tone === "ok")
        setTimeout(close, TOAST_MS);
}

export function field(label, attributes, hint) {
    const hintId = hint && `hint-${attributes.name}`;
    return h("div.field",
        h("label", label, h("input", {
            required: true, autocomplete: "off", autocapitalize: "off", spellcheck: "false",
            "aria-describedby": hintId, ...attributes,
        })),
        hint && h("p.muted", { id: hintId }, hint));
}

export function optionalField(label, attributes, hint) {
    return field(label, { required: false, ...attributes }, hint);
}

/* Each option is [value, text]. */
export function choice(label, name, chosen, options, hint) {
    return h("div.field", h("label", label, h("select", { name }, options.map(([value, text]) =>
        h("option", { value, selected: value === chosen }, text)))),
    hint && h("p.muted", hint));
}

export function checkbox(label, name) {
    return h("label.check", h("input", { type: "checkbox", name }), label);
}

/* Shows the warnings in the body of a reply. */
export function warn({ warnings = [] }) {
    warnings.forEach((text) => toast("warning", sentence(text)));
}

class Dialog {
    element = document.createElement("dialog");
    isReady = false;
    isBusy = false;
    prepared = null;
    error = null;
    progress = null;
    repetitions = [];

    constructor(options) {
        this.options = options;
        this.element.setAttribute("aria-label", options.title);
        this.element.onclose = () => {
            this.element.remove();
            options.onClose?.();
        };
        document.body.append(this.element);
    }

    async open() {
        this.draw();
        this.element.showModal();

        try {
            this.prepared = await this.options.prepare?.();
            this.isReady = true;
        } catch (error) {
            this.error = error;
        }

        this.draw();
        const input = this.element.querySelector("input:not([type=checkbox])");
        input?.focus();
        input?.select();
    }

    /* `repetitions` are those of withFlags(). */
    async submit(repetitions) {
        if (this.isBusy)
            return;
        const { phrase, submit } = this.options;
        const { typedPhrase, ...values } =
            Object.fromEntries(new FormData(this.element.querySelector("form")));
        const report = (progress) => Object.assign(this, { progress }).draw();
        Object.assign(this, { isBusy: true, error: null, repetitions }).draw();

        try {
            if (phrase && typedPhrase !== phrase)
                throw new Error(`That is not "${phrase}". Nothing was changed.`);
            const message =
                await withFlags(repetitions, () => submit(values, this.prepared, report));
            if (message)
                toast("ok", message);
            this.element.close();
        } catch (error) {
            this.error = error;
            /* The dialog shows a state that has ended, so the user must open it again. */
            if (error.code === "changed")
                this.element.close();
            if (!this.element.open)
                toast("error", `${this.options.title}: ${error.message}`);
        }

        Object.assign(this, { isBusy: false, progress: null }).draw();
        refreshSources();
    }

    /* Describes an error with the buttons that remove its cause. */
    explain(error) {
        const { requestKey } = error;
        const repeat = requestKey &&
            ((flag) => this.submit([...this.repetitions, { requestKey, flag }]));
        return [prose(error.message), remedies(error.remedies, error.message, repeat)];
    }

    draw() {
        const { title, body, confirm, isDestructive, phrase } = this.options;
        const submitButton = {
            class: isDestructive ? "destructive" : "primary",
            disabled: !this.isReady,
            "aria-disabled": this.isBusy && "true",
        };

        const onsubmit = (event) => {
            event.preventDefault();
            this.submit([]);
        };

        render(this.element, h("form", { onsubmit },
            h("h2", title),
            this.isReady ? [body(this.prepared, (error) => this.explain(error))]
                : !this.error && loading(),
            this.isReady && phrase && field(`Type "${phrase}" to confirm`, { name: "typedPhrase" }),
            this.progress && notice("busy", this.progress),
            this.error && notice("error", this.explain(this.error)),
            h("div.actions",
                /* A request that was sent cannot be canceled. */
                h("button", { type: "button", onclick: () => this.element.close() },
                    this.isBusy || !confirm ? "Close" : "Cancel"),
                confirm && h("button", submitButton, this.isBusy ? "Working…" : confirm))));
    }
}

/* Opens a dialog. The options are:
 *
 *   title, confirm            the heading, and the label of the button that submits
 *   isDestructive             true if the change destroys data
 *   phrase                    optional; the text that the user must type to confirm
 *   prepare()                 optional; fetches what the user must know before deciding
 *   body(prepared, explain)   describes the text and the fields; explain() describes an error
 *   submit(values, prepared, report)
 *                             makes the change, and may return a message or throw an error;
 *                             report() shows the progress
 *   onClose()                 optional; runs when the dialog has closed for any reason */
export function ask(options) {
    new Dialog(options).open();
}

/* Opens a dialog that only shows a text. */
export function tell(title, ...children) {
    ask({ title, body: () => children });
}

export function closeDialogs() {
    document.querySelectorAll("dialog").forEach((dialog) => dialog.close());
}

export function closeToasts() {
    document.getElementById("toasts").replaceChildren();
}
