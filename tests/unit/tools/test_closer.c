/* SPDX-License-Identifier: Apache-2.0 */
/* The closer must know whether the nbd driver is in the middle of a request. */

#include <endian.h>

#include "tests/lib/test.h"
#include "tools/device/driver/closer.h"

#define HEADER_BYTES sizeof(struct nbd_request_header)
#define WRITE_BYTES 4096u

static size_t put_request(uint8_t *at, uint16_t type)
{
    struct nbd_request_header header = {.magic = htobe32(NBD_REQUEST_MAGIC),
                                        .type = htobe16(type),
                                        .offset = htobe64(1u << 20),
                                        .length = htobe32(WRITE_BYTES)};
    memcpy(at, &header, sizeof header);
    return sizeof header + (type == NBD_CMD_WRITE ? WRITE_BYTES : 0);
}

static unsigned wait_after(const uint8_t *stream, size_t n_bytes, size_t piece_bytes)
{
    struct closer_position position = {0};
    for (size_t at = 0; at < n_bytes; at += piece_bytes)
        closer_advance(&position, stream + at, min_u64(piece_bytes, n_bytes - at));
    return closer_wait_ms(&position);
}

/* The stream begins with the rest of a write whose header the front end has taken. */
TEST(the_wait_is_short_only_between_two_requests)
{
    enum { REST_BYTES = 1001 };
    static uint8_t stream[REST_BYTES + 3 * HEADER_BYTES + WRITE_BYTES];
    size_t trim_end = REST_BYTES + put_request(stream + REST_BYTES, NBD_CMD_TRIM);
    size_t write_end = trim_end + put_request(stream + trim_end, NBD_CMD_WRITE);
    size_t read_end = write_end + put_request(stream + write_end, NBD_CMD_READ);

    /* A header in the data of a known write is no request. */
    put_request(stream + trim_end + 512, NBD_CMD_READ);

    unsigned without_header_ms = wait_after(stream, 0, 1);
    const size_t pieces[] = {1, 13, sizeof stream};
    for (size_t i = 0; i < ARRAY_LEN(pieces); i++) {
        for (size_t n = 0; n <= read_end; n++) {
            unsigned wait_ms = wait_after(stream, n, pieces[i]);
            if (n < trim_end)
                assert_int_equal(wait_ms, without_header_ms);
            else if (n == trim_end || n == write_end || n == read_end)
                assert_true(wait_ms < without_header_ms);
            else
                assert_true(wait_ms > without_header_ms);
        }
    }
}

TEST(the_search_starts_again_after_data_that_looked_like_a_header)
{
    static uint8_t stream[2 * HEADER_BYTES + 100];
    size_t data_end = put_request(stream, NBD_CMD_READ) + 100;
    put_request(stream + data_end, NBD_CMD_READ);

    assert_int_equal(wait_after(stream, data_end, 7), wait_after(stream, 0, 1));
    assert_int_equal(wait_after(stream, sizeof stream, 7), wait_after(stream, HEADER_BYTES, 7));
}
