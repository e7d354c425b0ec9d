/* SPDX-License-Identifier: Apache-2.0 */
/* The command qbd user, for the logins of the web page (docs/guide/security.md#create-logins). */
#include <stdlib.h>
#include <unistd.h>

#include "base/input/secret.h"
#include "tools/qbd/manage/output.h"

#define PASSWORD_DETAILS                                                                        \
    "On a terminal, the command asks for the password twice. Otherwise it reads one line from " \
    "standard input. A password has at least 8 characters."

static int read_line(const char *prompt, struct secret *ret, struct why *why)
{
    if (!isatty(STDIN_FILENO))
        return secret_read_input("the password on standard input", SECRET_PASSWORD, ret, why);

    /* getpass() restores the terminal, and reads from it even if the output is redirected. */
    const char *typed = getpass(prompt);
    return secret_take("the password", typed ? typed : "", SECRET_PASSWORD, ret, why);
}

static json_t *read_new_password(struct why *why)
{
    SECRET password = {0};
    SECRET again = {0};
    if (read_line("Password: ", &password, why) < 0 ||
        (isatty(STDIN_FILENO) && read_line("Repeat it: ", &again, why) < 0))
        return NULL;

    /* The user would not know that such a character is a part of the password. */
    const char *flaw = secret_flaw(password.text, password.len);
    json_auto_t *text = strpbrk(password.text, "\r\n") ? NULL : json_string(password.text);
    if (flaw)
        why_set(why, "the password has %s; remove that", flaw);
    else if (!text)
        why_set(why, "expected a password as one line of UTF-8 on standard input");
    else if (again.text && strcmp(password.text, again.text) != 0)
        why_set(why, "the two passwords differ");
    else
        return json_incref(text);
    return NULL;
}

static json_t *read_password(struct invocation *in)
{
    json_t *password = read_new_password(&in->why);
    if (!password)
        why_append(&in->why, "nothing was changed");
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
    if (json_is_false(json_object_get(reply, "changed")))
        return output_result(in, reply, "the user %s exists already; nothing was changed", name);
    if (in->option[VERB_CSI])
        return output_result(in, reply, "added the user %s for the CSI driver", name);
    return output_result(in, reply, "added the %s %s; %s shows the address of the web page", role,
                         name, cluster_command(&in->cluster, "qbd status").s);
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
