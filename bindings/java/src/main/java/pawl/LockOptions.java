package pawl;

import java.time.Duration;

/** Settings of one acquisition. Immutable: each method returns a changed copy. */
public final class LockOptions {
    long timeoutMs = Native.FOREVER;
    long ttlMs;
    long maxHoldMs;
    boolean shared;
    int slots;
    boolean fixed;
    byte[] label;
    boolean hasEnclosing;
    Acquisition enclosing;

    /** Creates the default options. */
    public LockOptions() {}

    private LockOptions(LockOptions other) {
        timeoutMs = other.timeoutMs;
        ttlMs = other.ttlMs;
        maxHoldMs = other.maxHoldMs;
        shared = other.shared;
        slots = other.slots;
        fixed = other.fixed;
        label = other.label;
        hasEnclosing = other.hasEnclosing;
        enclosing = other.enclosing;
    }

    /** Limits the wait for a busy lock. Zero tries once. The default is no limit. */
    public LockOptions withTimeout(Duration timeout) {
        var copy = new LockOptions(this);
        copy.timeoutMs = Native.millis(timeout);
        return copy;
    }

    /** Overrides {@link ClientOptions#withTtl}. PostgreSQL refuses that. */
    public LockOptions withTtl(Duration ttl) {
        var copy = new LockOptions(this);
        copy.ttlMs = Native.positiveMillis(ttl);
        return copy;
    }

    /** Reports the lock lost and releases it after this time, in case its holder hangs. */
    public LockOptions withMaxHold(Duration limit) {
        var copy = new LockOptions(this);
        copy.maxHoldMs = Native.positiveMillis(limit);
        return copy;
    }

    /** Lets other shared holders hold the lock at the same time. */
    public LockOptions withSharedMode() {
        var copy = new LockOptions(this);
        copy.shared = true;
        return copy;
    }

    /** Makes the name a semaphore for 1 to 1024 holders. A token fences only its own slot. */
    public LockOptions withSlots(int count) {
        if (count < 1) throw new IllegalArgumentException("a semaphore needs at least one slot");

        var copy = new LockOptions(this);
        copy.slots = count;
        return copy;
    }

    /**
     * Selects a lease of up to 366 days that is not renewed. On Redis, Redlock and etcd, it lasts
     * at least 100 ms and outlives the client. On PostgreSQL and file:, it ends with the client.
     */
    public LockOptions withFixedLease(Duration ttl) {
        var copy = new LockOptions(this);
        copy.ttlMs = Native.positiveMillis(ttl);
        copy.fixed = true;
        return copy;
    }

    /** Overrides the client's label. */
    public LockOptions withLabel(String text) {
        var copy = new LockOptions(this);
        copy.label = Native.encodeName(text);
        return copy;
    }

    /**
     * Names the lock that cannot be released before this acquisition ends, so that waiting for it
     * throws {@link DeadlockException}. The default is the thread's innermost scope. Pass the lock
     * in a later stage of {@link Client#withLockAsync}. Pass null if no scope awaits the result.
     */
    public LockOptions withEnclosing(LockView lock) {
        var copy = new LockOptions(this);
        copy.hasEnclosing = true;
        copy.enclosing = lock == null ? null : lock.acquisition;
        return copy;
    }

    void requireExclusive(String method) {
        if (shared || slots > 1) {
            throw new IllegalArgumentException(method + " cannot use shared mode or slots");
        }
    }
}
