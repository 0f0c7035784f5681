package pawl;

import static org.junit.jupiter.api.Assertions.*;
import static pawl.Services.*;

import com.zaxxer.hikari.HikariDataSource;
import jakarta.persistence.CascadeType;
import jakarta.persistence.Entity;
import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import jakarta.persistence.Id;
import jakarta.persistence.ManyToOne;
import jakarta.persistence.OneToMany;
import jakarta.persistence.PersistenceContext;
import jakarta.persistence.PersistenceUnit;
import jakarta.persistence.Table;
import java.sql.SQLException;
import java.time.Duration;
import java.util.Collections;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.Executors;
import javax.sql.DataSource;
import org.hibernate.Session;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.condition.EnabledIfEnvironmentVariable;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.orm.jpa.LocalContainerEntityManagerFactoryBean;
import org.springframework.orm.jpa.persistenceunit.PersistenceManagedTypes;
import org.springframework.orm.jpa.vendor.HibernateJpaVendorAdapter;
import org.springframework.test.annotation.DirtiesContext;
import org.springframework.test.context.ContextConfiguration;
import org.springframework.test.context.TestContextManager;
import org.springframework.transaction.annotation.EnableTransactionManagement;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;
import pawl.spring.JpaStore;

/** {@code transfer} is the README's method. */
@EnabledIfEnvironmentVariable(named = "PAWL_TEST_FULL", matches = ".+")
@Timeout(300)
class SpringTest {
  @Entity
  @Table(name = "counter")
  static class Account {
    @Id int id;
    int n;

    void add(int amount) {
      n += amount;
    }
  }

  @Entity
  @Table(name = "tree")
  static class Node {
    @Id int id;
    int n;

    @ManyToOne(cascade = CascadeType.ALL)
    Node parent;

    @OneToMany(mappedBy = "parent", cascade = CascadeType.ALL, orphanRemoval = true)
    List<Node> children;
  }

  static class Bank {
    @PersistenceContext EntityManager entities;
    @PersistenceUnit EntityManagerFactory factory;

    private final Client locks;
    private final TransactionTemplate transactions;

    Bank(Client locks, JpaTransactionManager manager) {
      this.locks = locks;
      this.transactions = new TransactionTemplate(manager);
    }

    public void transfer(int from, int to, int cents) throws InterruptedException {
      var options =
          new LockOptions().withSeal(JpaStore.of(factory)).withTimeout(Duration.ofSeconds(30));
      try (Held lock = locks.acquireAll(List.of("account:" + from, "account:" + to), options)) {
        transactions.executeWithoutResult(
            status -> {
              entities.unwrap(Session.class).doWork(db -> Fences.fence(lock, db));
              entities.find(Account.class, from).add(-cents);
              entities.find(Account.class, to).add(cents);
            });
      }
    }

    @Transactional
    public int balance(int id) {
      return entities.find(Account.class, id).n;
    }

    @Transactional
    public void increment(List<Grant> grants) {
      for (Grant lock : grants) {
        entities.unwrap(Session.class).doWork(db -> Fences.fence(lock, db));
      }
      entities.find(Account.class, 1).add(1);
    }
  }

  @EnableTransactionManagement
  static class Application {
    @Bean
    LocalContainerEntityManagerFactoryBean entityManagerFactory(DataSource pool) {
      var factory = new LocalContainerEntityManagerFactoryBean();
      factory.setDataSource(pool);
      factory.setManagedTypes(
          PersistenceManagedTypes.of(Account.class.getName(), Node.class.getName()));
      factory.setJpaVendorAdapter(new HibernateJpaVendorAdapter());
      return factory;
    }

    @Bean
    JpaTransactionManager transactionManager(EntityManagerFactory factory) {
      return new JpaTransactionManager(factory);
    }
  }

  private static AnnotationConfigApplicationContext start(DataSource pool) {
    var context = new AnnotationConfigApplicationContext();
    context.registerBean(DataSource.class, () -> pool);
    context.registerBean(Client.class, () -> open("redis"));
    context.register(Application.class, Bank.class);
    context.refresh();
    return context;
  }

  @ParameterizedTest
  @ValueSource(strings = {"postgresql", "mariadb"})
  void jpa(String dialect) throws Exception {
    try (var database = new Database(dialect);
        var context = start(database.pool);
        var session =
            context
                .getBean(EntityManagerFactory.class)
                .createEntityManager()
                .unwrap(Session.class)) {
      database.check(
          new Database.Library() {
            public void install() {
              session.doWork(Fences::install);
            }

            public void seal(Grant lock) throws SQLException {
              JpaStore.of(context.getBean(EntityManagerFactory.class)).seal(lock);
            }

            public void fence(Grant lock) {
              session.doWork(db -> Fences.fence(lock, db));
            }

            public void increment(List<Grant> locks) {
              context.getBean(Bank.class).increment(locks);
            }
          });
    }
  }

  /** One session for a whole web request, as with Spring Boot's open-in-view. */
  private static final class Request implements AutoCloseable {
    final EntityManagerFactory factory;
    final EntityManager session;

    Request(AnnotationConfigApplicationContext context) {
      factory = context.getBean(EntityManagerFactory.class);
      session = factory.createEntityManager();
      TransactionSynchronizationManager.bindResource(factory, new EntityManagerHolder(session));
    }

    @Override
    public void close() {
      TransactionSynchronizationManager.unbindResource(factory);
      session.close();
    }
  }

