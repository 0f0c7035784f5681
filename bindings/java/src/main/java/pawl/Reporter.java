package pawl;

import java.lang.System.Logger.Level;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.function.Consumer;
import pawl.LockEvent.Type;

/**
 * Sends a client's events to the log and to its listener. Each has its own queue, because either
 * can block, and the event thread must still deliver losses and grants.
 */
final class Reporter {
  private static final System.Logger LOG = System.getLogger("pawl");

  static {
    // A class stays unusable if its initializer fails, as it would while the heap is full.
    Type.values();
    LostReason.values();
  }

  private final Consumer<LockEvent> listener;
  private volatile CompletableFuture<?> lastRecord = CompletableFuture.completedFuture(null);
  private volatile CompletableFuture<?> lastCall = lastRecord;
  private volatile Thread listening;

  Reporter(Consumer<LockEvent> listener) {
    this.listener = listener;
  }

  /** The cause may be null. */
  static void log(Level level, String message, Throwable cause) {
    try {
      LOG.log(level, message, cause);
    } catch (RuntimeException | LinkageError brokenHandler) {
      // It must not end an election, and there is nowhere else to report it.
    }
  }

  void report(Type type, String name, long token, String text) {
    if (listener == null && !LOG.isLoggable(type.level)) return;
    report(new LockEvent(type, name, token, Optional.empty(), Native.about(name, text)));
  }

  /** The result completes when the event has been logged. */
  synchronized CompletableFuture<?> report(LockEvent event) {
    lastRecord = after(lastRecord, () -> log(event.type().level, event.message(), null));
    if (listener != null) lastCall = after(lastCall, () -> deliver(event));
    return lastRecord;
  }

  /** Waits until the log and the listener have received all events so far. */
  void flush() {
    if (listening == Thread.currentThread()) return;
    CompletableFuture.allOf(lastRecord, lastCall).exceptionally(error -> null).join();
  }

  private static CompletableFuture<?> after(CompletableFuture<?> previous, Runnable task) {
    return previous.exceptionally(error -> null).thenRunAsync(task, Threads.CALLBACKS);
  }

  private void deliver(LockEvent event) {
    listening = Thread.currentThread();
    try {
      listener.accept(event);
    } catch (Throwable error) {
      log(Level.WARNING, Native.about(event.name(), "the event listener failed"), error);
    }
    listening = null;
  }
}
