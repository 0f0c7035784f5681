package pawl;

import static org.junit.jupiter.api.Assertions.*;
import static pawl.Services.*;

import io.lettuce.core.RedisClient;
import io.lettuce.core.ScriptOutputType;
import io.lettuce.core.api.sync.RedisScriptingCommands;
import io.lettuce.core.cluster.RedisClusterClient;
import io.r2dbc.spi.ConnectionFactories;
import java.net.URI;
import java.nio.file.Files;
import java.nio.file.Path;
import java.sql.BatchUpdateException;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.List;
import java.util.Set;
import java.util.concurrent.FutureTask;
import javax.sql.DataSource;
import liquibase.Liquibase;
import liquibase.database.jvm.JdbcConnection;
import liquibase.resource.DirectoryResourceAccessor;
import org.flywaydb.core.Flyway;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.condition.EnabledIfEnvironmentVariable;
import org.junit.jupiter.api.function.ThrowingConsumer;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.core.io.ByteArrayResource;
import org.springframework.core.io.FileSystemResource;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.init.ResourceDatabasePopulator;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.r2dbc.connection.R2dbcTransactionManager;
import org.springframework.r2dbc.core.DatabaseClient;
import org.springframework.transaction.reactive.TransactionalOperator;
import org.springframework.transaction.support.TransactionTemplate;
import reactor.core.publisher.Flux;
import redis.clients.jedis.DefaultJedisClientConfig;
import redis.clients.jedis.HostAndPort;
import redis.clients.jedis.Jedis;
import redis.clients.jedis.JedisCluster;

@Timeout(120)
class FencesTest {
  private final String name = uniqueName();

