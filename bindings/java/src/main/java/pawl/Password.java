package pawl;

import java.lang.System.Logger.Level;
import java.util.Objects;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import java.util.function.Supplier;

/** Calls a client's password supplier in a thread of its own, because the supplier may be slow. */
final class Password {
  private final Semaphore wanted = new Semaphore(0);
  private volatile boolean closed;

  /** Returns null if the supplier is null. */
  static byte[] fetch(Supplier<String> supplier) {
    if (supplier == null) return null;
    return Native.encode(Objects.requireNonNull(supplier.get(), "the password"));
  }

  void start(Supplier<String> supplier, Handle client) {
    if (supplier != null) Threads.daemon("pawl-password", () -> run(supplier, client)).start();
  }

  void refresh() {
    wanted.release();
  }

  void close() {
    closed = true;
    wanted.release();
  }

  private void run(Supplier<String> supplier, Handle client) {
    while (true) {
      try {
        wanted.tryAcquire(1, TimeUnit.MINUTES);
        wanted.drainPermits();
        if (closed) return;
        set(client, fetch(supplier));
      } catch (Throwable error) {
        Reporter.log(Level.WARNING, "the password supplier failed; keeping its last result", error);
        set(client, null);
      }
    }
  }

  private static void set(Handle handle, byte[] password) {
    handle.runNullable(
        client -> {
          if (client != 0) Native.setPassword(client, password);
        });
  }
}
