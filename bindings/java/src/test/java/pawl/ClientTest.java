package pawl;

import static org.junit.jupiter.api.Assertions.*;
import static pawl.Services.*;

import java.net.URI;
import java.time.Duration;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Consumer;
import java.util.stream.IntStream;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import redis.clients.jedis.Jedis;

@Timeout(120)
class ClientTest {
  private final String name = uniqueName();
  private final Client client = open("redis");
  private final ExecutorService threads = Executors.newCachedThreadPool();
  private int counter;

  @AfterEach
  void close() {
    client.close();
    threads.shutdownNow();
  }

  private void waitForEntries(int count) throws InterruptedException {
    waitUntil(() -> client.inspect(name).size() == count);
  }

  @Test
  void reportsLoss() throws Exception {
    Held lock = client.acquire(name, new LockOptions().withMaxHold(Duration.ofMillis(100)));
    var reportedLoss = lock.lost().toCompletableFuture().get();
    assertFalse(reportedLoss.getMessage().isEmpty());
    assertThrows(LockLostException.class, lock::check);
    assertThrows(LockLostException.class, lock::close);
    lock.close();
  }

  @Test
  void acquiresSlotsAndSets() throws Exception {
    var two = new LockOptions().withSlots(2);
    Held first = client.acquire(name, two);
    Held second = client.acquire(name, two);
    assertEquals(3, first.slot() + second.slot());
    assertEquals(Set.of(name, name + "#2"), Set.of(first.name(), second.name()));
    assertTrue(client.tryAcquire(name, two).isEmpty());

    Held set = client.acquireAll(List.of(name + "b", name + "a"));
    assertTrue(client.tryAcquire(name + "a").isEmpty());
    assertTrue(set.grant(name + "a").token() > 0);
    assertThrows(IllegalArgumentException.class, () -> set.grant("other"));
  }

  @Test
  void readersShareTheLock() throws Exception {
    client.acquire(name, new LockOptions().withSharedMode());
    client.acquire(name, new LockOptions().withSharedMode());
    assertTrue(client.tryAcquire(name).isEmpty());
  }

  @Test
  void interruptCancelsTheWait() throws Exception {
    try (var other = open("redis");
        Held lock = other.acquire(name)) {
      var limited = new LockOptions().withTimeout(LONG);
      var waiters =
          Map.of(
              threads.submit(() -> client.acquire(name)),
              InterruptedException.class,
              threads.submit(() -> client.tryAcquire(name, LONG)),
              InterruptedException.class,
              threads.submit(() -> client.tryAcquire(name, limited)),
              CancellationException.class);
      waitForEntries(4);
      threads.shutdownNow();

      waiters.forEach((waiter, type) -> assertInstanceOf(type, failureOf(waiter)));
      waitForEntries(1);
    }
  }

  @Test
  void cancellationNeverLeaksAGrant() throws Exception {
    for (int i = 0; i < 100; i++) {
      Held holder = client.acquire(name);
      var waiting = client.acquireAsync(name);
      if (i % 2 == 0) holder.close();
      if (!waiting.cancel(false)) waiting.get().close();
      holder.close();
    }
    waitForEntries(0);
  }

  @Test
  void callbacksMayBlockAndCloseTheClient() throws Exception {
    Held holder = client.acquire(name);
    var done =
        client
            .acquireAsync(name)
            .thenAccept(
                lock -> {
                  lock.closeAsync().join();
                  client.close();
                });
    holder.close();
    done.get();
  }

  @Test
  void reentrantLockBelongsToItsThread() throws Exception {
    FencedLock lock = client.reentrantLock(name);
    assertEquals(Set.of(lock), Set.of(client.reentrantLock(name)));
    assertNotEquals(lock, client.reentrantLock(name + "2"));
    assertTrue(lock.toString().contains(name));
    lock.lockInterruptibly();
    assertTrue(client.reentrantLock(name).tryLock());
    lock.unlock();

    assertFalse(threads.submit(() -> lock.tryLock(-1, TimeUnit.SECONDS)).get());
    threads.submit(() -> assertThrows(IllegalMonitorStateException.class, lock::unlock)).get();
    assertTrue(lock.isHeldByCurrentThread());

    lock.unlock();
    assertEquals(List.of(), client.inspect(name));
  }

  @Test
  void lostLockCannotBeReentered() throws Exception {
    FencedLock lock = client.reentrantLock(name);
    lock.lock();
    client.close();

    assertThrows(ClosedException.class, lock::lock);
    assertThrows(LockLostException.class, lock::unlock);
    assertThrows(IllegalMonitorStateException.class, lock::unlock);
  }

  @Test
  void interruptedThreadsStillLockAndUnlock() throws Exception {
    FencedLock lock = client.reentrantLock(name);
    Callable<Boolean> increment =
        () -> {
          Thread.currentThread().interrupt();
          lock.lock();
          int before = counter;
          lock.held().verify();
          counter = before + 1;
          lock.unlock();
          return Thread.interrupted();
        };

    for (var result : threads.invokeAll(Collections.nCopies(50, increment))) {
      assertTrue(result.get());
    }
    assertEquals(50, counter);
  }

