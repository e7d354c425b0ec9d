/* SPDX-License-Identifier: Apache-2.0 */
/* The command line of qbd pki. The cluster's certificate authority is in base/tls/pki.c. */
#include "base/tls/pki.h"

#include "base/util/parse.h"
#include "tools/lib/common/outcome.h"

#include <stdio.h>

#define DAYS_MAX 36500

static void take_subject(struct pki_request *r, char **words)
{
    if (words[0] && !(r->kind = pki_find_kind(words[0])))
        options_fail("unknown certificate type \"%s\"; expected manager, storage or client",
                     words[0]);
    if (!words[0] || !words[1])
        options_fail("specify a type and a name: issue manager|storage|client NAME");
    if (!parse_is_valid_name(words[1]))
        options_fail("'%s' is not a valid name; " NAME_RULE, words[1]);
    r->name = words[1];
}

int command_pki(int argc, char **argv)
{
    struct pki_request request = {0};
    const char *dir = "";
    uint32_t days = PKI_UNLIMITED_DAYS;
    struct why why;
    const struct option_row options[] = {
        {"pki", "DIR", "Use DIR as the certificate authority's directory (required)", .text = &dir,
         .letter = 'p'},
        {"host", "HOST",
         "Add a host name or IP address that clients connect to (for issue; repeatable)",
         .text = request.host, .count = &request.n_hosts, .count_max = PKI_HOSTS_MAX},
        {"days", "N",
         "Make the certificate valid for N days (default: more than 100 years). An issued "
         "certificate cannot outlast the authority",
         .u32 = &days, .min = 1, .max = DAYS_MAX},
        {0},
    };
    struct command_line line = {
        .options = options,
        .arguments = "init\nissue manager|storage|client NAME",
        .arguments_max = 3,
        .help = "Create a certificate authority, to replace that of a cluster or for qbd-nbdserver "
                "--tls-certificates. `issue` writes the credentials of NAME to DIR/NAME. A cluster "
                "does not accept them, because it has no record of their key. For its clients, use "
                "qbd client add."};

    char **words = options_parse(&line, argc, argv);
    request.days = (int)days;

    if (!words[0])
        options_fail("specify a command: init or issue");
    if (strcmp(words[0], "issue") == 0)
        take_subject(&request, words + 1);
    else if (strcmp(words[0], "init") != 0)
        options_fail("unknown command \"%s\"; expected init or issue", words[0]);
    else if (words[1])
        options_fail("init: unexpected argument '%s'", words[1]);
    if (!*dir)
        options_fail("specify the certificate authority's directory with --pki DIR");

    if (strcmp(words[0], "init") == 0) {
        outcome_if_interrupted("the certificate authority may have been created. It is safe to run "
                               "the same command again, which never replaces an authority");
        return command_end(argv[0], pki_init(dir, request.days, &why), &why);
    }

    outcome_if_interrupted("the keys and certificates of %s may not match now. Run the same "
                           "command again before you use them",
                           request.name);
    int err = pki_issue(dir, &request, &why);
    if (!err)
        printf("%s/%s\n", dir, request.name);
    return command_end(argv[0], err, &why);
}
