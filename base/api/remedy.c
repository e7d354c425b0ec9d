/* SPDX-License-Identifier: Apache-2.0 */
/* The table of remedies, and its wordings: see remedy.h. */
#include "base/api/remedy.h"

#include <ctype.h>
#include <stdio.h>

#include "base/proto/cluster.h"
#include "base/util/text.h"

#define JSON_MARKS "{}"
#define ARGUMENTS_MAX 3
#define TEXT_BYTES 2048

/* In all texts of a row, {NAME} stands for an argument. */
struct remedy {
    const char *signature; /* The action, and the names of its arguments. */
    const char *command;   /* The wording for users of the command. */
    const char *neutral;   /* The wording for all others. */
    /* The request that carries the action out, if there is one. */
    const char *method, *path, *body;
    const char *repeat; /* Or the flag with which the refused request can be repeated. */
};

// clang-format off
static const struct remedy remedies[] = {
    /* Places to look. */
    {"show_status", "see `qbd status`", .neutral = "see the cluster's status"},
    {"show_list noun", "see `qbd {noun} list`", .neutral = "see the list of {noun}s"},
    {"show_volume volume", "see `qbd volume show {volume}`",
     .neutral = "see the details of the volume {volume}"},
    {"show_snapshots volume", "see `qbd snapshot list {volume}`",
     .neutral = "see the snapshots of the volume {volume}"},
    {"show_hidden_volumes", "see `qbd volume list --all`", .neutral = "see the hidden volumes"},
    {"show_templates", "see `qbd schedule list --templates`",
     .neutral = "see the list of templates"},
    {"show_events", "see `qbd events`", .neutral = "see the events"},
    {"show_attachments", "see `qbd attach --list`", .neutral = "see the list of attachments"},
    {"show_tokens", "see `qbd cluster token --list`", .neutral = "see the list of tokens"},

    /* Changes of the refused request. */
    {"force", "use --force", "force it", .repeat = "force"},
    {"keep_old_data", "grow it with --keep-old-data", "keep the old data",
     .repeat = "keep_old_data"},
    {"zero_old_data", "grow it with --zero-old-data", "zero the old data",
     .repeat = "zero_old_data"},
    {"defer", "use --deferred", "defer the deletion", .repeat = "deferred"},
    {"share", "add --shared", "attach it as shared", .repeat = "shared"},
    {"skip_encryption", "add --no-encryption", "do without encryption", .repeat = "no_encryption"},
    {"give_key", "give a key with --key-file", .neutral = "give a key file"},
    {"lower_replicas", "choose fewer --replicas", .neutral = "choose fewer replicas"},
    {"one_replica", "`qbd volume create` needs `--replicas 1`",
     .neutral = "a new volume can have only 1 replica"},
    {"join_as name", "join with --name {name}", .neutral = "join with the name {name}"},
    {"join_as_another", "join with another --name", .neutral = "join with another name"},
    {"name_token", "create the token with --name", .neutral = "create the token with a name"},
    {"mirror_from", "use --from", .neutral = "mirror from the other site"},
    {"mirror_to", "use --to", .neutral = "mirror to the other site"},

    /* Disks and hosts. */
    {"rebuild_disk disk", "run `qbd rebuild {disk}`", "rebuild the disk {disk}",
     "POST", .path = "/v1/disks/{disk}/lost"},
    {"finish_rebuild disk",
     "run `qbd rebuild {disk}`, which waits for the new replicas and removes the disk",
     "remove the disk {disk} when its new replicas are complete",
     "DELETE", .path = "/v1/disks/{disk}"},
    {"drain_disk disk", "run `qbd disk drain {disk}`", "drain the disk {disk}",
     "POST", .path = "/v1/disks/{disk}/drain"},
    {"cancel_drain disk", "run `qbd disk drain {disk} --cancel`",
     "put the disk {disk} back into use", "DELETE", .path = "/v1/disks/{disk}/drain"},
    {"begin_maintenance host", "run `qbd host maintenance {host} on`",
     "begin the maintenance of the host {host}",
     "PATCH", "/v1/hosts/{host}", .body = "{\"maintenance\": true}"},
    {"end_maintenance host", "run `qbd host maintenance {host} off`",
     "end the maintenance of the host {host}",
     "PATCH", "/v1/hosts/{host}", .body = "{\"maintenance\": false}"},
    {"let_manage_volumes host", "run `qbd host manage-volumes {host} on`",
     "let the host {host} manage volumes",
     "PATCH", "/v1/hosts/{host}", .body = "{\"manages_volumes\": true}"},
    {"remove_host host", "run `qbd host remove {host}`", "remove the host {host}",
     "DELETE", .path = "/v1/hosts/{host}"},
    {"upgrade", "run `qbd cluster upgrade`", "raise the cluster's format level",
     "POST", .path = "/v1/upgrade"},
    {"create_token role", "run `qbd cluster token --role {role}`",
     .neutral = "create a {role} token"},
    {"create_named_token role name", "run `qbd cluster token --role {role} --name {name}`",
     .neutral = "create a {role} token for the name {name}"},
    {"revoke_token", "run `qbd cluster token --revoke ID`", .neutral = "revoke a token"},
    {"set_password user", "run `qbd user password {user}`",
     .neutral = "set a password for the user {user}"},

    /* Sites and mirrors. */
    {"add_site site", "run `qbd site add {site} TOKEN`", .neutral = "add the site {site}"},
    {"remove_site site", "run `qbd site remove {site}`", "remove the site {site}",
     "DELETE", .path = "/v1/sites/{site}"},
    {"add_mirror", "run `qbd mirror add`", .neutral = "add the mirror"},
    {"remove_mirror", "run `qbd mirror remove`", .neutral = "remove the mirror"},
    {"demote", "run `qbd mirror demote`", .neutral = "demote the mirror"},
    {"promote", "run `qbd mirror promote`", .neutral = "promote the mirror"},

    /* Volumes. */
    {"set_property volume property value", "run `qbd volume set {volume} {property} {value}`",
     .neutral = "set the property {property} of the volume {volume} to {value}"},
    {"change_property volume property", "run `qbd volume set {volume} {property} VALUE`",
     .neutral = "change the property {property} of the volume {volume}"},
    {"rename_volume volume", "run `qbd volume rename {volume} NAME`",
     .neutral = "rename the volume {volume}"},
    {"undelete_volume", "run `qbd volume undelete`", .neutral = "take the volume out of the trash"},
    {"clone", "use `qbd volume clone`", .neutral = "use a clone"},
    {"accept_rollback volume id", "run `qbd volume rollback {volume} --cancel --force`",
     "accept the volume {volume} as it is",
     "DELETE", .path = "/v1/volumes/{id}/rollback?force=true"},
    {"roll_back volume snapshot", "run `qbd volume rollback {volume}@{snapshot}`",
     .neutral = "roll the volume {volume} back to the snapshot {snapshot}"},
    /* Only the command looks at the volume's contents, so this remedy has no request. */
    {"shrink volume", "run `qbd volume resize {volume} SIZE --shrink`",
     .neutral = "shrink the volume {volume} after a check of its contents"},
    {"undelete volume id", "run `qbd volume undelete {volume}`",
     "take the volume {volume} out of the trash", "POST", .path = "/v1/volumes/{id}/undelete"},
    {"detach volume", "run `qbd detach {volume}`", .neutral = "detach the volume {volume}"},
    {"clone_layout", "clone it with --replicas or --erasure",
     .neutral = "clone it with the other layout"},
    {"allow_client volume host id", "run `qbd volume allow {volume} {host}`",
     "admit the client {host} to the volume {volume}",
     "PATCH", "/v1/volumes/{id}", .body = "{\"add_clients\": [\"{host}\"]}"},
    {"fence_host volume host id", "run `qbd detach {volume} --host {host} --force`",
     "detach the volume {volume} from the host {host} by force",
     "DELETE", .path = "/v1/volumes/{id}/attachment?only={host}&force=true"},
    {"fence_a_volume host", "run `qbd detach VOLUME --host {host} --force`",
     .neutral = "detach the volume from the host {host} by force"},
    {"fence_all volume id", "run `qbd detach {volume} --force`",
     "detach the volume {volume} by force",
     "DELETE", .path = "/v1/volumes/{id}/attachment?force=true"},
    {"move_replica volume disk", "run `qbd volume move {volume} --from {disk}`",
     .neutral = "move the replica of the volume {volume} away from the disk {disk}"},
    {"cancel_move volume id", "run `qbd volume move {volume} --cancel`",
     "cancel the move of the volume {volume}", "DELETE", .path = "/v1/volumes/{id}/move"},
    {"cancel_rewrite kind volume id", "run `qbd volume {kind} {volume} --cancel`",
     "cancel the {kind} of the volume {volume}", "DELETE", .path = "/v1/volumes/{id}/{kind}"},
    {"delete_volume volume id", "run `qbd volume delete {volume}`", "delete the volume {volume}",
     "DELETE", .path = "/v1/volumes/{id}"},
    {"destroy_volume volume id", "run `qbd volume delete {volume} --now`",
     "delete the volume {volume} for good", "DELETE", .path = "/v1/volumes/{id}?now=true"},
    {"destroy_volumes", "delete volumes with --now", .neutral = "delete volumes for good"},
    {"give_up_volume volume id", "run `qbd volume delete --force {volume}`",
     "delete the volume {volume} by force", "DELETE", .path = "/v1/volumes/{id}?force=true"},
    {"delete_snapshot volume snapshot id",
     "run `qbd snapshot delete {volume}@{snapshot} --deferred`",
     "delete the snapshot {snapshot}",
     "DELETE", .path = "/v1/volumes/{id}/snapshots/{snapshot}?deferred=true"},
    {"set_default_schedule", "run `qbd cluster set default-schedule TEMPLATE`",
     .neutral = "change the setting default-schedule"},
    {"create_template template", "create it with `qbd schedule set --template {template}`",
     .neutral = "create the template {template}"},
    {"resume_backups", "run `qbd schedule resume --all`", .neutral = "resume the backups"},
    {"delete_orphan id", "run `qbd orphan delete {id}`", "delete the orphan {id}",
     "DELETE", .path = "/v1/orphans/{id}"},
    
    /* Actions that need a shell on a host. */
    {"add_disk", "add a disk with `qbd disk add DRIVE`", .neutral = "add a disk"},
    {"add_disk_on host", "add a disk on {host} with `qbd disk add DRIVE`",
     .neutral = "add a disk on the host {host}"},
    {"grow_disk disk", "run `qbd disk grow {disk}`", .neutral = "grow the disk {disk}"},
    {"raise_capacity disk", "run `qbd disk grow {disk}` with a larger --capacity",
     .neutral = "raise the capacity of the disk {disk}"},
    {"force_growth disk", "run `qbd disk grow {disk} --force`",
     .neutral = "grow the disk {disk} by force"},
    {"add_witness", "add a small host with `qbd cluster join --witness`",
     .neutral = "add a small host as a witness"},
    {"force_restart", "accept a pause with `qbd host restart --force`",
     .neutral = "accept a pause"},
    {"start_minority", "run `qbd cluster start --minority`", .neutral = "start qbd as a minority"},
    {"reconnect", "run `qbd cluster reconnect ADDRESS --manager-key KEY`",
     .neutral = "give qbd the address and the key of a manager"},
    {"change_address address", "run `qbd cluster reconnect MANAGER_ADDRESS --address {address}`",
     .neutral = "reconnect qbd with the address {address}"},
    {"take_over", "run `qbd attach --force VOLUME`", .neutral = "attach the volume by force"},
    {"scrub", "run `qbd scrub --now`", .neutral = "start a scrub"},
    {"recover_catalog", "run `qbd recover --catalog`", .neutral = "recover the catalog"},
    {"recover_volume volume", "run `qbd recover --volume {volume}`",
     .neutral = "recover the volume {volume}"},
    {"recover_from disk volume", "run `qbd recover --from {disk} --volume {volume}`",
     .neutral = "recover the volume {volume} from the disk {disk}"},
    {"recover_given_up", "run `qbd recover --volume NAME --given-up`",
     .neutral = "recover the volume from this replica"},
    {"recover_rest", "run `qbd recover --volume NAME --zero-lost`",
     .neutral = "recover the volume with zeros in the lost parts"},
};
// clang-format on

