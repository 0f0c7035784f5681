package pawl;

import static pawl.Native.encodeName;
import static pawl.Native.encodeService;

import java.util.Objects;
import java.util.Optional;
import java.util.concurrent.locks.ReentrantLock;

/**
 * A store that refuses writes from earlier holders with {@link StaleTokenException}. For your own
 * tables and keys, use {@link Fences}.
 *
 * <p>Calls on one guard run one at a time and ignore interrupts.
 */
public final class Guard implements AutoCloseable {
    private final Handle handle;
    private final int rule;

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
        var password = new Password(options.password);
        long pointer = password.open(source ->
                Native.openGuard(Native.encode(url), options.timeoutMs, options.writer, source));
        handle = new Handle(pointer, guard -> {
            Native.freeGuard(guard);
            password.close();
        }, () -> new ClosedException("the guard is closed"));
        rule = options.rule;
        Threads.CLEANER.register(this, handle::close);
    }

    /** Refuses earlier holders from now on. Call it before reading data that you will change. */
    public void seal(String resource, Grant grant) {
        write(Native.SEAL, resource, grant, null);
    }

    /** Returns the data of the resource, if it has been written. */
    public Optional<byte[]> get(String resource) {
        calls.lock();
        try {
            return Optional.ofNullable(
                    handle.callBlocking(guard -> Native.get(guard, encodeName(resource))));
        } finally {
            calls.unlock();
        }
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
        calls.lock();
        try {
            handle.runBlocking(guard -> Native.write(guard, kind, encodeName(resource), lock,
                    grant.token(), encodeService(grant), rule, data));
        } finally {
            calls.unlock();
        }
    }
}
