#include "backends/file/windows/file.h"
#include "base/sha256.h"
#include "os/clock.h"
#include "os/fs.h"
#include <stdio.h>
#include <wchar.h>

#define SHARE_DATA (FILE_SHARE_READ | FILE_SHARE_WRITE)
#define GUARD_SPINS 20 /* a sleep lasts for 16 ms */

enum op_result directory_fail(const struct backend_conn *conn, const char *action,
                              pawl_error *error) {
    int code = errno == EBUSY ? PAWL_EUNREACHABLE : errno == ENOMEM ? PAWL_EINTERNAL : PAWL_EDENIED;
    error_errno(error, code, conn->path, "cannot %s in %s", action, conn->path);
    return OP_FAILED;
}

/* --- the directory --- */

/* A file server drops the locks of a client that it cannot reach, and a removed drive drops all. */
static int check_local(const char *path, const char *shown, pawl_error *error) {
    wchar_t root[] = {(wchar_t)*path, ':', '\\', 0};
    if (fs_has_drive(path) && GetDriveTypeW(root) == DRIVE_FIXED) return PAWL_OK;
    return error_set(
        error, PAWL_EUNSAFE, shown,
        "cannot use %s: it is not on a fixed local drive, so a lock could fail to exclude others; "
        "use a local directory or a server (redis://, postgresql://, etcd://)",
        shown);
}

/* A link on a local drive can lead to any other. */
static int check_target(const struct backend_conn *conn, pawl_error *error) {
    wchar_t wide[PATH_MAX] = L"";
    char target[PATH_MAX] = "";
    if (GetFinalPathNameByHandleW(conn->pin, wide, PATH_MAX, VOLUME_NAME_DOS) > 4)
        to_utf8(wide + 4, target, sizeof target);
    return check_local(target, conn->path, error);
}

static void create_with_parents(const char *path) {
    wchar_t wide[PATH_MAX];
    if (!wide_path(path, wide)) return;

    for (wchar_t *at = wide; (at = wcschr(at + 1, '\\')); *at = '\\') {
        *at = 0;
        CreateDirectoryW(wide, NULL);
    }
    CreateDirectoryW(wide, NULL);
}

static int open_handles(struct backend_conn *conn, bool create, pawl_error *error) {
    int code = check_local(conn->path, conn->path, error);
    if (code) return code;

    if (create) create_with_parents(conn->path);
    conn->pin = win32_open(conn->path, FILE_LIST_DIRECTORY | READ_CONTROL, SHARE_DATA,
                           OPEN_EXISTING, FILE_FLAG_BACKUP_SEMANTICS);
    if (!conn->pin && errno == ENOENT && !create)
        return error_set(error, PAWL_EDENIED, conn->path,
                         "the directory %s does not exist; create it first", conn->path);
    if (!conn->pin)
        return error_errno(error, PAWL_EDENIED, conn->path, "cannot open the directory %s",
                           conn->path);

    code = check_target(conn, error);
    if (code) return code;

    conn->file = directory_open_file(conn, LOCK_FILE, 0);
    if (conn->file) return PAWL_OK;
    directory_fail(conn, "open the lock file", error);
    return error->code;
}

int directory_open(const char *path, bool create, struct backend_conn **ret, pawl_error *error) {
    if (strlen(path) >= sizeof(*ret)->path)
        return error_set(error, PAWL_EINVALID, NULL, "the path of the lock directory is too long");

    struct backend_conn *conn = calloc(1, sizeof *conn);
    if (!conn) return error_set(error, PAWL_EINTERNAL, NULL, "out of memory");

    conn->references = 1;
    strcpy(conn->path, path);
    int code = open_handles(conn, create, error);
    if (code)
        directory_unref(conn);
    else
        *ret = conn;
    return code;
}

void directory_unref(struct backend_conn *conn) {
    if (atomic_fetch_sub(&conn->references, 1) > 1) return;
    if (conn->file) CloseHandle(conn->file);
    if (conn->pin) CloseHandle(conn->pin);
    free(conn);
}

/* --- files --- */

/* A link is not followed, because another user of the directory could have made it. */
HANDLE directory_open_file(const struct backend_conn *conn, const char *name, DWORD flags) {
    char path[PATH_MAX];
    snprintf(path, sizeof path, "%s\\%s", conn->path, name);
    return win32_open(path, GENERIC_READ | GENERIC_WRITE, SHARE_DATA, OPEN_ALWAYS,
                      flags | FILE_FLAG_OPEN_REPARSE_POINT);
}

bool directory_is_lock_file(const struct backend_conn *conn, HANDLE file) {
    BY_HANDLE_FILE_INFORMATION a, b;
    return GetFileInformationByHandle(conn->file, &a) && GetFileInformationByHandle(file, &b) &&
           a.dwVolumeSerialNumber == b.dwVolumeSerialNumber &&
           a.nFileIndexHigh == b.nFileIndexHigh && a.nFileIndexLow == b.nFileIndexLow;
}

#define AT(offset)                                                                                 \
    (&(OVERLAPPED){.Offset = (DWORD)(offset), .OffsetHigh = (DWORD)((uint64_t)(offset) >> 32)})

static bool check(BOOL succeeded) {
    return succeeded || win32_fail(GetLastError());
}

bool byte_lock(HANDLE file, uint64_t byte, bool shared) {
    DWORD flags = LOCKFILE_FAIL_IMMEDIATELY | (shared ? 0 : LOCKFILE_EXCLUSIVE_LOCK);
    return check(LockFileEx(file, flags, 0, 1, 0, AT(byte)));
}

bool byte_unlock(HANDLE file, uint64_t byte) {
    return UnlockFileEx(file, 0, 1, 0, AT(byte));
}

bool guard_lock(HANDLE file, struct deadline deadline) {
    for (int tries = 0; !byte_lock(file, GUARD_BYTE, false); tries++) {
        if (errno != EBUSY || clock_now_ns() >= deadline.at_ns) return false;
        Sleep(tries >= GUARD_SPINS);
    }
    return true;
}

bool data_read(HANDLE file, void *ret, DWORD size) {
    memset(ret, 0, size);
    return check(ReadFile(file, ret, size, &(DWORD){0}, AT(0)) ||
                 GetLastError() == ERROR_HANDLE_EOF);
}

bool data_write(HANDLE file, const void *data, DWORD size) {
    DWORD written;
    return check(WriteFile(file, data, size, &written, AT(0))) &&
           (written == size || win32_fail(ERROR_DISK_FULL));
}

bool data_flush(HANDLE file) {
    return check(FlushFileBuffers(file));
}

uint64_t name_hash(const char *name, size_t length) {
    uint64_t digest[4];
    sha256(name, length, (unsigned char *)digest);
    return digest[0];
}
