/* SPDX-License-Identifier: Apache-2.0 */
/* See sandbox.h. Landlock limits the files, and seccomp forbids what Landlock does not cover. */
#include "tools/lib/common/sandbox.h"

#include <errno.h>
#include <fcntl.h>
#include <grp.h>
#include <limits.h>
#include <linux/capability.h>
#include <linux/landlock.h>
#include <seccomp.h>
#include <signal.h>
#include <stdio.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "tools/lib/common/program.h"

enum { LISTENER_FD = 3, UNTRUSTED_FD, N_FDS };
#define ACCESS_ALL ((LANDLOCK_ACCESS_FS_MAKE_SYM << 1) - 1) /* Of Landlock's first version. */
#define ACCESS_RUN (LANDLOCK_ACCESS_FS_READ_FILE | LANDLOCK_ACCESS_FS_EXECUTE)
#define ACCESS_WRITE (LANDLOCK_ACCESS_FS_READ_FILE | LANDLOCK_ACCESS_FS_WRITE_FILE)
#define STACK_BYTES (1u << 20)
#define IOCTL_TYPE_MASK 0xff00
#define IOCTL_TYPE_BLOCK 0x1200

bool sandbox_limits_files(void)
{
    return syscall(SYS_landlock_create_ruleset, NULL, 0, LANDLOCK_CREATE_RULESET_VERSION) > 0;
}

/* The following functions run in the child, and set errno if they return false. */

/* A failure only leaves the path forbidden. */
static void allow_path(long rules, const char *path, uint64_t access)
{
    struct landlock_path_beneath_attr rule = {access, open(path, O_PATH | O_CLOEXEC)};
    syscall(SYS_landlock_add_rule, rules, LANDLOCK_RULE_PATH_BENEATH, &rule, 0);
}

static bool limit_files(const struct sandbox *s, const char *program)
{
    static const char *const libraries[] = {
        "/lib",           "/lib64",           "/usr/lib",        "/usr/lib64",
        "/usr/local/lib", "/usr/local/lib64", "/etc/ld.so.cache"};
    struct landlock_ruleset_attr all = {.handled_access_fs = ACCESS_ALL};

    long rules = syscall(SYS_landlock_create_ruleset, &all, sizeof all, 0);
    if (rules < 0)
        return !sandbox_limits_files();

    for (size_t i = 0; i < ARRAY_LEN(libraries); i++)
        allow_path(rules, libraries[i], ACCESS_RUN);
    allow_path(rules, "/dev/null", ACCESS_WRITE); /* qemu tries its locks there. */
    allow_path(rules, s->reads_all ? "/" : program, ACCESS_RUN);
    allow_path(rules, SANDBOX_FILE, s->writes ? ACCESS_WRITE : LANDLOCK_ACCESS_FS_READ_FILE);

    return syscall(SYS_landlock_restrict_self, rules, 0) == 0;
}

/* qemu's tools take no descriptor, and open the file again through /proc. The kernel then checks
 * its permissions, so root becomes the file's owner. If a container forbids that, the other limits
 * still hold. */
static bool drop_rights(const struct sandbox *s)
{
    struct __user_cap_header_struct header = {.version = _LINUX_CAPABILITY_VERSION_3};
    struct __user_cap_data_struct had[2], kept[2] = {0};
    struct stat st;
    if (fstat(UNTRUSTED_FD, &st) < 0 || syscall(SYS_capget, &header, had) < 0)
        return false;

    if (s->reads_all)
        kept[0].permitted = kept[0].effective =
            had[0].permitted & (1u << CAP_DAC_READ_SEARCH | 1u << CAP_DAC_OVERRIDE);
    else if (geteuid() == 0 && setgroups(0, NULL) == 0 && setgid(st.st_gid) == 0)
        (void)!setuid(st.st_uid);

    return syscall(SYS_capset, &header, kept) == 0;
}

static bool lower_limit(int resource, uint64_t soft, uint64_t hard)
{
    struct rlimit had;
    return getrlimit(resource, &had) == 0 &&
           setrlimit(resource, &(struct rlimit){min_u64(had.rlim_cur, soft),
                                                min_u64(had.rlim_max, hard)}) == 0;
}

/* The caller keeps the output in memory, and a damaged image can cause a message for each cluster.
 * RLIMIT_DATA ignores the addresses that the libraries and malloc() only reserve. */
static bool limit_resources(const struct sandbox *s)
{
    if (!s->writes &&
        (signal(SIGXFSZ, SIG_IGN) == SIG_ERR ||
         !lower_limit(RLIMIT_FSIZE, SANDBOX_OUTPUT_MAX_BYTES, SANDBOX_OUTPUT_MAX_BYTES)))
        return false;

    /* The stacks of threads count as data. On a busy machine, qemu starts up to 64 threads, whose
     * usual stacks of 8 MiB would exceed the limit. */
    if (s->memory_bytes && (!lower_limit(RLIMIT_DATA, s->memory_bytes, s->memory_bytes) ||
                            !lower_limit(RLIMIT_STACK, STACK_BYTES, STACK_BYTES)))
        return false;
    if (s->cpu_s && !lower_limit(RLIMIT_CPU, s->cpu_s, s->cpu_s + 1))
        return false;
    return lower_limit(RLIMIT_CORE, 0, 0);
}

