#include "base/password.h"
#include "base/password_pipe.h"
#include "os/compat.h"
#include "os/fs.h"
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdlib.h>
#include <unistd.h>

/* Protects password_source.current of all URLs. No other mutex is locked under it. */
static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;

static void lock_passwords(void) {
    pthread_mutex_lock(&mutex);
}

static void unlock_passwords(void) {
    pthread_mutex_unlock(&mutex);
}

__attribute__((constructor)) static void register_fork_handlers(void) {
    pthread_atfork(lock_passwords, unlock_passwords, unlock_passwords);
}

int password_set(const struct url *url, const char *text, pawl_error *error) {
    if (!url->password_source.current)
        return error_set(
            error, PAWL_EINVALID, NULL,
            "cannot set the password; set the option `password` when you open the client");
    if (!text) return PAWL_OK;
    if (strlen(text) >= PASSWORD_SIZE)
        return error_set(error, PAWL_EINVALID, NULL, "a password has at most %d bytes",
                         PASSWORD_SIZE - 1);

    lock_passwords();
    password_erase(url->password_source.current);
    strcpy(url->password_source.current->text, text);
    unlock_passwords();
    return PAWL_OK;
}

/* Reads the first line. Sets errno on failure. */
static bool read_file(const char *path, struct password_buffer *buffer) {
    int fd = open(path, O_RDONLY | O_NOCTTY | O_CLOEXEC);
    if (fd < 0) return false;

    size_t used = 0;
    ssize_t n;
    while ((n = TEMP_FAILURE_RETRY(read(fd, buffer->text + used, PASSWORD_SIZE - used))) > 0)
        used += (size_t)n;
    int read_errno = errno;
    close(fd);

    errno = n < 0 ? read_errno : EFBIG;
    if (n < 0 || used == PASSWORD_SIZE) return false;

    buffer->text[used] = 0;
    buffer->text[strcspn(buffer->text, "\r\n")] = 0;
    errno = ENODATA;
    return *buffer->text;
}

const char *password_read(const struct password_source *source, const char *fallback,
                          struct password_buffer *buffer) {
    if (*source->file) return read_file(source->file, buffer) ? buffer->text : fallback;
    if (!source->current) return fallback;

    lock_passwords();
    *buffer = *source->current;
    unlock_passwords();
    return buffer->text;
}

static int attach_file(struct url *url, const char *file, struct password_buffer *buffer,
                       pawl_error *error) {
    char path[PATH_MAX];

    if (url->password || url_param(url, "password"))
        return error_set(error, PAWL_EINVALID, NULL,
                         "url %s: give either a password or password-file", url->redacted);
    if (!fs_absolute(file, path) || !read_file(path, buffer))
        return error_errno(error, PAWL_EINVALID, NULL, "cannot read the password file %s", file);
    if (strlen(path) >= PASSWORD_PATH_SIZE)
        return error_set(error, PAWL_EINVALID, NULL, "the path of the password file is too long");

    if (!password_is_read_once(path)) strcpy(url->password_source.file, path);
    return PAWL_OK;
}

static bool has_login(const char *scheme) {
    return strcmp(scheme, "file") != 0 && strcmp(scheme, "mem") != 0 && strcmp(scheme, "dir") != 0;
}

static int attach_option(struct url *url, const char *password, pawl_error *error) {
    url->password_source.current = malloc(sizeof *url->password_source.current);
    if (!url->password_source.current)
        return error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
    return password_set(url, password, error);
}

int password_attach(struct url *url, const char *password, pawl_error *error) {
    const char *file = has_login(url->scheme) ? url_param(url, "password-file") : NULL;
    if (password && file)
        return error_set(error, PAWL_EINVALID, NULL,
                         "url %s: the password has two sources; remove password-file or the "
                         "option `password`",
                         url->redacted);

    int code = password ? attach_option(url, password, error) : PAWL_OK;
    if (code || !has_login(url->scheme) || (!password && !file)) return code;

    AUTO_PASSWORD buffer;
    if (file) {
        code = attach_file(url, file, &buffer, error);
        if (code) return code;
        password = buffer.text;
    }

    if (url->password) explicit_bzero(url->password, strlen(url->password));
    free(url->password);
    url->password = strdup(password);
    return url->password ? PAWL_OK : error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
}
