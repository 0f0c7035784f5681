#include "os/fs.h"
#include "os/windows/win32.h"
#include <shlobj.h>
#include <wchar.h>

#define SHARE_ALL (FILE_SHARE_READ | FILE_SHARE_WRITE | FILE_SHARE_DELETE)

bool fs_has_drive(const char *path) {
    return fs_starts_with_drive(path);
}

int fs_check_drive(const char *setting, const char *path, pawl_error *error) {
    wchar_t wide[PATH_MAX];
    if (!path || !*path || wide_path(path, wide) || errno != ENODRIVE) return PAWL_OK;
    return error_errno(error, PAWL_EINVALID, NULL, "cannot use the path in %s", setting);
}

const char *fs_last_component(const char *path) {
    const char *last = path;
    for (; *path; path++)
        if (*path == '/' || *path == '\\') last = path + 1;
    return last;
}

/* Windows redirects AppData for packaged programs, such as the Store's Python. They would not see
 * the locks of other programs there. */
int fs_default_lock_directory(char ret[PATH_MAX], pawl_error *error) {
    if (win32_folder(CSIDL_PROFILE, "\\.local\\state\\pawl", ret)) return PAWL_OK;
    return error_set(error, PAWL_EDENIED, NULL,
                     "cannot find the default lock directory: this user has no profile; name a "
                     "writable directory with file:DIR");
}

bool fs_absolute(const char *path, char ret[PATH_MAX]) {
    wchar_t wide[PATH_MAX];
    if (!wide_path(path, wide)) return false;

    bool has_prefix = wcsncmp(wide, L"\\\\?\\", 4) == 0 && wide[4] && wide[5] == ':';
    return to_utf8(has_prefix ? wide + 4 : wide, ret, PATH_MAX);
}

/* Only path locks need to follow links. */
bool fs_resolve(const char *path, char ret[PATH_MAX]) {
    return fs_absolute(path, ret);
}

bool fs_is_readable(const char *path) {
    HANDLE file = win32_open(path, GENERIC_READ, SHARE_ALL, OPEN_EXISTING, 0);
    return file && CloseHandle(file);
}

bool fs_is_stream(const char *path) {
    wchar_t wide[PATH_MAX];
    return wide_path(path, wide) && wcsncmp(wide, L"\\\\.\\", 4) == 0;
}

ssize_t fs_read(const char *path, void *ret, size_t size) {
    HANDLE file = win32_open(path, GENERIC_READ, SHARE_ALL, OPEN_EXISTING, 0);
    if (!file) return -1;

    DWORD used = 0, n = 1;
    bool ok = true;
    for (; ok && n > 0 && used < size; used += n)
        ok = ReadFile(file, (char *)ret + used, (DWORD)size - used, &n, NULL);
    if (!ok) ok = GetLastError() == ERROR_BROKEN_PIPE || win32_fail(GetLastError());

    CloseHandle(file);
    return ok ? (ssize_t)used : -1;
}
