/* SPDX-License-Identifier: Apache-2.0 */
/* Brings db into each condition and out of it, with the requests of an operator or of a mirror. */
#include <inttypes.h>
#include <stdio.h>

#include "base/api/claim.h"
#include "base/proto/draft.h"
#include "manager/routes/routes.h"
#include "tests/failures/conditions.h"

#define DB "/v1/volumes/$db"
#define ALLOW_CLIENT "PATCH " DB " {'add_clients':['plain:" RIG_TOOL "/32']}"
#define SECONDARY (CONDITIONS_OF_MIRROR & ~CONDITION(IS_MIRRORED))

static struct manager *leading_manager(void)
{
    return daemon_named(leader())->frontend->manager;
}

static const struct managed_volume *find_db(void)
{
    return managed_find(leading_manager(), group_key_parse(operator_expand("$db")));
}

const struct membership *db_membership(void)
{
    static const struct membership deleted = {.label = {.name = "db", .state = LABEL_DELETED}};
    const struct managed_volume *v = find_db();
    return v && v->record.state != RECORD_DELETED ? &v->first.membership : &deleted;
}

uint32_t db_conditions(void)
{
    const struct label *label = &db_membership()->label;
    return label->state == LABEL_DELETED ? label_conditions(label)
                                         : permission_conditions(find_db(), label);
}

static const char *replace(const char *text, const char *old, const char *new)
{
    char *result;
    const char *at = strstr(text, old);
    if (!at)
        return text;
    assert_true(asprintf(&result, "%.*s%s%s", (int)(at - text), text, new, at + strlen(old)) > 0);
    return result;
}

json_t *db_try(const char *request)
{
    const struct label *label = &db_membership()->label;
    char name[NAME_MAX_BYTES + 2], token[17];
    snprintf(name, sizeof name, "'%s'", label->name);
    snprintf(token, sizeof token, "%" PRIx64, label->token);
    if (strstr(request, "$run"))
        operator_set("token", token);
    /* Only the mirror of a secondary has runs. */
    if (!(db_conditions() & SECONDARY) || !(db_conditions() & CONDITION(IS_MIRRORED)))
        request = replace(request, "$run", "none");
    if (db_conditions() & SECONDARY)
        request = replace(request, "'to':'b'", "'from':'b'");
    return operator_try(replace(request, "'db'", name), NULL);
}

/* ---- the life of a volume ---- */

/* A new volume takes the place of db, and no front end gets the command that ends its creation. */
static void begin_creation(void)
{
    static bool done;
    if (*reply_error(db_try("PATCH " DB " {'name':'former'}"), "code"))
        return;
    const unsigned *n_commands = hold(NULL, NULL, MSG_COMMAND);
    router_submit(leading_manager(),
                  parse_request("POST /v1/volumes {'name':'db','size_bytes':1048576}", &done));
    await_message(n_commands);
    const struct managed_volume *v = managed_name_owner(leading_manager(), "db");
    select_messages_of(v->id);
    operator_set("db", group_key(v->id).text);
}

static void move_to_trash(void)
{
    db_try("DELETE " DB);
}

static void undelete(void)
{
    db_try("POST " DB "/undelete {}");
}

static void hide(void)
{
    json_t *clone =
        db_try("POST /v1/volumes {'name':'child','from':{'volume_id':'$db','snapshot':'old'}}");
    if (*json_text(clone, "id"))
        operator_set("child", json_text(clone, "id"));
    db_try("DELETE " DB "?now&deferred");
}

static void delete_clone(void)
{
    db_try("DELETE /v1/volumes/$child?now");
}

static void destroy(void)
{
    db_try("DELETE " DB "?now");
}

static void make_draft(void)
{
    db_try("PATCH " DB " {'name':'" DRAFT_PREFIX "0123abcd-db'}");
}

static void accept_draft(void)
{
    db_try("PATCH " DB " {'name':'accepted'}");
}

static void delete_claim(void)
{
    db_try("POST " DB "/snapshots {'name':'kept'}");
    db_try("PATCH " DB " {'name':'db" CLAIM_DELETED_MARK "$db'}");
}

static void keep_claim(void)
{
    db_try("PATCH " DB " {'name':'saved'}");
}

/* ---- mirrors ---- */

static void add_mirror(void)
{
    add_site();
    db_try(ADD_MIRROR);
}

static void remove_mirror(void)
{
    if (!find_db() || !mirror_of(find_db()).exists)
        return;
    operator_set("mirror", mirror_of(find_db()).key);
    db_try("DELETE /v1/mirrors/$mirror");
}

