/* SPDX-License-Identifier: Apache-2.0 */
/* See claim.h. */
#include "base/api/claim.h"

#include <stdio.h>

#define NAME_CHARACTERS "abcdefghijklmnopqrstuvwxyz0123456789-."
#define OPTION_CHARACTERS NAME_CHARACTERS "ABCDEFGHIJKLMNOPQRSTUVWXYZ_=,"
#define NAMESPACE_CHARS 63u

bool claim_is_valid(const char *text)
{
    size_t n_first = strspn(text, NAME_CHARACTERS);
    if (text[n_first] != '/')
        return !*text;

    const char *name = text + n_first + 1;
    size_t n_second = strspn(name, NAME_CHARACTERS);
    return n_first > 0 && n_first <= NAMESPACE_CHARS && n_second > 0 &&
           n_second < CLAIM_NAME_BYTES && !name[n_second];
}

bool claim_options_are_valid(const char *text)
{
    return strlen(text) < CLAIM_OPTIONS_BYTES && !text[strspn(text, OPTION_CHARACTERS)];
}

struct claim_word claim_namespace(const char *claim)
{
    struct claim_word word;
    snprintf(word.s, sizeof word.s, "%.*s", (int)strcspn(claim, "/"), claim);
    return word;
}

const char *claim_name(const char *claim)
{
    const char *slash = strchr(claim, '/');
    return slash ? slash + 1 : "";
}

struct claim_word claim_option(const char *options, const char *key)
{
    struct claim_word word = {""};
    size_t len = strlen(key);
    for (const char *p = options; *p; p += strcspn(p, ","), p += *p == ',')
        if (strncmp(p, key, len) == 0 && p[len] == '=')
            snprintf(word.s, sizeof word.s, "%.*s", (int)strcspn(p + len + 1, ","), p + len + 1);
    return word;
}

void claim_describe(const char *claim, json_t *object)
{
    if (!*claim || !claim_is_valid(claim))
        return;
    json_put_text(object, "claim_namespace", claim_namespace(claim).s);
    json_put_text(object, "claim_name", claim_name(claim));
}
