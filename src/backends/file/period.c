#include "backends/file/period.h"
#include "backends/file/fence.h"
#include "backends/file/name.h"
#include "os/clock.h"
#include <inttypes.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

enum op_result file_update_period(struct backend_conn *conn, struct period_update *update,
                                  struct deadline deadline, pawl_error *error) {
    (void)conn;
    struct fence_directory directory;
    if (fence_open_data(update->location.directory, &directory, error)) return OP_FAILED;

    const char *lock = update->location.name;
    struct fence_file file = {.directory = &directory, .fd = -1};
    int used = sprintf(file.name, PERIOD_FILE_PREFIX "%" PRId64 ".", update->length_s);
    name_encode(lock, strlen(lock), file.name + used);

    struct fence_lock_request request = {FENCE_WRITE, 0, deadline.at_ns, .create = lock};
    int code = fence_file_lock(&file, &request, error);
    bool is_stale = !update->force && file.fence.token > update->token;
    snprintf(update->stored, sizeof update->stored, "%.*s", PERIOD_TEXT_SIZE - 1,
             file.is_damaged ? "damaged" : file.fence.writer);

    if (!code && !is_stale) {
        struct fence record = {.token = update->token, .at_ms = clock_wall_us() / 1000};
        strcpy(record.lock, lock);
        strcpy(record.writer, update->text ? update->text : update->stored);
        code = fence_file_write(&file, &record, error);
    }
    fence_file_close(&file);
    close(directory.fd);
    return code ? OP_FAILED : is_stale ? OP_REJECTED : OP_OK;
}
