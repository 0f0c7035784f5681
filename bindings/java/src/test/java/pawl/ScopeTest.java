package pawl;

import static java.util.concurrent.CompletableFuture.completedFuture;
import static java.util.concurrent.CompletableFuture.failedFuture;
import static org.junit.jupiter.api.Assertions.*;
import static pawl.Services.*;

import io.micrometer.core.instrument.simple.SimpleMeterRegistry;
import java.io.IOException;
import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.TimeUnit;
import java.util.function.Consumer;
import java.util.stream.IntStream;
import net.javacrumbs.shedlock.core.LockConfiguration;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.function.ThrowingConsumer;
import pawl.LockEvent.Type;
import pawl.micrometer.PawlMetrics;
import pawl.shedlock.PawlLockProvider;

/** The forms in which the library owns the lock, and what an operator sees. */
@Timeout(120)
class ScopeTest {
  private final String name = uniqueName();
  private final String service = privateService();
  private final Client client = open(service);
  private final Log log = new Log(name);

  @AfterEach
  void close() {
    client.close();
    log.close();
  }

  private Client listening(Consumer<LockEvent> listener) {
    return new Client(url(service), new ClientOptions().withTtl(LONG).withListener(listener));
  }

  @Test
  void releasesOnEveryPath() throws Exception {
    var own = new IOException();
    assertEquals(name, client.withLock(name, Held::name));
    assertEquals(name, client.withLockAsync(name, lock -> completedFuture(lock.name())).get());
    assertSame(
        own,
        assertThrows(
            IOException.class,
            () ->
                client.runWithLock(
                    name,
                    lock -> {
                      throw own;
                    })));
    assertSame(own, failureOf(client.withLockAsync(name, lock -> failedFuture(own))));
    assertSame(
        own,
        failureOf(
            client.withLockAsync(
                name,
                lock -> {
                  throw own;
                })));
    assertInstanceOf(
        NullPointerException.class, failureOf(client.withLockAsync(name, lock -> null)));
    assertEquals(List.of(), client.inspect(name));
  }

  @Test
  void reportsALossWithoutHidingTheBodysException() {
    var lost =
        assertThrows(
            LockLostException.class,
            () -> client.runWithLock(name, lock -> Testing.lose(client, name)));
    assertEquals(Optional.of(name), lost.name());
    assertEquals(Optional.of(LostReason.REVOKED), lost.reason());
    assertTrue(lost.getMessage().startsWith("lock \"" + name + "\": "), lost.getMessage());
    assertInstanceOf(
        LockLostException.class,
        failureOf(
            client.withLockAsync(
                name,
                lock -> {
                  Testing.lose(client, name);
                  return completedFuture(1);
                })));

    Client.Body<CompletableFuture<Void>, IOException> failing =
        lock -> {
          Testing.lose(client, name);
          throw new IOException();
        };
    for (Throwable own :
        List.of(
            failureOf(client.withLockAsync(name, failing)),
            assertThrows(IOException.class, () -> client.withLock(name, failing)))) {
      assertInstanceOf(IOException.class, own);
      assertInstanceOf(LockLostException.class, own.getSuppressed()[0]);
    }
    assertEquals(4, log.count("WARNING the lock was lost"));
  }

  @Test
  void cancellationWithdrawsTheRequestButOutlastsNoWork() throws Exception {
    var started = new CompletableFuture<Held>();
    var work = new CompletableFuture<Void>();
    var running =
        client.withLockAsync(
            name,
            lock -> {
              started.complete(lock);
              return work;
            });
    started.get();

    client.withLockAsync(name, lock -> new CompletableFuture<>()).cancel(true);
    var afterDerived = client.withLockAsync(name, lock -> completedFuture(1));
    afterDerived.thenApply(value -> value).cancel(true);
    running.cancel(true);
    started.get().verify();

    work.complete(null);
    afterDerived.get();
    client.acquire(name).close();
  }

  @Test
  void waitingForTheOwnScopeFailsAtOnce() throws Exception {
    var reentrant = client.reentrantLock(name);
    Client.Action<Exception> nested =
        outer ->
            client.runWithLock(
                uniqueName(),
                inner -> {
                  assertThrows(DeadlockException.class, () -> client.withLock(name, Held::token));
                  assertThrows(DeadlockException.class, () -> client.acquire(name, LONG));
                  assertThrows(DeadlockException.class, () -> client.lead(name, lock -> fail()));
                  assertTrue(client.tryAcquire(name).isEmpty());
                });

    client.runWithLock(name, nested);
    client.runWithLock(name, new LockOptions().withSharedMode(), nested);
    client.runWithLock(name, lock -> assertThrows(DeadlockException.class, reentrant::lock));
    client.lead(name, nested);
    assertTrue(client.runOnce(name, Duration.ofDays(1), (lock, day) -> nested.run(lock)));
    client
        .withLockAsync(
            name,
            lock -> {
              nested.run(lock);
              return completedFuture(1);
            })
        .get();

    reentrant.lock();
    nested.run(null);
    reentrant.unlock();
  }