/* A rule that cannot be added leaves its call forbidden. */
static void allow_call_if(scmp_filter_ctx filter, int call, unsigned argument, uint32_t mask,
                          uint32_t value)
{
    seccomp_rule_add(filter, SCMP_ACT_ALLOW, call, 1,
                     SCMP_CMP(argument, SCMP_CMP_MASKED_EQ, mask, value));
}

/* Permits only the listed system calls. All others fail with ENOSYS. */
static bool limit_calls(void)
{
    static const unsigned commands[] = {F_GETFD, F_SETFD,         F_GETFL,     F_SETFL,
                                        F_DUPFD, F_DUPFD_CLOEXEC, F_OFD_GETLK, F_OFD_SETLK};
    char names[] =
        "accept accept4 access arch_prctl brk chdir clock_gettime clock_nanosleep clone close dup "
        "dup2 dup3 epoll_create1 epoll_ctl epoll_pwait epoll_wait eventfd2 execve exit exit_group "
        "faccessat fallocate fdatasync fstat fstatfs fsync ftruncate futex getcwd getegid geteuid "
        "getgid getpeername getpid getrandom getsockname getsockopt gettid gettimeofday getuid "
        "lseek madvise membarrier mmap mprotect mremap munmap nanosleep newfstatat pipe2 poll "
        "ppoll prctl pread64 preadv pwrite64 pwritev pwritev2 read readlink readlinkat readv "
        "recvmsg restart_syscall rseq rt_sigaction rt_sigprocmask rt_sigreturn rt_sigsuspend "
        "sched_getaffinity sched_yield sendmsg set_robust_list set_tid_address setsockopt shutdown "
        "sigaltstack signalfd4 statx sysinfo uname write writev";

    scmp_filter_ctx filter = seccomp_init(SCMP_ACT_ERRNO(ENOSYS));
    for (char *rest = names; rest;)
        seccomp_rule_add(filter, SCMP_ACT_ALLOW, seccomp_syscall_resolve_name(strsep(&rest, " ")),
                         0);

    for (size_t i = 0; i < ARRAY_LEN(commands); i++)
        allow_call_if(filter, SCMP_SYS(fcntl), 1, UINT32_MAX, commands[i]);
    allow_call_if(filter, SCMP_SYS(openat), 2, O_TRUNC, 0); /* Landlock permits a truncation. */
    allow_call_if(filter, SCMP_SYS(ioctl), 1, IOCTL_TYPE_MASK, IOCTL_TYPE_BLOCK);
    allow_call_if(filter, SCMP_SYS(prlimit64), 0, UINT32_MAX, 0);
    allow_call_if(filter, SCMP_SYS(tgkill), 0, UINT32_MAX, (uint32_t)getpid());

    errno = -seccomp_load(filter);
    return errno == 0;
}

static _Noreturn void become_program(const struct sandbox *s, const char *program,
                                     const char *const argv[])
{
    char pid[32];
    const char *environment[] = {s->listener ? "LISTEN_FDS=1" : NULL, pid, NULL};
    snprintf(pid, sizeof pid, "LISTEN_PID=%d", getpid());

    /* Without PR_SET_NO_NEW_PRIVS, root would get its capabilities back from execve(). */
    bool is_in_dir = !s->dir || chdir(s->dir) == 0;
    bool is_prepared = is_in_dir && prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) == 0;

    /* This process may already exceed the program's limit of memory, so that comes last. */
    if (is_prepared && limit_files(s, program) && drop_rights(s) && limit_calls() &&
        limit_resources(s))
        execve(program, (char **)argv, (char **)environment);

    dprintf(STDERR_FILENO, "cannot run %s in a sandbox: %s\n", program, strerror(errno));
    _exit(SANDBOX_FAILED);
}

pid_t sandbox_start(const struct sandbox *s, const char *const argv[], struct why *why)
{
    char program[PATH_MAX];
    struct child_setup setup = {
        {CHILD_DEV_NULL, s->output, s->errors,
         [LISTENER_FD] = s->listener ? s->listener : CHILD_DEV_NULL, [UNTRUSTED_FD] = s->file},
        .n_fds = N_FDS};
    if (program_search(argv[0], program, why) < 0)
        return -1;

    pid_t pid = child_fork(setup);
    if (pid == 0)
        become_program(s, program, argv);
    return pid < 0 ? why_set(why, "cannot run %s: %s", argv[0], strerror(errno)) : pid;
}
