/* Publishes holder info in the session's application_name, which every role can read. */
#ifndef PAWL_BACKENDS_POSTGRESQL_APPLICATION_H
#define PAWL_BACKENDS_POSTGRESQL_APPLICATION_H
#include "base/error.h"
#include <stdbool.h>

#define PG_NAME_SIZE 64 /* the server's NAMEDATALEN */
#define APPLICATION_PREFIX "pawl "

/* Stores the prefix and as many whole fields as fit. The name needs no escaping in an SQL literal.
 * Returns false and sets PAWL_EUNSUPPORTED if it lacks the label. */
bool pg_application_format(const char *holder_info, char ret[PG_NAME_SIZE], pawl_error *error);
#endif
