package pawl;

import java.sql.Connection;
import java.sql.SQLException;
import java.util.List;
import javax.sql.DataSource;
import org.springframework.jdbc.datasource.DataSourceUtils;
import org.springframework.orm.jpa.EntityManagerFactoryInfo;
import org.springframework.test.context.transaction.TestTransaction;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** What Spring has bound to the current thread. Every method also works without Spring. */
final class Spring {
  private static final boolean HAS_JDBC = has("jdbc.datasource.DataSourceUtils");
  private static final boolean HAS_JPA = has("orm.jpa.EntityManagerFactoryInfo");
  private static final boolean HAS_TEST = has("test.context.transaction.TestTransaction");

  private Spring() {}

  static boolean isInTransaction() {
    return HAS_JDBC && TransactionSynchronizationManager.isActualTransactionActive();
  }

  static boolean isInTestTransaction() {
    return HAS_TEST && isInTransaction() && TestTransaction.isActive();
  }

  /** Returns the pools of the JPA sessions that are open outside of a transaction. */
  static List<DataSource> poolsOfJpaSessions() {
    if (!HAS_JPA || isInTransaction()) return List.of();
    return TransactionSynchronizationManager.getResourceMap().keySet().stream()
        .filter(key -> key instanceof EntityManagerFactoryInfo)
        .map(factory -> ((EntityManagerFactoryInfo) factory).getDataSource())
        .toList();
  }

  /** Prefers the thread's connection, because requests that need two can exhaust the pool. */
  static Connection getConnection(DataSource pool) throws SQLException {
    return HAS_JDBC ? DataSourceUtils.doGetConnection(pool) : pool.getConnection();
  }

  static void releaseConnection(Connection db, DataSource pool) throws SQLException {
    if (HAS_JDBC) {
      DataSourceUtils.doReleaseConnection(db, pool);
    } else {
      db.close();
    }
  }

  private static boolean has(String name) {
    try {
      Class.forName("org.springframework." + name, false, Spring.class.getClassLoader());
      return true;
    } catch (ClassNotFoundException absent) {
      return false;
    }
  }
}
