package pawl;

import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.Scanner;
import org.postgresql.ds.PGSimpleDataSource;

/** The Java worker of the cross-language tests. bindings/mixed describes the protocols. */
final class BalanceWorker {
  public static void main(String[] args) throws Exception {
    var input = new Scanner(System.in);
    String role = args[0];
    var ttl = Duration.ofSeconds(role.equals("contend") ? 1 : 45);
    var locks = new Client(args[1], new ClientOptions().withTtl(ttl));
    if (role.equals("relay")) {
      Held lock = locks.acquire("relay", new LockOptions().withTicket(input.nextLine()));
      System.out.println(lock.detach(Duration.ofMinutes(10)));
      System.exit(0);
    }

    var source = new PGSimpleDataSource();
    source.setUrl(Services.jdbcUrl(args[2]));
    var db = source.getConnection();
    db.setAutoCommit(false);

    if (role.equals("lead")) {
      var options = new LockOptions().withLabel("candidate").withSeal(Store.of(source));
      locks.lead(
          "java",
          options,
          lock -> {
            increment(db, lock, input);
            try {
              Thread.sleep(Long.MAX_VALUE);
            } catch (InterruptedException cancelled) {
              System.out.println("cancelled " + lock.token());
              increment(db, lock, input);
            }
          });
    } else if (role.equals("follow")) {
      locks.watchLeader(
          "java",
          Duration.ofMillis(100),
          leader -> leader.ifPresent(it -> System.out.println(it.label() + " " + it.token())));
    }

    while (role.equals("contend")) {
      try (Held lock = locks.acquire("balance", new LockOptions().withSeal(Store.of(db)))) {
        increment(db, lock, input);
      } catch (LockLostException | StaleTokenException | UnreachableException expected) {
        // The test pauses this process for longer than the TTL.
      }
    }
  }

  private static void increment(Connection db, Held lock, Scanner input) throws SQLException {
    try (var statement = db.createStatement()) {
      Fences.fence(lock, db);
      var row = statement.executeQuery("SELECT amount FROM balance");
      row.next();
      long amount = row.getLong(1);
      db.commit();

      System.out.println("read " + lock.token());
      if (!input.hasNextLine()) System.exit(0);
      input.nextLine();

      Fences.fence(lock, db);
      statement.execute("UPDATE balance SET amount = " + (amount + 1));
      statement.execute(
          "INSERT INTO ledger(token, language) VALUES (" + lock.token() + ", 'java')");
      db.commit();
      System.out.println("ok " + lock.token());
    } catch (StaleTokenException stale) {
      db.rollback();
      System.out.println("stale " + lock.token());
    }
  }
}
