#include "os/fs.h"
#include <string.h>

bool fs_is_path(const char *name) {
    return name[0] == '/' || strncmp(name, "./", 2) == 0 || strncmp(name, "../", 3) == 0;
}

bool fs_starts_with_drive(const char *path) {
    char letter = *path | 0x20;
    return letter >= 'a' && letter <= 'z' && path[1] == ':' && (path[2] == '/' || path[2] == '\\');
}
