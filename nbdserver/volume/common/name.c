/* SPDX-License-Identifier: Apache-2.0 */
/* Parses and formats export names: see name.h. Parsing a formatted name restores it exactly. */
#include "nbdserver/volume/common/name.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/proto/table.h"
#include "base/util/parse.h"

static const char hex_digits[] = "0123456789abcdefABCDEF";

static bool take_number(const char *hex, uint64_t *ret)
{
    size_t len = strspn(hex, hex_digits);
    if (len == 0 || len > 16 || hex[len])
        return false;
    *ret = strtoull(hex, NULL, 16);
    return true;
}

static bool take_id(const char *decimal, uint64_t *ret)
{
    size_t len = strspn(decimal, "0123456789");
    *ret = len <= 19 && !decimal[len] ? strtoull(decimal, NULL, 10) : 0;
    return *ret != 0;
}

static bool take_seconds(const char *decimal, uint32_t *ret)
{
    uint64_t seconds;
    if (!take_id(decimal, &seconds) || seconds > UINT32_MAX)
        return false;
    *ret = (uint32_t)seconds;
    return true;
}

/* Decodes hexadecimal text into `text`, which must still be empty. It refuses control characters,
 * because the text appears in messages. */
static bool take_text(const char *hex, char *text, size_t cap)
{
    size_t len = strspn(hex, hex_digits);
    if (hex[len] || len % 2 != 0 || len / 2 >= cap || text[0])
        return false;

    for (size_t i = 0; i < len / 2; i++) {
        unsigned long byte = strtoul((char[]){hex[2 * i], hex[2 * i + 1], 0}, NULL, 16);
        if (byte < ' ' || byte == 0x7f)
            return false;
        text[i] = (char)byte;
    }
    return true;
}

static bool set_once(bool *flag)
{
    bool was_set = *flag;
    *flag = true;
    return !was_set;
}

/* Takes an option without a value. Returns false if it is unknown, repeated or not allowed here. */
static bool take_flag(struct export_name *n, const char *key)
{
    if (strcmp(key, "ro") == 0)
        return set_once(&n->read_only);
    if (strcmp(key, "holder") == 0)
        return set_once(&n->holder);
    if (strcmp(key, "single") == 0)
        return set_once(&n->single);
    if (strcmp(key, "device") == 0)
        return set_once(&n->device);
    if (strcmp(key, "relay") == 0)
        return set_once(&n->relay);
    if (strcmp(key, "standby") == 0)
        return set_once(&n->relay) && set_once(&n->standby);

    /* Only another front end may give these options, after +relay or +standby. */
    if (n->relay && strcmp(key, "watch") == 0)
        return set_once(&n->watcher);
    if (n->relay && strcmp(key, "local") == 0)
        return set_once(&n->local);
    if (n->standby && strcmp(key, "candidate") == 0)
        return set_once(&n->candidate);
    if (n->standby && strcmp(key, "written") == 0)
        return set_once(&n->has_written);
    return n->standby && strcmp(key, "operator") == 0 && set_once(&n->client.is_operator);
}

/* Takes an option with a value. Returns false if it is unknown, malformed, repeated or not allowed
 * here. */
static bool take_value(struct export_name *n, const char *key, const char *value)
{
    struct client_identity *c = &n->client;
    if (strcmp(key, "token") == 0)
        return set_once(&n->has_token) && take_number(value, &n->token);
    if (strcmp(key, "id") == 0)
        return n->group == 0 && take_id(value, &n->group);
    if (strcmp(key, "snapshot") == 0)
        return uuid_is_zero(&n->snapshot_id) && snapshot_id_parse(value, &n->snapshot_id);
    if (strcmp(key, "mark") == 0)
        return n->mark == 0 && take_number(value, &n->mark) && n->mark != 0;
    if (strcmp(key, "fail-after") == 0)
        return n->fail_after_s == 0 && take_seconds(value, &n->fail_after_s);

    /* The remaining options must follow +relay or +standby. */
    if (!n->relay)
        return false;
    if (strcmp(key, "bound") == 0)
        return set_once(&n->is_bound) && take_number(value, &n->bound_token);
    if (strcmp(key, "session") == 0)
        return n->ticket.session == 0 && take_number(value, &n->ticket.session);
    if (strcmp(key, "serial") == 0)
        return n->ticket.serial == 0 && take_number(value, &n->ticket.serial);
    if (n->watcher && strcmp(key, "offer") == 0)
        return n->offer == 0 && take_number(value, &n->offer);

    /* Only a standby may describe its client. C9: the holder does not believe a client host. */
    if (!n->standby)
        return false;
    if (strcmp(key, "lock") == 0)
        return n->lock_serial == 0 && take_number(value, &n->lock_serial);
    if (strcmp(key, "via") == 0)
        return take_text(value, n->via, sizeof n->via);
    if (strcmp(key, "host") == 0)
        return take_text(value, c->host, sizeof c->host);
    if (strcmp(key, "psk") == 0)
        return take_text(value, c->psk, sizeof c->psk);
    return strcmp(key, "from") == 0 && take_text(value, c->address, sizeof c->address);
}

