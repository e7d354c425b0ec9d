/* SPDX-License-Identifier: Apache-2.0 */
/* Parses the command line of every command and daemon. A table gives each option's name, type,
 * range and destination, and argp makes --help from it. For example:
 *
 *     {"threads", "N", "Use N threads", .u32 = &threads, .min = 1, .max = 64},
 *
 * A wrong command line prints one line and ends the process, so no function returns an error. */
#ifndef QBD_BASE_PROCESS_OPTIONS_H
#define QBD_BASE_PROCESS_OPTIONS_H

#include "base/util/types.h"

/* A row of a table, which ends with a zeroed row. Each destination that is not NULL receives the
 * value, and demands its type. The destinations of an absent option keep their contents. */
struct option_row {
    const char *name;  /* Without "--". */
    const char *value; /* The word for the value in --help, or NULL if the option takes none. */
    const char *help;  /* NULL hides the option. */
    char letter;       /* The short form, or 0. */
    int group;         /* --help sorts by group, and then by name. 0 continues the last group. */

    bool *flag;              /* It is set if the option is given. */
    unsigned bit;            /* It is added to command_line.given. */
    const char **text;       /* It points into argv, or is "" if the option takes no value. */
    const char **valid_name; /* A text that follows NAME_RULE. */
    struct uuid *uuid;
    void (*take)(const char *text); /* Parses a value of any other type. */

    const char *choices; /* The permitted words, such as "on|off". */
    unsigned *choice;    /* The position of the word, from 0. */

    uint32_t *u32;
    uint64_t *u64;
    uint64_t *size_bytes;  /* Such as "64M". */
    uint64_t *duration_ns; /* Such as "30s". */
    double *real;          /* A number above 0, which may have a fraction. */
    uint64_t min, max;     /* In the destination's unit. A `max` of 0 is the limit of the type. */
    uint64_t multiple;     /* The value must be a multiple of it, unless it is 0. */
    const char *bare_unit; /* If it is set, a number without a unit has this one, such as "ms". */

    unsigned *count;    /* Counts how often the option is given. */
    unsigned count_max; /* If it is not 0, `text` and `uuid` are arrays that *count indexes. */
};

#define OPTIONS_ANY_ARGUMENTS UINT32_MAX

struct command_line {
    const struct option_row *options;   /* May be NULL. */
    const struct option_row *shared[3]; /* Tables that other commands have too, or NULL. */
    const char *arguments;              /* Their description for --help, or NULL. */
    uint32_t arguments_max;
    const char *help; /* The text after a '\v' follows the list of options. */
    unsigned *given;  /* Receives the `bit` of each given option. May be NULL. */
};

/* The exit status for a wrong command line: 2, unless a command changes it before it parses. */
extern int options_exit_status;

/* Returns the arguments that are not options. They are the end of argv, so NULL follows them.
 * argv[0] is the name for messages. */
char **options_parse(const struct command_line *line, int argc, char **argv);
/* Reports a wrong command line. Call it during or after options_parse(). */
_Noreturn void options_fail(const char *fmt, ...) PRINTF_LIKE(1, 2);
/* Parses the value of the option `name`, for a range that no table can give. */
uint64_t options_number(const char *name, const char *text, uint64_t min, uint64_t max);

#endif
