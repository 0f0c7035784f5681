#include "backends/file/fence.h"
#include "backends/file/directory.h"
#include "base/metrics.h"
#include "base/redact.h"
#include "os/clock.h"
#include "os/posix/fd.h"
#include <dirent.h>
#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#define OPEN_DIRECTORY (O_RDONLY | O_DIRECTORY | O_CLOEXEC)
#define ACCESS_WAITS 100 /* of 10 ms */

struct pawl_passage {
    struct pawl_passage *above; /* the fence of an enclosing directory, or NULL */
    struct fence_directory fences;
    struct fence_file file;
};

/* --- directories --- */

static int open_data(const char *path, struct fence_directory *ret, pawl_error *error) {
    char absolute[PATH_MAX];
    if (!path || !*path) return error_set(error, PAWL_EINVALID, NULL, "the path is empty");
    if (redact_check_path(path, error)) return PAWL_EINVALID;
    if (!fs_absolute(path, absolute)) return directory_errno(NULL, path, "resolve", error);

    int code = directory_check_mount(absolute, USE_FENCES, error);
    if (!code) code = fs_check_symlink(absolute, error);
    if (code) return code;

    /* A missing directory is not created: a mistyped seal would then succeed and protect nothing.
     */
    if (realpath(absolute, ret->path))
        ret->fd = fd_move_above_stdio(open(ret->path, OPEN_DIRECTORY));
    if (ret->fd < 0 && errno == ENOENT)
        return error_set(error, PAWL_EDENIED, path,
                         "the directory %s does not exist; create it first", path);
    if (ret->fd < 0 || fstat(ret->fd, &ret->status) != 0)
        return directory_errno(NULL, path, "open the directory", error);

    if (strlen(ret->path) >= PATH_MAX - sizeof FENCES_NAME - NAME_FILE_SIZE - 1)
        return error_set(error, PAWL_EINVALID, NULL, "the path of the directory is too long");
    if (strcmp(fs_last_component(ret->path), FENCES_NAME) == 0)
        return error_set(error, PAWL_EINVALID, path,
                         "%s belongs to pawl; name the directory that contains it", path);

    code = directory_check_filesystem(ret->fd, ret->path, USE_FENCES, error);
    return code ? code : fs_check_directory(ret->path, &ret->status, error);
}

int fence_open_data(const char *path, struct fence_directory *ret, pawl_error *error) {
    ret->fd = -1;
    int code = open_data(path, ret, error);
    if (code && ret->fd >= 0) close(ret->fd);
    return code;
}

/* Sets ret->path for the first `length` bytes of a path that fence_open_data has accepted. */
static void locate_fences(const char *data_path, size_t length, struct fence_directory *ret) {
    if (length == 1) length = 0; /* the root */
    strcpy(mempcpy(ret->path, data_path, length), "/" FENCES_NAME);
    ret->fd = -1;
}

/* In a public directory, any user could have planted the fences, and could later lower them. There
 * they must therefore belong to root, to the directory's owner or to this user. */
static bool is_trusted(const struct stat *data, const struct stat *fences) {
    uid_t owner = fences->st_uid;
    return S_ISDIR(fences->st_mode) && !fs_is_public(fences) &&
           (!fs_is_public(data) || owner == 0 || owner == data->st_uid || owner == geteuid());
}

/* The fences get the access of the data. In a public directory they stay private. */
static bool copy_access(const struct fence_directory *data, int fences_fd) {
    struct stat status;
    if (fs_is_public(&data->status)) return true;

    return fs_copy_access(data->fd, fences_fd) && fstat(fences_fd, &status) == 0 &&
           fchmod(fences_fd, (status.st_mode & 0777) | (data->status.st_mode & S_ISGID)) == 0;
}

/* Writes a .gitignore. Without it, Git would commit the fences with the data, and a checkout would
 * lower them. The fences work without this file, so errors are ignored. */
