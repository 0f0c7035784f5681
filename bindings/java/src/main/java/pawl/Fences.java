package pawl;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.ByteArrayInputStream;
import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.Collections;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Locale;
import java.util.Set;
import java.util.StringJoiner;

/**
 * Fences for data in a directory, or in the application's own SQL database or Redis server.
 *
 * <p>Name the store when you lock, read from it afterwards, and fence each transaction that writes.
 * A fence is the highest token of one lock that has sealed a store, and only that token passes it.
 * A later holder's seal waits until a fenced transaction has ended.
 *
 * <pre>{@code
 * locks.runWithLock("account:7", new LockOptions().withSeal(Store.of(db)), lock -> {
 *     Fences.fence(lock, db);
 *     ...
 *     db.commit();
 * });
 * }</pre>
 *
 * <p>The database is PostgreSQL, MySQL, MariaDB or SQLite, or H2 in tests. Every JDBC library
 * provides its {@link Connection}. For R2DBC, see {@link R2dbcFences}. Refusals are unchecked
 * exceptions, so they roll back a Spring or Jakarta transaction. All other exceptions are those of
 * the application's library.
 */
public final class Fences {
  private static final String PROBE = " /* probe */"; // PAWL_PROBE
  private static final int CHUNK_BYTES = 64 * 1024;

  /** Sends EVAL to Redis, and waits for the reply. It must not retry, or a script can run twice. */
  @FunctionalInterface
  public interface Evaluator<T> {
    T eval(String script, List<String> keys, List<String> arguments);
  }

  private Fences() {}

  /**
   * Checks the fence of each name of the lock. Call it first in each transaction that writes, and
   * roll back if it throws.
   *
   * @throws StaleTokenException if a later holder has raised the fence
   * @throws WrongLockException if the lock is local, but a server's lock has raised the fence
   * @throws IllegalArgumentException if the lock is shared or has not sealed the database, if no
   *     transaction is open, or if its snapshot is older than the seal
   * @throws UnsafeException if {@link #install} has not run, or the table has another shape
   */
  public static void fence(Grant lock, Connection db) throws SQLException {
    String dialect = dialect(db);

    // In autocommit mode, BEGIN or a transaction manager may still have opened a transaction.
    boolean isUncertain = db.getAutoCommit();
    run(statements(Native.FENCE_SQL, lock, dialect, isUncertain), lock, db);
    if (!isUncertain || !Set.of("sqlite", "h2").contains(dialect)) return;

    if (dialect.equals("h2") || !hasBegun(db)) {
      throw new IllegalArgumentException(
          Native.about(
              lock.name(),
              "no transaction is open, so the fence would protect nothing; begin one first"));
    }
  }

  /**
   * Replaces a file in a directory that the lock has sealed. Readers and a crash see the old
   * content or the new. An existing file keeps its mode and ACL.
   *
   * @throws StaleTokenException if a later holder has raised the fence
   * @throws WrongLockException if the lock is local, but a server's lock has raised the fence
   * @throws DeniedException if a path is missing, or permission is denied
   * @throws UnsafeException if the fence is damaged, or the file is not a regular file
   * @throws LockTimeoutException if other writers kept the fence locked for 10 s
   * @throws IllegalArgumentException if the lock is shared, has not sealed the directory, or has
   *     several names; of a set, pass the grant of one
   */
  public static void replace(Grant lock, byte[] content, Path file) {
    replace(lock, content, file, false);
  }

  /** Like {@link #replace(Grant, byte[], Path)}. If {@code singleUse}, a token writes only once. */
  public static void replace(Grant lock, byte[] content, Path file, boolean singleUse) {
    try {
      replace(lock, new ByteArrayInputStream(content), file, singleUse, true);
    } catch (IOException impossible) {
      throw new AssertionError(impossible);
    }
  }

  /**
   * Like {@link #replace(Grant, byte[], Path)}, in constant memory. It reads the stream to its end,
   * and leaves it open. If the stream throws, the file is unchanged.
   *
   * <p>A call that fails in the middle of the stream closes it, and discards what it still yields.
   * A retry with the same stream then fails, instead of publishing only the rest.
   *
   * @throws IllegalArgumentException if the stream yields no bytes, because it may have been read
   *     before; for an empty file, pass {@code new byte[0]}
   */
  public static void replace(Grant lock, InputStream content, Path file) throws IOException {
    replace(lock, content, file, false);
  }

