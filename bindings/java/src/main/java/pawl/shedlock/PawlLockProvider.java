package pawl.shedlock;

import java.lang.System.Logger.Level;
import java.time.Duration;
import java.time.Instant;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import net.javacrumbs.shedlock.core.AbstractSimpleLock;
import net.javacrumbs.shedlock.core.ClockProvider;
import net.javacrumbs.shedlock.core.ExtensibleLockProvider;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.SimpleLock;
import pawl.Client;
import pawl.Held;
import pawl.LockLostException;
import pawl.LockOptions;

/**
 * A ShedLock provider. Task names are ordinary pawl lock names.
 *
 * <p>On Redis, Redlock and etcd, lockAtMostFor is a fixed lease of 100 ms to 24 h, and the service
 * enforces lockAtLeastFor after the task ends. An extension never shortens the lease.
 *
 * <p>PostgreSQL and file: locks cannot outlive their client. There, both limits apply only while
 * the client is open, and extending a lock throws {@link UnsupportedOperationException}.
 */
public final class PawlLockProvider implements ExtensibleLockProvider {
    private final Client client;
    private final boolean usesLease;

    /** Creates a provider. The caller still has to close the client. */
    public PawlLockProvider(Client client) {
        this.client = client;
        usesLease = client.usesLease();
    }

    @Override
    public Optional<SimpleLock> lock(LockConfiguration configuration) {
        Duration limit = configuration.getLockAtMostFor();
        LockOptions options = usesLease
                ? new LockOptions().withFixedLease(limit)
                : new LockOptions().withMaxHold(limit);
        return client.tryAcquire(configuration.getName(), options)
                .map(lock -> new TaskLock(lock, configuration));
    }

    private final class TaskLock extends AbstractSimpleLock {
        private final Held lock;

        TaskLock(Held lock, LockConfiguration configuration) {
            super(configuration);
            this.lock = lock;
        }

        @Override
        protected void doUnlock() {
            Instant earliest = lockConfiguration.getLockAtLeastUntil();
            long delayMs = Duration.between(ClockProvider.now(), earliest).toMillis();
            if (delayMs > 0 && !usesLease) {
                CompletableFuture.delayedExecutor(delayMs, TimeUnit.MILLISECONDS, Runnable::run)
                        .execute(lock::closeAsync);
                return;
            }

            try (lock) {
                if (delayMs > 0) lock.releaseAfter(Duration.ofMillis(delayMs));
            } catch (LockLostException lost) {
                // ShedLock does not treat a task that outlasts its lock as failed.
                System.getLogger("pawl").log(Level.WARNING, lost.getMessage());
            }
        }

        @Override
        protected Optional<SimpleLock> doExtend(LockConfiguration extended) {
            if (!usesLease) {
                throw new UnsupportedOperationException(
                        "only Redis, Redlock and etcd can extend a lock; raise lockAtMostFor");
            }

            try {
                lock.extend(extended.getLockAtMostFor());
                return Optional.of(new TaskLock(lock, extended));
            } catch (LockLostException lost) {
                lock.closeAsync();
                return Optional.empty();
            }
        }
    }
}
