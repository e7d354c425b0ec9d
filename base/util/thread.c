/* SPDX-License-Identifier: Apache-2.0 */
#include "base/util/thread.h"

#include <pthread.h>
#include <signal.h>

/* A process that locks all of its memory would also lock the whole default stack of 8 MiB. */
#define STACK_BYTES (1u << 20)

int thread_start(void *(*fn)(void *arg), void *arg)
{
    pthread_attr_t attributes;
    pthread_t thread;
    sigset_t all, before;

    pthread_attr_init(&attributes);
    pthread_attr_setdetachstate(&attributes, PTHREAD_CREATE_DETACHED);
    pthread_attr_setstacksize(&attributes, STACK_BYTES);

    /* A new thread inherits the signal mask of its creator. */
    sigfillset(&all);
    pthread_sigmask(SIG_BLOCK, &all, &before);
    int err = -pthread_create(&thread, &attributes, fn, arg);
    pthread_sigmask(SIG_SETMASK, &before, NULL);
    pthread_attr_destroy(&attributes);
    return err;
}
