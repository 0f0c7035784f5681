package pawl.shedlock;

import java.lang.System.Logger.Level;
import java.lang.ref.Reference;
import java.time.Duration;
import java.time.Instant;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.WeakHashMap;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.locks.LockSupport;
import java.util.function.Function;
import net.javacrumbs.shedlock.core.ClockProvider;
import net.javacrumbs.shedlock.core.ExtensibleLockProvider;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.SimpleLock;
import pawl.Client;
import pawl.Held;
import pawl.LockLostException;
import pawl.LockOptions;
import pawl.LockView;
import pawl.Store;
import pawl.UnreachableException;

/**
 * A ShedLock provider for every backend. Task names are ordinary pawl lock names.
 *
 * <p>lockAtMostFor is a {@linkplain LockOptions#withFixedLease fixed lease}, and lockAtLeastFor
 * uses {@link Held#releaseAfter}. An extension never shortens the lease. Services round short
 * leases up, so the client enforces those below 100 ms. Such a lease cannot be extended. During an
 * outage, an extension is retried for up to a minute.
 */
public final class PawlLockProvider implements ExtensibleLockProvider {
  private static final System.Logger LOG = System.getLogger("pawl");
  private static final Duration SHORT = Duration.ofMillis(100);
  private static final Duration RETRY_LIMIT = Duration.ofMinutes(1);
  private static final AtomicLong LAST_TASK = new AtomicLong();

  /**
   * The locks of each thread's tasks, numbered in order. Any thread may unlock one. The keys are
   * weak, because a caller may drop its SimpleLock and let the lease expire.
   */
  private static final ThreadLocal<Map<Held, Long>> TASKS =
      ThreadLocal.withInitial(() -> Collections.synchronizedMap(new WeakHashMap<>()));

  private final Client client;
  private final Function<String, List<Store>> storesOfTask;

  /** Creates a provider for tasks without fences. The caller still has to close the client. */
  public PawlLockProvider(Client client) {
    this(client, task -> List.of());
  }

  /**
   * Creates a provider that {@linkplain LockOptions#withSeal seals} the stores for a task's name
   * before the task runs. A failed seal throws, and releases the lock despite lockAtLeastFor.
   */
  public PawlLockProvider(Client client, Function<String, List<Store>> storesOfTask) {
    this.client = client;
    this.storesOfTask = storesOfTask;
  }

  /**
   * Returns the lock of the task that this thread is running, to fence its writes or to notice a
   * loss. Pass the result to any other threads that work for the task.
   *
   * @throws IllegalStateException if this thread is not running a task
   */
  public static LockView currentLock() {
    Map<Held, Long> tasks = TASKS.get();
    Held lock;
    synchronized (tasks) {
      var innermost = tasks.entrySet().stream().max(Map.Entry.comparingByValue());
      lock = innermost.map(Map.Entry::getKey).orElse(null);
    }
    if (lock == null) {
      throw new IllegalStateException(
          "this thread is not running a task of ShedLock;"
              + " check @EnableSchedulerLock, and call the method through its Spring bean");
    }
    return lock;
  }

  @Override
  public Optional<SimpleLock> lock(LockConfiguration limits) {
    Store[] stores = storesOfTask.apply(limits.getName()).toArray(Store[]::new);
    var options = new LockOptions().withFixedLease(lease(limits)).withSeal(stores);
    boolean extensible = lease(limits).compareTo(SHORT) >= 0;
    if (!extensible) options = options.withMaxHold(lease(limits));

    return client
        .tryAcquire(limits.getName(), options)
        .map(
            lock -> {
              TASKS.get().put(lock, LAST_TASK.incrementAndGet());
              lock.lost()
                  .thenRun(() -> Reference.reachabilityFence(lock)); // stays while it is held
              return new TaskLock(lock, limits, extensible, TASKS.get());
            });
  }

  private static Duration lease(LockConfiguration limits) {
    Duration limit = limits.getLockAtMostFor();
    return limit.isZero() ? Duration.ofMillis(1) : limit;
  }

  /**
   * ShedLock's AbstractSimpleLock refuses to unlock after a failed extension. That would hide the
   * task's own result, and leave the lock in TASKS.
   */
  private static final class TaskLock implements SimpleLock {
    private final Held lock;
    private final LockConfiguration limits;
    private final boolean extensible;
    private final Map<Held, Long> tasks;
    private volatile boolean valid = true;

    TaskLock(Held lock, LockConfiguration limits, boolean extensible, Map<Held, Long> tasks) {
      this.lock = lock;
      this.limits = limits;
      this.extensible = extensible;
      this.tasks = tasks;
    }

    @Override
    public void unlock() {
      checkValid();
      valid = false;
      tasks.remove(lock);
      release(Duration.between(ClockProvider.now(), limits.getLockAtLeastUntil()));
    }

    @Override
    public Optional<SimpleLock> extend(Duration atMost, Duration atLeast) {
      checkValid();
      Instant now = ClockProvider.now();
      var extended = new LockConfiguration(now, limits.getName(), atMost, atLeast);
      try {
        lock.check();
        if (!extensible) return Optional.empty();
        extendWithRetries(lease(extended));
      } catch (LockLostException lost) {
        release(Duration.ZERO);
        return Optional.empty();
      } catch (RuntimeException error) {
        // KeepAliveLockProvider's executor would discard the exception.
        LOG.log(Level.WARNING, error.getMessage() + "; the lease was not extended");
        throw error;
      }
      valid = false;
      return Optional.of(new TaskLock(lock, extended, true, tasks));
    }

    /** KeepAliveLockProvider gives up after one failure, even if half the lease remains. */
    private void extendWithRetries(Duration lease) {
      long start = System.nanoTime();
      for (boolean first = true; ; first = false) {
        try {
          lock.extend(lease);
          return;
        } catch (UnreachableException outage) {
          boolean late = System.nanoTime() - start > RETRY_LIMIT.toNanos();
          if (late || Thread.currentThread().isInterrupted()) throw outage;
          if (first) LOG.log(Level.WARNING, outage.getMessage() + "; retrying");
          LockSupport.parkNanos(SHORT.toNanos());
        }
      }
    }

    private void release(Duration delay) {
      try (lock) {
        if (delay.toMillis() > 0) lock.releaseAfter(delay);
      } catch (LockLostException lost) {
        // The loss has been logged. ShedLock does not treat the task as failed.
      }
    }

    private void checkValid() {
      if (!valid) {
        throw new IllegalStateException(
            "lock \"" + limits.getName() + "\": it has been unlocked or extended");
      }
    }
  }
}
