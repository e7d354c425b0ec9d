/* SPDX-License-Identifier: Apache-2.0 */
/* See host_checks.h. */
#include "manager/health/host_checks.h"

#include "base/daemon/write_check.h"
#include "base/rpc/findings.h"
#include "base/discovery/port_check.h"
#include "base/util/parse.h"
#include "manager/health/health_internal.h"

#define HOST_REPORT_MISSING_NS (120 * NS_PER_S)

/* Iterates over the daemons that answer: the front ends, the managers, and then the disks. Start
 * with *cursor = 0. */
static const struct inventory_node *next_running(const struct inventory *inv, uint32_t *cursor)
{
    uint32_t n_others = inv->frontends.n + inv->managers.n;
    while (*cursor < n_others + inv->disks.n) {
        uint32_t i = (*cursor)++;
        const struct inventory_node *n = i < inv->frontends.n ? inv->frontends.at[i]
                                         : i < n_others ? inv->managers.at[i - inv->frontends.n]
                                                        : inv->disks.at[i - n_others];
        if (n->up && !inventory_is_removed(n))
            return n;
    }
    return NULL;
}

static json_t *finding_of(const struct inventory_node *n, const char *key)
{
    return json_object_get(json_object_get(n->status.json, "findings"), key);
}

/* ---- ports and paths ---- */

/* Returns an address of the daemon that is among the failed `ports`, or NULL. A failure counts only
 * if the daemon was running at that time. */
static const char *find_blocked(const struct inventory_node *n, json_t *ports, uint64_t found_ns)
{
    if (found_ns < n->changed_ns + PORT_CHECK_SETTLE_NS ||
        strcmp(json_text_or(n->status.json, "state", ""), "stopping") == 0)
        return NULL;

    if (json_object_get(ports, n->node.address))
        return n->node.address;
    return n->node.client_address[0] && json_object_get(ports, n->node.client_address)
               ? n->node.client_address
               : NULL;
}

/* Returns a finding about the daemon's connections, or NULL. A front end that has just returned is
 * ignored, because it still has the findings from the time when it was cut off. */
static json_t *settled_finding(const struct inventory_node *n, const char *key)
{
    bool is_settled = n->up && n->status_ns >= n->changed_ns + PORT_CHECK_SETTLE_NS;
    return is_settled && !inventory_is_removed(n) ? finding_of(n, key) : NULL;
}

bool host_checks_path_is_blocked(const struct health_input *in, const char *from_host,
                                 const struct inventory_node *disk)
{
    const struct inventory *inv = in->inventory;
    for (uint32_t i = 0; i < inv->frontends.n; i++) {
        const struct inventory_node *from = inv->frontends.at[i], *n;
        if (!from->up || inventory_is_removed(from) || strcmp(from->node.host, from_host) != 0)
            continue;

        /* A doubt is enough here, because the path may have broken with the last reboot. */
        if (json_object_get(finding_of(from, FINDING_PATHS), disk->node.address))
            return true;

        json_t *ports = settled_finding(from, FINDING_PORTS);
        if (!ports)
            continue;

        if (find_blocked(disk, ports, from->status_ns))
            return true;

        /* The front end and the manager on the disk's host must be reachable too. */
        for (uint32_t k = 0; (n = next_running(inv, &k)) && n->node.role != ROLE_REPLICA;)
            if (strcmp(n->node.host, disk->node.host) == 0 &&
                find_blocked(n, ports, from->status_ns))
                return true;
    }
    return false;
}

bool host_checks_is_testing(const struct health_input *in, const char *host)
{
    const struct inventory_node *n;
    for (uint32_t i = 0; (n = next_running(in->inventory, &i));)
        if (strcmp(n->node.host, host) == 0 && finding_of(n, FINDING_TESTING))
            return true;
    return false;
}

