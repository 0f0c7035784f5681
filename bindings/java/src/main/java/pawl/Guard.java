package pawl;

import static pawl.Native.encodeName;
import static pawl.Native.encodeService;

import java.util.Objects;
import java.util.Optional;
import java.util.concurrent.locks.ReentrantLock;
import java.util.function.LongFunction;
import java.util.function.Supplier;

/**
 * A store that refuses writes from earlier holders with {@link StaleTokenException}. For your own
 * tables and keys, use {@link Fences}.
 *
 * <p>Calls on one guard run one at a time and ignore interrupts.
 */
public final class Guard implements AutoCloseable {
    /**
     * In a local store, a writer waits for another's action, which may itself need one of the
     * threads of Threads.Blocking. So each attempt waits for one slice of the timeout.
     */
    private static final long SLICE_MS = 20;

    private final Handle handle;
    private final long timeoutMs;
    private final boolean sliced;
    private final int rule;
    private final Supplier<String> password;

    /** Before Java 24, a virtual thread that waits in a synchronized method pins its carrier. */
    private final ReentrantLock calls = new ReentrantLock();

    /** The work of {@link #run}. */
    @FunctionalInterface
    public interface Action<E extends Exception> {
        void run() throws E;
    }

    /** Opens a store with the default options. */
    public Guard(String url) {
        this(url, new GuardOptions());
    }

    /** Opens a store, such as "dir:/srv/guard" or "redis://host" (see pawl-guard(1)). */
    public Guard(String url, GuardOptions options) {
        Native.load();
        timeoutMs = options.timeoutMs;
        sliced = url.matches("(?is)(dir|mem):.*") && timeoutMs > SLICE_MS;
        long waitMs = sliced ? SLICE_MS : timeoutMs;
        password = options.password;
        byte[] first = Password.fetch(password);
        long pointer = Threads.Blocking.SHARED.call(Native.FOREVER,
                () -> Native.openGuard(Native.encode(url), waitMs, options.writer, first));
        handle = new Handle(pointer, Threads.Blocking.SHARED, Native::freeGuard,
                () -> new ClosedException("the guard is closed"));
        rule = options.rule;
        Threads.CLEANER.register(this, handle::close);
    }

    /** Refuses earlier holders from now on. Call it before reading data that you will change. */
    public void seal(String resource, Grant grant) {
        write(Native.SEAL, resource, grant, null);
    }

    /** Returns the data of the resource, if it has been written. */
    public Optional<byte[]> get(String resource) {
        return Optional.ofNullable(call(guard -> Native.get(guard, encodeName(resource))));
    }

    /** Atomically checks the token and replaces the data of the resource. */
    public void put(String resource, Grant grant, byte[] data) {
        write(Native.PUT, resource, grant, Objects.requireNonNull(data, "data"));
    }

    /**
     * Checks the token, and blocks other writers while the action changes data that is stored
     * elsewhere. Requires a dir: or mem: store. The action must not use this guard.
     */
    public <E extends Exception> void run(String resource, Grant grant, Action<E> action) throws E {
        calls.lock();
        try {
            write(Native.ENTER, resource, grant, null);
            try {
                action.run();
            } finally {
                handle.run(Native::leave);
            }
        } finally {
            calls.unlock();
        }
    }

    /** Disconnects from the store. Idempotent. */
    @Override
    public void close() {
        calls.lock();
        try {
            handle.close();
        } finally {
            calls.unlock();
        }
    }

    private void write(int kind, String resource, Grant grant, byte[] data) {
        byte[] lock = encodeName(grant.name());
        call(Handle.withoutResult(guard -> Native.write(guard, kind, encodeName(resource), lock,
                grant.token(), encodeService(grant), rule, data)));
    }

    private <T> T call(LongFunction<T> function) {
        calls.lock();
        try {
            boolean mayAsk = password != null;
            for (long start = System.nanoTime();;) {
                try {
                    return handle.callBlocking(Math.max(timeoutMs, Threads.QUEUE_MS), function);
                } catch (LockTimeoutException busy) {
                    if (!sliced || (System.nanoTime() - start) / 1_000_000 >= timeoutMs) throw busy;
                } catch (DeniedException denied) {
                    if (!mayAsk) throw denied;
                    mayAsk = false;
                    byte[] current = Password.fetch(password);
                    handle.run(guard -> Native.setGuardPassword(guard, current));
                }
            }
        } finally {
            calls.unlock();
        }
    }
}
