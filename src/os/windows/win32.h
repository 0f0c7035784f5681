/* What the code for Windows needs beside the interfaces of src/os.
 *
 * pawl's text is UTF-8, and Windows takes UTF-16. A library cannot choose the code page of its
 * process, so it must not pass a name or a path to the C library. */
#ifndef PAWL_OS_WINDOWS_WIN32_H
#define PAWL_OS_WINDOWS_WIN32_H
#include <stdbool.h>
#include <winsock2.h>

#include <windows.h>

enum {
    ENODRIVE = 9999,         /* see wide_path */
    WIN32_ERRNO_BASE = 10000 /* is added to an error of Windows that has no errno of its own */
};

/* Sets errno to describe an error of Windows or Winsock, and returns false. */
bool win32_fail(DWORD code);

/* The remaining functions set errno on failure. */

bool to_utf8(const wchar_t *text, char *ret, size_t size);

/* Makes a path absolute, in the form that may exceed 260 characters. A path such as /etc/ssl fails
 * with ENODRIVE: Windows would look on the current drive, where any user can create it. */
bool wide_path(const char *path, wchar_t ret[PATH_MAX]);

/* Like CreateFileW. No child process inherits the handle. Returns NULL on failure. */
HANDLE win32_open(const char *path, DWORD access, DWORD sharing, DWORD creation, DWORD flags);

/* Gets a folder of the user, such as CSIDL_PROFILE. The environment cannot change it. */
bool win32_folder(int id, const char *suffix, char ret[PATH_MAX]);

/* Returns whether the ACL grants one of `rights` to all users, or cannot be read. */
bool win32_is_public(HANDLE file, DWORD rights);
#endif
