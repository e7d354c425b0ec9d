/* SPDX-License-Identifier: Apache-2.0 */
/* See page.h. */
#include "manager/http/page.h"

#include <netinet/in.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#include "base/api/property.h"
#include "base/daemon/node_dir.h"
#include "base/io/error.h"
#include "base/uring/uring.h"
#include "base/util/json.h"
#include "base/util/must.h"

#define PORT_FILE "page.json"
#define LOOPBACK "127.0.0.1"

/* The build generates page_files.h. It has a line PAGE_FILE(NAME, PATH, TYPE, SOURCE) for each
 * file. */
#define PAGE_FILE(name, path, type, source)                                                   \
    __asm__(".pushsection .rodata\n" #name "_start: .incbin \"" source "\"\n" #name "_end:\n" \
            ".popsection");                                                                   \
    extern const char name##_start[] __attribute__((visibility("hidden"))),                   \
        name##_end[] __attribute__((visibility("hidden")));
#include <page_files.h>
#undef PAGE_FILE

static const struct page_file files[] = {
#define PAGE_FILE(name, path, type, source) {path, type, name##_start, name##_end},
#include <page_files.h>
};

/* The page reads the table of base/api/property.c from this module. */
static struct page_file property_module = {.path = "/assets/property_table.js",
                                           .type = "text/javascript; charset=utf-8"};

static json_t *describe_property(const struct property *p)
{
    static const char *const types[] = {[PROPERTY_SWITCH] = "switch",
                                        [PROPERTY_NUMBER] = "number",
                                        [PROPERTY_SIZE] = "size",
                                        [PROPERTY_TEXT] = "text",
                                        [PROPERTY_CLIENTS] = "clients"};
    json_t *choices = json_array();
    for (size_t i = 0; i < PROPERTY_CHOICES_MAX && p->choices[i]; i++)
        json_array_append_new(choices, json_integer(p->choices[i]));

    return json_pack("{ss ss ss ss? so sb}", "member", p->member, "type", types[p->type], "noun",
                     p->noun, "heading", p->heading, "choices", choices, "isRateLimit",
                     (p->traits & PROPERTY_RATE_LIMIT) != 0);
}

static void generate_property_module(void)
{
    json_auto_t *rows = json_array();
    for_each_property(p)
        if (p->traits & PROPERTY_IN_PAGE)
            json_array_append_new(rows, describe_property(p));

    char *table = json_dumps(rows, JSON_COMPACT), *text;
    int length = table ? asprintf(&text, "export default %s;\n", table) : -1;
    if (length < 0)
        must_fail();
    free(table);

    property_module.start = text; /* It lives as long as the process. */
    property_module.end = text + length;
}

const struct page_file *page_find(const char *path)
{
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    if (strcmp(path, property_module.path) == 0) {
        pthread_once(&once, generate_property_module);
        return &property_module;
    }

    for (size_t i = 0; i < ARRAY_LEN(files); i++)
        if (strcmp(files[i].path, path) == 0)
            return &files[i];
    return NULL;
}

/* Returns 0 if no port is noted. */
static uint16_t noted_port(const char *state_dir)
{
    struct why ignored;
    json_t *note;
    if (node_json_load(state_dir, PORT_FILE, &note, &ignored) < 0)
        return 0;
    uint16_t port = (uint16_t)json_number_or(note, "port", 0);
    json_decref(note);
    return port;
}

static int listen_on(uint16_t port)
{
    char address[ADDRESS_MAX_BYTES];
    snprintf(address, sizeof address, LOOPBACK ":%u", port);
    return uring_listen_socket(address);
}

int page_listen(const char *state_dir, char ret_url[PAGE_URL_BYTES], struct why *why)
{
    struct sockaddr_in bound = {0};
    socklen_t len = sizeof bound;

    uint16_t noted = noted_port(state_dir);
    int fd = listen_on(noted);

    /* If the noted port is taken, the kernel chooses another one. */
    if (fd < 0 && noted)
        fd = listen_on(0);
    if (fd < 0)
        return why_set(why, "cannot listen on " LOOPBACK ": %s", error_text_listen(fd));

    int err = getsockname(fd, (struct sockaddr *)&bound, &len) < 0
                  ? why_set(why, "cannot find the port of a socket: %s", strerror(errno))
                  : 0;
    uint16_t port = ntohs(bound.sin_port);
    if (!err && port != noted) {
        json_t *note = json_pack("{si}", "port", port);
        err = node_json_save(state_dir, PORT_FILE, note, why);
        json_decref(note);
    }
    if (err) {
        close(fd);
        return -1;
    }

    snprintf(ret_url, PAGE_URL_BYTES, "http://" LOOPBACK ":%u/", port);
    return fd;
}
