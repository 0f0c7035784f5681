/* Computes the server's text hash on the client, so that ordering a set needs no request. */
#ifndef PAWL_BACKENDS_POSTGRESQL_HASH_H
#define PAWL_BACKENDS_POSTGRESQL_HASH_H
#include <stdint.h>

/* Returns hashtextextended(text, 0), whose low 32 bits are hashtext(text). This is PostgreSQL's
 * variant of Bob Jenkins's lookup3.
 *
 * The server's value differs if it is big-endian or converts the text from UTF-8. Never use the
 * result as the key of a lock. */
uint64_t pg_hash_text(const char *text);
#endif
