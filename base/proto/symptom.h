/* SPDX-License-Identifier: Apache-2.0 */
/* The symptoms that a shard observes of its own disk. They are further bits of shard_summary.flags.
 *
 * A symptom is not yet a problem. manager/health/common/disk_judgment.h compares it with those of
 * the other disks and with the disk's past. */
#ifndef QBD_BASE_PROTO_SYMPTOM_H
#define QBD_BASE_PROTO_SYMPTOM_H

#define SYMPTOM_DELAYED_MS 50u
#define SYMPTOM_SLOW_MS 200u

enum symptom {
    SYMPTOM_HUNG = 1 << 16,    /* An operation has taken REPORT_STALL_NS, and has not ended. */
    SYMPTOM_DELAYED = 1 << 17, /* Some recent writes took SYMPTOM_DELAYED_MS. */
    SYMPTOM_SLOW = 1 << 18,    /* Nearly all recent writes took SYMPTOM_SLOW_MS. */
    /* These two are set for a few seconds after the event. */
    SYMPTOM_CRASHED = 1 << 19, /* The previous process has ended without an orderly stop. */
    SYMPTOM_DAMAGED = 1 << 20, /* Further blocks were damaged, or the drive had an error. */
    /* Its address book has encrypt-data off. This says nothing about the disk's health. */
    SYMPTOM_UNENCRYPTED = 1 << 21,
    /* Its file system cannot keep data, and an operator has allowed that. It is no fault either. */
    SYMPTOM_VOLATILE = 1 << 22,
};
#define SYMPTOM_MASK 0xffff0000u

#endif
