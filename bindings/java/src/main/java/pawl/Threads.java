package pawl;

import java.lang.ref.Cleaner;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.Executor;
import java.util.concurrent.Executors;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;
import java.util.function.Supplier;

/** Where callbacks run, and how threads wait. */
final class Threads {
  static final Cleaner CLEANER = Cleaner.create();

  /** How long a request normally waits for a thread. It equals libpawl's request timeout. */
  static final long QUEUE_MS = 5000;

  /** Grows on demand, so that a callback that blocks cannot delay the report of a loss. */
  static final Executor CALLBACKS = Threads::execute;

  private static final Executor POOL =
      Executors.newCachedThreadPool(task -> daemon("pawl-callback", task));
  private static final long BUDGET_MS = 20;
  private static final long RETRY_NS = 100_000_000;

  private Threads() {}

  static Thread daemon(String name, Runnable task) {
    var thread = new Thread(null, task, name, 0, false);
    thread.setDaemon(true);
    return thread;
  }

  /**
   * Returns how long this thread may wait in C. That saves two thread switches, but delays an
   * interrupt and would pin a virtual thread.
   */
  static long budgetMs() {
    return isVirtual() ? 0 : BUDGET_MS;
  }

  /**
   * Makes native calls that can block. For a virtual thread, a platform thread makes the call. The
   * number of those threads is limited, so a call must never wait long for Java code.
   */
  static final class Blocking {
    /** For calls that belong to no client. A client's outage must not delay them. */
    static final Blocking SHARED = new Blocking();

    private static final int LIMIT = 64;

    private final Semaphore threads = new Semaphore(LIMIT, true);

    /** Waits up to queueMs for a thread. Ignores interrupts, as the native call does. */
    <T> T call(long queueMs, Supplier<T> call) {
      if (!isVirtual()) return call.get();

      acquire(TimeUnit.MILLISECONDS.toNanos(queueMs));
      try {
        return awaitUninterruptibly(CompletableFuture.supplyAsync(call, CALLBACKS));
      } finally {
        threads.release();
      }
    }

    /** Like {@link #call} without a time limit or a result. */
    void run(Runnable task) {
      call(
          Native.FOREVER,
          () -> {
            task.run();
            return null;
          });
    }

    private void acquire(long limitNs) {
      boolean interrupted = false;
      try {
        for (long start = System.nanoTime(); ; interrupted = true) {
          try {
            long remainingNs = limitNs - (System.nanoTime() - start);
            if (threads.tryAcquire(remainingNs, TimeUnit.NANOSECONDS)) return;
            throw new UnreachableException(
                "the request was not sent, because "
                    + LIMIT
                    + " earlier ones are still waiting for a reply; check the service");
          } catch (InterruptedException deferred) {
            // The finally block restores it.
          }
        }
      } finally {
        if (interrupted) Thread.currentThread().interrupt();
      }
    }
  }

  static <T> T awaitUninterruptibly(CompletableFuture<T> future) {
    try {
      return future.join();
    } catch (CompletionException error) {
      if (error.getCause() instanceof Error fatal) throw fatal;
      throw (RuntimeException) error.getCause().fillInStackTrace();
    }
  }

  /** Java 17 lacks Thread.isVirtual. */
  private static boolean isVirtual() {
    return Thread.currentThread().getClass().getName().equals("java.lang.VirtualThread");
  }

  /** Waits for memory or a thread, because a CompletableFuture would drop the callback. */
  private static void execute(Runnable task) {
    while (true) {
      try {
        POOL.execute(task);
        return;
      } catch (OutOfMemoryError full) {
        LockSupport.parkNanos(RETRY_NS);
      }
    }
  }
}
