/* Removes secrets from the arguments and from PAWL_URL before anything else runs.
 *
 * An argument that is a connection string is replaced by its redacted form (redact.h), or by ***
 * if it is malformed. A ticket is replaced by *** too. The rest of the program therefore cannot
 * leak a secret into a message, a file or a server, wherever the user put
 * it. A secret inside other text is not searched for. Code that opens a connection or starts a
 * command calls secrets_reveal. */
#ifndef PAWL_CLI_COMMON_SECRETS_H
#define PAWL_CLI_COMMON_SECRETS_H
#include <stdbool.h>

/* Replaces arguments and PAWL_URL with redacted copies, and overwrites the memory that ps reads.
 * Call it first in main. Returns false if memory is exhausted. */
bool secrets_hide(int argc, char **argv);

/* Returns the original of an argument, of an option value inside one, or of getenv("PAWL_URL").
 * The lookup is by address, so a copy does not work. Any other pointer is returned unchanged. */
const char *secrets_reveal(const char *text);

/* Returns true if secrets_hide removed something from this text. */
bool secrets_hidden_in(const char *text);

/* Calls execvp with the original arguments and PAWL_URL. It modifies both, so call it after fork.
 */
void secrets_execvp(char **command);
#endif
