#include "base/password.h"
#include "base/password_pipe.h"
#include "os/compat.h"
#include "os/fs.h"
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdlib.h>
#include <unistd.h>

/* Protects url->set_password of all URLs. No other mutex is locked under it. */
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
    if (!url->set_password)
        return error_set(error, PAWL_EINVALID, NULL,
                         "cannot set the password; pass first_password when you open the handle");
    if (!text) return PAWL_OK;
    if (strlen(text) >= PASSWORD_SIZE)
        return error_set(error, PAWL_EINVALID, NULL, "a password has at most %d bytes",
                         PASSWORD_SIZE - 1);

    lock_passwords();
    password_erase(url->set_password);
    strcpy(url->set_password->text, text);
    unlock_passwords();
    return PAWL_OK;
}

static int read_set_password(char *buffer, size_t size, void *data) {
    lock_passwords();
    memcpy(buffer, data, size);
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
    if (!source->callback) return fallback;

    *buffer->text = 0;
    if (source->callback(buffer->text, PASSWORD_SIZE, source->data) != PAWL_OK) return fallback;
    buffer->text[PASSWORD_SIZE - 1] = 0;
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

static int attach_first(struct url *url, const char *first, pawl_error *error) {
    url->set_password = malloc(sizeof *url->set_password);
    if (!url->set_password) return error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
    return password_set(url, first, error);
}

int password_attach(struct url *url, pawl_password_fn *callback, void *data, const char *first,
                    pawl_error *error) {
    AUTO_PASSWORD buffer;
    const char *password = buffer.text;

    if (first) {
        if (callback || url_param(url, "password-file"))
            return error_set(error, PAWL_EINVALID, NULL,
                             "url %s: the password has two sources; remove password-file or the "
                             "password function",
                             url->redacted);
        int code = attach_first(url, first, error);
        if (code) return code;
        callback = read_set_password;
        data = url->set_password;
    }
    if (!has_login(url->scheme)) return PAWL_OK;

    const char *file = url_param(url, "password-file");
    if (file) {
        int code = attach_file(url, file, &buffer, error);
        if (code) return code;
    } else {
        url->password_source = (struct password_source){.callback = callback, .data = data};
        password = password_read(&url->password_source, NULL, &buffer);
        if (!password) return PAWL_OK;
    }

    if (url->password) explicit_bzero(url->password, strlen(url->password));
    free(url->password);
    url->password = strdup(password);
    return url->password ? PAWL_OK : error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
}
