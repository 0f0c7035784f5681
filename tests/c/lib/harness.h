/* Lets a C test use the servers and proxies of the Python test that started it. */
#ifndef PAWL_TESTS_LIB_HARNESS_H
#define PAWL_TESTS_LIB_HARNESS_H

/* Calls a method of the object `remote` of run_tap in tests/harness/programs.py.
 *
 * The formatted text is the method's name and its arguments, quoted as in a shell. An argument that
 * consists of digits becomes an integer. Returns the result as text, which is valid until this
 * thread's next call. If the method fails, the harness kills the program. Thread-safe. */
char *harness_call(const char *format, ...) __attribute__((format(printf, 1, 2)));
#endif
