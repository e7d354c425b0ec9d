/* SPDX-License-Identifier: Apache-2.0 */
/* The data that the page shows: the session, and the sources that poll the manager. */

const OVERDUE_MS = 5000;
const GRACE_MS = 500;

/* `session` is the reply of /v1/session, and `status` is the source of /v1/status. `place` is the
 * backup target that the user has chosen last. All are null without a login. */
export const state = { session: null, status: null, place: null };

export function mayChange() {
    return state.session?.role === "operator";
}

let draw = () => {};
let drawIsDue = false;

export function drawWith(handler) {
    draw = handler;
}

/* Draws the page once before the next frame, however often it is called until then. */
export function redraw() {
    if (drawIsDue)
        return;
    drawIsDue = true;
    requestAnimationFrame(() => {
        drawIsDue = false;
        draw();
    });
}

const sources = new Set();

/* Calls `load` at once, and again after each answer and a pause, while the tab is visible.
 * Without a pause, only refresh() calls it again.
 *
 * `value` is the last result, and stays after a failure. `error` is the failure of the last call,
 * or null. `load` gets a signal that aborts when its answer is no longer wanted. A slow request
 * must use it, because a browser has only six connections to a server. */
export class Source {
    value = null;
    error = null;
    answeredAt = 0;
    #askedAt = null;
    #call = null;
    #timer;

    constructor(load, pauseMs) {
        Object.assign(this, { load, pauseMs });
        sources.add(this);
        this.refresh();
    }

    /* Discards the answer to an earlier call, which may predate a change. */
    async refresh() {
        this.#cancel();
        this.#call = new AbortController();
        const { signal } = this.#call;
        this.#askedAt = Date.now();

        const outcome = await this.load(signal).then(
            (value) => ({ value, error: null, answeredAt: Date.now() }), (error) => ({ error }));
        if (signal.aborted)
            return;

        Object.assign(this, outcome);
        this.#askedAt = null;
        if (this.pauseMs)
            this.#timer = setTimeout(() => document.hidden || this.refresh(), this.pauseMs);
        redraw();
    }

    get isLoading() {
        return this.#askedAt !== null;
    }

    /* A manager that hangs causes no error for a long time, so the age counts too. The grace
     * period is for a tab that has just become visible again. */
    get isStale() {
        const now = Date.now();
        const isOverdue = this.#askedAt !== null && now - this.#askedAt > GRACE_MS &&
            now - this.answeredAt > this.pauseMs + OVERDUE_MS;
        return this.value !== null && (this.error !== null || isOverdue);
    }

    #cancel() {
        clearTimeout(this.#timer);
        this.#call?.abort();
    }

    stop() {
        this.#cancel();
        sources.delete(this);
    }
}

export function refreshSources() {
    sources.forEach((source) => source.refresh());
}

export function stopSources({ except } = {}) {
    sources.forEach((source) => source === except || source.stop());
}

document.addEventListener("visibilitychange", () => document.hidden || refreshSources());
