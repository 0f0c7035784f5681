package pawl;

import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.time.Duration;
import java.util.Scanner;

/** The Java worker of the cross-language test in bindings/mixed. */
final class BalanceWorker {
    public static void main(String[] args) throws Exception {
        var input = new Scanner(System.in);
        var locks = new Client(args[0], new ClientOptions().withTtl(Duration.ofSeconds(1)));
        var db = DriverManager.getConnection(Services.jdbcUrl(args[1]));
        db.setAutoCommit(false);

        while (true) {
            try (Held lock = locks.acquire("balance")) {
                increment(db, lock, input);
            } catch (LockLostException | UnreachableException expected) {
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
