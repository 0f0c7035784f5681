package pawl;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicBoolean;

/**
 * A connection to one lock service. One client is enough for any number of threads and locks.
 *
 * <pre>{@code
 * try (Held lock = client.acquire("report", Duration.ofSeconds(5))) {
 *     publish(lock.token());
 * }
 * }</pre>
 *
 * <p>A native thread renews the locks, also during garbage collection. Only {@link #reentrantLock}
 * is re-entrant. A client that is still open at exit releases its locks after the shutdown hooks.
 */
public final class Client implements AutoCloseable {
    static final LockOptions WAIT = new LockOptions();

    private final Handle handle;
    private final String service;
    private final Map<Long, Acquisition> acquisitions = new ConcurrentHashMap<>();
    private final Map<FencedLock.Owner, FencedLock.Hold> holds = new ConcurrentHashMap<>();
    private final AtomicBoolean closing = new AtomicBoolean();
    private final CompletableFuture<Void> closed = new CompletableFuture<>();

    /** The work of {@link #runOnce}. */
    @FunctionalInterface
    public interface Job<E extends Exception> {
        /** Receives the start of the period in RFC 3339 format, for use as an idempotency key. */
        void run(Held lock, String periodId) throws E;
    }

    /** Creates a client with the default options. */
    public Client(String url) {
        this(url, new ClientOptions());
    }

    /** Creates a client for a URL such as "redis://host" (see pawl-url(7)). Connects on demand. */
    public Client(String url, ClientOptions options) {
        Native.load();
        long pointer = Native.open(Native.encode(url), options.ttlMs, options.marginMs,
                options.maxPending, options.label, options.forCorrectness, options.guarded);
        handle = new Handle(pointer, this::free, () -> new ClosedException("the client is closed"));
        service = Native.service(pointer);
        Threads.daemon("pawl-events", this::dispatchEvents).start();
    }

    /** Connects within 5 seconds, to detect a configuration problem early. */
    public void connect() {
        handle.run(Native::connect);
    }

    /** Waits until the lock is free and acquires it. */
    public Held acquire(String name) throws InterruptedException {
        return acquire(name, WAIT);
    }

    /** Acquires the lock within the timeout, or throws {@link LockBusyException}. */
    public Held acquire(String name, Duration timeout) throws InterruptedException {
        return acquire(name, WAIT.withTimeout(timeout));
    }

    /**
     * Acquires the lock.
     *
     * @throws LockBusyException if the lock is held and the timeout is zero
     * @throws LockTimeoutException if the lock stays held until the timeout
     * @throws InterruptedException if the thread is interrupted, which cancels the request
     */
    public Held acquire(String name, LockOptions options) throws InterruptedException {
        return acquireAll(List.of(name), options);
    }

    /** Waits for all of 1 to 16 names. Sets cannot deadlock with each other. */
    public Held acquireAll(List<String> names) throws InterruptedException {
        return acquireAll(names, WAIT);
    }

    /** Acquires all of the names or none, and fails like {@link #acquire(String, LockOptions)}. */
    public Held acquireAll(List<String> names, LockOptions options) throws InterruptedException {
        if (Thread.interrupted()) throw new InterruptedException();
        return start(names, options, Threads.budgetMs()).await();
    }

    /** Acquires the lock if it is free. Ignores interrupts. */
    public Optional<Held> tryAcquire(String name) {
        return tryAcquire(name, WAIT);
    }

    /** Like {@link #tryAcquire(String)}. Waits only if the options have a timeout. */
    public Optional<Held> tryAcquire(String name, LockOptions options) {
        if (options.timeoutMs == Native.FOREVER) options = options.withTimeout(Duration.ZERO);
        try {
            return Optional.of(acquireUninterruptibly(name, options));
        } catch (LockBusyException busy) {
            return Optional.empty();
        }
    }

    /** Like {@link #acquireAsync(String, LockOptions)} with the default options. */
    public CompletableFuture<Held> acquireAsync(String name) {
        return acquireAsync(name, WAIT);
    }

    /**
     * Acquires the lock without blocking a thread. Callbacks of the future may block.
     *
     * <p>Calling {@code cancel} or {@code orTimeout} on this future cancels the request. Do not
     * call them on a derived future: Java would skip the callback that closes the lock.
     */
    public CompletableFuture<Held> acquireAsync(String name, LockOptions options) {
        return acquireAllAsync(List.of(name), options);
    }

