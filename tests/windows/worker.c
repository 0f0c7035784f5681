/* Runs one command for each line of input through pawl.dll, and replies with "CODE TEXT". Wine
 * needs a long time to start a process. See Worker in wine.py. */
#include <pawl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <windows.h>

static pawl_client *client;
static pawl_lock *lock;
static pawl_error error;

static int set_variable(char *assignment) {
    char *value = strchr(assignment, '=');
    if (value) *value++ = 0;
    SetEnvironmentVariableA(assignment, value);
    return PAWL_OK;
}

/* Adds a certificate in DER format to the system's authorities. */
static int trust(const char *path) {
    static BYTE der[8192];
    FILE *file = fopen(path, "rb");
    DWORD size = file ? (DWORD)fread(der, 1, sizeof der, file) : 0;
    HCERTSTORE store =
        CertOpenStore(CERT_STORE_PROV_SYSTEM_W, 0, 0, CERT_SYSTEM_STORE_LOCAL_MACHINE, L"Root");
    return !CertAddEncodedCertificateToStore(store, X509_ASN_ENCODING, der, size,
                                             CERT_STORE_ADD_ALWAYS, NULL) ||
           !CertCloseStore(store, 0) || fclose(file);
}

static int open_client(const char *url) {
    pawl_options options = PAWL_OPTIONS_INIT;
    pawl_close(client);
    client = NULL;
    return pawl_open(url, &options, &client, &error);
}

static int acquire(const char *name, int64_t wait_ms) {
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    options.wait_ms = wait_ms;
    int code = pawl_acquire(client, name, &options, &lock, &error);
    if (!code) snprintf(error.message, sizeof error.message, "%lld", (long long)pawl_token(lock));
    return code;
}

static int ignore_entry(const pawl_entry *entry, void *data) {
    return 0;
}

static int find_period(void) {
    pawl_period period = PAWL_PERIOD_INIT;
    int code = pawl_once_period(client, 24 * 3600 * 1000, 0, &period, &error);
    if (!code) strcpy(error.message, period.id);
    return code;
}

static int run(const char *command, char *argument) {
    if (!strcmp(command, "set")) return set_variable(argument);
    if (!strcmp(command, "trust")) return trust(argument);
    if (!strcmp(command, "open")) return open_client(argument);
    if (!strcmp(command, "try")) return acquire(argument, 0);
    if (!strcmp(command, "acquire")) return acquire(argument, PAWL_FOREVER);
    if (!strcmp(command, "verify")) return pawl_verify(lock, 60000, &error);
    if (!strcmp(command, "release")) return pawl_release(lock, 60000, &error);
    if (!strcmp(command, "who"))
        return pawl_inspect(client, argument, 5000, ignore_entry, NULL, &error);
    if (!strcmp(command, "period")) return find_period();
    if (!strcmp(command, "rename")) return MoveFileA(argument, "renamed") ? PAWL_OK : PAWL_EBUSY;
    abort();
}

int main(void) {
    for (char line[8192]; fgets(line, sizeof line, stdin); fflush(stdout)) {
        line[strcspn(line, "\n")] = 0;
        char *argument = strchr(line, ' ');
        *argument++ = 0;
        error = (pawl_error)PAWL_ERROR_INIT;
        printf("%d ", run(line, argument));
        puts(error.message);
    }
    return 0;
}