static void hide_from_git(const struct fence_directory *data, int fences_fd) {
    int fd = openat(fences_fd, ".gitignore", O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
    if (fd < 0) return;

    if (write(fd, "*\n", 2) == 2 && fs_copy_access(data->fd, fd))
        fchmod(fd, data->status.st_mode & 0644);
    close(fd);
}

/* Leaves ret->fd at -1 if there are no fences, unless `create` is set.
 *
 * A new directory is sticky until it has its final mode. If its creator is killed before that, the
 * same user's next request finishes it. */
static int open_fences(const struct fence_directory *data, bool create, struct fence_directory *ret,
                       pawl_error *error) {
    locate_fences(data->path, strlen(data->path), ret);
    if (create && mkdirat(data->fd, FENCES_NAME, S_ISVTX | 0700) != 0 && errno != EEXIST)
        return directory_errno(NULL, ret->path, "create", error);
    if (fstatat(data->fd, FENCES_NAME, &ret->status, AT_SYMLINK_NOFOLLOW) != 0)
        return errno == ENOENT && !create ? PAWL_OK
                                          : directory_errno(NULL, ret->path, "inspect", error);
    if (!is_trusted(&data->status, &ret->status))
        return error_set(error, PAWL_EUNSAFE, ret->path,
                         "cannot use %s: it is not a directory, or other users could change it; to "
                         "share files between users, use a group directory with mode 2770",
                         ret->path);

    /* If the directory is still sticky, another user may just be setting its mode. So wait briefly
     * before a denial counts. */
    for (int waits = ret->status.st_mode & S_ISVTX ? ACCESS_WAITS : 0;; waits--) {
        ret->fd = fd_move_above_stdio(openat(data->fd, FENCES_NAME, OPEN_DIRECTORY | O_NOFOLLOW));
        if (ret->fd >= 0 || errno != EACCES || waits == 0) break;
        clock_wait_fd(-1, 0, clock_after_ms(clock_now_ns(), 10), -1);
    }

    bool is_new = create && (ret->status.st_mode & S_ISVTX) && ret->status.st_uid == geteuid();
    if (ret->fd >= 0 && is_new) hide_from_git(data, ret->fd);
    if (ret->fd < 0 || (is_new && !copy_access(data, ret->fd)) || fstat(ret->fd, &ret->status) != 0)
        return directory_errno(NULL, ret->path, "open", error);
    return PAWL_OK;
}

static struct fence_file file_of(const struct fence_directory *fences, const char *lock) {
    struct fence_file file = {.directory = fences, .fd = -1};
    name_encode(lock, strlen(lock), file.name);
    return file;
}

/* --- passing the fences --- */

static int push(struct pawl_passage **passage, pawl_error *error) {
    struct pawl_passage *entry = malloc(sizeof *entry);
    if (!entry) return error_set(error, PAWL_EINTERNAL, NULL, "out of memory");

    *entry = (struct pawl_passage){.above = *passage, .fences.fd = -1, .file.fd = -1};
    *passage = entry;
    return PAWL_OK;
}

/* Locks the fence of the enclosing directory whose path has `length` bytes, if it has one. */
static int lock_above(const char *data_path, size_t length, const char *lock,
                      const struct fence_lock_request *request, struct pawl_passage **passage,
                      pawl_error *error) {
    struct fence_directory fences;
    struct stat above, file;
    char path[PATH_MAX];
    locate_fences(data_path, length, &fences);
    if (lstat(fences.path, &fences.status) != 0 || !fs_parent(fences.path, path, &above) ||
        !is_trusted(&above, &fences.status))
        return PAWL_OK;

    /* The fences of a public directory are private, and bind only the user who has made them. It is
     * therefore no error if this user cannot inspect them. */
    stpcpy(stpcpy(stpcpy(path, fences.path), "/"), file_of(&fences, lock).name);
    if (lstat(path, &file) != 0)
        return errno == ENOENT || fs_is_public(&above)
                   ? PAWL_OK
                   : directory_errno(NULL, path, "inspect", error);

    int code = push(passage, error);
    if (code) return code;

    fences.fd = fd_move_above_stdio(open(fences.path, OPEN_DIRECTORY | O_NOFOLLOW));
    if (fences.fd < 0) return directory_errno(NULL, fences.path, "open", error);
    (*passage)->fences = fences;
    (*passage)->file = file_of(&(*passage)->fences, lock);
    return fence_file_lock(&(*passage)->file, request, error);
}

static int lock_all(const struct fence_directory *data, const char *lock,
                    struct fence_lock_request request, struct pawl_passage **passage,
                    pawl_error *error) {
    int code = PAWL_OK;
    for (const char *slash = data->path; !code && slash && slash[1]; slash = strchr(slash + 1, '/'))
        code = lock_above(data->path, (size_t)max_i64(slash - data->path, 1), lock, &request,
                          passage, error);

    if (request.intent != FENCE_WRITE) request.create = lock;
    if (!code) code = push(passage, error);
    if (!code) code = open_fences(data, request.create != NULL, &(*passage)->fences, error);
    if (code || (*passage)->fences.fd < 0) return code;

    (*passage)->file = file_of(&(*passage)->fences, lock);
    return fence_file_lock(&(*passage)->file, &request, error);
}

static int check(const struct fence_file *file, const struct fence *claim, bool single_use,
                 bool is_above, pawl_error *error) {
    const char *path = file->directory->path;
    if (file->is_damaged || (file->fence.token && strcmp(file->fence.lock, claim->lock) != 0))
        return error_set(error, PAWL_EUNSAFE, path,
                         "the fence %s/%s is damaged; restore it, or run pawl fence reset with the "
                         "lock's current token",
                         path, file->name);

    int code = fence_check(&file->fence, claim, single_use);
    if (code == PAWL_OK) return code;
    if (code == PAWL_ESTALE) metrics_class(&process_metrics, claim->lock)->stale++;

    pawl_error refusal = PAWL_ERROR_INIT;
    fence_refuse(code, &file->fence, claim, path, &refusal);
    return error_set(error, code, path, "%s%s%s", is_above ? path : "", is_above ? ": " : "",
                     refusal.message);
}

static int require_seal(const struct pawl_passage *passage, const struct fence *claim,
                        const char *path, pawl_error *error) {
    for (; passage; passage = passage->above)
        if (passage->file.is_locked && passage->file.fence.token == claim->token) return PAWL_OK;

    return error_set(error, PAWL_EINVALID, path,
                     "unsealed token %" PRId64 " for the directory %.200s: " FENCE_UNSEALED_ADVICE
                     ". Nothing was changed.",
                     claim->token, path);
}

/* A repeated token is stored again, because its first writer may have died before the flush. */
static int store_fence(struct fence_file *file, struct fence claim, pawl_error *error) {
    if (claim.token == file->fence.token) {
        claim.has_written |= file->fence.has_written;
        claim.seal_id = file->fence.seal_id;
    }
    if (!*claim.backend) strcpy(claim.backend, file->fence.backend);
    claim.at_ms = clock_wall_us() / 1000;
    return fence_file_write(file, &claim, error);
}

int fence_pass(const struct fence_directory *data, const struct fence *claim,
               enum fence_intent intent, bool single_use, int64_t deadline_ns,
               struct pawl_passage **ret, pawl_error *error) {
    struct pawl_passage *passage = NULL;
    struct fence_lock_request request = {intent, claim->token, deadline_ns};
    int code = lock_all(data, claim->lock, request, &passage, error);

    for (struct pawl_passage *entry = passage; entry && !code; entry = entry->above)
        if (entry->file.is_locked)
            code = check(&entry->file, claim, single_use, entry != passage, error);
    if (!code && intent == FENCE_WRITE) code = require_seal(passage, claim, data->path, error);

    struct fence stored = *claim;
    stored.has_written = intent == FENCE_WRITE || single_use;
    for (struct pawl_passage *entry = passage; entry && !code; entry = entry->above) {
        if (!entry->file.is_locked) continue;
        if (intent == FENCE_WRITE && entry->file.fence.token != claim->token) continue;

        code = store_fence(&entry->file, stored, error);
        if (!code) code = fence_file_verify(&entry->file, error);
        if (!code && intent == FENCE_EXEC) code = fence_file_begin_command(&entry->file, error);
    }

    if (code)
        fence_leave(passage, NULL);
    else
        *ret = passage;
    return code;
}

int fence_leave(struct pawl_passage *passage, pawl_error *error) {
    int code = PAWL_OK;
    for (struct pawl_passage *above; passage; passage = above) {
        above = passage->above;
        if (!code && passage->file.is_locked) code = fence_file_verify(&passage->file, error);
        if (!code && passage->file.is_locked) code = fence_file_verify_token(&passage->file, error);

        fence_file_close(&passage->file);
        if (passage->fences.fd >= 0) close(passage->fences.fd);
        free(passage);
    }
    return code;
}

/* --- the operations of a store --- */

static void close_directory(struct fence_directory *directory) {
    if (directory->fd >= 0) close(directory->fd);
}
#define AUTO_DIRECTORY __attribute__((cleanup(close_directory))) struct fence_directory

static int open_store(struct fence_store *store, bool create, struct fence_directory *ret) {
    AUTO_DIRECTORY data = {.fd = -1};
    int code = open_data(store->directory, &data, &store->error);
    return code ? code : open_fences(&data, create, ret, &store->error);
}

static int seal(struct fence_store *store, const struct fence *claim) {
    AUTO_DIRECTORY data = {.fd = -1};
    struct pawl_passage *passage = NULL;
    int code = open_data(store->directory, &data, &store->error);
    if (!code)
        code = fence_pass(&data, claim, FENCE_SEAL, false, store->deadline.at_ns, &passage,
                          &store->error);
    return code ? code : fence_leave(passage, &store->error);
}

static int reset(struct fence_store *store, const struct fence *claim) {
    AUTO_DIRECTORY fences = {.fd = -1};
    int code = open_store(store, true, &fences);
    if (code) return code;

    struct fence_file file = file_of(&fences, claim->lock);
    struct fence_lock_request request = {FENCE_SEAL, 0, store->deadline.at_ns,
                                         .create = claim->lock};
    code = fence_file_lock(&file, &request, &store->error);
    if (!code) code = fence_file_write(&file, claim, &store->error);
    fence_file_close(&file);
    return code;
}

static int add_file(struct fence_store *store, struct fence_file *file, struct fence_page *page) {
    int code = fence_file_read(file, &store->error);
    fence_file_close(file);
    if (code || !(file->fence.token || file->is_damaged)) return code;

    struct fence *fence = &file->fence;
    if (file->is_damaged && !name_decode(file->name, fence->lock)) strcpy(fence->lock, file->name);
    struct fence *added = fence_page_add(page, "", 0, 0, NULL, NULL);
    if (!added) return error_set(&store->error, PAWL_EINTERNAL, NULL, "out of memory");
    *added = *fence;
    return PAWL_OK;
}

static void close_listing(void *listing) {
    closedir(listing);
}

static int list(struct fence_store *store, struct fence_page *page) {
    AUTO_DIRECTORY fences = {.fd = -1};
    int code = open_store(store, false, &fences);
    page->now_ms = clock_wall_us() / 1000;
    page->is_last = fences.fd < 0 || page->lock;
    if (code || fences.fd < 0) return code;

    struct fence_file file = file_of(&fences, page->lock ? page->lock : "-");
    if (page->lock) return add_file(store, &file, page);
    if (!page->listing && !(page->listing = opendir(fences.path)))
        return directory_errno(NULL, fences.path, "list", &store->error);
    page->close_listing = close_listing;

    while (!code && page->n < FENCE_PAGE_SIZE) {
        errno = 0;
        const struct dirent *entry = readdir(page->listing);
        page->is_last = !entry;
        if (!entry)
            return errno ? directory_errno(NULL, fences.path, "list", &store->error) : PAWL_OK;
        if (*entry->d_name == '.' || strlen(entry->d_name) >= NAME_FILE_SIZE) continue;

        file = (struct fence_file){.directory = &fences, .fd = -1};
        strcpy(file.name, entry->d_name);
        code = add_file(store, &file, page);
    }
    return code;
}

static int remove_old(struct fence_store *store, const struct fence_page *page, int64_t before_ms,
                      int64_t *count) {
    AUTO_DIRECTORY fences = {.fd = -1};
    int code = open_store(store, false, &fences);

    for (int i = 0; !code && fences.fd >= 0 && i < page->n; i++) {
        struct fence_file file = file_of(&fences, page->fences[i].lock);
        bool removed;
        code = fence_file_remove(&file, before_ms, &removed, &store->error);
        *count += removed;
    }
    return code;
}

const struct fence_ops directory_fence_ops = {
    .seal = seal, .reset = reset, .list = list, .remove = remove_old};
