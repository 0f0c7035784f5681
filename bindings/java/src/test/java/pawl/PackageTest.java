package pawl;

import static org.junit.jupiter.api.Assertions.*;
import static org.junit.jupiter.api.Assumptions.assumeTrue;
import static pawl.Services.*;

import java.io.File;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.sql.DriverManager;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.TimeUnit;
import java.util.regex.Pattern;
import java.util.stream.Stream;
import javax.tools.ToolProvider;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.ValueSource;

/** Runs separate programs against the jar. */
@Timeout(300)
class PackageTest {
  private static final String CLASS_PATH = System.getProperty("java.class.path");
  private static final String JDBC_URL = jdbcUrl(url("postgresql"));

  @TempDir Path directory;

  @BeforeAll
  static void saveClassPathForBalanceWorker() throws IOException {
    Files.writeString(Path.of("target/test-classpath"), CLASS_PATH);
  }

  private void compile(Path source) {
    assertEquals(
        0,
        ToolProvider.getSystemJavaCompiler()
            .run(
                null,
                null,
                null,
                "-encoding",
                "UTF-8",
                "-cp",
                CLASS_PATH,
                "-d",
                directory.toString(),
                source.toString()));
  }

  private String java(String... arguments) throws Exception {
    var command =
        new ArrayList<>(
            List.of(
                System.getProperty("java.home") + "/bin/java",
                "-XX:TieredStopAtLevel=1",
                "-Djava.io.tmpdir=" + System.getProperty("java.io.tmpdir"),
                "-cp",
                directory + File.pathSeparator + CLASS_PATH));
    command.addAll(List.of(arguments));
    return run(command.toArray(String[]::new));
  }

  @ParameterizedTest
  @CsvSource({
    "Linux, amd64, /usr/lib/x86_64-linux-gnu/libc.so.6, x86_64-linux-gnu",
    "Linux, aarch64, /usr/lib64/libc-2.28.so, aarch64-linux-gnu",
    "Linux, amd64, /lib/ld-musl-x86_64.so.1, x86_64-linux-musl",
    "Linux, aarch64, /usr/lib/aarch64-linux-musl/libc.so (deleted), aarch64-linux-musl",
    "Mac OS X, aarch64, '', aarch64-macos",
    "Mac OS X, x86_64, '', x86_64-macos",
    "Windows 11, amd64, '', x86_64-windows-gnu",
  })
  void targetFollowsTheProcess(String system, String cpu, String mapped, String target) {
    assertEquals(target, Loader.target(system, cpu, "7f00-7f10 r-xp 0 08:01 7 " + mapped + "\n"));
  }

  @ParameterizedTest
  @CsvSource({
    "-Dos.name=AIX, but this is AIX",
    "-Dos.arch=sparc, no native library for sparc-",
    "-Djava.io.tmpdir=/proc, -Dpawl.tmpdir",
  })
  void failureToLoadIsExplained(String option, String advice) throws Exception {
    String output = java(option, Loading.class.getName());
    assertTrue(output.contains(advice), output);
  }

  static final class Loading {
    public static void main(String[] args) {
      Grant.of("needs no native code", 1, "redis");
      try {
        new Client("mem:").close();
      } catch (RuntimeException error) {
        System.out.println(error.getMessage());
      }
    }
  }

  @Test
  void childOfPawlRunNeedsNoFrameworkAndLittleMemory() throws Exception {
    needsPosix("pawl run");
    assertThrows(IllegalStateException.class, Grant::fromEnv);

    String[] needed =
        Stream.of(CLASS_PATH.split(":"))
            .filter(entry -> entry.matches(".*/(test-classes|(pawl|h2)-[^/]*jar)"))
            .toArray(String[]::new);
    String output =
        run(
            System.getenv("PAWL_BIN"),
            "run",
            "-u",
            url("redis"),
            "--also",
            "second",
            "--seal",
            directory.toString(),
            "first",
            "--",
            System.getProperty("java.home") + "/bin/java",
            "-Xmx16m",
            "-cp",
            String.join(":", needed),
            Child.class.getName(),
            directory + "/file");
    assertTrue(output.contains("first redis"), output);
    assertEquals(40_000_000, Files.size(directory.resolve("file")));
  }

  static final class Child {
    public static void main(String[] args) throws Exception {
      var source = new org.h2.jdbcx.JdbcDataSource();
      source.setUrl("jdbc:h2:mem:child;DB_CLOSE_DELAY=-1");
      Fences.install(source.getConnection());
      Store.of(source).seal(Grant.fromEnv());

      Process producer = new ProcessBuilder("head", "-c", "40000000", "/dev/zero").start();
      Fences.replace(Grant.fromEnv("second"), producer.getInputStream(), Path.of(args[0]));
      System.out.println(Grant.fromEnv().name() + " " + Grant.fromEnv().backend());
    }
  }

  /** Returns the first group of each match in the README. */
  private static Stream<String> readme(String regex) throws IOException {
    return Pattern.compile(regex)
        .matcher(Files.readString(Path.of("README.md")))
        .results()
        .map(match -> match.group(1));
  }

  private static String literal(String text) {
    return '"' + text.replace("\\", "\\\\") + '"';
  }

