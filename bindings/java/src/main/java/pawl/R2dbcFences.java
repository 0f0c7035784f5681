package pawl;

import io.r2dbc.spi.Connection;
import io.r2dbc.spi.R2dbcException;
import io.r2dbc.spi.Result;
import org.reactivestreams.Publisher;
import reactor.core.publisher.Flux;
import reactor.util.retry.Retry;

/**
 * {@link Fences} for R2DBC, on PostgreSQL, MySQL and MariaDB. It needs Reactor.
 *
 * <p>A publisher does nothing until it has a subscriber, so a separate step could be forgotten.
 * Each method therefore takes the work that follows it, and subscribes to that only on success. The
 * exceptions are those of {@link Fences}, and arrive as error signals.
 */
public final class R2dbcFences {
  private R2dbcFences() {}

  /** Checks the fence in the connection's transaction, and then runs the work. */
  public static <T> Flux<T> fence(Grant lock, Connection db, Publisher<T> work) {
    return Flux.defer(() -> run(Native.FENCE_SQL, lock, db, db.isAutoCommit())).thenMany(work);
  }

  /** Seals in autocommit mode as {@link Store#seal} does, and then runs the work. */
  public static <T> Flux<T> seal(Grant lock, Connection db, Publisher<T> work) {
    return Flux.defer(() -> run(Native.SEAL_SQL, lock, db, true)).thenMany(work);
  }

  private static Flux<Long> run(int kind, Grant lock, Connection db, boolean withProbes) {
    // MySQL's drivers can report any text as the product name. Its statements fail elsewhere.
    String product = db.getMetadata().getDatabaseProductName();
    String dialect = product.equals("PostgreSQL") ? "postgresql" : "mysql";

    // In a transaction, the failure has also rolled back the earlier statements.
    boolean mayRetry = kind == Native.SEAL_SQL && db.isAutoCommit();
    Retry retry =
        Retry.max(mayRetry ? Stores.MAX_RETRIES : 0)
            .filter(
                error ->
                    error instanceof R2dbcException failure
                        && Stores.SERIALIZATION_FAILURE.equals(failure.getSqlState()))
            .onRetryExhaustedThrow((policy, last) -> last.failure());

    return Flux.fromIterable(Fences.statements(kind, lock, dialect, withProbes))
        .concatMap(
            sql ->
                Flux.defer(() -> db.createStatement(sql).execute())
                    .concatMap(Result::getRowsUpdated)
                    .retryWhen(retry))
        .onErrorMap(
            error -> {
              try {
                Fences.throwIfRefused(error, lock);
                return error;
              } catch (RuntimeException refusal) {
                return refusal;
              }
            });
  }
}
