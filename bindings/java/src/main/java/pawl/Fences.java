package pawl;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.nio.file.Path;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.Collections;
import java.util.Comparator;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Locale;
import java.util.Set;
import java.util.StringJoiner;

/**
 * Fences for data in a directory, or in the application's own SQL database or Redis server.
 *
 * <p>A fence is the highest token of one lock that a store has seen. Each transaction checks and
 * raises it before its first read. A later holder waits until that transaction has ended, even if
 * the lock was released before the commit.
 *
 * <pre>{@code
 * locks.runWithLock("account:7", lock -> {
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

    /** Sends EVAL to Redis, and waits for the reply. */
    @FunctionalInterface
    public interface Evaluator<T> {
        T eval(String script, List<String> keys, List<String> arguments);
    }

    private Fences() {}

    /**
     * Checks and raises the fence of each name of the lock. Call it first in each transaction, and
     * roll back if it throws.
     *
     * @throws StaleTokenException if a later holder has raised the fence
     * @throws WrongLockException if the lock is local, but a server's lock has raised the fence
     * @throws IllegalArgumentException if no transaction is open, if its snapshot is too old, or if
     *     PostgreSQL's isolation level is above READ COMMITTED and {@link #seal} has not run
     * @throws UnsafeException if {@link #install} has not run, or the table has another shape
     */
    public static void fence(Grant lock, Connection db) throws SQLException {
        String dialect = dialect(db);

        // In autocommit mode, BEGIN or a transaction manager may still have opened a transaction.
        boolean isUncertain = db.getAutoCommit();
        run(statements(Native.FENCE_SQL, lock, dialect, isUncertain), lock, db);
        if (!isUncertain || !Set.of("sqlite", "h2").contains(dialect)) return;

        if (dialect.equals("h2") || !hasBegun(db)) {
            throw new IllegalArgumentException(Native.about(lock.name(),
                    "no transaction is open, so the fence would protect nothing; begin one first"));
        }
    }

    /**
     * Raises the fence and commits, so that earlier holders are refused from now on. Call it first
     * if you use what you read in a later transaction. The exceptions are those of {@link #fence},
     * except that a transaction must not have begun. On H2, a seal joins the test's transaction.
     */
    public static void seal(Grant lock, Connection db) throws SQLException {
        String dialect = dialect(db);
        List<String> statements = statements(Native.SEAL_SQL, lock, dialect, db.getAutoCommit());
        if (db.getAutoCommit() || dialect.equals("h2")) {
            run(statements, lock, db);
            return;
        }

        if (hasBegun(db)) {
            throw new IllegalArgumentException(Native.about(lock.name(), "a transaction is open, so "
                    + "a rollback would undo the seal; seal before the transaction begins"));
        }
        try {
            run(statements, lock, db);
        } catch (SQLException | RuntimeException error) {
            try {
                db.rollback();
            } catch (SQLException failure) {
                error.addSuppressed(failure);
            }
            throw error;
        }
        db.commit();
    }

    /**
     * Raises the fence of an existing directory for each name of the lock, so that earlier holders
     * are refused from now on. Call it before reading a file that you will {@link #replace}.
     */
    public static void seal(Grant lock, Path directory) {
        for (Grant grant : grants(lock)) fenceDirectory(grant, null, directory, false);
    }

    /**
     * Replaces a file with the content of a draft, unless the token is stale. Readers and a crash
     * see the old content or the new. An existing file keeps its mode and ACL.
     *
     * <p>The fence belongs to the file's directory. The draft can be on any file system, and is
     * removed after a success. No other holder may use it.
     *
     * @throws StaleTokenException if a later holder has raised the fence
     * @throws WrongLockException if the lock is local, but a server's lock has raised the fence
     * @throws DeniedException if a path is missing, or permission is denied
     * @throws UnsafeException if the fence is damaged, or the file is not a regular file
     * @throws LockTimeoutException if other writers kept the fence locked for 10 s
     * @throws IllegalArgumentException if the lock has several names; pass the grant of one
     */
    public static void replace(Grant lock, Path draft, Path file) {
        replace(lock, draft, file, false);
    }

    /** Like {@link #replace(Grant, Path, Path)}. If {@code strict}, a token may write only once. */
    public static void replace(Grant lock, Path draft, Path file, boolean strict) {
        if (grants(lock).size() > 1) {
            throw new IllegalArgumentException(Native.about(lock.name(),
                    "one lock name protects a file; pass the grant of one name"));
        }
        fenceDirectory(lock, encode(draft), file, strict);
    }

    private static void fenceDirectory(Grant grant, byte[] draft, Path path, boolean strict) {
        Native.load();
        Threads.Blocking.SHARED.call(Native.FOREVER, () -> {
            Native.fenceDirectory(draft, encode(path), Native.encodeName(grant.name()),
                    grant.token(), Native.encodeService(grant), strict);
            return null;
        });
    }

    /** Only a path of the default file system has a File. */
    private static byte[] encode(Path path) {
        return Native.encode(path.toFile().getAbsolutePath());
    }

    /**
     * Creates what fences need. Any role that may fence can repeat it. On MySQL and H2, it commits
     * an open transaction.
     */
    public static void install(Connection db) throws SQLException {
        // Errors are not classified. They can quote the script, which contains the refusals' texts.
        try {
            for (String statement : installStatements(dialect(db))) execute(statement, db);
        } catch (SQLException error) {
            // MySQL needs the privilege even if the table exists.
            boolean isDenied = messages(causes(error)).contains("CREATE command denied");
            if (!isDenied || fails("DO (SELECT uses FROM pawl_fence LIMIT 0)", db)) throw error;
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
     * Runs a Lua script on the application's Redis if the token is current, and returns its reply.
     * An empty script seals, and returns 1. In a cluster, the keys must be in the hash slot of the
     * lock's name, as "items:{7}" is for the lock "order:{7}".
     *
     * @throws StaleTokenException if a later holder has raised the fence
     * @throws WrongLockException if the lock is local, but a server's lock has raised the fence
     */
    public static <T> T fenceScript(Grant lock, String script, List<String> keys,
            List<String> arguments, Evaluator<T> evaluator) {
        // A script cannot write without its fence, but only a known reply shows that a seal has run.
        boolean isSeal = script.isEmpty();
        if (isSeal) script = "return 1";

        var allKeys = new ArrayList<>(keys);
        var allArguments = new ArrayList<>(arguments);
        for (Grant grant : grants(lock)) {
            String[] wrapped = generate(Native.FENCE_LUA, script, grant);
            script = wrapped[0];
            allKeys.add(wrapped[1]);
            allArguments.add(wrapped[2]);
        }

        T reply;
        try {
            reply = evaluator.eval(script, allKeys, allArguments);
        } catch (RuntimeException error) {
            throwIfRefused(error, lock);
            throw error;
        }

        if (!isSeal || String.valueOf(reply).equals("1")) return reply;
        throw new IllegalArgumentException(Native.about(lock.name(),
                "the seal may not have run; the evaluator must wait for its reply, an integer"));
    }

    /**
     * Throws the typed exception if the error or one of its causes is a refusal. Use it on the
     * errors of your own statements and commits, which a protected table can refuse.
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
        var later = new ArrayList<String>();
        for (Grant grant : grants(lock)) {
            List<String> script = List.of(generate(kind, dialect, grant));
            statements.add(script.get(0));
            later.addAll(script.subList(1, script.size()));
        }

        statements.addAll(later);
        if (!withProbes) statements.removeIf(statement -> statement.endsWith(PROBE));
        return statements;
    }

    private static void run(List<String> statements, Grant lock, Connection db)
            throws SQLException {
        try {
            for (String statement : statements) execute(statement, db);
        } catch (SQLException error) {
            throwIfRefused(error, lock);
            throw error;
        }
    }

    /** Sorts the names of a set, so that two transactions cannot deadlock on its fences. */
    private static List<Grant> grants(Grant lock) {
        if (!(lock instanceof LockView held)) return List.of(lock);
        return held.acquisition.names.stream().map(held::grant)
                .sorted(Comparator.comparing(Grant::name)).toList();
    }

    private static String[] generate(int kind, String text, Grant grant) {
        Native.load();
        return Native.generate(kind, Native.encode(text), Native.encodeName(grant.name()),
                grant.token(), Native.encodeService(grant));
    }

    private static String[] installStatements(String dialect) {
        Native.load();
        return Native.installSql(Native.encodeName(dialect));
    }

    private static String dialect(Connection db) throws SQLException {
        return db.getMetaData().getDatabaseProductName().toLowerCase(Locale.ROOT);
    }

    /** JDBC cannot tell, so this tries something harmless that fails during a transaction. */
    private static boolean hasBegun(Connection db) throws SQLException {
        String dialect = dialect(db);
        if (dialect.equals("sqlite")) {
            // Without autocommit, the driver has always run BEGIN, so only a read or write counts.
            return fails(db.getAutoCommit() ? "PRAGMA temp.synchronous = OFF"
                                            : "PRAGMA main.wal_checkpoint(PASSIVE)", db);
        }
        if (!dialect.equals("postgresql")) return fails("SET TRANSACTION READ WRITE", db);

        try {
            db.setReadOnly(db.isReadOnly());
            return false;
        } catch (SQLException refused) {
            return true;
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
    private static List<Throwable> causes(Throwable error) {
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
