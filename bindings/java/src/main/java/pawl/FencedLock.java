package pawl;

import java.lang.ref.Reference;
import java.lang.ref.WeakReference;
import java.time.Duration;
import java.util.Arrays;
import java.util.Collections;
import java.util.HashMap;
import java.util.Map;
import java.util.Optional;
import java.util.WeakHashMap;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.Condition;
import java.util.concurrent.locks.Lock;

/**
 * A re-entrant distributed lock that a thread owns. Nested acquisitions share one token.
 *
 * <p>A nested acquisition with a fixed lease {@linkplain Held#extend extends} that lease. Both
 * acquisitions must have a fixed lease, or neither. Any other option of a nested acquisition must
 * repeat that of the outermost one. Otherwise it throws {@link IllegalArgumentException}.
 *
 * <p>After a loss, the last {@link #unlock} throws {@link LockLostException}. In a {@code finally}
 * block, that exception replaces the body's own. {@link Client#withLock} keeps both.
 *
 * <p>A lost lock need not be unlocked. The thread's next acquisition is then a new one, with a new
 * token, even if it is nested. Read the token once, before the work that depends on it. Once no
 * FencedLock of that name is reachable, the client forgets the loss, as if it had been unlocked.
 */
public final class FencedLock implements Lock {
  /** {@code lost} is an earlier hold that the thread has not unlocked, or null. */
  record Hold(Held lock, long depth, Hold lost) {}

  /**
   * A client's holds, by name. A name's entry lasts while the name is held or the application has a
   * FencedLock for it. A lost lock is not dropped sooner, because the rest of its grant protects
   * the thread while it stops, and because unlock must report the loss.
   */
  static final class Table {
    private final Map<String, Reference<Map<Thread, Hold>>> entries = new HashMap<>();

    synchronized Map<Thread, Hold> of(String name) {
      Map<Thread, Hold> holds = entries.containsKey(name) ? entries.get(name).get() : null;
      if (holds != null) return holds;

      holds = Collections.synchronizedMap(new WeakHashMap<>());
      var entry = new WeakReference<>(holds);
      entries.put(name, entry);
      Threads.CLEANER.register(holds, () -> remove(name, entry));
      return holds;
    }

    private synchronized void remove(String name, Reference<?> entry) {
      entries.remove(name, entry);
    }
  }

  private final Client client;
  private final String name;
  private final LockOptions options;
  private final Map<Thread, Hold> holds;

  FencedLock(Client client, String name, LockOptions options, Map<Thread, Hold> holds) {
    this.client = client;
    this.name = name;
    this.options = options;
    this.holds = holds;
  }

  @Override
  public void lock() {
    if (!reenter()) enter(client.acquireUninterruptibly(name, options));
  }

  @Override
  public void lockInterruptibly() throws InterruptedException {
    if (Thread.interrupted()) throw new InterruptedException();
    if (!reenter()) enter(client.acquire(name, options));
  }

  @Override
  public boolean tryLock() {
    if (reenter()) return true;

    Optional<Held> lock = client.tryAcquire(name, options);
    lock.ifPresent(this::enter);
    return lock.isPresent();
  }

  @Override
  public boolean tryLock(long time, TimeUnit unit) throws InterruptedException {
    if (Thread.interrupted()) throw new InterruptedException();
    if (reenter()) return true;

    try {
      Duration timeout = Duration.ofNanos(Math.max(0, unit.toNanos(time)));
      enter(client.acquire(name, options.withTimeout(timeout)));
      return true;
    } catch (LockBusyException busy) {
      return false;
    }
  }

  /** Undoes one acquisition by this thread, or throws {@link IllegalMonitorStateException}. */
  @Override
  public void unlock() {
    Hold hold = currentHold();
    if (hold.depth > 1) {
      holds.put(owner(), new Hold(hold.lock, hold.depth - 1, hold.lost));
      return;
    }

    holds.compute(owner(), (owner, ended) -> ended.lost);
    try {
      hold.lock.check();
    } catch (LockLostException lost) {
      // Spring Integration stops a leader only after this call, so do not wait for the log.
      hold.lock.acquisition.release(0);
      throw lost;
    }
    hold.lock.close();
  }

  /** Returns this thread's grant and token, or throws {@link IllegalMonitorStateException}. */
  public LockView held() {
    return currentHold().lock;
  }

  /** Returns whether this thread has acquired the lock and has not lost it. */
  public boolean isHeldByCurrentThread() {
    Hold hold = holds.get(owner());
    return hold != null && hold.lock.isHeld();
  }

  /** Throws {@link UnsupportedOperationException}. */
  @Override
  public Condition newCondition() {
    throw new UnsupportedOperationException("pawl locks do not support conditions");
  }

  /** Locks are equal if they have the same client and name. */
  @Override
  public boolean equals(Object other) {
    return other instanceof FencedLock lock && lock.client == client && lock.name.equals(name);
  }

  @Override
  public int hashCode() {
    return name.hashCode();
  }

  @Override
  public String toString() {
    return "FencedLock[name=" + name + "]";
  }

  private static Thread owner() {
    return Thread.currentThread();
  }

  private Hold currentHold() {
    Hold hold = holds.get(owner());
    if (hold == null) {
      throw new IllegalMonitorStateException(
          Native.about(name, "this thread has not acquired it, or has lost it"));
    }
    return hold;
  }

  private void enter(Held lock) {
    lock.acquisition.enterScope();
    lock.acquisition.lost.thenRun(() -> Reference.reachabilityFence(holds)); // see Table

    // Lost holds are merged, because the thread may never unlock them.
    Hold lost = holds.get(owner());
    if (lost != null && lost.lost != null) {
      lost = new Hold(lost.lock, lost.depth + lost.lost.depth, null);
    }
    holds.put(owner(), new Hold(lock, 1, lost));
  }

  private boolean reenter() {
    Hold hold = holds.get(owner());
    if (hold == null) return false;
    try {
      hold.lock.check();
      requireOptionsOf(hold.lock.acquisition.options);
      if (options.fixed) hold.lock.extend(Duration.ofMillis(options.ttlMs));
    } catch (LockLostException lost) {
      hold.lock.acquisition.release(0);
      return false;
    }

    holds.put(owner(), new Hold(hold.lock, hold.depth + 1, hold.lost));
    return true;
  }

  private void requireOptionsOf(LockOptions outer) {
    require("withFixedLease", options.fixed == outer.fixed);
    require("withTtl", options.fixed || options.ttlMs == 0 || options.ttlMs == outer.ttlMs);
    require("withMaxHold", options.maxHoldMs == 0 || options.maxHoldMs == outer.maxHoldMs);
    require("withLabel", options.label == null || Arrays.equals(options.label, outer.label));
    require("withTicket", options.ticket == null || Arrays.equals(options.ticket, outer.ticket));
    require("withSeal", outer.stores.containsAll(options.stores));
  }

  private void require(String option, boolean isInEffect) {
    if (isInEffect) return;
    throw new IllegalArgumentException(
        Native.about(
            name,
            "this thread holds it, and a nested "
                + "acquisition cannot change "
                + option
                + "; give both the same option"));
  }
}
