/* Puts a proxy between one client and each server of the fixture. See test_contract.py. */
#ifndef PAWL_TESTS_CONTRACT_NETWORK_H
#define PAWL_TESTS_CONTRACT_NETWORK_H
#include "tests/c/contract/calls.h"
#include "tests/c/lib/harness.h"

/* Starts the proxies, and opens a client that connects through them. */
pawl_client *network_open(struct suite *, const pawl_options *);

/* Closes the client and stops the proxies. */
void network_close(pawl_client *);

/* Resets all connections. If `refuse` is true, new connections are reset as well. */
void network_cut(bool refuse);

/* Emulates a frozen host, which accepts connections but forwards nothing. No data is lost. */
void network_freeze(bool on);

void network_delay_replies(int64_t ms);
#endif
