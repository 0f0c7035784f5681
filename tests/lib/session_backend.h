/* session_backend.h: a service whose locks live in sessions, as those of PostgreSQL: in this
 * process, in real time, and going wrong on purpose. A session holds a lock as often as it took it;
 * when it ends, all that it holds is free. */
#ifndef PAWL_TESTS_LIB_SESSION_BACKEND_H
#define PAWL_TESTS_LIB_SESSION_BACKEND_H
#include "backend.h"

const struct backend_ops *session_backend(void);
/* Out of a thousand questions, so many are answered late, and so many meet the end of their
 * session. */
void session_backend_set_fault_rates(unsigned late, unsigned cut);
int session_backend_held_count(void); /* locks at the service, of all sessions */
/* How often a session was used by two at once, or after it had ended its last question without an
 * answer while it held nothing. */
int session_backend_misuse_count(void);
/* The server ends all sessions; as with libpq, a session closes its descriptor when it is told. */
void session_backend_disconnect_all(void);
#endif
