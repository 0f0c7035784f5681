package pawl;

import java.nio.file.Path;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.List;
import javax.sql.DataSource;

/** Implements {@link LockOptions#withSeal} and the built-in stores. */
final class Stores {
  /** The SQLSTATE of a statement that has been rolled back, and may succeed if it is repeated. */
  static final String SERIALIZATION_FAILURE = "40001";

  static final int MAX_RETRIES = 10;

  private Stores() {}

  /** Seals strictly. The caller must release the lock if this throws. */
  static void seal(Held lock, List<Store> stores) {
    if (stores.isEmpty()) return;

    // A connection does not name its pool, so it may lead to the database of any session.
    boolean hasConnection = stores.stream().anyMatch(Jdbc.class::isInstance);
    if (hasConnection && !Spring.poolsOfJpaSessions().isEmpty()) throw jpaSessionError(lock);

    long sealId = Native.newSealId();
    try {
      for (Store store : stores) {
        for (Claim claim : Claim.all(lock)) claim.sealStrictly(store, sealId);
      }
    } catch (RefusedException
        | UnsafeException
        | DeniedException
        | IllegalArgumentException
        | UnsupportedOperationException
        | NullPointerException
        | ClassCastException mistake) {
      throw mistake;
    } catch (Exception error) {
      // This includes a directory's LockTimeoutException, which would pass for a busy lock.
      var failure = new SealException(Native.about(lock.name(), "the seal failed: " + error));
      failure.name = lock.name();
      failure.initCause(error);
      throw failure;
    }
    lock.check();
  }

  /** Like {@link #seal}. Drivers ignore an interrupt, or report it as an error of their own. */
  static void sealInterruptibly(Held lock, List<Store> stores) throws InterruptedException {
    if (stores.isEmpty()) return;

    try {
      seal(lock, stores);
    } catch (SealException error) {
      if (error.getCause() instanceof InterruptedException interrupt) throw interrupt;
      if (!Thread.currentThread().isInterrupted()) throw error;
    }
    if (Thread.interrupted()) throw new InterruptedException();
  }

  private static IllegalArgumentException jpaSessionError(Grant lock) {
    return new IllegalArgumentException(
        Native.about(
            lock.name(),
            "the request's JPA session would keep entities from before the lock; use "
                + "JpaStore.of(entityManagerFactory) for its database and Store.of(dataSource) "
                + "for any other, or set spring.jpa.open-in-view=false"));
  }

  /** Lets try-with-resources clean up, so that a failure there does not hide the first one. */
  private interface Cleanup extends AutoCloseable {
    @Override
    void close() throws SQLException;
  }

  record Jdbc(Connection db) implements Store {
    @Override
    public void seal(Grant lock) throws SQLException {
      var statements = Fences.statements(Native.SEAL_SQL, lock, Fences.dialect(db), false);
      if (Spring.isInTestTransaction()) {
        Fences.run(statements, lock, db);
        return;
      }
      if (Spring.isInTransaction() || Fences.hasBegun(db)) {
        throw new IllegalArgumentException(
            Native.about(
                lock.name(),
                "a transaction is open, so a rollback would undo the seal; compute the "
                    + "name, commit, then lock; in Spring, lock outside of @Transactional"));
      }

      // Without autocommit, a holder that paused before its COMMIT would block the next one.
      boolean autoCommit = db.getAutoCommit();
      db.setAutoCommit(true);
      try (Cleanup restore = () -> db.setAutoCommit(autoCommit)) {
        for (String statement : statements) runWithRetries(statement, lock);
      }
    }

    private void runWithRetries(String statement, Grant lock) throws SQLException {
      for (int retries = 0; ; retries++) {
        try {
          Fences.run(List.of(statement), lock, db);
          return;
        } catch (SQLException error) {
          boolean isRolledBack = SERIALIZATION_FAILURE.equals(error.getSQLState());
          if (!isRolledBack || retries == MAX_RETRIES) throw error;
        }
      }
    }
  }

  record Pool(DataSource pool) implements Store {
    @Override
    public void seal(Grant lock) throws SQLException {
      if (Spring.poolsOfJpaSessions().contains(pool)) throw jpaSessionError(lock);

      Connection db = Spring.getConnection(pool);
      try (Cleanup release = () -> Spring.releaseConnection(db, pool)) {
        new Jdbc(db).seal(lock);
      }
    }
  }

  record Directory(Path path) implements Store {
    @Override
    public void seal(Grant lock) {
      Native.load();
      for (Claim claim : Claim.all(lock)) {
        Threads.Blocking.SHARED.run(
            () ->
                Native.sealDirectory(
                    Native.encode(path),
                    Native.encodeName(claim.name()),
                    claim.token(),
                    Native.encodeName(claim.backend()),
                    claim.sealId()));
      }
    }
  }

  record Redis(Fences.Evaluator<?> evaluator) implements Store {
    @Override
    public void seal(Grant lock) {
      for (Claim claim : Claim.all(lock)) {
        String[] call = Fences.generate(Native.SEAL_LUA, "", claim);
        Object reply =
            Fences.evalWrapped(claim, call[0], List.of(call[1]), List.of(call[2]), evaluator);
        if (String.valueOf(reply).equals("1")) continue;

        throw new IllegalArgumentException(
            Native.about(
                claim.name(),
                "the seal may not "
                    + "have run; the evaluator must wait for its reply, an integer"));
      }
    }
  }
}
