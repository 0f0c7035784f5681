package pawl;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import java.util.function.Consumer;
import pawl.LockEvent.Type;

/**
 * A connection to one lock service. One client is enough for any number of threads and locks.
 *
 * <pre>{@code
 * client.runWithLock("report", lock -> publish(lock.token()));
 * }</pre>
 *
 * <p>A native thread renews the locks, also during garbage collection. Only {@link #reentrantLock}
 * is re-entrant. A client that is still open at exit releases its locks after the shutdown hooks.
 *
 * <p>A <i>scope</i> is a lock that belongs to one thread: that of {@link #withLock}, {@link
 * #runOnce}, {@link #lead} or a {@link FencedLock}. A call that would block for a scope of its own
 * thread throws {@link DeadlockException}. The result of {@link #acquire} is not a scope, because
 * any thread may close it. Any other wait for a lock of the same client logs a warning after 10 s.
 */
public final class Client implements AutoCloseable {
  private static final LockOptions WAIT = new LockOptions();

  final Handle handle;
  final String backend;
  final Reporter reporter;
  final Map<Long, Acquisition> acquisitions = new ConcurrentHashMap<>();

  private final Password password = new Password();
  private final FencedLock.Table holds = new FencedLock.Table();
  private final CountDownLatch closing = new CountDownLatch(1);
  private final CompletableFuture<Void> closed = new CompletableFuture<>();

  /** Work under a lock that has a result. */
  @FunctionalInterface
  public interface Body<T, E extends Exception> {
    T call(Held lock) throws E;
  }

  /** Work under a lock that has no result. */
  @FunctionalInterface
  public interface Action<E extends Exception> {
    void run(Held lock) throws E;
  }

  /** The work of {@link #runOnce}. */
  @FunctionalInterface
  public interface Job<E extends Exception> {
    /** Receives the start of the period in RFC 3339 format, for use as an idempotency key. */
    void run(Held lock, String periodId) throws E;
  }

  /** Like {@link Job} for {@link #callOnce}. */
  @FunctionalInterface
  public interface ValueJob<T, E extends Exception> {
    T call(Held lock, String periodId) throws E;
  }

  /** The result of {@link #callOnce}. The value is null if the job did not run. */
  public record Outcome<T>(boolean ran, T value) {}

  /**
   * The result of {@link #breakLock}.
   *
   * @param token the old holder's token, or 0 if it is unknown
   * @param freeInMillis the time until the lock can be acquired again
   */
  public record BreakResult(String holder, long token, long freeInMillis) {}

  /** Creates a client with the default options. */
  public Client(String url) {
    this(url, new ClientOptions());
  }

  /** Creates a client for a URL such as "redis://host" (see pawl-url(7)). Connects on demand. */
  public Client(String url, ClientOptions options) {
    Native.load();
    reporter = new Reporter(options.listener);
    byte[] first = Password.fetch(options.password);
    long pointer =
        Threads.Blocking.SHARED.call(
            Native.FOREVER,
            () ->
                Native.open(
                    Native.encode(url),
                    options.ttlMs,
                    options.marginMs,
                    options.maxPending,
                    options.label,
                    options.forCorrectness,
                    options.fenced,
                    first));
    handle = new Handle(pointer, new Threads.Blocking(), this::free, Client::closedError);
    backend = Native.backend(pointer);
    Threads.daemon("pawl-events", () -> dispatchEvents(pointer)).start();
    password.start(options.password, handle);
  }

  /**
   * Checks that the service replies. Other calls connect on demand. The first connection may take
   * 20 seconds, or the URL's {@code connect_timeout}.
   */
  public void connect() {
    handle.runBlocking(Native::connect);
  }

  /** Like {@link #withLock(String, LockOptions, Body)} with the default options. */
  public <T, E extends Exception> T withLock(String name, Body<T, E> body)
      throws E, InterruptedException {
    return withLock(name, WAIT, body);
  }

  /**
   * Acquires the lock as {@link #acquire(String, LockOptions)} does, calls the body in this thread,
   * and releases the lock. If the body throws, a loss is added to its exception as suppressed. A
   * loss does not interrupt the body; see {@link Held#lost}.
   *
   * @throws LockLostException if the lock was lost during the seal or the body; any other exception
   *     of this method means that the body has not run
   */
  public <T, E extends Exception> T withLock(String name, LockOptions options, Body<T, E> body)
      throws E, InterruptedException {
    return withLocks(List.of(name), options, body);
  }