  @Test
  void closeIsSafeDuringOtherCalls() throws Exception {
    var running = new CountDownLatch(200);
    Callable<Void> cycle =
        () -> {
          while (true) {
            try (Held lock = client.acquire(uniqueName())) {
              threads.execute(lock::closeAsync);
              lock.remaining();
              running.countDown();
            }
          }
        };
    var callers = Collections.nCopies(8, cycle).stream().map(threads::submit).toList();
    running.await();
    client.close();

    for (var caller : callers) assertInstanceOf(PawlException.class, failureOf(caller));
  }

  @Test
  void releasedLockStaysSafeToUse() throws Exception {
    Held lock = client.acquire(name);
    lock.close();
    lock.close();

    assertEquals(Duration.ZERO, lock.remaining());
    assertThrows(LockLostException.class, lock::verify);
    assertFalse(lock.lost().toCompletableFuture().isDone());
  }

  @Test
  void closeReportsALossAfterACallbackReleasedTheLock() throws Exception {
    var brief = new LockOptions().withMaxHold(Duration.ofMillis(100));
    for (var release : List.<Consumer<Held>>of(Held::close, Held::closeAsync)) {
      Held lock = client.acquire(name, brief);
      var callback = lock.lost().thenRunAsync(() -> release.accept(lock), threads);
      waitUntil(callback.toCompletableFuture()::isDone);
      assertThrows(LockLostException.class, lock::close);
    }
  }

  @Test
  void garbageCollectionKeepsLocks() throws Exception {
    open("redis").acquire(name);
    System.gc();
    assertTrue(client.tryAcquire(name).isEmpty());
  }

  @Test
  void refusesInvalidNames() {
    for (String invalid : List.of("", "a\0b", "a\ud800", "\udc00", "é".repeat(257))) {
      assertThrows(IllegalArgumentException.class, () -> client.acquire(invalid));
      assertThrows(IllegalArgumentException.class, () -> client.inspect(invalid));
      assertThrows(IllegalArgumentException.class, () -> client.reentrantLock(invalid));
      assertTrue(client.acquireAsync(invalid).isCompletedExceptionally());
    }
    for (int count : List.of(0, 257)) {
      var names = IntStream.range(0, count).mapToObj(i -> name + i).toList();
      assertThrows(IllegalArgumentException.class, () -> client.acquireAll(names));
    }
    assertThrows(NullPointerException.class, () -> client.acquire(null));
  }

  @Test
  void describesHoldersAndMetrics() throws Exception {
    Held lock = client.acquire(name + "🔒");
    Entry entry = client.inspect(lock.name()).get(0);

    assertEquals(name + "🔒", entry.name());
    assertEquals("junit", entry.label());
    assertEquals(lock.token(), entry.token());
    assertEquals(ProcessHandle.current().pid(), entry.pid());
    assertTrue(Client.metrics().contains("\"java\""));
  }

  @Test
  void appliesTheMarginAndThePendingLimit() throws Exception {
    var options =
        new ClientOptions()
            .withMargin(Duration.ofMinutes(20))
            .withMaxPending(1)
            .withTtl(Duration.ofHours(1));
    try (var limited = new Client(url("redis"), options)) {
      assertTrue(limited.acquire(name).remaining().toMinutes() <= 40);
      limited.acquireAsync(name);
      assertThrows(OverloadedException.class, () -> limited.acquire(name));
    }
  }

  @Test
  void deniedCallIsRepeatedWithTheCurrentPassword() throws Exception {
    var password = new AtomicReference<>("first");
    String url = url("redis").replace("//", "//rotated@");
    var options = new ClientOptions().withTtl(LONG).withPassword(password::get);
    try (var admin = new Jedis(URI.create(url("redis")), (int) LONG.toMillis());
        var user = new Client(url, options)) {
      password.set("second");
      admin.aclSetUser("rotated", "reset", "on", ">second", "~*", "&*", "+@all");
      try (Held lock = user.acquire(name, LONG)) {
        lock.verify();
      }
    }

    var failing = new ClientOptions().withPassword(() -> fail("no secret store"));
    assertThrows(AssertionError.class, () -> new Client(url, failing));
  }

  @Test
  void errorsAreTyped() throws Exception {
    var strict = new ClientOptions().forCorrectness();
    assertThrows(UnsafeException.class, () -> new Client(url("redis"), strict));
    new Client(url("redis"), strict.fenced()).close();
    assertThrows(IllegalArgumentException.class, () -> new Client("redis://host?typo=1"));

    try (var down = new Client("redis://127.0.0.1:1");
        var stranger = new Client(url("redis").replace("//", "//nobody:wrong@"));
        var local = new Client("mem:")) {
      assertThrows(UnreachableException.class, () -> down.tryAcquire(name));
      assertThrows(DeniedException.class, stranger::connect);

      local.acquire(name);
      var timeout = Duration.ofMillis(500);
      assertThrows(LockTimeoutException.class, () -> local.acquire(name, timeout));
      assertThrows(UnsupportedOperationException.class, () -> Testing.lose(client, name));
    }
  }
}
