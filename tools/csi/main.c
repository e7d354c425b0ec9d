/* SPDX-License-Identifier: Apache-2.0 */
/* qbd-csi, the driver for the Container Storage Interface (docs/guide/kubernetes.md). This file
 * selects the mode, opens its sockets, and serves them until a signal arrives. */
#include <errno.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/signalfd.h>
#include <unistd.h>

#include "base/util/log.h"
#include "base/util/version.h"
#include "tools/csi/registration.h"
#include "tools/csi/service.h"

enum { OPTION_ENDPOINT = 0x1000, OPTION_REGISTRATION };

static const struct argp_option node_options[] = {
    {"registration-socket", OPTION_REGISTRATION, "PATH", 0,
     "Register with kubelet through this socket in its directory plugins_registry. kubelet must "
     "see the endpoint at the same path as the driver does",
     1},
    {"endpoint", OPTION_ENDPOINT, "URL", 0,
     "Serve CSI on this socket, written as unix:///PATH (default: $CSI_ENDPOINT)", 1},
    {0},
};

static const struct mode {
    const char *name;
    const struct csi_service *service;
    const struct argp_option *options;
    const char *summary;
} modes[] = {
    {"controller", &csi_controller, &node_options[1] /* all but the registration */,
     "Create, attach, expand and delete volumes and snapshots"},
    {"node", &csi_node, node_options, "Connect, format and mount volumes on this host"},
};

enum { SOCKET_ENDPOINT, SOCKET_REGISTRATION };

struct driver {
    const struct csi_service *service;
    struct grpc_socket sockets[GRPC_SOCKETS_MAX];
};

static const char *parse_socket(const struct argp_state *state, const char *text)
{
    const char *path = strncmp(text, "unix://", 7) == 0 ? text + 7
                       : strncmp(text, "unix:", 5) == 0 ? text + 5
                                                        : text;
    if (path[0] != '/')
        usage_error(state, "\"%s\" is not the absolute path of a socket; use unix:///PATH", text);
    return path;
}

static error_t parse(int key, char *arg, struct argp_state *state)
{
    struct driver *d = state->input;
    const char **endpoint = &d->sockets[SOCKET_ENDPOINT].path;
    switch (key) {
    case ARGP_KEY_INIT:
        arguments_quiet(state);
        state->child_inputs[0] = d->service->state;
        return 0;
    case OPTION_ENDPOINT:
        *endpoint = parse_socket(state, arg);
        return 0;
    case OPTION_REGISTRATION:
        d->sockets[SOCKET_REGISTRATION].path = parse_socket(state, arg);
        return 0;
    case ARGP_KEY_ARG:
        usage_error(state, "unexpected argument \"%s\"", arg);
    case ARGP_KEY_END:
        if (!*endpoint && !getenv("CSI_ENDPOINT"))
            usage_error(state, "specify --endpoint, or set CSI_ENDPOINT");
        if (!*endpoint)
            *endpoint = parse_socket(state, getenv("CSI_ENDPOINT"));
        return 0;
    default:
        return ARGP_ERR_UNKNOWN;
    }
}

/* Returns a descriptor that becomes readable when the process must stop, or -1. */
static int watch_signals(struct why *why)
{
    sigset_t signals;
    sigemptyset(&signals);
    sigaddset(&signals, SIGTERM);
    sigaddset(&signals, SIGINT);
    sigprocmask(SIG_BLOCK, &signals, NULL);
    signal(SIGPIPE, SIG_IGN);
    int fd = signalfd(-1, &signals, SFD_CLOEXEC);
    return fd < 0 ? because(why, "cannot watch for signals: %s", strerror(errno)) : fd;
}

/* The endpoint is opened before the service starts, so that a second driver ends without touching
 * anything. kubelet learns of the driver only when the service has started. */
static int serve(struct driver *d, struct why *why)
{
    const struct csi_service *service = d->service;
    struct grpc_socket *endpoint = &d->sockets[SOCKET_ENDPOINT];
    struct registration registration = {endpoint->path, &d->sockets[SOCKET_REGISTRATION]};
    bool registers = registration.socket->path;
    const struct grpc_route routes[] = {
        {csi_identity_methods, NULL},
        {service->methods, service->state},
        {registers ? registration_methods : NULL, &registration},
        {0},
    };
    int stop_fd = watch_signals(why);
    if (stop_fd < 0 || grpc_socket_open(endpoint, why) < 0 ||
        service->start(service->state, why) < 0 ||
        (registers && grpc_socket_open(registration.socket, why) < 0))
        return -1;
    log_info("version " QBD_VERSION " serves " CSI_DRIVER_NAME " on %s", endpoint->path);
    if (grpc_serve(d->sockets, registers ? 2 : 1, routes, stop_fd, why) < 0)
        return -1;
    if (service->stop)
        service->stop(service->state);
    return 0;
}

static int run(const struct mode *mode, int argc, char **argv)
{
    struct driver d = {.service = mode->service};
    const struct argp_child children[] = {{.argp = d.service->argp}, {0}};
    const struct argp argp = {.options = mode->options, .parser = parse, .children = children};
    struct why why;
    char name[NAME_MAX_BYTES];
    snprintf(name, sizeof name, "qbd-csi %s", mode->name);
    argv[0] = name;
    parse_arguments(&argp, argc, argv, &d);
    log_open(name, LOG_INFO);
    int err = serve(&d, &why);
    grpc_socket_close(&d.sockets[SOCKET_REGISTRATION]);
    grpc_socket_close(&d.sockets[SOCKET_ENDPOINT]);
    if (err) {
        log_error("%s", why.text);
        _exit(1); /* Other threads may still use what the libraries' exit handlers would free. */
    }
    return 0;
}

static void usage(FILE *f)
{
    fprintf(f, "Usage: qbd-csi COMMAND [OPTION...]\n\n");
    for (size_t i = 0; i < ARRAY_LEN(modes); i++)
        fprintf(f, "  %-11s %s\n", modes[i].name, modes[i].summary);
    fprintf(f, "\nRun qbd-csi COMMAND --help for the options of a command.\n");
}

int main(int argc, char **argv)
{
    const char *word = argc >= 2 ? argv[1] : "";
    for (size_t i = 0; i < ARRAY_LEN(modes); i++)
        if (strcmp(word, modes[i].name) == 0)
            return run(&modes[i], argc - 1, argv + 1);
    if (strcmp(word, "--version") == 0) {
        puts(version_text());
    } else if (strcmp(word, "--help") == 0) {
        usage(stdout);
    } else {
        usage(stderr);
        return usage_exit_status;
    }
    return 0;
}
