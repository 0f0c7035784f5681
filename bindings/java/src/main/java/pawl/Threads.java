package pawl;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Executor;
import java.util.concurrent.Executors;

/** Where callbacks run, and how threads wait. */
final class Threads {
    /** Grows on demand, so that a callback that blocks cannot delay the report of a loss. */
    static final Executor CALLBACKS =
            Executors.newCachedThreadPool(task -> daemon("pawl-callback", task));

    private static final long BUDGET_MS = 20;

    private Threads() {}

    static Thread daemon(String name, Runnable task) {
        var thread = new Thread(null, task, name, 0, false);
        thread.setDaemon(true);
        return thread;
    }

    /**
     * Returns how long this thread may wait in C. That saves two thread switches, but delays an
     * interrupt and would pin a virtual thread. Java 17 lacks Thread.isVirtual.
     */
    static long budgetMs() {
        String type = Thread.currentThread().getClass().getName();
        return type.equals("java.lang.VirtualThread") ? 0 : BUDGET_MS;
    }

    static void await(CompletableFuture<?> future) throws InterruptedException {
        try {
            future.get();
        } catch (ExecutionException error) {
            throw withCallerStack(error.getCause());
        }
    }

    static void awaitUninterruptibly(CompletableFuture<?> future) {
        try {
            future.join();
        } catch (CompletionException error) {
            throw withCallerStack(error.getCause());
        }
    }

    private static RuntimeException withCallerStack(Throwable error) {
        return (RuntimeException) error.fillInStackTrace();
    }
}
