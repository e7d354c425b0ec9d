/* SPDX-License-Identifier: Apache-2.0 */
/* CRC32C (Castagnoli, reflected, with the inversions of RFC 3720). The checksum of "123456789" is
 * 0xE3069283. */
#ifndef QBD_BASE_UTIL_CRC32C_H
#define QBD_BASE_UTIL_CRC32C_H

#include "base/util/types.h"

/* Returns the checksum of the n bytes at p. */
uint32_t crc32c(const void *p, size_t n);
/* Extends crc, the checksum of the preceding bytes, by the n bytes at p. With crc == 0, the result
 * equals crc32c(p, n). */
uint32_t crc32c_extend(uint32_t crc, const void *p, size_t n);
/* Returns the checksum of the 4 KiB at p. The caller is about to ask for the n_following blocks
 * that lie directly behind them in memory. */
uint32_t crc32c_block(const void *p, size_t n_following);

/* The checksum of 4096 zero bytes. A unit test verifies it. */
#define CRC32C_ZERO_BLOCK 0x98F94189u

#endif
