package pawl;

import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicLong;

/**
 * One pawl_lock, from the request to the release. The event thread completes the futures, so
 * application code must never be attached to them directly.
 */
final class Acquisition {
    private static final AtomicLong LAST_ID = new AtomicLong();

    final CompletableFuture<Void> granted = new CompletableFuture<>();
    final CompletableFuture<String> lost = new CompletableFuture<>();
    final List<String> names;
    final String service;
    volatile Handle handle;

    private final CompletableFuture<Void> released = new CompletableFuture<>();
    private final AtomicBoolean releasing = new AtomicBoolean();
    private final long id = LAST_ID.incrementAndGet();
    private final Map<Long, Acquisition> registry;

    Acquisition(List<String> names, String service, Map<Long, Acquisition> registry) {
        this.names = List.copyOf(names);
        this.service = service;
        this.registry = registry;
    }

    void start(long client, LockOptions options, long budgetMs) {
        if (names.isEmpty() || names.size() > Native.MAX_NAMES) {
            throw new IllegalArgumentException("a set needs 1 to " + Native.MAX_NAMES + " names");
        }
        byte[][] encoded = names.stream().map(Native::encodeName).toArray(byte[][]::new);
        long[] lock = new long[1];

        // An event can arrive before the call returns.
        registry.put(id, this);
        try {
            boolean done = Native.acquire(client, encoded, options.timeoutMs, options.ttlMs,
                    options.maxHoldMs, options.shared, options.slots, options.fixed, options.label,
                    id, budgetMs, lock);
            handle = new Handle(lock[0], Native::freeLock, this::notHeld);
            if (done) granted.complete(null);
        } finally {
            if (handle == null) registry.remove(id);
        }
    }

    Held await() throws InterruptedException {
        try {
            Threads.await(granted);
            return new Held(this);
        } catch (InterruptedException | RuntimeException error) {
            release(0);
            throw error;
        }
    }

    Held awaitUninterruptibly() {
        try {
            Threads.awaitUninterruptibly(granted);
            return new Held(this);
        } catch (RuntimeException error) {
            release(0);
            throw error;
        }
    }

    CompletableFuture<Held> toFuture() {
        var result = new CompletableFuture<Held>();
        result.whenComplete((lock, error) -> {
            if (lock == null || lock.acquisition != this) release(0);
        });

        granted.whenCompleteAsync((ignored, failure) -> {
            try {
                result.complete(awaitUninterruptibly());
            } catch (RuntimeException error) {
                result.completeExceptionally(error);
            }
        }, Threads.CALLBACKS);
        return result;
    }

    /** Releases the lock or cancels the request. Every call returns the same future. */
    CompletableFuture<Void> release(long budgetMs) {
        if (releasing.getAndSet(true)) return released;

        try {
            if (handle.call(lock -> Native.release(lock, budgetMs))) finish(null);
        } catch (RuntimeException error) {
            finish(error);
        }
        return released;
    }

    void onEvent(Native.Event event) {
        var error = event.code() == 0 ? null : Native.exception(event.code(), event.message());
        switch (event.type()) {
            case Native.GRANTED -> granted.complete(null);
            case Native.FAILED -> granted.completeExceptionally(error);
            case Native.LOST -> lost.complete(event.message());
            case Native.RELEASED -> finish(error);
            default -> {}
        }
    }

    LockLostException notHeld() {
        return new LockLostException(lost.getNow("the lock " + names.get(0) + " is not held"));
    }

    private void finish(RuntimeException error) {
        registry.remove(id);
        handle.close();

        if (error instanceof LockLostException) lost.complete(error.getMessage());
        if (error == null) {
            released.complete(null);
        } else {
            released.completeExceptionally(error);
        }
    }
}
