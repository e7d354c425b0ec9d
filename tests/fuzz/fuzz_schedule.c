/* SPDX-License-Identifier: Apache-2.0 */
/* A JSON object as a schedule's record, as a request for a schedule, and as a request for a backup
 * job. An accepted schedule fits into its record, and no text of a job becomes an option. */
#include "manager/catalog/record.h"
#include "manager/jobs/backup_job.h"
#include "manager/schedule/schedule.h"
#include "tests/fuzz/fuzz.h"

#define NOW_S UINT64_C(1800000000)

static void check_schedule(const struct schedule *s)
{
    struct schedule_name name = schedule_new_name(s, s->due_s);
    json_t *described = schedule_describe(s, "db", NOW_S);
    MUST(schedule_owns(s, name.text) && described);
    MUST(s->due_s > NOW_S || schedule_next_due_s(s, NOW_S) > NOW_S);
    json_decref(schedule_follow_clock(s, NOW_S, 60));
    json_decref(described);
}

static void check_schedule_request(json_t *request, const struct why *error)
{
    uint8_t block[BLOCK_SIZE];
    struct schedule s;
    struct why why;
    json_t *record = schedule_configure(NULL, request, NOW_S, 1, &why);
    if (!record)
        return;
    json_object_set_new(record, "key", json_string("1/default"));
    json_put_text(record, "error", schedule_error(error).text);
    json_put_text(record, "backup_error", schedule_error(error).text);
    MUST(schedule_read(record, &s) && catalog_record_encode(record, block) == 0);
    check_schedule(&s);
    json_decref(record);
}

static void check_job_request(json_t *request)
{
    struct backup_command c;
    struct why why;
    if (backup_request_check(request, &why) < 0)
        return;
    backup_request_to_command(request, 0, &c);
    for (const char **word = c.launch.arguments; strcmp(*word, "--") != 0; word++)
        MUST(*word != c.launch.target && *word != json_text(request, "backup") && word[1]);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    json_t *o = json_loadb((const char *)data, size, 0, NULL);
    struct schedule s;
    struct why error = {""};
    for (size_t i = 0; size && i + 1 < sizeof error.text; i++)
        error.text[i] = (char)data[i % size];
    if (schedule_read(o, &s))
        check_schedule(&s);
    check_schedule_request(o, &error);
    check_job_request(o);
    json_decref(o);
    return 0;
}
