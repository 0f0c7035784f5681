package pawl;

import static org.junit.jupiter.api.Assertions.*;
import static pawl.Services.*;

import io.lettuce.core.RedisClient;
import io.lettuce.core.ScriptOutputType;
import io.lettuce.core.api.sync.RedisScriptingCommands;
import io.lettuce.core.cluster.RedisClusterClient;
import java.net.URI;
import java.nio.file.Path;
import java.sql.BatchUpdateException;
import java.sql.SQLException;
import java.util.List;
import java.util.Set;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.transaction.support.TransactionTemplate;
import redis.clients.jedis.DefaultJedisClientConfig;
import redis.clients.jedis.HostAndPort;
import redis.clients.jedis.JedisCluster;
import redis.clients.jedis.UnifiedJedis;

@Timeout(120)
class FencesTest {
    private final String name = uniqueName();

    @ParameterizedTest
    @ValueSource(strings = {"postgresql", "mariadb", "sqlite"})
    void jdbc(String dialect) throws Exception {
        try (var database = new Database(dialect); var db = database.pool.getConnection()) {
            database.check(new Database.Library() {
                public void install() throws SQLException {
                    Fences.install(db);
                }

                public void seal(Grant lock) throws SQLException {
                    Fences.seal(lock, db);
                }

                public void fence(Grant lock) throws SQLException {
                    Fences.fence(lock, db);
                }

                public void increment(List<Grant> locks) throws SQLException {
                    db.setAutoCommit(false);
                    try (var statement = db.createStatement()) {
                        for (Grant lock : locks) fence(lock);
                        statement.execute(Database.INCREMENT);
                        db.commit();
                    } finally {
                        db.rollback();
                        db.setAutoCommit(true);
                    }
                }
            });
        }
    }

    @ParameterizedTest
    @ValueSource(strings = {"postgresql", "mariadb", "sqlite"})
    void jdbcTemplate(String dialect) throws Exception {
        try (var database = new Database(dialect)) {
            var jdbc = new JdbcTemplate(database.pool);
            var transaction = new TransactionTemplate(new JdbcTransactionManager(database.pool));
            database.check(new Database.Library() {
                public void install() {
                    Fences.install(dialect, jdbc::execute);
                }

                public void seal(Grant lock) {
                    Fences.seal(lock, dialect, jdbc::execute);
                }

                public void fence(Grant lock) {
                    Fences.fence(lock, dialect, jdbc::execute);
                }

                public void increment(List<Grant> locks) {
                    transaction.executeWithoutResult(status -> {
                        locks.forEach(this::fence);
                        jdbc.update(Database.INCREMENT);
                    });
                }
            });
        }
    }

    @ParameterizedTest
    @ValueSource(strings = {"postgresql", "mariadb", "sqlite"})
    void installScriptRunsAndSetRaisesEachFence(String dialect) throws Exception {
        try (var database = new Database(dialect);
             var db = database.pool.getConnection();
             var client = open("redis");
             Held both = client.acquireAll(List.of(name + "b", name + "a"))) {
            db.createStatement().executeUpdate(Fences.installSql(dialect));
            Fences.seal(both, db);

            for (String member : List.of(name + "a", name + "b")) {
                Grant stale = Grant.of(member, both.grant(member).token() - 1);
                assertThrows(StaleTokenException.class, () -> Fences.seal(stale, db));
            }
        }
    }

    @ParameterizedTest
    @ValueSource(strings = {"postgresql", "mariadb", "sqlite"})
    void sealCommitsItselfButNotTheCallersWrites(String dialect) throws Exception {
        try (var database = new Database(dialect); var db = database.pool.getConnection()) {
            Fences.install(db);
            db.setAutoCommit(false);
            Fences.seal(Grant.of(name, 2), db);
            db.rollback();
            assertThrows(StaleTokenException.class, () -> Fences.seal(Grant.of(name, 1), db));
            Fences.seal(Grant.of(name, 3), db);
            db.rollback();

            db.createStatement().execute(Database.INCREMENT);
            Fences.seal(Grant.of(name, 4), db);
            db.rollback();
            assertEquals(0, database.total());
            assertThrows(StaleTokenException.class, () -> Fences.seal(Grant.of(name, 2), db));
        }
    }

