/* Asks the application for a new password after a denial. See pawl_set_password.
 *
 * A login never waits for the application, because the thread that logs in also renews locks. It
 * uses the last password. If that is denied, the request is repeated once the application has
 * answered PAWL_EVENT_DENIED. Renewals and releases keep their own schedule of retries. */
#ifndef PAWL_CORE_LOGIN_H
#define PAWL_CORE_LOGIN_H
#include "core/context.h"

/* Posts PAWL_EVENT_DENIED if `code` is a denial that a new password may end. Returns whether it
 * has. */
bool login_report(pawl_client *client, int code);

/* Like login_report, for a request that counts its denials in *denials. Returns when to repeat the
 * request unless login_resume comes first, or 0 if its failure is final. */
int64_t login_retry_ns(pawl_client *client, int code, uint8_t *denials);

/* Repeats the denied acquisitions and queries now. */
void login_resume(pawl_client *client);
#endif
