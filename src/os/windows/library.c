#include "os/library.h"

const char *library_obstacle(void) {
    return "pawl cannot load it on Windows; keep the locks in another service, such as Redis. A "
           "fence "
           "in MySQL works through the application's own driver";
}
