package pawl;

import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.SQLException;
import java.time.Duration;

/**
 * Fenced writes and transaction-scoped locks on the application's JDBC connection. Run {@code pawl
 * init URL} once per database.
 *
 * <p>Every method refuses autocommit with {@link IllegalStateException}. None commits or rolls
 * back. A refused token aborts the transaction. Like other JDBC calls, these ignore interrupts.
 */
public final class Postgres {
    private static final String DEFAULT_KEY = "hashtextextended";
    private static final String SET_TOKEN = "SELECT pg_catalog.set_config('pawl.lock', ?, true),"
            + " pg_catalog.set_config('pawl.token', ?, true)";

    private Postgres() {}

    /**
     * Fences the current transaction. Call it before reading or writing the resource. A later
     * holder waits until the transaction ends. Includes {@link #setToken}.
     *
     * @throws StaleTokenException if a later holder has used the resource
     */
    public static void guard(Connection db, String resource, Fence fence) throws SQLException {
        select(db, SET_TOKEN + ", pawl.guard(?, ?, ?)",
                checked(fence.name()), Long.toString(fence.token()),
                checked(resource), fence.name(), fence.token());
    }

    /** Calls {@link #guard}, executes a statement and returns the number of changed rows. */
    public static int update(
            Connection db, String resource, Fence fence, String sql, Object... parameters)
            throws SQLException {
        guard(db, resource, fence);
        try (var statement = db.prepareStatement(sql)) {
            bind(statement, parameters);
            return statement.executeUpdate();
        } catch (SQLException error) {
            throwIfRefused(error);
            throw error;
        }
    }

    /** Supplies the token for this transaction's following writes to protected tables. */
    public static void setToken(Connection db, Fence fence) throws SQLException {
        select(db, SET_TOKEN, checked(fence.name()), Long.toString(fence.token()));
    }

    /** Throws the matching {@link PawlException} if pawl refused a statement of yours. */
    public static void throwIfRefused(SQLException error) {
        PawlException refusal = switch (String.valueOf(error.getSQLState())) {
            case "PW001" -> new StaleTokenException(error.getMessage());
            case "PW002" -> new WrongLockException(error.getMessage());
            case "PW003", "PW004" -> new BadTokenException(error.getMessage());
            case "PW005", "PW006", "PW008", "PW009" -> new UnsafeException(error.getMessage());
            default -> null;
        };
        if (refusal == null) return;

        refusal.initCause(error);
        throw refusal;
    }

    /** Acquires a lock until the transaction ends. Only lock_timeout limits the wait. */
    public static Fence lock(Connection db, String name) throws SQLException {
        return lock(db, name, Client.WAIT);
    }

    /** Like {@link #lock(Connection, String, LockOptions)} with a timeout. */
    public static Fence lock(Connection db, String name, Duration timeout) throws SQLException {
        return lock(db, name, Client.WAIT.withTimeout(timeout));
    }

    /**
     * Acquires a lock until the transaction ends. Requires READ COMMITTED.
     *
     * @param options can set only the timeout and shared mode
     * @throws LockBusyException after that timeout; the transaction remains usable
     */
    public static Fence lock(Connection db, String name, LockOptions options) throws SQLException {
        return lock(db, name, options, DEFAULT_KEY);
    }

    /** Acquires a lock with another key mode, like the URL parameter {@code key}. */
    public static Fence lock(Connection db, String name, LockOptions options, String key)
            throws SQLException {
        if (options.ttlMs > 0 || options.maxHoldMs > 0 || options.slots > 1
                || options.label != null) {
            throw new IllegalArgumentException(
                    "a transaction-scoped lock accepts only a timeout and shared mode");
        }

        String wait = options.timeoutMs == Native.FOREVER ? null : options.timeoutMs + " ms";
        String token = select(db, "SELECT pawl.take(?, ?::interval, ?, ?)",
                checked(name), wait, key, options.shared);
        if (token != null) return Fence.of(name, Long.parseLong(token));

        if (options.timeoutMs == 0) throw new LockBusyException(name + " is busy");
        throw new LockTimeoutException(name + " is still busy after " + wait);
    }

    /** The driver would replace invalid Unicode, and thereby merge different names. */
    private static String checked(String name) {
        Native.encodeName(name);
        return name;
    }

    private static String select(Connection db, String sql, Object... parameters)
            throws SQLException {
        if (db.getAutoCommit()) {
            throw new IllegalStateException("the connection is in autocommit mode, so pawl cannot"
                    + " protect later statements; call setAutoCommit(false) first");
        }

        try (var statement = db.prepareStatement(sql)) {
            bind(statement, parameters);
            var row = statement.executeQuery();
            row.next();
            return row.getString(1);
        } catch (SQLException error) {
            throwIfRefused(error);
            throwIfMisconfigured(error);
            throw error;
        }
    }

    /** These standard states have a specific meaning only in a call of a pawl function. */
    private static void throwIfMisconfigured(SQLException error) {
        RuntimeException typed = switch (String.valueOf(error.getSQLState())) {
            case "22023" -> new IllegalArgumentException(error.getMessage());
            case "3F000" -> new UnsafeException(
                    "the database has no pawl schema; run `pawl init URL`");
            case "42501" -> new DeniedException(
                    error.getMessage() + "; guards need `pawl guard install URL --grant ROLE`");
            default -> null;
        };
        if (typed == null) return;

        typed.initCause(error);
        throw typed;
    }

    private static void bind(PreparedStatement statement, Object[] parameters) throws SQLException {
        for (int i = 0; i < parameters.length; i++) statement.setObject(i + 1, parameters[i]);
    }
}
