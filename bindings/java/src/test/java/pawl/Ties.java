package pawl;

import static org.junit.jupiter.api.Assertions.*;
import static pawl.Services.*;

import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.FutureTask;

/** Two real grants with one token, in each form of bindings/common/ties. */
final class Ties {
  private Ties() {}

  /** Returns the form and the two URLs of each tie, with new services. See also common/wine.sh. */
  static List<String[]> list() throws Exception {
    String ties = System.getenv("PAWL_TIES");
    String text = WINDOWS ? Files.readString(Path.of(ties)) : run(ties, "target");
    return text.lines().map(line -> line.split("\t")).toList();
  }

  static void check(Store store) throws Exception {
    List<String[]> ties = list();
    assertFalse(ties.isEmpty());
    for (String[] tie : ties) {
      String form = tie[0];
      String name = uniqueName();
      boolean isSet = form.equals("second-name");
      var options = inForm(form, store);
      try (var first = new Client(tie[1]);
          var second = new Client(tie[2])) {
        try (Held lock =
            first.acquireAll(isSet ? List.of("a" + name, name) : List.of(name), options)) {
          store.seal(lock); // a manual seal is repeatable
        }
        var names = isSet ? List.of("b" + name, name) : List.of(name);
        assertThrows(StaleTokenException.class, () -> second.acquireAll(names, options), form);
        try (Held one = first.tryAcquire(name).get();
            Held other = second.tryAcquire(name).get()) {
          assertEquals(one.token(), other.token());
        }
      }
    }
  }

  private static LockOptions inForm(String form, Store store) {
    Store copying = lock -> store.seal(Grant.of(lock.name(), lock.token(), lock.backend()));
    return switch (form) {
      case "direct", "second-name" -> sealing(store);
      case "copied" -> sealing(copying);
      case "renamed" -> sealing(lock -> store.seal(grant("tenant:" + lock.name(), lock.token())));
      case "deferred" -> sealing(lock -> sealInThread(copying, lock));
      case "overlapped" -> sealing(lock -> sealAfterAnotherLock(copying, lock));
      case "second-store" -> sealing(lock -> {}, store);
      default -> fail("unknown form " + form);
    };
  }

  private static void sealAfterAnotherLock(Store store, Grant lock) {
    try (var other = new Client("mem:")) {
      other.acquire("unrelated", sealing(unrelated -> {})).close();
      store.seal(lock);
    } catch (Exception error) {
      Fences.throwIfRefused(error);
      fail(error);
    }
  }

  private static void sealInThread(Store store, Grant lock) {
    var task =
        new FutureTask<Void>(
            () -> {
              store.seal(lock);
              return null;
            });
    new Thread(task).start();
    try {
      task.get();
    } catch (ExecutionException | InterruptedException error) {
      Fences.throwIfRefused(error);
      fail(error);
    }
  }

  /** URL DIRECTORY: seals the directory, and prints the outcome. */
  public static void main(String[] arguments) throws Exception {
    try (var client = new Client(arguments[0])) {
      client.acquire("a", sealing(Store.of(Path.of(arguments[1])))).close();
      System.out.println("passed");
    } catch (StaleTokenException refusal) {
      System.out.println("refused");
    }
  }
}
