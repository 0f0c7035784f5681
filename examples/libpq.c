/* Protects a transaction on the application's own libpq connection, in two ways.
 *
 *   libpq DATABASE            takes a transaction lock in SQL, which also fences the transaction
 *   libpq DATABASE LOCKS      takes a lock on any service, and seals and fences with its token
 *
 * Each adds 1 to the balance of account 7. Run `pawl init DATABASE` once. */
#include <err.h>
#include <libpq-fe.h>
#include <pawl_fence.h>
#include <stdio.h>

/* Exits after an error, which rolls the transaction back. `parameter` is $1, or NULL. */
static void run(PGconn *db, const char *statement, const char *parameter) {
    PGresult *result =
        PQexecParams(db, statement, parameter != NULL, NULL, &parameter, NULL, NULL, 0);
    ExecStatusType status = PQresultStatus(result);
    PQclear(result);
    if (status == PGRES_COMMAND_OK || status == PGRES_TUPLES_OK) return;

    int code = pawl_fence_classify(PQerrorMessage(db), NULL);
    errx(code == PAWL_ESTALE ? 121 : 1, "%s", PQerrorMessage(db));
}

/* Frees `statements`. */
static void run_all(PGconn *db, char **statements) {
    for (char **statement = statements; *statement; statement++)
        run(db, *statement, NULL);
    pawl_fence_free(statements);
}

static void seal_and_begin(PGconn *db, pawl_client *client, pawl_lock *lock) {
    pawl_backend_info backend = PAWL_BACKEND_INFO_INIT;
    pawl_guarantees(client, &backend);

    pawl_error error = PAWL_ERROR_INIT;
    pawl_grant grant = {sizeof grant, pawl_name(lock), pawl_token(lock), backend.scheme};
    char **seal, **check;
    if (pawl_seal_sql("postgresql", &grant, PAWL_SEAL_STRICT, &seal, &error) ||
        pawl_fence_sql("postgresql", &grant, &check, &error))
        errx(1, "%s", error.message);

    run_all(db, seal); /* once for each acquisition */
    run(db, "BEGIN", NULL);
    run_all(db, check); /* first in each transaction that writes */
}

int main(int argc, char **argv) {
    if (argc != 2 && argc != 3) errx(2, "usage: libpq DATABASE [LOCKS]");

    PGconn *db = PQconnectdb(argv[1]);
    if (PQstatus(db) != CONNECTION_OK) errx(1, "%s", PQerrorMessage(db));

    /* Acquire a lock before the transaction begins. */
    pawl_error error = PAWL_ERROR_INIT;
    pawl_client *client = NULL;
    pawl_lock *lock = NULL;
    if (argc == 3 && (pawl_open(argv[2], NULL, &client, &error) ||
                      pawl_acquire(client, "account:7", NULL, &lock, &error)))
        errx(1, "%s", error.message);

    if (lock) {
        seal_and_begin(db, client, lock);
    } else {
        run(db, "BEGIN", NULL);
        run(db, "SELECT pawl.lock($1)", "account:7");
    }
    run(db, "UPDATE accounts SET balance = balance + 1 WHERE id = $1", "7");
    run(db, "COMMIT", NULL);

    pawl_close(client);
    PQfinish(db);
    return 0;
}