  @ParameterizedTest
  @CsvSource({
    "postgresql, true",
    "postgresql, false",
    "mariadb, true",
    "mariadb, false",
    "h2, true"
  })
  void requestsThatReadBeforeTheLockAndFillThePoolLoseNoUpdate(String dialect, boolean autoCommit)
      throws Exception {
    var threads = Executors.newFixedThreadPool(20);
    try (var database = new Database(dialect);
        var pool = new HikariDataSource()) {
      database.install();
      pool.setJdbcUrl(database.pool.getJdbcUrl());
      pool.setAutoCommit(autoCommit);
      try (var context = start(pool)) {
        Bank bank = context.getBean(Bank.class);
        Callable<Void> transfer =
            () -> {
              try (var request = new Request(context)) {
                Account early = request.session.find(Account.class, 1);
                bank.transfer(1, 2, 1);
                assertTrue(request.session.contains(early));
              }
              return null;
            };

        for (var result : threads.invokeAll(Collections.nCopies(60, transfer))) result.get();
        assertEquals(List.of(-60, 60), List.of(bank.balance(1), bank.balance(2)));
      }
    } finally {
      threads.shutdown();
    }
  }

  @ParameterizedTest
  @ValueSource(ints = {1, 2, 3})
  void sealDetachesOnlyDeletedEntitiesDespiteCascades(int loadedFirst) throws Exception {
    try (var database = new Database("h2");
        var context = start(database.pool);
        var request = new Request(context)) {
      database.install();
      database.execute("CREATE TABLE tree (id int PRIMARY KEY, n int, parent_id int)");
      database.execute("INSERT INTO tree VALUES (1, 0, NULL), (2, 0, 1), (3, 0, 1)");
      request.session.find(Node.class, loadedFirst);
      Node root = request.session.find(Node.class, 1);
      Node survivor = request.session.find(Node.class, 3);
      assertEquals(2, root.children.size());

      database.execute("DELETE FROM tree WHERE id = 2");
      database.execute("UPDATE tree SET n = 10");
      JpaStore.of(request.factory).seal(grant(uniqueName(), 1));
      assertNull(request.session.find(Node.class, 2));
      assertEquals(List.of(survivor), List.copyOf(root.children));

      request.session.getTransaction().begin();
      root.n++;
      survivor.n++;
      request.session.getTransaction().commit();
      assertEquals(
          List.of(11, 11), request.session.createNativeQuery("SELECT n FROM tree").getResultList());
    }
  }

  @Test
  void transactionUnsavedChangesAndJdbcStoresAreRefused() throws Exception {
    try (var database = new Database("h2");
        var context = start(database.pool);
        var request = new Request(context)) {
      database.install();
      Grant lock = grant(uniqueName(), 1);
      Store jpa = JpaStore.of(request.factory);
      Store pool = Store.of(database.pool);
      assertInvalid("JpaStore", () -> pool.seal(lock));
      try (var db = database.pool.getConnection()) {
        Client locks = context.getBean(Client.class);
        assertInvalid("JpaStore", () -> locks.acquire(uniqueName(), sealing(Store.of(db))));
      }

      var transactions = new TransactionTemplate(context.getBean(JpaTransactionManager.class));
      transactions.executeWithoutResult(
          status -> {
            assertInvalid("@Transactional", () -> jpa.seal(lock));
            assertInvalid("@Transactional", () -> pool.seal(lock));
          });

      Account changed = request.session.find(Account.class, 1);
      changed.add(5);
      assertInvalid("unsaved changes", () -> jpa.seal(lock));
      assertEquals(5, changed.n);
    }
  }

  /** An application's test, which Spring rolls back. */
  @ContextConfiguration(classes = {RolledBack.Beans.class, Application.class, Bank.class})
  @DirtiesContext
  @Transactional
  static class RolledBack {
    static DataSource pool;

    static class Beans {
      @Bean
      DataSource pool() {
        return pool;
      }

      @Bean
      Client locks() {
        return open("mem");
      }
    }

    public void run(Bank bank) throws Exception {
      bank.increment(List.of());
      bank.transfer(1, 2, 5);
      bank.transfer(1, 2, 5);

      Grant lock = grant(uniqueName(), 1);
      Store.of(pool).seal(lock);
      bank.increment(List.of(lock));
      assertEquals(-8, bank.balance(1));
      assertInvalid("unsealed token", () -> bank.increment(List.of(grant(lock.name(), 2))));
    }
  }

  @ParameterizedTest
  @ValueSource(strings = {"postgresql", "mariadb", "h2"})
  void sealJoinsTheTransactionOfATest(String dialect) throws Exception {
    try (var database = new Database(dialect)) {
      database.install();
      RolledBack.pool = database.pool;
      var test = new RolledBack();
      var method = RolledBack.class.getMethod("run", Bank.class);
      var manager = new TestContextManager(RolledBack.class);
      try (AutoCloseable context = manager::afterTestClass) {
        manager.beforeTestMethod(test, method);
        try (AutoCloseable rollback = () -> manager.afterTestMethod(test, method, null)) {
          test.run(manager.getTestContext().getApplicationContext().getBean(Bank.class));
        }
        assertEquals(0, database.total());
      }
    }
  }

  @Test
  void oneFlushWritesTheRowsOfTwoLocks() throws Exception {
    try (var database = new Database("postgresql");
        var context = start(database.pool)) {
      database.install();
      database.execute("SELECT pawl.protect('counter', expression => $$'account:' || id$$)");

      Bank bank = context.getBean(Bank.class);
      bank.transfer(2, 1, 5);
      assertEquals(List.of(5, -5), List.of(bank.balance(1), bank.balance(2)));
    }
  }
}
