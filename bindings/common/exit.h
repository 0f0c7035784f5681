/* Shuts down the remaining clients when the process exits, which releases their locks.
 *
 * An exit hook of the language would run too early: other hooks and threads can still be working
 * under their locks. Each binding calls this code after its runtime has stopped the application.
 *
 * A runtime cannot stop a thread that is in native code. File locks must be safe without a fence,
 * so they are left to the kernel, which releases them after the last thread has ended. */
#ifndef PAWL_BINDINGS_EXIT_H
#define PAWL_BINDINGS_EXIT_H
#include <pawl_binding.h>
#include <stdbool.h>

/* Returns false if memory is exhausted. */
bool exit_register(pawl_client *client);

/* Removes `client` if it is registered, and drops one reference to it. */
void exit_drop_client(pawl_client *client);

void exit_shut_down_clients(void);

/* Makes exit(3) call exit_shut_down_clients. Call this before the first use of OpenSSL. */
bool exit_install_handler(void);

#endif
