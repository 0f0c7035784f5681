package pawl;

import static pawl.Native.encodeName;
import static pawl.Native.encodeService;

import java.lang.ref.Cleaner;
import java.time.Duration;
import java.util.Objects;
import java.util.Optional;

/**
 * A store that refuses writes from earlier holders with {@link StaleTokenException}. For your own
 * tables and keys, use {@link Fences}.
 *
 * <p>Calls on one guard run one at a time and ignore interrupts.
 */
public final class Guard implements AutoCloseable {
    private static final Cleaner CLEANER = Cleaner.create();

    private final Handle handle;

    /** The work of {@link #run}. */
    @FunctionalInterface
    public interface Action<E extends Exception> {
        void run() throws E;
    }

    /** Opens a store with a timeout of 10 seconds. */
    public Guard(String url) {
        this(url, Duration.ofSeconds(10));
    }

    /**
     * Opens a store, such as "dir:/srv/guard" or "redis://host" (see pawl-guard(1)).
     *
     * @param timeout how long a call waits for other writers or for the server
     */
    public Guard(String url, Duration timeout) {
        Native.load();
        handle = new Handle(Native.openGuard(Native.encode(url), Native.millis(timeout)),
                Native::freeGuard, () -> new ClosedException("the guard is closed"));
        CLEANER.register(this, handle::close);
    }

    /** Refuses earlier holders from now on. Call it before reading data that you will change. */
    public synchronized void seal(String resource, Grant grant) {
        byte[] lock = encodeName(grant.name());
        handle.run(guard -> Native.seal(
                guard, encodeName(resource), lock, grant.token(), encodeService(grant)));
    }

    /** Returns the data of the resource, if it has been written. */
    public synchronized Optional<byte[]> get(String resource) {
        return Optional.ofNullable(handle.call(guard -> Native.get(guard, encodeName(resource))));
    }

    /** Atomically checks the token and replaces the data of the resource. */
    public synchronized void put(String resource, Grant grant, byte[] data) {
        Objects.requireNonNull(data, "data");
        byte[] lock = encodeName(grant.name());
        handle.run(guard -> Native.put(
                guard, encodeName(resource), lock, grant.token(), encodeService(grant), data));
    }

    /**
     * Checks the token, and blocks other writers while the action changes data that is stored
     * elsewhere. Requires a dir: store. The action must not use this guard.
     */
    public synchronized <E extends Exception> void run(
            String resource, Grant grant, Action<E> action) throws E {
        byte[] lock = encodeName(grant.name());
        handle.run(guard -> Native.enter(
                guard, encodeName(resource), lock, grant.token(), encodeService(grant)));
        try {
            action.run();
        } finally {
            handle.run(Native::leave);
        }
    }

    /** Disconnects from the store. Idempotent. */
    @Override
    public synchronized void close() {
        handle.close();
    }
}
