/* SPDX-License-Identifier: Apache-2.0 */
/* See password.h. */
#include "manager/http/password.h"

#include <crypt.h>
#include <pthread.h>
#include <stdlib.h>

#include "base/util/must.h"
#include "base/util/text.h"

#define YESCRYPT "$y$"

int password_hash(struct api_password *p)
{
    /* A hash needs 16 MiB and a core. The lock leaves the other cores to this host's replicas. */
    static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
    char salt[CRYPT_GENSALT_OUTPUT_SIZE];

    const char *setting =
        p->setting[0] ? p->setting : crypt_gensalt_rn(YESCRYPT, 0, NULL, 0, salt, sizeof salt);
    if (!setting)
        return -errno;

    struct crypt_data *data = must_calloc(1, sizeof *data);
    pthread_mutex_lock(&lock);
    const char *hash = crypt_rn(p->text, setting, data, sizeof *data);
    int err = !hash ? -errno : strlen(hash) >= sizeof p->hash ? -EOVERFLOW : 0;
    pthread_mutex_unlock(&lock);
    if (hash && !err)
        TEXT_SET(p->hash, hash);

    explicit_bzero(data, sizeof *data);
    free(data);
    return err;
}
