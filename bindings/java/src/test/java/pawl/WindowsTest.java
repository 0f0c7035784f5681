package pawl;

import static org.junit.jupiter.api.Assertions.*;
import static pawl.Services.*;

import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.condition.EnabledOnOs;
import org.junit.jupiter.api.condition.OS;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.api.io.TempDir;

@EnabledOnOs(value = OS.WINDOWS, disabledReason = "does not apply to other systems")
@Timeout(120)
class WindowsTest {
  private final String name = uniqueName();

  @TempDir Path directory;

  private static void assertRefused(String advice, Executable call) {
    String message = assertThrows(UnsupportedOperationException.class, call).getMessage();
    assertTrue(message.contains(advice), message);
  }

  @Test
  void pathLocksAreRefusedInEverySpelling() {
    try (var client = new Client("file:")) {
      for (String path : List.of("./a", ".\\a", "C:/a", directory.resolve("a").toString())) {
        assertRefused("use a plain name", () -> client.acquire(path));
      }
    }
  }

  @Test
  void directoryFenceIsRefusedBeforeTheWork() {
    String advice = "keep the data in SQLite";
    try (var client = open(privateService())) {
      var options = sealing(Store.of(directory));
      assertRefused(advice, () -> client.runWithLock(name, options, lock -> fail()));
      assertEquals(List.of(), client.inspect());
    }
    assertRefused(
        advice, () -> Fences.replace(grant(name, 1), new byte[1], directory.resolve("file")));
  }

  @Test
  void locksOnMysqlAreRefused() {
    assertRefused("keep the locks in another service", () -> new Client(url("mysql")).connect());
  }

  @Test
  void programThatThrowsReleasesItsLockAndRemovesOldLibraries() throws Exception {
    Path young = Files.createFile(directory.resolve("libpawl1.so"));
    Path old = Files.createFile(directory.resolve("libpawl2.so"));
    assertTrue(old.toFile().setLastModified(System.currentTimeMillis() - 7_200_000));

    var program =
        new ProcessBuilder(
            System.getProperty("java.home") + "/bin/java",
            "-Dpawl.tmpdir=" + directory,
            "-cp",
            System.getProperty("java.class.path"),
            PackageTest.Exiting.class.getName(),
            name,
            "throw");
    Process process = program.redirectErrorStream(true).start();
    assertTrue(new String(process.getInputStream().readAllBytes()).contains("still held"));
    assertEquals(1, process.waitFor());
    try (var client = open("redis")) {
      client.acquire(name, Duration.ofMinutes(1)).close();
    }
    assertTrue(Files.exists(young) && Files.notExists(old));
  }

  @Test
  void directoryAndNameNeedNotBeAscii() throws Exception {
    String url = "file:" + Files.createDirectory(directory.resolve("Zoë 锁"));
    try (var client = new Client(url);
        Held lock = client.acquire("é🔒")) {
      String output = run(System.getenv("PAWL_BIN"), "who", "--json", "-u", url, lock.name());
      assertTrue(output.contains("é🔒") && output.contains("" + lock.token()), output);
    }
  }
}
