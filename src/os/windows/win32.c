#include "os/windows/win32.h"
#include <aclapi.h>
#include <shlobj.h>
#include <stdio.h>
#include <wchar.h>

#define LONG_PATH_PREFIX L"\\\\?\\"

bool win32_fail(DWORD code) {
    static const struct {
        DWORD code;
        int errnum;
    } errors[] = {
        {ERROR_ACCESS_DENIED, EACCES},
        {ERROR_DISK_FULL, ENOSPC},
        {ERROR_FILE_NOT_FOUND, ENOENT},
        {ERROR_INSUFFICIENT_BUFFER, ENAMETOOLONG},
        {ERROR_LOCK_VIOLATION, EBUSY},
        {ERROR_NOT_ENOUGH_MEMORY, ENOMEM},
        {ERROR_PATH_NOT_FOUND, ENOENT},
        {ERROR_SHARING_VIOLATION, EBUSY},
        {WSAEACCES, EACCES},
        {WSAECONNABORTED, ECONNRESET},
        {WSAECONNREFUSED, ECONNREFUSED},
        {WSAECONNRESET, ECONNRESET},
        {WSAEMFILE, EMFILE},
        {WSAESHUTDOWN, EPIPE},
        {WSAETIMEDOUT, ETIMEDOUT},
        {WSAEWOULDBLOCK, EAGAIN},
    };

    errno = WIN32_ERRNO_BASE + (int)code;
    for (size_t i = 0; i < ARRAYSIZE(errors); i++)
        if (errors[i].code == code) errno = errors[i].errnum;
    return false;
}

bool to_utf8(const wchar_t *text, char *ret, size_t size) {
    if (WideCharToMultiByte(CP_UTF8, 0, text, -1, ret, (int)size, NULL, NULL)) return true;
    *ret = 0;
    return win32_fail(GetLastError());
}

static bool is_separator(char character) {
    return character == '/' || character == '\\';
}

bool wide_path(const char *path, wchar_t ret[PATH_MAX]) {
    wchar_t given[PATH_MAX];
    if (is_separator(path[0]) && !is_separator(path[1])) {
        errno = ENODRIVE;
        return false;
    }
    if (!MultiByteToWideChar(CP_UTF8, MB_ERR_INVALID_CHARS, path, -1, given, PATH_MAX))
        return win32_fail(GetLastError());

    DWORD n_prefix = (DWORD)wcslen(LONG_PATH_PREFIX);
    DWORD length = GetFullPathNameW(given, PATH_MAX - n_prefix, ret, NULL);
    if (length == 0) return win32_fail(GetLastError());
    if (length >= PATH_MAX - n_prefix) return win32_fail(ERROR_INSUFFICIENT_BUFFER);

    if (ret[1] == ':') {
        wmemmove(ret + n_prefix, ret, length + 1);
        wmemcpy(ret, LONG_PATH_PREFIX, n_prefix);
    }
    return true;
}

HANDLE win32_open(const char *path, DWORD access, DWORD sharing, DWORD creation, DWORD flags) {
    wchar_t wide[PATH_MAX];
    if (!wide_path(path, wide)) return NULL;

    HANDLE file = CreateFileW(wide, access, sharing, NULL, creation, flags, NULL);
    if (file != INVALID_HANDLE_VALUE) return file;
    win32_fail(GetLastError());
    return NULL;
}

bool win32_folder(int id, const char *suffix, char ret[PATH_MAX]) {
    wchar_t path[MAX_PATH];
    if (SHGetFolderPathW(NULL, id, NULL, SHGFP_TYPE_CURRENT, path) != S_OK)
        return win32_fail(ERROR_PATH_NOT_FOUND);
    if (!to_utf8(path, ret, PATH_MAX - strlen(suffix))) return false;

    strcat(ret, suffix);
    return true;
}

static bool is_everybody(PSID who) {
    return IsWellKnownSid(who, WinWorldSid) || IsWellKnownSid(who, WinAuthenticatedUserSid) ||
           IsWellKnownSid(who, WinBuiltinUsersSid) || IsWellKnownSid(who, WinInteractiveSid);
}

bool win32_is_public(HANDLE file, DWORD rights) {
    PSECURITY_DESCRIPTOR descriptor;
    PACL acl;
    if (GetSecurityInfo(file, SE_FILE_OBJECT, DACL_SECURITY_INFORMATION, NULL, NULL, &acl, NULL,
                        &descriptor))
        return true;

    bool is_public = !acl; /* a file system without ACLs */
    for (DWORD i = 0; !is_public && i < acl->AceCount; i++) {
        ACCESS_ALLOWED_ACE *entry;
        is_public = GetAce(acl, i, (void **)&entry) &&
                    entry->Header.AceType == ACCESS_ALLOWED_ACE_TYPE && (entry->Mask & rights) &&
                    is_everybody(&entry->SidStart);
    }
    LocalFree(descriptor);
    return is_public;
}
