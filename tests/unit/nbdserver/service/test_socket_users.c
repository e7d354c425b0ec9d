/* SPDX-License-Identifier: Apache-2.0 */
/* The processes behind an attachment's socket (docs/internals/attach.md#processes). */
#include "tests/lib/nbdserver/fronts.h"

#include <stdio.h>

#include "nbdserver/service/sockets.h"

enum { GUEST = 1, SECOND, THIRD, PIDS };

static struct {
    uint64_t serial[PIDS];
    bool has_exited[PIDS], hides_pids;
    int caller, store_error;
    uint64_t mark; /* That of its only device, or 0. */
    uint64_t last_mark;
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
    for (unsigned i = 0; i < ARRAY_LEN(kernel.file); i++)
        kernel.file[i].key.group += kernel.file[i].key.group != 0;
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

/* ---- devices of nbd-client (C22) ---- */

#define PROOF_OFFSET (8 * 4096u)

static struct socket_device device_of(uint64_t mark)
{
    return attachment_socket_device(sock, mark);
}

/* Reads as the device service does. Returns the number of the process's connections. */
static uint32_t try_proof(struct client *k, int pid, uint64_t offset)
{
    struct socket_proof proof = {kernel.mark, pid, PROOF_OFFSET, 4096};
    uint32_t n_connections = attachment_socket_expect(sock, &proof);
    send_request(k, NBD_CMD_READ, 0, 7, offset, 4096);
    assert_int_equal(take_reply(k, false, NBD_CMD_READ, 0, offset, 4096, buffer).error, 0);
    return n_connections;
}

/* nbd-client connects the kernel's device anew, and exits. Returns the device's mark. */
static uint64_t run_nbd_client(struct client *k, int pid)
{
    kernel.caller = pid;
    kernel.serial[pid] = kernel.mark = ++kernel.last_mark;
    client_enter(k, &attached, "", false);
    kernel.has_exited[pid] = true;
    return kernel.mark;
}

static uint64_t adopt(struct client *k, int pid)
{
    uint64_t mark = run_nbd_client(k, pid);
    assert_int_equal(try_proof(k, pid, PROOF_OFFSET), 1);
    assert_true(device_of(mark).has_place && device_of(mark).has_first_connection);
    return mark;
}

static const char *name_for(uint64_t mark)
{
    static char text[32];
    snprintf(text, sizeof text, "+mark=%llx", (unsigned long long)mark);
    return text;
}

/* Connects as the device service does. Returns true if the connection can write. */
static bool resume(struct client *k, uint64_t mark)
{
    kernel.caller = THIRD;
    return !(client_enter(k, &attached, name_for(mark), false) & NBD_FLAG_READ_ONLY);
}

static void expect_no_resume(uint64_t mark)
{
    assert_false(device_of(mark).has_place);
    client_greet(&c, &attached, 3);
    send_go(&c, NBD_OPT_GO, name_for(mark));
    expect_option_error(&c, NBD_OPT_GO, NBD_REP_ERR_POLICY, NULL);
    client_close(&c);
}

TEST(only_the_expected_read_of_the_only_connection_proves_a_device)
{
    uint64_t mark = run_nbd_client(&a, GUEST);
    assert_int_equal(attachment_socket_status(sock).n_unproven, 1);
    assert_int_equal(try_proof(&a, GUEST, 0), 1);
    expect_no_resume(mark);

    /* A proxy passes the read on, but has not attached the device. */
    assert_int_equal(try_proof(&a, SECOND, 0), 0);
    kernel.caller = SECOND;
    client_enter(&b, &attached, "", false);
    try_proof(&b, GUEST, PROOF_OFFSET);
    client_close(&b);
    expect_no_resume(mark);

    kernel.caller = GUEST;
    client_enter(&b, &attached, "", false);
    assert_int_equal(try_proof(&a, GUEST, PROOF_OFFSET), 2);
    expect_no_resume(mark);

    client_close(&b);
    run_s(1);
    try_proof(&a, GUEST, PROOF_OFFSET);
    assert_int_equal(device_of(mark).n_connections, 1);
    assert_int_equal(attachment_socket_status(sock).n_unproven, 0);
    client_close(&a);
}

TEST(a_device_stays_the_writer_until_it_ends)
{
    uint64_t mark = adopt(&a, GUEST);
    do_write(&a, false, 0, pattern, 4096);
    client_close(&a);
    assert_false(writes_once(SECOND));
    restart_socket();
    assert_false(writes_once(SECOND));

    /* Without serials, a new process may have the pid of nbd-client. */
    kernel.serial[GUEST] = 0;
    assert_false(writes_once(GUEST));

    assert_true(resume(&a, mark));
    do_write(&a, false, 0, pattern, 4096);
    assert_false(device_of(mark).has_first_connection);
    client_close(&a);
    kernel.mark = 0;
    assert_true(writes_once(SECOND));
}

TEST(a_device_that_reads_stays_a_reader)
{
    assert_true(may_write(&b, SECOND));
    uint64_t mark = adopt(&a, GUEST);
    attachment_socket_drop_device(sock, mark);
    expect_end(&a);
    client_close(&a);
    expect_alive(&b, true);

    client_close(&b);
    kernel.has_exited[SECOND] = true;
    restart_socket();
    assert_false(resume(&a, mark));
    client_close(&a);
}

TEST(a_device_that_was_disconnected_does_not_return)
{
    uint64_t mark = adopt(&a, GUEST);
    send_request(&a, NBD_CMD_DISC, 0, 2, 0, 0);
    expect_end(&a);
    client_close(&a);
    expect_no_resume(mark);
    assert_true(writes_once(SECOND));
}

/* The faults that can meet a device, which the last test combines. */
enum device_fault { RESTART, DROP, NEW_TOKEN, FENCE, NEW_DEVICE, DEVICE_FAULTS };

/* Returns true if the device may write afterwards. It sets *has_connection. */
static bool inject(enum device_fault fault, uint64_t mark, bool *has_connection)
{
    if (fault == DROP)
        attachment_socket_drop_device(sock, mark);
    if (fault == NEW_TOKEN)
        change_token();
    if (fault == FENCE)
        attachment_socket_fence(sock);
    if (fault == NEW_DEVICE)
        kernel.mark = ++kernel.last_mark;
    if (fault == RESTART || fault == NEW_TOKEN || fault == FENCE)
        restart_socket();

    run_s(1);
    *has_connection &= fault == NEW_DEVICE;
    return fault == RESTART || fault == DROP;
}

/* Connects for the device if the front end agrees. */
static bool try_resume(uint64_t mark)
{
    client_greet(&a, &attached, 3);
    send_go(&a, NBD_OPT_GO, name_for(mark));
    uint32_t type;
    while ((type = take_option_reply(&a, NBD_OPT_GO).type) == NBD_REP_INFO)
        ;
    return type == NBD_REP_ACK;
}

/* One fault comes before the service connects, and one before the kernel uses that connection. The
 * volume must have the write exactly if the device is the proven one, and was never fenced. */
static void check_faults(enum device_fault before, enum device_fault after)
{
    static const uint8_t old_data[4096];
    uint64_t mark = adopt(&a, GUEST);
    do_write(&a, false, 0, old_data, sizeof old_data);
    client_close(&a);

    bool has_connection = false, may_write = inject(before, mark, &has_connection);
    has_connection = try_resume(mark);
    may_write &= inject(after, mark, &has_connection);
    if (!has_connection) {
        client_close(&a);
        has_connection = try_resume(mark);
    }

    if (has_connection)
        send_write(&a, 0, 1, 0, pattern, 4096);
    run_s(1);
    client_close(&a);

    kernel.mark = 0;
    kernel.caller = SECOND;
    kernel.serial[SECOND] = ++kernel.last_mark;
    client_enter(&b, &attached, "+ro", true);
    expect_read(&b, true, 0, 0, 4096, may_write ? pattern : old_data);
    client_close(&b);

    kernel.has_exited[SECOND] = true;
    run_s(1);
    socket_users_prune(users);
}

TEST(after_any_two_faults_only_the_proven_device_writes)
{
    for (enum device_fault before = 0; before < DEVICE_FAULTS; before++)
        for (enum device_fault after = 0; after < DEVICE_FAULTS; after++)
            check_faults(before, after);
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
