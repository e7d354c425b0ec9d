/* SPDX-License-Identifier: Apache-2.0 */
/* Requests to the manager's API (manager/http/openapi.json). */

const READ_TIMEOUT_MS = 30000;
const CHANGE_TIMEOUT_MS = 120000;

/* The code is that of the API, or "no_answer" with the status 0. */
export class ApiError extends Error {
    constructor(status, code, message, details = {}) {
        super(message);
        const { outage_since: outageSince, reductions, accept, remedies } = details;
        const { unknown_parameter: unknownParameter, requestKey } = details;
        Object.assign(this, { status, code, outageSince, reductions, accept, remedies });
        Object.assign(this, { unknownParameter, requestKey });
    }
}

/* Returns true if further requests would fail too, until a manager leads again. */
export function lacksManager(error) {
    return error.status === 0 || error.code === "no_leader";
}

let sessionRequests = new AbortController();

/* Aborts all requests, so that the next user sees none of their answers. */
export function abortRequests() {
    sessionRequests.abort();
    sessionRequests = new AbortController();
}

let onSessionEnd = () => {};

export function whenSessionEnds(handler) {
    onSessionEnd = handler;
}

const isAscii = (text) => /^[ -~]*$/.test(text);

/* A template tag that encodes its values, as in path`/v1/hosts/${name}`. The manager would refuse
 * other characters with an error about the URL, which the user has not typed. */
export function path(parts, ...values) {
    const invalid = values.find((value) => !isAscii(value));
    if (invalid)
        throw new Error(`"${invalid}" is not a valid name. Use only ASCII characters.`);
    return String.raw({ raw: parts }, ...values.map(encodeURIComponent));
}

export function withParameter(url, parameter) {
    return url + (url.includes("?") ? "&" : "?") + parameter;
}

/* Returns "?a=1&b=2" without the empty parameters, or "" if none is left. */
export function query(parameters) {
    const text = new URLSearchParams(Object.entries(parameters).filter(([, v]) => v)).toString();
    return text && `?${text}`;
}

function noAnswer(method, url) {
    const isChange = method !== "GET" && url !== "/v1/session";
    return new ApiError(0, "no_answer", !isChange ? "The manager does not answer."
        : "The manager did not answer, so the change may or may not have taken effect.");
}

async function send(method, url, body, signal) {
    const timeout = AbortSignal.timeout(method === "GET" ? READ_TIMEOUT_MS : CHANGE_TIMEOUT_MS);
    try {
        const response = await fetch(url, {
            method,
            body: body instanceof Blob ? body : body && JSON.stringify(body),
            headers: body && { "Content-Type": "application/json" },
            cache: "no-store",
            /* A page that closes still cancels its listings. */
            keepalive: method === "DELETE",
            signal: AbortSignal.any([signal, timeout, sessionRequests.signal].filter(Boolean)),
        });
        return [response, await response.text()];
    } catch {
        throw noAnswer(method, url);
    }
}

function parse(text) {
    try {
        return JSON.parse(text);
    } catch {
        return null;
    }
}

const addedFlags = new Set();

/* While `work` runs, it sends some refused requests with a flag such as "force". Each repetition is
 * { requestKey, flag }, with the key of the ApiError. A request that differs gets no flag. */
export async function withFlags(repetitions, work) {
    repetitions.forEach((one) => addedFlags.add(one));
    try {
        return await work();
    } finally {
        repetitions.forEach((one) => addedFlags.delete(one));
    }
}

/* Returns { status, headers, body }, or throws an ApiError. The optional signal aborts. */
export async function request(method, url, body, signal) {
    const requestKey = JSON.stringify([method, url.replace(/[?&]accept=[^&]*/, ""), body]);
    for (const { flag } of [...addedFlags].filter((one) => one.requestKey === requestKey)) {
        if (method === "DELETE")
            url = withParameter(url, `${flag}=true`);
        else
            body = { ...body, [flag]: true };
    }

    const [response, text] = await send(method, url, body, signal);
    const reply = { status: response.status, headers: response.headers, body: parse(text) };
    if (response.ok && (reply.body || method !== "GET"))
        return reply;

    if (reply.status === 401 && url !== "/v1/session")
        onSessionEnd();

    /* A reverse proxy answers like this when it has lost the manager. */
    const error = reply.body?.error;
    if (!error && [502, 503, 504].includes(reply.status))
        throw noAnswer(method, url);
    throw new ApiError(reply.status, error?.code ?? "unknown",
        error?.neutral ?? error?.message ??
            `The reply with status ${reply.status} is not one of the qbd API.`,
        { ...error, requestKey });
}

export async function get(url, signal) {
    return (await request("GET", url, undefined, signal)).body;
}

/* Returns the id of the volume with this name or id, or null. A name may consist of digits, so an
 * id has priority only if that volume exists. A deleted volume keeps its id, for its events. */
export async function findVolumeId(idOrName, signal) {
    if (!isAscii(idOrName))
        return null;

    const [named] = await get(path`/v1/volumes?poll=false&name=${idOrName}`, signal);
    if (!/^\d+$/.test(idOrName))
        return named?.id ?? null;
    if (!named)
        return idOrName;

    const all = await get("/v1/volumes?poll=false&hidden=true", signal);
    return all.some(({ id }) => id === idOrName) ? idOrName : named.id;
}

/* Returns these members of an object. Without an object, they are null. */
export function pick(object, ...keys) {
    return Object.fromEntries(keys.map((key) => [key, object ? object[key] : null]));
}

async function readAgain(subject, shown) {
    const present = await get(subject).catch((error) => {
        if (error.status !== 404)
            throw error;
        return pick(null, ...Object.keys(shown));
    });

    for (const [key, value] of Object.entries(shown))
        if (key in present && JSON.stringify(present[key]) !== JSON.stringify(value))
            throw new ApiError(412, "changed", "It has changed meanwhile. Check it again.");
}

/* Like request(), but fails with the code "changed" unless the object at the URL `subject` still
 * has the members that the dialog has shown. The page compares them itself if they do not fit
 * into a URL. `sender` takes the place of request(). */
export async function requestIf(subject, shown, method, url, body, sender = request) {
    /* The parameter has only printable ASCII, because JSON can escape all other characters. */
    const ascii = JSON.stringify(shown).replace(/[^ -~]/g,
        (c) => `\\u${c.charCodeAt(0).toString(16).padStart(4, "0")}`);

    try {
        return await sender(method, withParameter(url, path`expect=${ascii}`), body);
    } catch (error) {
        if (error.status !== 414)
            throw error;
    }

    await readAgain(subject, JSON.parse(ascii));
    return sender(method, url, body);
}
