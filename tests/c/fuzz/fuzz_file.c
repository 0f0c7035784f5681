/* Fuzzes the file backend with files that another program may have written. A file that the backend
 * rejects must stay unchanged.
 *
 * The first byte selects how the rest is used: 'c' as the token counter, 's' as the slots of a
 * valid lock file (one per line), and any other value as a whole lock file. */
#include "backend.h"
#include "backends/file/lockfile.h"
#include "backends/file/token.h"
#include "os/clock.h"
#include "tests/c/fuzz/fuzz.h"
#include "tests/c/lib/blocking.h"
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <unistd.h>

enum { INPUT_LIMIT = 65536, HEADER_BYTES = 2048, SLOT_BYTES = 512 };

extern const struct backend_ops file_backend;
static char dir[] = "/dev/shm/pawl-fuzz-XXXXXX";
static char lock_path[64];
static char counter_path[64];
static char good_lock[INPUT_LIMIT];
static char good_counter[COUNTER_SIZE];
static struct backend *backend;
static struct backend_conn *conn;

static struct deadline short_deadline(void) {
    return (struct deadline){clock_after_ms(clock_now_ns(), 2000), -1};
}

static void remove_files(void) {
    unlink(lock_path);
    unlink(counter_path);
    rmdir(dir);
}

static size_t read_file(const char *path, char *ret, size_t capacity) {
    int fd = open(path, O_RDONLY | O_CLOEXEC);
    ssize_t n = fd < 0 ? -1 : read(fd, ret, capacity);
    if (fd >= 0) close(fd);
    return n < 0 ? 0 : (size_t)n;
}

static void write_file(const char *path, const char *text, size_t size) {
    int fd = open(path, O_WRONLY | O_TRUNC | O_CREAT | O_CLOEXEC, 0600);
    MUST(fd >= 0 && write(fd, text, size) == (ssize_t)size);
    close(fd);
}

static enum op_result acquire_and_release(void) {
    struct lock_request request = {.name = "n",
                                   .name_len = 1,
                                   .owner = {1},
                                   .ttl_ms = 1000,
                                   .holder_info = "pid=1&command=fuzz"};
    struct lock_grant grant = {0};
    struct lock_busy_info busy = {.wake_fd = -1};
    pawl_error error = PAWL_ERROR_INIT;
    enum op_result result = blocking_acquire(&file_backend, &conn, &request, false,
                                             short_deadline(), &grant, &busy, &error);

    if (result == OP_OK) {
        MUST(grant.token > 0);
        MUST(blocking_release(&file_backend, &conn, &grant, short_deadline(), &error) == OP_OK);
        file_backend.lock->free_grant(&grant, false);
    } else if (result == OP_REJECTED) {
        MUST(strlen(busy.holder) < sizeof busy.holder);
    } else {
        MUST(error.code && error.message[0]);
    }
    return result;
}

static void set_up(void) {
    char text[64];
    struct url *url;

    MUST(mkdtemp(dir));
    atexit(remove_files);
    snprintf(text, sizeof text, "file:%s", dir);
    snprintf(lock_path, sizeof lock_path, "%s/n", dir);
    snprintf(counter_path, sizeof counter_path, "%s/%s", dir, COUNTER_FILE);
    MUST(url_parse(text, &url, NULL) == PAWL_OK &&
         blocking_open(&file_backend, url, &backend, NULL) == OP_OK);
    url_free(url);
    MUST(file_backend.conn->connect(backend, short_deadline(), &conn, NULL) == OP_OK);
    MUST(acquire_and_release() == OP_OK);
    MUST(read_file(lock_path, good_lock, sizeof good_lock) >= HEADER_BYTES);
    MUST(read_file(counter_path, good_counter, sizeof good_counter) == COUNTER_SIZE);
}

static bool check_record(const struct lock_record *record, void *data) {
    (void)data;
    MUST(record->name && record->holder_info && record->position >= 0);
    return true;
}

/* Locks every byte of the file, so that the backend treats every slot as live. */
static void list_while_locked(void) {
    pawl_error error = PAWL_ERROR_INIT;
    struct flock all = {.l_type = F_WRLCK, .l_whence = SEEK_SET};
    int fd = open(lock_path, O_RDWR | O_CLOEXEC);
    MUST(fd >= 0 && fcntl(fd, F_OFD_SETLK, &all) == 0 && flock(fd, LOCK_EX) == 0);
    file_backend.admin->list(conn, "n", check_record, NULL, short_deadline(), &error);
    file_backend.admin->list(conn, NULL, check_record, NULL, short_deadline(), &error);
    MUST(acquire_and_release() != OP_OK);
    close(fd);
}

static void fill_slots(char *file, const uint8_t *data, size_t size) {
    memset(file + HEADER_BYTES, 0, INPUT_LIMIT - HEADER_BYTES);
    for (size_t slot = 0, offset = 0;
         offset < size && HEADER_BYTES + (slot + 1) * SLOT_BYTES <= INPUT_LIMIT; slot++) {
        const uint8_t *end = memchr(data + offset, '\n', size - offset);
        size_t n = end ? (size_t)(end - data) - offset + 1 : size - offset;
        memcpy(file + HEADER_BYTES + slot * SLOT_BYTES, data + offset,
               n < SLOT_BYTES ? n : SLOT_BYTES);
        offset += n;
    }
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    static char file[INPUT_LIMIT];
    static char after[INPUT_LIMIT];

    if (!backend) set_up();
    if (size < 1 || size > INPUT_LIMIT) return 0;
    const char *content = (const char *)data + 1;
    size_t length = size - 1;
    if (data[0] == 'c') {
        write_file(counter_path, content, length);
        struct token_info tokens;
        pawl_error error = PAWL_ERROR_INIT;
        enum op_result result =
            file_backend.admin->tokens(conn, false, 0, short_deadline(), &tokens, &error);
        /* A damaged counter must be preserved for inspection. */
        if (acquire_and_release() == OP_FAILED)
            MUST(read_file(counter_path, after, sizeof after) == length &&
                 memcmp(after, content, length) == 0);
        MUST(result == OP_OK || error.message[0]);
        unlink(counter_path);
        write_file(counter_path, good_counter, sizeof good_counter);
        return 0;
    }

    if (data[0] == 's') {
        memcpy(file, good_lock, HEADER_BYTES);
        fill_slots(file, data + 1, size - 1);
        content = file;
        length = INPUT_LIMIT;
    }

    write_file(lock_path, content, length);
    list_while_locked();
    if (acquire_and_release() == OP_FAILED)
        MUST(read_file(lock_path, after, sizeof after) == length &&
             memcmp(after, content, length) == 0);
    return 0;
}