const char *export_name_parse(const uint8_t *text, size_t len, struct export_name *ret)
{
    static const char bad_name[] = "no such export: the name is not valid; " NAME_RULE;
    char copy[EXPORT_NAME_MAX_BYTES], *options = copy;
    struct export_name n;
    if (len >= sizeof copy || memchr(text, 0, len))
        return bad_name;

    memset(&n, 0, sizeof n);
    memcpy(copy, text, len);
    copy[len] = '\0';

    /* The text before the first option is VOLUME or VOLUME@SNAPSHOT. */
    char *snapshot = strsep(&options, "+"), *volume = strsep(&snapshot, "@");
    if ((volume[0] && !parse_is_valid_name(volume)) || (snapshot && !parse_is_valid_name(snapshot)))
        return bad_name;
    memcpy(n.volume, volume, strlen(volume));
    if (snapshot)
        memcpy(n.snapshot, snapshot, strlen(snapshot));

    while (options) {
        char *value = strsep(&options, "+"), *key = strsep(&value, "=");
        if (!(value ? take_value(&n, key, value) : take_flag(&n, key)))
            return "no such export: an option is unknown, malformed or repeated; the options are "
                   "+ro, +single, +holder, +id=ID, +snapshot=ID, +token=HEX and "
                   "+fail-after=SECONDS";
    }

    if (n.standby && export_name_has_snapshot(&n))
        return "no such export: a snapshot has no holder, so +standby does not apply";

    memcpy(ret, &n, sizeof n);
    return NULL;
}

static char *put_text(char *at, const char *key, const char *text)
{
    if (text[0])
        at = stpcpy(at, key);
    for (; *text; text++)
        at += snprintf(at, 3, "%02x", (unsigned char)*text);
    return at;
}

static char *put_number(char *at, const char *key, uint64_t number)
{
    at = stpcpy(at, key);
    return at + snprintf(at, 17, "%" PRIx64, number);
}

static_assert(4 * NAME_MAX_BYTES + 2 * sizeof(struct client_identity) + 396 < EXPORT_NAME_MAX_BYTES,
              "the names, the client's texts, and all keys and numbers fit");

void export_name_format(const struct export_name *n, char text[EXPORT_NAME_MAX_BYTES])
{
    char *at = stpcpy(text, n->volume);
    if (n->snapshot[0])
        at = stpcpy(stpcpy(at, "@"), n->snapshot);

    at = stpcpy(at, n->read_only ? "+ro" : "");
    at = stpcpy(at, n->holder ? "+holder" : "");
    if (n->has_token)
        at = put_number(at, "+token=", n->token);
    if (n->group != 0)
        at += snprintf(at, 25, "+id=%" PRIu64, n->group);
    if (!uuid_is_zero(&n->snapshot_id))
        at = stpcpy(stpcpy(at, "+snapshot="), snapshot_id_text(&n->snapshot_id).s);
    at = stpcpy(at, n->single ? "+single" : "");
    at = stpcpy(at, n->device ? "+device" : "");
    if (n->mark != 0)
        at = put_number(at, "+mark=", n->mark);
    if (n->fail_after_s != 0)
        at += snprintf(at, 23, "+fail-after=%" PRIu32, n->fail_after_s);

    /* The parser accepts the remaining options only after +relay or +standby. */
    if (!n->relay)
        return;
    at = stpcpy(at, n->standby ? "+standby" : "+relay");
    at = stpcpy(at, n->watcher ? "+watch" : "");
    at = stpcpy(at, n->local ? "+local" : "");
    if (n->offer != 0)
        at = put_number(at, "+offer=", n->offer);
    if (n->is_bound)
        at = put_number(at, "+bound=", n->bound_token);
    if (n->ticket.session != 0)
        at = put_number(at, "+session=", n->ticket.session);
    if (n->ticket.serial != 0)
        at = put_number(at, "+serial=", n->ticket.serial);

    if (!n->standby)
        return;
    at = stpcpy(at, n->candidate ? "+candidate" : "");
    at = stpcpy(at, n->client.is_operator ? "+operator" : "");
    if (n->lock_serial != 0)
        at = put_number(at, "+lock=", n->lock_serial);
    at = stpcpy(at, n->has_written ? "+written" : "");
    at = put_text(at, "+via=", n->via);
    at = put_text(at, "+host=", n->client.host);
    at = put_text(at, "+psk=", n->client.psk);
    put_text(at, "+from=", n->client.address);
}
