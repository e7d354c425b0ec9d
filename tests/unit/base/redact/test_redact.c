/* SPDX-License-Identifier: Apache-2.0 */
/* The secrets that no message shows (base/redact/redact.h). */
#include "base/api/join_token.h"
#include "base/input/json_text.h"
#include "tests/lib/test.h"

TEST(a_message_hides_the_credentials_of_a_url_and_nothing_else)
{
    static const char *const cases[][2] = {
        {"GET http://me:pass@host/a failed", "GET http://*******@host/a failed"},
        {"\"s3://key:se/cr+et@bucket/p\" is", "\"s3://************@bucket/p\" is"},
        {"ftp://me:p@ss@host", "ftp://*******@host"},
        {"ftp://me:/pass@host", "ftp://********@host"},
        {"ftp://me:\xc3\xa4@host", "ftp://*****@host"},
        {"s3://a/b,ftp://me:pw@host", "s3://a/b,ftp://*****@host"},
        {"\"s3://b/x?key=pw\" is", "\"s3://b/x?******\" is"},
        {"nbd://host:10809/db@monday", NULL},
        {"nbd://[::1]:10809/db@monday", NULL},
        {"nbd+unix:///db@monday?socket=/s", NULL},
        {"s3://bucket has no db@monday", NULL},
        {"write nbd://HOST:PORT/EXPORT or ://", NULL},
        {"the volume qbd1-data", NULL},
    };
    for (size_t i = 0; i < ARRAY_LEN(cases); i++) {
        struct why why;
        why_set(&why, "%s", cases[i][0]);
        assert_string_equal(why.text, cases[i][1] ? cases[i][1] : cases[i][0]);
    }
}

TEST(no_part_of_a_quoted_token_shows_its_secret)
{
    struct join_token token = {.n_managers = 1, .manager = {"192.0.2.1:1"}};
    char text[JOIN_TOKEN_TEXT_MAX];
    memset(token.secret, 0xff, sizeof token.secret); /* These bytes become underscores. */
    join_token_format(&token, text);
    assert_non_null(strstr(text, "____"));

    for (int len = 0; len <= (int)strlen(text); len++) {
        struct why why;
        why_set(&why, "there is no site %.*s", len, text);
        assert_null(strstr(why.text, "___"));
    }
}

TEST(an_error_in_json_quotes_nothing)
{
    static const char body[] = "{\"password\": hunter}";
    struct why why;
    assert_null(json_text_parse_object(body, strlen(body), &why));
    assert_non_null(strstr(why.text, "line 1, column "));
    assert_null(strstr(why.text, "hunter"));
}