  @ParameterizedTest
  @ValueSource(strings = {"postgresql", "mariadb", "sqlite", "h2"})
  void jdbc(String dialect) throws Exception {
    try (var database = new Database(dialect);
        var db = database.pool.getConnection()) {
      database.check(
          new Database.Library() {
            public void install() throws SQLException {
              Fences.install(db);
            }

            public boolean isThreadSafe() {
              return false; // it has one connection
            }

            public void seal(Grant lock) throws SQLException {
              Store.of(db).seal(lock);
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
      database.check(
          new Database.Library() {
            public void install() throws SQLException {
              database.install();
            }

            public void seal(Grant lock) throws SQLException {
              Store.of(database.pool).seal(lock);
            }

            public void fence(Grant lock) {
              jdbc.execute(
                  (Connection db) -> {
                    Fences.fence(lock, db);
                    return null;
                  });
            }

            public void increment(List<Grant> locks) {
              transaction.executeWithoutResult(
                  status -> {
                    locks.forEach(this::fence);
                    jdbc.update(Database.INCREMENT);
                  });
            }
          });
    }
  }

  @ParameterizedTest
  @ValueSource(strings = {"postgresql", "mariadb"})
  void r2dbc(String dialect) throws Exception {
    try (var database = new Database(dialect);
        var db = database.pool.getConnection()) {
      URI server = URI.create(url(dialect.replace("mariadb", "mysql")));
      var factory = ConnectionFactories.get("r2dbc:" + server.resolve("/" + db.getCatalog()));
      var client = DatabaseClient.create(factory);
      var transaction = TransactionalOperator.create(new R2dbcTransactionManager(factory));

      database.check(
          new Database.Library() {
            public void install() throws SQLException {
              database.install();
            }

            public void seal(Grant lock) {
              client
                  .inConnectionMany(connection -> R2dbcFences.seal(lock, connection, Flux.empty()))
                  .blockLast();
            }

            public void fence(Grant lock) {
              fenced(lock, Flux.empty()).blockLast();
            }

            public void increment(List<Grant> locks) {
              Flux<Void> work = client.sql(Database.INCREMENT).then().flux();
              for (Grant lock : locks) work = fenced(lock, work);
              transaction.transactional(work).blockLast();
            }

            Flux<Void> fenced(Grant lock, Flux<Void> work) {
              return client.inConnectionMany(
                  connection -> R2dbcFences.fence(lock, connection, work));
            }
          });
    }
  }

  @EnabledIfEnvironmentVariable(named = "PAWL_TEST_FULL", matches = ".+")
  @ParameterizedTest
  @ValueSource(strings = {"postgresql", "mariadb", "sqlite"})
  void schemaToolsInstallTheFence(String dialect, @TempDir Path directory) throws Throwable {
    String script = Fences.installSql(dialect);
    Path plain = Files.writeString(directory.resolve("V1__fence.sql"), script);
    Files.writeString(
        directory.resolve("changes.sql"),
        "--liquibase formatted sql\n--changeset pawl:fence\n" + script);

    List<ThrowingConsumer<DataSource>> tools =
        List.of(
            pool ->
                Flyway.configure()
                    .dataSource(pool)
                    .locations("filesystem:" + directory)
                    .baselineOnMigrate(true)
                    .baselineVersion("0")
                    .load()
                    .migrate(), // has tables
            pool -> {
              try (var liquibase =
                  new Liquibase(
                      "changes.sql",
                      new DirectoryResourceAccessor(directory),
                      new JdbcConnection(pool.getConnection()))) {
                liquibase.update("");
              }
            },
            new ResourceDatabasePopulator(new FileSystemResource(plain))::execute);

    for (var tool : tools) {
      try (var database = new Database(dialect);
          var db = database.pool.getConnection()) {
        tool.accept(database.pool);
        Store.of(db).seal(grant(name, 2));
        assertThrows(StaleTokenException.class, () -> Store.of(db).seal(grant(name, 1)));
      }
    }
  }

  @ParameterizedTest
  @ValueSource(strings = {"postgresql", "mariadb", "sqlite"})
  void installScriptRunsAndSetRaisesEachFence(String dialect) throws Exception {
    try (var database = new Database(dialect);
        var db = database.pool.getConnection();
        var client = open("redis");
        Held both = client.acquireAll(List.of(name + "b", name + "a"))) {
      var script = new ByteArrayResource(Fences.installSql(dialect).getBytes());
      new ResourceDatabasePopulator(script).populate(db);
      Store.of(db).seal(both);

      for (String member : List.of(name + "a", name + "b")) {
        Grant stale = grant(member, both.grant(member).token() - 1);
        assertThrows(StaleTokenException.class, () -> Store.of(db).seal(stale));
      }
    }
  }

  @ParameterizedTest
  @ValueSource(strings = {"postgresql", "mariadb", "sqlite", "h2"})
  void sealCommitsItselfAndRefusesAnOpenTransaction(String dialect) throws Exception {
    try (var database = new Database(dialect);
        var db = database.pool.getConnection()) {
      Fences.install(db);
      db.setAutoCommit(false);
      Store.of(db).seal(grant(name, 2));
      db.rollback();
      assertThrows(StaleTokenException.class, () -> Store.of(db).seal(grant(name, 1)));
      Store.of(db).seal(grant(name, 3));
      db.rollback();

      // H2 only shows a transaction that has written or locked a row.
      String read = "SELECT n FROM counter" + (dialect.equals("h2") ? " FOR UPDATE" : "");
      for (String earlier : List.of(Database.INCREMENT, read)) {
        try (var statement = db.createStatement()) {
          statement.execute(earlier);
        }
        assertInvalid("a transaction is open", () -> Store.of(db).seal(grant(name, 4)));
        db.rollback();
      }
      assertEquals(0, database.total());
      assertThrows(StaleTokenException.class, () -> Store.of(db).seal(grant(name, 2)));
    }
  }

  @ParameterizedTest
  @ValueSource(strings = {"postgresql", "mariadb", "sqlite", "h2"})
  void snapshotFromBeforeTheSealIsRefused(String dialect) throws Exception {
    try (var database = new Database(dialect);
        var db = database.pool.getConnection()) {
      if (dialect.equals("sqlite")) database.execute("PRAGMA journal_mode = WAL");
      Fences.install(db);
      Store.of(db).seal(grant(name, 1));

      // In H2's REPEATABLE READ, each table has its own snapshot.
      db.setTransactionIsolation(
          dialect.equals("h2")
              ? Connection.TRANSACTION_SERIALIZABLE
              : Connection.TRANSACTION_REPEATABLE_READ);
      db.setAutoCommit(false);
      db.createStatement().executeQuery("SELECT n FROM counter").close();
      Store.of(database.pool).seal(grant(name, 2));
      assertThrows(Exception.class, () -> Fences.fence(grant(name, 2), db));

      db.rollback();
      Fences.fence(grant(name, 2), db);
    }
  }

  @Test
  void h2SealWaitsForAFencedTransaction() throws Exception {
    try (var database = new Database("h2");
        var db = database.pool.getConnection()) {
      database.execute("SET DEFAULT_LOCK_TIMEOUT 60000");
      database.pool.getHikariPoolMXBean().softEvictConnections();
      Fences.install(db);
      Store.of(db).seal(grant(name, 1));
      db.setAutoCommit(false);
      Fences.fence(grant(name, 1), db);

      var successor =
          new FutureTask<>(
              () -> {
                Store.of(database.pool).seal(grant(name, 2));
                return database.total();
              });
      new Thread(successor).start();
      var jdbc = new JdbcTemplate(database.pool);
      String blocked = "SELECT 1 FROM INFORMATION_SCHEMA.SESSIONS WHERE BLOCKER_ID IS NOT NULL";
      waitUntil(() -> successor.isDone() || !jdbc.queryForList(blocked).isEmpty());
      db.createStatement().execute(Database.INCREMENT);
      db.commit();
      assertEquals(1, successor.get());
    }
  }

  @ParameterizedTest
  @ValueSource(strings = {"postgresql", "mariadb", "sqlite"})
  void brokenConnectionIsADriversError(String dialect) throws Exception {
    try (var database = new Database(dialect);
        var db = database.pool.getConnection();
        var client = open("mem")) {
      db.unwrap(Connection.class).close();
      assertThrows(SealException.class, () -> client.acquire(name, sealing(Store.of(db))));
    }
  }

  @Test
  void pathHasOneFenceForAllSpellings() throws Exception {
    needsPosix("path locks");
    String path = "./target/" + name;
    try (var database = new Database("sqlite");
        var db = database.pool.getConnection();
        var client = new Client("file:");
        Held both = client.acquireAll(List.of(path + "a", path + "b"))) {
      Fences.install(db);
      Store.of(db).seal(both);
      for (String member : List.of(path + "a", path + "b")) {
        Grant stale = grant(Path.of(member).toRealPath().toString(), 1);
        assertThrows(StaleTokenException.class, () -> Store.of(db).seal(stale));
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
      for (Held slot : List.of(first, second, first)) Store.of(db).seal(slot);
    }
  }

  @Test
  void jedis() throws Exception {
    URI server = URI.create(url("redis"));
    Fences.Evaluator<Object> connecting =
        (s, keys, args) -> {
          try (var jedis = new Jedis(server, 60_000)) {
            return jedis.eval(s, keys, args);
          }
        };
    checkScripts(connecting);
    checkLostReply(connecting);

    URI node = URI.create(url("redis_cluster"));
    var address = new HostAndPort(node.getHost(), node.getPort());
    var config = DefaultJedisClientConfig.builder().timeoutMillis(60_000).build();
    try (var jedis = new JedisCluster(Set.of(address), config, 1, LONG)) {
      checkScripts(jedis::eval);
      checkLostReply(jedis::eval);
    }
  }

  @Test
  void lettuce() throws Exception {
    try (var client = RedisClient.create(url("redis"))) {
      client.setOptions(io.lettuce.core.ClientOptions.builder().autoReconnect(false).build());
      checkScripts(evaluator(client.connect().sync()));
      checkLostReply((s, keys, args) -> evaluator(client.connect().sync()).eval(s, keys, args));
    }
    try (var client = RedisClusterClient.create(url("redis_cluster"))) {
      checkScripts(evaluator(client.connect().sync()));
    }
  }

  private Fences.Evaluator<Object> evaluator(RedisScriptingCommands<String, String> redis) {
    var type = ScriptOutputType.INTEGER;
    return (s, keys, args) ->
        redis.eval(s, type, keys.toArray(String[]::new), args.toArray(String[]::new));
  }

  private void checkLostReply(Fences.Evaluator<Object> eval) throws Exception {
    Grant lock = grant(uniqueName(), 1);
    List<String> keys = List.of("{" + lock.name() + "}:runs");
    String losing = "if redis.call('INCR', KEYS[1]) == 1 then return string.rep('x', 5e6) end";
    Store.of(eval).seal(lock);
    assertThrows(RuntimeException.class, () -> Fences.eval(lock, losing, keys, List.of(), eval));
    assertEquals(1L, eval.eval("return redis.call('INCRBY', KEYS[1], 0)", keys, List.of()));
  }

  private void checkScripts(Fences.Evaluator<Object> eval) throws Exception {
    String script =
        "assert(#KEYS == 1 and #ARGV == 1) " + "return redis.call('INCRBY', KEYS[1], ARGV[1])";

    Ties.check(Store.of(eval));

    // Several names reach several nodes.
    for (int i = 0; i < 8; i++) {
      String lock = uniqueName() + "é🔒";
      List<String> keys = List.of("{" + lock + "}:n");
      List<String> five = List.of("5");
      Grant older = Grant.of(lock, 1, "redis");
      Grant newer = grant(lock, 2);
      Grant local = Grant.of(lock, 3, "file");

      assertInvalid("withSeal", () -> Fences.eval(older, script, keys, five, eval));
      Store.of(eval).seal(older);
      assertEquals(5L, Fences.eval(older, script, keys, five, eval));
      Store.of(eval).seal(newer);
      assertThrows(StaleTokenException.class, () -> Fences.eval(older, script, keys, five, eval));
      assertThrows(WrongLockException.class, () -> Fences.eval(local, script, keys, five, eval));
      assertEquals(10L, Fences.eval(newer, script, keys, five, eval));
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
    assertSame(
        typed,
        assertThrows(
            StaleTokenException.class, () -> Fences.throwIfRefused(new RuntimeException(typed))));

    var cycle = new SQLException("deadlock detected");
    cycle.initCause(new RuntimeException(cycle));
    assertDoesNotThrow(() -> Fences.throwIfRefused(cycle));
  }

  @Test
  void sealThatIsOnlyBuiltIsRefused() {
    Store lazy = Store.of((script, keys, arguments) -> Flux.just(1L));
    assertInvalid("may not have run", () -> lazy.seal(grant(name, 1)));
  }
}
