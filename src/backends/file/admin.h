/* admin.h: who holds and who waits, read without disturbing any lock. */
#ifndef PAWL_BACKENDS_FILE_ADMIN_H
#define PAWL_BACKENDS_FILE_ADMIN_H
#include "backend.h"
#include "backends/file/directory.h"

/* Holders, then waiters in order, of one lock or of all (NULL), those included that came by
 * flock(2) without pawl. */
enum op_result records_of(struct file_directory *place, const char *name, lock_record_fn *each,
                          void *data, struct deadline deadline, pawl_error *error);
/* The same for a path lock. Does not create the file. `place` may be NULL. */
enum op_result records_of_path(struct file_directory *place, const char *name, lock_record_fn *each,
                               void *data, pawl_error *error);
#endif
