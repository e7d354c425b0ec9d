/* SPDX-License-Identifier: Apache-2.0 */
/* The kinds of faults and scenarios. A fault is counted when it takes effect. */
#ifndef QBD_TESTS_SIM_FAULTS_FAULTS_H
#define QBD_TESTS_SIM_FAULTS_FAULTS_H

enum fault {
    /* processes */
    FAULT_KILL,
    FAULT_POWER,
    FAULT_ALL_POWER,
    FAULT_CRASH_AT_IO, /* at the submission or completion of the nth operation of a drawn kind on a
                          drawn disk */
    FAULT_CRASH_IN_RECOVERY,   /* the same within a start */
    FAULT_CRASH_IN_CHECKPOINT, /* the same within a checkpoint */
    FAULT_PAUSE_REPLICA,
    FAULT_DRIFT,
    FAULT_FRONTEND_KILL,
    FAULT_FRONTEND_POWER,
    FAULT_FRONTEND_RACE, /* All front ends crash, and restart together. */
    FAULT_PAUSE_FRONTEND,
    FAULT_STORM, /* takeovers in quick succession, with front ends cut from some replicas */
    /* network */
    FAULT_CUT,
    FAULT_ONE_WAY,
    FAULT_ISOLATED_HOST,
    FAULT_ISOLATED_PAIR, /* Two hosts reach only each other. */
    FAULT_RESET,
    FAULT_RESET_AT_BYTE,
    FAULT_OLD_CONNECTION, /* its bytes arrive after a new one was made */
    FAULT_DELAY_TAIL,
    FAULT_SLOW_LINK,
    /* disks */
    FAULT_SLOW_DISK,
    FAULT_STUCK_DISK,
    FAULT_FULL_DISK,
    FAULT_WRITE_ERROR,
    FAULT_FLUSH_ERROR,
    FAULT_READ_ERROR,
    FAULT_LATENT_WAL, /* A sector is unreadable until it is written. */
    FAULT_LATENT_DATA,
    FAULT_LATENT_MAP,
    FAULT_FLIP_WAL,
    FAULT_FLIP_SUPERBLOCK,
    FAULT_FLIP_META,
    FAULT_FLIP_MAP,
    FAULT_FLIP_DATA,
    FAULT_MISDIRECTED_WAL,
    FAULT_MISDIRECTED_DATA,
    FAULT_DISK_LOST,
    /* consequences of other faults */
    FAULT_RESTART_AFTER_ERROR, /* A daemon exited after an error, and was restarted. */
    FAULT_REFUSED_START,       /* A replica refused its damaged disk. */
    /* The sequences of faults that scenarios repeat (scenario.c). */
    FAULT_ROT_STORM, /* a WAL's newest batch rots while all are down, and one of the other replicas
                        returns late */
    FAULT_STALE_STREAM, /* a catch-up that began before a stream, and ends when that stream's front
                           end is replaced */
    FAULT_LATE_ANSWERS, /* A replica's replies arrive after the front end has changed its ballot. */
    FAULT_REPAIR_STORM, /* data rots faster than it is repaired */
    FAULT_TORN_LOG,     /* A replica repeatedly crashes with WAL batches in flight. */
    /* A stream opens at a replica that did not answer the PREPARE, and has unknown entries. */
    FAULT_TAILS,
    /* drawn from a stream of its own (tests/sim/faults/storage.c) */
    FAULT_STORAGE_GONE,
    /* losses of durable state (tests/sim/faults/lost.c) */
    FAULT_BLANK_WAL,
    FAULT_ZEROED_RUN,
    FAULT_OLDER_WAL,
    FAULT_OLDER_META,
    FAULT_FOREIGN_WAL,
    FAULT_FOREIGN_META,
    /* the scenarios `restore` and `stamps` alone (restore.c) */
    FAULT_RESTORED_DISK,
    FAULT_LASTING, /* a link or a disk is broken for longer than the status may hide it
                      (tests/sim/checks/status.h) */
    /* of a managed cluster (tests/sim/managed/faults.c) */
    FAULT_DAEMON_CRASH,
    FAULT_DAEMON_PAUSE,
    FAULT_DURING_COMMAND,
    FAULT_NEW_ADDRESS,
    FAULT_EMPTY_CATALOG,
    FAULT_STALE_CATALOG,
    FAULT_COPIED_DISK,
    /* of runs with guests (tests/sim/workload/guest.h) */
    FAULT_DELAYED_FLOW,
    FAULT_GUEST_FRONTEND,
    FAULT_DEPOSED_HOLDER,
    FAULT_STALE_TICKET,
    /* of wide volumes (tests/sim/faults/wide.h) */
    FAULT_STOPPED_CLOCK,
    FAULT_SLOW_GROUP,
    FAULT_RECOVERED_LEAD,
    FAULT_RECOVERED_FURTHER,
    FAULT_KINDS
};

/* A run with a scenario has only that scenario's faults, with suitable timing and requests.
 * tests/sim/README.md describes each. */
enum scenario_kind {
    SCENARIO_DRAWN, /* As an option, it lets the seed choose. */
    SCENARIO_NONE,
    SCENARIO_ROT,
    SCENARIO_STALE,
    SCENARIO_ANSWERS,
    SCENARIO_CROWD, /* storms of takeovers while all clients write the same few blocks */
    SCENARIO_REPAIR,
    SCENARIO_TORN,
    SCENARIO_SLOW_READS, /* a disk reads more slowly than it writes */
    SCENARIO_TAILS,
    SCENARIO_SCRUB,   /* only when asked for: an eighth of all small runs scrub anyway */
    SCENARIO_RESYNC,  /* very short logs, so that a replica needs a resync after each absence.
                         Never drawn, because nearly all seeds have some resyncs */
    SCENARIO_MEMBERS, /* voters are replaced, added and removed, and disks are lost for good. A
                         share of the ordinary runs does so, too */
    SCENARIO_RESIZE,  /* the volume's size changes all the time, with the faults of `members`. A
                         share of the ordinary runs does so, too */
    SCENARIO_LOST, /* a replica loses durable state, between frequent checkpoints. One does so in a
                      share of the ordinary runs, too */
    SCENARIO_RESTORE, /* a restored disk votes, so that committed logs contradict each other. Never
                         drawn: the usual checkers cannot hold */
    SCENARIO_STATUS,  /* one lasting fault, which the status must show. A share of the ordinary runs
                         has this scenario */
    SCENARIO_FULL,    /* disks are too small for the volume. A share of the ordinary runs has this
                         scenario */
    SCENARIO_STAMPS,  /* a disk is restored or copied while an observer survives. Never drawn */
    SCENARIO_SNAPSHOTS, /* many snapshots and clones, with resyncs, rot or moves. A share of all
 other runs has fewer of them */
    SCENARIO_GUESTS, /* clients repeat their writes on new connections. A share of the ordinary runs
                        has this scenario */
    SCENARIO_WIDE, /* snapshots, rewrites and takeovers meet slow groups and stopped clocks. A share
                      of the ordinary runs has this scenario */
    SCENARIO_WITNESS, /* a disk is destroyed while another member is behind. A share of the runs
                         with a witness has this scenario */
    SCENARIO_KINDS
};

const char *fault_name(unsigned kind);
const char *scenario_name(unsigned scenario_kind);

#endif
