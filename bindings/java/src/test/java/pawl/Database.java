package pawl;

import static org.junit.jupiter.api.Assertions.*;
import static pawl.Services.*;

import com.zaxxer.hikari.HikariDataSource;
import java.net.URI;
import java.sql.SQLException;
import java.util.Collections;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.Callable;
import java.util.concurrent.Executors;

/** A database with a counter and without pawl's objects, and the cases for every SQL library. */
final class Database implements AutoCloseable {
  static final String INCREMENT = "UPDATE counter SET n = n + 1 WHERE id = 1";

  private static final List<String> ODD_NAMES =
      List.of(
          "it's", "a\\", "\"`;--", "? $1 :a {fn x} $$", "é🔒\n", "A", "a", "a ", "x".repeat(512));

  final HikariDataSource pool = new HikariDataSource();

  private final String dialect;

  /** Only {@link #increment} starts a transaction. */
  interface Library {
    void install() throws Exception;

    void seal(Grant lock) throws SQLException;

    void fence(Grant lock) throws Exception;

    /** Fences each lock, adds 1 to the first counter, and commits. */
    void increment(List<Grant> locks) throws Exception;

    default boolean isThreadSafe() {
      return true;
    }
  }

  Database(String dialect) throws SQLException {
    this.dialect = dialect;
    pool.setJdbcUrl(create(dialect));
    pool.setMinimumIdle(0);
    for (String table : List.of("pawl_fence", "flyway_schema_history", "DATABASECHANGELOG")) {
      execute("DROP TABLE IF EXISTS " + table);
    }
    execute("DROP TABLE IF EXISTS counter");
    execute("CREATE TABLE counter (id int PRIMARY KEY, n int NOT NULL)");
    execute("INSERT INTO counter VALUES (1, 0), (2, 0)");
  }

  private static String create(String dialect) throws SQLException {
    String name = "db" + UUID.randomUUID().toString().replace("-", "");
    if (dialect.equals("sqlite")) return "jdbc:sqlite:target/" + name;
    if (dialect.equals("h2")) return "jdbc:h2:mem:" + name + ";DB_CLOSE_DELAY=-1";

    if (dialect.equals("postgresql")) {
      Services.execute("CREATE DATABASE " + name);
      return jdbcUrl(URI.create(url(dialect)).resolve("/" + name).toString());
    }

    URI uri = URI.create(url("mysql"));
    return "jdbc:mariadb://%s:%d%s?sslMode=disable&allowMultiQueries=true&user=%s"
        .formatted(
            uri.getHost(),
            uri.getPort(),
            uri.getPath(),
            uri.getUserInfo().replace(":", "&password="));
  }

  void execute(String sql) throws SQLException {
    try (var db = pool.getConnection();
        var statement = db.createStatement()) {
      statement.execute(sql);
    }
  }

  void install() throws SQLException {
    try (var db = pool.getConnection()) {
      Fences.install(db);
    }
  }

  int total() throws SQLException {
    try (var db = pool.getConnection();
        var statement = db.createStatement()) {
      var row = statement.executeQuery("SELECT sum(n) FROM counter");
      row.next();
      return row.getInt(1);
    }
  }

  void check(Library library) throws Exception {
    String name = uniqueName();
    Grant older = formerHolder("redis", name);
    Grant newer = formerHolder("redis", name);
    Grant local = formerHolder("file", name);

    assertThrows(UnsafeException.class, () -> library.increment(List.of(older)));
    library.install();
    assertInvalid("withSeal", () -> library.increment(List.of(older)));
    library.seal(older);
    library.increment(List.of(older));
    library.install();
    assertInvalid("unsealed token", () -> library.increment(List.of(newer)));
    library.seal(newer);
    library.increment(List.of(newer));
    library.increment(List.of(grant(name, newer.token())));
    assertEquals(3, total());

    assertThrows(StaleTokenException.class, () -> library.increment(List.of(older)));
    assertThrows(WrongLockException.class, () -> library.increment(List.of(local)));
    assertThrows(StaleTokenException.class, () -> library.seal(older));
    assertThrows(WrongLockException.class, () -> library.seal(local));
    Ties.check(library::seal);

    var autocommit = assertThrows(IllegalArgumentException.class, () -> library.fence(newer));
    String expected = "lock \"" + name + "\": no transaction";
    assertTrue(autocommit.getMessage().startsWith(expected), autocommit.getMessage());

    // The tokens fall, so two names that shared a fence would be refused.
    long token = newer.token();
    for (String odd : ODD_NAMES) {
      library.seal(grant(odd, token));
      Grant stale = grant(odd, --token);
      assertThrows(StaleTokenException.class, () -> library.increment(List.of(newer, stale)));
    }
    assertEquals(3, total());

    if (!dialect.equals("postgresql")) return;

    execute("SELECT pawl.protect('counter', '" + name + "')");
    library.increment(List.of(newer));
    var unfenced = assertThrows(Exception.class, () -> library.increment(List.of()));
    assertThrows(BadTokenException.class, () -> Fences.throwIfRefused(unfenced));
    assertEquals(4, total());
    if (library.isThreadSafe()) checkThreads(library, newer);
    checkRetries(library);
  }

  /** The protected table refuses a write whose check ran in the other thread's transaction. */
  private void checkThreads(Library library, Grant lock) throws Exception {
    int before = total();
    Callable<Void> increment =
        () -> {
          library.increment(List.of(lock));
          return null;
        };

    var threads = Executors.newFixedThreadPool(2);
    try {
      for (var result : threads.invokeAll(Collections.nCopies(10, increment))) result.get();
    } finally {
      threads.shutdown();
    }
    assertTrue(total() > before); // a fence does not order the transactions of one holder
  }

  /** The first seal uses up its retries, and the second succeeds on its third attempt. */
  private void checkRetries(Library library) throws SQLException {
    execute(
        """
                CREATE SEQUENCE attempts;
                CREATE FUNCTION conflict() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
                    IF nextval('public.attempts') <= %d THEN RAISE serialization_failure; END IF;
                    RETURN NEW;
                END $$;
                CREATE TRIGGER conflict BEFORE INSERT ON pawl.fences
                    FOR EACH ROW EXECUTE FUNCTION conflict()"""
            .formatted(Stores.MAX_RETRIES + 3));
    Grant lock = grant(uniqueName(), 1);
    var error = assertThrows(Exception.class, () -> library.seal(lock));
    assertTrue(error.getMessage().contains("serialization_failure"), error.getMessage());
    library.seal(lock);
  }

  private static Grant formerHolder(String service, String name) throws InterruptedException {
    try (var client = open(service);
        Held lock = client.acquire(name)) {
      return lock;
    }
  }

  @Override
  public void close() {
    pool.close();
  }
}
