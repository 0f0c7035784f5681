#include "tests/system/file/contenders.h"
#include "os/clock.h"
#include "os/random.h"
#include <dirent.h>
#include <fcntl.h>
#include <poll.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

static _Noreturn void die(const char *what, const char *why) {
    fprintf(stderr, "%s: %s\n", what, why);
    _exit(99);
}

const char *new_dir(char ret[64]) {
    strcpy(ret, "/tmp/pawl-file-XXXXXX");
    if (!mkdtemp(ret)) die("mkdtemp", ret);
    return ret;
}

void remove_dir(const char *path) {
    DIR *listing = opendir(path);
    for (struct dirent *entry; listing && (entry = readdir(listing));) {
        char inner[600];
        if (strcmp(entry->d_name, ".") == 0 || strcmp(entry->d_name, "..") == 0) continue;
        snprintf(inner, sizeof inner, "%s/%s", path, entry->d_name);
        if (unlink(inner) != 0) remove_dir(inner);
    }
    if (listing) closedir(listing);
    rmdir(path);
}

char dir[64];

int dir_setup(void **state) {
    (void)state;
    new_dir(dir);
    return 0;
}

int dir_teardown(void **state) {
    (void)state;
    remove_dir(dir);
    return 0;
}

const char *in_dir(const char *file) {
    static char path[700];
    snprintf(path, sizeof path, "%s/%s", dir, file);
    return path;
}

char *read_file(const char *path, size_t *ret_size) {
    struct stat st;
    int fd = open(path, O_RDONLY | O_CLOEXEC);
    if (fd < 0 || fstat(fd, &st) != 0) die("read", path);
    char *data = malloc((size_t)st.st_size + 1);
    ssize_t n = data ? read(fd, data, (size_t)st.st_size) : -1;
    if (n != st.st_size) die("read", path);
    data[n] = 0;
    close(fd);
    if (ret_size) *ret_size = (size_t)n;
    return data;
}

void write_file(const char *path, const void *data, size_t size) {
    int fd = open(path, O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0600);
    if (fd < 0 || write(fd, data, size) != (ssize_t)size) die("write", path);
    close(fd);
}

void party_open(struct party *ret, const char *path, const char *name) {
    char text[600];
    struct url *url;
    *ret = (struct party){.error = PAWL_ERROR_INIT,
                          .request = {.name = name,
                                      .name_len = strlen(name),
                                      .ttl_ms = 15000,
                                      .holder_info = "pid=1&command=test"}};
    random_bytes(ret->request.owner, sizeof ret->request.owner);
    snprintf(text, sizeof text, "file:%s", path);
    if (url_parse(text, &url, &ret->error)) die(text, ret->error.message);
    if (file_backend.open(url, &ret->backend, &ret->error) != OP_OK) die(text, ret->error.message);
    url_free(url);
    if (file_backend.connect(ret->backend, soon(), &ret->conn, &ret->error) != OP_OK)
        die(text, ret->error.message);
}

void party_close(struct party *party) {
    contender_cancel(party);
    if (party->held) party_release(party);
    file_backend.disconnect(party->conn, false);
    file_backend.close(party->backend, false);
}

struct deadline soon(void) {
    return (struct deadline){clock_after_ms(clock_now_ns(), 10000), -1};
}

enum op_result contender_acquire(struct party *party, bool queue) {
    struct lock_grant grant = {0};
    enum op_result result = file_backend.acquire(party->conn, &party->request, queue, soon(),
                                                 &grant, &party->busy, &party->error);
    if (result == OP_OK) {
        party->grant = grant;
        party->grant.request = &party->request;
        party->held = true;
    }
    return result;
}

bool party_wait(struct party *party) {
    int64_t end = clock_after_ms(clock_now_ns(), 20000);
    enum op_result result;
    while ((result = contender_acquire(party, true)) == OP_REJECTED) {
        int64_t again = clock_after_ms(clock_now_ns(), party->busy.retry_after_ms);
        if (clock_now_ns() >= end) return false;
        clock_wait_fd(party->busy.wake_fd, POLLIN, again < end ? again : end, -1);
    }
    return result == OP_OK;
}

void party_release(struct party *party) {
    struct lock_grant *one = &party->grant;
    enum op_result result;
    file_backend.release(party->conn, &one, 1, soon(), &result, &party->error);
    file_backend.free_grant(&party->grant, false);
    party->held = false;
}

void contender_cancel(struct party *party) {
    file_backend.cancel(party->conn, &party->request, soon(), &party->error);
}

struct collect {
    struct seen *to;
    int n, most;
};

static bool collect(const struct lock_record *record, void *data) {
    struct collect *all = data;
    if (all->n < all->most) {
        struct seen *seen = all->to + all->n;
        seen->record = *record;
        snprintf(seen->name, sizeof seen->name, "%s", record->name);
        snprintf(seen->holder_info, sizeof seen->holder_info, "%s", record->holder_info);
    }
    all->n++;
    return true;
}

int party_records(struct party *party, const char *name, struct seen *ret, int most) {
    struct collect all = {ret, 0, most};
    if (file_backend.list(party->conn, name, collect, &all, soon(), &party->error) != OP_OK)
        die("records", party->error.message);
    return all.n;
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
