package pawl;

import java.time.Duration;
import java.util.Objects;
import java.util.function.Consumer;
import java.util.function.Supplier;

/** Settings of a client. Immutable: each method returns a changed copy. */
public final class ClientOptions extends Options<ClientOptions> {
  long ttlMs;
  long marginMs;
  int maxPending;
  byte[] label;
  boolean forCorrectness;
  boolean fenced;
  Supplier<String> password;
  Consumer<LockEvent> listener;

  /** Creates the default options. */
  public ClientOptions() {}

  /** Sets how long a lock outlives a dead holder, from 100 ms to 24 h. The default is 15 s. */
  public ClientOptions withTtl(Duration ttl) {
    return with(copy -> copy.ttlMs = Native.positiveMillis(ttl));
  }

  /** Sets how long before the end of its lease a lock counts as lost, at most half the TTL. */
  public ClientOptions withMargin(Duration margin) {
    return with(copy -> copy.marginMs = Native.positiveMillis(margin));
  }

  /** Limits the acquisitions in progress, including waiting ones. The default is 131072. */
  public ClientOptions withMaxPending(int count) {
    if (count < 1) throw new IllegalArgumentException("maxPending must be at least 1");
    return with(copy -> copy.maxPending = count);
  }

  /** Sets the text that {@link Client#inspect} and {@code pawl who} show. */
  public ClientOptions withLabel(String text) {
    return with(copy -> copy.label = Native.encodeName(text));
  }

  /**
   * Supplies a password that can change, in place of the URL's. The supplier is called when the
   * client is created, and then in a background thread every minute and after a denial. The denied
   * request is repeated. If a later call throws, the last result is kept.
   */
  public ClientOptions withPassword(Supplier<String> supplier) {
    return with(copy -> copy.password = Objects.requireNonNull(supplier));
  }

  /**
   * Passes each event to a listener as well as to the logger "pawl". The calls run one at a time in
   * a background thread, and may block. An exception is logged.
   */
  public ClientOptions withListener(Consumer<LockEvent> listener) {
    return with(copy -> copy.listener = Objects.requireNonNull(listener));
  }

  /** Refuses backends that can reassign the lock of a paused holder. */
  public ClientOptions forCorrectness() {
    return with(copy -> copy.forCorrectness = true);
  }

  /** States that a fence checks the tokens, so {@link #forCorrectness} accepts leases. */
  public ClientOptions fenced() {
    return with(copy -> copy.fenced = true);
  }
}
