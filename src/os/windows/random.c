#include "os/random.h"
#include "os/windows/win32.h"
#include <bcrypt.h>

void random_bytes(void *ret, size_t size) {
    while (BCryptGenRandom(NULL, ret, (ULONG)size, BCRYPT_USE_SYSTEM_PREFERRED_RNG) != 0)
        Sleep(1);
}
