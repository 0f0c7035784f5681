package pawl;

import static org.junit.jupiter.api.Assertions.*;
import static pawl.Services.*;

import java.nio.file.Files;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

@Timeout(120)
class GuardTest {
    private final String name = uniqueName();
    private final Fence earlier = Fence.of(name, 1);
    private final Fence later = Fence.of(name, 2);

    @TempDir Path directory;

    @ParameterizedTest
    @ValueSource(strings = {"dir:", "redis", "postgresql", "etcd"})
    void refusesEarlierHolders(String store) {
        byte[] data = {0, -1, 7};
        var guard = new Guard(store.endsWith(":") ? store + directory + "/store" : url(store));
        guard.seal(name, earlier);
        assertTrue(guard.get(name).isEmpty());
        assertTrue(guard.get(uniqueName()).isEmpty());

        guard.put(name, later, data);
        assertThrows(StaleTokenException.class, () -> guard.put(name, earlier, new byte[0]));
        assertThrows(WrongLockException.class, () -> guard.seal(name, Fence.of("other", 3)));
        assertThrows(BadTokenException.class, () -> guard.seal(name, Fence.of(name, 0)));
        assertArrayEquals(data, guard.get(name).orElseThrow());

        guard.close();
        guard.close();
        assertThrows(ClosedException.class, () -> guard.get(name));
    }

    @Test
    void runsOnlyTheActionOfTheCurrentHolder() throws Exception {
        Path file = directory.resolve("data");
        try (var guard = new Guard("dir:" + directory + "/store")) {
            guard.run(name, later, () -> Files.createFile(file));
            assertThrows(StaleTokenException.class,
                    () -> guard.run(name, earlier, () -> Files.delete(file)));
        }
        assertTrue(Files.exists(file));
    }

    @Test
    void fencesJdbcWrites() throws Exception {
        execute("CREATE TABLE fenced (id int)");
        String insert = "INSERT INTO fenced VALUES (?)";
        try (var db = transaction()) {
            assertEquals(1, Postgres.update(db, name, later, insert, 1));
            db.commit();
            assertThrows(StaleTokenException.class,
                    () -> Postgres.update(db, name, earlier, insert, 2));
        }
    }

    @Test
    void suppliesTheTokenToProtectedTables() throws Exception {
        execute("CREATE TABLE stock (id int PRIMARY KEY); SELECT pawl.protect('stock')");
        try (var db = transaction(); var statement = db.createStatement()) {
            Postgres.update(db, "stock:1", later, "INSERT INTO stock VALUES (1)");
            db.commit();

            Postgres.setToken(db, earlier);
            var error =
                    assertThrows(SQLException.class, () -> statement.execute("DELETE FROM stock"));
            assertThrows(StaleTokenException.class, () -> Postgres.throwIfRefused(error));
        }
    }

    @Test
    void missingGrantAndSchemaAreTyped() throws Exception {
        try (var db = transaction(); var statement = db.createStatement()) {
            statement.execute("CREATE ROLE stranger; SET LOCAL ROLE stranger");
            assertThrows(DeniedException.class, () -> Postgres.guard(db, name, later));
            db.rollback();

            statement.execute("ALTER SCHEMA pawl RENAME TO hidden");
            assertThrows(UnsafeException.class, () -> Postgres.lock(db, name));
            db.rollback();
        }
    }

    @Test
    void transactionLockEndsWithTheCommit() throws Exception {
        try (var db = transaction(); var other = transaction(); var client = open("postgresql")) {
            Fence first = Postgres.lock(db, name);
            assertTrue(client.tryAcquire(name).isEmpty());
            assertThrows(LockTimeoutException.class,
                    () -> Postgres.lock(other, name, Duration.ofMillis(10)));
            db.commit();

            var shared = new LockOptions().withSharedMode();
            assertTrue(Postgres.lock(other, name, shared).token() > first.token());
            Postgres.lock(db, name, shared);
        }
    }

    @Test
    void refusesAutocommitAndOldSnapshots() throws Exception {
        try (var db = transaction()) {
            db.setTransactionIsolation(Connection.TRANSACTION_REPEATABLE_READ);
            assertThrows(UnsafeException.class, () -> Postgres.lock(db, name));
            db.rollback();

            db.setAutoCommit(true);
            assertThrows(IllegalStateException.class, () -> Postgres.lock(db, name));
            assertThrows(IllegalStateException.class, () -> Postgres.guard(db, name, later));
        }
    }
}
