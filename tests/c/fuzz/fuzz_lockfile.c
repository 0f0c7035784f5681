/* Fuzzes the parsers for lock files, file names and the token counter. Holder info must be
 * printable and bounded. Accepted names and counters must survive a round trip unchanged. */
#include "backends/file/lockfile.h"
#include "backends/file/token.c"
#include "tests/c/fuzz/fuzz.h"
#include <stdlib.h>
#include <sys/mman.h>

static void check_lock_file(int fd, int64_t size) {
    struct slot slot;
    char name[NAME_MAX_LOCK + 1];
    char file[NAME_FILE_SIZE];
    char decoded[NAME_MAX_LOCK + 1];

    for (int i = 0; i < lockfile_slots(size); i++)
        if (lockfile_read(fd, i, &slot)) {
            MUST(strlen(slot.holder_info) < sizeof slot.holder_info && strchr("xswr", slot.kind));
            for (const char *cursor = slot.holder_info; *cursor; cursor++)
                MUST(*cursor > ' ' && *cursor <= '~');
            MUST(!lockfile_slot_is_live(fd, &slot));
        }
    MUST(!lockfile_holder(fd, &slot));
    if (!lockfile_has_header(fd) || !lockfile_name(fd, name) ||
        !name_encode(name, strlen(name), file))
        return;
    if (!name_is_short(file)) MUST(name_decode(file, decoded) && strcmp(decoded, name) == 0);
}

static void check_counter(const uint8_t *data, size_t size) {
    char text[COUNTER_SIZE] = {0};
    char formatted[COUNTER_SIZE];
    struct counter_state state;
    memcpy(text, data, size < sizeof text ? size : sizeof text);
    if (!parse_state(text, &state)) return;
    MUST(state.since <= state.last && state.last <= state.bound && state.synced <= state.bound);
    print_state(&state, formatted);
    MUST(memcmp(text, formatted, sizeof text) == 0);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    static int fd = -1;
    char name[NAME_MAX_LOCK + 1];
    char file[NAME_FILE_SIZE];
    char *text = malloc(size + 1);

    if (fd < 0) fd = memfd_create("lock", MFD_CLOEXEC);
    if (!text || ftruncate(fd, 0) != 0 || pwrite(fd, data, size, 0) != (ssize_t)size) abort();
    check_lock_file(fd, (int64_t)size);
    check_counter(data, size);

    memcpy(text, data, size);
    text[size] = 0;
    if (name_decode(text, name))
        MUST(name_encode(name, strlen(name), file) && strcmp(file, text) == 0);
    if (name_encode(text, size, file))
        MUST(strlen(file) < sizeof file && *file != '.' && !strchr(file, '/'));
    free(text);
    return 0;
}
