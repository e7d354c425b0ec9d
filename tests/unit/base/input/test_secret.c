/* SPDX-License-Identifier: Apache-2.0 */
/* Secrets as editors, password managers and Windows save them. */
#include <stdio.h>
#include <unistd.h>

#include "base/input/secret.h"
#include "tests/lib/test.h"

#define BOM "\xef\xbb\xbf"
#define BYTES(literal) literal, sizeof(literal) - 1
#define UTF16 "\xff\xfek\0e\0y\0\r\0\n\0"

static struct why why;

static void set_input(const char *bytes, size_t len)
{
    int ends[2];
    assert_int_equal(pipe(ends), 0);
    assert_int_equal(write(ends[1], bytes, len), len);
    assert_int_equal(dup2(ends[0], STDIN_FILENO), STDIN_FILENO);
    close(ends[0]);
    close(ends[1]);
}

/* Returns the secret, or else the message. */
static const char *from_file(const char *bytes, size_t len, enum secret_kind kind)
{
    SECRET s = {0};
    set_input(bytes, len);
    if (secret_read_file("/proc/self/fd/0", kind, 32, &s, &why) == 0)
        why_set(&why, "%s", strchr(s.text, '\n') ? "(with a newline)" : s.text);
    return why.text;
}

TEST(a_word_loses_all_invisible_characters_at_its_ends)
{
    assert_string_equal(from_file(BYTES(BOM "\r\n a b\t\xc2\xa0\xe2\x80\x8b\r\n\n"), SECRET_WORD),
                        "a b");
}

TEST(a_password_keeps_its_spaces)
{
    assert_string_equal(from_file(BYTES(BOM " a b \r\n"), SECRET_PASSWORD), " a b ");
    assert_string_equal(from_file(BYTES("a b\0"), SECRET_PASSWORD), "a b");
}

TEST(a_key_keeps_the_bytes_on_which_stored_data_depends)
{
    assert_string_equal(from_file(BYTES(BOM "key \r\n\n"), SECRET_KEY), BOM "key ");
    assert_string_equal(from_file(BYTES("key\n"), SECRET_EXACT), "(with a newline)");

    SECRET s = {0};
    set_input(BYTES("\0a\0"));
    assert_int_equal(secret_read_file("/proc/self/fd/0", SECRET_KEY, 3, &s, &why), 0);
    assert_int_equal(s.len, 3);
}

TEST(a_refusal_names_its_cause)
{
    assert_non_null(strstr(from_file(BYTES(UTF16), SECRET_WORD), "UTF-16"));
    assert_non_null(strstr(from_file(BYTES("a\0b"), SECRET_PASSWORD), "NUL"));
    assert_non_null(strstr(from_file(BYTES(BOM " \r\n"), SECRET_WORD), "is empty"));

    SECRET s = {0};
    assert_int_equal(secret_read_file("/dev/zero", SECRET_EXACT, 32, &s, &why), -1);
    assert_non_null(strstr(why.text, "more than 32 bytes"));
    assert_int_equal(secret_read_file("/", SECRET_EXACT, 32, &s, &why), -1);
    assert_non_null(strstr(why.text, "Is a directory"));
}

TEST(only_a_text_has_flaws)
{
    assert_null(secret_flaw(BYTES("a key\n")));
    assert_null(secret_flaw(BYTES("\x01\x93random ")));
    assert_null(secret_flaw(BYTES("\xff\xfe\x93random")));

    assert_non_null(strstr(secret_flaw(BYTES(BOM "key")), "byte order mark"));
    assert_non_null(strstr(secret_flaw(BYTES("key \n")), "a space"));
    assert_non_null(strstr(secret_flaw(BYTES("key\r\n")), "carriage return"));
    assert_non_null(strstr(secret_flaw(BYTES("key\n\n")), "empty line"));
    assert_non_null(strstr(secret_flaw(BYTES(UTF16)), "UTF-16"));
    assert_non_null(strstr(secret_flaw(BYTES("k\0e\0y\0s\0")), "UTF-16"));
}

TEST(the_input_is_read_up_to_its_first_line_with_text)
{
    char rest[8] = "";
    SECRET s = {0};
    set_input(BYTES(BOM "\r\ntoken \r\nrest"));
    assert_int_equal(secret_take_argument("the token", "-", &s, &why), 0);
    assert_string_equal(s.text, "token");
    assert_int_equal(read(STDIN_FILENO, rest, sizeof rest), strlen("rest"));
}

TEST(an_argument_disappears_from_the_command_line)
{
    char argument[] = "token\r";
    SECRET s = {0};
    assert_int_equal(secret_take_argument("the token", argument, &s, &why), 0);
    assert_string_equal(s.text, "token");
    assert_string_equal(argument, "xxxxxx");
}