  /** Like {@link #withLock(String, LockOptions, Body)} for a {@linkplain #acquireAll set}. */
  public <T, E extends Exception> T withLocks(
      List<String> names, LockOptions options, Body<T, E> body) throws E, InterruptedException {
    try (Held lock = awaitUnsealed(names, options)) {
      lock.acquisition.enterScope();
      Stores.sealInterruptibly(lock, options.stores);
      return body.call(lock);
    }
  }

  /** Like {@link #withLock(String, Body)} without a result. */
  public <E extends Exception> void runWithLock(String name, Action<E> action)
      throws E, InterruptedException {
    runWithLock(name, WAIT, action);
  }

  /** Like {@link #withLock(String, LockOptions, Body)} without a result. */
  public <E extends Exception> void runWithLock(String name, LockOptions options, Action<E> action)
      throws E, InterruptedException {
    withLock(
        name,
        options,
        lock -> {
          action.run(lock);
          return null;
        });
  }

  /** Like {@link #withLockAsync(String, LockOptions, Body)} with the default options. */
  public <T> CompletableFuture<T> withLockAsync(
      String name, Body<? extends CompletionStage<T>, ?> body) {
    return withLockAsync(name, WAIT, body);
  }

  /**
   * Like {@link #withLock(String, LockOptions, Body)}, but does not block. The body runs in a
   * background thread and returns a stage. The lock is released when that stage completes, and the
   * result completes after the release.
   *
   * <p>Calling {@code cancel} or {@code orTimeout} on the result withdraws a waiting request. Once
   * the body has started, the lock stays held until its stage completes, because cancelling a
   * future does not stop its work.
   */
  public <T> CompletableFuture<T> withLockAsync(
      String name, LockOptions options, Body<? extends CompletionStage<T>, ?> body) {
    return withLocksAsync(List.of(name), options, body);
  }

  /** Like {@link #withLockAsync(String, LockOptions, Body)} for a set of names. */
  public <T> CompletableFuture<T> withLocksAsync(
      List<String> names, LockOptions options, Body<? extends CompletionStage<T>, ?> body) {
    try {
      return start(names, options, 0, false).run(body);
    } catch (RuntimeException error) {
      return CompletableFuture.failedFuture(error);
    }
  }

  /** Waits until the lock is free and acquires it. */
  public Held acquire(String name) throws InterruptedException {
    return acquire(name, WAIT);
  }

  /** Like {@link #acquire(String, LockOptions)} with only a timeout. */
  public Held acquire(String name, Duration timeout) throws InterruptedException {
    return acquire(name, WAIT.withTimeout(timeout));
  }

  /**
   * Acquires the lock. The caller must close it.
   *
   * @throws LockBusyException if the lock is held and the timeout is zero
   * @throws LockTimeoutException if the lock stays held until the timeout
   * @throws DeadlockException if the thread would wait for the lock of its own {@code withLock}
   * @throws UnreachableException if the service is down or too slow
   * @throws DeniedException if the service denies access
   * @throws UnsafeException if this setup cannot keep the guarantees
   * @throws SealException if a store of the options cannot be sealed
   * @throws StaleTokenException if such a store already has a higher token
   * @throws OverloadedException if the client has too many pending acquisitions
   * @throws ClosedException if the client has been closed
   * @throws InterruptedException if the thread is interrupted, which cancels the request
   */
  public Held acquire(String name, LockOptions options) throws InterruptedException {
    return acquireAll(List.of(name), options);
  }

  /** Waits for 1 to 256 names. A repeated name counts once. Sets cannot deadlock each other. */
  public Held acquireAll(List<String> names) throws InterruptedException {
    return acquireAll(names, WAIT);
  }

  /** Acquires all of the names or none, and fails like {@link #acquire(String, LockOptions)}. */
  public Held acquireAll(List<String> names, LockOptions options) throws InterruptedException {
    Held lock = awaitUnsealed(names, options);
    try {
      Stores.sealInterruptibly(lock, options.stores);
    } catch (Throwable error) {
      try (lock) {
        throw error;
      }
    }
    return lock.acquisition.watchForLeak(lock);
  }

