package pawl;

import static org.junit.jupiter.api.Assertions.assertThrows;

import java.io.IOException;
import java.lang.management.ManagementFactory;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.net.URI;
import java.time.Duration;
import java.util.ArrayList;
import java.util.concurrent.Callable;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;

/**
 * Usage: VirtualThreads REDIS_URL, on a JVM with a single carrier thread.
 *
 * <p>Virtual threads also relay the traffic to Redis, so a call that keeps the carrier never gets
 * its reply.
 */
final class VirtualThreads {
  public static void main(String[] args) throws Exception {
    URI redis = URI.create(args[0]);
    var relay = new ServerSocket(0, 50, InetAddress.getByName("127.0.0.1"));
    start(
        () -> {
          while (true) {
            Socket client = relay.accept();
            Socket server = new Socket(redis.getHost(), redis.getPort());
            start(() -> copy(client, server));
            start(() -> copy(server, client));
          }
        });
    start(() -> callEverything("redis://127.0.0.1:" + relay.getLocalPort())).get();

    callDuringAnOutage();

    int peak = ManagementFactory.getThreadMXBean().getPeakThreadCount();
    if (peak > 500) throw new AssertionError(peak + " platform threads");
  }

  private static void callDuringAnOutage() throws Exception {
    try (var silent = new ServerSocket(0, 50, InetAddress.getByName("127.0.0.1"));
        var client = new Client("redis://127.0.0.1:" + silent.getLocalPort())) {
      var calls = new ArrayList<Future<?>>();
      for (int i = 0; i < 2000; i++) {
        calls.add(start(() -> assertThrows(UnreachableException.class, () -> client.leader("a"))));
      }
      for (var call : calls) call.get();
    }
  }

  private static Void callEverything(String url) throws Exception {
    String name = Services.uniqueName();
    try (var client = new Client(url)) {
      client.connect();
      client.runOnce(name, Duration.ofDays(1), (lock, day) -> lock.verify());
      client.runWithLock(
          name,
          new LockOptions().withFixedLease(Services.LONG),
          lock -> {
            client.leader(name).orElseThrow();
            lock.extend(Services.LONG);
            lock.releaseAfter(Services.LONG);
          });
      client.breakLock(name, true).orElseThrow();
    }
    return null;
  }

  private static long copy(Socket from, Socket to) throws IOException {
    try (to) {
      to.setTcpNoDelay(true);
      return from.getInputStream().transferTo(to.getOutputStream());
    }
  }

  /** The tests are compiled for Java 17. */
  private static Future<?> start(Callable<?> work) throws Exception {
    var task = new FutureTask<>(work);
    Thread.class.getMethod("startVirtualThread", Runnable.class).invoke(null, task);
    return task;
  }
}
