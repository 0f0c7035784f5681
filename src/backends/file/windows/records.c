/* The records of holders and waiters, and those of once per period.
 *
 * A holder's record is a file that Windows deletes when its handle is closed, also after a crash. A
 * power failure leaves the file behind. A listing therefore first tries to delete each record,
 * which fails while its owner has it open. */
#include "backends/file/windows/file.h"
#include "base/holder_info.h"
#include "os/clock.h"
#include "os/random.h"
#include <inttypes.h>
#include <stdio.h>

/* The slots of a semaphore share this prefix, so that one search finds them all. "holder" or
 * "waiter" follows, so that a waiter need not read the records of the others. */
#define RECORD_PREFIX ".pawl.record.%016" PRIx64 "."
#define SHARE_ALL (FILE_SHARE_READ | FILE_SHARE_WRITE | FILE_SHARE_DELETE)

struct record {
    uint64_t token;
    int64_t since_ms;
    char name[SLOT_NAME_SIZE];
    char holder_info[HOLDER_INFO_SIZE];
    char shared;
};

static uint64_t family_of(const char *name) {
    return name_hash(name, strcspn(name, "#"));
}

HANDLE record_create(const struct backend_conn *conn, const struct lock_request *request,
                     uint64_t token) {
    struct record record = {token, clock_wall_us() / 1000, .shared = request->shared};
    snprintf(record.name, sizeof record.name, "%s", request->name);
    if (request->holder_info)
        snprintf(record.holder_info, sizeof record.holder_info, "%s", request->holder_info);

    char name[FILE_NAME_SIZE];
    snprintf(name, sizeof name, RECORD_PREFIX "%s.%" PRIx64, family_of(request->name),
             token ? "holder" : "waiter", random_between(0, INT64_MAX));
    HANDLE file =
        directory_open_file(conn, name, FILE_FLAG_DELETE_ON_CLOSE | FILE_ATTRIBUTE_TEMPORARY);
    if (!file || data_write(file, &record, sizeof record)) return file;

    CloseHandle(file);
    return NULL;
}

/* --- listing --- */

struct records {
    struct record *items;
    size_t n;
    size_t capacity;
};

static bool read_record(const struct backend_conn *conn, const wchar_t *file_name,
                        struct record *ret) {
    char name[FILE_NAME_SIZE], path[PATH_MAX];
    wchar_t wide[PATH_MAX];
    if (!to_utf8(file_name, name, sizeof name)) return false;

    snprintf(path, sizeof path, "%s\\%s", conn->path, name);
    if (!wide_path(path, wide) || DeleteFileW(wide)) return false;

    HANDLE file =
        win32_open(path, GENERIC_READ, SHARE_ALL, OPEN_EXISTING, FILE_FLAG_OPEN_REPARSE_POINT);
    bool ok = file && data_read(file, ret, sizeof *ret);
    if (file) CloseHandle(file);

    ret->name[sizeof ret->name - 1] = ret->holder_info[sizeof ret->holder_info - 1] = 0;
    return ok && *ret->name;
}

static bool make_room(struct records *records) {
    if (records->n < records->capacity) return true;

    records->capacity = 2 * records->n + 4;
    struct record *larger = reallocarray(records->items, records->capacity, sizeof *larger);
    if (larger) records->items = larger;
    return larger;
}

static bool find_records(const struct backend_conn *conn, const char *name, enum record_scope scope,
                         struct records *ret) {
    char pattern[PATH_MAX];
    wchar_t wide[PATH_MAX];
    if (name)
        snprintf(pattern, sizeof pattern, "%s\\" RECORD_PREFIX "%s*", conn->path, family_of(name),
                 scope == RECORDS_ALL ? "" : "holder");
    else
        snprintf(pattern, sizeof pattern, "%s\\.pawl.record.*", conn->path);
    if (!wide_path(pattern, wide)) return false;

    WIN32_FIND_DATAW found;
    HANDLE search = FindFirstFileW(wide, &found);
    if (search == INVALID_HANDLE_VALUE)
        return GetLastError() == ERROR_FILE_NOT_FOUND || win32_fail(GetLastError());

    bool ok;
    do {
        ok = make_room(ret);
        if (ok && read_record(conn, found.cFileName, &ret->items[ret->n])) ret->n++;
    } while (ok && FindNextFileW(search, &found));

    if (ok) ok = GetLastError() == ERROR_NO_MORE_FILES || win32_fail(GetLastError());
    FindClose(search);
    return ok;
}

/* Sorts the holders of each name first, and then its waiters by arrival. */
static int compare_records(const void *a, const void *b) {
    const struct record *left = a, *right = b;
    int order = strcmp(left->name, right->name);
    if (order == 0) order = !left->token - !right->token;
    return order ? order : (left->since_ms > right->since_ms) - (left->since_ms < right->since_ms);
}

bool records_list(const struct backend_conn *conn, const char *name, enum record_scope scope,
                  lock_record_fn *callback, void *data) {
    struct records records = {0};
    bool ok = find_records(conn, name, scope, &records);
    if (records.n) qsort(records.items, records.n, sizeof *records.items, compare_records);

    int position = 0;
    for (size_t i = 0; ok && i < records.n; i++) {
        const struct record *record = &records.items[i];
        if (name && scope != RECORDS_SLOTS && strcmp(name, record->name) != 0) continue;
        if (i > 0 && strcmp(record[-1].name, record->name) != 0) position = 0;

        struct lock_record entry = {.name = record->name,
                                    .holder_info = record->holder_info,
                                    .token = record->token,
                                    .since_ms = record->since_ms,
                                    .remaining_ms = -1,
                                    .shared = record->shared,
                                    .position = record->token ? 0 : ++position};
        if (!callback(&entry, data)) break;
    }
    free(records.items);
    return ok;
}

/* --- once per period --- */

/* It lies within one sector, so it is replaced as a whole. */
struct period {
    int64_t token;
    char text[PERIOD_TEXT_SIZE];
};

static enum op_result update_file(HANDLE file, struct period_update *update) {
    struct period period;
    if (!data_read(file, &period, sizeof period)) return OP_FAILED;

    snprintf(update->stored, sizeof update->stored, "%.*s", PERIOD_TEXT_SIZE - 1, period.text);
    if (!update->force && period.token > update->token) return OP_REJECTED;

    period.token = update->token;
    if (update->text) snprintf(period.text, sizeof period.text, "%s", update->text);
    return data_write(file, &period, sizeof period) && data_flush(file) ? OP_OK : OP_FAILED;
}

enum op_result records_update_period(struct backend_conn *conn, struct period_update *update,
                                     struct deadline deadline, pawl_error *error) {
    const char *lock = update->location.name;
    char name[FILE_NAME_SIZE];
    snprintf(name, sizeof name, ".pawl.period.%" PRId64 ".%016" PRIx64, update->length_s,
             name_hash(lock, strlen(lock)));

    enum op_result result = OP_FAILED;
    HANDLE file = directory_open_file(conn, name, 0);
    if (file && guard_lock(file, deadline)) {
        result = update_file(file, update);
        byte_unlock(file, GUARD_BYTE);
    }
    if (result == OP_FAILED) directory_fail(conn, "record the period", error);
    if (file) CloseHandle(file);
    return result;
}
