/* SPDX-License-Identifier: Apache-2.0 */
/* See s3_xml.h. A listing decides what a garbage collection deletes, so a doubtful page is refused.
 */
#include "tools/lib/transfer/s3_xml.h"

#include <expat.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>

#include "base/util/must.h"
#include "base/util/parse.h"
#include "base/util/text.h"

/* ---- elements ---- */

/* Gets the path of an element, such as "/Error/Code", and its text. Returns false to refuse it. */
typedef bool element_handler(void *user, const char *path, const char *text);

struct reader {
    XML_Parser parser;
    element_handler *handle;
    void *user;
    char path[256], text[S3_TEXT_BYTES];
    size_t text_len;
    bool is_refused; /* Expat may call some handlers even after it was stopped. */
};

static void refuse(struct reader *r)
{
    r->is_refused = true;
    XML_StopParser(r->parser, XML_FALSE);
}

static void on_start(void *user, const char *name, const char **attributes)
{
    struct reader *r = user;
    size_t len = strlen(r->path), room = sizeof r->path - len;
    if ((size_t)snprintf(r->path + len, room, "/%s", name) >= room)
        refuse(r);
    r->text_len = 0;
}

static void on_text(void *user, const char *text, int len)
{
    struct reader *r = user;
    if ((size_t)len >= sizeof r->text - r->text_len) {
        refuse(r);
        return;
    }
    memcpy(r->text + r->text_len, text, (size_t)len);
    r->text_len += (size_t)len;
}

static void on_end(void *user, const char *name)
{
    struct reader *r = user;
    if (r->is_refused)
        return;

    r->text[r->text_len] = '\0';
    r->text_len = 0;
    if (!r->handle(r->user, r->path, r->text))
        refuse(r);
    *strrchr(r->path, '/') = '\0';
}

/* S3 sends no DTD, and entities could expand without limit. */
static void on_doctype(void *user, const char *name, const char *system_id, const char *public_id,
                       int has_subset)
{
    refuse(user);
}

static bool read_elements(const struct blob *xml, element_handler *handle, void *user)
{
    struct reader r = {.parser = XML_ParserCreate(NULL), .handle = handle, .user = user};
    if (!r.parser)
        must_fail();

    XML_SetUserData(r.parser, &r);
    XML_SetElementHandler(r.parser, on_start, on_end);
    XML_SetCharacterDataHandler(r.parser, on_text);
    XML_SetStartDoctypeDeclHandler(r.parser, on_doctype);

    bool ok = xml->len > 0 && xml->len <= INT_MAX &&
              XML_Parse(r.parser, (const char *)xml->p, (int)xml->len, XML_TRUE) == XML_STATUS_OK;
    XML_ParserFree(r.parser);
    return ok && !r.is_refused;
}

/* ---- errors ---- */

static bool take_error(void *user, const char *path, const char *text)
{
    struct s3_error *e = user;
    if (strcmp(path, "/Error/Code") == 0)
        TEXT_SET(e->code, text);
    else if (strcmp(path, "/Error/Message") == 0)
        TEXT_SET(e->message, text);
    return true;
}

/* Unicode has control characters that a terminal would obey. */
static void keep_ascii(char *text)
{
    for (; *text; text++)
        if ((uint8_t)*text > '~')
            *text = '?';
}

struct s3_error s3_xml_error(const struct blob *xml)
{
    struct s3_error e = {0};
    read_elements(xml, take_error, &e);
    keep_ascii(e.code);
    keep_ascii(e.message);
    return e;
}

/* ---- listings ---- */

enum { HAS_KEY = 1, HAS_SIZE = 2, HAS_TIME = 4 };

struct page {
    const char *prefix;
    target_visit *visit;
    void *user;
    char key[S3_TEXT_BYTES];
    struct target_entry entry;
    unsigned fields;
    bool is_truncated;
    struct s3_page result;
};

static bool take_size(const char *text, uint64_t *ret)
{
    size_t n = strspn(text, "0123456789");
    *ret = strtoull(text, NULL, 10);
    return n > 0 && n < 20 && !text[n];
}

static bool take_entry(struct page *p)
{
    size_t len = strlen(p->prefix);
    if (p->fields != (HAS_KEY | HAS_SIZE | HAS_TIME) || strncmp(p->key, p->prefix, len) != 0)
        return false;

    p->result.n_keys++;
    TEXT_SET(p->result.last_key, p->key);

    p->entry.name = p->key + len;
    if (!strchr(p->entry.name, '/'))
        p->visit(p->user, &p->entry);

    p->fields = 0;
    p->entry = (struct target_entry){0};
    return true;
}

static bool take_listing(void *user, const char *path, const char *text)
{
    static const char top[] = "/ListBucketResult";
    struct page *p = user;
    if (strncmp(path, top, strlen(top)) != 0)
        return false;

    path += strlen(top);
    if (strcmp(path, "/IsTruncated") == 0) {
        p->is_truncated = strcmp(text, "true") == 0;
        p->result.is_last = strcmp(text, "false") == 0;
    } else if (strcmp(path, "/NextContinuationToken") == 0) {
        TEXT_SET(p->result.token, text);
    } else if (strcmp(path, "/NextMarker") == 0) {
        TEXT_SET(p->result.last_key, text);
    } else if (strcmp(path, "/Contents/Key") == 0) {
        p->fields |= HAS_KEY;
        TEXT_SET(p->key, text);
    } else if (strcmp(path, "/Contents/Size") == 0) {
        p->fields |= HAS_SIZE;
        return take_size(text, &p->entry.size_bytes);
    } else if (strcmp(path, "/Contents/LastModified") == 0) {
        p->fields |= HAS_TIME;
        return parse_time(text, &p->entry.modified_s) == 0;
    } else if (strcmp(path, "/Contents/StorageClass") == 0) {
        /* The class GLACIER_IR can be read at once. */
        p->entry.is_archived = strcmp(text, "GLACIER") == 0 || strcmp(text, "DEEP_ARCHIVE") == 0;
    } else if (strcmp(path, "/Contents") == 0) {
        return take_entry(p);
    }
    return true;
}

bool s3_xml_page(const struct blob *xml, const char *prefix, target_visit *visit, void *user,
                 struct s3_page *ret)
{
    struct page p = {.prefix = prefix, .visit = visit, .user = user};
    if (!read_elements(xml, take_listing, &p))
        return false;

    bool has_next_page = p.is_truncated && (p.result.last_key[0] || p.result.token[0]);
    if (!p.result.is_last && !has_next_page)
        return false;

    *ret = p.result;
    return true;
}
