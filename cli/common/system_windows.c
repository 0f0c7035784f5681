/* The manifest (cli/pawl.manifest) makes the C library take and return UTF-8. */
#include "cli/common/output.h"
#include "cli/common/system.h"
#include "os/process.h"
#include "os/windows/win32.h"
#include <fcntl.h>
#include <io.h>
#include <shlobj.h>

static UINT console_code_page;

static void restore_console(void) {
    fflush(stdout);
    SetConsoleOutputCP(console_code_page);
}

static BOOL WINAPI restore_console_after_interrupt(DWORD event) {
    (void)event;
    SetConsoleOutputCP(console_code_page);
    return FALSE;
}

/* The output is the same as on other systems: UTF-8, and lines that end with a line feed. */
void system_prepare_streams(void) {
    _setmode(_fileno(stdout), _O_BINARY);
    _setmode(_fileno(stderr), _O_BINARY);

    console_code_page = GetConsoleOutputCP();
    if (!console_code_page || !SetConsoleOutputCP(CP_UTF8)) return;
    atexit(restore_console);
    SetConsoleCtrlHandler(restore_console_after_interrupt, TRUE);
}

size_t system_terminal_columns(void) {
    CONSOLE_SCREEN_BUFFER_INFO console;
    if (!GetConsoleScreenBufferInfo(GetStdHandle(STD_OUTPUT_HANDLE), &console)) return 0;
    return (size_t)(console.srWindow.Right - console.srWindow.Left + 1);
}

/* The C library has already dropped it. */
void system_discard_output(void) {
}

/* The next write reports a closed pipe. */
bool system_await_closed_output(int timeout_ms) {
    Sleep((DWORD)timeout_ms);
    return false;
}

/* Any user can create \etc\pawl, and also a directory in ProgramData. */
const char *system_config_path(void) {
    return NULL;
}

void system_user_config_path(char ret[PATH_MAX]) {
    if (!win32_folder(CSIDL_PROFILE, "\\.config\\pawl\\config", ret)) *ret = 0;
}

int system_check_private(FILE *file, const char *path) {
    if (!win32_is_public((HANDLE)_get_osfhandle(_fileno(file)), FILE_READ_DATA)) return 0;
    return log_error(EXIT_FAILED, NULL,
                     "%s has a password and all users can read it: move it into your profile, or "
                     "remove their access",
                     path);
}

bool system_shows_environment(void) {
    return false;
}

bool system_set_variable(const char *name, const char *value) {
    return _putenv_s(name, value) == 0;
}

bool system_has_file_modes(void) {
    return false;
}

bool system_is_sticky(const char *directory) {
    (void)directory;
    return false;
}

bool system_has_flock(void) {
    return false;
}

pid_t system_caller(void) {
    return process_id();
}

void system_process_name(pid_t pid, char *ret, size_t size) {
    if (pid == process_id()) snprintf(ret, size, "%s", process_name());
}
