/* TLS by the kernel (its Documentation/networking/tls.rst): who has the descriptor afterwards says, or hears, plain text on it. TCP alone. */
#ifndef QBD_BASE_TLS_KERNEL_H
#define QBD_BASE_TLS_KERNEL_H

#include <sys/socket.h>

#include "base/tls_record.h"

/* The kernel goes on where these keys stand, in their direction. -errno, and the socket works as before; -ENOENT: it has no TLS. */
MUST_USE int tls_kernel_give(int fd, const struct tls_keys *k);
/* Whether it has TLS, and takes other keys for a direction that has some (Linux 6.14). It is asked once. */
bool tls_kernel_updates_keys(void);

struct tls_kernel_control {
    _Alignas(struct cmsghdr) uint8_t bytes[CMSG_SPACE(1)];
};
/* What m sends is a record of that type. `control` lives as long as m. */
void tls_kernel_set_type(struct msghdr *m, struct tls_kernel_control *control, enum tls_content type);

#endif
