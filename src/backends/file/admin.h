/* Lists holders and waiters without acquiring any lock. */
#ifndef PAWL_BACKENDS_FILE_ADMIN_H
#define PAWL_BACKENDS_FILE_ADMIN_H
#include "backend.h"
#include "backends/file/directory.h"

/* Reports the holders and then the waiters, in order, of one lock or of all locks (`name` is
 * NULL). Omits processes that call flock(2) without pawl. */
enum op_result file_list_locks(struct file_directory *dir, const char *name,
                               lock_record_fn *callback, void *data, struct deadline deadline,
                               pawl_error *error);

/* Like file_list_locks, for a path lock. Reports only the processes that use the companion in
 * `dir`, which may be NULL. Does not create the file. */
enum op_result file_list_path_lock(struct file_directory *dir, const char *name,
                                   lock_record_fn *callback, void *data, pawl_error *error);
#endif
