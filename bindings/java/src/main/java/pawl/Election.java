package pawl;

import java.lang.System.Logger.Level;
import java.sql.SQLException;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.ThreadLocalRandom;
import java.util.function.Consumer;

/** Implements {@link Client#lead} and {@link Client#watchLeader}. */
final class Election {
  private static final long MIN_BACKOFF_MS = 100;
  private static final long MAX_BACKOFF_MS = 5000;

  /** A tie ends with the next token, but a database that is named twice refuses every token. */
  private static final int MAX_STALE_SEALS = 3;

  private Election() {}

  @SuppressWarnings("unchecked")
  static <E extends Exception> void lead(
      Client client, String name, LockOptions options, Client.Action<E> action)
      throws E, InterruptedException {
    if (options.stores.stream().anyMatch(Stores.Jdbc.class::isInstance)) {
      throw new IllegalArgumentException(
          Native.about(
              name,
              "lead cannot seal on one "
                  + "connection, which never recovers from an outage; use Store.of(dataSource)"));
    }

    int staleSeals = 0;
    var failure = new Throwable[1];
    for (long limitMs = MIN_BACKOFF_MS; ; ) {
      try (Held lock = client.awaitUnsealed(List.of(name), options)) {
        seal(lock, options.stores);
        staleSeals = 0;
        limitMs = MIN_BACKOFF_MS;
        serve(lock, action, failure);
        break;
      } catch (LockLostException lost) {
        // The loss has been logged. The action's exception only matters if it is another.
        boolean expected =
            failure[0] == null
                || failure[0] instanceof InterruptedException
                || failure[0] instanceof LockLostException;
        Reporter.log(
            expected ? Level.INFO : Level.WARNING,
            Native.about(name, "stopped leading"),
            expected ? null : failure[0]);
        failure[0] = null;
      } catch (StaleTokenException stale) {
        if (++staleSeals == MAX_STALE_SEALS) throw stale;
        Reporter.log(Level.WARNING, stale.getMessage() + "; campaigning again", null);
      } catch (SealException error) {
        if (Fences.causes(error).stream().anyMatch(Election::isDenied)) throw error;
        Reporter.log(Level.WARNING, error.getMessage() + "; campaigning again", null);
      } catch (LockBusyException | UnreachableException | OverloadedException error) {
        Reporter.log(
            error instanceof LockBusyException ? Level.INFO : Level.WARNING,
            error.getMessage() + "; campaigning again",
            null);
      }

      limitMs = Math.min(2 * limitMs, MAX_BACKOFF_MS);
      client.pause(ThreadLocalRandom.current().nextLong(limitMs / 2, limitMs));
    }

    if (failure[0] instanceof Error error) throw error;
    if (failure[0] != null) throw (E) failure[0];
  }

  /** Reports a stale token as a loss if the lock has passed to another holder. */
  private static void seal(Held lock, List<Store> stores) throws InterruptedException {
    try {
      Stores.sealInterruptibly(lock, stores);
    } catch (StaleTokenException stale) {
      lock.verify();
      throw stale;
    }
  }

  /** MySQL also uses SQLSTATE 42000 for its connection limits, so only its own code counts. */
  private static boolean isDenied(Throwable error) {
    if (!(error instanceof SQLException sql) || sql.getSQLState() == null) return false;
    return sql.getSQLState().startsWith("28") // invalid authorization
        || sql.getSQLState().equals("42501") // insufficient privilege
        || sql.getErrorCode() == 1142; // ER_TABLEACCESS_DENIED_ERROR
  }

  /**
   * Runs the action in its own thread, because one thread could not tell the interrupt for a loss
   * from an interrupt by the application.
   */
  private static void serve(Held lock, Client.Action<?> action, Throwable[] failure)
      throws InterruptedException {
    var thread =
        new Thread(
            () -> {
              try {
                lock.acquisition.enterScope();
                lock.check();
                action.run(lock);
              } catch (Throwable error) {
                failure[0] = error;
              }
            },
            "pawl-leader");
    thread.start();
    lock.lost().thenRun(thread::interrupt);
    join(thread);
  }

  /** Passes each interrupt on to the thread, and throws only after it has ended. */
  private static void join(Thread thread) throws InterruptedException {
    InterruptedException interrupt = null;
    while (thread.isAlive()) {
      try {
        thread.join();
      } catch (InterruptedException error) {
        interrupt = error;
        thread.interrupt();
      }
    }
    if (interrupt != null) throw interrupt;
  }

  static void watch(Client client, String name, long intervalMs, Consumer<Optional<Entry>> listener)
      throws InterruptedException {
    Object last = null;
    for (boolean reachable = true; ; client.pause(intervalMs)) {
      Optional<Entry> leader;
      try {
        leader = client.leader(name);
        reachable = true;
      } catch (UnreachableException outage) {
        if (reachable) Reporter.log(Level.WARNING, outage.getMessage(), null);
        reachable = false;
        continue;
      }

      var identity = leader.map(it -> List.of(it.token(), it.label(), it.host(), it.pid()));
      if (!identity.equals(last)) listener.accept(leader);
      last = identity;
    }
  }
}
