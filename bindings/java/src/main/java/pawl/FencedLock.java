package pawl;

import java.time.Duration;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.Condition;
import java.util.concurrent.locks.Lock;

/**
 * A re-entrant distributed lock that a thread owns. Nested acquisitions share one token.
 * Only the outermost one seals, so a nested one is refused if it names another {@link Store}.
 *
 * <p>After a loss, the last {@link #unlock} throws {@link LockLostException}. In a {@code finally}
 * block, that exception replaces the body's own. {@link Client#withLock} keeps both.
 *
 * <p>A lost lock need not be unlocked. The thread's next acquisition is then a new one, with a new
 * token, even if it is nested. Read the token once, before the work that depends on it.
 */
public final class FencedLock implements Lock {
    record Owner(String name, Thread thread) {}

    /** {@code lost} is an earlier hold that the thread has not unlocked, or null. */
    record Hold(Held lock, long depth, Hold lost) {}

    private final Client client;
    private final String name;
    private final LockOptions options;
    private final Map<Owner, Hold> holds;

    FencedLock(Client client, String name, LockOptions options, Map<Owner, Hold> holds) {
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

    private Owner owner() {
        return new Owner(name, Thread.currentThread());
    }

    private Hold currentHold() {
        Hold hold = holds.get(owner());
        if (hold == null) {
            throw new IllegalMonitorStateException("this thread does not hold the lock " + name);
        }
        return hold;
    }

    private void enter(Held lock) {
        lock.acquisition.enterScope();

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
        if (!hold.lock.isHeld()) {
            hold.lock.acquisition.release(0);
            return false;
        }
        if (!hold.lock.acquisition.options.stores.containsAll(options.stores)) {
            throw new IllegalArgumentException(Native.about(name, "this thread holds it, but has "
                    + "not sealed this store; pass the same Store to the outermost acquisition"));
        }

        holds.put(owner(), new Hold(hold.lock, hold.depth + 1, hold.lost));
        return true;
    }
}
