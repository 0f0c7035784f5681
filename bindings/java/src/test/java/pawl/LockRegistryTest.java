package pawl;

import static org.junit.jupiter.api.Assertions.*;
import static pawl.Services.*;

import java.time.Duration;
import java.util.concurrent.TimeoutException;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.springframework.integration.leader.DefaultCandidate;
import org.springframework.integration.support.leader.LockRegistryLeaderInitiator;
import org.springframework.integration.support.locks.LockRegistry;

/** The README's adapter for Spring Integration. */
@Timeout(120)
class LockRegistryTest {
  private final String name = uniqueName();

  private static LockRegistry<FencedLock> registry(Client locks, Store... stores) {
    return key -> locks.reentrantLock(key.toString(), sealing(stores));
  }

  @Test
  void isReentrantAndExcludesOthers() throws Exception {
    try (var client = open("redis");
        var other = open("redis");
        var database = new Database("h2")) {
      database.install();
      var registry = registry(client, Store.of(database.pool));
      registry.executeLocked(
          name,
          () -> {
            long token = registry.obtain(name).held().token();
            assertEquals(
                token, registry.executeLocked(name, () -> registry.obtain(name).held().token()));
            assertThrows(
                TimeoutException.class,
                () -> registry(other).executeLocked(name, Duration.ofNanos(1), () -> {}));
          });
      assertTrue(other.tryAcquire(name).isPresent());
    }
  }

  @Test
  void leaderInitiatorRegainsALostLock() throws Exception {
    try (var client = open("mem")) {
      var candidate = new DefaultCandidate("a", name);
      var initiator = new LockRegistryLeaderInitiator(registry(client), candidate);
      initiator.setHeartBeatMillis(20);
      initiator.start();
      try {
        waitUntil(initiator.getContext()::isLeader);
        long first = client.leader(name).orElseThrow().token();
        Testing.lose(client, name);
        waitUntil(() -> client.leader(name).map(Entry::token).orElse(0L) > first);
      } finally {
        initiator.destroy();
      }
    }
  }
}