  @Test
  void asynchronousWorkWaitsForTheScopeThatStartedIt() throws Exception {
    Client.Body<CompletableFuture<Integer>, RuntimeException> one = lock -> completedFuture(1);
    assertEquals(1, client.withLock(name, lock -> client.withLockAsync(name, one)).get());
  }

  @Test
  void finishedWorkSucceedsWithoutAConfirmedReleaseOrRecord() throws Exception {
    Client.Body<Integer, RuntimeException> work =
        lock -> {
          Testing.setReachable(client, false);
          return 1;
        };
    List<Callable<Integer>> forms =
        List.of(
            () -> client.withLock(name + "a", work),
            () -> client.withLockAsync(name + "b", it -> completedFuture(work.call(it))).get(),
            () ->
                client.callOnce(name + "c", Duration.ofDays(1), (it, day) -> work.call(it)).value(),
            () -> {
              try (Held lock = client.acquire(name + "d")) {
                return work.call(lock);
              }
            });

    for (var form : forms) {
      assertEquals(1, form.call());
      Testing.setReachable(client, true);
    }
  }

  @Test
  void ticketHandsTheLockOverOnce() throws Exception {
    var options = new LockOptions().withTicket(client.withLock(name, it -> it.detach(LONG)));
    assertEquals(true, client.leader(name).orElseThrow().detached());

    try (Held lock = client.acquire(name, options)) {
      assertThrows(InvalidTicketException.class, () -> client.acquire(name, options));
      assertThrows(IllegalArgumentException.class, () -> lock.detach(Duration.ZERO));
      lock.check();
    }
    assertEquals(List.of(), client.inspect(name));
  }

  @Test
  void refusedDelayStillReleasesTheLock() throws Exception {
    for (Duration delay : List.of(LONG, LONG.negated())) {
      Held lock = client.acquire(name);
      assertThrows(IllegalArgumentException.class, () -> lock.releaseAfter(delay));
      assertEquals(List.of(), client.inspect(name));
    }
  }

  @Test
  void threadAcquiresALostLockAgainAndItsOuterUnlockReportsTheLoss() {
    FencedLock lock = client.reentrantLock(name);
    for (int i = 0; i < 3; i++) {
      assertTrue(lock.tryLock());
      Testing.lose(client, name);
      assertFalse(lock.isHeldByCurrentThread());
    }

    assertTrue(lock.tryLock());
    lock.unlock();
    assertFalse(lock.held().isHeld());
    lock.unlock();
    lock.unlock();
    assertThrows(LockLostException.class, lock::unlock);
    assertThrows(IllegalMonitorStateException.class, lock::unlock);
  }

  @Test
  void reentryExtendsAFixedLease() throws Exception {
    List<ThrowingConsumer<FencedLock>> forms =
        List.of(
            FencedLock::lock,
            FencedLock::tryLock,
            FencedLock::lockInterruptibly,
            lock -> lock.tryLock(1, TimeUnit.SECONDS));
    FencedLock outer = client.reentrantLock(name, new LockOptions().withFixedLease(LONG));
    outer.lock();

    for (var form : forms) {
      Duration lease = outer.held().remaining().multipliedBy(4);
      FencedLock inner = client.reentrantLock(name, new LockOptions().withFixedLease(lease));
      assertDoesNotThrow(() -> form.accept(inner));
      outer.lock(); // does not shorten it
      assertTrue(outer.held().remaining().compareTo(lease.dividedBy(2)) > 0);
    }
    assertInvalid("withFixedLease", client.reentrantLock(name)::lock);
  }

  @Test
  void reentryRepeatsAnOptionOrIsRefused() throws Exception {
    var none = new LockOptions();
    String ticket = client.acquire(name).detach(LONG);
    FencedLock outer =
        client.reentrantLock(
            name, none.withTtl(LONG).withMaxHold(LONG).withLabel("a").withTicket(ticket));
    outer.lock();
    outer.lock();

    Duration other = LONG.multipliedBy(2);
    assertInvalid("withFixedLease", client.reentrantLock(name, none.withFixedLease(LONG))::lock);
    assertInvalid("withTtl", client.reentrantLock(name, none.withTtl(other))::lock);
    assertInvalid("withMaxHold", client.reentrantLock(name, none.withMaxHold(other))::lock);
    assertInvalid("withLabel", client.reentrantLock(name, none.withLabel("b"))::lock);
    assertInvalid("withTicket", client.reentrantLock(name, none.withTicket("b"))::lock);
    outer.unlock();
    outer.unlock();
    assertEquals(List.of(), client.inspect(name));
  }