  /** Acquires the lock if it is free. Ignores interrupts. */
  public Optional<Held> tryAcquire(String name) {
    return tryAcquire(name, WAIT);
  }

  /** Acquires the lock if it becomes free within the timeout. */
  public Optional<Held> tryAcquire(String name, Duration timeout) throws InterruptedException {
    try {
      return Optional.of(acquire(name, timeout));
    } catch (LockBusyException busy) {
      return Optional.empty();
    }
  }

  /**
   * Like {@link #tryAcquire(String)}. Waits only if the options have a timeout. An interrupt ends
   * that wait with a {@link CancellationException}, and leaves the thread interrupted.
   */
  public Optional<Held> tryAcquire(String name, LockOptions options) {
    if (options.timeoutMs == Native.FOREVER) options = options.withTimeout(Duration.ZERO);
    try {
      if (options.timeoutMs > 0) return Optional.of(acquire(name, options));
      return Optional.of(acquireUninterruptibly(name, options));
    } catch (LockBusyException busy) {
      return Optional.empty();
    } catch (InterruptedException interrupt) {
      Thread.currentThread().interrupt();
      throw new CancellationException(Native.about(name, "the wait was interrupted"));
    }
  }

  /** Like {@link #acquireAsync(String, LockOptions)} with the default options. */
  public CompletableFuture<Held> acquireAsync(String name) {
    return acquireAsync(name, WAIT);
  }

  /**
   * Acquires the lock without blocking a thread. Callbacks of the future may block.
   *
   * <p>Calling {@code cancel} or {@code orTimeout} on this future cancels the request. If a derived
   * future or a coroutine is cancelled instead, nobody closes the lock. Prefer {@link
   * #withLockAsync}, which always releases it.
   */
  public CompletableFuture<Held> acquireAsync(String name, LockOptions options) {
    try {
      return start(List.of(name), options, 0, false).toFuture();
    } catch (RuntimeException error) {
      return CompletableFuture.failedFuture(error);
    }
  }

  /** Returns a re-entrant lock. All results for one name on this client are the same lock. */
  public FencedLock reentrantLock(String name) {
    return reentrantLock(name, WAIT);
  }

  /** Like {@link #reentrantLock(String)}. A timeout, shared mode and slots are refused. */
  public FencedLock reentrantLock(String name, LockOptions options) {
    Native.encodeName(name);
    options.requireExclusive("reentrantLock");
    if (options.timeoutMs != Native.FOREVER) {
      throw new IllegalArgumentException("pass the timeout to tryLock, not to reentrantLock");
    }
    return new FencedLock(this, name, options, holds.of(name));
  }

  /** Like {@link #runOnce(String, Duration, Duration, LockOptions, Job)} with the defaults. */
  public <E extends Exception> boolean runOnce(String name, Duration period, Job<E> job)
      throws E, InterruptedException {
    return runOnce(name, period, Duration.ZERO, WAIT, job);
  }

  /**
   * Runs a job under an exclusive lock, unless it has already succeeded in the current period. If
   * the job throws or crashes, the next call runs it again. If the job succeeds but its period
   * cannot be recorded, that is only logged. Only a job that is due seals its stores. Redlock is
   * not supported.
   *
   * <p>The timeout of the options limits only the wait for the lock, which is at most one period.
   * To skip a job that is running elsewhere, pass zero and catch {@link LockBusyException}.
   *
   * @param period whole seconds that divide 24 hours; periods follow the operating system's local
   *     clock, as pawl-run(1) describes
   * @param offset whole seconds by which the periods begin later; if it is negative, this call
   *     counts as that much later instead
   * @return whether the job ran
   * @throws SkippedException if this call began more than a period ago, or a later period is done
   */
  public <E extends Exception> boolean runOnce(
      String name, Duration period, Duration offset, LockOptions options, Job<E> job)
      throws E, InterruptedException {
    return callOnce(
            name,
            period,
            offset,
            options,
            (lock, id) -> {
              job.run(lock, id);
              return null;
            })
        .ran();
  }

  /** Like {@link #runOnce(String, Duration, Job)} for a job that has a result. */
  public <T, E extends Exception> Outcome<T> callOnce(
      String name, Duration period, ValueJob<T, E> job) throws E, InterruptedException {
    return callOnce(name, period, Duration.ZERO, WAIT, job);
  }