  /** Like {@link #replace(Grant, byte[], Path, boolean)} for a stream. */
  public static void replace(Grant lock, InputStream content, Path file, boolean singleUse)
      throws IOException {
    replace(lock, content, file, singleUse, false);
  }

  private static void replace(
      Grant lock, InputStream content, Path file, boolean singleUse, boolean mayBeEmpty)
      throws IOException {
    if (Claim.all(lock).size() > 1) {
      throw new IllegalArgumentException(
          Native.about(lock.name(), "one lock name protects a file; pass the grant of one name"));
    }

    Native.load();
    var blocking = Threads.Blocking.SHARED;
    byte[] name = Native.encodeName(lock.name());
    long draft =
        blocking.call(
            Native.FOREVER,
            () ->
                Native.openDraft(
                    Native.encode(file),
                    name,
                    lock.token(),
                    Native.encodeName(lock.backend()),
                    singleUse));
    try {
      boolean isEmpty = fillDraft(draft, name, content) == 0;
      if (isEmpty && !mayBeEmpty) {
        throw new IllegalArgumentException(
            Native.about(
                lock.name(),
                "the stream yields no bytes, perhaps because it has been read; open it again, and"
                    + " for an empty file, pass new byte[0]"));
      }
      blocking.run(() -> Native.publishDraft(draft, name));
    } finally {
      blocking.run(() -> Native.closeDraft(draft));
    }
  }

  /** Returns the number of bytes. */
  private static long fillDraft(long draft, byte[] name, InputStream content) throws IOException {
    try {
      long size = 0;
      while (true) {
        byte[] chunk = content.readNBytes(CHUNK_BYTES);
        if (chunk.length == 0) return size;
        Threads.Blocking.SHARED.run(() -> Native.writeDraft(draft, name, chunk));
        size += chunk.length;
      }
    } catch (Throwable failure) {
      discard(content);
      throw failure;
    }
  }

  /** Closes first, so that it does not wait for the rest of a file or a connection. */
  private static void discard(InputStream content) {
    try {
      content.close();
      content.transferTo(OutputStream.nullOutputStream());
    } catch (IOException | RuntimeException expected) {
      // Most streams cannot be read once they are closed.
    }
  }

  /**
   * Creates or upgrades what fences and locks need. A newer schema is not changed. Once the schema
   * is current, any role that may use both can repeat it. On MySQL and H2, it commits an open
   * transaction.
   */
  public static void install(Connection db) throws SQLException {
    // Errors are not classified. They can quote the script, which contains the refusals' texts.
    var statements = installStatements(dialect(db));
    try {
      for (String statement : statements) execute(statement, db);
    } catch (SQLException error) {
      // MySQL needs the privilege even if the tables exist.
      if (!messages(causes(error)).contains("CREATE command denied")) throw error;
      for (String statement : statements) {
        if (statement.endsWith(PROBE) && fails(statement, db)) throw error;
      }
    }
  }

  /**
   * Returns the statement of {@link #install} as a script for a migration tool. The dialect is
   * "postgresql", "mysql", "mariadb", "sqlite" or "h2".
   */
  public static String installSql(String dialect) {
    var script = new StringBuilder();
    for (String statement : installStatements(dialect)) {
      String text = statement.stripTrailing();
      script.append(text).append(text.endsWith(";") ? "\n" : ";\n");
    }
    return script.toString();
  }

  /**
   * Runs a Lua script on the application's Redis if the token is current, and returns its reply. In
   * a cluster, the keys must be in the hash slot of the lock's name, as "items:{7}" is for the lock
   * "order:{7}".
   *
   * @throws StaleTokenException if a later holder has raised the fence
   * @throws WrongLockException if the lock is local, but a server's lock has raised the fence
   * @throws IllegalArgumentException if the lock is shared, or has not sealed this Redis
   */
  public static <T> T eval(
      Grant lock,
      String script,
      List<String> keys,
      List<String> arguments,
      Evaluator<T> evaluator) {
    var allKeys = new ArrayList<>(keys);
    var allArguments = new ArrayList<>(arguments);
    for (Claim claim : Claim.all(lock)) {
      String[] wrapped = generate(Native.FENCE_LUA, script, claim);
      script = wrapped[0];
      allKeys.add(wrapped[1]);
      allArguments.add(wrapped[2]);
    }
    return evalWrapped(lock, script, allKeys, allArguments, evaluator);
  }

