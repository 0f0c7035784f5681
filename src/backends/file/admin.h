/* admin.h: who holds and who waits, read without disturbing any lock. */
#ifndef PAWL_BACKENDS_FILE_ADMIN_H
#define PAWL_BACKENDS_FILE_ADMIN_H
#include "backend.h"
#include "backends/file/directory.h"

/* Holders, then waiters in order, of one lock or of all (NULL), those included that came by flock(2) without pawl. */
enum bk_says records_of(struct place *place, const char *name, bk_each *each, void *data, struct bk_until until,
                        pawl_error *error);
/* The same for a path lock. Does not create the file. `place` may be NULL. */
enum bk_says records_of_path(struct place *place, const char *name, bk_each *each, void *data,
                             pawl_error *error);
#endif