  /** Like {@link #runOnce(String, Duration, Duration, LockOptions, Job)} with a result. */
  public <T, E extends Exception> Outcome<T> callOnce(
      String name, Duration period, Duration offset, LockOptions options, ValueJob<T, E> job)
      throws E, InterruptedException {
    options.requireExclusive("a periodic job");
    long periodMs = Native.millis(period);
    byte[] current =
        handle.call(
            client -> Native.period(client, Native.encodeName(name), periodMs, offset.toMillis()));

    // A limited wait retries until it ends, which would hide a wrong URL for a whole period.
    if (options.timeoutMs == Native.FOREVER) connect();

    LockOptions limited = options.timeoutMs > periodMs ? options.withTimeout(period) : options;
    try (Held held = awaitUnsealed(List.of(name), limited)) {
      held.acquisition.enterScope();
      if (held.handle.callBlocking(lock -> Native.isPeriodDone(lock, current))) {
        return new Outcome<>(false, null);
      }

      Stores.sealInterruptibly(held, options.stores);
      T value = job.call(held, Native.periodId(current));
      commitPeriod(held, current);
      return new Outcome<>(true, value);
    }
  }

  /** Like {@link #lead(String, LockOptions, Action)} with the default options. */
  public <E extends Exception> void lead(String name, Action<E> action)
      throws E, InterruptedException {
    lead(name, WAIT, action);
  }

  /**
   * Campaigns for an exclusive lock, and runs the action in a new thread while it is held.
   * Followers see the {@linkplain LockOptions#withLabel label}.
   *
   * <p>After a loss, this interrupts the action, waits for it to end, and campaigns again. It
   * pauses for 100 ms to 5 s after a loss, an outage or a timeout. If the action returns or throws
   * while it still leads, so does this call. Any other error of pawl also ends the call.
   *
   * <p>Each term seals the stores of the options. If a store fails or the token is stale, this
   * campaigns again. It gives up if a SQL database denies the login or the statement, or if three
   * tokens in a row are stale while the lock is held. A store of one connection is refused.
   *
   * @throws InterruptedException if this thread is interrupted; the action is interrupted too, and
   *     the lock is released after it has ended
   * @throws ClosedException if the client is closed
   */
  public <E extends Exception> void lead(String name, LockOptions options, Action<E> action)
      throws E, InterruptedException {
    options.requireExclusive("lead");
    Election.lead(this, name, options, action);
  }

  /** Returns the holder of the lock, if there is one. */
  public Optional<Entry> leader(String name) {
    return inspect(name).stream().filter(Entry::held).findFirst();
  }

  /** Like {@link #watchLeader(String, Duration, Consumer)} with an interval of 1 second. */
  public void watchLeader(String name, Consumer<Optional<Entry>> listener)
      throws InterruptedException {
    watchLeader(name, Duration.ofSeconds(1), listener);
  }

  /**
   * Polls {@link #leader} in this thread, and passes the first result and each change to the
   * listener. It continues through outages, until the thread is interrupted.
   *
   * @throws ClosedException if the client is closed
   */
  public void watchLeader(String name, Duration interval, Consumer<Optional<Entry>> listener)
      throws InterruptedException {
    Election.watch(this, name, Native.positiveMillis(interval), listener);
  }

  /** Like {@link #breakLock(String, boolean)}, but gives the old holder time to stop. */
  public Optional<BreakResult> breakLock(String name) {
    return breakLock(name, false);
  }

  /**
   * Revokes the lock, and describes its holder if it had one. See pawl-break(1).
   *
   * @param immediate whether to free the lock now instead of after its lease, which always happens
   *     on etcd and for an advisory lock; only a fence can then stop the old holder's writes
   * @throws UnsupportedOperationException on file: and Redlock, and if another program has written
   *     the key on Redis or etcd
   */
  public Optional<BreakResult> breakLock(String name, boolean immediate) {
    return Optional.ofNullable(
        handle.callBlocking(
            client -> Native.breakLock(client, Native.encodeName(name), immediate)));
  }

  /** Lists the holders and waiters of all locks. */
  public List<Entry> inspect() {
    return list(null);
  }

