package pawl;

import static org.junit.jupiter.api.Assertions.*;
import static pawl.Services.*;

import java.time.Duration;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.Semaphore;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

@Timeout(120)
class ElectionTest {
  private final String name = uniqueName();
  private final Client client = open(privateService());
  private final ExecutorService threads = Executors.newCachedThreadPool();
  private final BlockingQueue<Held> terms = new LinkedBlockingQueue<>();
  private final BlockingQueue<String> labels = new LinkedBlockingQueue<>();
  private final Semaphore interrupts = new Semaphore(0);
  private final Semaphore mayEnd = new Semaphore(0);

  @AfterEach
  void close() {
    mayEnd.release(100);
    threads.shutdownNow();
    client.close();
  }

  private Future<?> campaign(Client candidate) {
    return threads.submit(
        () -> {
          candidate.lead(
              name,
              new LockOptions().withLabel("java"),
              lock -> {
                terms.add(lock);
                try {
                  new CountDownLatch(1).await();
                } finally {
                  interrupts.release();
                  mayEnd.acquireUninterruptibly();
                }
              });
          return null;
        });
  }

  private Future<?> watch(Client follower) {
    return threads.submit(
        () -> {
          follower.watchLeader(
              name,
              Duration.ofMillis(20),
              leader -> labels.add(leader.map(Entry::label).orElse("nobody")));
          return null;
        });
  }

  private void awaitLeader(String label) throws InterruptedException {
    while (!labels.take().equals(label)) continue;
  }

  @Test
  void campaignsAgainAfterAnOutageAndAfterTheActionHasEnded() throws Exception {
    try (var log = new Log(name)) {
      Testing.setReachable(client, false);
      campaign(client);
      watch(client);
      waitUntil(() -> log.lines.stream().anyMatch(line -> line.endsWith(" again")));
      Testing.setReachable(client, true);
    }
    Held first = terms.take();
    awaitLeader("java");

    Testing.lose(client, name);
    interrupts.acquire();
    assertEquals("nobody", labels.take());
    mayEnd.release();
    assertTrue(terms.take().token() > first.token());
    assertEquals("java", labels.take());
  }

  @Test
  void interruptEndsTheActionBeforeTheRelease() throws Exception {
    var campaign = campaign(client);
    Held lock = terms.take();
    threads.shutdownNow();
    interrupts.acquire();
    lock.verify();

    mayEnd.release();
    assertInstanceOf(InterruptedException.class, failureOf(campaign));
    assertTrue(client.leader(name).isEmpty());
  }

  @Test
  void endsWithTheActionTheClientOrAPermanentError() throws Exception {
    client.lead(name, lock -> assertEquals(lock.token(), client.leader(name).get().token()));
    var own = new UnreachableException("another service");
    assertSame(
        own,
        assertThrows(
            UnreachableException.class,
            () ->
                client.lead(
                    name,
                    lock -> {
                      throw own;
                    })));
    try (var stranger = new Client(url("redis").replace("//", "//nobody:wrong@"))) {
      assertThrows(DeniedException.class, () -> stranger.lead(name, lock -> fail()));
    }

    var calls = List.of(campaign(client), campaign(client), watch(client));
    terms.take();
    mayEnd.release(2);
    client.close();
    for (var call : calls) assertInstanceOf(ClosedException.class, failureOf(call));
  }
}
