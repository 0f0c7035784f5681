package pawl;

import static org.junit.jupiter.api.Assertions.*;
import static pawl.Services.*;

import java.time.Duration;
import net.javacrumbs.shedlock.core.ClockProvider;
import net.javacrumbs.shedlock.core.DefaultLockingTaskExecutor;
import net.javacrumbs.shedlock.core.LockConfiguration;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.MethodSource;
import org.junit.jupiter.params.provider.ValueSource;
import pawl.shedlock.PawlLockProvider;

@Timeout(120)
class ShedLockTest {
    private final String name = uniqueName();

    private LockConfiguration limits(Duration atMost, Duration atLeast) {
        return new LockConfiguration(ClockProvider.now(), name, atMost, atLeast);
    }

    @ParameterizedTest
    @MethodSource("pawl.Services#all")
    void skipsATaskThatIsRunningOrRanRecently(String service) throws Throwable {
        try (var client = open(service)) {
            var provider = new PawlLockProvider(client);
            var nested = new DefaultLockingTaskExecutor(provider).executeWithLock(
                    () -> provider.lock(limits(LONG, LONG)).isPresent(), limits(LONG, LONG));

            assertEquals(false, nested.getResult());
            assertTrue(provider.lock(limits(LONG, LONG)).isEmpty());
        }
    }

    @ParameterizedTest
    @ValueSource(strings = {"file", "redis"})
    void lockEndsAfterEachLimit(String service) throws Exception {
        try (var client = open(service)) {
            var provider = new PawlLockProvider(client);
            provider.lock(limits(LONG, Duration.ZERO)).orElseThrow().unlock();
            provider.lock(limits(LONG, Duration.ofMillis(200))).orElseThrow().unlock();
            client.acquire(name).close();

            var overdue = provider.lock(limits(Duration.ofSeconds(3), Duration.ZERO)).orElseThrow();
            try (Held next = client.acquire(name)) {
                overdue.unlock();
                next.verify();
            }
        }
    }

    @ParameterizedTest
    @ValueSource(strings = {"redis", "redlock", "etcd"})
    void extendedMinimumOutlivesTheClient(String service) {
        try (var client = open(service)) {
            var lock = new PawlLockProvider(client).lock(limits(LONG, Duration.ZERO)).orElseThrow();
            lock.extend(LONG, LONG).orElseThrow().unlock();
        }
        try (var client = open(service)) {
            assertTrue(client.tryAcquire(name).isEmpty());
        }
    }
}