    @Test
    void pathHasOneFenceForAllSpellings() throws Exception {
        String path = "./target/" + name;
        try (var database = new Database("sqlite");
             var db = database.pool.getConnection();
             var client = new Client("file:");
             Held both = client.acquireAll(List.of(path + "a", path + "b"))) {
            Fences.install(db);
            Fences.seal(both, db);
            for (String member : List.of(path + "a", path + "b")) {
                Grant stale = Grant.of(Path.of(member).toRealPath().toString(), 1);
                assertThrows(StaleTokenException.class, () -> Fences.seal(stale, db));
            }
        }
    }

    @Test
    void slotHasItsOwnFence() throws Exception {
        var options = new LockOptions().withSlots(2);
        try (var database = new Database("sqlite");
             var db = database.pool.getConnection();
             var client = open("redis");
             Held first = client.acquire(name, options);
             Held second = client.acquire(name, options)) {
            Fences.install(db);
            for (Held slot : List.of(first, second, first)) Fences.seal(slot, db);
        }
    }

    @ParameterizedTest
    @ValueSource(strings = {"redis", "redis_cluster"})
    void jedis(String service) throws Exception {
        URI uri = URI.create(url(service));
        var address = new HostAndPort(uri.getHost(), uri.getPort());
        var config = DefaultJedisClientConfig.builder().timeoutMillis(60_000).build();
        try (var jedis = service.equals("redis") ? new UnifiedJedis(address, config)
                                                 : new JedisCluster(Set.of(address), config)) {
            checkScripts(jedis::eval);
        }
    }

    @Test
    void lettuce() throws Exception {
        try (var client = RedisClient.create(url("redis"))) {
            checkLettuce(client.connect().sync());
        }
        try (var client = RedisClusterClient.create(url("redis_cluster"))) {
            checkLettuce(client.connect().sync());
        }
    }

    private void checkLettuce(RedisScriptingCommands<String, String> redis) throws Exception {
        var type = ScriptOutputType.INTEGER;
        checkScripts((s, keys, args) ->
                redis.eval(s, type, keys.toArray(String[]::new), args.toArray(String[]::new)));
    }

    private void checkScripts(Fences.Evaluator<Object> eval) throws Exception {
        String script = "assert(#KEYS == 1 and #ARGV == 1) "
                + "return redis.call('INCRBY', KEYS[1], ARGV[1])";

        // Several names reach several nodes.
        for (int i = 0; i < 8; i++) {
            String lock = uniqueName() + "é🔒";
            List<String> keys = List.of("{" + lock + "}:n");
            List<String> five = List.of("5");
            Grant older = Grant.of(lock, 1, "redis");
            Grant newer = Grant.of(lock, 2);
            Grant local = Grant.of(lock, 3, "file");

            assertEquals(5L, Fences.fenceScript(older, script, keys, five, eval));
            assertNull(Fences.fenceScript(newer, "", List.of(), List.of(), eval));
            assertThrows(StaleTokenException.class,
                    () -> Fences.fenceScript(older, script, keys, five, eval));
            assertThrows(WrongLockException.class,
                    () -> Fences.fenceScript(local, script, keys, five, eval));
            assertEquals(10L, Fences.fenceScript(newer, script, keys, five, eval));
        }
    }

    @Test
    void refusalIsFoundInAnyThrowable() {
        var refusal = new SQLException("ERROR: pawl: stale token 1");
        var batch = new BatchUpdateException();
        batch.setNextException(refusal);
        var wrapped = new Error("\0\ud800", batch);

        var typed = assertThrows(StaleTokenException.class, () -> Fences.throwIfRefused(wrapped));
        assertSame(wrapped, typed.getCause());
        assertSame(typed, assertThrows(StaleTokenException.class,
                () -> Fences.throwIfRefused(new RuntimeException(typed))));

        var cycle = new SQLException("deadlock detected");
        cycle.initCause(new RuntimeException(cycle));
        assertDoesNotThrow(() -> Fences.throwIfRefused(cycle));
    }

    @Test
    void invalidArgumentsAreRefusedBeforeAnyStatement() {
        assertThrows(BadTokenException.class,
                () -> Fences.fence(Grant.of(name, 0), "mysql", sql -> fail(sql)));
        assertThrows(IllegalArgumentException.class,
                () -> Fences.fence(Grant.of(name, 1), "h2", sql -> fail(sql)));
    }
}
