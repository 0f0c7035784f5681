#include "os/fs.h"
#include <string.h>

bool fs_is_path(const char *name) {
    return name[0] == '/' || strncmp(name, "./", 2) == 0 || strncmp(name, "../", 3) == 0;
}
