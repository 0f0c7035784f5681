/* A ticket is "pawl_", a random secret of 32 hexadecimal digits, and a checksum of 8.
 *
 * The service stores a hash of the ticket as the owner of the detached lock. Nobody can therefore
 * learn a ticket by reading the service, or make one for a lock that has not been detached.
 *
 * The checksum covers the secret, the backend and the lock's name. Without it, a mistake would look
 * like a ticket that has been used, and a worker would drop its job as a duplicate. */
#ifndef PAWL_BASE_TICKET_H
#define PAWL_BASE_TICKET_H
#include "pawl.h"
#include <stdbool.h>

void ticket_create(const char *scheme, const char *name, char ret[PAWL_TICKET_SIZE]);

/* Returns whether `text` starts with a ticket. A pasted one is often followed by white space. */
bool ticket_starts(const char *text);

/* Returns PAWL_EINVALID unless `text` is a ticket for this lock. The error does not quote it. */
int ticket_check(const char *text, const char *scheme, const char *name, pawl_error *error);

void ticket_derive_owner(const char *ticket, unsigned char ret[16]);
#endif
