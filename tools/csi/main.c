/* SPDX-License-Identifier: Apache-2.0 */
/* qbd-csi, the driver for the Container Storage Interface (docs/guide/kubernetes.md). This file
 * selects the mode, opens its sockets, and serves them until a signal arrives. */
#include <errno.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/signalfd.h>
#include <unistd.h>

#include "base/log/log.h"
#include "base/util/version.h"
#include "tools/csi/nfs_relay.h"
#include "tools/csi/registration.h"
#include "tools/csi/service.h"

static const char *endpoint_url, *registration_url;

static const struct option_row node_options[] = {
    {"registration-socket", "PATH",
     "Register with kubelet through this socket in its directory plugins_registry. kubelet must "
     "see the endpoint at the same path as the driver does",
     .text = &registration_url, .group = 1},
    {"endpoint", "URL",
     "Serve CSI on this socket, written as unix:///PATH (default: $CSI_ENDPOINT)",
     .text = &endpoint_url, .group = 1},
    {0},
};

static const struct mode {
    const char *name;
    const struct csi_service *service;
    const struct option_row *options;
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

static const char *parse_socket(const char *text)
{
    const char *path = text;
    if (strncmp(text, "unix://", 7) == 0)
        path += 7;
    else if (strncmp(text, "unix:", 5) == 0)
        path += 5;

    if (path[0] != '/')
        options_fail("\"%s\" is not the absolute path of a socket; use unix:///PATH", text);
    return path;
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
    return fd < 0 ? why_set(why, "cannot watch for signals: %s", strerror(errno)) : fd;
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
    if (stop_fd < 0 || grpc_socket_open(endpoint, why) < 0)
        return -1;
    if (service->start(service->state, why) < 0)
        return -1;
    if (registers && grpc_socket_open(registration.socket, why) < 0)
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
    struct why why;
    char name[NAME_MAX_BYTES];
    snprintf(name, sizeof name, "qbd-csi %s", mode->name);
    argv[0] = name;

    endpoint_url = getenv("CSI_ENDPOINT");
    d.service->parse(mode->options, argc, argv);
    if (!endpoint_url)
        options_fail("specify --endpoint, or set CSI_ENDPOINT");
    d.sockets[SOCKET_ENDPOINT].path = parse_socket(endpoint_url);
    d.sockets[SOCKET_REGISTRATION].path = registration_url ? parse_socket(registration_url) : NULL;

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

    /* Only the chart runs this command, so the usage leaves it out. */
    if (strcmp(word, "relay") == 0)
        return nfs_relay_main(argc - 1, argv + 1);

    if (strcmp(word, "--version") == 0) {
        puts(version_text());
    } else if (strcmp(word, "--help") == 0) {
        usage(stdout);
    } else {
        usage(stderr);
        return options_exit_status;
    }
    return 0;
}
