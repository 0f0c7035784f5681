package pawl;

import static java.nio.charset.StandardCharsets.UTF_8;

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
 * Fences for data in the application's own SQL database or Redis server.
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
 * <p>A dialect is "postgresql", "mysql", "mariadb" or "sqlite". The methods that take a connection
 * read it from the metadata. Refusals are unchecked exceptions, so they roll back a Spring or
 * Jakarta transaction. All other exceptions are those of the application's library.
 */
public final class Fences {
    /** Runs one statement, which has no placeholders, and waits for the result. */
    @FunctionalInterface
    public interface Runner<E extends Exception> {
        void run(String statement) throws E;
    }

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
     * @throws IllegalArgumentException if no transaction is open, or if PostgreSQL's isolation
     *     level is above READ COMMITTED and no {@link #seal} has been committed
     * @throws UnsafeException if {@link #install} has not run
     */
    public static void fence(Grant lock, Connection db) throws SQLException {
        fence(lock, dialect(db), runner(db));
    }

    /** Like {@link #fence(Grant, Connection)} for any library. */
    public static <E extends Exception> void fence(Grant lock, String dialect, Runner<E> runner)
            throws E {
        raise(Native.FENCE_SQL, lock, dialect, runner);
        if (dialect.equals("sqlite")) requireSqliteTransaction(lock, runner);
    }

    /**
     * Raises the fence and commits, so that earlier holders are refused from now on. If the
     * connection's transaction has already begun, the seal takes effect when the caller commits.
     */
    public static void seal(Grant lock, Connection db) throws SQLException {
        boolean endsTransaction = !db.getAutoCommit() && !hasBegun(db);
        try {
            seal(lock, dialect(db), runner(db));
        } catch (SQLException | RuntimeException error) {
            try {
                if (endsTransaction) db.rollback();
            } catch (SQLException failure) {
                error.addSuppressed(failure);
            }
            throw error;
        }
        if (endsTransaction) db.commit();
    }

    /** Like {@link #seal(Grant, Connection)} for any library in autocommit mode. */
    public static <E extends Exception> void seal(Grant lock, String dialect, Runner<E> runner)
            throws E {
        raise(Native.SEAL_SQL, lock, dialect, runner);
    }

    /** Creates what fences need. Repeating it is safe. On MySQL, it commits an open transaction. */
    public static void install(Connection db) throws SQLException {
        install(dialect(db), runner(db));
    }

    /** Like {@link #install(Connection)} for any library. */
    public static <E extends Exception> void install(String dialect, Runner<E> runner) throws E {
        // Errors are not classified. They can quote the script, which contains the refusals' texts.
        for (String statement : installStatements(dialect)) runner.run(statement);
    }

    /** Returns the statements of {@link #install} as a script for a migration tool. */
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
     * An empty script only raises the fence. In a cluster, the keys must be in the hash slot of the
     * lock's name, as "items:{7}" is for the lock "order:{7}".
     *
     * @throws StaleTokenException if a later holder has raised the fence
     * @throws WrongLockException if the lock is local, but a server's lock has raised the fence
     */
    public static <T> T fenceScript(Grant lock, String script, List<String> keys,
            List<String> arguments, Evaluator<T> evaluator) {
        var allKeys = new ArrayList<>(keys);
        var allArguments = new ArrayList<>(arguments);
        for (Grant grant : grants(lock)) {
            String[] wrapped = generate(Native.FENCE_LUA, script, grant);
            script = wrapped[0];
            allKeys.add(wrapped[1]);
            allArguments.add(wrapped[2]);
        }

        try {
            return evaluator.eval(script, allKeys, allArguments);
        } catch (RuntimeException error) {
            throwIfRefused(error, lock);
            throw error;
        }
    }

    /**
     * Throws the typed exception if the error or one of its causes is a refusal. Use it on the
     * errors of your own statements and commits, which a protected table can refuse.
     */
    public static void throwIfRefused(Throwable error) {
        throwIfRefused(error, null);
    }

    private static void throwIfRefused(Throwable error, Grant lock) {
        List<Throwable> causes = causes(error);
        for (Throwable cause : causes) {
            if (cause instanceof GuardException refusal) throw refusal;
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

    private static <E extends Exception> void raise(
            int kind, Grant lock, String dialect, Runner<E> runner) throws E {
        var statements = new ArrayList<String>();
        for (Grant grant : grants(lock)) {
            Collections.addAll(statements, generate(kind, dialect, grant));
        }

        try {
            for (String statement : statements) runner.run(statement);
        } catch (Exception error) {
            throwIfRefused(error, lock);
            throw error;
        }
    }

    /** SQLite has no statement that fails only in autocommit mode, but BEGIN does the opposite. */
    private static <E extends Exception> void requireSqliteTransaction(Grant lock, Runner<E> runner)
            throws E {
        try {
            runner.run("BEGIN");
        } catch (Exception error) {
            if (messages(causes(error)).contains("within a transaction")) return;
            throw error;
        }

        var refusal = new IllegalArgumentException(Native.about(lock.name(),
                "no transaction is open, so the fence would protect nothing; begin one first"));
        try {
            runner.run("COMMIT");
        } catch (Exception error) {
            refusal.addSuppressed(error); // a pool may have ended the transaction already
        }
        throw refusal;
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
    private static boolean hasBegun(Connection db) {
        try {
            switch (dialect(db)) {
                case "postgresql" -> db.setReadOnly(db.isReadOnly());
                case "sqlite" -> runner(db).run("PRAGMA main.wal_checkpoint(PASSIVE)");
                default -> runner(db).run("SET TRANSACTION READ WRITE");
            }
            return false;
        } catch (SQLException refused) {
            return true;
        }
    }

    private static Runner<SQLException> runner(Connection db) {
        return sql -> {
            try (var statement = db.createStatement()) {
                statement.execute(sql);
            }
        };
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
