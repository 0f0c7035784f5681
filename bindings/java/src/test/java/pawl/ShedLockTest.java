package pawl;

import static org.junit.jupiter.api.Assertions.*;
import static pawl.Services.*;

import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import net.javacrumbs.shedlock.core.ClockProvider;
import net.javacrumbs.shedlock.core.DefaultLockingTaskExecutor;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.LockExtender;
import net.javacrumbs.shedlock.core.SimpleLock;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.MethodSource;
import org.junit.jupiter.params.provider.ValueSource;
import pawl.shedlock.PawlLockProvider;

/** Each test gets a new thread, because a task that never unlocks stays that thread's task. */
@Timeout(value = 120, threadMode = Timeout.ThreadMode.SEPARATE_THREAD)
class ShedLockTest {
  private final String name = uniqueName();

  private LockConfiguration limits(Duration atMost, Duration atLeast) {
    return new LockConfiguration(ClockProvider.now(), name, atMost, atLeast);
  }

  /** A grant that expires during a stall must be refused. Only then does the lease grow. */
  private SimpleLock lockBriefly(Client client, Duration lease) throws InterruptedException {
    long start = System.nanoTime();
    try {
      return new PawlLockProvider(client).lock(limits(lease, Duration.ZERO)).orElseThrow();
    } catch (UnreachableException late) {
      if (System.nanoTime() - start < lease.toNanos() / 2) throw late;
      client.acquire(name).close();
      return lockBriefly(client, lease.multipliedBy(2));
    }
  }

  @ParameterizedTest
  @MethodSource("pawl.Services#all")
  void skipsATaskThatIsRunningOrRanRecently(String service) throws Throwable {
    try (var client = open(service)) {
      var provider = new PawlLockProvider(client);
      var nested =
          new DefaultLockingTaskExecutor(provider)
              .executeWithLock(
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

      var overdue = lockBriefly(client, Duration.ofSeconds(1));
      try (Held next = client.acquire(name)) {
        overdue.unlock();
        next.verify();
      }
    }
  }

  @ParameterizedTest
  @MethodSource("pawl.Services#all")
  void extendsALockByDays(String service) {
    try (var client = open(service)) {
      var lock = new PawlLockProvider(client).lock(limits(Duration.ofDays(2), Duration.ZERO));
      var extended = lock.orElseThrow().extend(Duration.ofDays(8), Duration.ZERO);
      assertEquals(7, PawlLockProvider.currentLock().remaining().minusHours(1).toDays());
      extended.orElseThrow().unlock();
    }
  }

  @ParameterizedTest
  @ValueSource(strings = {"redis", "redlock", "mysql", "etcd"})
  void runningTaskAndExtendedMinimumOutliveTheClient(String service) {
    String finished = name + "-finished";
    try (var client = open(service)) {
      var provider = new PawlLockProvider(client);
      var brief = new LockConfiguration(ClockProvider.now(), finished, LONG, Duration.ZERO);
      var original = provider.lock(brief).orElseThrow();
      var extended = original.extend(LONG, LONG).orElseThrow();
      extended.unlock();

      var running = provider.lock(limits(LONG, Duration.ZERO)).orElseThrow();
      client.close();
      running.unlock();
    }
    try (var client = open(service)) {
      assertTrue(client.tryAcquire(finished).isEmpty());
      assertTrue(client.tryAcquire(name).isEmpty());
    }
  }

  @Test
  void extensionOutlastsAnOutage() throws Exception {
    try (var client = open(privateService());
        var log = new Log(name)) {
      var lock = new PawlLockProvider(client).lock(limits(LONG, Duration.ZERO)).orElseThrow();
      Testing.setReachable(client, false);
      var extended = CompletableFuture.supplyAsync(() -> lock.extend(LONG, Duration.ZERO));
      waitUntil(() -> log.count("WARNING") > 0);
      Testing.setReachable(client, true);
      extended.get().orElseThrow().unlock();
    }
  }

  @Test
  void taskFencesItsWritesWithItsLock(@TempDir Path directory) {
    needsPosix("directory fences");
    try (var client = open("mem")) {
      Store store = Store.of(directory);
      Path file = directory.resolve("file");
      Runnable task =
          () -> {
            LockView lock = PawlLockProvider.currentLock();
            Fences.replace(lock, new byte[1], file);
            Testing.lose(client, name);
            client.tryAcquire(name, sealing(store)).orElseThrow().close();

            assertThrows(
                LockExtender.LockCanNotBeExtendedException.class,
                () -> LockExtender.extendActiveLock(LONG, Duration.ZERO));
            Fences.replace(PawlLockProvider.currentLock(), new byte[2], file);
          };

      var provider = new PawlLockProvider(client, taskName -> List.of(store));
      var executor = new DefaultLockingTaskExecutor(provider);
      assertThrows(
          StaleTokenException.class, () -> executor.executeWithLock(task, limits(LONG, LONG)));
      assertThrows(IllegalStateException.class, PawlLockProvider::currentLock);
    }
  }
}
