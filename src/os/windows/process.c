#include "os/process.h"
#include "os/windows/win32.h"
#include <pthread.h>
#include <stdio.h>

#define MAX_VARIABLE 32768

pid_t process_id(void) {
    return GetCurrentProcessId();
}

static char program[256];

static void find_program(void) {
    wchar_t path[PATH_MAX] = L"\\";
    GetModuleFileNameW(NULL, path + 1, PATH_MAX - 1);
    to_utf8(wcsrchr(path, '\\') + 1, program, sizeof program);
}

const char *process_name(void) {
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    pthread_once(&once, find_program);
    return program;
}

static void copy_name(const wchar_t *name, char *ret, size_t size) {
    char text[1024];
    to_utf8(name, text, sizeof text);
    snprintf(ret, size, "%s", text);
}

void process_host_name(char *ret, size_t size) {
    wchar_t name[256] = L"";
    GetComputerNameExW(ComputerNameDnsHostname, name, &(DWORD){ARRAYSIZE(name)});
    copy_name(name, ret, size);
}

void process_user_name(char *ret, size_t size) {
    wchar_t name[257] = L"";
    GetUserNameW(name, &(DWORD){ARRAYSIZE(name)});
    copy_name(name, ret, size);
}

/* Returns a copy that lasts as long as the process. Equal texts share one. */
static const char *intern(const char *text) {
    static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
    static struct entry {
        struct entry *next;
        char text[];
    } *first;

    pthread_mutex_lock(&mutex);
    struct entry *entry = first;
    while (entry && strcmp(entry->text, text) != 0)
        entry = entry->next;
    if (!entry && (entry = malloc(sizeof *entry + strlen(text) + 1))) {
        strcpy(entry->text, text);
        entry->next = first;
        first = entry;
    }
    pthread_mutex_unlock(&mutex);
    return entry ? entry->text : NULL;
}

/* getenv reads a copy in the ANSI code page, which Node.js does not update. The bundled libpq calls
 * this function too. */
const char *process_getenv(const char *name) {
    wchar_t wide_name[128], wide[MAX_VARIABLE];
    char value[MAX_VARIABLE];
    bool found = MultiByteToWideChar(CP_UTF8, 0, name, -1, wide_name, ARRAYSIZE(wide_name)) &&
                 GetEnvironmentVariableW(wide_name, wide, MAX_VARIABLE) &&
                 to_utf8(wide, value, sizeof value);
    return found ? intern(value) : NULL;
}

void process_on_fork(void (*before)(void), void (*in_parent)(void), void (*in_child)(void)) {
    (void)before;
    (void)in_parent;
    (void)in_child;
}
