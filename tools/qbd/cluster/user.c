/* SPDX-License-Identifier: Apache-2.0 */
/* The command qbd user, for the logins of the web page (docs/guide/security.md#logins). */
#include <stdlib.h>
#include <unistd.h>

#include "tools/qbd/manage/output.h"

#define PASSWORD_DETAILS                                                                        \
    "On a terminal, the command asks for the password twice. Otherwise it reads one line from " \
    "standard input. A password has at least 8 characters."

/* Returns the length of a line without the CR, LF and NUL characters at its end. */
static size_t trimmed_length(const char *line, size_t len)
{
    while (len > 0 && (line[len - 1] == '\r' || line[len - 1] == '\n' || line[len - 1] == '\0'))
        len--;
    return len;
}

/* Returns one line as a JSON string. Returns NULL at the end of the input, and for a line that is
 * empty, is no UTF-8, or has a CR or a NUL inside. */
static json_t *read_secret_line(const char *prompt)
{
    if (isatty(STDIN_FILENO)) {
        /* getpass() restores the terminal, and reads from it even if the output is redirected. */
        const char *typed = getpass(prompt);
        return typed && *typed ? json_string(typed) : NULL;
    }

    char *line = NULL;
    size_t size = 0;
    ssize_t n = getline(&line, &size, stdin);
    size_t len = n > 0 ? trimmed_length(line, (size_t)n) : 0;

    /* strcspn() also stops at a NUL. */
    bool is_one_line = len > 0 && strcspn(line, "\r\n") == len;
    json_t *text = is_one_line ? json_stringn(line, len) : NULL;
    free(line);
    return text;
}

static json_t *read_password(struct invocation *in)
{
    json_t *password = read_secret_line("Password: ");
    if (!password) {
        why_set(&in->why,
                "expected a password as one line of UTF-8 on standard input; nothing was changed");
        return NULL;
    }

    json_auto_t *again =
        isatty(STDIN_FILENO) ? read_secret_line("Repeat it: ") : json_incref(password);
    if (!json_equal(password, again)) {
        why_set(&in->why, "the two passwords differ; nothing was changed");
        json_decref(password);
        password = NULL;
    }
    return password;
}

static int add_user(struct invocation *in)
{
    const char *name = in->argument[0], *role = in->option[VERB_READ_ONLY] ? "viewer" : "operator";
    if (in->option[VERB_CSI] && in->option[VERB_READ_ONLY])
        options_fail("use only one of --csi and --read-only");
    if (in->option[VERB_CSI])
        role = "csi";

    json_t *password = read_password(in);
    if (!password)
        return -1;

    json_t *body = json_pack("{s:s, s:s, s:o}", "name", name, "role", role, "password", password);
    json_t *reply = verb_call(in, "POST", body, "/v1/users");
    if (in->option[VERB_CSI])
        return output_result(in, reply, "added the user %s for the CSI driver", name);
    return output_result(in, reply,
                         "added the %s %s; qbd status%s shows the address of the web page", role,
                         name, in->cluster.option);
}

static int list_users(struct invocation *in)
{
    static const struct column columns[] = {{"NAME", "name", COLUMN_ALWAYS},
                                            {"ROLE", "role", COLUMN_ALWAYS},
                                            {"CREATED", "created_at", COLUMN_HIGH},
                                            {"CREATED_BY", "created_by", COLUMN_MEDIUM},
                                            {0}};
    return output_list(in, "/v1/users", columns);
}

static int set_password(struct invocation *in)
{
    const char *name = in->argument[0];
    json_t *password = read_password(in);
    if (!password)
        return -1;
    json_t *body = json_pack("{s:o}", "password", password);
    return output_result(in, verb_call(in, "PATCH", body, "/v1/users/%s", name),
                         "set the password of %s, and ended the sessions of this user", name);
}

static int delete_user(struct invocation *in)
{
    const char *name = in->argument[0];
    json_t *reply = verb_call(in, "DELETE", NULL, "/v1/users/%s", name);
    int err =
        output_result(in, reply, "deleted the user %s, and ended the sessions of this user", name);
    output_removal(in, reply);
    return err;
}

int command_user(int argc, char **argv)
{
    static const struct verb verbs[] = {
        {"add", "NAME", "Add a user who can log in to the web page", add_user,
         .options = {VERB_JSON, VERB_READ_ONLY, VERB_CSI}, .details = PASSWORD_DETAILS},
        {"list", "", "List the users", list_users, .options = {VERB_JSON, VERB_WIDE}},
        {"password", "NAME", "Set the password of a user", set_password, .options = {VERB_JSON},
         .details = PASSWORD_DETAILS},
        {"delete", "NAME", "Delete a user", delete_user, .options = {VERB_JSON}},
    };
    return verb_dispatch(verbs, ARRAY_LEN(verbs), argc, argv);
}
