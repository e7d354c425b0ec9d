/* See tls_kernel.h. */
#include "base/tls_kernel.h"

#include <endian.h>
#include <errno.h>
#include <linux/tls.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <pthread.h>
#include <unistd.h>

/* Each cipher has a struct of its own, with the same members in other sizes. */
#define FILL(to, k, sequence)                                                                                                                            \
    (memcpy((to).key, (k)->key, sizeof(to).key), memcpy((to).salt, (k)->iv, sizeof(to).salt), memcpy((to).iv, (k)->iv + sizeof(to).salt, sizeof(to).iv), \
     memcpy((to).rec_seq, sequence, sizeof(to).rec_seq), sizeof(to))

int tls_kernel_give(int fd, const struct tls_keys *k)
{
    union {
        struct tls_crypto_info info;
        struct tls12_crypto_info_aes_gcm_128 aes128;
        struct tls12_crypto_info_aes_gcm_256 aes256;
        struct tls12_crypto_info_chacha20_poly1305 chacha;
    } c = {.info.version = TLS_1_3_VERSION};
    uint64_t sequence = htobe64(k->sequence);
    socklen_t len;
    if (setsockopt(fd, IPPROTO_TCP, TCP_ULP, "tls", sizeof "tls") < 0 && errno != EEXIST)
        return -errno;
    if (k->cipher == AEAD_AES_128_GCM) {
        c.info.cipher_type = TLS_CIPHER_AES_GCM_128;
        len = FILL(c.aes128, k, &sequence);
    } else if (k->cipher == AEAD_AES_256_GCM) {
        c.info.cipher_type = TLS_CIPHER_AES_GCM_256;
        len = FILL(c.aes256, k, &sequence);
    } else {
        c.info.cipher_type = TLS_CIPHER_CHACHA20_POLY1305;
        len = FILL(c.chacha, k, &sequence);
    }
    int err = setsockopt(fd, SOL_TLS, k->seals ? TLS_TX : TLS_RX, &c, len) < 0 ? -errno : 0;
    explicit_bzero(&c, sizeof c);
    return err;
}

static bool updates_keys;

/* On a socket that is connected to itself: one that has been given keys cannot go back. */
static void try_update(void)
{
    const struct tls_keys none = {.cipher = AEAD_AES_128_GCM, .seals = true};
    const struct timeval patience = {.tv_usec = 100000};
    struct sockaddr_in self = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    struct sockaddr *sa = (struct sockaddr *)&self;
    socklen_t len = sizeof self;
    int fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    if (fd < 0)
        return;
    (void)setsockopt(fd, SOL_SOCKET, SO_SNDTIMEO, &patience, sizeof patience);
    if (bind(fd, sa, len) == 0 && getsockname(fd, sa, &len) == 0 && connect(fd, sa, len) == 0 && tls_kernel_give(fd, &none) == 0)
        updates_keys = tls_kernel_give(fd, &none) == 0;
    close(fd);
}

bool tls_kernel_updates_keys(void)
{
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    pthread_once(&once, try_update);
    return updates_keys;
}

void tls_kernel_set_type(struct msghdr *m, struct tls_kernel_control *control, enum tls_content type)
{
    *control = (struct tls_kernel_control){0};
    m->msg_control = control->bytes;
    m->msg_controllen = sizeof control->bytes;
    struct cmsghdr *h = CMSG_FIRSTHDR(m);
    *h = (struct cmsghdr){.cmsg_level = SOL_TLS, .cmsg_type = TLS_SET_RECORD_TYPE, .cmsg_len = CMSG_LEN(1)};
    *CMSG_DATA(h) = (uint8_t)type;
}
