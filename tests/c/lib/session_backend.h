/* A variant of mem: with session-scoped locks, as in PostgreSQL. Ending a session releases all its
 * locks, and a waiting request is pinned to its session. */
#ifndef PAWL_TESTS_LIB_SESSION_BACKEND_H
#define PAWL_TESTS_LIB_SESSION_BACKEND_H
#include "backend.h"

/* The server alone, for fault_backend and fault_options.end_session. */
const struct backend_ops *session_server(void);
void session_server_end(struct backend_conn *);

/* Returns and clears the first violation of the rules for sessions in backend.h, or NULL. */
const char *session_server_take_misuse(void);

/* The server behind a network that runs in real time. */
const struct backend_ops *session_backend(void);

/* Sets how many requests per thousand get a late reply, and how many lose their connection. */
void session_backend_set_fault_rates(unsigned late, unsigned disconnect);
int session_backend_held_count(void); /* Counts the locks held by all sessions. */

/* Prints any violation of backend.h, and returns 0 if there was none. */
int session_backend_misuse_count(void);

/* Ends all sessions on the server side. */
void session_backend_disconnect_all(void);
#endif