static struct advice advice_to_open(const struct inventory *inv, const char *from, const char *to,
                                    json_t *ports)
{
    struct advice list = {""};
    struct host_port parts;
    const struct inventory_node *n;

    for (uint32_t i = 0; (n = next_running(inv, &i));) {
        const char *both[] = {n->node.address, n->node.client_address};
        for (size_t k = 0; k < ARRAY_LEN(both) && strcmp(n->node.host, to) == 0; k++)
            if (json_object_get(ports, both[k]) && parse_host_port(both[k], &parts) == 0)
                list = advice_format("%s%s%u", list.s, list.s[0] ? ", " : "", (unsigned)parts.port);
    }

    return advice_format(
        "Open these TCP ports of %s in each firewall between the hosts: %s. If they are open, `qbd "
        "doctor` on %s shows the cause.",
        to, list.s, from);
}

static void check_failed_ports(const struct health_input *in, const char *from, json_t *ports,
                               uint64_t found_ns, struct problems *p)
{
    const struct inventory_node *n;
    for (uint32_t i = 0; json_object_size(ports) > 0 && (n = next_running(in->inventory, &i));) {
        const char *address = find_blocked(n, ports, found_ns);
        if (!address || health_blame_certificate(in, from, n->node.host, p))
            continue;

        if (!problems_have(p, "path_broken", n->node.host) &&
            !problems_have(p, "path_broken", health_path_name(from, n->node.host).s))
            problems_add(p, HEALTH_WARNING, "path_broken", n->node.host,
                         advice_to_open(in->inventory, from, n->node.host, ports).s,
                         "%s runs, but %s cannot open a new connection to it at %s (%s), so the "
                         "next restart or failover can stop volumes",
                         n->node.name, from, address, json_text_or(ports, address, ""));
    }
}

static void check_silent_paths(const struct health_input *in, const struct inventory_node *from,
                               struct problems *p)
{
    json_t *paths = settled_finding(from, FINDING_PATHS);
    const struct inventory_node *n;

    for (uint32_t i = 0; paths && (n = next_running(in->inventory, &i));) {
        if (!json_flag(paths, n->node.address) || !find_blocked(n, paths, from->status_ns))
            continue;

        struct advice advice = advice_format(
            "Set the same MTU on both hosts and on all switches between them. `qbd doctor` on %s "
            "shows which packets arrive.",
            from->node.host);
        problems_add(p, HEALTH_WARNING, "path_broken",
                     health_path_name(from->node.host, n->node.host).s, advice.s,
                     "the path between these hosts does not carry data: %s connects to %s at %s, "
                     "but a large message gets no answer, so the next restart or failover can stop "
                     "volumes",
                     from->node.name, n->node.name, n->node.address);
    }
}

/* ---- state, address and certificate ---- */

static const char *state_error_of(const struct inventory_node *n)
{
    for (size_t i = 0; i < n->status.n_problems; i++)
        if (strcmp(n->status.problems[i].code, "state_unwritable") == 0 &&
            (inventory_disk_summary(n).flags & SHARD_HAS_PROBLEM))
            return n->status.problems[i].message;
    return json_string_value(finding_of(n, FINDING_STATE));
}

const char *host_checks_state_error(const struct health_input *in, const char *host)
{
    const struct inventory_node *n;
    for (uint32_t i = 0; (n = next_running(in->inventory, &i));)
        if (strcmp(n->node.host, host) == 0 && state_error_of(n))
            return state_error_of(n);
    return NULL;
}

static void add_state_error(const char *host, const char *error, struct problems *p)
{
    if (error)
        problems_add(p, HEALTH_WARNING, "state_unwritable", host, WRITE_CHECK_ADVICE,
                     "this host may fail to save addresses, removed keys and certificates: %s",
                     error);
}

static void check_configured_address(const struct inventory_node *n, struct problems *p)
{
    const char *configured = json_string_value(finding_of(n, FINDING_ADDRESS));
    struct host_port was, is;
    if (!configured || parse_host_port(configured, &was) < 0 ||
        parse_host_port(n->node.address, &is) < 0 || strcmp(was.host, is.host) == 0)
        return;

    problems_add(
        p, HEALTH_WARNING, "address_changed", n->node.host,
        advice_format("Repair the link that had %s. To keep the new address, " DO_CHANGE_ADDRESS
                      " on %s, which restarts its daemons.",
                      was.host, is.host, n->node.host)
            .s,
        "this host has lost its address %s and uses %s, so its replication may run over "
        "the wrong network",
        was.host, is.host);
}