    /** Like {@link #acquireAsync(String, LockOptions)} for a set of names. */
    public CompletableFuture<Held> acquireAllAsync(List<String> names, LockOptions options) {
        try {
            return start(names, options, 0).toFuture();
        } catch (RuntimeException error) {
            return CompletableFuture.failedFuture(error);
        }
    }

    /** Returns a re-entrant lock. All results for one name on this client are the same lock. */
    public FencedLock reentrantLock(String name) {
        return new FencedLock(this, name, holds);
    }

    /** Like {@link #runOnce(String, Duration, Duration, LockOptions, Job)} with the defaults. */
    public <E extends Exception> boolean runOnce(String name, Duration period, Job<E> job)
            throws E, InterruptedException {
        return runOnce(name, period, Duration.ZERO, WAIT, job);
    }

    /**
     * Runs a job under an exclusive lock, unless it has already succeeded in the current period.
     * If the job throws or crashes, the next call runs it again. If this call throws after the job
     * has succeeded, the period may have been recorded. Redlock and mem: are not supported.
     * The wait for the lock ends after one period, with {@link LockTimeoutException}.
     *
     * @param period whole seconds that divide 24 hours; periods follow the operating system's local
     *     clock, as pawl-run(1) describes
     * @param offset whole seconds by which the periods begin later; if it is negative, this call
     *     counts as that much later instead
     * @return whether the job ran
     * @throws SkippedException if a later period is done, or if another start of the schedule has
     *     used this one; see pawl-run(1)
     */
    public <E extends Exception> boolean runOnce(
            String name, Duration period, Duration offset, LockOptions options, Job<E> job)
            throws E, InterruptedException {
        if (options.shared || options.slots > 1) {
            throw new IllegalArgumentException("runOnce cannot use shared mode or slots");
        }

        long periodMs = Native.millis(period);
        long offsetMs = offset.toMillis();
        byte[] current = handle.call(client -> Native.period(client, periodMs, offsetMs));

        // A limited wait retries until it ends, which would hide a wrong URL for a whole period.
        if (options.timeoutMs == Native.FOREVER) connect();

        LockOptions limited = options.timeoutMs > periodMs ? options.withTimeout(period) : options;
        try (Held held = acquire(name, limited)) {
            Handle lock = held.acquisition.handle;
            if (lock.call(pointer -> Native.isPeriodDone(pointer, current))) return false;

            job.run(held, Native.periodId(current));
            lock.run(pointer -> Native.commitPeriod(pointer, current));
            return true;
        }
    }

    /** Lists the holders and waiters of all locks. */
    public List<Entry> inspect() {
        return list(null);
    }

    /**
     * Lists the holders and waiters of one lock.
     * With file:, the list omits flock(1), and other users of a path.
     */
    public List<Entry> inspect(String name) {
        return list(Native.encodeName(name));
    }

    /** Returns whether a dead holder's lock stays held until its TTL ends, as on Redis and etcd. */
    public boolean usesLease() {
        return handle.call(Native::usesLease);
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
     * Reports all locks lost, releases them and disconnects, within 5 seconds. Pending and later
     * requests fail with {@link ClosedException}. Idempotent.
     */
    @Override
    public void close() {
        if (!closing.getAndSet(true)) handle.run(Native::shutdown);
        closed.join();
    }

    Held acquireUninterruptibly(String name, LockOptions options) {
        return start(List.of(name), options, Threads.budgetMs()).awaitUninterruptibly();
    }

    private Acquisition start(List<String> names, LockOptions options, long budgetMs) {
        var acquisition = new Acquisition(names, service, acquisitions);
        handle.run(client -> acquisition.start(client, options, budgetMs));
        return acquisition;
    }

    private List<Entry> list(byte[] name) {
        var entries = new ArrayList<Entry>();
        handle.run(client -> Native.inspect(client, name, entries));
        return entries;
    }

    private void dispatchEvents() {
        try {
            Native.Event event;
            while ((event = handle.call(Native::nextEvent)).type() != Native.CLOSED) {
                Acquisition acquisition = acquisitions.get(event.id());
                if (acquisition != null) acquisition.onEvent(event);
            }
            handle.close();
        } finally {
            closed.complete(null);
        }
    }

    private void free(long client) {
        for (Acquisition acquisition : acquisitions.values()) acquisition.release(0);
        Native.freeClient(client);
    }
}
