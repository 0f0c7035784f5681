package pawl;

import java.time.Duration;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.Condition;
import java.util.concurrent.locks.Lock;

/**
 * A re-entrant distributed lock that a thread owns. Nested acquisitions share one token.
 *
 * <p>After a loss, a nested acquisition and the last {@link #unlock} throw {@link
 * LockLostException}. The thread can acquire the lock again after that last call.
 *
 * <p>A timed {@code tryLock} throws {@link UnreachableException} if no reply arrives in time, so
 * allow enough time to connect.
 */
public final class FencedLock implements Lock {
    record Owner(String name, Thread thread) {}

    record Hold(Held lock, long depth) {}

    private final Client client;
    private final String name;
    private final Map<Owner, Hold> holds;

    FencedLock(Client client, String name, Map<Owner, Hold> holds) {
        this.client = client;
        this.name = name;
        this.holds = holds;
    }

    @Override
    public void lock() {
        if (!reenter()) enter(client.acquireUninterruptibly(name, Client.WAIT));
    }

    @Override
    public void lockInterruptibly() throws InterruptedException {
        if (Thread.interrupted()) throw new InterruptedException();
        if (!reenter()) enter(client.acquire(name));
    }

    @Override
    public boolean tryLock() {
        if (reenter()) return true;

        Optional<Held> lock = client.tryAcquire(name);
        lock.ifPresent(this::enter);
        return lock.isPresent();
    }

    @Override
    public boolean tryLock(long time, TimeUnit unit) throws InterruptedException {
        if (Thread.interrupted()) throw new InterruptedException();
        if (reenter()) return true;

        try {
            enter(client.acquire(name, Duration.ofNanos(Math.max(0, unit.toNanos(time)))));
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
            holds.put(owner(), new Hold(hold.lock, hold.depth - 1));
        } else {
            holds.remove(owner());
            hold.lock.close();
        }
    }

    /** Returns this thread's grant and token, or throws {@link IllegalMonitorStateException}. */
    public Held held() {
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
        holds.put(owner(), new Hold(lock, 1));
    }

    private boolean reenter() {
        Hold hold = holds.get(owner());
        if (hold == null) return false;

        hold.lock.check();
        holds.put(owner(), new Hold(hold.lock, hold.depth + 1));
        return true;
    }
}
