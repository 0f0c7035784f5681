#include "os/library.h"
#include <dlfcn.h>
#include <stddef.h>

/* Only a static executable has no dynamic symbols. */
const char *library_obstacle(void) {
    if (dlsym(RTLD_DEFAULT, "malloc")) return NULL;
    return "this program is linked statically; use a dynamic build, such as the command's -glibc "
           "archive";
}
