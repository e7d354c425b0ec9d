/* SPDX-License-Identifier: Apache-2.0 */
/* Prints each sample message that has no payload as one line of hex digits, for test_trust.py. */
#include <stdio.h>

#include "tests/lib/base/wire_samples.h"

int main(void)
{
    static uint8_t frame[FRAME_MAX] __attribute__((aligned(8)));
    samples_setup(NULL);
    for (const struct sample *s = samples; s < samples + n_samples; s++) {
        size_t len = s->payload_len ? 0 : wire_encode(&s->m, 0, frame);
        for (size_t i = 0; i < len; i++)
            printf("%02x", frame[i]);
        putchar('\n');
    }
    return samples_teardown(NULL);
}
