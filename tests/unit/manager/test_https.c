/* SPDX-License-Identifier: Apache-2.0 */
/* Each HTTPS connection has its own thread, so the TLS library must keep nothing for a thread. */
#include <malloc.h>
#include <pthread.h>
#include <string.h>

#include "manager/http/https.h"
#include "tests/lib/test.h"

#define THREADS 1000u
#define KEY_BYTES 32u

static void *generate_key(void *key)
{
    return gnutls_key_generate(key, KEY_BYTES) == 0 ? key : NULL;
}

static void generate_key_in_new_thread(void)
{
    static uint8_t previous[KEY_BYTES];
    gnutls_datum_t key;
    pthread_t thread;
    void *result;
    assert_int_equal(pthread_create(&thread, NULL, generate_key, &key), 0);
    pthread_join(thread, &result);
    assert_non_null(result);
    assert_memory_not_equal(key.data, previous, KEY_BYTES);
    memcpy(previous, key.data, KEY_BYTES);
    gnutls_free(key.data);
}

TEST(a_thread_that_ends_leaves_no_memory_allocated)
{
    generate_key_in_new_thread();
    size_t before_bytes = mallinfo2().uordblks;
    for (unsigned i = 0; i < THREADS; i++)
        generate_key_in_new_thread();
    /* The smallest allocation takes 32 bytes. */
    assert_in_range(mallinfo2().uordblks, 0, before_bytes + (size_t)THREADS * 16);
}

TEST(missing_credentials_are_an_error)
{
    gnutls_certificate_credentials_t credentials;
    assert_true(https_load("/nonexistent", &credentials) < 0);
}