/* An action with its arguments, as a text has named it. */
struct call {
    const struct remedy *remedy;
    unsigned n_arguments;
    char name[ARGUMENTS_MAX][NAME_MAX_BYTES];
    char value[ARGUMENTS_MAX][NAME_MAX_BYTES]; /* "" if it is left to the user. */
};

struct text {
    char s[TEXT_BYTES];
    size_t len;
};

static void append(struct text *to, const char *from, size_t len)
{
    snprintf(to->s + to->len, sizeof to->s - to->len, "%.*s", (int)len, from);
    to->len += strlen(to->s + to->len);
}

/* Copies the next word, and moves the cursor behind it. */
static void take_word(const char **cursor, char word[NAME_MAX_BYTES])
{
    size_t len = strcspn(*cursor, " " REMEDY_END);
    snprintf(word, NAME_MAX_BYTES, "%.*s", (int)len, *cursor);
    *cursor += len + ((*cursor)[len] == ' ');
}

/* Only a name or an address may become part of a command or of a request. */
static bool is_safe(const char *value)
{
    for (const char *p = value; *p; p++)
        if (!isalnum((unsigned char)*p) && !strchr("-_.:", *p))
            return false;

    /* The name of the catalog begins with a dot, but dots alone would change a path. */
    return *value != '-' && value[strspn(value, ".")];
}

