/* SPDX-License-Identifier: Apache-2.0 */
/* One cell: the command succeeds, or it is refused promptly and changes nothing. Both outcomes are
 * checked during the failure and after its end. All times are virtual. */
#include <stdio.h>
#include <stdlib.h>

#include "tests/failures/table.h"

#define PROMPT_S 5u     /* A simulated manager gives a request up after 8 s. */
#define PATIENCE_S 120u /* The planner may avoid a disk for 60 s after it was full. */
#define LATER_S 35u     /* A holder gives a command up after 30 s. */

struct cell cell;
static json_t *state_before;
static const char *stage = "before the command";

void cell_fail(const char *format, ...)
{
    va_list args;
    va_start(args, format);
    printf("%s, ", stage);
    vprintf(format, args);
    va_end(args);
    printf("\n");
    exit(1);
}

void cell_tell(const char *format, ...)
{
    if (!getenv("QBD_RIG_LOG"))
        return;
    va_list args;
    va_start(args, format);
    printf("%9.3f table: ", (double)sim_now(cluster->world) / 1e9);
    vprintf(format, args);
    va_end(args);
    printf("\n");
}

static void await_probe(struct probe p)
{
    for (unsigned s = 0; p.path && !probe_holds(p); s++, pass_s(1))
        if (s == PATIENCE_S)
            cell_fail("%s does not show %s", p.path, p.text);
}

/* ---- before the command ---- */

static const char *create(const char *name, uint64_t size_bytes, unsigned n_copies, bool is_coded)
{
    char replicas[24];
    snprintf(replicas, sizeof replicas, "'replicas':%u", n_copies);
    return json_text_or(ask("POST /v1/volumes {'name':'%s','size_bytes':%llu,%s}", name,
                            (unsigned long long)size_bytes,
                            is_coded ? "'erasure':'2+1'" : replicas),
                        "id", "");
}

/* Lets the next volume have its copies on d2, d1 and d3, in this order. */
static void offer_disks(unsigned n)
{
    ask("PATCH /v1/disks/d1 {'class':'%s'}", n >= 2 ? "ssd" : "witness");
    ask("PATCH /v1/disks/d3 {'class':'%s'}", n >= 3 ? "ssd" : "witness");
}

void cell_build_layout(void)
{
    const struct volume_layout *l = cell.layout;
    const char *first = l->is_clone ? "origin" : "db";
    operator_start();
    /* Its class keeps the filler on d2 when that is full. */
    operator_must("PATCH /v1/disks/d2 {'class':'nvme'}");
    operator_must(
        "POST /v1/volumes {'name':'filler','size_bytes':8388608,'replicas':1,'class':'nvme'}");
    operator_set("filler", operator_expand("$id"));
    offer_disks(l->n_copies);
    operator_set("db", create(first, DB_MIB * SIM_MIB, l->n_copies, l->is_coded));
    offer_disks(l->has_witness_host ? 2 : 3);
    create("neighbor", DB_MIB * SIM_MIB, l->has_witness_host ? 2 : 3, false);
    data_write_old(first);
    if (l->is_clone) {
        operator_must("POST /v1/volumes/$db/snapshots {'name':'base'}");
        operator_must(
            "POST /v1/volumes {'name':'db','from':{'volume_id':'$db','snapshot':'base'}}");
        operator_set("db", operator_expand("$id"));
    }
    /* The client stands for an attachment, which permits a shrink and leaves no lock behind. */
    operator_must("PATCH /v1/volumes/$db {'multi_writer':true}");
    operator_must("POST /v1/volumes/$db/snapshots {'name':'old'}");
    disconnect_client();
    pass_s(15); /* fe1 releases the volumes, so that fe2 becomes the holder. */
    data_write_present();
    pass_s(5);
    expect_healthy();
    await_probe((struct probe){"/v1/volumes/$db", "'holder':'fe2'"});
}

void cell_prepare(void)
{
    const struct command *c = cell.command;
    if (c->closes_db)
        disconnect_client();
    if (c->prepare)
        c->prepare();
    for (size_t i = 0; i < ARRAY_LEN(c->before) && c->before[i]; i++, pass_s(1))
        operator_must(c->before[i]);
    state_before = operator_read_state();
}

