package pawl;

import static org.junit.jupiter.api.Assertions.*;
import static pawl.Services.*;

import java.io.BufferedInputStream;
import java.io.ByteArrayInputStream;
import java.io.FilterInputStream;
import java.io.IOException;
import java.io.InputStream;
import java.io.SequenceInputStream;
import java.net.SocketTimeoutException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Random;
import java.util.Set;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

@Timeout(120)
class FilesTest {
  private final String name = uniqueName();
  private final Grant earlier = grant(name, 1);
  private final Grant later = grant(name, 2);

  @TempDir Path directory;

  @Test
  void refusesEarlierHolders() throws Exception {
    needsPosix("directory fences");
    Path file = directory.resolve("file");
    byte[] other = "other".getBytes();
    assertInvalid("withSeal", () -> Fences.replace(later, other, file));
    Store.of(directory).seal(later);
    assertThrows(StaleTokenException.class, () -> Fences.replace(earlier, other, file));

    Fences.replace(later, "new".getBytes(), file);
    assertThrows(StaleTokenException.class, () -> Fences.replace(later, other, file, true));
    assertEquals("new", Files.readString(file));
  }

  @Test
  void failedOrSpentStreamLeavesOnlyTheOldFile() throws Exception {
    needsPosix("directory fences");
    Path file = directory.resolve("file");
    byte[] content = new byte[200_000];
    new Random(1).nextBytes(content);
    Store.of(directory).seal(later);
    var stream = new ByteArrayInputStream(content);
    Fences.replace(later, stream, file);
    assertInvalid("new byte[0]", () -> Fences.replace(later, stream, file));

    var closed = InputStream.nullInputStream();
    closed.close();
    var half = new SequenceInputStream(new ByteArrayInputStream(new byte[100_000]), closed);
    assertThrows(IOException.class, () -> Fences.replace(later, half, file));
    assertArrayEquals(content, Files.readAllBytes(file));
    assertEquals(Set.of("file", ".pawl-fences"), Set.of(directory.toFile().list()));
  }

  @ParameterizedTest
  @ValueSource(booleans = {false, true})
  void retryCannotPublishTheRestOfAStream(boolean canClose) throws Exception {
    needsPosix("directory fences");
    Path file = directory.resolve("file");
    Store.of(directory).seal(later);
    var bytes = new ByteArrayInputStream(new byte[200_000]);

    // Like a socket with a timeout, it can be read after a failure.
    var flaky =
        new FilterInputStream(canClose ? new BufferedInputStream(bytes) : bytes) {
          int reads;

          @Override
          public int read(byte[] buffer, int offset, int length) throws IOException {
            if (++reads == 2) throw new SocketTimeoutException();
            return super.read(buffer, offset, length);
          }
        };
    assertThrows(SocketTimeoutException.class, () -> Fences.replace(later, flaky, file));
    var error = assertThrows(Exception.class, () -> Fences.replace(later, flaky, file));
    assertEquals(canClose ? IOException.class : IllegalArgumentException.class, error.getClass());
    assertFalse(Files.exists(file));
  }

  @Test
  void onlyTheFirstOfTwoGrantsWithOneTokenPasses() throws Exception {
    needsPosix("directory fences");
    Ties.check(Store.of(directory));
  }

  /** A directory accepts a token again from the same acquisition, so each needs its own ID. */
  @Test
  void twoRunsOfOneProgramCannotBothSeal() throws Exception {
    needsPosix("directory fences");
    String[] tie = Ties.list().get(0);
    assertEquals("passed", sealInProcess(tie[1]));
    assertEquals("refused", sealInProcess(tie[2]));
  }

  private String sealInProcess(String url) throws Exception {
    String java = System.getProperty("java.home") + "/bin/java";
    String classPath = System.getProperty("java.class.path");
    String output =
        run(
            java,
            "-XX:TieredStopAtLevel=1",
            "-cp",
            classPath,
            "pawl.Ties",
            url,
            directory.toString());
    return output.lines().reduce("", (before, last) -> last); // a JVM may print warnings first
  }

  @Test
  void oneAcquisitionSealsDirectoriesThatShareAFence() throws Exception {
    needsPosix("directory fences");
    Path child = Files.createDirectory(directory.resolve("child"));
    try (var client = open("mem")) {
      for (int i = 0; i < 2; i++) {
        client.runWithLock(
            name,
            sealing(Store.of(child), Store.of(directory)),
            lock -> Fences.replace(lock, new byte[0], child.resolve("file")));
      }
    }
    assertEquals(0, Files.size(child.resolve("file")));
  }

  @Test
  void refusesLocalTokensAfterThoseOfAServer() throws Exception {
    needsPosix("directory fences");
    Store.of(directory).seal(Grant.of(name, 1, "redis"));
    assertThrows(
        WrongLockException.class, () -> Store.of(directory).seal(Grant.of(name, 2, "file")));
  }

  @Test
  void messagesHidePasswordsAndControlCharacters() {
    assertEquals("lock \"***\": m", Native.about("jdbc:postgresql://db/app?password=x", "m"));
    assertEquals("lock \"a??\": m?", Native.about("a\033\u202e", "m\r"));
  }

  @Test
  void adviceSaysWhereToGetTheCommand() {
    assertTrue(Native.about("a", "run pawl token advance URL").contains("release archive"));
  }
}