/* Reads the words that follow REMEDY_BEGIN. Returns false if they name no action. */
static bool parse_call(const char *words, struct call *ret)
{
    char action[NAME_MAX_BYTES], name[NAME_MAX_BYTES];
    take_word(&words, action);

    for (const struct remedy *r = remedies; r < remedies + ARRAY_LEN(remedies); r++) {
        const char *signature = r->signature;
        take_word(&signature, name);
        if (strcmp(name, action) != 0)
            continue;

        *ret = (struct call){.remedy = r};
        for (unsigned i = 0; *signature; ret->n_arguments = ++i) {
            take_word(&signature, ret->name[i]);
            take_word(&words, ret->value[i]);
            if (!is_safe(ret->value[i]))
                ret->value[i][0] = '\0';
        }
        return true;
    }
    return false;
}

/* Returns the index of the argument whose {NAME} begins the text, or -1. */
static int find_argument(const struct call *call, const char *text)
{
    for (unsigned i = 0; *text == '{' && i < call->n_arguments; i++) {
        size_t len = strlen(call->name[i]);
        if (strncmp(text + 1, call->name[i], len) == 0 && text[len + 1] == '}')
            return (int)i;
    }
    return -1;
}

/* A command shows an argument that is left to the user in capitals, as its --help does. */
static void append_placeholder(struct text *to, const char *name)
{
    for (const char *p = strcmp(name, "volume") == 0 ? "name" : name; *p; p++)
        append(to, &(char){(char)toupper(*p)}, 1);
}

