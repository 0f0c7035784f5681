import com.zaxxer.hikari.HikariDataSource;
import java.net.URI;
import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Scanner;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.Function;
import javax.sql.DataSource;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.LockProvider;
import net.javacrumbs.shedlock.provider.jdbc.JdbcLockProvider;
import net.javacrumbs.shedlock.provider.jdbctemplate.JdbcTemplateLockProvider;
import org.redisson.Redisson;
import org.redisson.config.Config;
import org.springframework.jdbc.core.JdbcTemplate;

/** The benchmark worker for Java libraries. ../README.md describes its commands. */
public class Worker {
  static final int TTL_MS = 15000;
  static final int POOL_SIZE = 256;

  interface Locks {
    AutoCloseable acquire(String name) throws Exception;
  }

  record Client(Locks locks, AutoCloseable connection) {}

  static Client open(String library, String url) throws Exception {
    return switch (library) {
      case "pawl-java" -> openPawl(url);
      case "redisson" -> openRedisson(url);
      case "shedlock" -> openShedLock(URI.create(url), JdbcLockProvider::new);
      case "shedlock-spring" -> openShedLock(URI.create(url), Worker::jdbcTemplateProvider);
      default -> throw new IllegalArgumentException("unknown library: " + library);
    };
  }

  static Client openPawl(String url) {
    var options = new pawl.ClientOptions().withTtl(Duration.ofMillis(TTL_MS));
    var client = new pawl.Client(url, options);
    return new Client(client::acquire, client);
  }

  static Client openRedisson(String url) {
    var config = new Config().setLockWatchdogTimeout(TTL_MS);
    config.setNettyThreads(Runtime.getRuntime().availableProcessors());
    config
        .useSingleServer()
        .setAddress(url)
        .setConnectionMinimumIdleSize(1)
        .setConnectionPoolSize(POOL_SIZE);
    var redisson = Redisson.create(config);

    Locks locks =
        name -> {
          var lock = redisson.getFencedLock(name);
          lock.lockAndGetToken();
          return lock::unlock;
        };
    return new Client(locks, redisson::shutdown);
  }

  /** Has the configuration that ShedLock's README recommends. */
  static LockProvider jdbcTemplateProvider(DataSource pool) {
    return new JdbcTemplateLockProvider(
        JdbcTemplateLockProvider.Configuration.builder()
            .withJdbcTemplate(new JdbcTemplate(pool))
            .usingDbTime()
            .build());
  }

  /** Uses HikariCP's default of ten connections, as Spring Boot does. */
  static Client openShedLock(URI url, Function<DataSource, LockProvider> newProvider)
      throws Exception {
    var pool = new HikariDataSource();
    String driver = url.getScheme().replace("mysql", "mariadb");
    String[] login = url.getUserInfo().split(":");
    pool.setJdbcUrl("jdbc:" + driver + "://" + url.getHost() + ":" + url.getPort() + url.getPath());
    pool.setUsername(login[0]);
    if (login.length > 1) pool.setPassword(login[1]);
    try (var connection = pool.getConnection()) {
      connection
          .createStatement()
          .execute(
              """
                    CREATE TABLE shedlock (name VARCHAR(64) PRIMARY KEY, lock_until TIMESTAMP(3),
                                           locked_at TIMESTAMP(3), locked_by VARCHAR(255))""");
    }

    var provider = newProvider.apply(pool);
    Locks locks =
        name -> {
          var ttl = Duration.ofMillis(TTL_MS);
          for (; ; ) {
            var lock =
                provider.lock(new LockConfiguration(Instant.now(), name, ttl, Duration.ZERO));
            if (lock.isPresent()) return lock.get()::unlock;
          }
        };
    return new Client(locks, pool);
  }

  static final List<Client> clients = new ArrayList<>();
  static final List<AutoCloseable> held = Collections.synchronizedList(new ArrayList<>());
  static final AtomicLong serial = new AtomicLong();
  static final ExecutorService threads = Executors.newCachedThreadPool();

  static AutoCloseable acquire(int caller, String name, List<Double> waits) throws Exception {
    long began = System.nanoTime();
    var lock = clients.get(caller % clients.size()).locks().acquire(name);
    waits.add((System.nanoTime() - began) / 1e6);
    return lock;
  }

  static List<Double> runCaller(String command, int caller, double amount) throws Exception {
    var waits = new ArrayList<Double>();
    if (command.equals("hold")) {
      for (int i = 0; i < amount; i++) {
        held.add(acquire(caller, "held:" + serial.incrementAndGet(), waits));
      }
      return waits;
    }

    boolean contend = command.equals("contend");
    String name = contend ? "contended" : "caller:" + caller;
    var random = ThreadLocalRandom.current();
    for (long began = System.nanoTime(); System.nanoTime() - began < amount * 1e9; ) {
      try (var lock = acquire(caller, name, waits)) {
        if (contend) Thread.sleep(1);
      }
      if (contend) Thread.sleep(Math.round(random.nextDouble(0.5, 1.5) * clients.size()));
    }
    return waits;
  }

  static List<Double> runCallers(String command, int count, double amount) throws Exception {
    var callers = new ArrayList<Callable<List<Double>>>();
    for (int i = 0; i < count; i++) {
      int caller = i;
      callers.add(() -> runCaller(command, caller, amount));
    }

    var waits = new ArrayList<Double>();
    for (var result : threads.invokeAll(callers)) waits.addAll(result.get());
    return waits;
  }

  static void execute(String library, String command, int count, String argument) throws Exception {
    List<Double> waits = List.of();
    if (command.equals("open")) {
      for (var client : clients) client.connection().close();
      clients.clear();
      for (int i = 0; i < count; i++) clients.add(open(library, argument));
    } else {
      waits = runCallers(command, count, Double.parseDouble(argument));
    }

    System.out.println("done");
    if (command.equals("hold")) System.gc();
    System.out.println(waits);
  }

  public static void main(String[] args) {
    try (var input = new Scanner(System.in)) {
      while (input.hasNext()) execute(args[0], input.next(), input.nextInt(), input.next());
    } catch (Exception error) {
      error.printStackTrace();
      System.exit(1);
    }
    System.exit(0);
  }
}
