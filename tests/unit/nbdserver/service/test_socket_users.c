/* SPDX-License-Identifier: Apache-2.0 */
/* The processes behind an attachment's socket (docs/internals/attach.md#processes). */
#include "tests/lib/nbdserver/fronts.h"

#include "nbdserver/service/sockets.h"

enum { GUEST = 1, SECOND, THIRD, PIDS };

static struct {
    uint64_t serial[PIDS];
    bool has_exited[PIDS], hides_pids;
    int caller, store_error;
    uint64_t mark; /* That of its only device, or 0. */
    struct socket_user file[8];
} kernel;

static struct client a, b, c;
static struct harness attached;
static struct export_name name;
static struct socket_users *users;
static struct attachment_socket *sock;
static bool is_exclusive;
static unsigned at; /* The front end with the socket. Front end 0 is the first holder. */

static struct process_id identify(struct socket_users_io *io, const struct conn *conn)
{
    return (struct process_id){kernel.serial[kernel.caller], kernel.hides_pids ? 0 : kernel.caller};
}

static bool has_exited(struct socket_users_io *io, struct process_id process)
{
    return kernel.has_exited[process.pid];
}

static bool has_device(struct socket_users_io *io, uint64_t mark)
{
    return kernel.mark == mark;
}

static int store(struct socket_users_io *io, uint32_t index, const struct socket_user *row)
{
    assert_true(index < ARRAY_LEN(kernel.file));
    if (!kernel.store_error)
        kernel.file[index] = *row;
    return kernel.store_error;
}

static struct socket_users_io io = {identify, has_exited, has_device, store};

/* The socket and the table end as in a crash, which stores nothing more. */
static void crash_socket(void)
{
    kernel.store_error = -EIO;
    attachment_socket_close(sock);
    run_s(1);
    socket_users_free(users);
    kernel.store_error = 0;
}

static void open_socket(void)
{
    users = socket_users_new(&io, kernel.file, ARRAY_LEN(kernel.file));
    socket_users_prune(users);
    assert_int_equal(attachment_socket_open(&front[at].service, attached.address, &name, &sock), 0);
    attachment_socket_guard(sock, users, is_exclusive);
}

static void restart_socket(void)
{
    crash_socket();
    open_socket();
}

static void change_token(void)
{
    unsigned holder = holds(1);
    assert_int_equal(command(holder, COMMAND_OPEN, 0, rig->members), 0);
    struct membership m = reply.membership;
    name.token = ++m.label.token;
    assert_int_equal(command(holder, COMMAND_CHANGE, COMMAND_FORCE, m), 0);
}

static void attach_again(void)
{
    change_token();
    restart_socket();
}

static int begin(void **state)
{
    fronts_begin(state);
    memset(&kernel, 0, sizeof kernel);
    attached = front[0].h;
    attached.address = "unix:/volumes/vol0.sock";
    name = (struct export_name){.volume = "vol0", .group = GROUP, .has_token = true};
    is_exclusive = true;
    change_token();
    open_socket();
    return 0;
}

static int end(void **state)
{
    crash_socket();
    return fronts_end(state);
}

/* Connects, and leaves the client connected. */
static bool may_write(struct client *k, int pid)
{
    kernel.caller = pid;
    bool writes =
        !(client_enter(k, &attached, name.device ? "+device" : "", true) & NBD_FLAG_READ_ONLY);
    send_write(k, 0, 1, 0, pattern, 4096);
    expect_reply(k, true, NBD_CMD_WRITE, 1, writes ? 0 : NBD_EPERM);
    expect_read(k, true, 0, 0, 4096, pattern);
    return writes;
}

static bool writes_once(int pid)
{
    bool writes = may_write(&c, pid);
    client_close(&c);
    return writes;
}

static void expect_refused(int pid, const char *text)
{
    kernel.caller = pid;
    client_greet(&c, &attached, 3);
    send_go(&c, NBD_OPT_GO, "");
    expect_option_error(&c, NBD_OPT_GO, NBD_REP_ERR_POLICY, text);
    client_close(&c);
}

