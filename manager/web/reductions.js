/* SPDX-License-Identifier: Apache-2.0 */
/* The question before a change that reduces a protection. The manager lists the reductions. */
import { ApiError, path, request, withParameter } from "./api.js";
import { ask, checkbox } from "./dialog.js";
import { notice, prose } from "./parts.js";

/* Resolves to the values of the form if the user accepts, and otherwise to null. */
function askToAccept(reductions, isInSeries) {
    return new Promise((resolve) => ask({
        title: "Reduce the protection",
        confirm: "Reduce protection",
        isDestructive: true,
        body: () => [
            reductions.map(({ message }) => notice("warning", prose(`This change ${message}.`))),
            isInSeries &&
                checkbox("Accept reductions of these kinds for the other volumes too", "forAll"),
        ],
        submit: (values) => resolve(values),
        onClose: () => resolve(null),
    }));
}

/* Like request(), for a route with the parameter `accept`. Requests that share the Set
 * `acceptedKinds` may also share one answer. */
export async function requestReducing(method, url, body, acceptedKinds) {
    for (let accept = "none"; ;) {
        try {
            return await request(method, withParameter(url, path`accept=${accept}`), body);
        } catch (error) {
            if (error.code !== "not_accepted")
                throw error;

            accept = error.accept;
            if (error.reductions.every(({ kind }) => acceptedKinds?.has(kind)))
                continue;

            const answer = await askToAccept(error.reductions, !!acceptedKinds);
            if (!answer)
                throw new ApiError(409, error.code, "Nothing was changed.");
            if (answer.forAll)
                error.reductions.forEach(({ kind }) => acceptedKinds.add(kind));
        }
    }
}

/* Only some routes can list their reductions, and the others refuse the question. So does the
 * leader of an earlier version, on a route that has gained the parameter since. */
export async function requestReducingIfKnown(method, url, body) {
    try {
        return await requestReducing(method, url, body);
    } catch (error) {
        if (error.unknownParameter !== "accept")
            throw error;
    }
    return request(method, url, body);
}
