package pawl;

import java.time.Duration;

/** Settings of a client. Immutable: each method returns a changed copy. */
public final class ClientOptions {
    long ttlMs;
    byte[] label;
    boolean forCorrectness;
    boolean guarded;

    /** Creates the default options. */
    public ClientOptions() {}

    private ClientOptions(ClientOptions other) {
        ttlMs = other.ttlMs;
        label = other.label;
        forCorrectness = other.forCorrectness;
        guarded = other.guarded;
    }

    /** Sets how long a lock outlives a dead holder, from 100 ms to 24 h. The default is 15 s. */
    public ClientOptions withTtl(Duration ttl) {
        var copy = new ClientOptions(this);
        copy.ttlMs = Native.positiveMillis(ttl);
        return copy;
    }

    /** Sets the text that {@link Client#inspect} and {@code pawl who} show. */
    public ClientOptions withLabel(String text) {
        var copy = new ClientOptions(this);
        copy.label = Native.encodeName(text);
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
