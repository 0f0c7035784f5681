/* The fences of a directory. DIRECTORY/.pawl-fences has one file for each lock (fence_file.h).
 *
 * A request uses the fence of its own directory, and the fence that any directory above has for the
 * same lock, so that a seal covers a whole tree. It locks all of them from the top down, and is
 * refused if one of them is higher than its token.
 *
 * A seal creates the fence of its own directory, and raises all of them. A write creates and raises
 * none, and needs one that equals its token. They stay locked until the caller has changed the
 * data, so a later holder's seal returns only after that change. */
#ifndef PAWL_BACKENDS_FILE_FENCE_H
#define PAWL_BACKENDS_FILE_FENCE_H
#include "backends/file/fence_file.h"

#define FENCES_NAME ".pawl-fences"

/* Opens and checks a directory of the user's data. The caller closes ret->fd after PAWL_OK. */
int fence_open_data(const char *path, struct fence_directory *ret, pawl_error *error);

/* The fences that a request has passed. */
struct pawl_passage;

/* Checks the fences of an open directory, and raises them unless the intent is FENCE_WRITE. After
 * PAWL_OK they are durable, and other writers wait until fence_leave. */
int fence_pass(const struct fence_directory *data, const struct fence *claim,
               enum fence_intent intent, bool single_use, int64_t deadline_ns,
               struct pawl_passage **ret, pawl_error *error);

/* Unlocks the fences and frees `passage`, which may be NULL. Fails if one of them has been removed
 * or lowered. */
int fence_leave(struct pawl_passage *passage, pawl_error *error);

/* --- replace.c --- */

/* These implement the functions pawl_draft_*. */
int draft_open(const char *path, const struct fence *claim, const pawl_fence_options *options,
               pawl_draft **ret, pawl_error *error);
int draft_write(pawl_draft *draft, const void *content, size_t size, pawl_error *error);
int draft_publish(pawl_draft *draft, pawl_error *error);
void draft_close(pawl_draft *draft);
#endif
