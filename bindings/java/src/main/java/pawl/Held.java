package pawl;

import java.time.Duration;
import java.util.concurrent.CompletableFuture;

/**
 * An acquired lock, slot or set of names. Any thread may close it. The garbage collector never
 * releases it, but logs a warning if it was not closed.
 */
public final class Held extends LockView implements AutoCloseable {
  private volatile Thread closedBy;

  Held(Acquisition acquisition) {
    super(acquisition);
  }

  /**
   * Makes a {@linkplain LockOptions#withFixedLease fixed lease} last at least ttl from now.
   *
   * @throws LockLostException if the lease has already ended
   */
  public void extend(Duration ttl) {
    handle.runBlocking(lock -> Native.extend(lock, Native.millis(ttl)));
  }

  /**
   * Gives up a fixed lease, but keeps it unavailable for the delay. Except on file: and PostgreSQL
   * without lease=on, the delay outlives the client. This closes the lock, even if it throws.
   *
   * @throws LockLostException if the lease has already ended
   * @throws IllegalArgumentException if the delay is refused; the lock is released without one
   */
  public void releaseAfter(Duration delay) {
    try {
      // If this call gave up before it had started, close() would free the lock too early.
      handle.callBlocking(
          Native.FOREVER,
          Handle.withoutResult(lock -> Native.releaseAfter(lock, Native.millis(delay))));
    } catch (UnreachableException | DeniedException unconfirmed) {
      // close() has the same result, and logs it.
    } finally {
      close();
    }
  }

  /**
   * Ends this hold, keeps the lock reserved for ttl, and returns a ticket for one caller in any
   * process. See {@link LockOptions#withTicket}. This closes the lock, unless it is refused.
   *
   * @throws UnsupportedOperationException on file:, Redlock and PostgreSQL without lease=on, and
   *     for a shared lock, a set or a slot; the lock is still held, as after an
   *     IllegalArgumentException
   * @throws LockLostException if the lock was lost before
   * @throws UnreachableException if there is no ticket, and the lock is released
   */
  public String detach(Duration ttl) {
    try {
      return handle.callBlocking(Native.FOREVER, lock -> Native.detach(lock, Native.millis(ttl)));
    } finally {
      if (!isHeld()) close();
    }
  }

  /**
   * Releases the lock, even in an interrupted thread, and waits up to 5 seconds for the reply. If
   * another thread or {@link #closeAsync} has started the release, this reports its result.
   * Repeating the call in the same thread does nothing. A release that the service does not confirm
   * is only logged, and the lock then expires within its TTL.
   *
   * @throws LockLostException if the lock was lost before the release
   */
  @Override
  public void close() {
    if (closedBy == Thread.currentThread()) return;

    closedBy = Thread.currentThread();
    Threads.awaitUninterruptibly(acquisition.release(Threads.budgetMs()));
  }

  /** Like {@link #close}, but does not block. Every call reports the same result. */
  public CompletableFuture<Void> closeAsync() {
    return acquisition.release(0).whenCompleteAsync((ignored, error) -> {}, Threads.CALLBACKS);
  }
}
