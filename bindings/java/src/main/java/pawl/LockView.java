package pawl;

import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletionStage;

/** An acquired lock, slot or set of names, without the methods that release it. */
public sealed class LockView implements Grant permits Held {
  final Acquisition acquisition;
  final Handle handle;

  private final String[] names;
  private final int slot;
  private final long[] tokens;

  LockView(Acquisition acquisition) {
    this.acquisition = acquisition;
    handle = acquisition.handle;
    slot = handle.call(Native::slot);
    names = new String[acquisition.names.size()];
    tokens = new long[names.length];
    handle.run(
        lock -> {
          for (int i = 0; i < tokens.length; i++) {
            names[i] = Native.name(lock, i);
            tokens[i] = Native.token(lock, i);
          }
        });
  }

  /**
   * Returns the name of the lock, of the slot (such as "api#2"), or the first of a set. A path is
   * absolute, with symbolic links resolved.
   */
  @Override
  public String name() {
    return names[0];
  }

  @Override
  public long token() {
    return tokens[0];
  }

  @Override
  public String backend() {
    return acquisition.client.backend;
  }

  /** Returns the grant for one name of a set. */
  public Grant grant(String member) {
    int index = acquisition.names.indexOf(member);
    if (index < 0) index = List.of(names).indexOf(member);
    if (index < 0)
      throw new IllegalArgumentException(Native.about(member, "it is not part of this lock"));
    return new Claim(names[index], tokens[index], backend(), acquisition.options.shared, 0);
  }

  /** Returns the slot of a semaphore, starting at 1, or 0 for a plain lock. */
  public int slot() {
    return slot;
  }

  /** Returns false once the lock is released or lost. Does no I/O. */
  public boolean isHeld() {
    return handle.callNullable(lock -> lock != 0 && Native.isHeld(lock));
  }

  /** Throws {@link LockLostException} unless the lock {@linkplain #isHeld is held}. */
  public void check() {
    if (!isHeld()) handle.run(Native::explain);
  }

  /** Like {@link #check}, but asks the service. Waits up to 5 seconds for the reply. */
  public void verify() {
    handle.runBlocking(Native::verify);
  }

  /** Returns the rest of the lease, or Long.MAX_VALUE milliseconds if there is no deadline. */
  public Duration remaining() {
    return Duration.ofMillis(handle.callNullable(it -> it == 0 ? 0 : Native.remaining(it)));
  }

  /** Completes with the reason if the lock is lost. A normal release does not complete it. */
  public CompletionStage<LockLostException> lost() {
    return acquisition.lost.thenApplyAsync(loss -> acquisition.notHeld(), Threads.CALLBACKS);
  }

  @Override
  public String toString() {
    return "Held[name=" + name() + ", token=" + token() + "]";
  }
}
