/* Generates TLS certificates for tests with the openssl command. */
#ifndef PAWL_TESTS_LIB_CERTIFICATES_H
#define PAWL_TESTS_LIB_CERTIFICATES_H
#include <stdbool.h>

/* Creates {ca,server,client}.{crt,key} in `dir`. The server certificate is valid for "lock.test"
 * and 127.0.0.1. */
bool make_certificates(const char *dir);
#endif