/* Fills the arguments into one of the texts of the call's row. */
static struct text expand(const struct call *call, const char *pattern)
{
    struct text text = {0};
    for (const char *p = pattern; *p; p++) {
        int i = find_argument(call, p);
        if (i < 0) {
            append(&text, p, 1);
            continue;
        }

        p = strchr(p, '}');
        if (*call->value[i])
            append(&text, call->value[i], strlen(call->value[i]));
        else if (pattern == call->remedy->command)
            append_placeholder(&text, call->name[i]);
        else if (text.len > 0 && text.s[text.len - 1] == ' ')
            text.s[--text.len] = '\0';
    }
    return text;
}

static json_t *encode_request(const struct call *call)
{
    const struct remedy *r = call->remedy;
    json_t *body = r->body ? json_loads(expand(call, r->body).s, 0, NULL) : NULL;
    return json_pack("{ss ss so*}", "method", r->method, "path", expand(call, r->path).s, "body",
                     body);
}

/* Returns a Remedy (openapi.json). */
static json_t *encode_call(const struct call *call)
{
    const struct remedy *r = call->remedy;
    json_t *o = json_object(), *arguments = json_object();
    for (unsigned i = 0; i < call->n_arguments; i++)
        if (*call->value[i])
            json_put_text(arguments, call->name[i], call->value[i]);

    json_object_set_new(o, "action", json_stringn(r->signature, strcspn(r->signature, " ")));
    json_object_set_new(o, "arguments", arguments);
    json_put_text(o, "text", expand(call, r->neutral).s);

    struct text wording = expand(call, r->command);
    const char *command = strchr(wording.s, '`');
    if (command)
        json_object_set_new(o, "command", json_stringn(command + 1, strcspn(command + 1, "`")));
    if (r->method && json_object_size(arguments) == call->n_arguments)
        json_object_set_new(o, "request", encode_request(call));
    if (r->repeat)
        json_put_text(o, "repeat_with", r->repeat);
    return o;
}

