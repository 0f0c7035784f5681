package pawl;

import java.lang.ref.Cleaner;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.Executor;
import java.util.concurrent.Executors;
import java.util.concurrent.locks.LockSupport;
import java.util.function.Supplier;

/** Where callbacks run, and how threads wait. */
final class Threads {
    static final Cleaner CLEANER = Cleaner.create();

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

    /** Makes a native call that can block. For a virtual thread, a platform thread makes it. */
    static <T> T block(Supplier<T> call) {
        if (!isVirtual()) return call.get();
        return awaitUninterruptibly(CompletableFuture.supplyAsync(call, CALLBACKS));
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