TEST(a_fenced_process_stays_fenced)
{
    assert_true(may_write(&a, GUEST));
    attach_again();
    client_close(&a);
    expect_refused(GUEST, "is fenced");
    assert_false(attachment_socket_status(sock).was_refused);
    attached.address = "unix:/volumes/renamed.sock";
    restart_socket();
    expect_refused(GUEST, "is fenced");
    assert_true(writes_once(SECOND));
}

TEST(a_path_does_not_lead_a_process_to_another_volume)
{
    assert_true(writes_once(GUEST));
    crash_socket();
    kernel.file[0].key.group++;
    open_socket();
    expect_refused(GUEST, "is fenced");
    attached.address = "unix:/volumes/second-disk.sock";
    restart_socket();
    assert_true(writes_once(GUEST));
}

TEST(a_detach_fences_even_if_the_token_stays)
{
    assert_true(writes_once(GUEST));
    attachment_socket_fence(sock);
    restart_socket();
    expect_refused(GUEST, "is fenced");
}

TEST(an_unknown_process_at_a_stale_socket_is_fenced)
{
    change_token();
    expect_refused(GUEST, "stale token");
    restart_socket();
    expect_refused(GUEST, "is fenced");
}

TEST(an_unplugged_disk_can_be_plugged_in_again)
{
    assert_true(may_write(&a, GUEST));
    send_request(&a, NBD_CMD_DISC, 0, 2, 0, 0);
    expect_end(&a);
    client_close(&a);
    attach_again();
    assert_true(writes_once(GUEST));
}

TEST(a_reused_pid_is_a_new_process)
{
    kernel.serial[GUEST] = 100;
    assert_true(writes_once(GUEST) && writes_once(SECOND));
    attach_again();
    kernel.hides_pids = true;
    expect_refused(GUEST, "is fenced");
    kernel.hides_pids = false;
    kernel.serial[GUEST]++;
    kernel.has_exited[SECOND] = true;
    socket_users_prune(users);
    kernel.has_exited[SECOND] = false;
    assert_true(writes_once(GUEST) && writes_once(SECOND));
}

TEST(an_exclusive_socket_has_one_writing_process)
{
    assert_true(may_write(&a, GUEST) && may_write(&b, GUEST));
    client_close(&a);
    assert_false(writes_once(SECOND));
    kernel.has_exited[GUEST] = true; /* Its child has the connection. */
    socket_users_prune(users);
    assert_false(writes_once(SECOND));
    client_close(&b);
    assert_true(writes_once(SECOND) && writes_once(THIRD));
}

TEST(the_writer_keeps_the_socket_while_it_reconnects)
{
    assert_true(may_write(&a, GUEST));
    restart_socket();
    client_close(&a);
    assert_false(writes_once(SECOND));
    assert_true(may_write(&a, GUEST));
    nbd_server_drop(&front[at].service.nbd, NULL, "the front end is stopping");
    client_close(&a);
    assert_false(writes_once(SECOND));
    kernel.has_exited[GUEST] = true;
    assert_true(writes_once(SECOND));
}

TEST(a_process_that_cannot_be_stored_is_refused)
{
    kernel.store_error = -ENOSPC;
    expect_refused(GUEST, "cannot record");
    kernel.store_error = 0;
    assert_true(writes_once(SECOND));
}

TEST(shared_sockets_and_devices_admit_more)
{
    is_exclusive = false;
    restart_socket();
    assert_true(may_write(&a, GUEST) && writes_once(SECOND));
    client_close(&a);
    name.device = true;
    attach_again();
    assert_true(writes_once(GUEST));
}

EACH_TEST(WITH(begin, end));
ALL_TESTS(WITH(harness_buffers_make, harness_buffers_free));

int main(int argc, char **argv)
{
    int n_failed = 0;
    for (at = 0; at < 2; at++)
        n_failed += tests_run(argv[1]);
    return n_failed;
}
