/* Selects the tests that call `struct backend_ops` directly, without the core. */
#include "tests/c/contract/contract.h"

const struct contract_case *const contract_lists[] = {basic_cases, wait_cases, limit_cases,
                                                      pipeline_cases, NULL};
void contract_prepare(struct suite *suite, const char *module) {
    (void)suite;
    (void)module;
}
