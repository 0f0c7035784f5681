package pawl;

import java.time.Duration;
import java.util.Objects;
import java.util.function.Consumer;
import java.util.function.Supplier;

/** Settings of a client. Immutable: each method returns a changed copy. */
public final class ClientOptions {
    long ttlMs;
    long marginMs;
    int maxPending;
    byte[] label;
    boolean forCorrectness;
    boolean guarded;
    Supplier<String> password;
    Consumer<LockEvent> listener;

    /** Creates the default options. */
    public ClientOptions() {}

    private ClientOptions(ClientOptions other) {
        ttlMs = other.ttlMs;
        marginMs = other.marginMs;
        maxPending = other.maxPending;
        label = other.label;
        forCorrectness = other.forCorrectness;
        guarded = other.guarded;
        password = other.password;
        listener = other.listener;
    }

    /** Sets how long a lock outlives a dead holder, from 100 ms to 24 h. The default is 15 s. */
    public ClientOptions withTtl(Duration ttl) {
        var copy = new ClientOptions(this);
        copy.ttlMs = Native.positiveMillis(ttl);
        return copy;
    }

    /** Sets how long before the end of its lease a lock counts as lost, at most half the TTL. */
    public ClientOptions withMargin(Duration margin) {
        var copy = new ClientOptions(this);
        copy.marginMs = Native.positiveMillis(margin);
        return copy;
    }

    /** Limits the acquisitions in progress, including waiting ones. The default is 131072. */
    public ClientOptions withMaxPending(int count) {
        if (count < 1) throw new IllegalArgumentException("maxPending must be at least 1");

        var copy = new ClientOptions(this);
        copy.maxPending = count;
        return copy;
    }

    /** Sets the text that {@link Client#inspect} and {@code pawl who} show. */
    public ClientOptions withLabel(String text) {
        var copy = new ClientOptions(this);
        copy.label = Native.encodeName(text);
        return copy;
    }

    /**
     * Supplies a password that can change, in place of the URL's. The supplier is called when the
     * client is created, and for each login. It should return a cached value, because it can delay
     * renewals. If a later call throws or takes over 3 seconds, the previous password is used.
     */
    public ClientOptions withPassword(Supplier<String> supplier) {
        var copy = new ClientOptions(this);
        copy.password = Objects.requireNonNull(supplier);
        return copy;
    }

    /**
     * Passes each event to a listener as well as to the logger "pawl". The calls run one at a time
     * in a background thread, and may block. An exception is logged.
     */
    public ClientOptions withListener(Consumer<LockEvent> listener) {
        var copy = new ClientOptions(this);
        copy.listener = Objects.requireNonNull(listener);
        return copy;
    }

    /** Refuses backends that can reassign the lock of a paused holder. */
    public ClientOptions forCorrectness() {
        var copy = new ClientOptions(this);
        copy.forCorrectness = true;
        return copy;
    }

    /** States that a guard checks the tokens, so {@link #forCorrectness} accepts leases. */
    public ClientOptions guarded() {
        var copy = new ClientOptions(this);
        copy.guarded = true;
        return copy;
    }
}