/* Warns if the reports of the daemon's host have stopped, because qbd-renew sends them. */
static void check_renewer_runs(const struct health_input *in, const struct inventory_node *n,
                               struct problems *p)
{
    const struct host_report *report = host_reports_find(&in->host_reports, n->node.host);
    uint64_t since_ns = max_u64(report->received_ns, n->changed_ns);
    bool has_stopped = report->has_findings && in->now_ns > since_ns + HOST_REPORT_MISSING_NS;

    if (report->is_missing || has_stopped)
        problems_add(
            p, HEALTH_WARNING, "renewal_fails", n->node.host,
            health_advice_for_daemons(
                in, n->node.host, "Run `qbd cluster start` on that host, and then `qbd doctor`.")
                .s,
            "its service qbd-renew has stopped or reaches no manager, so its certificate "
            "will not be renewed");
}

static bool is_fresh(const struct health_input *in, const struct host_report *report)
{
    return in->now_ns <= report->received_ns + HOST_REPORT_FRESH_NS;
}

static void check_host_report(const struct health_input *in, const struct host_report *report,
                              struct problems *p)
{
    const char *host = report->host;
    if (!is_fresh(in, report) || book_host_is_removed(in->inventory->book, host))
        return;

    check_failed_ports(in, host, report->ports, report->received_ns, p);
    add_state_error(host, *report->state ? report->state : NULL, p);

    if (*report->renewal)
        problems_add(p, HEALTH_WARNING, "renewal_fails", host,
                     "Remove that cause before the certificate expires. `qbd cluster renew` on "
                     "that host tries again at once.",
                     "this host cannot renew its certificate: %s", report->renewal);

    if (*report->key)
        problems_add(p, HEALTH_WARNING, "renewal_fails", host,
                     "Run `qbd cluster renew` as root on that host.",
                     "this host cannot install its operator key, so its daemons may still have an "
                     "operator's rights: %s",
                     report->key);

    if (*report->values)
        problems_add(p, HEALTH_WARNING, "values_refused", host,
                     "Correct the values `backup`, and upgrade the release of the chart. Until "
                     "then, claims may get no backups.",
                     "the backups in the values of the Helm chart are not in effect: %s",
                     report->values);
}

/* Only the report of the disk's own host counts. */
static const struct host_report *report_about(const struct health_input *in,
                                              const struct inventory_node *disk)
{
    static const struct host_report none;
    const struct host_report *report = host_reports_find(&in->host_reports, disk->node.host);
    return is_fresh(in, report) ? report : &none;
}

const char *host_checks_unmounted_drive(const struct health_input *in,
                                        const struct inventory_node *disk)
{
    return json_text_or(report_about(in, disk)->unmounted, disk->node.name, NULL);
}

const char *host_checks_failed_drive(const struct health_input *in,
                                     const struct inventory_node *disk)
{
    return json_text_or(report_about(in, disk)->failed, disk->node.name, NULL);
}

static void check_drive_is_unique(const struct health_input *in, const struct inventory_node *disk,
                                  struct problems *p)
{
    const char *text = json_text_or(report_about(in, disk)->cloned, disk->node.name, NULL);
    if (text && !inventory_is_removed(disk))
        problems_add(p, HEALTH_WARNING, "drive_cloned", disk->node.name,
                     "Disconnect the copy, or erase it with `wipefs --all`. If both names lead to "
                     "one drive, erase nothing, and set up multipath.",
                     "the next boot may mount an old copy of this disk: %s", text);
}

void host_checks_check(const struct health_input *in, struct problems *p)
{
    const struct inventory_node *n;

    for (uint32_t i = 0; i < in->inventory->disks.n; i++)
        check_drive_is_unique(in, in->inventory->disks.at[i], p);

    for (uint32_t i = 0; (n = next_running(in->inventory, &i));) {
        check_silent_paths(in, n, p);
        check_failed_ports(in, n->node.host, settled_finding(n, FINDING_PORTS), n->status_ns, p);
        add_state_error(n->node.host, state_error_of(n), p);
        check_configured_address(n, p);
        check_renewer_runs(in, n, p);
    }

    for (size_t i = 0; i < in->host_reports.n; i++)
        check_host_report(in, &in->host_reports.at[i], p);
}
