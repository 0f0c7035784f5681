import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.time.Duration;
import pawl.Client;
import pawl.Fences;
import pawl.Held;

/**
 * Charges a payment once, even if the request is duplicated or a worker stalls.
 *
 * <pre>
 * pawl init postgresql://db/shop
 * psql postgresql://db/shop -c 'CREATE TABLE payments (id text PRIMARY KEY, cents bigint)'
 * java -cp pawl.jar:postgresql.jar Payment.java redis://cache jdbc:postgresql://db/shop 4711 995
 * </pre>
 *
 * The lock serializes the workers, and the fence refuses the write of a stale one. Neither can undo
 * a request to the bank, so that request carries the payment ID as an idempotency key.
 */
public class Payment {
    public static void main(String[] args) throws Exception {
        if (args.length != 4) {
            System.err.println("usage: Payment LOCKS JDBC_URL ID CENTS");
            System.exit(2);
        }

        String id = args[2];
        long cents = Long.parseLong(args[3]);
        String name = "payment:" + id;

        try (Client locks = new Client(args[0]);
             Held lock = locks.acquire(name, Duration.ofMinutes(1));
             Connection db = DriverManager.getConnection(args[1])) {
            db.setAutoCommit(false);

            // Fence first, so that no earlier holder can change the row after the read.
            Fences.fence(lock, db);
            boolean charged = isCharged(db, id);
            db.commit();
            if (charged) {
                System.out.println("already charged");
                return;
            }

            charge(id, cents);
            Fences.fence(lock, db);
            recordCharge(db, id, cents);
            db.commit();
        }
    }

    static boolean isCharged(Connection db, String id) throws SQLException {
        try (var query = db.prepareStatement("SELECT 1 FROM payments WHERE id = ?")) {
            query.setString(1, id);
            return query.executeQuery().next();
        }
    }

    static void recordCharge(Connection db, String id, long cents) throws SQLException {
        try (var insert = db.prepareStatement("INSERT INTO payments VALUES (?, ?)")) {
            insert.setString(1, id);
            insert.setLong(2, cents);
            insert.executeUpdate();
        }
    }

    /** Simulates a request to a bank that uses the ID as an idempotency key. */
    static void charge(String id, long cents) {
        System.out.printf("charging %d.%02d for payment %s%n", cents / 100, cents % 100, id);
    }
}