  static <T> T evalWrapped(
      Grant lock,
      String script,
      List<String> keys,
      List<String> arguments,
      Evaluator<T> evaluator) {
    try {
      return evaluator.eval(script, keys, arguments);
    } catch (RuntimeException error) {
      throwIfRefused(error, lock);
      throw error;
    }
  }

  /**
   * Throws the typed exception if the error or one of its causes is a refusal. Use it on the errors
   * of your own statements and commits, which a protected table can refuse.
   */
  public static void throwIfRefused(Throwable error) {
    throwIfRefused(error, null);
  }

  static void throwIfRefused(Throwable error, Grant lock) {
    List<Throwable> causes = causes(error);
    for (Throwable cause : causes) {
      if (cause instanceof RefusedException refusal) throw refusal;
    }

    // A C string would end at a NUL.
    byte[] text = (messages(causes).replace('\0', ' ') + '\0').getBytes(UTF_8);
    Native.load();
    try {
      Native.classify(text, lock == null ? null : Native.encodeName(lock.name()));
    } catch (RuntimeException refusal) {
      refusal.initCause(error);
      throw refusal;
    }
  }

  /** Returns the statements for all names, in the order that pawl_fence.h prescribes. */
  static List<String> statements(int kind, Grant lock, String dialect, boolean withProbes) {
    var statements = new ArrayList<String>();
    for (Claim claim : Claim.all(lock)) {
      statements.addAll(List.of(generate(kind, dialect, claim)));
    }
    if (!withProbes) statements.removeIf(statement -> statement.endsWith(PROBE));
    return statements;
  }

  static void run(List<String> statements, Grant lock, Connection db) throws SQLException {
    try {
      for (String statement : statements) execute(statement, db);
    } catch (SQLException error) {
      throwIfRefused(error, lock);
      throw error;
    }
  }

  static String[] generate(int kind, String text, Claim claim) {
    Native.load();
    return Native.generate(
        kind,
        Native.encode(text),
        Native.encodeName(claim.name()),
        claim.token(),
        Native.encodeName(claim.backend()),
        claim.sealId());
  }

  private static String[] installStatements(String dialect) {
    Native.load();
    return Native.installSql(Native.encodeName(dialect));
  }

  static String dialect(Connection db) throws SQLException {
    return db.getMetaData().getDatabaseProductName().toLowerCase(Locale.ROOT);
  }

  /** JDBC cannot tell, so this tries something harmless that fails during a transaction. */
  static boolean hasBegun(Connection db) throws SQLException {
    try {
      switch (dialect(db)) {
        // Without autocommit, the driver has always run BEGIN. Only a read or write counts.
        case "sqlite" ->
            execute(
                db.getAutoCommit()
                    ? "PRAGMA temp.synchronous = OFF"
                    : "PRAGMA main.wal_checkpoint(PASSIVE)",
                db);
        case "postgresql" -> db.setReadOnly(db.isReadOnly());
        case "h2" ->
            execute(
                "SELECT SIGNAL('25001', '') FROM INFORMATION_SCHEMA.SESSIONS"
                    + " WHERE SESSION_ID = SESSION_ID() AND CONTAINS_UNCOMMITTED",
                db);
        default -> execute("SET TRANSACTION READ WRITE", db);
      }
      return false;
    } catch (SQLException error) {
      if ("25001".equals(error.getSQLState())) return true; // active SQL transaction

      // SQLite has no SQLSTATE. It reports SQLITE_ERROR or SQLITE_LOCKED.
      int code = error.getErrorCode();
      if (error.getSQLState() == null && (code == 1 || code == 6)) return true;
      throw error;
    }
  }

  private static boolean fails(String sql, Connection db) {
    try {
      execute(sql, db);
      return false;
    } catch (SQLException refused) {
      return true;
    }
  }

  private static void execute(String sql, Connection db) throws SQLException {
    try (var statement = db.createStatement()) {
      statement.execute(sql);
    }
  }

  /** Returns the error and its causes, innermost first. A failed batch has "next" exceptions. */
  static List<Throwable> causes(Throwable error) {
    Set<Throwable> seen = Collections.newSetFromMap(new IdentityHashMap<>());
    var causes = new ArrayList<Throwable>();
    while (error != null && seen.add(error)) {
      causes.add(0, error);
      if (error.getCause() == null && error instanceof SQLException batch) {
        error = batch.getNextException();
      } else {
        error = error.getCause();
      }
    }
    return causes;
  }

  private static String messages(List<Throwable> errors) {
    var text = new StringJoiner("\n");
    for (Throwable error : errors) text.add(error.getMessage());
    return text.toString();
  }
}