void cell_begin_failure(void)
{
    if (cell.failure->interrupts)
        return;
    cell_tell("the failure begins");
    cell.failure->begin();
    for (unsigned s = 0; !cell.failure->is_present(); s++, pass_s(1))
        if (s == PATIENCE_S)
            cell_fail("the failure does not appear");
}

/* ---- the command ---- */

static void require_failure(void)
{
    if (!cell.failure->is_present())
        cell_fail("the failure is not present");
}

static bool has_code(const json_t *reply, const char *code)
{
    return strcmp(reply_error(reply, "code"), code) == 0;
}

static void send_command(void)
{
    const struct command *c = cell.command;
    bool interrupts = cell.failure->interrupts;
    if (!interrupts)
        require_failure();
    if (c->cancels)
        operator_try(c->cancels, NULL);
    if (interrupts) {
        operator_try(c->request, cell.failure->begin);
        require_failure();
    }
    /* After an interruption, the operator repeats the command, whose reply may have been lost. */
    uint64_t began_ns = sim_now(cluster->world);
    json_t *reply = operator_try(c->request, NULL);
    uint64_t took_ns = sim_now(cluster->world) - began_ns;
    const char *message = reply_error(reply, "message");
    /* EXEMPT(waiting_and_retrying) */
    bool was_done = interrupts && !has_code(reply, "outcome_unknown") && probe_holds(c->effect) &&
                    (!c->may_be_in_effect || has_code(reply, "login_required"));
    if (cell.wait_text && !strstr(json_dumps(reply, 0), cell.wait_text))
        cell_fail("the reply does not say why the command waits");
    if (!cell.refusal && (!*message || was_done))
        return;
    if (!*message)
        cell_fail("the command succeeds; remove the cell from its refusal in table.c");
    if (!cell.refusal || !strstr(message, cell.refusal->message) ||
        has_code(reply, "outcome_unknown"))
        cell_fail("the command fails: %s", message);
    if (took_ns > PROMPT_S * NS_PER_S)
        cell_fail("the refusal takes more than %u s: %s", PROMPT_S, message);
}

/* ---- after the command ---- */

static void check_data(enum access access)
{
    const struct command unchanged = {.removes_db = cell.command->closes_db};
    const struct command *c = cell.refusal ? &unchanged : cell.command;
    if (!c->removes_db)
        data_check("db", c->contents, c->size_mib ? c->size_mib : DB_MIB,
                   c->makes_read_only ? ONLY_READS : access);
    if (c->new_export)
        data_check(operator_expand(c->new_export), c->new_contents, DB_MIB,
                   strchr(c->new_export, '@') ? ONLY_READS : access);
}

static void check_no_effect(void)
{
    if (!cell.command->may_be_in_effect && probe_holds(cell.command->effect))
        cell_fail("the effect is there without a successful command");
}

static void check_unchanged(void)
{
    json_t *state = operator_read_state();
    check_no_effect();
    if (!json_equal(state, state_before))
        cell_fail("the state has changed from %s to %s", json_dumps(state_before, 0),
                  json_dumps(state, 0));
}

void cell_run(void)
{
    const struct command *c = cell.command;
    const struct failure *f = cell.failure;
    /* A single copy stops with its disk. New data needs room on two disks, or on the only one.
     * EXEMPT(single_copy), EXEMPT(full_disk) */
    bool serves = cell.layout->n_copies > 1 || !f->stops_d2;
    bool writes = serves && (cell.layout->n_copies > 2 || !f->fills_d2);
    if (c->needs_no_client)
        disconnect_client();
    if (f->before_command)
        f->before_command();
    check_no_effect();

    stage = "during the failure";
    send_command();
    if (cell.refusal)
        check_no_effect();
    else if (!cell.wait_text)
        await_probe(c->effect);
    if (serves)
        check_data(writes ? WRITES : READS);

    stage = "after the failure";
    cell_tell("the failure ends");
    f->end();
    if (cell.refusal) {
        pass_s(LATER_S);
        check_unchanged();
    } else {
        await_probe(c->result);
    }
    /* EXEMPT(single_copy) */
    if (cell.layout->n_copies > 1 || !f->damages_d2) {
        await_probe((struct probe){"/v1/volumes", "!'unavailable'"});
        await_probe((struct probe){"/v1/volumes", "!'degraded'"});
    }
    if (!cell.refusal && !c->is_forgotten)
        await_probe(c->effect);
    check_data(writes ? WRITES_AGAIN : WRITES);
}
