package pawl;

import java.io.IOException;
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
 * Usage: VirtualThreads REDIS_URL GUARD_URL, on a JVM with a single carrier thread.
 *
 * <p>Virtual threads also relay the traffic to Redis, so a call that keeps the carrier never gets
 * its reply.
 */
final class VirtualThreads {
    public static void main(String[] args) throws Exception {
        URI redis = URI.create(args[0]);
        var relay = new ServerSocket(0, 50, InetAddress.getByName("127.0.0.1"));
        start(() -> {
            while (true) {
                Socket client = relay.accept();
                Socket server = new Socket(redis.getHost(), redis.getPort());
                start(() -> copy(client, server));
                start(() -> copy(server, client));
            }
        });
        start(() -> callEverything("redis://127.0.0.1:" + relay.getLocalPort())).get();

        // The holder sleeps, and needs the carrier again while the others wait.
        var writers = new ArrayList<Future<?>>();
        var shared = new Guard(args[1]);
        for (Guard guard : new Guard[] {shared, shared, new Guard(args[1]), new Guard(args[1])}) {
            writers.add(start(() -> {
                guard.run("file", Grant.of("lock", 1), () -> Thread.sleep(20));
                return null;
            }));
        }
        for (var writer : writers) writer.get();
    }

    private static Void callEverything(String url) throws Exception {
        String name = Services.uniqueName();
        try (var client = new Client(url); var guard = new Guard(url)) {
            client.connect();
            client.runOnce(name, Duration.ofDays(1), (lock, day) -> lock.verify());
            client.runWithLock(name, new LockOptions().withFixedLease(Services.LONG), lock -> {
                guard.seal(name, lock);
                guard.put(name, lock, new byte[1]);
                guard.get(name).orElseThrow();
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
