import java.time.Duration;
import pawl.Client;
import pawl.Held;

/** Acquires a lock at each URL. "./check release" runs this against the released jar. */
class Smoke {
  public static void main(String[] urls) throws InterruptedException {
    for (String url : urls) {
      try (Client locks = new Client(url)) {
        locks.connect();
        try (Held lock = locks.acquire("smoke", Duration.ofSeconds(60))) {
          if (lock.token() <= 0) throw new AssertionError("no token from " + url);
        }
      }
    }
  }
}
