/* SPDX-License-Identifier: Apache-2.0 */
/* The parts of an HTTP request that qbd parses itself. An input has a line each for the target,
 * Authorization and Content-Length, and then the body. An empty line omits a header. */
#include "base/util/text.h"
#include "manager/http/request.h"
#include "tests/fuzz/fuzz.h"

#define PART_BYTES 100u

static const char *next_line(char **text)
{
    const char *line = strsep(text, "\n");
    return line && line[0] ? line : NULL;
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct http_request r = {0};
    char *text = malloc(size + 1), *rest = text;
    MUST(text);
    input_take(&(struct input){data, size}, text, size + 1);
    http_request_set_target(&r, strsep(&rest, "\n"));
    const char *authorization = next_line(&rest);
    http_request_set_headers(&r, authorization, next_line(&rest));
    for (size_t at = rest ? (size_t)(rest - text) : size; at < size; at += PART_BYTES)
        http_request_add_body(&r, text + at, size - at < PART_BYTES ? size - at : PART_BYTES);
    if (http_request_finish(&r)) {
        MUST(r.api.path[0] == '/' && text_is_ascii(r.api.path, strlen(r.api.path) + 1));
        MUST(TEXT_IS_ASCII(r.target) && TEXT_IS_ASCII(r.bearer));
        MUST(!r.api.body || json_is_object(r.api.body));
    } else {
        json_t *error = json_object_get(r.api.response.json, "error");
        MUST(r.api.response.status / 100 == 4 && json_is_string(json_object_get(error, "message")));
    }
    MUST(r.api.role == API_ANONYMOUS);
    http_request_clear(&r);
    free(text);
    return 0;
}
