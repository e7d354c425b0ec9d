/* SPDX-License-Identifier: Apache-2.0 */
/* The properties of a volume, such as its number of replicas or its IOPS limit.
 *
 * One table describes them for the qbd command, the API, the CSI driver and the web page.
 * docs/internals/architecture.md#add-a-property-of-a-volume says how to add one. A value is JSON,
 * as in a request of the API. */
#ifndef QBD_BASE_API_PROPERTY_H
#define QBD_BASE_API_PROPERTY_H

#include "base/proto/membership.h"
#include "base/util/json.h"

#define PROPERTIES_MAX 32u
#define PROPERTY_CHOICES_MAX 4u

enum property_type {
    PROPERTY_SWITCH, /* A boolean. Users write on or off. */
    PROPERTY_NUMBER,
    PROPERTY_SIZE, /* A number of bytes. Users may add a unit. */
    PROPERTY_TEXT,
    PROPERTY_CLIENTS, /* An array. Only the manager can check its elements. */
};

enum property_trait {
    /* POST /v1/volumes takes it, and it is an option of qbd volume create and import. */
    PROPERTY_AT_CREATION = 1 << 0,
    PROPERTY_AT_CLONE = 1 << 1, /* It is an option of qbd volume clone too. */
    /* PATCH /v1/volumes/ID takes it. */
    PROPERTY_CHANGES = 1 << 2,
    PROPERTY_IN_STORAGE_CLASS = 1 << 3, /* It is a parameter of the CSI driver. */
    PROPERTY_IN_PAGE = 1 << 4,          /* The page's dialog Properties has it. */

    /* It is an option of qbd backup restore or qbd mirror add. These need own code to apply it. */
    PROPERTY_AT_RESTORE = 1 << 5,
    PROPERTY_AT_MIRROR = 1 << 6,

    /* It decides where or in which format the data is stored. */
    PROPERTY_OF_LAYOUT = 1 << 7,
    /* It limits an amount per second. Users write none for the value 0, which means no limit. */
    PROPERTY_RATE_LIMIT = 1 << 8,

    /* These two apply only if the row has a place in the label. */
    PROPERTY_INHERITED = 1 << 9, /* A clone begins with the value of its origin. */
    PROPERTY_DETAIL = 1 << 10,   /* Only a detailed description of a volume has it. */

    PROPERTY_OF_CLAIM = 1 << 11, /* The CSI driver keeps it up to date. */
};

struct property {
    const char *name;   /* For users: the option, the key of qbd volume set, and the parameter. */
    const char *member; /* In the API. */
    enum property_type type;
    unsigned traits; /* enum property_trait */

    /* A message says "the NOUN must be RULE". A switch needs no rule. The page names its field
     * after the noun. */
    const char *noun, *rule;
    /* A number is one of the `choices` if there are any. Otherwise it is a multiple of `unit`,
     * from `least` to `most`. */
    uint32_t choices[PROPERTY_CHOICES_MAX];
    uint64_t least, most, unit;
    bool (*is_valid_text)(const char *text);

    /* Its place in the label is one of these two. With neither, the manager has own code for it. */
    uint8_t label_flag;  /* enum label_flag */
    size_t label_offset; /* Of a uint32_t, which counts in `unit`. */

    const char *option_value, *option_help; /* For --help, if it is an option. */
    const char *key_help; /* For qbd volume set --help, which lists only the rows that have it. */
    const char *heading;  /* qbd volume show adds a line for each row that has it. */
};

/* A row without a name ends the table. */
extern const struct property property_table[];
#define for_each_property(p) for (const struct property *p = property_table; p->name; p++)

/* Returns NULL if no property has this name. */
const struct property *property_find(const char *name);
/* Returns the names of the selected rows as "a, b or c". The caller owns the string. */
json_t *property_list_names(bool (*is_selected)(const struct property *p));

/* Returns the value for a user's text, or NULL if the text has the wrong form or is none of the
 * choices. The caller owns the value, and property_accepts() may still refuse it. */
json_t *property_parse(const struct property *p, const char *text);
/* Returns true if the value has the right type and follows the rule. */
bool property_accepts(const struct property *p, const json_t *value);

struct property_rule {
    char s[256];
};
/* These return what property_parse() and property_accepts() expect, for a message. */
struct property_rule property_text_rule(const struct property *p);
const char *property_value_rule(const struct property *p);

/* The following functions concern only the rows that have a place in the label. */

/* Stores the values that a request has. property_accepts() has checked them. */
void property_store_all(const json_t *request, struct label *label);
void property_inherit_all(const struct label *origin, struct label *clone);
/* Adds the values to the description of a volume. */
void property_describe_all(const struct label *label, bool is_detailed, json_t *volume);

#endif
