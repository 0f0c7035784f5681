/* Replaces the header of wasi-libc, whose address has no path. */
#ifndef PAWL_OS_WASM_SYS_UN_H
#define PAWL_OS_WASM_SYS_UN_H
#include <sys/socket.h>

struct sockaddr_un {
    sa_family_t sun_family;
    char sun_path[108];
};
#endif
