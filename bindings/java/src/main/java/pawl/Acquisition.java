package pawl;

import java.lang.ref.Cleaner;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.NavigableMap;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.ConcurrentSkipListMap;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.LongConsumer;
import pawl.LockEvent.Type;

/**
 * One pawl_lock, from the request to the release. The event thread completes the futures, so
 * application code must never be attached to them directly.
 */
final class Acquisition {
  private static final AtomicLong LAST_ID = new AtomicLong();

  /** The locks that each thread must release itself, by ID. The innermost is last. */
  private static final ThreadLocal<NavigableMap<Long, Acquisition>> SCOPES = new ThreadLocal<>();

  final CompletableFuture<Void> granted = new CompletableFuture<>();
  final CompletableFuture<LockLostException> lost = new CompletableFuture<>();
  final List<String> names;
  final LockOptions options;
  final Client client;
  volatile Handle handle;

  private final CompletableFuture<Void> released = new CompletableFuture<>();
  private final AtomicBoolean releasing = new AtomicBoolean();
  private final long id = LAST_ID.incrementAndGet();
  private volatile NavigableMap<Long, Acquisition> scopes;
  private volatile String grantedName;
  private volatile long token;
  private volatile Cleaner.Cleanable leakCheck;
  private volatile CompletableFuture<?> lossLogged;

  Acquisition(List<String> names, LockOptions options, Client client) {
    this.names = List.copyOf(names.size() > 1 ? new LinkedHashSet<>(names) : names);
    this.options = options;
    this.client = client;
  }

  /** If the thread is going to block for the result, its scopes enclose this acquisition. */
  void start(long pointer, long budgetMs, boolean blocks) {
    if (names.isEmpty() || names.size() > Native.MAX_NAMES) {
      throw new IllegalArgumentException("a set needs 1 to " + Native.MAX_NAMES + " names");
    }
    if (!options.stores.isEmpty() && options.shared) throw Claim.sharedError(names.get(0));
    if (!options.stores.isEmpty() && !blocks) {
      throw new IllegalArgumentException(
          Native.about(
              names.get(0),
              "withSeal needs the "
                  + "caller's thread; use a blocking method, or call Store.seal or "
                  + "R2dbcFences.seal before the first read"));
    }

    byte[][] encoded = names.stream().map(Native::encodeName).toArray(byte[][]::new);
    LongConsumer request =
        enclosing -> {
          long[] lock = new long[1];
          boolean done =
              Native.acquire(
                  pointer,
                  encoded,
                  options.timeoutMs,
                  options.ttlMs,
                  options.maxHoldMs,
                  options.shared,
                  options.slots,
                  options.fixed,
                  options.label,
                  options.ticket,
                  enclosing,
                  id,
                  budgetMs,
                  lock);
          handle = new Handle(lock[0], client.handle.blocking, Native::freeLock, this::notHeld);
          if (done) granted.complete(null);
        };

    NavigableMap<Long, Acquisition> open = blocks ? SCOPES.get() : null;
    var outer = open == null ? null : open.lastEntry();

    // An event can arrive before the call returns.
    client.acquisitions.put(id, this);
    try {
      if (outer == null) {
        request.accept(0);
      } else {
        outer.getValue().handle.runNullable(request);
      }
    } finally {
      if (handle == null) client.acquisitions.remove(id);
    }
  }

  /** Makes this the innermost scope of the current thread, until its release starts. */
  void enterScope() {
    if (SCOPES.get() == null) SCOPES.set(new ConcurrentSkipListMap<>());
    scopes = SCOPES.get();
    scopes.put(id, this);
  }

  Held await() throws InterruptedException {
    try {
      granted.get();
    } catch (ExecutionException failure) {
      // The call below throws its cause.
    } catch (Throwable error) {
      release(0);
      throw error;
    }
    return awaitUninterruptibly();
  }

  Held awaitUninterruptibly() {
    try {
      Threads.awaitUninterruptibly(granted);
      return hold();
    } catch (Throwable error) {
      release(0);
      throw error;
    }
  }

  CompletableFuture<Held> toFuture() {
    var result = new CompletableFuture<Held>();
    result.whenComplete(
        (lock, error) -> {
          if (lock == null || lock.acquisition != this) release(0);
        });

    granted.whenCompleteAsync(
        (ignored, failure) -> {
          try {
            result.complete(watchForLeak(awaitUninterruptibly()));
          } catch (Throwable error) {
            result.completeExceptionally(error);
          }
        },
        Threads.CALLBACKS);
    return result;
  }

