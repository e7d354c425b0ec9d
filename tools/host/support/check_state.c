/* SPDX-License-Identifier: Apache-2.0 */
/* Checks that this host can write its state, and shows the failed rehearsals that concern it. */
#include <errno.h>
#include <stdlib.h>
#include <unistd.h>

#include "base/daemon/write_check.h"
#include "base/tls/pki_dir.h"
#include "base/util/json.h"
#include "tools/host/support/checks.h"
#include "tools/host/support/subtask.h"

/* Prints the problems of the cluster's status that concern this host. Only the status knows whether
 * other hosts reach this one, and what the daemons' users may do. */
static int print_failed_rehearsals(const void *argument, struct why *why)
{
    static const char *const codes[] = {"path_broken", "state_unwritable", "renewal_fails",
                                        "address_changed", "manager_cannot_back_up"};
    const struct examination *e = argument;
    struct api_client api = {.book = e->cluster->book, .tls_dir = e->cluster->tls};
    json_auto_t *status = api_client_call(&api, "GET", "/v1/status", NULL, why);
    json_t *problems = json_object_get(status, "problems"), *p;
    size_t i;

    json_array_foreach(problems, i, p)
        for (size_t k = 0; k < ARRAY_LEN(codes); k++)
            if (strcmp(json_text_or(p, "code", ""), codes[k]) == 0 &&
                strcmp(json_text_or(p, "subject", ""), e->host.name) == 0)
                finding_add((struct topic){"rehearsal", e->host.name}, SEVERITY_WARNING,
                            json_text_or(p, "advice", ""), "%s", json_text_or(p, "message", ""));
    return 0;
}

void doctor_check_state(const struct examination *e, const char *subject)
{
    struct topic t = {"state", ""};
    struct subtask task;
    struct why why;

    int err = write_check(e->host.dir, &why);
    if (err)
        finding_add(t, SEVERITY_ERROR,
                    err == -EACCES && geteuid() ? "Run the command as root." : WRITE_CHECK_ADVICE,
                    "%s", why.text);
    else
        finding_ok(t, "%s is writable", e->host.dir);

    if (e->cluster->local)
        return;

    /* doctor_check_paths() reports the managers that do not answer, so a failure is ignored. */
    subtask_start(&task, print_failed_rehearsals, e);
    if (subtask_finish(&task, clock_now_ms() + 2 * (uint64_t)e->step_ms) == 0)
        dprintf(STDOUT_FILENO, "%s", task.output);
    free(task.output);
}
