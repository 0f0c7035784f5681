#include "tests/c/system/file/contenders.h"
#include "os/clock.h"
#include "os/random.h"
#include "tests/c/lib/blocking.h"
#include <fcntl.h>
#include <poll.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

static _Noreturn void die(const char *what, const char *detail) {
    fprintf(stderr, "%s: %s\n", what, detail);
    _exit(99);
}

char dir[64];

int dir_setup(void **state) {
    (void)state;
    strcpy(dir, "/tmp/pawl-file-XXXXXX");
    return mkdtemp(dir) ? 0 : -1;
}

int dir_teardown(void **state) {
    (void)state;
    return shell("rm -rf %s", dir);
}

const char *in_dir(const char *file) {
    static char path[700];
    snprintf(path, sizeof path, "%s/%s", dir, file);
    return path;
}

char *read_file(const char *path, size_t *ret_size) {
    struct stat info;
    int fd = open(path, O_RDONLY | O_CLOEXEC);
    if (fd < 0 || fstat(fd, &info) != 0) die("cannot read", path);
    char *data = malloc((size_t)info.st_size + 1);
    ssize_t n = data ? read(fd, data, (size_t)info.st_size) : -1;
    if (n != info.st_size) die("cannot read", path);
    data[n] = 0;
    close(fd);
    if (ret_size) *ret_size = (size_t)n;
    return data;
}

void write_file(const char *path, const void *data, size_t size) {
    int fd = open(path, O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0600);
    if (fd < 0 || write(fd, data, size) != (ssize_t)size) die("cannot write", path);
    close(fd);
}

void contender_open(struct contender *ret, const char *path, const char *name) {
    char text[600];
    struct url *url;
    *ret = (struct contender){.error = PAWL_ERROR_INIT,
                              .request = {.name = name,
                                          .name_len = strlen(name),
                                          .ttl_ms = 15000,
                                          .holder_info = "pid=1&command=test"}};
    random_bytes(ret->request.owner, sizeof ret->request.owner);
    snprintf(text, sizeof text, "file:%s", path);
    if (url_parse(text, &url, &ret->error)) die(text, ret->error.message);
    if (blocking_open(&file_backend, url, &ret->backend, &ret->error) != OP_OK)
        die(text, ret->error.message);
    url_free(url);
    if (file_backend.conn->connect(ret->backend, default_deadline(), &ret->conn, &ret->error) !=
        OP_OK)
        die(text, ret->error.message);
}

void contender_close(struct contender *contender) {
    contender_cancel(contender);
    if (contender->held) contender_release(contender);
    blocking_disconnect(&file_backend, &contender->conn);
    file_backend.conn->close(contender->backend, false);
}

struct deadline default_deadline(void) {
    return (struct deadline){clock_after_ms(clock_now_ns(), 10000), -1};
}

enum op_result contender_acquire(struct contender *contender, bool queue) {
    struct lock_grant grant = {0};
    enum op_result result =
        blocking_acquire(&file_backend, &contender->conn, &contender->request, queue,
                         default_deadline(), &grant, &contender->busy, &contender->error);
    if (result == OP_OK) {
        contender->grant = grant;
        contender->grant.request = &contender->request;
        contender->held = true;
    }
    return result;
}

bool contender_wait(struct contender *contender) {
    int64_t deadline_ns = clock_after_ms(clock_now_ns(), 20000);
    enum op_result result;
    while ((result = contender_acquire(contender, true)) == OP_REJECTED) {
        int64_t retry_ns = clock_after_ms(clock_now_ns(), contender->busy.retry_after_ms);
        if (clock_now_ns() >= deadline_ns) return false;
        clock_wait_fd(contender->busy.wake_fd, POLLIN,
                      retry_ns < deadline_ns ? retry_ns : deadline_ns, -1);
    }
    return result == OP_OK;
}

void contender_release(struct contender *contender) {
    blocking_release(&file_backend, &contender->conn, &contender->grant, default_deadline(),
                     &contender->error);
    file_backend.lock->free_grant(&contender->grant, false);
    contender->held = false;
}

void contender_cancel(struct contender *contender) {
    blocking_cancel(&file_backend, &contender->conn, &contender->request, default_deadline(),
                    &contender->error);
}

struct record_list {
    struct listed_record *records;
    int n;
    int capacity;
};

static bool collect_record(const struct lock_record *record, void *data) {
    struct record_list *list = data;
    if (list->n < list->capacity) {
        struct listed_record *listed = list->records + list->n;
        listed->record = *record;
        snprintf(listed->name, sizeof listed->name, "%s", record->name);
        snprintf(listed->holder_info, sizeof listed->holder_info, "%s", record->holder_info);
    }

    list->n++;
    return true;
}

int contender_list(struct contender *contender, const char *name, struct listed_record *ret,
                   int capacity) {
    struct record_list list = {ret, 0, capacity};
    if (file_backend.admin->list(contender->conn, name, collect_record, &list, default_deadline(),
                                 &contender->error) != OP_OK)
        die("cannot list locks", contender->error.message);
    return list.n;
}

int shell(const char *format, ...) {
    char command[2000];
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(command, sizeof command, format, arguments);
    va_end(arguments);
    int status = system(command);
    return WIFEXITED(status) ? WEXITSTATUS(status) : 256 + WTERMSIG(status);
}
