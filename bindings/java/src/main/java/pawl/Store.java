package pawl;

import java.nio.file.Path;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.Objects;
import javax.sql.DataSource;

/**
 * A database, Redis server or directory whose data a lock protects. Pass it to {@link
 * LockOptions#withSeal}. Two results of {@code of} are equal if their arguments are equal.
 *
 * <p>An acquisition calls your own implementation once for each name of the lock. If it delegates
 * to one of pawl's stores, that seal is strict too. It must throw to refuse a token. Java drops the
 * result of a lambda such as {@code lock -> trySeal(lock)}, so pawl cannot see a {@code false}.
 */
@FunctionalInterface
public interface Store {
  /**
   * Raises the fence and commits, so that earlier holders are refused from now on. It waits for
   * their open transactions. In a transactional test of Spring, it joins the test's transaction.
   *
   * <p>Call this yourself only if {@link LockOptions#withSeal} cannot, as for a token from
   * elsewhere, and call it before you read. Such a call is repeatable, so it cannot tell two grants
   * with one token apart. Its failure does not release the lock.
   *
   * @throws StaleTokenException if another holder has raised the fence
   * @throws WrongLockException if the lock is local, but a server's lock has raised the fence
   * @throws IllegalArgumentException if the lock is shared, or a transaction is open
   * @throws UnsafeException if {@link Fences#install} has not run
   */
  void seal(Grant lock) throws SQLException;

  /** Seals on this connection, which no other thread may use meanwhile. */
  static Store of(Connection db) {
    return new Stores.Jdbc(Objects.requireNonNull(db));
  }

  /** Borrows a connection for each seal. With JPA, use {@link pawl.spring.JpaStore} instead. */
  static Store of(DataSource pool) {
    return new Stores.Pool(Objects.requireNonNull(pool));
  }

  /** Seals an existing directory and its subdirectories, for {@link Fences#replace}. */
  static Store of(Path directory) {
    return new Stores.Directory(Objects.requireNonNull(directory));
  }

  /** Seals Redis, for {@link Fences#eval}. The evaluator must accept an integer reply. */
  static Store of(Fences.Evaluator<?> redis) {
    return new Stores.Redis(Objects.requireNonNull(redis));
  }
}
