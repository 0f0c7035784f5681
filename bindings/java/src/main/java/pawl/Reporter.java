package pawl;

import java.lang.System.Logger.Level;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.function.Consumer;
import pawl.LockEvent.Type;

/** Sends a client's events to the log and to its listener. */
final class Reporter {
    private static final System.Logger LOG = System.getLogger("pawl");

    static {
        // A class stays unusable if its initializer fails, as it would while the heap is full.
        Type.values();
        LossReason.values();
    }

    private final Consumer<LockEvent> listener;
    private volatile CompletableFuture<Void> lastCall = CompletableFuture.completedFuture(null);
    private volatile Thread listening;

    Reporter(Consumer<LockEvent> listener) {
        this.listener = listener;
    }

    /** The cause may be null. */
    static void log(Level level, String message, Throwable cause) {
        try {
            LOG.log(level, message, cause);
        } catch (RuntimeException | LinkageError brokenHandler) {
            // It must not stop the delivery of a loss, and there is nowhere else to report it.
        }
    }

    void report(Type type, String name, long token, String text) {
        if (listener == null && !LOG.isLoggable(type.level)) return;
        report(new LockEvent(type, name, token, Optional.empty(), Native.about(name, text)));
    }

    void report(LockEvent event) {
        log(event.type().level, event.message(), null);
        if (listener != null) enqueue(event);
    }

    /** Waits until the listener has received all events so far. */
    void flush() {
        if (listening != Thread.currentThread()) lastCall.exceptionally(error -> null).join();
    }

    private synchronized void enqueue(LockEvent event) {
        lastCall = lastCall.handleAsync((previous, failure) -> {
            listening = Thread.currentThread();
            try {
                listener.accept(event);
            } catch (Throwable error) {
                log(Level.WARNING, Native.about(event.name(), "the event listener failed"), error);
            }
            listening = null;
            return null;
        }, Threads.CALLBACKS);
    }
}
