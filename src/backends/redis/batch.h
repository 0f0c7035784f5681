/* Sends acquires or releases that are ready together as one script call.
 *
 * Most of a script's cost is independent of the number of locks. A request that can share a call is
 * therefore held back until the flush, which the core makes as soon as it has submitted the calls
 * that are ready. Such a request has its own two keys and its own first value. Requests form a
 * batch if all their other arguments are equal:
 *
 *     request   LOCK1 QUEUE1 COUNTER   VALUE1 TIME
 *     request   LOCK2 QUEUE2 COUNTER   VALUE2 TIME
 *     batch     LOCK1 LOCK2 QUEUE1 QUEUE2 COUNTER   VALUE1 VALUE2 TIME
 *
 * The reply is an array with the reply to each request, or one integer for all of them. A nil
 * element stands for an error. That request is sent again by itself, and so are all of them if the
 * server refuses the batch. Each request thus keeps its own result, retries and error message. */
#ifndef PAWL_BACKENDS_REDIS_BATCH_H
#define PAWL_BACKENDS_REDIS_BATCH_H
#include "backends/redis/request.h"

/* Sends the requests in conn->ready. */
void redis_send_batches(struct backend_conn *conn);
#endif
