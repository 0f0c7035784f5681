package pawl;

import static org.junit.jupiter.api.Assertions.*;
import static pawl.Services.*;

import java.io.IOException;
import java.time.Duration;
import java.time.LocalTime;
import java.util.HashSet;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.MethodSource;
import org.junit.jupiter.params.provider.ValueSource;

@Timeout(120)
class BackendTest {
  private static final String PID = "pid " + ProcessHandle.current().pid();

  private final String name = uniqueName();

  @ParameterizedTest
  @MethodSource("pawl.Services#all")
  void excludesOthersAndRaisesTheToken(String service) throws Exception {
    try (var client = open(service);
        var other = open(service)) {
      client.connect();
      Held first = client.acquire(name, new LockOptions().withLabel("leader"));
      first.verify();
      assertTrue(other.tryAcquire(name).isEmpty());
      assertEquals("leader", other.leader(name).orElseThrow().label());
      var busy = assertThrows(LockBusyException.class, () -> other.acquire(name, Duration.ZERO));
      assertEquals(name, busy.name().orElseThrow());
      assertTrue(busy.holder().orElseThrow().contains(PID), busy.getMessage());

      var waiting = other.acquireAsync(name);
      first.close();
      assertTrue(waiting.get().token() > first.token());
      var granted = waiting.get();
      granted.closeAsync().get();
      assertFalse(waiting.get().isHeld());
    }
  }

  @ParameterizedTest
  @ValueSource(strings = {"file", "redis"})
  void finishedPeriodIsNoErrorButAnOvertakenOneIs(String service) throws Exception {
    // The calls count as 31 s later, now, and tomorrow. That does not hold around midnight.
    while ((LocalTime.now().toSecondOfDay() + 45) % 86400 < 47) Thread.sleep(100);

    try (var client = open(service)) {
      var day = Duration.ofDays(1);
      var none = new LockOptions();
      client.runOnce(name, day, Duration.ofSeconds(-31), none, (lock, id) -> {});
      assertFalse(client.runOnce(name, day, (lock, id) -> fail(id)));

      client.runOnce(name, day, day.minusSeconds(1).negated(), none, (lock, id) -> {});
      assertThrows(SkippedException.class, () -> client.runOnce(name, day, (lock, id) -> fail(id)));
    }
  }

  @ParameterizedTest
  @ValueSource(strings = {"mem", "file", "redis", "postgresql", "etcd"})
  void jobSucceedsOncePerPeriod(String service) throws Exception {
    try (var client = open(service)) {
      var day = Duration.ofDays(1);
      assertThrows(
          IOException.class,
          () ->
              client.runOnce(
                  name,
                  day,
                  (lock, id) -> {
                    throw new IOException();
                  }));

      // Midnight may pass between the calls.
      var days = new HashSet<String>();
      Client.Job<RuntimeException> job = (lock, id) -> assertTrue(days.add(id));
      assertEquals(
          new Client.Outcome<>(true, true), client.callOnce(name, day, (lock, id) -> days.add(id)));
      assertFalse(client.runOnce(name, day, job) && client.runOnce(name, day, job));

      assertThrows(
          IllegalArgumentException.class,
          () -> client.runOnce(name, day, day, new LockOptions(), job));
      client.acquire(name);
      assertThrows(
          LockTimeoutException.class, () -> client.runOnce(name, Duration.ofSeconds(1), job));
    }
  }

  @ParameterizedTest
  @ValueSource(strings = {"mem", "redis", "postgresql", "etcd"})
  void breaksALock(String service) throws Exception {
    try (var client = open(service);
        var operator = open(service)) {
      assertTrue(operator.breakLock(name).isEmpty());
      Held lock = client.acquire(name);
      var revoked = operator.breakLock(name, true).orElseThrow();
      assertTrue(revoked.holder().contains(PID));
      assertTrue(operator.withLock(name, Held::token) > lock.token());
      assertThrows(LockLostException.class, lock::close);
    }
  }

  @ParameterizedTest
  @MethodSource("pawl.Services#all")
  void closingTheClientEndsLocksAndWaits(String service) throws Exception {
    var client = open(service);
    Held lock = client.acquire(name);
    var waiting = client.acquireAsync(name);
    client.close();
    client.close();

    assertInstanceOf(ClosedException.class, failureOf(waiting));
    assertThrows(ClosedException.class, () -> client.acquire(name));
    assertThrows(ClosedException.class, client::inspect);
    lock.lost().toCompletableFuture().get();
    assertThrows(LockLostException.class, lock::close);
  }
}
