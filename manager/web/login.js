/* SPDX-License-Identifier: Apache-2.0 */
/* The login screen. */
import { request } from "./api.js";
import { field } from "./dialog.js";
import { h } from "./dom.js";
import { notice, outageSince, prose } from "./parts.js";
import { redraw } from "./state.js";

/* `reason` is the error that requires the login, or null. `onLogin` gets the new session. */
export function openLogin(reason, onLogin) {
    let error = null;
    let isBusy = false;

    async function submit(event) {
        event.preventDefault();
        if (isBusy)
            return;
        const form = event.target;
        [isBusy, error, reason] = [true, null, null];
        redraw();

        try {
            const values = Object.fromEntries(new FormData(form));
            onLogin((await request("POST", "/v1/session", values)).body);
        } catch (failure) {
            error = failure;
            form.elements.password.select();
        }

        isBusy = false;
        redraw();
    }

    const describe = () => h("main.login",
        h("form.card", { onsubmit: submit, method: "post" },
            h("img", { src: "/assets/icon.svg", alt: "", width: 40, height: 40 }),
            h("div", h("h1", "Log in to qbd"), h("p.muted", location.host)),
            reason && notice(reason.outageSince ? "error" : "info", outageSince(reason),
                prose(reason.message)),
            field("Name", { name: "name", autocomplete: "username" }),
            field("Password",
                { name: "password", type: "password", autocomplete: "current-password" }),
            error && notice("error", outageSince(error), prose(error.message)),
            h("button.primary", { "aria-disabled": isBusy && "true" },
                isBusy ? "Logging in…" : "Log in")),
        h("p.muted", prose("To get a login, run `qbd user add NAME` on a storage host.")));

    return { title: () => "Log in", describe };
}