/* Appends a phrase, with a capital if it begins a sentence. */
static void append_phrase(struct text *to, struct text phrase)
{
    if (to->len == 0 || (to->len >= 2 && strcmp(to->s + to->len - 2, ". ") == 0))
        phrase.s[0] = (char)toupper(phrase.s[0]);
    append(to, phrase.s, phrase.len);
}

/* Words the actions of a text. It adds them to `actions`, unless that is NULL. */
static struct text render(const char *text, bool is_neutral, json_t *actions)
{
    struct text result = {0};
    for (const char *begin; (begin = strchr(text, *REMEDY_BEGIN));) {
        append(&result, text, (size_t)(begin - text));

        /* A long text may have been cut inside an argument, which then names something else. */
        const char *end = strpbrk(begin + 1, REMEDY_BEGIN REMEDY_END);
        struct call call;
        if (!end || *end != *REMEDY_END || !parse_call(begin + 1, &call)) {
            append(&result, "?", 1);
            text = begin + 1;
            continue;
        }

        append_phrase(&result,
                      expand(&call, is_neutral ? call.remedy->neutral : call.remedy->command));
        if (actions)
            json_add_unique(actions, encode_call(&call));
        text = end + 1;
    }

    append(&result, text, strlen(text));
    return result;
}

void remedy_put(json_t *object, const char *key, const char *text)
{
    json_auto_t *actions = json_array();
    json_put_text(object, key, render(text, false, actions).s);
    if (json_array_size(actions) == 0)
        return;

    json_put_text(object, "neutral", render(text, true, NULL).s);
    json_object_set(object, "remedies", actions);
}

struct why remedy_as_commands(const char *text)
{
    struct why why;
    why_set(&why, "%s", render(text, false, NULL).s);
    return why;
}

struct remedy_text remedy_long_commands(const char *text)
{
    struct remedy_text result;
    TEXT_SET(result.s, render(text, false, NULL).s);
    return result;
}

static struct remedy_text replace_marks(const char *text, const char *from, const char *to)
{
    struct remedy_text result;
    TEXT_SET(result.s, text);
    for (char *c = result.s; (c = strpbrk(c, from)); c++)
        *c = to[*c != from[0]];
    return result;
}

struct remedy_text remedy_for_json(const char *text)
{
    return replace_marks(text, REMEDY_BEGIN REMEDY_END, JSON_MARKS);
}

struct remedy_text remedy_from_json(const char *text)
{
    return replace_marks(text, JSON_MARKS, REMEDY_BEGIN REMEDY_END);
}
