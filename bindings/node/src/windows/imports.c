/* Finds Node-API in the running program. An import library would name node.exe, and so exclude Bun,
 * Deno, Electron and any renamed copy. ./package generates napi_names.h from the other sources. */
#include <windows.h>

#define NAME(name) FARPROC __imp_##name;
#include <napi_names.h>
#undef NAME

__attribute__((constructor)) static void find_node_api(void) {
    HMODULE host = GetModuleHandleW(L"libnode.dll");
    if (!host) host = GetModuleHandleW(NULL);
#define NAME(name) __imp_##name = GetProcAddress(host, #name);
#include <napi_names.h>
}
