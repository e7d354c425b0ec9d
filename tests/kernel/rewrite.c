/* SPDX-License-Identifier: Apache-2.0 */
/* Writes a few blocks of a device over and over, each with a number that grows, and reads every
 * write back: one that was sent twice and comes late the second time puts an older number there.
 *
 *   rewrite DEVICE     until SIGTERM; exit status 1 when a block does not hold what was written to
 * it last */
#include <err.h>
#include <fcntl.h>
#include <pthread.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#define BLOCK 4096u
#define WRITERS 32u
#define START (UINT64_C(64) << 20) /* bytes into the device: what comes before is others' */

static int device;
static volatile sig_atomic_t over;

static void on_term(int signo)
{
    over = signo;
}

static void *write_one_block(void *number)
{
    off_t at = (off_t)(START + (uintptr_t)number * BLOCK);
    uint64_t *block = aligned_alloc(BLOCK, BLOCK), n = 0;
    if (!block)
        errx(2, "out of memory");
    while (!over) {
        n++;
        for (unsigned i = 0; i < BLOCK / sizeof n; i++)
            block[i] = n;
        if (pwrite(device, block, BLOCK, at) != BLOCK)
            err(1, "write %llu of block %lld", (unsigned long long)n, (long long)at / BLOCK);
        if (pread(device, block, BLOCK, at) != BLOCK)
            err(1, "reading block %lld", (long long)at / BLOCK);
        for (unsigned i = 0; i < BLOCK / sizeof n; i++)
            if (block[i] != n)
                errx(1, "block %lld holds write %llu after write %llu was acknowledged",
                     (long long)at / BLOCK, (unsigned long long)block[i], (unsigned long long)n);
    }
    free(block);
    return (void *)(uintptr_t)n;
}

int main(int argc, char **argv)
{
    pthread_t writer[WRITERS];
    uint64_t sum = 0;
    if (argc != 2 || (device = open(argv[1], O_RDWR | O_DIRECT)) < 0)
        err(2, "rewrite DEVICE: %s", argc == 2 ? argv[1] : "which?");
    signal(SIGTERM, on_term);
    for (uintptr_t i = 0; i < WRITERS; i++)
        if (pthread_create(&writer[i], NULL, write_one_block, (void *)i) != 0)
            errx(2, "no thread");
    for (unsigned i = 0; i < WRITERS; i++) {
        void *n;
        pthread_join(writer[i], &n);
        sum += (uintptr_t)n;
    }
    printf("%llu writes of %u blocks, each read back\n", (unsigned long long)sum, WRITERS);
    return 0;
}