  /** Implements {@link Client#withLockAsync}. */
  <T> CompletableFuture<T> run(Client.Body<? extends CompletionStage<T>, ?> body) {
    // Either the body starts, or a cancellation withdraws the request.
    var decided = new AtomicBoolean();
    var result = new CompletableFuture<T>();
    result.whenComplete(
        (value, error) -> {
          if (!decided.getAndSet(true)) release(0);
        });

    granted.whenCompleteAsync(
        (ignored, failure) -> {
          if (decided.getAndSet(true)) return;
          try {
            Held lock = awaitUninterruptibly();
            enterScope();
            CompletionStage<T> stage;
            try {
              stage = body.call(lock);
            } finally {
              leaveScope();
            }
            stage.whenComplete((value, error) -> settle(result, value, error));
          } catch (Throwable error) {
            settle(result, null, error);
          }
        },
        Threads.CALLBACKS);
    return result;
  }

  /** Releases the lock or cancels the request. Every call returns the same future. */
  CompletableFuture<Void> release(long budgetMs) {
    if (releasing.getAndSet(true)) return released;

    leaveScope();
    if (leakCheck != null) leakCheck.clean();
    try {
      if (handle.call(lock -> Native.release(lock, budgetMs))) finish(null);
    } catch (RuntimeException error) {
      finish(error);
    }
    return released;
  }

  /** An event can be delivered again after an OutOfMemoryError. */
  void onEvent(Native.Event event) {
    switch (event.type()) {
      case Native.GRANTED -> granted.complete(null);
      case Native.FAILED -> granted.completeExceptionally(event.error());
      case Native.LOST -> lose((LockLostException) event.error(), event.token());
      case Native.RELEASED -> finish(event.error());
      default -> {}
    }
  }

  /** Returns a new exception each time, because callers add stack traces and suppressions. */
  LockLostException notHeld() {
    LockLostException loss = lost.getNow(null);
    String name = grantedName == null ? names.get(0) : grantedName;
    var error =
        new LockLostException(
            loss == null ? Native.about(name, "the lock is not held") : loss.getMessage());
    error.name = name;
    error.reason = loss == null ? null : loss.reason;
    return error;
  }

  private Held hold() {
    var lock = new Held(this);
    grantedName = lock.name();
    token = lock.token();
    client.reporter.report(Type.GRANTED, grantedName, token, "granted");
    return lock;
  }

  /** Warns if the application drops the lock. Work may need it, so only a loss frees it. */
  Held watchForLeak(Held lock) {
    leakCheck =
        Threads.CLEANER.register(
            lock,
            () -> {
              if (releasing.get()) return;

              lost.thenRun(() -> release(0));
              if (lost.isDone()) return;
              client.reporter.report(
                  Type.WARNING,
                  grantedName,
                  token,
                  "it was never closed, and stays held; use withLock or withLockAsync");
            });
    return lock;
  }

  /** Reports an error, followed by the text. The result completes when that has been logged. */
  CompletableFuture<?> warn(RuntimeException error, String text) {
    String name = grantedName == null ? names.get(0) : grantedName;
    return client.reporter.report(
        new LockEvent(Type.WARNING, name, token, Optional.empty(), error.getMessage() + text));
  }

  private void leaveScope() {
    if (scopes != null) scopes.remove(id);
  }

  private <T> void settle(CompletableFuture<T> result, T value, Throwable failure) {
    Throwable own =
        failure instanceof CompletionException && failure.getCause() != null
            ? failure.getCause()
            : failure;
    release(0)
        .whenCompleteAsync(
            (ignored, error) -> {
              if (own != null && error != null && own != error) own.addSuppressed(error);
              if (own == null && error == null) {
                result.complete(value);
              } else {
                result.completeExceptionally(own == null ? error : own);
              }
            },
            Threads.CALLBACKS);
  }

  /** The event thread and a releasing thread can both get here. */
  private synchronized void lose(LockLostException loss, long lostToken) {
    if (loss.reason == null) return;
    if (lossLogged == null) {
      lossLogged =
          client.reporter.report(
              new LockEvent(Type.LOST, loss.name, lostToken, loss.reason(), loss.getMessage()));
    }
    lost.complete(loss);
  }

  private void finish(RuntimeException error) {
    if (error instanceof LockLostException loss) lose(loss, token);
    if (error == null && grantedName != null) {
      client.reporter.report(Type.RELEASED, grantedName, token, "released");
    }

    // The work is done, so an exception that invites a retry is only logged. The program may
    // exit as soon as it has the result, so the result waits for the log.
    handle.close();
    if (error == null) {
      released.complete(null);
    } else if (!(error instanceof LockLostException)) {
      warn(error, "").whenComplete((ignored, failure) -> released.complete(null));
    } else if (lossLogged == null) {
      released.completeExceptionally(error);
    } else {
      lossLogged.whenComplete((ignored, failure) -> released.completeExceptionally(error));
    }
    client.acquisitions.remove(id);
  }
}
