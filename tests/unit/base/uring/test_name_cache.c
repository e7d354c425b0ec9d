/* SPDX-License-Identifier: Apache-2.0 */
/* The cache of host names, with a scripted name server. Each test uses a name of its own. */
#include "base/uring/name_cache.h"

#include <dlfcn.h>
#include <errno.h>
#include <netdb.h>
#include <stdatomic.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/util/json.h"
#include "tests/lib/test.h"

static _Atomic(const char *) answer; /* NULL: the name is not known. */
static atomic_bool is_silent;

int getaddrinfo(const char *restrict name, const char *restrict service,
                const struct addrinfo *restrict hints, struct addrinfo **restrict ret)
{
    int (*real)(const char *, const char *, const struct addrinfo *, struct addrinfo **) =
        dlsym(RTLD_NEXT, "getaddrinfo");
    while (is_silent)
        usleep(1000);

    const char *ip = answer;
    return ip ? real(ip, service, hints, ret) : EAI_NONAME;
}

static void expect_ip(const char *name, const char *ip)
{
    struct name_ips ips;
    assert_int_equal(name_cache_resolve(name, &ips), 0);
    assert_int_equal(ips.n, 1);
    assert_string_equal(ips.ip[0], ip);
}

/* The first call may only meet a lookup that has begun earlier. */
static void serve(const char *name, const char *ip)
{
    answer = ip;
    is_silent = false;
    name_cache_refresh(name);
    name_cache_refresh(name);
}

static void import(const char *text)
{
    json_auto_t *answers = json_loads(text, 0, NULL);
    assert_non_null(answers);
    name_cache_import(answers);
}

TEST(a_late_answer_delays_nothing_and_is_still_followed)
{
    serve("late", "192.0.2.1");
    is_silent = true;
    answer = "192.0.2.2";
    expect_ip("late", "192.0.2.1");
    expect_ip("late", "192.0.2.1");

    is_silent = false;
    name_cache_refresh("late");
    answer = NULL;
    expect_ip("late", "192.0.2.2");
}

TEST(a_denial_does_not_replace_an_answer)
{
    struct name_ips ips;
    serve("denied", NULL);
    assert_int_equal(name_cache_resolve("denied", &ips), -ENXIO);

    serve("denied", "2001:db8::1");
    serve("denied", NULL);
    assert_int_equal(name_cache_resolve("denied", &ips), 0);
    assert_true(ips.is_saved);
    assert_string_equal(ips.ip[0], "2001:db8::1");
}

TEST(an_address_needs_no_lookup)
{
    is_silent = true;
    expect_ip("192.0.2.9", "192.0.2.9");
    expect_ip("fe80::1%eth0", "fe80::1%eth0");
    is_silent = false;

    json_auto_t *saved = name_cache_export();
    assert_null(json_object_get(saved, "192.0.2.9"));
}

TEST(the_newest_valid_file_wins_until_the_name_server_answers)
{
    serve("filed", NULL);
    import("{\"filed\": {\"ips\": [\"192.0.2.2\"], \"since\": 9000000000}}");
    import("{\"filed\": {\"ips\": [\"192.0.2.1\"], \"since\": 1}}");
    import("{\"filed\": {\"ips\": [\"other.name\", 7], \"since\": 9000000009}, \"x\": 1}");
    import("[1]");
    expect_ip("filed", "192.0.2.2");

    serve("filed", "192.0.2.3");
    json_auto_t *saved = name_cache_export();
    assert_true(
        json_has_text(json_object_get(json_object_get(saved, "filed"), "ips"), "192.0.2.3"));
    assert_true(json_count(json_object_get(saved, "filed"), "since") > 9000000000);
}

TEST(a_child_process_does_not_wait_for_the_lookup_of_its_parent)
{
    int status;
    serve("forked", "192.0.2.1");
    is_silent = true;
    expect_ip("forked", "192.0.2.1");

    pid_t child = fork();
    if (child == 0) {
        alarm(60);
        serve("forked", "192.0.2.2");
        _exit(0);
    }
    assert_int_equal(waitpid(child, &status, 0), child);
    assert_int_equal(status, 0);
    serve("forked", NULL);
}