/* The mirror is removed afterward, so that the role is the only new condition. */
static void take_role(enum mirror_role role)
{
    add_mirror();
    db_try(DEMOTE);
    if (role >= MIRROR_RECEIVING)
        db_try(RUN_STEP "'step':'begin'}");
    if (role == MIRROR_COMPLETE)
        db_try(RUN_STEP "'step':'commit','snapshot':'fedcba9876543210fedcba9876543210'}");
    remove_mirror();
}

static void demote(void)
{
    take_role(MIRROR_DEMOTED);
}

static void begin_round(void)
{
    take_role(MIRROR_RECEIVING);
}

static void end_round(void)
{
    take_role(MIRROR_COMPLETE);
}

static void promote(void)
{
    release_messages();
    db_try("POST /v1/mirrors/promote {'volumes':['db'],'force':true}");
    db_try(ALLOW_CLIENT); /* The forced demotion may have barred it. */
}

/* ---- rewrites, which cannot finish without the status of the blocks ---- */

static void stall_rewrites(void)
{
    drop("fe1 fe2 fe3", NULL, MSG_BLOCK_STATUS);
}

static void begin_rollback(void)
{
    stall_rewrites();
    if (!(db_conditions() & SECONDARY)) {
        db_try("POST " DB "/rollback {'snapshot':'old'}");
        return;
    }
    add_mirror();
    db_try("GET " DB "/snapshots");
    operator_set("base", snapshot_id_text(&mirror_newest_row(find_db()->snapshots)->ref.id).s);
    db_try(RUN_STEP "'step':'roll-back','snapshot':'$base'}");
}

static void cancel_rollback(void)
{
    db_try("DELETE " DB "/rollback");
}

static void begin_flatten(void)
{
    stall_rewrites();
    db_try("DELETE " DB "/snapshots/old");
    db_try("POST " DB "/flatten {}");
}

static void cancel_flatten(void)
{
    db_try("DELETE " DB "/flatten");
}

/* ---- clients ---- */

static void attach(void)
{
    db_try("POST " DB "/attachment {'host':'h2'}");
}

static void share(void)
{
    db_try("POST " DB "/attachment {'host':'h2','shared':true}");
}

static void detach(void)
{
    db_try("DELETE " DB "/attachment?host=h2");
}

/* Without DISC, a client with +single keeps the lock. */
static void lock(void)
{
    char export[2 * NAME_MAX_BYTES];
    snprintf(export, sizeof export, "%s+single", db_membership()->label.name);
    db_try("PATCH " DB " {'multi_writer':false}");
    if (!(db_conditions() & CONDITION(IS_READ_ONLY)) && try_client("fe1", export))
        write_bytes(0, BLOCK_SIZE);
    disconnect_client();
    pass_s(3);
}

static void end_lock(void)
{
    db_try("DELETE " DB "/attachment?force");
    db_try(ALLOW_CLIENT);
}

static void protect(void)
{
    db_try("PATCH " DB " {'read_only':true}");
}

static void unprotect(void)
{
    db_try("PATCH " DB " {'read_only':false}");
}

const struct condition_steps condition_steps[N_VOLUME_CONDITIONS] = {
    [IS_CREATING] = {begin_creation, release_messages, "is being created"},
    [IS_IN_TRASH] = {move_to_trash, undelete, "run `qbd volume undelete db`"},
    [IS_HIDDEN] = {hide, delete_clone, "stays only for its clones"},
    [IS_DELETED] = {destroy, destroy, "it was deleted; see"},
    [IS_RESTORING] = {make_draft, accept_draft, "repeat the restore"},
    [IS_MIRRORED] = {add_mirror, remove_mirror, "run `qbd mirror remove`"},
    [IS_DEMOTED] = {demote, promote, "run `qbd mirror promote`"},
    [IS_RECEIVING] = {begin_round, promote, "run `qbd mirror promote`"},
    [IS_COMPLETE] = {end_round, promote, "run `qbd mirror promote`"},
    [IS_ROLLING_BACK] = {begin_rollback, cancel_rollback, "is being rolled back"},
    [IS_FLATTENING] = {begin_flatten, cancel_flatten, "run `qbd volume flatten db --cancel`"},
    [IS_ATTACHED] = {attach, detach, "attached to h2; run `qbd detach db`"},
    [IS_SHARED] = {share, detach, "`qbd detach db --host h2 --force`"},
    [IS_LOCKED] = {lock, end_lock, "which has the writer's lock"},
    [IS_READ_ONLY] = {protect, unprotect, "run `qbd volume set db read-only off`"},
    [IS_DELETED_CLAIM] = {delete_claim, keep_claim, "its claim was deleted"},
};
