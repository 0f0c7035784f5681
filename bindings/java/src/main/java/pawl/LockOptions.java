package pawl;

import java.time.Duration;
import java.util.List;
import java.util.stream.Stream;

/** Settings of one acquisition. Immutable: each method returns a changed copy. */
public final class LockOptions extends Options<LockOptions> {
  long timeoutMs = Native.FOREVER;
  long ttlMs;
  long maxHoldMs;
  boolean shared;
  int slots;
  boolean fixed;
  byte[] label;
  byte[] ticket;
  List<Store> stores = List.of();

  /** Creates the default options. */
  public LockOptions() {}

  /** Limits the wait for a busy lock. Zero tries once. The default is no limit. */
  public LockOptions withTimeout(Duration timeout) {
    return with(copy -> copy.timeoutMs = Native.millis(timeout));
  }

  /**
   * Adds stores that the acquisition {@linkplain Store#seal seals} in the calling thread, before
   * your code runs. Of two grants with one token, only one passes, so name each database once.
   * Shared locks and the asynchronous methods refuse this option.
   *
   * <p>A seal waits for the open transactions of earlier holders, and the lock's timeout does not
   * limit that wait. If it fails, the acquisition releases the lock. It then throws the refusal, a
   * {@link SealException} for a driver's error, or {@link LockLostException} after a loss.
   */
  public LockOptions withSeal(Store... added) {
    List<Store> all = Stream.concat(stores.stream(), List.of(added).stream()).distinct().toList();
    return with(copy -> copy.stores = all);
  }

  /** Overrides {@link ClientOptions#withTtl}. PostgreSQL without lease=on refuses that. */
  public LockOptions withTtl(Duration ttl) {
    return with(copy -> copy.ttlMs = Native.positiveMillis(ttl));
  }

  /** Reports the lock lost and releases it after this time, in case its holder hangs. */
  public LockOptions withMaxHold(Duration limit) {
    return with(copy -> copy.maxHoldMs = Native.positiveMillis(limit));
  }

  /** Lets other shared holders hold the lock at the same time. */
  public LockOptions withSharedMode() {
    return with(copy -> copy.shared = true);
  }

  /** Makes the name a semaphore for 1 to 1024 holders. A token fences only its own slot. */
  public LockOptions withSlots(int count) {
    if (count < 1) throw new IllegalArgumentException("a semaphore needs at least one slot");
    return with(copy -> copy.slots = count);
  }

  /**
   * Selects a lease of up to 366 days that is not renewed. On file: and PostgreSQL without
   * lease=on, it ends with the client. Elsewhere it lasts at least 100 ms and outlives the client.
   */
  public LockOptions withFixedLease(Duration ttl) {
    return withTtl(ttl).with(copy -> copy.fixed = true);
  }

  /** Overrides the client's label. */
  public LockOptions withLabel(String text) {
    return with(copy -> copy.label = Native.encodeName(text));
  }

  /**
   * Adopts the lock that {@link Held#detach} has reserved, at once and with a higher token. A
   * ticket works once, and then causes an {@link InvalidTicketException}.
   */
  public LockOptions withTicket(String text) {
    return with(copy -> copy.ticket = Native.encodeName(text));
  }

  void requireExclusive(String method) {
    if (shared || slots > 1) {
      throw new IllegalArgumentException(method + " cannot use shared mode or slots");
    }
  }
}
