package pawl;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.*;
import static org.junit.jupiter.api.Assumptions.assumeFalse;

import java.net.URI;
import java.nio.file.Path;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.time.Duration;
import java.util.List;
import java.util.Locale;
import java.util.UUID;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.function.BooleanSupplier;
import org.junit.jupiter.api.function.Executable;

/** The servers that tools/bindings.sh starts. */
final class Services {
  static final Duration LONG = Duration.ofMinutes(5);
  static final boolean WINDOWS = System.getProperty("os.name").startsWith("Windows");

  private Services() {}

  /** Skips the test on Windows. */
  static void needsPosix(String what) {
    assumeFalse(WINDOWS, "needs POSIX: " + what);
  }

  static List<String> all() {
    return List.of("file", "redis", "redlock", "postgresql", "mysql", "etcd");
  }

  static String url(String service) {
    if (service.equals("file")) return "file:" + Path.of("target").toAbsolutePath();
    if (service.startsWith("mem")) return "mem:" + service;
    return System.getenv("PAWL_TEST_" + service.toUpperCase(Locale.ROOT));
  }

  static Client open(String service) {
    if (service.equals("mysql")) needsPosix("locks on MySQL");
    return new Client(url(service), new ClientOptions().withTtl(LONG).withLabel("junit"));
  }

  static String jdbcUrl(String url) {
    URI uri = URI.create(url);
    return "jdbc:postgresql://%s:%d%s?user=%s"
        .formatted(uri.getHost(), uri.getPort(), uri.getPath(), uri.getUserInfo());
  }

  static void execute(String sql) throws SQLException {
    try (var db = DriverManager.getConnection(jdbcUrl(url("postgresql")))) {
      db.createStatement().execute(sql);
    }
  }

  /** Returns a service for a test that causes an outage. */
  static String privateService() {
    return "mem" + UUID.randomUUID();
  }

  static Throwable failureOf(Future<?> future) {
    return assertThrows(ExecutionException.class, future::get).getCause();
  }

  static void assertInvalid(String text, Executable call) {
    String message = assertThrows(IllegalArgumentException.class, call).getMessage();
    assertTrue(message.contains(text), message);
  }

  static Grant grant(String name, long token) {
    return Grant.of(name, token, Grant.UNKNOWN_BACKEND);
  }

  static LockOptions sealing(Store... stores) {
    return new LockOptions().withSeal(stores);
  }

  static String uniqueName() {
    return "java:" + UUID.randomUUID();
  }

  /** The test's timeout limits the wait. */
  static void waitUntil(BooleanSupplier condition) throws InterruptedException {
    while (!condition.getAsBoolean()) Thread.sleep(10);
  }

  /** Runs a program that must succeed, and returns its output. */
  static String run(String... command) throws Exception {
    Process process = new ProcessBuilder(command).redirectErrorStream(true).start();
    String output = new String(process.getInputStream().readAllBytes(), UTF_8);
    assertEquals(0, process.waitFor(), output);
    return output;
  }
}