  /** On Windows, this omits the example that fences a directory. */
  @Test
  void readmeCodeRuns() throws Exception {
    var imports = new StringBuilder();
    var body = new StringBuilder();
    readme("(?s)```java\n(?!public)(.*?)```")
        .map(code -> WINDOWS ? code.replaceAll("(?s)locks[^\n]*of\\(reports.*", "") : code)
        .flatMap(String::lines)
        .forEach(line -> (line.startsWith("import ") ? imports : body).append(line + "\n"));
    String sqlite = "jdbc:sqlite:" + directory.resolve("shop.db");
    String program =
        """
                %s
                class Readme {
                    public static void main(String[] args) throws Exception {
                        %s
                    }
                }"""
            .formatted(imports, body)
            .replace("\"file:\"", literal(url("file")))
            .replace("\"reports\"", literal(directory.resolve("reports").toString()))
            .replace("\"jdbc:sqlite:shop.db\"", literal(sqlite))
            .replace("jdbc:postgresql:shop", JDBC_URL)
            .replace("redis://localhost", url("redis"));

    compile(Files.writeString(directory.resolve("Readme.java"), program));
    assertTrue(java("Readme").contains("token "));
    try (var db = DriverManager.getConnection(sqlite)) {
      var row = db.createStatement().executeQuery("SELECT cents FROM accounts");
      assertTrue(row.next());
      assertEquals(5, row.getInt(1));
    }
  }

  /** The remaining code needs a framework, so other tests contain it. */
  @Test
  void readmeLibraryCodeIsTested() throws Exception {
    String tests =
        (Files.readString(Path.of("src/test/java/pawl/FencesTest.java"))
                + Files.readString(Path.of("src/test/java/pawl/SpringTest.java")))
            .replaceAll("\\s+", "");

    List<String> snippets =
        Stream.concat(readme("(?s)```java\n(public.*?)```"), readme("\\| `(.*)` \\|")).toList();
    assertEquals(7, snippets.size());
    for (String code : snippets) assertTrue(tests.contains(code.replaceAll("\\s+", "")), code);
  }

  @Test
  void eventsSurviveAFullHeap() throws Exception {
    java("-Xmx16m", "-XX:+UseSerialGC", FullHeap.class.getName());
  }

  static final class FullHeap {
    static volatile Object[] ballast;

    public static void main(String[] args) throws Exception {
      var client = new Client("mem:", new ClientOptions().withTtl(Duration.ofHours(1)));
      var lost = client.acquire("a").lost().toCompletableFuture();
      var waiting = client.acquireAsync("a");

      // Everything that runs while the heap is full must be linked, and allocate nothing.
      long pointer = client.handle.call(Long::valueOf);
      byte[] name = Native.encodeName("a");
      Native.simulate(pointer, Native.FAULT_RECOVERY, null);
      Thread.sleep(1);
      for (int size = 1 << 16; size > 0; size /= 4) {
        try {
          while (true) {
            var next = new Object[size];
            next[0] = ballast;
            ballast = next;
          }
        } catch (OutOfMemoryError full) {
          continue;
        }
      }
      Native.simulate(pointer, Native.FAULT_LOSS, name);
      Thread.sleep(500);
      ballast = null;

      lost.get(60, TimeUnit.SECONDS);
      waiting.get(60, TimeUnit.SECONDS).close();
    }
  }

  @Test
  void noCallBlocksTheCarrierOfVirtualThreads() throws Exception {
    Optional<Path> java;
    Path home = Path.of(System.getProperty("java.home"));
    try (var homes = Files.list(home.getParent())) {
      java =
          homes
              .filter(it -> Files.exists(it.resolve("bin/java")))
              .filter(PackageTest::hasVirtualThreads)
              .sorted()
              .findFirst();
    }
    assumeTrue(java.isPresent(), "needs ./check --full, or Java 21 next to " + home);
    run(
        java.get() + "/bin/java",
        "-XX:TieredStopAtLevel=1",
        "-cp",
        CLASS_PATH,
        "-Djdk.virtualThreadScheduler.parallelism=1",
        "-Djdk.virtualThreadScheduler.maxPoolSize=1",
        VirtualThreads.class.getName(),
        url("redis"));
  }

  private static boolean hasVirtualThreads(Path home) {
    try {
      return Files.readString(home.resolve("release"))
          .matches("(?s).*JAVA_VERSION=\"(2[1-9]|[3-9]\\d).*");
    } catch (IOException noJdk) {
      return false;
    }
  }

  @ParameterizedTest
  @ValueSource(strings = {"return", "exit"})
  void exitReleasesLocksAfterTheShutdownHooks(String ending) throws Exception {
    String name = uniqueName();
    assertTrue(java(Exiting.class.getName(), name, ending).contains("still held"));
    try (var client = open("redis")) {
      client.acquire(name, Duration.ofMinutes(1));
    }
  }

  static final class Exiting {
    public static void main(String[] args) throws Exception {
      Client client = open("redis");
      Held lock = client.acquire(args[0]);
      client.acquireAsync(args[0]);

      Runtime.getRuntime()
          .addShutdownHook(
              new Thread(
                  () -> {
                    lock.verify();
                    System.out.println("still held");
                  }));
      if (args[1].equals("exit")) System.exit(0);
      if (args[1].equals("throw")) throw new IllegalStateException();
    }
  }
}
