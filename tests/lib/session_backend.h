/* An in-process backend with session-scoped locks, as in PostgreSQL. It runs in real time and can
 * inject faults. A session can acquire the same lock several times. Ending a session releases all
 * its locks. */
#ifndef PAWL_TESTS_LIB_SESSION_BACKEND_H
#define PAWL_TESTS_LIB_SESSION_BACKEND_H
#include "backend.h"

const struct backend_ops *session_backend(void);

/* Sets how many requests per thousand get a late reply, and how many lose their connection. */
void session_backend_set_fault_rates(unsigned late, unsigned disconnect);
int session_backend_held_count(void); /* Counts the locks held by all sessions. */

/* Counts contract violations: concurrent use of a session, an acquire while a late reply is
 * pending, and a release of a lock that the session does not hold. */
int session_backend_misuse_count(void);

/* Ends all sessions on the server side. Each client socket is closed on its next use. */
void session_backend_disconnect_all(void);
#endif