  @Test
  void lockIsForgottenOnceItIsLostAndUnreachable() throws Exception {
    FencedLock kept = client.reentrantLock("kept");
    kept.lock();
    client.reentrantLock(name).lock();
    new PawlLockProvider(client).lock(new LockConfiguration(Instant.now(), "task", LONG, LONG));
    System.gc();
    assertTrue(client.reentrantLock(name).isHeldByCurrentThread());
    assertEquals("task", PawlLockProvider.currentLock().name());

    for (String each : List.of("kept", name, "task")) Testing.lose(client, each);
    waitUntil(
        () -> {
          System.gc();
          return client.acquisitions.size() == 1;
        });
    assertThrows(LockLostException.class, kept::unlock);
  }

  @Test
  void setCountsARepeatedNameOnce() throws Exception {
    var names = IntStream.range(0, 512).mapToObj(i -> name + i % 256).toList();
    client.withLocks(names, new LockOptions(), lock -> lock.grant(name + 255));
  }

  @Test
  void logsALossOnceWhenItHappens() throws Exception {
    var events = new CopyOnWriteArrayList<LockEvent>();
    try (var traced =
        listening(
            event -> {
              events.add(event);
              throw new AssertionError("a faulty listener");
            })) {
      traced.withLock(name, Held::token);
      Held lock = traced.acquire(name);
      Testing.lose(traced, name);
      var reason = Optional.of(LostReason.REVOKED);
      assertEquals(reason, assertThrows(LockLostException.class, lock::check).reason());

      waitUntil(() -> events.size() == 4);
      String message = assertThrows(LockLostException.class, lock::close).getMessage();
      var expected = new LockEvent(Type.LOST, name, lock.token(), reason, message);
      assertEquals(expected, events.get(3));
      assertEquals(reason, assertThrows(LockLostException.class, lock::verify).reason());
    }

    assertEquals(
        List.of(Type.GRANTED, Type.RELEASED, Type.GRANTED, Type.LOST),
        events.stream().map(LockEvent::type).toList());
    assertEquals(2, log.count("FINE granted"));
    assertEquals(1, log.count("FINE released"));
    assertEquals(1, log.count("WARNING the lock was lost"));
    assertEquals(4, log.count("WARNING the event listener failed"));
  }

  @Test
  void blockedLogDelaysNoLossGrantOrUnlock() throws Exception {
    FencedLock lock = client.reentrantLock(name);
    lock.lock();
    log.writable = new CompletableFuture<>();
    try {
      Testing.lose(client, name);
      lock.held().lost().toCompletableFuture().get();
      assertThrows(LockLostException.class, lock::unlock);
      client.withLockAsync(name, next -> completedFuture(1)).get();
    } finally {
      log.writable.complete(null);
    }
    client.close();
    assertEquals(1, log.count("WARNING the lock was lost"));
  }

  @Test
  void listenerMayCloseItsClient() throws Exception {
    var traced = new CompletableFuture<Client>();
    var done = new CompletableFuture<Void>();
    traced.complete(
        listening(
            event -> {
              if (event.type() != Type.LOST) return;
              traced.join().close();
              done.complete(null);
            }));
    traced.get().acquire(name);
    Testing.lose(client, name);
    done.get();
  }

  @Test
  void logsAnOutageAndItsEnd() throws Exception {
    var types = new CopyOnWriteArrayList<Type>();
    try (var traced = listening(event -> types.add(event.type()))) {
      traced.connect();
      Testing.setReachable(client, false);
      var waiting = traced.acquireAsync(name, new LockOptions().withTimeout(LONG));
      waitUntil(() -> types.contains(Type.DEGRADED));
      Testing.setReachable(client, true);
      waitUntil(() -> types.contains(Type.RECOVERED));
      waiting.get().close();
    }
    assertEquals(1, log.count("WARNING"));
    assertEquals(1, log.count("INFO the service replies again"));
  }

  @Test
  void warnsAboutADroppedLockAndKeepsItUntilALoss() throws Exception {
    client.acquireAsync(name).thenAccept(lock -> {}).get();
    while (log.count("WARNING it was never closed") == 0) {
      System.gc();
      Thread.sleep(100);
    }
    assertTrue(client.tryAcquire(name).isEmpty());

    Testing.lose(client, name);
    waitUntil(client.acquisitions::isEmpty);
  }

  @Test
  void micrometerFindsNewClasses() throws Exception {
    var registry = new SimpleMeterRegistry();
    new PawlMetrics().bindTo(registry);
    try {
      String odd = "a\"b\\ {é}";
      client.withLock(odd + ":1", Held::token);
      client.acquire(odd + ":2");
      waitUntil(
          () ->
              registry.find("pawl.locks.held").tag("class", odd).gauges().stream()
                  .anyMatch(gauge -> gauge.value() == 1));

      var waits = registry.find("pawl.lock.acquisition.duration").tag("class", odd);
      waitUntil(() -> waits.functionTimer() != null && waits.functionTimer().count() == 2);
      assertTrue(waits.functionTimer().totalTime(TimeUnit.SECONDS) >= 0);

      Testing.lose(client, odd + ":2");
      waitUntil(
          () ->
              registry.find("pawl.lost").tag("class", odd).functionCounters().stream()
                  .anyMatch(counter -> counter.count() == 1));
    } finally {
      registry.close();
    }
  }
}
