/* Shuts down the remaining clients when the process exits, which releases their locks.
 *
 * A Java shutdown hook would run too early: other hooks and threads can still be working under
 * their locks. An atexit handler runs after the JVM has stopped all Java code. */
#ifndef PAWL_JAVA_EXIT_H
#define PAWL_JAVA_EXIT_H
#include <pawl.h>
#include <stdbool.h>

/* Returns false if memory is exhausted. */
bool exit_register(pawl_client *client);
void exit_unregister(pawl_client *client);

#endif