  /**
   * Lists the holders and waiters of one lock. With file:, the list omits flock(1), and other users
   * of a path.
   */
  public List<Entry> inspect(String name) {
    return list(Native.encodeName(name));
  }

  /** Returns the metrics of all clients in Prometheus text format. */
  public static String metrics() {
    Native.load();
    byte[] buffer = new byte[4096];
    int length;
    while ((length = Native.metrics(buffer)) >= buffer.length) buffer = new byte[2 * length];
    return new String(buffer, 0, length, UTF_8);
  }

  /**
   * Reports all locks lost, releases them and disconnects, within 5 seconds. A fixed lease is left
   * to expire if the service has leases. Pending and later requests fail with {@link
   * ClosedException}. It also waits for the log and the listener to catch up. Idempotent.
   */
  @Override
  public void close() {
    closing.countDown();
    handle.runNullable(
        client -> {
          if (client != 0) Native.shutdown(client);
        });
    closed.join();
    reporter.flush();
  }

  Held acquireUninterruptibly(String name, LockOptions options) {
    Held lock = start(List.of(name), options, Threads.budgetMs(), true).awaitUninterruptibly();

    // A pool would refuse to wait for a connection in an interrupted thread.
    boolean interrupted = Thread.interrupted();
    try {
      Stores.seal(lock, options.stores);
    } catch (Throwable error) {
      try (lock) {
        throw error;
      }
    } finally {
      if (interrupted) Thread.currentThread().interrupt();
    }
    return lock.acquisition.watchForLeak(lock);
  }

  /** Sleeps, but throws as soon as the client is closed. */
  void pause(long ms) throws InterruptedException {
    if (closing.await(ms, TimeUnit.MILLISECONDS)) throw closedError();
  }

  private static ClosedException closedError() {
    return new ClosedException("the client is closed");
  }

  /** The job has run, so an exception that invites a retry must not reach the caller. */
  private void commitPeriod(Held held, byte[] period) {
    try {
      held.handle.runBlocking(lock -> Native.commitPeriod(lock, period));
    } catch (LockLostException lost) {
      throw lost;
    } catch (PawlException error) {
      held.acquisition.warn(error, "; the job succeeded, but its period may not be recorded");
    }
  }

  Held awaitUnsealed(List<String> names, LockOptions options) throws InterruptedException {
    if (Thread.interrupted()) throw new InterruptedException();
    return start(names, options, Threads.budgetMs(), true).await();
  }

  private Acquisition start(
      List<String> names, LockOptions options, long budgetMs, boolean blocks) {
    var acquisition = new Acquisition(names, options, this);
    handle.run(client -> acquisition.start(client, budgetMs, blocks));
    return acquisition;
  }

  private List<Entry> list(byte[] name) {
    var entries = new ArrayList<Entry>();
    handle.runBlocking(client -> Native.inspect(client, name, entries));
    return entries;
  }

  /** Only this thread closes the handle, so it can use the pointer directly. */
  private void dispatchEvents(long client) {
    try {
      for (boolean repeat = false; ; ) {
        try {
          Native.Event event = Native.nextEvent(client, repeat);
          if (event.type() == Native.CLOSED) break;
          dispatch(event);
          repeat = false;
        } catch (VirtualMachineError passing) {
          repeat = true;
        }
      }
      handle.close();
    } finally {
      closed.complete(null);
    }
  }

  private void dispatch(Native.Event event) {
    switch (event.type()) {
      case Native.DEGRADED -> report(Type.DEGRADED, event, event.message());
      case Native.RECOVERED -> report(Type.RECOVERED, event, "the service replies again");
      case Native.RENEWAL_LATE -> report(Type.RENEWAL_LATE, event, event.message());
      case Native.WARNING -> report(Type.WARNING, event, event.message());
      case Native.DENIED -> password.refresh();
      default -> {
        Acquisition acquisition = acquisitions.get(event.id());
        if (acquisition != null) acquisition.onEvent(event);
      }
    }
  }

  private void report(Type type, Native.Event event, String text) {
    reporter.report(type, event.name(), event.token(), text);
  }

  private void free(long client) {
    for (Acquisition acquisition : acquisitions.values()) acquisition.release(0);
    Native.freeClient(client);
    password.close();
  }
}
